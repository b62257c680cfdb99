//! Divides the free space of a disk between the next snapshot, the log and the tier, and estimates how much data fits.
//!
//! The snapshot comes first, because only a snapshot lets the log be pruned. The *capacity* is the amount of data at which nothing
//! is left for the others. It does not depend on how far a follower has got, so a primary can compare each write with a report
//! that is a second old.
//!
//! Not here: which writes the log admits (`wal::staging::admission`).

use std::{sync::atomic::Ordering::Relaxed, time::Duration};

use super::disk_gauges::UNLIMITED;
use crate::{
    engine::core::{Core, Engine, Role},
    error::{Error, ErrorKind, Result},
    format::file_name::{SET_DIR, WAL_DIR},
    sync::thread,
    tier::Tier,
    wal::staging::{SPARES, Space, Urgency},
};

/// Maximum size of an empty snapshot.
const SNAPSHOT_FILES_BYTES: u64 = 64 << 10;
/// The room for a snapshot exceeds the data by one part in this many.
const SLACK_PART: u64 = 8;
/// The disk space for a byte of data: in the last snapshot, and with some slack in the next one.
const SNAPSHOTS_COST: f64 = 2.125;
/// The disk space for a cold byte, with the garbage that compaction leaves.
const TIER_COST: f64 = 1.125;
/// With this much to spare, the estimate does without listing the log.
const AMPLE_BYTES: u64 = 8 << 30;
/// The ledger of a member holds a backlog of up to 48 MiB, which can touch five of its segments.
const LEDGER_BYTES_MAX: u64 = 80 << 20;
/// A follower that yields to a snapshot naps once for this many bytes of frames, which makes 4 MB/s.
const BYTES_PER_NAP: usize = 4000;
const NAP: Duration = Duration::from_millis(1);

#[doc(hidden)]
impl Engine {
    /// About how many [bytes](crate::Stats::bytes) of data the disks of this node can hold. Zero while one of them is full, and
    /// `None` if no limit is known. Waits for no disk.
    pub fn disk_capacity(&self) -> Option<u64> {
        let Core { disk, index, wal, .. } = &*self.core;
        if wal.space() == Space::Full
            || index.tier().is_some_and(|(tier, _)| tier.pressure.failure().is_some())
        {
            return Some(0);
        }
        known(disk.capacity.load(Relaxed).min(disk.tier_capacity.load(Relaxed)))
    }

    /// Whether the log cannot grow until a snapshot frees space. If it frees none, the disk is [full](crate::Stats::disk_full).
    pub fn awaits_disk_space(&self) -> bool {
        self.core.wal.space() == Space::Short
    }

    /// Sets the [capacity](Self::disk_capacity) of the followers that a write needs. With that much data this node refuses
    /// writes as on a full disk, and still takes deletes and consumers.
    pub fn set_peers_capacity(&self, capacity: Option<u64>) {
        self.core.disk.peers_capacity.store(capacity.unwrap_or(UNLIMITED), Relaxed);
    }

    /// While this is set, writes that add data fail with `Overloaded`, and [`ready`](Self::ready) waits. Deletes and consumers
    /// continue. A primary uses it to bound what its followers must store before they can report a full disk.
    pub fn hold_producers(&self, holds: bool) {
        self.core.wal.hold_producers(holds);
    }

    /// Whether the data has reached [the capacity of the followers](Self::set_peers_capacity).
    pub fn are_peers_full(&self) -> bool {
        self.core.are_peers_full()
    }

    /// By about how many bytes the data can grow before the disks of this node or of its followers are full. `None` if no
    /// limit is known. Waits for no disk.
    pub fn disk_room(&self) -> Option<u64> {
        let lowest =
            self.disk_capacity().unwrap_or(UNLIMITED).min(self.core.disk.peers_capacity.load(Relaxed));
        known(lowest).map(|capacity| capacity.saturating_sub(self.core.data_bytes()))
    }
}

impl Core {
    /// Refuses a write that adds data while the followers are full.
    #[inline]
    pub(crate) fn check_peers(&self, urgency: Urgency) -> Result<()> {
        if urgency != Urgency::Write || !self.are_peers_full() {
            return Ok(());
        }
        self.wal.check_run()?;
        let what = "the disk is full on too many members of the replica set: free some space there or delete entries";
        Err(Error::new(ErrorKind::DiskFull, what))
    }

    #[inline]
    fn are_peers_full(&self) -> bool {
        known(self.disk.peers_capacity.load(Relaxed)).is_some_and(|capacity| self.data_bytes() >= capacity)
    }

    /// Whether the log may have to last without a snapshot, here or on the followers.
    pub(crate) fn is_log_scarce(&self) -> bool {
        self.disk.lacks_snapshot_room.load(Relaxed) || self.disk.peers_capacity.load(Relaxed) == 0
    }

    /// Slows a follower down while a snapshot frees space. Its frames may use the reserve of deletes, and would take the room of
    /// that snapshot. The wait grows with their bytes, so deletes hardly notice it.
    pub(crate) fn yield_to_snapshot(&self, bytes: usize) {
        (0..(bytes + BYTES_PER_NAP / 2) / BYTES_PER_NAP)
            .take_while(|_| self.wal.space() == Space::Short)
            .for_each(|_| thread::sleep(NAP));
    }

