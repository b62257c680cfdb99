//! Roles: a primary writes, a replica only follows.
//!
//! Opening a directory (`engine::recovery::open`) writes no frame. A node becomes a primary by beginning a *run*, whose first
//! frame is durable before anything else is written. Only a primary expires and evicts, because only a frame
//! removes an entry.
//!
//! After a crash while a run begins, the log has its first frame or not; no client was answered either way.

use std::time::Duration;

use crate::{
    allocator,
    clock::UnixMillis,
    engine::{
        core::{Core, Engine, Role},
        ops::ack::loading,
        recovery::{recover::Recovery, start_eviction},
        report::Progress,
    },
    error::{Error, ErrorKind, Result},
    lsn::Lsn,
    manifest::ManifestStore,
    sync::Ordering,
    wal::{reader::Position, run::first_of_new_term},
};

#[doc(hidden)]
impl Engine {
    /// The current role of this node.
    pub fn role(&self) -> Role {
        self.core.role()
    }

    /// Makes a replica a primary. This is an operator's decision, because another primary may still be writing. Its
    /// frames begin a new term, so no LSN names two contents. When this returns, writes are accepted, also after
    /// a restart with [`Engine::open`]. Does nothing on a primary.
    ///
    /// # Errors
    /// `DiskFull` or `Io`: this is still a replica. `Conflict` if it has no frame yet; `Loading` if it is an incomplete
    /// copy; `Halted`, `Closed`.
    pub fn promote(&self) -> Result<()> {
        let core = &self.core;
        if core.wal.appended() == Lsn::ZERO && self.role() == Role::Replica {
            let what = "this replica has copied nothing yet: a promotion would lose the data";
            return Err(Error::new(ErrorKind::Conflict, what));
        }
        // A promotion that a power cut interrupted may have left a segment without frames, whose LSN is then taken.
        let last = core.wal.appended().max(Lsn(core.wal.active_segment()));
        if !core.begin_run(first_of_new_term(last, core.timeline.now())?)? {
            return Ok(());
        }
        // Without its threads a primary would accept writes and never commit them.
        core.start_threads(&self.running.threads)
    }

    /// Makes a primary a replica, for a planned hand-over: its log ends at the returned position, and all of it is
    /// durable. From now on writes fail with `NotPrimary`, until [`promote`](Self::promote). Does nothing on a
    /// replica.
    ///
    /// A restart with [`open`](Self::open) makes it a primary again, in a new term: the caller must remember the role.
    ///
    /// # Errors
    /// `Invalid` without a log; `Halted`, `Closed`.
    pub fn demote(&self) -> Result<Position> {
        let core = &self.core;
        core.check_open()?;
        self.data_set()?;
        // While this lock is held, no other thread changes the role.
        let mut store = core.lock_manifest()?;
        core.wal.end_run()?;
        core.record(&mut store, |manifest| manifest.is_copy = true)?;
        Ok(core.wal.last_position())
    }

    /// Sets the time of a replica, which deadlines are compared with, to that of its primary. Only frames remove
    /// entries, so a wrong time hides some of them, or shows them for too long, until it is corrected.
    ///
    /// The primary had the time `reported` at most `age_max` ago. The time here is clamped to `reported..=reported + age_max`:
    /// with [`Duration::ZERO`] it becomes `reported`, and with [`Duration::MAX`] it never goes back.
    ///
    /// # Errors
    /// `Invalid` on a primary.
    pub fn set_time(&self, reported: UnixMillis, age_max: Duration) -> Result<()> {
        if self.role() == Role::Primary {
            return Err(Error::invalid("the time of a primary cannot be set"));
        }
        self.core.timeline.set(reported, age_max);
        Ok(())
    }

    /// For a replica that was just opened: its data set's time is this far behind the system clock. Does not go behind
    /// [`time_floor`](Self::time_floor).
    pub fn rewind_time(&self, lag: Duration) {
        self.core.rewind_time(lag);
    }

    /// A time that the data set has reached, even if this machine's clock is wrong: the latest that startup found. Once this node
    /// has begun to write a log, or its time was [set](Self::set_time), it is [`now`](Self::now).
    pub fn time_floor(&self) -> UnixMillis {
        self.core.timeline.floor()
    }

    /// Drops the index of a replica and fills it again from the disk, as at a start, while the log stays open.
    /// Meanwhile every read fails with `Loading`. After an error reads keep failing until another call succeeds.
    ///
    /// # Errors
    /// `Invalid` on a primary; `Busy` while a snapshot is taken; `Conflict` if another program has changed the log;
    /// `Corrupt` or `Io`.
    pub fn reload(&self, progress: &dyn Fn(Progress)) -> Result<()> {
        self.core.reload(progress)
    }
}

impl Core {
    pub(crate) fn rewind_time(&self, lag: Duration) {
        self.timeline.rewind(lag);
        // Without a snapshot it is the time of the startup.
        self.checkpointer.last_at.fetch_min(self.timeline.now().0, Ordering::Relaxed);
    }

