//! A member of a replica set: it follows or leads, as the members agree.
//!
//! A leader applies a write at once and answers when a majority has it ([`Agree`]). So the index may hold frames that are
//! lost when another node takes over. Then it is dropped and reloaded from the log, which holds only frames that a
//! majority has. Reads are refused until that has ended.
//!
//! After a power cut the disk of a member may lack the last frames. The caller has kept them and passes them to
//! [`Engine::follow`] again, which skips frames that the log already has.
//!
//! Not here: votes, and entries that are not agreed on yet (`ledger`).

use std::{sync::Arc, thread, time::Duration};

use crate::{
    agreement::Agree,
    engine::{core::Engine, report::Progress},
    error::{Error, ErrorKind, Result},
    lsn::Lsn,
    settings::Level,
    wal::{reader::Position, run::first_without_disk},
};

/// Pause between two attempts to reload the index while a snapshot is being taken, which ends soon.
const AGAIN: Duration = Duration::from_millis(5);

#[doc(hidden)]
impl Engine {
    /// Makes this replica a member of a replica set. Call it once, before its first frame.
    pub fn join(&self, agreement: Arc<dyn Agree>) {
        self.core.wal.join(agreement);
    }

    /// Makes this primary with [`Fsync::Always`](crate::Fsync::Always) the leader of a new replica set, in its present term. No write
    /// fails: the next group is proposed.
    ///
    /// # Errors
    /// `Halted`; `Io` if a thread cannot be started, which halts the log.
    pub fn found(&self, agreement: Arc<dyn Agree>) -> Result<()> {
        self.core.wal.join_while_writing(agreement)?;
        self.core.start_syncer(&self.running.threads).map_err(|e| self.core.wal.raise_halt(e))
    }

    /// Begins to lead, in a term in which no other member leads. Blocks until a majority has the first frame; when this
    /// returns, writes are accepted. The log must already have all frames that the members have agreed on.
    ///
    /// # Errors
    /// `Unconfirmed`: another member leads. `Invalid` if there are frames of a later term. `DiskFull`, `Io`,
    /// `Loading`, `Halted`, `Closed`. In each case this member continues to follow.
    pub fn lead(&self, term: u64) -> Result<()> {
        let core = &self.core;
        let last = core.wal.appended().max(core.wal.losses().last());
        if last.term() > term {
            let what = "the log has LSNs of a later term";
            return Err(Error::invalid(format!("{what}, last={last} term={term}")));
        }
        let first = match core.vfs.is_persistent() || last.term() == term {
            true => Lsn::first_of(term),
            false => first_without_disk(term, &mut core.random.lock().expect("no panic with random numbers")),
        };
        // A member may lead twice in one term. An LSN is never used again, even if its frame was lost.
        core.begin_run(first.max(last.next()))?;
        core.start_threads(&self.running.threads)
    }

    /// Stops leading. Drops frames that a majority may not have, and reloads the index if there were any. Callers that
    /// wait for them get `Unconfirmed`. The caller makes sure that [`Agree::agree`] does not wait for a majority any more.
    /// Does nothing on a follower.
    ///
    /// # Errors
    /// `Halted`, `Closed`; as [`reload`](Self::reload): then every read fails until another call succeeds.
    pub fn resign(&self, progress: &dyn Fn(Progress)) -> Result<()> {
        let core = &self.core;
        match core.wal.end_run() {
            Err(e) if e.kind() != ErrorKind::Unconfirmed => return Err(e),
            _ => {}
        }
        let losses = core.wal.losses().count();
        if core.lock_following().losses == losses {
            return Ok(());
        }
        tracing::warn!(
            "this member has lost the lead, and drops the writes that no quorum had confirmed; those at the level ONE are lost unless \
             the next primary has them, after_lsn={} last_lsn={}",
            core.wal.appended(),
            core.wal.losses().last()
        );
        core.index.set_loading(true);
        loop {
            match self.reload(progress) {
                Err(e) if e.kind() == ErrorKind::Busy => thread::sleep(AGAIN),
                loaded => break loaded?,
            }
        }
        core.lock_following().losses = losses;
        Ok(())
    }

    /// For a leader that cannot [`resign`](Self::resign) because its disk hangs: callers that wait for its frames get
    /// `Unconfirmed`. Call it repeatedly, since it misses frames that are appended later. Never blocks, and does nothing on a
    /// follower.
    pub fn abandon_waits(&self) {
        self.core.wal.abandon_waits();
    }

    /// Proposes the writes that have gathered on a leader, although a majority may still lack earlier ones. For a caller that waits
    /// only for this member. `stored`: the last proposed frame that this member has stored; until it has all, writes gather.
    /// [`Agree::propose`] must not block.
    ///
    /// # Errors
    /// `Halted`.
    pub fn propose_ahead(&self, stored: Lsn) -> Result<()> {
        self.core.wal.propose_ahead(stored)
    }

    /// As [`propose_ahead`](Self::propose_ahead), for a thread that must stay responsive: it leaves long writes to the committer,
    /// so their commit must also be requested. Without `stored`, writes gather while any group is in flight.
    ///
    /// # Errors
    /// `Halted`.
    pub fn propose_inline(&self, stored: Option<Lsn>) -> Result<()> {
        self.core.wal.propose_inline(stored)
    }

    /// The position of a member without the frames that wait for a majority, which [`position`](Self::position) would wait for.
    pub fn agreed_position(&self) -> Position {
        self.core.wal.written_position()
    }

    /// Lets log readers keep at most this many bytes of old log, and not as many as are free. For a log in memory.
    pub fn limit_held_log(&self, bytes: u64) {
        self.core.wal.holds.limit(bytes);
    }

    /// Whether this is a member of a replica set.
    pub fn is_member(&self) -> bool {
        self.core.wal.is_member()
    }

    /// Makes the whole log durable on this disk. Returns the LSN of its last frame.
    ///
    /// # Errors
    /// `Halted`, `Closed`.
    pub fn sync_log(&self) -> Result<Lsn> {
        self.core.check_open()?;
        let written = self.core.wal.reached(Level::Os);
        self.core.wal.sync_step()?;
        Ok(written)
    }
}
