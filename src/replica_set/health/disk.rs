//! How the disk of a member is doing, measured on the writes that a commit needs.

use std::{
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::Duration,
};

use emberkeep_storage::{ErrorKind, Result};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::{
    replica_set::timing::{DISK_FULL_PAUSE, DISK_TIMES_KEPT_FOR, Timing},
    sync::Mutex,
};

/// A write may take one millisecond longer for this many bytes: 20 MB/s is not a fault.
const BYTES_PER_MS: usize = 20_000;
/// A disk is slow if several writes in a row take this long.
const SLOW_MS: u64 = 300;

/// The state of a disk. Times are without the allowance for the length of a write.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Disk {
    /// A write is running.
    pub is_busy: bool,
    /// How long that write has taken so far.
    pub pending_ms: u64,
    /// The longest and the shortest of the last three writes.
    pub worst_ms: u64,
    pub usual_ms: u64,
    /// The disk has room for deletes at most.
    pub is_full: bool,
    /// A write waits for room.
    pub awaits_room: bool,
    /// The fault is on the disk of the tier.
    pub is_of_tier: bool,
}

impl Disk {
    /// The worse of two parts of the same disk.
    pub(crate) fn and(self, other: Disk) -> Disk {
        Disk {
            is_busy: self.is_busy || other.is_busy,
            pending_ms: self.pending_ms.max(other.pending_ms),
            worst_ms: self.worst_ms.max(other.worst_ms),
            usual_ms: self.usual_ms.max(other.usual_ms),
            is_full: self.is_full || other.is_full,
            awaits_room: self.awaits_room || other.awaits_room,
            is_of_tier: self.is_of_tier || other.is_of_tier,
        }
    }

    pub(crate) fn pending(self) -> Duration {
        Duration::from_millis(self.pending_ms)
    }

    /// How long a write takes at least.
    pub(crate) fn delay(self) -> Duration {
        Duration::from_millis(self.pending_ms.max(self.usual_ms))
    }

    pub(crate) fn is_slow(self) -> bool {
        self.usual_ms >= SLOW_MS
    }

    /// Whether the disk stores nothing at the moment.
    pub(crate) fn is_blocked(self, timing: Timing) -> bool {
        self.awaits_room || self.pending() >= timing.patience()
    }

    /// Describes the problem, in words that follow "the disk".
    pub(crate) fn problem(self, timing: Timing) -> Option<String> {
        if self.is_of_tier {
            Some(format!("for the tier {}", if self.is_full { "is full or refuses writes" } else { "hangs" }))
        } else if self.is_full {
            Some("is full".to_owned())
        } else if self.pending() >= timing.election {
            Some(format!("has not completed a write for {} s", self.pending_ms.div_ceil(1000)))
        } else {
            self.is_slow().then(|| format!("is slow, {} ms for a write", self.usual_ms))
        }
    }
}

/// The milliseconds of a write of this length that a working disk would not have needed.
pub(crate) fn excess_ms(took: Duration, bytes: usize) -> u64 {
    (took.as_millis() as u64).saturating_sub((bytes / BYTES_PER_MS) as u64)
}

/// Times the writes of one thread.
#[derive(Debug, Default)]
pub(crate) struct Meter(Mutex<Writes>);

#[derive(Debug, Default)]
struct Writes {
    /// The start time and the length of the write in progress.
    running: Option<(Instant, usize)>,
    awaits_room: bool,
    last_ms: [u64; 3],
    ended: Option<Instant>,
}

impl Meter {
    /// Runs a write of this length. On a full disk it repeats the write until there is room, or `is_stopping`.
    ///
    /// # Errors
    /// If `write` fails.
    pub(crate) fn write(
        &self,
        bytes: usize,
        is_stopping: &AtomicBool,
        mut write: impl FnMut() -> Result<()>,
    ) -> Result<()> {
        self.0.lock().running = Some((Instant::now(), bytes));
        loop {
            let begun = Instant::now();
            let written = write();
            let awaits_room = written.as_ref().is_err_and(|error| error.kind() == ErrorKind::DiskFull);
            let mut writes = self.0.lock();
            writes.awaits_room = awaits_room;
            if !awaits_room || is_stopping.load(Ordering::Relaxed) {
                let now = Instant::now();
                let [_, before, last] = writes.recent();
                writes.last_ms = [before, last, excess_ms(now - begun, bytes)];
                (writes.running, writes.ended) = (None, Some(now));
                return written;
            }
            drop(writes);
            thread::sleep(DISK_FULL_PAUSE);
        }
    }

    pub(crate) fn read(&self) -> Disk {
        let writes = self.0.lock();
        let recent = writes.recent();
        Disk {
            is_busy: writes.running.is_some(),
            pending_ms: writes.running.map_or(0, |(begun, bytes)| excess_ms(begun.elapsed(), bytes)),
            worst_ms: recent.into_iter().max().unwrap_or(0),
            usual_ms: recent.into_iter().min().unwrap_or(0),
            is_full: writes.awaits_room,
            awaits_room: writes.awaits_room,
            is_of_tier: false,
        }
    }
}

impl Writes {
    fn recent(&self) -> [u64; 3] {
        if self.ended.is_some_and(|at| at.elapsed() < DISK_TIMES_KEPT_FOR) { self.last_ms } else { [0; 3] }
    }
}

#[cfg(test)]
mod tests {
    use std::{path::Path, sync::Arc};

    use emberkeep_storage::internal::{
        ledger::{Entry, Ledger, Place},
        sim::disk::SimDisk,
        vfs::Vfs as _,
    };

    use super::*;

    #[test]
    fn a_write_to_a_full_disk_is_repeated_and_reported_until_there_is_room_or_the_member_stops() {
        let (disk, dir, meter) = (SimDisk::new(), Path::new("/data"), Meter::default());
        disk.create_dir(dir).unwrap();
        let open = || Ledger::open_with(Arc::new(disk.clone()), dir, 4096, 1).unwrap();
        let (mut ledger, _) = open();
        let entries = [Entry { place: Place { term: 1, index: 1 }, bytes: vec![7; 10_000].into() }];
        disk.set_capacity(Some(0));
        let stopped = meter.write(1, &AtomicBool::new(true), || ledger.append(&entries));
        assert_eq!(stopped.unwrap_err().kind(), ErrorKind::DiskFull);
        let mut attempts = 0;
        let written = meter.write(1, &AtomicBool::new(false), || {
            attempts += 1;
            if attempts == 3 {
                assert_eq!(meter.read().problem(Timing::default()).unwrap(), "is full");
                disk.set_capacity(None);
            }
            ledger.append(&entries)
        });
        written.unwrap();
        assert_eq!((attempts, meter.read().problem(Timing::default())), (3, None));
        drop(ledger);
        assert_eq!(open().1.entries, entries);
    }

    #[test]
    fn a_large_write_is_allowed_more_time_than_a_small_one() {
        assert_eq!(excess_ms(Duration::from_secs(2), 100), 2000);
        assert_eq!(excess_ms(Duration::from_secs(2), 100 << 20), 0);
    }
}
