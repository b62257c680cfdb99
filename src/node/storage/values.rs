//! Compresses and decompresses values. Other threads handle the long ones, so that short requests do not wait.

use std::{num::NonZero, sync::Arc};

use emberkeep_storage::{Entry, Key, Value, Write, internal::Prepared};
use tokio::sync::Semaphore;

use super::Storage;
use crate::{
    error::{Error, Result},
    node::blocking::run_blocking,
};

/// One turn for each core. More jobs would finish no sooner, and each of their threads keeps a zstd context.
pub(super) fn codec_turns() -> Arc<Semaphore> {
    Arc::new(Semaphore::new(std::thread::available_parallelism().map_or(1, NonZero::get)))
}

impl Storage {
    /// The string of an entry that is in memory.
    #[inline]
    pub(crate) fn value_of(&self, entry: &Entry) -> Result<Value> {
        self.engine.value_of(entry).map_err(Error::from_engine)
    }

    /// Whether [`value_of`](Self::value_of) would decompress this entry now.
    pub(crate) fn must_inflate(&self, entry: &Entry) -> bool {
        self.engine.must_inflate(entry)
    }

    /// The memory of the hot values that are kept decompressed.
    pub(crate) fn inflated_bytes(&self) -> u64 {
        self.engine.inflated_bytes()
    }

    /// The percentage by which a new value must shrink to be stored compressed.
    pub(crate) fn compress_min_gain(&self) -> u8 {
        self.engine.compress_min_gain()
    }

    /// Checks, compresses and copies the value of a later write.
    pub(crate) fn prepare(&self, key: Key<'_>, write: &Write<'_>) -> Result<Prepared> {
        self.engine.prepare(key, write).map_err(Error::from_engine)
    }

    /// Runs a job that compresses or decompresses, on another thread.
    pub(crate) async fn run_codec<T: Send + 'static>(
        self: &Arc<Self>,
        job: impl FnOnce(&Storage) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let (storage, turn) = (self.clone(), self.codec_turns.clone().acquire_owned().await);
        run_blocking(move || {
            let _turn = turn;
            job(&storage)
        })
        .await
    }
}
