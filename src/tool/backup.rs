//! `backup` and `restore`.
//!
//! A backup is a replica that stops: it copies what is new since the last backup, and ends.
//!
//! | file | holds |
//! |---|---|
//! | `source` | the requests to one node |
//! | `copy` | the order of a backup, and the consistent point of a cluster |
//! | `directory`, `bucket`, `file` | the three places of a backup, to write and to read |
//! | `store` | the requests to S3 |
//! | `catalog` | what a directory or a bucket can restore |
//! | `location`, `progress` | the choice among them; the bytes that were copied |
//! | `restore`, `writer` | the new data directories |

mod bucket;
mod catalog;
mod copy;
mod directory;
pub mod file;
mod location;
mod progress;
mod restore;
mod source;
mod store;
mod writer;

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use emberkeep_client::{Address, PeerKey};
use emberkeep_storage::{PointInTime, Position, Span, UnixMillis};

pub use self::catalog::show_span;
use self::progress::only_bytes;
pub(crate) use self::{
    copy::{Job, Outcome},
    location::Location,
    progress::{Event, Progress},
    restore::{Restored, check_restored, restore_from},
};
use crate::node::error::{Code, Error, Result};

/// What a backup has done.
#[derive(Clone, Debug)]
pub struct BackUp {
    /// Bytes of log and snapshots that were copied.
    pub copied_bytes: u64,
    /// What can be restored now.
    pub spans: Vec<Span>,
    /// The node had pruned log that was not copied yet, so there is a new gap before the last span.
    pub has_gap: bool,
}

/// The source, the target and the moment of a restore.
#[derive(Clone, Debug)]
pub struct Restore {
    /// A directory or a file that `backup` wrote.
    pub from: PathBuf,
    /// The new data directory.
    pub to: PathBuf,
    /// The moment to restore.
    pub at: PointInTime,
}

/// Copies what is new on a node into the archive in `dir`, and prunes there what no restore of the last `keep` needs. In a cluster
/// it copies the replica set of that node.
///
/// # Errors
/// `Io` if the node does not answer; `Fork` if the directory has another history; `Behind` if the node is a replica that is not
/// current; errors of the archive. Everything that was copied before the error is kept, and the next backup continues there.
pub async fn back_up(
    node: &Address,
    key: Option<PeerKey>,
    dir: &Path,
    keep: Duration,
    progress: &dyn Fn(u64),
) -> Result<BackUp> {
    let (job, report) = (Job { node: node.clone(), key, keep, one_set: true }, only_bytes(progress));
    let progress = Progress::new(&report);
    let Outcome { spans, has_gap, doubt, .. } = job.to(&Location::Path(dir.to_owned()), &progress).await?;
    doubt.map_or(Ok(BackUp { copied_bytes: progress.bytes(), spans, has_gap }), |why| {
        Err(Error::new(Code::Behind, why))
    })
}

/// Creates a data directory from a backup. Returns the position of its last frame, and the time of that frame. The backup of a
/// cluster makes a directory for each set below it, and the result is that of the first set.
///
/// # Errors
/// `InvalidArgument` if the target is not empty; `TooOld` if the backup does not cover the moment, with the moments
/// that it covers; `CorruptRecord` if it is damaged.
pub fn restore(restore: &Restore, progress: &dyn Fn(u64)) -> Result<(Position, UnixMillis)> {
    let from = Location::Path(restore.from.clone());
    let restored = restore_from(&from, &restore.to, restore.at, None, &Progress::new(&only_bytes(progress)))?;
    Ok((restored.position, restored.at))
}
