//! State of the scrubber: the files that are left in this round, and the damage that was found.

use std::time::Duration;

use crate::{
    clock::UnixMillis,
    sync::{Mutex, MutexGuard},
};

/// From the start to the first round.
const FIRST_AFTER: Duration = Duration::from_secs(3600);

/// What the scrubber has read, and the damage that any read has found, since the engine was opened.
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
    found: Mutex<Found>,
}

/// The damage that any read has found.
#[derive(Debug, Default)]
pub(crate) struct Found {
    pub(crate) stats: ScrubStats,
    pub(crate) unrepaired: Vec<Damaged>,
    /// The last one, with its place.
    pub(crate) last: Option<crate::error::Error>,
}

/// A damaged snapshot or segment, by the LSN in its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Damaged {
    Snapshot(u64),
    Segment(u64),
}

#[derive(Debug)]
pub(crate) struct Round {
    /// The next step is due at this monotonic time.
    pub(crate) due: Duration,
    /// The files that are left to read, the next one at the end. `None` between two rounds.
    pub(crate) left: Option<Vec<File>>,
    /// [`ScrubStats::damaged`] when this round began.
    pub(crate) damaged_before: u64,
    /// When a failed repair is attempted again, and the pause until then. The round continues after the repair.
    pub(crate) retry: (Duration, Duration),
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
        let round =
            Round { due: now + FIRST_AFTER, left: None, damaged_before: 0, retry: Default::default() };
        Scrubber { round: Mutex::new(round), found: Mutex::default() }
    }

    pub(crate) fn found(&self) -> MutexGuard<'_, Found> {
        self.found.lock().expect("no panic with numbers")
    }
}
