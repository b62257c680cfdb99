//! Measures how long the disk takes for a sync: writes and syncs a file like the log does, and deletes it.
//!
//! The file name ends in `.tmp`: if this process is killed before it deletes the file, the next start of the server
//! does.

use std::{
    io::{self, IoSlice},
    path::Path,
    time::Duration,
};

use emberkeep_storage::{
    Clock,
    internal::vfs::{File, OpenMode, Vfs, remove_if_there, write_all_at},
};

/// Writes that are timed.
const WRITES: usize = 300;
/// Bytes of each write, like a small group commit.
const WRITE_LEN: usize = 4096;
/// The measurement ends after this time, even with fewer writes.
const TIME_MAX: Duration = Duration::from_secs(10);

/// How long a write with a sync took.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SyncTimes {
    /// Writes that were timed.
    pub count: usize,
    /// Half of them took no longer.
    pub p50: Duration,
    /// 99 of 100 took no longer.
    pub p99: Duration,
}

/// Measures syncs in a directory. Takes 10 s at most, unless a single sync takes longer.
///
/// # Errors
/// The system's.
pub(super) fn measure(vfs: &dyn Vfs, clock: &dyn Clock, dir: &Path) -> io::Result<SyncTimes> {
    let path = dir.join(format!("doctor-{}.tmp", std::process::id()));
    remove_if_there(vfs, &path)?;
    let times = vfs.open(&path, OpenMode::CreateNew).and_then(|file| write(&*file, clock));
    remove_if_there(vfs, &path)?;
    times
}

fn write(file: &dyn File, clock: &dyn Clock) -> io::Result<SyncTimes> {
    // Like the log, write into a file that is allocated already.
    write_all_at(file, 0, &mut [IoSlice::new(&vec![0; WRITES * WRITE_LEN])])?;
    file.sync_data()?;
    let bytes = [1; WRITE_LEN];
    let mut times = Vec::with_capacity(WRITES);
    let begin = clock.monotonic();
    let mut before = begin;
    while times.len() < WRITES && before.saturating_sub(begin) < TIME_MAX {
        write_all_at(file, (times.len() * WRITE_LEN) as u64, &mut [IoSlice::new(&bytes)])?;
        file.sync_data()?;
        let now = clock.monotonic();
        times.push(now.saturating_sub(before));
        before = now;
    }
    times.sort_unstable();
    let share = |percent: usize| times[(times.len() * percent).div_ceil(100) - 1];
    Ok(SyncTimes { count: times.len(), p50: share(50), p99: share(99) })
}
