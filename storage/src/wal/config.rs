//! The configuration of a log, and where it continues.

use std::{path::PathBuf, sync::Arc, time::Duration};

use crate::{
    clock::{Clock, UnixMillis},
    format::{checksum::Salt, layout::Layout},
    halt::Halt,
    lsn::LogPosition,
    settings::{Fsync, Settings},
    vfs::Vfs,
    wal::read::LogFiles,
};

/// The configuration of a log: its place, its data set and its sync mode.
#[derive(Clone, Debug)]
pub struct Config {
    /// The file system.
    pub vfs: Arc<dyn Vfs>,
    /// For measuring syncs.
    pub clock: Arc<dyn Clock>,
    /// The data directory; segments are in its `wal/`.
    pub data_dir: PathBuf,
    /// The data set.
    pub dataset_id: [u8; 16],
    /// Seed of the frame checksums.
    pub salt: Salt,
    /// This run.
    pub run_id: [u8; 16],
    /// When writes are acknowledged.
    pub fsync: Fsync,
    /// Time between syncs in `interval` mode.
    pub fsync_interval: Duration,
    /// Size that segments grow to.
    pub segment_bytes: u64,
    /// Size of the first segments.
    pub first_segment_bytes: u64,
    /// Bytes that may wait for the committer.
    pub staging_bytes: u64,
    /// No background threads: a waiting caller runs the steps itself.
    pub manual: bool,
    /// Stops this log. Shared with the index, where a panic stops it too.
    pub halt: Halt,
}

impl Config {
    /// From the settings. The caller sets `dataset_id` and `salt` from the MANIFEST.
    pub(crate) fn new(
        settings: &Settings,
        vfs: Arc<dyn Vfs>,
        clock: Arc<dyn Clock>,
        run_id: [u8; 16],
        manual: bool,
        halt: &Halt,
    ) -> Config {
        Config {
            vfs,
            clock,
            data_dir: settings.data_dir.clone(),
            dataset_id: [0; 16],
            salt: Salt(0),
            run_id,
            fsync: settings.fsync,
            fsync_interval: settings.fsync_interval,
            segment_bytes: settings.segment_bytes,
            first_segment_bytes: settings.first_segment_bytes.min(settings.segment_bytes),
            staging_bytes: settings.staging_bytes,
            manual,
            halt: halt.clone(),
        }
    }

    /// Its segments on the disk.
    pub(crate) fn files(&self) -> LogFiles<'_> {
        let Config { vfs, data_dir, dataset_id, salt, .. } = self;
        LogFiles { vfs: &**vfs, data_dir, dataset_id: *dataset_id, salt: *salt, layout: Layout::V1 }
    }
}

/// Where the log continues: what recovery found.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tail {
    /// LSN of the last frame that is not a Mark, 0 for none.
    pub lsn: u64,
    /// Its header checksum, 0 for none.
    pub crc: u32,
    /// Its time.
    pub ts: UnixMillis,
    /// Where the last segment ends exactly; the default if there is none.
    pub end: LogPosition,
}
