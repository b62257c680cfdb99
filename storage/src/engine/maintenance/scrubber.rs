//! State of the scrubber: the files that are left in this round, and the damage that was found.

use std::time::Duration;

use crate::{
    clock::UnixMillis,
    sync::{Mutex, MutexGuard},
};

/// From the start to the first round.
const FIRST_AFTER: Duration = Duration::from_secs(3600);

/// What the scrubber has read and found since the engine was opened.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ScrubStats {
    /// When the last round ended.
    pub finished_at: Option<UnixMillis>,
    /// Bytes read, in all rounds.
    pub bytes: u64,
    /// Damaged places that were found.
    pub damaged: u64,
    /// How many of them were repaired.
    pub repaired: u64,
    /// The last damage, with file, offset and LSNs. `None` again after a whole round that found none.
    pub last_damage: Option<String>,
}

impl ScrubStats {
    /// Whether some damage is not repaired: a restart would be refused, or a replica could not read the log.
    pub fn is_damaged(&self) -> bool {
        self.damaged > self.repaired
    }
}

/// The round and its results.
#[derive(Debug)]
pub(crate) struct Scrubber {
    pub(crate) round: Mutex<Round>,
    stats: Mutex<ScrubStats>,
}

#[derive(Debug)]
pub(crate) struct Round {
    /// The next step is due at this monotonic time.
    pub(crate) due: Duration,
    /// The files that are left to read, the next one at the end. `None` between two rounds.
    pub(crate) left: Option<Vec<File>>,
    /// Whether this round has found damage.
    pub(crate) has_found: bool,
    /// A damaged file that is not replaced yet. The round continues after the repair.
    pub(crate) damaged: Option<File>,
}

/// A file that does not change any more.
#[derive(Clone, Copy, Debug)]
pub(crate) enum File {
    /// One of the files of the snapshot `begin`.
    Snapshot { begin: u64, group: usize },
    /// A sealed segment and the one behind it.
    Segment { first_lsn: u64, next: u64 },
}

impl Scrubber {
    /// `now` is the monotonic time of the start.
    pub(crate) fn new(now: Duration) -> Scrubber {
        let round = Round { due: now + FIRST_AFTER, left: None, has_found: false, damaged: None };
        Scrubber { round: Mutex::new(round), stats: Mutex::default() }
    }

    pub(crate) fn stats(&self) -> MutexGuard<'_, ScrubStats> {
        self.stats.lock().expect("no panic with numbers")
    }
}
