//! Optimistic transactions on strings, for programs that embed the server. The Redis port uses locks instead (`node::transaction`).
//!
//! A [`Tx`] uses optimistic concurrency control: it reads without locks and buffers its writes. [`commit`](Tx::commit) writes
//! them in one frame, if every key still has the version that was read. Otherwise there is a conflict: nothing was written, and
//! the caller retries. A conflict means that another write has succeeded, so there is always progress.
//!
//! After a crash either all writes of a transaction are present, or none.
//!
//! Most transactions are a single read or write and need none of this. For them, [`get_only`](Tx::get_only),
//! [`put_only`](Tx::put_only) and [`add_only`](Tx::add_only) call the engine directly.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::OnceLock,
};

use emberkeep_storage::{
    Action, BatchOp, BatchOutcome, Condition, Cursor, DeleteOutcome, Engine, Entry, Expiry, Incr,
    IncrOutcome, Key, Moment, PutOutcome, Role, TouchOutcome, UnixMillis, Value, Write,
};

pub use crate::node::transaction::Refused;
use crate::node::{
    AckBarrier, Node,
    error::{Error, Result},
    transaction::refused,
};

/// Entries per page of a scan.
const SCAN_PAGE: usize = 1000;

/// An open transaction.
#[derive(Debug)]
pub struct Tx<'n> {
    engine: &'n Engine,
    /// The time of the transaction. It is read from the clock on first use.
    moment: OnceLock<Moment>,
    keys: Vec<State>,
    places: BTreeMap<(u16, Vec<u8>), usize>,
    /// Namespaces to be emptied; `None` means all.
    flushes: Vec<Option<u16>>,
    barrier: AckBarrier,
}

/// The state of a key: the entry that was read, and the change to write.
#[derive(Debug)]
struct State {
    namespace: u16,
    name: Vec<u8>,
    seen: Option<Entry>,
    change: Option<Change>,
}

#[derive(Debug)]
enum Change {
    Put { value: Vec<u8>, deadline: Option<UnixMillis>, content_type: Option<String> },
    Touch(Option<UnixMillis>),
    Delete,
}

/// The bytes of a value: as stored, or as this transaction will write them.
#[derive(Debug)]
pub enum Bytes {
    /// Shared with the cache.
    Stored(Value),
    /// New.
    New(Vec<u8>),
}

impl std::ops::Deref for Bytes {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match self {
            Bytes::Stored(value) => value,
            Bytes::New(value) => value,
        }
    }
}

impl Node {
    /// Begins a transaction.
    pub fn tx(&self) -> Tx<'_> {
        Tx {
            engine: self.engine(),
            moment: OnceLock::new(),
            keys: Vec::new(),
            places: BTreeMap::new(),
            flushes: Vec::new(),
            barrier: AckBarrier::default(),
        }
    }
}

