//! Whether any entry was written behind a position of the log. An empty index cannot say that: a delete is a write too.

use crate::{
    engine::core::Engine,
    error::Result,
    format::payload::{Payload, Reason},
    wal::reader::Position,
};

const READ_LEN: usize = 256 << 10;

/// What the log has behind a position, besides expiry, eviction and configurations.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum WritesSince {
    /// Nothing.
    Nothing,
    /// Only flushes.
    Flushes,
    /// Changes of entries. The expiry of a field of a hash counts, because it is logged as an edit.
    Entries,
}

#[doc(hidden)]
impl Engine {
    /// Reads the log behind `after`, up to the first change of an entry. Blocks for the disk.
    ///
    /// # Errors
    /// As [`read_log`](Self::read_log). `Pruned` means that the answer is no longer known.
    pub fn writes_since(&self, after: Position) -> Result<WritesSince> {
        // A reader sees only durable frames.
        let end = self.position().wait()?.lsn;
        let (mut log, mut frames, mut found) = (self.read_log(after)?, Vec::new(), WritesSince::Nothing);
        while log.position().lsn < end {
            log.read(&mut frames, READ_LEN)?;
            for (_, payload) in log.frames(&frames) {
                match payload {
                    Payload::Remove(Reason::Expired | Reason::Evicted(_), _)
                    | Payload::EvictBefore(_)
                    | Payload::RunStart(_)
                    | Payload::Config(_)
                    | Payload::Mark(_) => {}
                    Payload::Flush(_) => found = WritesSince::Flushes,
                    Payload::Txn(ops) if ops.iter().next().is_none() => found = WritesSince::Flushes,
                    Payload::Op(_)
                    | Payload::Txn(_)
                    | Payload::Move(_)
                    | Payload::Remove(Reason::Elsewhere, _) => {
                        return Ok(WritesSince::Entries);
                    }
                }
            }
        }
        Ok(found)
    }
}
