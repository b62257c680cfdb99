//! Loads values from the tier. A read that takes too long fails only its request.

use emberkeep_storage::internal::COLD_READ_TIMEOUT;

use crate::{
    error::{Code, Error, Result},
    node::{Entry, Node, Pins},
};

impl Node {
    /// The entry with its value in memory.
    ///
    /// # Errors
    /// `Overloaded` if the tier does not answer; `Io` if the value is damaged, which halts the node.
    pub(crate) async fn loaded(&self, entry: Entry) -> Result<Entry> {
        // Boxed: otherwise the future of every read has the size of this one.
        if entry.is_cold() { Box::pin(in_time(self.engine.load(entry))).await } else { Ok(entry) }
    }

    /// Keeps the keys of a transaction in memory.
    pub(crate) fn pins(&self) -> Pins {
        self.engine.pins()
    }

    /// # Errors
    /// As [`loaded`](Self::loaded); `CacheTooSmall` if the values are too large together.
    pub(crate) async fn load_pinned(&self, pins: &mut Pins) -> Result<()> {
        while !pins.is_loaded() {
            in_time(pins.load_some()).await?;
        }
        Ok(())
    }
}

async fn in_time<T>(read: impl Future<Output = emberkeep_storage::Result<T>>) -> Result<T> {
    match tokio::time::timeout(COLD_READ_TIMEOUT, read).await {
        Ok(read) => read.map_err(Error::from_engine),
        Err(_) => Err(Error::new(
            Code::Overloaded,
            format!(
                "the disk of the tier does not answer in time, max_seconds={}",
                COLD_READ_TIMEOUT.as_secs()
            ),
        )),
    }
}