    /// # Errors
    /// `Loading` if the index is incomplete, and so must not be used.
    pub(crate) fn check_loaded(&self) -> Result<()> {
        if self.index.lock(0).is_loading() { Err(loading()) } else { Ok(()) }
    }

    /// # Errors
    /// `Conflict` if this is a copy whose log does not reach the end of its snapshot: its content matches no state in
    /// the history of the data set.
    fn check_complete(&self, store: &ManifestStore) -> Result<()> {
        let (end, last) = (store.current().snapshot.as_ref().map_or(0, |s| s.end), self.wal.appended());
        if last.0 >= end {
            return Ok(());
        }
        let what = "this copy of another node is not complete: let it follow its primary first";
        Err(Error::new(ErrorKind::Conflict, format!("{what}, lsn={last} complete_at={end}")))
    }

    pub(crate) fn role(&self) -> Role {
        if self.wal.has_run() { Role::Primary } else { Role::Replica }
    }

    /// Begins a run with the frame `first`. From then on this is a primary. Returns false if it was one already.
    ///
    /// # Errors
    /// `DiskFull` or `Io`. If the log had already changed, it has halted.
    pub(crate) fn begin_run(&self, first: Lsn) -> Result<bool> {
        self.check_open()?;
        let mut store = self.lock_manifest()?;
        if self.role() == Role::Primary {
            return Ok(false);
        }
        self.check_loaded()?;
        self.check_complete(&store)?;
        let following = self.lock_following();
        let node_id = store.current().node_id;
        let run_id = self.random.lock().expect("no panic with random numbers").next_id();
        self.wal.begin_run(first, run_id, node_id, self.timeline.now())?;
        self.timeline.confirm();
        // The last primary may have had a higher resident limit.
        self.index.tier().inspect(|(_, budget)| budget.keep_present_data());
        // If the power fails before this is durable, the next start finds the new segment by the chain.
        match self.record(&mut store, |manifest| manifest.is_copy = false) {
            Err(e) if e.kind() == ErrorKind::Halted => return Err(e),
            Err(e) => tracing::warn!(error = %e, "the new segment is not in the MANIFEST yet"),
            Ok(()) => {}
        }
        drop((following, store));
        // A snapshot that is being taken prunes when it is done.
        if let Ok(turn) = self.begin_turn() {
            self.prune(&turn);
        }
        if self.report.evicted > 0 {
            start_eviction::log(&self.index, &self.wal, &self.settings)?;
        }
        Ok(true)
    }

    fn reload(&self, progress: &dyn Fn(Progress)) -> Result<()> {
        let _turn = self.begin_turn()?;
        // While this lock is held, the role does not change.
        let store = self.lock_manifest()?;
        if self.role() == Role::Primary {
            return Err(Error::invalid(
                "the index of a primary cannot be reloaded: it always matches its log",
            ));
        }
        self.load_again(&store, progress, &|| {})
    }

    /// Drops the index and fills it from the disk. Calls `on_step` for each block and segment.
    pub(crate) fn load_again(
        &self,
        store: &ManifestStore,
        progress: &dyn Fn(Progress),
        on_step: &(dyn Fn() + Sync),
    ) -> Result<()> {
        // Prevents a switch of the policy meanwhile.
        let _switching = self.switching.lock().expect("no panic while the policy is switched");
        let mut following = self.lock_following();
        following.complete_at = Lsn::ZERO;
        self.index.set_loading(true);
        self.index.reset(self.settings.eviction);
        // Other threads allocate the new entries, and would not reuse this memory.
        allocator::trim();
        let recovery = Recovery {
            vfs: &*self.vfs,
            clock: &*self.wal.config.clock,
            index: &self.index,
            settings: &self.settings,
            role: Role::Replica,
            background: self.background,
            is_archive: false,
            is_member: self.wal.is_member(),
            is_wanted: &|| {
                on_step();
                self.check_open()
            },
        };
        let progress = &|reached| {
            on_step();
            progress(reached);
        };
        let (recovered, ()) = recovery.run(store.current(), progress, |_| Ok(())).inspect_err(|e| {
            // Memory has nothing left to repair it from. At its next start the member heals from its peers.
            if e.kind() == ErrorKind::Corrupt && self.wal.is_member() {
                self.wal.raise_halt(e.clone());
            }
        })?;
        if let (Some(named), None) = (&store.current().snapshot, &recovered.snapshot) {
            self.note_damaged_snapshot(
                named.begin,
                &Error::new(ErrorKind::Corrupt, recovered.report.warnings.join("; ")),
            );
        }
        let (found, open) = (recovered.found.tail.lsn, self.wal.appended());
        if found != open.0 {
            let what =
                "the log on the disk is not the one that is open: another program has changed the directory";
            return Err(Error::new(
                ErrorKind::Conflict,
                format!("{what}, found_lsn={found} open_lsn={open}"),
            ));
        }
        self.take_config(recovered.config);
        let eviction = self.eviction();
        if eviction != self.settings.eviction {
            self.index.set_eviction(eviction);
        }
        self.note_complete(&mut following, store);
        Ok(())
    }
}
