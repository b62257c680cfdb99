//! Reads and writes of single entries, and scans.
//!
//! A read returns when its result is as durable as the server promises. A write returns at once, with an [`AckBarrier`] that its
//! reply must wait for; see `ack`. `transaction` combines several reads and writes.
//!
//! The engine checks limits, levels and content types, in one place for all protocols. The fence of a set is checked just before the
//! engine is called, because it may have come while the request waited for an election, its body or room.

pub(crate) mod page;
pub(crate) mod search;
mod update;

use bytes::Bytes;
use emberkeep_storage::{
    AckBarrier, Commit, Condition, Cursor, DeleteOutcome, Entry, ErrorKind, Expiry, Key, Level, PutOutcome,
    ScanPage, UnixMillis, Value, Write,
    internal::{About, Moment, Prepared, hit_keys},
};
use tokio::time::Instant;

use crate::{
    error::{Error, Result},
    node::{Node, READY_WAIT, blocking::INLINE_MAX, time::expiry, traffic::HotKey},
};

/// A write that a protocol requests.
#[derive(Clone, Debug)]
pub struct Put<'a> {
    /// The key, from 1 byte up to the configured limit.
    pub key: &'a [u8],
    /// The value, up to the configured limit.
    pub value: Bytes,
    /// Media type, at most 255 bytes of visible ASCII.
    pub content_type: Option<&'a str>,
    /// When the entry expires. An instant refers to the system clock.
    pub expiry: Expiry,
    /// The write happens only if this holds.
    pub condition: Condition<'a>,
    /// The level to reach before the reply; `None` for the server's default.
    pub level: Option<Level>,
}

impl Put<'_> {
    fn write(&self) -> Write<'_> {
        let Put { value, content_type, expiry, condition, level, .. } = self;
        Write { value, content_type: *content_type, expiry: *expiry, condition: *condition, level: *level }
    }
}

/// The result of a write.
#[derive(Clone, Copy, Debug)]
#[must_use = "the reply must wait for its barrier"]
pub struct Written {
    /// There was no entry before.
    pub created: bool,
    /// The LSN of the write, which is also the version of the entry.
    pub seq: u64,
    /// The level that the write has reached when the reply is sent.
    pub level: Level,
    /// When the entry expires, if that is known.
    pub deadline: Option<UnixMillis>,
    /// The reply may be sent when this is reached.
    pub barrier: AckBarrier,
}

impl Node {
    /// Reads an entry; counts as an access.
    ///
    /// # Errors
    /// `InvalidKey`, `KeyTooLarge`; `WalWriteFailed` if the result depends on a write that the stopped log may have lost;
    /// `Moving` if the set is fenced.
    pub async fn get(&self, key: &[u8]) -> Result<Option<Entry>> {
        self.get_in(key.into()).await
    }

    /// As [`Node::get`], in any database.
    pub(crate) async fn get_in(&self, key: Key<'_>) -> Result<Option<Entry>> {
        self.topology.refuse_fenced()?;
        self.engine.check_key(key).map_err(Error::from_engine)?;
        Ok(self.engine.get(key).await.map_err(Error::from_engine)?.map(|entry| self.shown(entry)))
    }

    /// Reads an entry without counting as an access.
    ///
    /// # Errors
    /// As for [`Node::get`].
    pub async fn peek(&self, key: &[u8]) -> Result<Option<Entry>> {
        self.peek_in(key.into()).await
    }

    /// As [`Node::peek`], in any database.
    pub(crate) async fn peek_in(&self, key: Key<'_>) -> Result<Option<Entry>> {
        self.topology.refuse_fenced()?;
        self.engine.check_key(key).map_err(Error::from_engine)?;
        Ok(self.engine.peek(key).await.map_err(Error::from_engine)?.map(|entry| self.shown(entry)))
    }

