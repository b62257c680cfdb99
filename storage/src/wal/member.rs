//! The log of a member of a replica set: a leader writes a group only when a majority has it, and may lose it before.

use std::{
    sync::{Arc, Weak},
    task::{Wake, Waker},
};

use crate::{
    agreement::{Agree, Losses},
    error::Result,
    lsn::Lsn,
    sync::{MutexGuard, Ordering},
    wal::{Wal, pipeline::Pipeline, staging::Group},
};

/// The longest group that `propose_inline` copies.
const INLINE_BYTES_MAX: u64 = 1 << 20;

/// Wakes the committer for a group that another thread has proposed.
struct Decided(Weak<Wal>);

impl Wake for Decided {
    fn wake(self: Arc<Self>) {
        if let Some(wal) = self.0.upgrade() {
            wal.staging.wake_for_proposed();
        }
    }
}

impl Wal {
    /// Makes this the log of a replica set's member. From now on a frame counts as durable when a majority has it.
    pub(crate) fn join(&self, agreement: Arc<dyn Agree>) {
        self.shared.agreement.set(agreement).expect("a log is joined once");
    }

    /// As [`join`](Self::join), for a primary that goes on writing. No group is on its way to the disk meanwhile, and the earlier ones
    /// are synced, because no other member has them.
    ///
    /// # Errors
    /// `Halted`.
    pub(crate) fn join_while_writing(&self, agreement: Arc<dyn Agree>) -> Result<()> {
        let _committer = self.lock_committer();
        self.sync_step()?;
        self.join(agreement);
        Ok(())
    }

    /// Whether this log is that of a member of a replica set.
    pub(crate) fn is_member(&self) -> bool {
        self.shared.agreement.get().is_some()
    }

    /// Proposes the open group of a leader in this thread, without waiting for a majority for earlier ones. Does nothing while a
    /// frame after `stored` is proposed, so that groups grow with the load.
    pub(crate) fn propose_ahead(self: &Arc<Self>, stored: Lsn) -> Result<()> {
        self.propose_locked(self.shared.pipeline(), stored)
    }

    fn propose_locked(self: &Arc<Self>, mut pipeline: MutexGuard<'_, Pipeline>, stored: Lsn) -> Result<()> {
        let Some(agreement) = self.shared.agreement.get() else { return Ok(()) };
        if self.has_run() && pipeline.proposed <= stored && self.appended() > stored {
            self.shared.take(&self.staging, &mut pipeline).map_err(|e| self.raise_halt(e))?;
            let last = pipeline.proposed;
            drop(pipeline);
            agreement.wake_when_decided(last, &Waker::from(Arc::new(Decided(Arc::downgrade(self)))));
        }
        Ok(())
    }

    /// As [`propose_ahead`](Self::propose_ahead), unless this thread would copy a long group, or wait for one that does. `None`: no
    /// group may be in flight.
    pub(crate) fn propose_inline(self: &Arc<Self>, stored: Option<Lsn>) -> Result<()> {
        if self.is_member()
            && self.staging.open_bytes() <= INLINE_BYTES_MAX
            && let Ok(pipeline) = self.shared.pipeline.try_lock()
        {
            self.propose_locked(pipeline, stored.unwrap_or_else(|| self.shared.durable.get()))?;
        }
        Ok(())
    }

    /// Sets whether writes that add data wait for the followers.
    pub(crate) fn hold_producers(&self, holds: bool) {
        self.staging.admission(|admission| admission.holds_producers = holds);
        if !holds {
            self.staging.wake_for_room();
        }
    }

    /// Lets the writes that wait for room look again.
    pub(crate) fn wake_for_room(&self) {
        self.staging.wake_for_room();
    }

    /// Appended frames that never reached the log.
    pub(crate) fn losses(&self) -> &Losses {
        &self.shared.losses
    }

    /// Fails the waits for the frames that this leader has appended and not written.
    pub(crate) fn abandon_waits(&self) {
        if self.shared.leads.load(Ordering::SeqCst) {
            self.shared.losses.abandon(self.appended());
            self.shared.durable.interrupt();
        }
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
        self.shared.written.interrupt();
        self.shared.durable.interrupt();
        self.staging.wake_for_room();
    }
}
