//! The health of `--primary-port`.

use std::time::Duration;

use super::HealthMonitor;
use crate::node::report::{Check, Status};

/// How long a failure is reported if no further client connects.
const FAILURE_FOR: Duration = Duration::from_secs(60);

#[derive(Debug)]
pub(super) struct PrimaryPortState {
    /// Why the last client was not connected to the primary.
    failure: Option<String>,
    noted_at: Duration,
}

impl HealthMonitor {
    /// Records a client of the port, with the cause if it was not connected to the primary.
    pub(crate) fn note_primary_port(&self, failure: Option<String>) {
        let state = PrimaryPortState { failure: failure.clone(), noted_at: self.storage.monotonic() };
        let before = self.primary_port.lock().replace(state).and_then(|state| state.failure);
        if let Some(why) = failure.filter(|why| before.as_ref() != Some(why)) {
            tracing::warn!("cannot connect the clients of --primary-port to the primary: {why}");
        }
    }

    pub(super) fn primary_port_check(&self) -> Option<Check> {
        let failure = self.primary_port.lock().as_ref().map(|PrimaryPortState { failure, noted_at }| {
            failure.clone().filter(|_| self.storage.monotonic().saturating_sub(*noted_at) < FAILURE_FOR)
        })?;
        let problem = match failure {
            Some(why) => format!("cannot connect the clients of --primary-port to the primary: {why}"),
            None if self.topology.placement()?.map.sets.len() > 1 => {
                "--primary-port reaches only the keys of this replica set, and others get MOVED: use clients of \
                 Redis Cluster on the Redis port"
                    .to_owned()
            }
            None => return None,
        };
        Some(("primary_port", Status::Warn, problem))
    }
}