    /// The entry with its deadline by the system clock.
    pub fn shown(&self, entry: Entry) -> Entry {
        if entry.deadline().is_some() { entry.in_system_time(self.engine.moment()) } else { entry }
    }

    /// The value of an entry, decompressed if necessary.
    ///
    /// # Errors
    /// `CorruptRecord` if it cannot be decompressed, `Unsupported` if a newer release wrote it, `WrongType` for a collection.
    pub async fn value(&self, entry: &Entry) -> Result<Value> {
        let entry = self.loaded(entry.clone()).await?;
        if entry.value_len() <= INLINE_MAX || !self.storage.must_inflate(&entry) {
            return self.storage.value_of(&entry);
        }
        Box::pin(self.storage.run_codec(move |storage| storage.value_of(&entry))).await
    }

    /// The longest value in bytes.
    pub fn value_len_max(&self) -> u64 {
        self.engine.max_value_bytes() as u64
    }

    /// Refuses a write that [`Node::put`] would refuse for any value, so that a protocol can check it before it receives the
    /// value.
    ///
    /// # Errors
    /// `InvalidKey`, `KeyTooLarge`, `ValueTooLarge`, `InvalidArgument`.
    pub fn check(&self, put: &Put<'_>) -> Result<()> {
        page::check_media_type(put.content_type)?;
        let write = Write { level: self.storage.engine_level(put.level)?, ..put.write() };
        self.engine.check_write(put.key, &write).map_err(Error::from_engine)
    }

    /// Stores a value, also in place of a collection. On return it is appended and applied; the reply must wait for
    /// [`Written::barrier`].
    ///
    /// # Errors
    /// As [`Node::check`]; `PreconditionFailed`, `Overloaded`, `StorageFull`, `CacheFull`, `CacheTooSmall`,
    /// `WalWriteFailed`, `ShuttingDown`, `Moving`.
    pub async fn put(&self, put: &Put<'_>) -> Result<Written> {
        self.put_in(0, put).await
    }

    /// As [`Node::put`], in any database.
    pub(crate) async fn put_in(&self, namespace: u16, put: &Put<'_>) -> Result<Written> {
        let key = Key { namespace, bytes: put.key };
        page::check_media_type(put.content_type)?;
        if page::is_page(&put.value) {
            Box::pin(self.refuse_written_back(key)).await?;
        }
        let (moment, level) = (self.engine.moment(), self.storage.engine_level(put.level)?);
        let expiry = expiry::resolved(put.expiry, moment.now())?;
        let bytes = put.key.len() + put.value.len();
        // Rare waits are boxed here and below: a future of more than 1 KiB needs an allocation that is not cached.
        let prepared = if put.value.len() <= INLINE_MAX {
            self.storage.prepare(key, &Write { level, ..put.write() })?
        } else {
            Box::pin(self.prepare_large(namespace, put)).await?
        };
        let (outcome, seq, barrier) = self
            .submit(bytes, || {
                self.engine.put_prepared(&prepared, for_engine(expiry, moment), put.condition, level)
            })
            .await?;
        let created = match outcome {
            PutOutcome::Created => true,
            PutOutcome::Replaced => false,
            PutOutcome::Refused { current } => {
                // The error reveals the current version, which must be durable first.
                self.log().wait_for(barrier).await?;
                return Err(Error::precondition_failed(current));
            }
        };
        let deadline = match expiry {
            Expiry::Keep => self.deadline_of(key, seq),
            Expiry::At(at) => Some(at),
            Expiry::Never | Expiry::In(_) => None,
        };
        let (level, barrier) = self.acknowledged_at(put.level, barrier).await?;
        Ok(Written { created, seq, level, deadline, barrier })
    }

    /// The level that a write reaches, and the barrier for its reply. A write with another level than the server's default
    /// waits here: otherwise the requests that share its commit would wait with it.
    async fn acknowledged_at(
        &self,
        asked: Option<Level>,
        barrier: AckBarrier,
    ) -> Result<(Level, AckBarrier)> {
        let usual = self.storage().settings().fsync.level();
        match asked {
            Some(level) if level != usual => {
                self.log().wait_for(barrier).await?;
                Ok((level, AckBarrier::default()))
            }
            _ => Ok((usual, barrier)),
        }
    }

