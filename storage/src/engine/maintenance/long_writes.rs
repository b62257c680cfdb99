//! Admits a long write only when a quorum can store it, whatever then fills its disks.
//!
//! A usual write fits into the files that each ledger allocates in advance. A longer one would wait there for room, and so would the
//! deletes behind it. So it first waits until those members have [reserved](crate::ledger::Ledger::reserve) a file for it.

use std::sync::atomic::Ordering::Relaxed;

use super::disk_gauges::UNLIMITED;
use crate::{
    engine::core::{Core, Engine},
    error::{Error, ErrorKind, Result},
    format::ledger::{LONG_WRITE_BYTES, longest_write_in},
    wal::staging::Urgency,
};

#[doc(hidden)]
impl Engine {
    /// The length of a write that waits for a [reserve](Self::set_quorum_reserve).
    pub fn wanted_reserve(&self) -> Option<u64> {
        Some(self.core.disk.wanted_reserve.load(Relaxed)).filter(|bytes| *bytes > 0)
    }

    /// Forgets the [wanted reserve](Self::wanted_reserve). The writes that still wait retry, and ask again.
    pub fn withdraw_wanted_reserve(&self) {
        if self.core.disk.wanted_reserve.swap(0, Relaxed) > 0 {
            self.core.wal.wake_for_room();
        }
    }

    /// Sets the longest write for which a quorum, this member included, has reserved disk space. A long write beyond that fails with
    /// `Overloaded`, and [`ready`](Self::ready) waits. `u64::MAX` means that it needs no reserve.
    pub fn set_quorum_reserve(&self, bytes: u64) {
        self.core.disk.quorum_reserve.store(bytes, Relaxed);
        if self
            .wanted_reserve()
            .is_some_and(|wanted| wanted <= bytes || self.core.disk.peers_capacity.load(Relaxed) == 0)
        {
            self.withdraw_wanted_reserve();
        }
    }

    /// Sets the longest write for which a quorum, this member included, has a file or [can spare](Self::longest_spared) one. A longer
    /// one fails with `DiskFull`.
    pub fn set_possible_reserve(&self, bytes: u64) {
        self.core.disk.possible_reserve.store(bytes, Relaxed);
    }

    /// Notes that a quorum has stored a group of this length. A long one may have used its reserve.
    pub fn spend_quorum_reserve(&self, bytes: usize) {
        let reserve = &self.core.disk.quorum_reserve;
        if bytes as u64 > LONG_WRITE_BYTES && reserve.load(Relaxed) != UNLIMITED {
            reserve.store(0, Relaxed);
        }
    }

    /// The longest write whose reserve would leave room for the next snapshot of this node. Waits for no disk.
    pub fn longest_spared(&self) -> u64 {
        longest_write_in(self.core.disk.spendable.load(Relaxed))
    }
}

impl Core {
    /// Refuses a write of this many bytes that a quorum cannot store, or not yet.
    #[inline]
    pub(crate) fn check_peers_for(&self, bytes: usize, urgency: Urgency) -> Result<()> {
        self.check_peers(urgency)?;
        if bytes as u64 <= LONG_WRITE_BYTES { Ok(()) } else { self.check_long(bytes as u64, urgency) }
    }

    #[cold]
    fn check_long(&self, bytes: u64, urgency: Urgency) -> Result<()> {
        let capacity = self.disk.peers_capacity.load(Relaxed);
        let room = capacity.saturating_sub(self.data_bytes());
        let fits = bytes <= room || urgency != Urgency::Write;
        if fits && bytes <= self.disk.quorum_reserve.load(Relaxed) {
            return Ok(());
        }
        self.wal.check_run()?;
        if fits && capacity > 0 && bytes <= self.disk.possible_reserve.load(Relaxed) {
            self.disk.wanted_reserve.store(bytes, Relaxed);
            return Err(Error::new(
                ErrorKind::Overloaded,
                "the replica set has not yet reserved disk space for this long write",
            ));
        }
        let what = "the disk is too full for this write on the primary or on too many replicas: free some space there or delete entries";
        Err(Error::new(ErrorKind::DiskFull, format!("{what}, bytes={bytes} room={room}")))
    }

    /// Whether a write of about this many bytes would only ask for a reserve again.
    pub(crate) fn awaits_reserve(&self, bytes: u64) -> bool {
        (1..=bytes.saturating_mul(2)).contains(&self.disk.wanted_reserve.load(Relaxed))
    }
}
