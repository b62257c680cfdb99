//! Numbers that name a place in the history of a data set.

use std::fmt;

/// The number of a frame: `term << 44 | n`. It is also the version (ETag) of the entry that the frame wrote.
///
/// A standalone node is in term 0, so with a disk its numbers are 1, 2, 3, … They are dense within a run. `wal::run`
/// decides where the next run begins, so that an LSN never names two contents.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Lsn(pub u64);

impl Lsn {
    /// Before the first frame.
    pub const ZERO: Lsn = Lsn(0);
    /// Stands for "wait for this LSN" in a reply that was made while the index is reloaded. `engine::ops::ack` refuses it.
    pub(crate) const LOADING: Lsn = Lsn(u64::MAX - 1);
    /// Stands for "wait for this LSN" in a reply about a key that another data set serves. `engine::ops::ack` refuses it.
    pub(crate) const ELSEWHERE: Lsn = Lsn(u64::MAX - 2);

    /// The bits below the term hold the number within it.
    const TERM_SHIFT: u32 = 44;

    /// The first number of a term.
    pub(crate) const fn first_of(term: u64) -> Lsn {
        Lsn(term << Self::TERM_SHIFT | 1)
    }

    /// The term in which the frame was written.
    pub const fn term(self) -> u64 {
        self.0 >> Self::TERM_SHIFT
    }

    /// The number within the term.
    pub(crate) const fn within_term(self) -> u64 {
        self.0 & ((1 << Self::TERM_SHIFT) - 1)
    }

    /// The number that follows.
    pub fn next(self) -> Lsn {
        Lsn(self.0 + 1)
    }
}

impl fmt::Display for Lsn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A place in the log as the disk sees it: the segment, by its first LSN, and a byte offset in
/// that file. Ordered as the bytes were written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct LogPosition {
    /// First LSN of the segment, which is also its file name.
    pub segment: u64,
    /// Offset in bytes from the start of the file, header included.
    pub offset: u64,
}

impl fmt::Display for LogPosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}+{}", self.segment, self.offset)
    }
}