    /// Deletes an entry, as [`Node::put`] stores one. `None`: there was none.
    ///
    /// # Errors
    /// As for [`Node::put`].
    pub async fn delete(
        &self,
        key: &[u8],
        condition: Condition<'_>,
        level: Option<Level>,
    ) -> Result<Option<Written>> {
        self.delete_in(key.into(), condition, level).await
    }

    /// As [`Node::delete`], in any database.
    pub(crate) async fn delete_in(
        &self,
        key: Key<'_>,
        condition: Condition<'_>,
        level: Option<Level>,
    ) -> Result<Option<Written>> {
        let of_engine = self.storage.engine_level(level)?;
        let (outcome, seq, barrier) =
            self.submit(key.bytes.len(), || self.engine.delete(key, condition, of_engine)).await?;
        if outcome == DeleteOutcome::Deleted {
            let (level, barrier) = self.acknowledged_at(level, barrier).await?;
            return Ok(Some(Written { created: false, seq, level, deadline: None, barrier }));
        }
        // The reply reveals the state of the key, which must be durable first.
        self.log().wait_for(barrier).await?;
        match outcome {
            DeleteOutcome::Absent if !condition.holds(None) => Err(Error::precondition_failed(None)),
            DeleteOutcome::Absent | DeleteOutcome::Deleted => Ok(None),
            DeleteOutcome::Refused { current } => Err(Error::precondition_failed(current)),
        }
    }

    /// Compresses a large value on a separate thread.
    async fn prepare_large(&self, namespace: u16, put: &Put<'_>) -> Result<Prepared> {
        let (key, value) = (put.key.to_owned(), put.value.clone());
        let content_type = put.content_type.map(str::to_owned);
        self.storage
            .run_codec(move |storage| {
                let write = Write { content_type: content_type.as_deref(), ..Write::new(&value) };
                storage.prepare(Key { namespace, bytes: &key }, &write)
            })
            .await
    }

    /// Passes an op to the engine, and waits if there is no room. Returns its outcome and its LSN.
    async fn submit<T>(
        &self,
        bytes: usize,
        mut op: impl FnMut() -> emberkeep_storage::Result<Commit<T>>,
    ) -> Result<(T, u64, AckBarrier)> {
        self.topology.refuse_fenced()?;
        let commit = match op() {
            Err(error) if error.kind() == ErrorKind::Overloaded => {
                Box::pin(self.submit_when_there_is_room(bytes, op)).await
            }
            done => done.map_err(Error::from_engine),
        }?;
        let (lsn, mut barrier) = (commit.lsn(), AckBarrier::default());
        Ok((commit.defer(&mut barrier), lsn.0, barrier))
    }

    async fn submit_when_there_is_room<T>(
        &self,
        bytes: usize,
        mut op: impl FnMut() -> emberkeep_storage::Result<Commit<T>>,
    ) -> Result<Commit<T>> {
        let mut give_up = None;
        loop {
            self.log.room_for_retry(bytes).await?;
            self.topology.refuse_fenced()?;
            // The wait for a long write on a slow link does not count.
            give_up.take_if(|_| self.log.is_replicating());
            let give_up = *give_up.get_or_insert_with(|| Instant::now() + READY_WAIT);
            match op() {
                Err(error) if error.kind() == ErrorKind::Overloaded && Instant::now() < give_up => {}
                done => return done.map_err(Error::from_engine),
            }
        }
    }

    /// The deadline that a write has kept, unless another write has replaced it meanwhile.
    fn deadline_of(&self, key: Key<'_>, version: u64) -> Option<UnixMillis> {
        let entry = self.look_up(key, false, &mut AckBarrier::default())?;
        if entry.version() == version { self.shown(entry).deadline() } else { None }
    }