    /// Whether a snapshot and two segments hardly fit on the disk any more. Then a snapshot should be taken before it is too late.
    pub(crate) fn disk_low(&self) -> bool {
        self.free_space() < self.low_mark()
    }

    fn low_mark(&self) -> u64 {
        self.next_snapshot_bytes() + 2 * self.wal.segment_bytes() + self.disk.member_margin.load(Relaxed)
    }

    /// The space that a member may take without admission while its snapshot runs: its ledger grows, and followed frames use a
    /// segment of the reserve. If they took the room of the snapshot, the log could never be pruned again.
    fn member_margin(&self, spendable: u64) -> u64 {
        if !self.wal.is_member() || spendable >= AMPLE_BYTES {
            return 0;
        }
        LEDGER_BYTES_MAX.saturating_sub(self.files_bytes(SET_DIR).unwrap_or(0)) + self.wal.segment_bytes()
    }

    /// Reserves disk space for a snapshot of the current data, and estimates the capacity. Without that space a full disk would
    /// stay full even if entries are deleted. While a snapshot deletes files, the last budget stays.
    pub(crate) fn keep_room_for_snapshot(&self) {
        if !self.has_log() {
            return;
        }
        let Ok(_measuring) = self.checkpointer.pruning.try_read() else { return };
        let (free, wanted) = (self.free_for_snapshot(), self.next_snapshot_bytes());
        let (spendable, data) = (free.saturating_sub(wanted), self.data_bytes());
        let margin = self.member_margin(spendable);
        self.disk.spendable.store(spendable.saturating_sub(margin), Relaxed);
        self.disk.member_margin.store(margin, Relaxed);
        self.wal.set_space(spendable.saturating_sub(margin), wanted.saturating_sub(free), data / SLACK_PART);
        self.disk.lacks_snapshot_room.store(free < data + SNAPSHOT_FILES_BYTES, Relaxed);
        if let Some(tier) = self.tier_on_this_disk() {
            // The tier may use the slack of the snapshot. So writers wait for the log to be pruned before a spill fails.
            let written = self.checkpointer.written.load(Relaxed);
            tier.file.reserved_bytes.store(data.saturating_sub(written), Relaxed);
            tier.file.is_disk_low.store(free < self.low_mark(), Relaxed);
        }
        self.estimate_capacity(free, spendable);
    }

    /// Estimates the capacity of a read replica, whose budget is kept only from its first frame on.
    pub(crate) fn measure_read_replica(&self) {
        if self.role() == Role::Replica
            && !self.wal.is_member()
            && let Ok(_measuring) = self.checkpointer.pruning.try_read()
        {
            let free = self.free_for_snapshot();
            self.estimate_capacity(free, free.saturating_sub(self.next_snapshot_bytes()));
        }
    }

    fn estimate_capacity(&self, free: u64, spendable: u64) {
        if self.vfs.is_persistent() && free != UNLIMITED {
            let capacity = match spendable < AMPLE_BYTES {
                // Files are measured before the free space, so one that is pruned in between does not look like a full disk.
                true => self.capacity(self.stored_bytes(self.files_bytes(WAL_DIR)), self.free_for_snapshot()),
                false => self.capacity(self.stored_bytes(None), free),
            };
            self.disk.capacity.store(capacity, Relaxed);
        }
    }

    /// Updates the budget after a step of the spiller. No other thread touches a separate disk of the tier, which may hang.
    pub(crate) fn measure_tier_disk(&self, tier: &Tier, has_grown: bool) {
        let is_shared =
            || self.has_log() && self.vfs.shares_space(&self.settings.data_dir, &tier.settings.own_dir());
        if !*self.disk.is_shared_with_tier.get_or_init(is_shared) {
            let free = tier.file.free_space() as f64;
            let capacity =
                self.data_bytes() as f64 + (free + unused_by(tier)) / TIER_COST + self.resident_room();
            self.disk.tier_capacity.store(capacity as u64, Relaxed);
        } else if has_grown {
            self.keep_room_for_snapshot();
        }
    }

    fn tier_on_this_disk(&self) -> Option<&Tier> {
        self.index.tier().map(|(tier, _)| tier).filter(|_| self.disk.is_shared_with_tier.get() == Some(&true))
    }

    /// The capacity of the disk of the data directory, if the snapshot and the log take `stored` bytes.
    fn capacity(&self, stored: u64, free: u64) -> u64 {
        let data = self.data_bytes();
        // The part of the stored bytes that would remain after a snapshot.
        let compacted = self.restart().bytes().min(data) + self.segments_bytes();
        let reserved = self.next_snapshot_bytes() + self.disk.member_margin.load(Relaxed);
        let spare = stored as f64 + free as f64 - (compacted + reserved) as f64;
        let room = match self.tier_on_this_disk() {
            None => spare / SNAPSHOTS_COST,
            Some(tier) => {
                let spare = spare + unused_by(tier);
                let if_it_spills = (spare + TIER_COST * self.resident_room()) / (SNAPSHOTS_COST + TIER_COST);
                if_it_spills.min(spare / SNAPSHOTS_COST)
            }
        };
        (data as f64 + room) as u64
    }

