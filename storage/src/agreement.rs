//! Agreeing with other nodes before a frame counts.
//!
//! The leader of a replica set writes a group of frames to its log only after a majority of the members has the group on
//! disk. So another leader can never take back what a log holds, and a log is never shortened.
//!
//! If another node takes over first, the group is *lost*: it never enters the log, and its waiting callers get
//! `Unconfirmed`. The frames may still come back from the new leader, because a majority may have them.
//!
//! Not here: how the members agree.

use std::{fmt, task::Waker};

use crate::{
    error::{Error, ErrorKind, Result},
    lsn::Lsn,
    sync::{AtomicU64, Mutex, Ordering},
};

/// Makes groups of frames safe on a majority of nodes.
pub trait Agree: fmt::Debug + Send + Sync {
    /// Blocks until a majority has these frames on its disks. `last` is the LSN of the last one.
    ///
    /// # Errors
    /// `Unconfirmed`: this node does not lead any more. Whether a majority has them or will have them is unknown.
    fn agree(&self, last: Lsn, frames: Vec<u8>) -> Result<()>;

    /// The first half of [`agree`](Self::agree). If it does not block, several groups can be in flight.
    ///
    /// # Errors
    /// As `agree`.
    fn propose(&self, last: Lsn, frames: Vec<u8>) -> Result<()> {
        self.agree(last, frames)
    }

    /// The second half: blocks until a majority has the group that was proposed with this `last`.
    ///
    /// # Errors
    /// As `agree`.
    fn wait(&self, _last: Lsn) -> Result<()> {
        Ok(())
    }

    /// Whether [`wait`](Self::wait) would succeed at once for this group. False if that is not known. The engine does not ask.
    fn is_agreed(&self, _last: Lsn) -> bool {
        false
    }

    /// Wakes `waker` at the latest when [`wait`](Self::wait) no longer blocks for this group. An implementation may wake it
    /// early, and may keep only the latest waker.
    fn wake_when_decided(&self, _last: Lsn, waker: &Waker) {
        waker.wake_by_ref();
    }
}

/// LSNs that were assigned, but whose frames were lost. Only the latest ranges are kept: no caller waits for one of them
/// longer than seconds.
#[derive(Debug, Default)]
pub(crate) struct Losses {
    count: AtomicU64,
    /// The highest LSN that was ever lost.
    last: AtomicU64,
    /// Nobody waits for a frame up to this LSN, although it may still be written.
    abandoned: AtomicU64,
    /// Each range excludes its first LSN and includes its last.
    ranges: Mutex<Vec<(Lsn, Lsn)>>,
}

/// Far more leader changes than can happen within the longest wait.
const RANGES_MAX: usize = 64;

impl Losses {
    pub(crate) fn add(&self, kept: Lsn, last: Lsn) {
        let mut ranges = self.ranges.lock().expect("nothing panics under this lock");
        if ranges.len() == RANGES_MAX {
            ranges.remove(0);
        }
        ranges.push((kept, last));
        self.last.fetch_max(last.0, Ordering::AcqRel);
        self.count.fetch_add(1, Ordering::Release);
    }

    pub(crate) fn abandon(&self, last: Lsn) {
        self.abandoned.fetch_max(last.0, Ordering::AcqRel);
    }

    pub(crate) fn is_abandoned(&self, lsn: Lsn) -> bool {
        lsn.0 <= self.abandoned.load(Ordering::Acquire)
    }

    /// The highest LSN that was lost since the start.
    pub(crate) fn last(&self) -> Lsn {
        Lsn(self.last.load(Ordering::Acquire))
    }

    /// How often frames were lost since the start.
    pub(crate) fn count(&self) -> u64 {
        self.count.load(Ordering::Acquire)
    }

    /// The new leader has sent this frame: a majority had it, so it is not lost.
    pub(crate) fn found(&self, lsn: Lsn) {
        if self.count() > 0 {
            let mut ranges = self.ranges.lock().expect("nothing panics under this lock");
            for (kept, last) in ranges.iter_mut().filter(|(kept, last)| *kept < lsn && lsn <= *last) {
                *kept = lsn.min(*last);
            }
            ranges.retain(|(kept, last)| kept < last);
        }
    }

    /// Fails if a frame from `first` to `last` may be lost.
    ///
    /// # Errors
    /// `Unconfirmed`.
    pub(crate) fn check(&self, first: Lsn, last: Lsn) -> Result<()> {
        if self.count() == 0 {
            return Ok(());
        }
        let ranges = self.ranges.lock().expect("nothing panics under this lock");
        match ranges.iter().any(|&(kept, lost)| first <= lost && last > kept) {
            true => Err(unconfirmed()),
            false => Ok(()),
        }
    }
}

/// The error for callers that wait for an abandoned frame.
pub(crate) fn abandoned() -> Error {
    let what = "this node has stepped down before its disk had this write: it may have happened or not";
    Error::new(ErrorKind::Unconfirmed, what)
}

/// The error for callers that wait for a lost frame.
pub fn unconfirmed() -> Error {
    let what = "another node has taken over before a majority had this write: it may have happened or not";
    Error::new(ErrorKind::Unconfirmed, what)
}
