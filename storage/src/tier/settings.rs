//! The settings of the tier, and the sizes that follow from them.

use std::path::PathBuf;

use crate::{
    error::{Error, Result},
    format::file_name::TIER_DIR,
};

const RESIDENT_MIN: u64 = 1 << 20;
/// A shorter string would save too little beside its stub.
const SPILLED_LEN_MIN: usize = 512;
const BATCH_LEN_MIN: u64 = 64 << 10;
const BATCH_LEN_MAX: u64 = 1 << 20;
const PAGES_PER_BATCH: usize = 16;

/// Keeps values that are not in use on a disk. The memory limit of [`Settings`](crate::Settings) still counts all data.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct TierSettings {
    /// The tier creates [a subdirectory](Self::own_dir) here, and touches nothing else.
    pub dir: PathBuf,
    /// Bytes that entries may take in memory. At least 1 MiB.
    pub max_resident: u64,
    /// For tests: even short values spill, at the latest when they are looked up, and none comes back. Default no.
    pub spills_all: bool,
}

impl TierSettings {
    /// A tier below this directory.
    pub fn new(dir: impl Into<PathBuf>, max_resident: u64) -> TierSettings {
        TierSettings { dir: dir.into(), max_resident, spills_all: false }
    }

    /// The directory of its files.
    pub fn own_dir(&self) -> PathBuf {
        self.dir.join(TIER_DIR)
    }

    /// Checks the limit.
    ///
    /// # Errors
    /// `Invalid`.
    pub fn validate(&self) -> Result<()> {
        match self.max_resident {
            RESIDENT_MIN.. => Ok(()),
            got => Err(Error::invalid(format!("max_resident must be at least {RESIDENT_MIN}, got={got}"))),
        }
    }

    /// The fewest stored bytes of a string that spills.
    pub(crate) fn spilled_len_min(&self) -> usize {
        if self.spills_all { 1 } else { SPILLED_LEN_MIN }
    }

    /// About this many bytes spill with one write.
    pub(crate) fn batch_len(&self) -> usize {
        let wanted = if self.spills_all { 0 } else { self.max_resident / 128 };
        wanted.next_power_of_two().clamp(BATCH_LEN_MIN, BATCH_LEN_MAX) as usize
    }

    /// The unit in which the file is allocated.
    pub(crate) fn page_len(&self) -> usize {
        self.batch_len() / PAGES_PER_BATCH
    }
}