    /// The disk space of the last snapshot and the log. Without the size of the log, it assumes that no reader holds any.
    fn stored_bytes(&self, log: Option<u64>) -> u64 {
        let restart = self.restart();
        restart.snapshot_bytes + log.unwrap_or_else(|| restart.log_bytes + self.segments_bytes())
    }

    fn files_bytes(&self, dir: &str) -> Option<u64> {
        let files = self.vfs.list(&self.settings.data_dir.join(dir)).ok()?;
        Some(files.iter().map(|file| file.len).sum())
    }

    /// The disk space of the active segment and the spares.
    fn segments_bytes(&self) -> u64 {
        (SPARES as u64 + 1) * self.wal.segment_bytes()
    }

    /// The bytes that still fit into memory before values must spill. Negative above the limit.
    fn resident_room(&self) -> f64 {
        self.index
            .tier()
            .map_or(0.0, |(tier, budget)| tier.pressure.max() as f64 - budget.used().resident as f64)
    }

    pub(super) fn data_bytes(&self) -> u64 {
        self.index.budget().used().live_bytes()
    }

    /// Maximum size of a snapshot of the current data. Entries are smaller on disk than in memory; the extra eighth allows for
    /// growth until the next check.
    pub(super) fn next_snapshot_bytes(&self) -> u64 {
        let data = self.index.budget().used().bytes;
        data + data / SLACK_PART + SNAPSHOT_FILES_BYTES
    }

    /// The free bytes, and those that a running snapshot has taken of its reserve.
    fn free_for_snapshot(&self) -> u64 {
        self.free_space().saturating_add(self.checkpointer.written.load(Relaxed))
    }

    /// Free bytes on the disk; unlimited if the file system does not report them.
    pub(crate) fn free_space(&self) -> u64 {
        self.vfs.free_space(&self.settings.data_dir).unwrap_or(UNLIMITED)
    }
}

/// The bytes of the tier's file that compaction can free. Negative if the file has less garbage than it may keep.
fn unused_by(tier: &Tier) -> f64 {
    tier.file.space.file_bytes() as f64 - TIER_COST * tier.file.space.used_and_live().1 as f64
}

fn known(capacity: u64) -> Option<u64> {
    (capacity != UNLIMITED).then_some(capacity)
}

#[cfg(test)]
mod tests {
    use std::{
        io,
        path::Path,
        sync::{Arc, OnceLock, Weak},
    };

    use super::*;
    use crate::{
        Settings, Write,
        clock::UnixMillis,
        lab::Machine,
        random::Random,
        sim::{
            around::{Around, wrap},
            disk::SimDisk,
        },
        vfs::Vfs,
    };

    /// Updates the budget after each deletion, as the preparer may, and expects no room for the log and no more capacity.
    #[derive(Debug)]
    struct StaysFull(Arc<OnceLock<Weak<Core>>>);

    impl Around for StaysFull {
        fn remove_file(&self, inner: &dyn Vfs, path: &Path) -> io::Result<()> {
            inner.remove_file(path)?;
            if let Some(core) = self.0.get().and_then(Weak::upgrade) {
                let capacity = core.disk.capacity.load(Relaxed);
                core.keep_room_for_snapshot();
                assert!(core.disk.capacity.load(Relaxed) <= capacity, "after {}", path.display());
                assert_eq!(core.wal.space(), Space::Full, "after {}", path.display());
            }
            Ok(())
        }
    }

    #[test]
    fn a_pruned_log_does_not_count_beside_the_reserve_of_its_snapshot() {
        let (machine, core) = (Machine::new(SimDisk::new(), UnixMillis(1), None), Arc::default());
        let vfs = wrap(Arc::new(machine.disk.clone()), StaysFull(Arc::clone(&core)));
        let settings = Settings {
            segment_bytes: 64 << 10,
            staging_bytes: 16 << 10,
            max_key_bytes: 64,
            max_value_bytes: 4000,
            ..Settings::new("/data")
        };
        let (engine, mut random) = (machine.open_on(vfs, &settings, 1).unwrap(), Random::from_seed([1; 32]));
        for key in 0..100 {
            let value = Vec::from_iter((0..3800).map(|_| random.next_u64() as u8));
            engine.put(key.to_string().as_str(), Write::new(&value)).unwrap().wait().unwrap();
            engine.step().unwrap();
        }
        // The snapshot fits, but its slack does not.
        let used: u64 = machine.disk.tree().into_iter().map(|(_, len)| len).sum();
        machine.disk.set_capacity(Some(used + 400_000));
        engine.step().unwrap();
        core.set(Arc::downgrade(&engine.core)).unwrap();
        assert!(engine.checkpoint().unwrap().pruned_segments > 3);
        engine.step().unwrap();
        assert_eq!(engine.core.wal.space(), Space::Full);
    }
}
