//! Streams the changes of the data set to clients.
//!
//! The changes come from the log. So a client can resume at its last place, also on another node and after a crash of either
//! side: no change is missing or repeated.

use std::{sync::Arc, time::Duration};

use emberkeep_storage::internal::ChangeReader;
pub(crate) use emberkeep_storage::internal::{Change, ChangePlace, What};
use tokio::{sync::Semaphore, time::timeout};

use crate::{
    databases::DATABASES,
    error::{Code, Error, Result},
    node::{AckBarrier, Level, Node, blocking::run_blocking},
};

/// Bytes of the log per read.
const READ_LEN: usize = 64 << 10;
/// Total bytes of the values in one read. Values that do not fit are left out, so that many clients take little memory.
const VALUES_MAX: usize = 1 << 20;
/// How long a client waits for a node that does not have its place yet.
const BEHIND_MAX: Duration = Duration::from_secs(5);
/// How many clients may read the log at the same time. This bounds memory, because a frame with a long value is read whole.
pub(in crate::node) const READS_MAX: usize = 4;

/// Which changes a client wants.
#[derive(Clone, Debug, Default)]
pub struct Watched {
    /// Matches only keys with this prefix.
    pub prefix: Vec<u8>,
    /// Matches only keys in this database.
    pub database: u16,
    /// Includes the values, unless they are long.
    pub values: bool,
}

/// A client's place in the changes.
#[derive(Debug)]
pub struct Changes {
    /// `None` after an error.
    reader: Option<ChangeReader>,
    watched: Watched,
    reads: Arc<Semaphore>,
}

impl Node {
    /// Follows the changes after `after`; `None`: from now on.
    ///
    /// # Errors
    /// `TooOld` if the log does not reach back that far; `LostWrite` or `Fork` if `after` is not in its history; `Behind` if
    /// this node does not have it yet; `InvalidArgument` if it keeps no log.
    pub async fn changes(&self, watched: Watched, after: Option<ChangePlace>) -> Result<Changes> {
        if watched.database >= DATABASES {
            return Err(Error::invalid(format!("there are {DATABASES} databases, from 0 on")));
        }
        if let Some(ChangePlace { lsn, .. }) = after {
            // A client may come from a node that is ahead, or have a write of its own that is not durable yet.
            self.log().wait_for_seq(lsn.0, BEHIND_MAX).await?;
            self.log().wait_for(AckBarrier::new(lsn, Level::Disk)).await?;
        }
        let (engine, database) = (self.engine.clone(), watched.database);
        let reader =
            run_blocking(move || engine.read_changes(database, after).map_err(Error::from_engine)).await?;
        Ok(Changes { reader: Some(reader), watched, reads: self.log_reads.clone() })
    }
}

impl Changes {
    /// The next changes. Empty if there is none within `patience`, or none that matches. The future must not be dropped before it
    /// completes.
    ///
    /// # Errors
    /// `TooOld` if the client has fallen behind the log that is kept; `ShuttingDown`, `WalWriteFailed`, `CorruptRecord`, `Io`.
    pub async fn next(&mut self, patience: Duration) -> Result<Vec<Change>> {
        let ended = || Error::new(Code::ShuttingDown, "the changes have already ended with an error");
        let mut reader = self.reader.take().ok_or_else(ended)?;
        if let Ok(ready) = timeout(patience, reader.ready()).await {
            ready.map_err(Error::from_engine)?;
            let turn = self.reads.clone().acquire_owned().await;
            let (prefix, values_max) =
                (self.watched.prefix.clone(), if self.watched.values { VALUES_MAX } else { 0 });
            let read = move || {
                // Held until the read ends, even if the client has gone.
                let _turn = turn;
                let changes = reader.read(READ_LEN, values_max, &|key| key.starts_with(&prefix));
                changes.map(|changes| (reader, changes)).map_err(Error::from_engine)
            };
            let (reader, changes) = run_blocking(read).await?;
            self.reader = Some(reader);
            return Ok(changes);
        }
        self.reader = Some(reader);
        Ok(Vec::new())
    }

    /// The place after all changes that were returned or skipped.
    pub fn place(&self) -> Option<ChangePlace> {
        self.reader.as_ref().map(ChangeReader::place)
    }
}
