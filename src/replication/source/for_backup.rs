//! Answers the requests of `backup`: the staleness and the map of this node, and a verified snapshot, which followers use too.

use std::{sync::Arc, task::Poll, thread, time::Duration};

use emberkeep_storage::{
    ErrorKind, Lsn,
    internal::{Role, SnapshotCopy},
};
use tokio::{
    sync::{Mutex, oneshot},
    time::timeout,
};

use super::{Source, Status, newer_snapshot};
use crate::{
    error::{Error, Result},
    node::{clock_lag::ClockLag, role_name, run_blocking},
    placement::Placement,
};

/// How long a request waits for a snapshot: less than the deadline of its caller.
const SNAPSHOT_WAIT: Duration = Duration::from_secs(2);
const BUSY_PAUSE: Duration = Duration::from_millis(100);
/// A snapshot that fails to verify is replaced this many times.
const REPLACEMENTS_MAX: u32 = 2;

/// The snapshot that is being taken or verified: the LSN that it must exceed, and its description.
pub(super) type Preparing = Mutex<Option<(Lsn, oneshot::Receiver<Result<Option<Vec<u8>>>>)>>;

/// The fields that a backup needs in addition to the [`Status`].
#[derive(Debug, Default, serde::Serialize, serde::Deserialize)]
#[serde(default)]
pub(crate) struct ForBackup {
    /// Always true. Without it, the tool of 0.3.0 takes this node for an older one.
    pub is_reported: bool,
    /// The committed placement.
    pub placement: Option<Placement>,
    /// The node's map may be stale.
    pub is_fenced: bool,
    /// The age of a replica's data.
    pub staleness_ms: u64,
    /// The bytes of the snapshot that is being taken.
    pub snapshot_written: u64,
    /// Grows while a snapshot is taken or verified.
    pub snapshot_steps: u64,
    pub snapshot_failures: u64,
    pub snapshot_failure: Option<String>,
    /// The node has damaged files, which a new snapshot will replace.
    pub is_damaged: bool,
    pub clock_lag: ClockLag,
    /// The time of the log.
    pub now_ms: u64,
    /// Every status has this field.
    #[serde(skip_serializing)]
    pub format_version: u16,
}

impl Source {
    /// The status for a backup. A primary answers only under its lease, so that it has every confirmed write.
    ///
    /// # Errors
    /// As [`status`](Self::status).
    pub(crate) async fn status_for_backup(&self) -> Result<(Status, ForBackup)> {
        let (node, engine) = (&self.node, self.engine());
        node.log().wait_for_lease().await;
        let staleness = node.log().staleness();
        let mut status = self.status().await?;
        if staleness.is_some() {
            role_name(Role::Replica).clone_into(&mut status.role);
        }
        let common = node.topology().common().await?;
        let placement = match (node.topology().placement(), common) {
            (Some(placement), Some(common)) => {
                Some(Placement { own: placement.own, map: common.map, frozen: [].into() })
            }
            (placement, _) => placement.map(|_| Placement::awaited()),
        };
        let more = ForBackup {
            is_reported: true,
            placement,
            is_fenced: node.topology().is_fenced(),
            staleness_ms: staleness.map_or(0, |age| u64::try_from(age.as_millis()).unwrap_or(u64::MAX)),
            snapshot_written: engine.checkpoint_progress(),
            snapshot_steps: engine.snapshot_steps(),
            snapshot_failures: engine.checkpoint_failures(),
            snapshot_failure: engine.checkpoint_failure(),
            is_damaged: node.storage().stats().scrub.is_damaged(),
            clock_lag: node.config().clock_lag(),
            now_ms: engine.now().0,
            format_version: node.config().format_version(),
        };
        Ok((status, more))
    }

    /// As [`snapshot`](Self::snapshot), after every byte of it was checked: a bucket or a file cannot check it before a restore.
    /// `Pending`: the work continues, and the same call returns its result.
    pub(crate) async fn verified_snapshot(self: &Arc<Self>, after: Lsn) -> Poll<Result<Option<Vec<u8>>>> {
        let answer = async {
            let mut job = self.preparing.lock().await;
            loop {
                let (wanted, outcome) = job.get_or_insert_with(|| (after, self.prepare(after)));
                let (is_own, outcome) = (*wanted == after, outcome.await);
                *job = None;
                match outcome {
                    // Accepts another caller's snapshot too, or several callers would discard each other's without end.
                    Ok(Ok(Some(description))) if self.suits(&description, (!is_own).then_some(after)) => {
                        return Ok(Some(description));
                    }
                    Ok(Ok(Some(_))) => {}
                    Ok(outcome) if is_own => return outcome,
                    _ => {}
                }
            }
        };
        timeout(SNAPSHOT_WAIT, answer).await.map_or(Poll::Pending, Poll::Ready)
    }

    /// Whether a snapshot is new enough, and still kept: the caller that it was made for may have left long ago.
    fn suits(&self, description: &[u8], after: Option<Lsn>) -> bool {
        SnapshotCopy::describe(description)
            .is_ok_and(|(snapshot, _)| Some(snapshot.begin) > after && self.fetch(snapshot.begin).is_ok())
    }

    fn prepare(self: &Arc<Self>, after: Lsn) -> oneshot::Receiver<Result<Option<Vec<u8>>>> {
        let (source, (done, outcome)) = (self.clone(), oneshot::channel());
        tokio::spawn(async move {
            let taking = source.clone();
            done.send(run_blocking(move || taking.take_verified(after)).await).ok();
            source.forget_snapshots().await;
        });
        outcome
    }

    fn take_verified(&self, mut after: Lsn) -> Result<Option<Vec<u8>>> {
        let mut replacements = 0;
        loop {
            match newer_snapshot(self.engine(), after) {
                Err(error) if error.kind() == ErrorKind::Busy => thread::sleep(BUSY_PAUSE),
                Err(error) => return Err(Error::from_engine(error)),
                Ok(None) => return Ok(None),
                Ok(Some(snapshot)) => match self.engine().verify_snapshot(&snapshot) {
                    Ok(()) => return Ok(Some(self.keep(snapshot))),
                    Err(error) if replacements == REPLACEMENTS_MAX => return Err(Error::from_engine(error)),
                    Err(error) => {
                        tracing::warn!(
                            "a copy needs a new snapshot, because the last one cannot be read: {error}"
                        );
                        (after, replacements) = (snapshot.begin(), replacements + 1);
                    }
                },
            }
        }
    }
}
