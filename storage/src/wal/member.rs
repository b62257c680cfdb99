//! The log of a member of a replica set: a leader writes a group only when a majority has it, and may lose it before.

use std::sync::Arc;

use crate::{
    agreement::{Agree, Losses},
    error::Result,
    lsn::Lsn,
    sync::Ordering,
    wal::{Wal, staging::Group},
};

impl Wal {
    /// Makes this the log of a replica set's member. From now on a frame counts as durable when a majority has it.
    pub(crate) fn join(&self, agreement: Arc<dyn Agree>) {
        self.shared.agreement.set(agreement).expect("a log is joined once");
    }

    /// Whether this log is that of a member of a replica set.
    pub(crate) fn is_member(&self) -> bool {
        self.shared.agreement.get().is_some()
    }

    /// Proposes the open group of a leader in this thread, without waiting for a majority for earlier ones. Does nothing while a
    /// frame after `stored` is proposed, so that groups grow with the load.
    pub(crate) fn propose_ahead(&self, stored: Lsn) -> Result<()> {
        let mut pipeline = self.shared.pipeline();
        if self.is_member() && self.has_run() && pipeline.proposed <= stored && self.appended() > stored {
            self.shared.take(&self.staging, &mut pipeline).map_err(|e| self.raise_halt(e))?;
            drop(pipeline);
            self.staging.wake_committer();
        }
        Ok(())
    }

    /// Appended frames that never reached the log.
    pub(crate) fn losses(&self) -> &Losses {
        &self.shared.losses
    }

    /// Another node leads: drops this group and all later frames, and wakes their waiters.
    pub(super) fn forget(&self, group: Group) {
        self.has_run.store(false, Ordering::SeqCst);
        self.shared.leads.store(false, Ordering::SeqCst);
        self.staging.wait_for_permits();
        let mut pipeline = self.shared.pipeline();
        let kept = self.staging.forget(group, pipeline.clear(), &self.shared.losses);
        drop(pipeline);
        self.lock_runs().retain(|run| run.first <= kept.0);
        self.shared.wake_all();
        self.staging.wake_for_room();
    }
}
