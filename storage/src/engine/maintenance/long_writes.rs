//! Refuses a long write that the disks of the followers cannot hold.
//!
//! A usual write is admitted until the data has reached their capacity, because their reserves take the excess. A longer one would
//! wait there for room, and so would the deletes behind it.

use std::sync::atomic::Ordering::Relaxed;

use crate::{
    engine::core::Core,
    error::{Error, ErrorKind, Result},
    limits::USUAL_ENTRY_BYTES_MAX,
    wal::staging::Urgency,
};

impl Core {
    /// Refuses a write that adds data while the followers are full, or have no room for its `bytes`.
    #[inline]
    pub(crate) fn check_peers_for(&self, bytes: usize, urgency: Urgency) -> Result<()> {
        self.check_peers(urgency)?;
        if bytes as u64 <= USUAL_ENTRY_BYTES_MAX || urgency != Urgency::Write {
            return Ok(());
        }
        let room =
            self.disk.peers_capacity.load(Relaxed).saturating_sub(self.index.budget().used().live_bytes());
        if bytes as u64 <= room {
            return Ok(());
        }
        self.wal.check_run()?;
        let what = "the disk is too full for this write on too many members of the replica set: free some space there or delete entries";
        Err(Error::new(ErrorKind::DiskFull, format!("{what}, bytes={bytes} room={room}")))
    }
}
