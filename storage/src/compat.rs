//! Names of preview 1 that were renamed or moved, as wrappers and re-exports of today's items.
//!
//! Each module here is re-exported by the module of the same name. Nothing else in the crate uses this file.
//! `docs/upgrading.md` lists the items that cannot be kept.

#![expect(non_upper_case_globals, reason = "constants stand in for renamed variants")]

use std::{path::Path, time::Duration};

use crate::{
    engine::{AckBarrier, Commit, Engine, Gate},
    error::{ErrorKind, Result},
    format::frame::Kind,
    lsn::Lsn,
    settings::Level,
    vfs::Vfs,
    wal::{Wal, recover::Found, rewrite_tail::Active, staging::Space},
};

impl Engine {
    /// Resolves when everything up to `lsn` has reached `level`.
    #[deprecated(note = "use `wait_for`")]
    pub fn reached(&self, lsn: Lsn, level: Level) -> Gate<()> {
        self.wait_for(AckBarrier::new(lsn, level))
    }

    /// Whether [`reached`](Self::reached) would be ready at once, with an error or without.
    #[deprecated(note = "use `is_reached`")]
    pub fn has_reached(&self, lsn: Lsn, level: Level) -> bool {
        self.is_reached(AckBarrier::new(lsn, level))
    }

    /// Writes and syncs in this thread until everything up to `lsn` is durable, in any fsync mode.
    ///
    /// # Errors
    /// As [`Gate::wait`].
    #[deprecated(note = "use `wait_inline` or `wait_for`")]
    pub fn commit_here(&self, lsn: Lsn) -> Result<()> {
        let barrier = AckBarrier::new(lsn, Level::Disk);
        // In a replica set the committer waits for the quorum.
        if !self.is_reached(barrier) && !self.core.wal.is_member() {
            self.core.wal.drive_until(Level::Disk, lsn)?;
        }
        self.wait_for(barrier).wait()
    }

    /// Writes the log in this thread if that takes one write and no sync. Returns whether `lsn` is written.
    ///
    /// # Errors
    /// `Halted`: the outcome of the waiting writes is unknown.
    #[deprecated(note = "use `wait_inline`")]
    #[expect(deprecated, reason = "the same wrapper, one layer down")]
    pub fn write_here(&self, lsn: Lsn) -> Result<bool> {
        self.core.wal.write_here(lsn)
    }

    /// Moving average of the duration of a sync; zero before the first.
    #[deprecated(note = "use `wait_inline` with `MaySync::Briefly`")]
    pub fn sync_time(&self) -> Duration {
        self.core.wal.sync_time()
    }
}

impl<T> Commit<T> {
    /// The term of the frame. It grows with a promotion or an election, not with a restart.
    #[deprecated(note = "use `lsn().term()`")]
    pub fn term(&self) -> u64 {
        self.lsn().term()
    }

    /// The outcome, and the LSN that must reach the level before the reply is sent.
    ///
    /// In a replica set, wait for each LSN: a failover can lose a frame although a later one commits.
    #[deprecated(note = "use `defer`")]
    pub fn into_parts(self) -> (T, Lsn, Level) {
        let (lsn, mut barrier) = (self.lsn(), AckBarrier::default());
        let outcome = self.defer(&mut barrier);
        let level = match (barrier.disk, barrier.os) {
            (Lsn::ZERO, Lsn::ZERO) => Level::Memory,
            (Lsn::ZERO, _) => Level::Os,
            _ => Level::Disk,
        };
        (outcome, lsn, level)
    }
}

impl<T> Gate<T> {
    /// The result, and the LSN that must be durable before the reply is sent, if any. As [`Commit::into_parts`].
    #[deprecated(note = "use `defer`")]
    pub fn into_parts(self) -> (T, Option<Lsn>) {
        let mut barrier = AckBarrier::default();
        let seen = self.defer(&mut barrier);
        let lsn = barrier.disk.max(barrier.os);
        (seen, (lsn != Lsn::ZERO).then_some(lsn))
    }
}

impl AckBarrier {
    /// Requires that everything up to `lsn` is durable. For the server's `Rests`, an alias of this type.
    #[deprecated(note = "use `new` with `Level::Disk`")]
    pub fn on_disk(lsn: Lsn) -> AckBarrier {
        AckBarrier::new(lsn, Level::Disk)
    }
}

impl ErrorKind {
    /// The disk is full. A constant can equal only one of the three kinds that replace this one.
    #[deprecated(note = "matches only `DiskFull`: handle `CacheFull` and `TooLarge` too")]
    pub const Full: ErrorKind = ErrorKind::DiskFull;
}

impl Kind {
    /// The first frame of a run.
    #[deprecated(note = "use `RunStart`")]
    pub const TermStart: Kind = Kind::RunStart;
}

impl Wal {
    /// The term of the last frame. As [`Commit::term`].
    #[deprecated(note = "use `appended().term()`")]
    pub fn term(&self) -> u32 {
        u32::try_from(self.appended().term()).expect("a term has 20 bits")
    }

    /// Whether the disk had no space for the last segment that was to be prepared.
    #[deprecated(note = "use `Stats::disk_full`")]
    pub fn disk_full(&self) -> bool {
        self.space() != Space::Free
    }

    /// As [`write_inline`](Self::write_inline). Returns whether `lsn` is written.
    ///
    /// # Errors
    /// `Halted`.
    #[deprecated(note = "use `write_inline` and `reached`")]
    pub fn write_here(&self, lsn: Lsn) -> Result<bool> {
        self.write_inline(lsn)?;
        Ok(self.reached(Level::Os) >= lsn)
    }
}

impl Found {
    /// The earlier name of [`rewrite_tail`](Self::rewrite_tail).
    ///
    /// # Errors
    /// `Io`, `DiskFull`.
    #[deprecated(note = "use `rewrite_tail`")]
    pub fn settle(&mut self, vfs: &dyn Vfs, data_dir: &Path) -> Result<Option<Active>> {
        self.rewrite_tail(vfs, data_dir)
    }
}

pub(crate) mod payload {
    pub use crate::format::payload::RunStart as TermStart;
}

pub(crate) mod wal {
    pub use crate::wal::{read as scan, rewrite_tail as settle};

    /// Has no public items.
    #[deprecated(note = "remove the import")]
    pub mod preparer {}
}

pub(crate) mod staging {
    pub use crate::wal::staging::group::SharedBytes;

    /// Admission to the staging buffer.
    #[deprecated(note = "import from `wal::staging`")]
    pub mod room {
        pub use crate::wal::staging::{Permit, Urgency};
    }

    /// Has no public items.
    #[deprecated(note = "remove the import")]
    pub mod work {}
}