    /// Adds a sample of the reads since the last call to the hot keys. Returns the sampled keys in the engine's format.
    pub(crate) fn sample_reads(&self) -> Vec<u8> {
        let (keys, now) = (self.engine.take_hits(), self.storage.monotonic());
        hit_keys(&keys).for_each(|key| self.traffic.hot_keys.add(key.namespace, key.bytes, now));
        keys
    }

    /// The keys that were read most on this node in the last 10 to 20 seconds, the hottest first, and the size of the sample.
    pub fn hot_keys(&self) -> (Vec<HotKey>, u64) {
        self.traffic.hot_keys.list(self.storage.monotonic())
    }

    /// Fetches the entries of keys that are about to be used.
    pub fn prefetch<'k>(&self, keys: impl IntoIterator<Item = Key<'k>>) {
        self.engine.prefetch(keys);
    }

    /// The metadata of an entry in the index. Does not count as an access.
    ///
    /// # Errors
    /// `Recovering` while the data is loaded again.
    pub fn about(&self, key: Key<'_>) -> Result<Option<About>> {
        self.engine.about(key).map_err(Error::from_engine)
    }

    /// About `limit` entries of a namespace whose keys begin with the prefix, from `cursor` on.
    pub fn scan(&self, cursor: Cursor, prefix: Key<'_>, limit: usize, barrier: &mut AckBarrier) -> ScanPage {
        self.engine.scan(cursor, prefix, limit).defer(barrier)
    }

    /// A uniformly random entry of a namespace below 16.
    ///
    /// # Errors
    /// `InvalidArgument` for another namespace.
    pub fn any_of(&self, namespace: u16, barrier: &mut AckBarrier) -> Result<Option<Entry>> {
        // The clock is random enough for this.
        let seed = self.storage.clock.monotonic().as_nanos() as u64;
        let found = self.engine.any_of(namespace, seed).map_err(Error::from_engine)?;
        Ok(found.defer(barrier))
    }

    /// Entries of a namespace below 16; some may have expired and wait to be removed.
    ///
    /// # Errors
    /// `InvalidArgument` for another namespace.
    pub fn count(&self, namespace: u16) -> Result<u64> {
        self.engine.count(namespace).map_err(Error::from_engine)
    }

    /// Entries of a namespace below 16 that have a deadline.
    ///
    /// # Errors
    /// As [`Node::count`].
    pub fn count_timed(&self, namespace: u16) -> Result<u64> {
        self.engine.count_timed(namespace).map_err(Error::from_engine)
    }
}

/// Converts a deadline to the engine's clock, which does not jump when the system clock is set.
pub(crate) fn for_engine(expiry: Expiry, moment: Moment) -> Expiry {
    match expiry {
        Expiry::At(at) => Expiry::At(moment.to_engine(at)),
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::{search::Search, *};
    use crate::node::Code;

    /// HTTP and gRPC call these after routing, so no routing can have refused them.
    #[tokio::test]
    async fn a_fence_refuses_reads_searches_and_writes_that_have_waited_for_room() {
        let node = Arc::new(Node::simulated());
        node.topology.await_cluster();
        assert!(node.get(b"key").await.unwrap().is_none());
        node.topology.distrust_map();
        let search =
            Search { database: 0, prefix: vec![], pattern: None, data_type: None, largest: false, limit: 1 };
        let write =
            || -> emberkeep_storage::Result<Commit<()>> { panic!("the write has reached the engine") };
        let errors = [
            node.get(b"key").await.err(),
            node.peek(b"key").await.err(),
            node.search(search, Cursor::default()).await.err(),
            node.submit(0, write).await.err(),
            node.submit_when_there_is_room(0, write).await.err(),
        ];
        assert_eq!(errors.map(|error| error.map(|error| error.code())), [Some(Code::Moving); 5]);
    }
}