impl Tx<'_> {
    /// The time of the transaction, by the system clock.
    pub fn now(&self) -> UnixMillis {
        self.moment().now()
    }

    fn moment(&self) -> Moment {
        *self.moment.get_or_init(|| self.engine.moment())
    }

    /// The value of a key, for a transaction that does nothing else.
    ///
    /// # Errors
    /// `CorruptRecord` if it cannot be decompressed, `Unsupported` if a newer release wrote it.
    #[inline]
    pub fn get_only(&mut self, key: Key<'_>) -> Result<Option<Value>> {
        debug_assert!(self.is_empty(), "something else was done");
        let entry = self.engine.get(key).defer(&mut self.barrier);
        entry.map(|entry| entry.value()).transpose().map_err(Error::from_engine)
    }

    /// Writes a key if the condition holds, for a transaction that does nothing else. Returns whether it did. The deadline is
    /// of the system clock. The key loses its media type.
    ///
    /// # Errors
    /// [`Refused`], but never a conflict: nothing was written.
    #[inline]
    pub fn put_only(
        &mut self,
        key: Key<'_>,
        value: &[u8],
        deadline: Option<UnixMillis>,
        condition: Condition<'_>,
    ) -> Result<bool, Refused> {
        debug_assert!(self.is_empty(), "something else was done");
        let expiry = deadline.map_or(Expiry::Never, |at| Expiry::At(self.moment().to_engine(at)));
        let write = Write { expiry, condition, ..Write::new(value) };
        let commit = self.engine.put(key, write).map_err(|e| refused(e, key.bytes.len() + value.len()))?;
        Ok(!matches!(commit.defer(&mut self.barrier), PutOutcome::Refused { .. }))
    }

    /// Adds to a counter, for a transaction that does nothing else. An absent one counts from 0.
    ///
    /// # Errors
    /// As [`put_only`](Self::put_only).
    pub fn add_only(&mut self, key: Key<'_>, by: i64) -> Result<IncrOutcome, Refused> {
        debug_assert!(self.is_empty(), "something else was done");
        let commit = self.engine.incr(key, by, Incr::default()).map_err(|e| refused(e, key.bytes.len()))?;
        Ok(commit.defer(&mut self.barrier))
    }

    /// Whether it has read and written nothing that needs a [`commit`](Self::commit).
    pub fn is_empty(&self) -> bool {
        self.keys.is_empty() && self.flushes.is_empty()
    }

    /// Whether it has accessed a key that another replica set serves. Its results are then invalid.
    pub fn met_elsewhere(&self) -> bool {
        self.barrier.is_elsewhere()
    }

    /// Ends it without writing. Returns the barrier for a reply that shows what was read.
    pub fn abandon(self) -> AckBarrier {
        self.barrier
    }

    /// The value of a key.
    ///
    /// # Errors
    /// `CorruptRecord` if it cannot be decompressed, `Unsupported` if a newer release wrote it.
    pub fn get(&mut self, key: Key<'_>) -> Result<Option<Bytes>> {
        self.value(key, true)
    }

    /// As [`get`](Self::get), but does not count as an access.
    ///
    /// # Errors
    /// As [`get`](Self::get).
    pub fn peek(&mut self, key: Key<'_>) -> Result<Option<Bytes>> {
        self.value(key, false)
    }

    fn value(&mut self, key: Key<'_>, counts: bool) -> Result<Option<Bytes>> {
        let place = self.place(key, counts);
        let state = &self.keys[place];
        match (&state.change, &state.seen) {
            (Some(Change::Put { value, .. }), _) => Ok(Some(Bytes::New(value.clone()))),
            (Some(Change::Delete), _) | (_, None) => Ok(None),
            (_, Some(entry)) => Ok(Some(Bytes::Stored(entry.value().map_err(Error::from_engine)?))),
        }
    }

    /// Whether a key exists; does not count as an access.
    pub fn exists(&mut self, key: Key<'_>) -> bool {
        self.held(key).is_some()
    }

    /// The deadline of a key that exists, by the system clock; does not count as an access.
    pub fn deadline(&mut self, key: Key<'_>) -> Option<Option<UnixMillis>> {
        let held = self.held(key)?;
        Some(held.map(|deadline| self.moment().to_system(deadline)))
    }

    /// The deadline of a key that exists, by the engine's clock; does not count as an access.
    fn held(&mut self, key: Key<'_>) -> Option<Option<UnixMillis>> {
        let place = self.place(key, false);
        let state = &self.keys[place];
        match (&state.change, &state.seen) {
            (Some(Change::Put { deadline, .. }), _) => Some(*deadline),
            (Some(Change::Delete), _) | (_, None) => None,
            (Some(Change::Touch(deadline)), Some(_)) => Some(*deadline),
            (None, Some(entry)) => Some(entry.deadline()),
        }
    }

    /// The length of a value in bytes; does not count as an access.
    pub fn len(&mut self, key: Key<'_>) -> Option<usize> {
        let place = self.place(key, false);
        let state = &self.keys[place];
        match (&state.change, &state.seen) {
            (Some(Change::Put { value, .. }), _) => Some(value.len()),
            (Some(Change::Delete), _) | (_, None) => None,
            (_, Some(entry)) => Some(entry.value_len()),
        }
    }

    /// The version of a key as it was read; writes of this transaction do not change it.
    pub fn version(&mut self, key: Key<'_>) -> Option<u64> {
        let place = self.place(key, false);
        self.keys[place].seen.as_ref().map(Entry::version)
    }

    /// Writes a key, with a deadline by the system clock. The key keeps its media type only with `keeps_type`.
    pub fn put(&mut self, key: Key<'_>, value: Vec<u8>, deadline: Option<UnixMillis>, keeps_type: bool) {
        let deadline = deadline.map(|instant| self.moment().to_engine(instant));
        let has_passed = self.has_passed(deadline);
        let place = self.place(key, false);
        let state = &mut self.keys[place];
        let content_type = match (&mut state.change, &state.seen) {
            _ if !keeps_type => None,
            (Some(Change::Put { content_type, .. }), _) => content_type.take(),
            (Some(Change::Delete), _) | (_, None) => None,
            (_, Some(entry)) => entry.content_type().map(str::to_owned),
        };
        state.change = if has_passed {
            Some(Change::Delete)
        } else {
            Some(Change::Put { value, deadline, content_type })
        };
    }

    /// Deletes a key. Returns whether it existed.
    pub fn delete(&mut self, key: Key<'_>) -> bool {
        let was_there = self.exists(key);
        if was_there {
            let place = self.place(key, false);
            self.keys[place].change = Some(Change::Delete);
        }
        was_there
    }

    /// Whether a deadline by the engine's clock has passed.
    fn has_passed(&self, deadline: Option<UnixMillis>) -> bool {
        deadline.is_some_and(|deadline| deadline <= self.moment().engine_now())
    }

    /// Changes the deadline of a key, by the system clock. Returns whether the key exists. A deadline in the past deletes the
    /// key.
    pub fn touch(&mut self, key: Key<'_>, deadline: Option<UnixMillis>) -> bool {
        let deadline = deadline.map(|instant| self.moment().to_engine(instant));
        if self.has_passed(deadline) {
            return self.delete(key);
        }
        if !self.exists(key) {
            return false;
        }
        let place = self.place(key, false);
        match &mut self.keys[place].change {
            Some(Change::Put { deadline: kept, .. }) => *kept = deadline,
            change => *change = Some(Change::Touch(deadline)),
        }
        true
    }

    /// The wanted keys that begin with `prefix`, including the writes of this transaction. `None` if there are more than `max`.
    /// Scans the whole namespace; keys that other clients add meanwhile may be missing.
    pub fn matching(
        &mut self,
        prefix: Key<'_>,
        is_wanted: &dyn Fn(&[u8]) -> bool,
        max: usize,
    ) -> Option<Vec<Vec<u8>>> {
        let wanted = |key: &[u8]| key.starts_with(prefix.bytes) && is_wanted(key);
        let own = self.keys.iter().filter(|state| {
            let is_put = matches!(state.change, Some(Change::Put { .. }));
            is_put && state.namespace == prefix.namespace && wanted(&state.name)
        });
        let mut found: BTreeSet<Vec<u8>> = own.map(|state| state.name.clone()).collect();
        let mut cursor = if self.is_flushed(prefix.namespace) { None } else { Some(Cursor::START) };
        while let Some(from) = cursor {
            let page = self.engine.scan(from, prefix, SCAN_PAGE).defer(&mut self.barrier);
            for key in page.entries.iter().map(|entry| entry.key().bytes).filter(|key| is_wanted(key)) {
                let is_deleted = self
                    .places
                    .get(&(prefix.namespace, key.to_vec()))
                    .is_some_and(|&place| matches!(self.keys[place].change, Some(Change::Delete)));
                if !is_deleted {
                    found.insert(key.to_vec());
                }
            }
            if found.len() > max {
                return None;
            }
            cursor = page.next;
        }
        (found.len() <= max).then(|| found.into_iter().collect())
    }

    fn is_flushed(&self, namespace: u16) -> bool {
        self.flushes.iter().any(|of| of.is_none_or(|flushed| flushed == namespace))
    }

    /// Marks a key as used, for eviction. Returns whether it exists.
    pub fn hit(&mut self, key: Key<'_>) -> bool {
        let place = self.place(key, false);
        let has_change = self.keys[place].change.is_some();
        if !has_change {
            self.engine.get(key).defer(&mut self.barrier);
        }
        self.exists(key)
    }

    /// Empties a namespace, or all of them. This also removes earlier writes of the transaction, but not later ones.
    pub fn flush(&mut self, namespace: Option<u16>) {
        for state in &mut self.keys {
            if namespace.is_none_or(|namespace| namespace == state.namespace) {
                (state.seen, state.change) = (None, None);
            }
        }
        self.flushes.push(namespace);
    }

    /// Appends each flush as a frame of its own, before the frame of the other writes. Returns whether there were any. A
    /// conflict in [`commit`](Self::commit) does not undo them, so versions that were read before them must not be compared
    /// again.
    ///
    /// # Errors
    /// [`Refused`], but never a conflict.
    pub fn append_flushes(&mut self) -> Result<bool, Refused> {
        let flushes = std::mem::take(&mut self.flushes);
        for namespace in &flushes {
            let commit = self.engine.flush(*namespace, None).map_err(|e| refused(e, 64))?;
            commit.defer(&mut self.barrier);
        }
        Ok(!flushes.is_empty())
    }

    /// Writes the changes, if every key still has the version that was read.
    ///
    /// # Errors
    /// [`Refused`]: nothing was written, except for a flush, which comes first.
    #[inline]
    pub fn commit(self) -> Result<AckBarrier, Refused> {
        if self.is_empty() { Ok(self.barrier) } else { self.write() }
    }

    fn write(mut self) -> Result<AckBarrier, Refused> {
        self.append_flushes()?;
        let mut keys = std::mem::take(&mut self.keys);
        // An invalid key is always absent, and the engine would refuse to check it.
        keys.retain(|key| key.change.is_some() || self.engine.check_key(key.name()).is_ok());
        let versions: Vec<[u64; 1]> =
            keys.iter().map(|k| [k.seen.as_ref().map_or(0, Entry::version)]).collect();
        let conditions = keys.iter().zip(&versions).map(|(key, version)| match key.seen {
            Some(_) => Condition::VersionIn(version),
            None => Condition::Absent,
        });
        let ops: Vec<BatchOp<'_>> =
            keys.iter().zip(conditions).map(|(key, condition)| key.op(condition)).collect();
        match &ops[..] {
            [] => {}
            // A replica appends nothing, so it has no batches.
            ops if self.engine.role() == Role::Replica
                && ops.iter().all(|op| matches!(op.action, Action::Check(_))) =>
            {
                self.check_again(&keys)?;
            }
            [op] => self.one(op)?,
            ops => self.batch(ops)?,
        }
        Ok(self.barrier)
    }

    /// Checks that no key has changed since it was read: then all reads show the same moment.
    fn check_again(&self, keys: &[State]) -> Result<(), Refused> {
        let is_unchanged = |key: &State| {
            let version = |entry: &Entry| entry.version();
            self.engine.peek(key.name()).defer(&mut AckBarrier::default()).as_ref().map(version)
                == key.seen.as_ref().map(version)
        };
        if keys.iter().all(is_unchanged) { Ok(()) } else { Err(Refused::Conflict) }
    }

    /// One key needs no batch.
    fn one(&mut self, op: &BatchOp<'_>) -> Result<(), Refused> {
        let bytes = bytes_of(op);
        let failed = |e| refused(e, bytes);
        let happened = match op.action {
            Action::Put(write) => {
                let commit = self.engine.put(op.key, write).map_err(failed)?;
                !matches!(commit.defer(&mut self.barrier), PutOutcome::Refused { .. })
            }
            Action::Delete(condition) => {
                let commit = self.engine.delete(op.key, condition, None).map_err(failed)?;
                // Absent: the entry has expired meanwhile, and the result is the same.
                !matches!(commit.defer(&mut self.barrier), DeleteOutcome::Refused { .. })
            }
            Action::Touch(expiry, condition) => {
                let commit = self.engine.touch(op.key, expiry, condition, None).map_err(failed)?;
                matches!(commit.defer(&mut self.barrier), TouchOutcome::Touched { .. })
            }
            // A single read always shows one moment.
            Action::Check(_) | Action::Incr(..) => true,
        };
        if happened { Ok(()) } else { Err(Refused::Conflict) }
    }

    fn batch(&mut self, ops: &[BatchOp<'_>]) -> Result<(), Refused> {
        let bytes = ops.iter().map(bytes_of).sum();
        let commit = self.engine.batch(ops, None).map_err(|e| refused(e, bytes))?;
        match commit.defer(&mut self.barrier) {
            BatchOutcome::Applied(_) => Ok(()),
            BatchOutcome::Refused { .. } => Err(Refused::Conflict),
        }
    }

    /// The index of the key's state. Reads the key on first use.
    fn place(&mut self, key: Key<'_>, counts: bool) -> usize {
        let name = (key.namespace, key.bytes.to_vec());
        if let Some(&place) = self.places.get(&name) {
            return place;
        }
        let seen = match (self.is_flushed(key.namespace), counts) {
            (true, _) => None,
            (false, true) => self.engine.get(key).defer(&mut self.barrier),
            (false, false) => self.engine.peek(key).defer(&mut self.barrier),
        };
        self.keys.push(State { namespace: key.namespace, name: name.1.clone(), seen, change: None });
        self.places.insert(name, self.keys.len() - 1);
        self.keys.len() - 1
    }
}

impl State {
    fn name(&self) -> Key<'_> {
        Key { namespace: self.namespace, bytes: &self.name }
    }

    fn op<'a>(&'a self, condition: Condition<'a>) -> BatchOp<'a> {
        let expiry = |deadline: Option<UnixMillis>| deadline.map_or(Expiry::Never, Expiry::At);
        let action = match &self.change {
            None => Action::Check(condition),
            Some(Change::Delete) if self.seen.is_none() => Action::Check(condition),
            Some(Change::Delete) => Action::Delete(condition),
            Some(Change::Touch(deadline)) => Action::Touch(expiry(*deadline), condition),
            Some(Change::Put { value, deadline, content_type }) => Action::Put(Write {
                content_type: content_type.as_deref(),
                expiry: expiry(*deadline),
                condition,
                ..Write::new(value)
            }),
        };
        BatchOp { key: self.name(), action }
    }
}

fn bytes_of(op: &BatchOp<'_>) -> usize {
    let value_len = if let Action::Put(write) = &op.action { write.value.len() } else { 0 };
    op.key.bytes.len() + value_len
}
