//! Locking transactions, and the single operations that need none. Nothing here waits: each call adds what its result depends on
//! to a barrier.

pub(crate) use emberkeep_storage::{
    Aborted, Transaction, Write,
    internal::{Prepared, StringView, Waiter, Watch},
};
use emberkeep_storage::{Error as EngineError, ErrorKind, Incr, PutOutcome};

use crate::{
    error::Error,
    node::{AckBarrier, DataType, Entry, IncrOutcome, Key, Node, stream::StreamId},
};

/// Why a transaction was not written.
#[derive(Debug)]
pub(crate) enum Refused {
    /// There is no room for a write of this many bytes at the moment: wait with [`Node::room`], and retry.
    NoRoom(usize),
    /// Another error.
    Error(Error),
}

impl Node {
    /// See [`Engine::transact`](emberkeep_storage::Engine::transact).
    #[inline]
    pub(crate) fn transact<T, E>(
        &self,
        barrier: &mut AckBarrier,
        work: impl FnMut(&mut Transaction<'_>) -> Result<T, E>,
    ) -> Result<T, Aborted<E>> {
        self.engine.transact(barrier, work)
    }

    /// The entry of a key, with its deadline by the engine's clock. `counts`: the lookup counts as an access.
    #[inline]
    pub(crate) fn look_up(&self, key: Key<'_>, counts: bool, barrier: &mut AckBarrier) -> Option<Entry> {
        if counts { self.engine.get(key) } else { self.engine.peek(key) }.defer(barrier)
    }

    /// The entries of several keys at one moment, like [`look_up`](Self::look_up).
    pub(crate) fn look_up_many(
        &self,
        keys: &[Key<'_>],
        counts: bool,
        barrier: &mut AckBarrier,
    ) -> Vec<Option<Entry>> {
        self.engine.get_many(keys, counts, barrier)
    }

    /// Writes a string, which may be `prepared` already. Returns whether its condition held.
    #[inline]
    pub(crate) fn put_now(
        &self,
        key: Key<'_>,
        write: Write<'_>,
        prepared: Option<&Prepared>,
        barrier: &mut AckBarrier,
    ) -> Result<bool, Refused> {
        let outcome = match prepared {
            None => self.engine.put_deferred(key, &write, barrier),
            Some(prepared) => self
                .engine
                .put_prepared(prepared, write.expiry, write.condition, write.level)
                .map(|commit| commit.defer(barrier)),
        };
        let outcome = outcome.map_err(|e| refused(e, key.bytes.len() + write.value.len()))?;
        Ok(!matches!(outcome, PutOutcome::Refused { .. }))
    }

    /// Adds to a counter. An absent one counts from 0.
    pub(crate) fn add_now(
        &self,
        key: Key<'_>,
        by: i64,
        barrier: &mut AckBarrier,
    ) -> Result<IncrOutcome, Refused> {
        let commit = self.engine.incr(key, by, Incr::default()).map_err(|e| refused(e, key.bytes.len()))?;
        Ok(commit.defer(barrier))
    }

    /// A watch for the keys of a later transaction.
    pub(crate) fn watch_keys(&self) -> Watch {
        self.engine.watch()
    }

    /// Registers a waiter for elements of these keys.
    pub(crate) fn waiter<'k>(&self, keys: impl IntoIterator<Item = Key<'k>>, data_type: DataType) -> Waiter {
        self.engine.waiter(keys, data_type)
    }

    /// Chooses the keys whose writes may use the reserve of consumers.
    pub(crate) fn set_consumer_keys(&self, is_chosen: emberkeep_storage::internal::Chosen) {
        self.engine.set_consumer_keys(is_chosen);
    }

    /// Registers a waiter for entries of these streams.
    pub(crate) fn stream_waiter<'k>(
        &self,
        keys: impl IntoIterator<Item = (Key<'k>, StreamId)>,
        group: Option<&[u8]>,
    ) -> Waiter {
        self.engine.stream_waiter(keys, group)
    }

    /// Whether this key, or any key for `None`, has elements that a waiting client is about to get.
    pub(crate) fn is_awaited(&self, key: Option<Key<'_>>) -> bool {
        key.map_or_else(|| self.engine.is_any_awaited(), |key| self.engine.is_awaited(key))
    }
}

/// Converts the error of a write of this many bytes.
pub(crate) fn refused(error: EngineError, bytes: usize) -> Refused {
    match error.kind() {
        ErrorKind::Overloaded => Refused::NoRoom(bytes),
        _ => Refused::Error(Error::from_engine(error)),
    }
}
