//! What the committer waits for, and what wakes it.

use std::time::Duration;

/// What the committer's thread is to do next.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Work {
    Group,
    /// Look for groups that other threads have proposed.
    Proposed,
    Idle,
    Stop,
}

/// How long a group gathers.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Gather {
    /// Until as many frames wait as last time …
    pub frames: usize,
    /// … but no longer than this.
    pub at_most: Duration,
}

/// Whether the committer sleeps, and what wakes it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Sleep {
    #[default]
    Awake,
    /// Any event; there is no timeout.
    UntilWoken,
    /// A request.
    UntilRequested,
    /// This number of frames.
    UntilGathered(usize),
}

/// What is requested of the committer.
#[derive(Debug, Default)]
pub(super) struct Wakeup {
    /// A caller waits for the open group.
    pub commit: bool,
    /// A caller waits for the disk to have what was written before.
    pub sync: bool,
    /// A group that another thread has proposed may be ready.
    pub proposed: bool,
    /// The committer writes the last group and ends.
    pub stop: bool,
    pub sleep: Sleep,
    /// Background threads may sleep until the log is used.
    pub has_idle_sleepers: bool,
    /// Those threads end, and must not sleep.
    pub is_ending: bool,
}

impl Wakeup {
    pub(super) fn is_requested(&self) -> bool {
        self.commit || self.sync
    }

    /// Whether to wake the committer: a system call, so only if it `helps`, and once.
    pub(super) fn wakes(&mut self, helps: impl Fn(Sleep) -> bool) -> bool {
        let wakes = self.sleep != Sleep::Awake && helps(self.sleep);
        if wakes {
            self.sleep = Sleep::Awake;
        }
        wakes
    }
}
