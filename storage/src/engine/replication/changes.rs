//! What has changed, read from the log: for feeds.
//!
//! A [`ChangeReader`] returns the changes that clients of a data set can see, in the order of the log, each of them once. It
//! reads only durable frames, in a replica set only those that a majority has, so no change is ever taken back. Entries that
//! move to or from another data set are left out: the data set that served their keys reports their changes.
//!
//! One frame can hold several changes. A [`ChangePlace`] lies between two changes, so a reader that stops within a frame
//! continues there, also on another node and after a crash.

use std::{cell::Cell, fmt, str::FromStr, sync::Arc};

use crate::{
    clock::{Moment, UnixMillis},
    engine::{
        core::{Core, Engine},
        value::Entry,
    },
    error::{Error, Result},
    format::{
        collection::{Edit, Tag},
        frame::Frame,
        op::{Key, Op, Put},
        payload::{Payload, Reason},
    },
    index::blob::Blob,
    lsn::Lsn,
    settings::Level,
    wal::reader::LogReader,
};

/// A place in the changes of a data set, behind one of them. As text: the LSN, or `LSN-N` behind the N-th change of a frame
/// that has more.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChangePlace {
    /// The frame.
    pub lsn: Lsn,
    /// The number of its changes before this place; `None`: all.
    pub taken: Option<u32>,
}

impl fmt::Display for ChangePlace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.taken {
            None => write!(f, "{}", self.lsn),
            Some(taken) => write!(f, "{}-{taken}", self.lsn),
        }
    }
}

impl FromStr for ChangePlace {
    type Err = Error;

    fn from_str(text: &str) -> Result<ChangePlace> {
        let parse = || {
            let (lsn, taken) = match text.split_once('-') {
                None => (text, None),
                Some((lsn, taken)) => (lsn, Some(taken.parse().ok()?)),
            };
            Some(ChangePlace { lsn: Lsn(lsn.parse().ok()?), taken })
        };
        parse()
            .ok_or_else(|| Error::invalid(format!("a place in the log is LSN or LSN-NUMBER, got={text:?}")))
    }
}

/// A change.
#[derive(Clone, Debug)]
pub struct Change {
    /// The place behind it.
    pub place: ChangePlace,
    /// When it happened, by the system clock.
    pub at: UnixMillis,
    /// What happened.
    pub what: What,
}

/// What happened to an entry, or to many.
#[derive(Clone, Debug)]
pub enum What {
    /// The key has this value from now on.
    Put(NewValue),
    /// The key has this deadline from now on; `None`: it never expires. Value and version stay.
    Touch(Vec<u8>, Option<UnixMillis>),
    /// A client has deleted the key.
    Delete(Vec<u8>),
    /// The entry has expired or was evicted.
    Remove(Vec<u8>, Reason),
    /// All strings that were last written before this LSN were evicted, because they did not fit into memory at a start.
    EvictBefore(Lsn),
    /// A client has deleted all entries.
    Flush,
}

/// A value that was written. A change of a collection or of a part of a string, and the rename of a long string, have no entry.
#[derive(Clone, Debug)]
pub struct NewValue {
    /// The key.
    pub key: Vec<u8>,
    /// The version of the entry since then.
    pub version: u64,
    /// When it expires, by the system clock; `None` never.
    pub deadline: Option<UnixMillis>,
    /// The media type, if the writer gave one, or that of the collection.
    pub content_type: Option<String>,
    /// Length of the value in bytes; 0 for a collection.
    pub value_len: usize,
    /// The entry with its value, if there was room for it.
    pub entry: Option<Entry>,
}

/// Reads the changes of one namespace.
#[derive(Debug)]
pub struct ChangeReader {
    core: Arc<Core>,
    log: LogReader,
    namespace: u16,
    frames: Vec<u8>,
    /// Where it began, if that is within a frame.
    begin: Option<ChangePlace>,
}

#[doc(hidden)]
impl Engine {
    /// Reads the changes behind `after`, also while more are written; `None`: those from now on.
    ///
    /// # Errors
    /// As [`read_log`](Self::read_log).
    pub fn read_changes(&self, namespace: u16, after: Option<ChangePlace>) -> Result<ChangeReader> {
        let wal = &self.core.wal;
        let (lsn, begin) = match after {
            None => (wal.reached(Level::Disk), None),
            Some(ChangePlace { lsn, taken: None }) => (lsn, None),
            // Such a frame begins no run, so the LSN before it is that of the frame before it.
            Some(within) => (Lsn(within.lsn.0.saturating_sub(1)), Some(within)),
        };
        let log = LogReader::open_behind(wal, lsn)?;
        Ok(ChangeReader { core: self.core.clone(), log, namespace, frames: Vec::new(), begin })
    }
}

impl ChangeReader {
    /// Behind the last frame that was read, whether or not its changes were chosen.
    pub fn place(&self) -> ChangePlace {
        let lsn = self.log.position().lsn;
        self.begin.filter(|begin| begin.lsn > lsn).unwrap_or(ChangePlace { lsn, taken: None })
    }

    /// Resolves when there is something to read.
    ///
    /// # Errors
    /// As [`LogReader::ready`].
    pub async fn ready(&mut self) -> Result<()> {
        self.log.ready().await
    }

    /// The next changes of keys that are chosen, from about `log_max` bytes of the log. Changes of all entries are always
    /// returned. Can be empty although the [`place`](Self::place) has moved. Returns stored values up to `values_max` bytes in
    /// all, and leaves out those that do not fit. Blocks for the disk.
    ///
    /// # Errors
    /// As [`LogReader::read`].
    pub fn read(
        &mut self,
        log_max: usize,
        values_max: usize,
        is_chosen: &dyn Fn(&[u8]) -> bool,
    ) -> Result<Vec<Change>> {
        self.log.read(&mut self.frames, log_max)?;
        let moment = self.core.timeline.moment();
        let (mut changes, room) = (Vec::new(), Cell::new(values_max));
        for (frame, payload) in self.log.frames(&self.frames) {
            let taken =
                self.begin.filter(|begin| begin.lsn.0 == frame.header.lsn).and_then(|begin| begin.taken);
            let chosen = Chosen { namespace: self.namespace, is_chosen, moment, room: &room };
            chosen.of_frame(&frame, &payload, taken.unwrap_or(0), &mut changes);
        }
        // What one very long frame needed is not kept.
        self.frames.clear();
        self.frames.shrink_to(2 * log_max);
        Ok(changes)
    }
}

/// Which changes are returned.
struct Chosen<'c> {
    namespace: u16,
    is_chosen: &'c dyn Fn(&[u8]) -> bool,
    moment: Moment,
    /// For values, in bytes.
    room: &'c Cell<usize>,
}

impl Chosen<'_> {
    /// Appends the chosen changes of a frame but the first `taken`.
    fn of_frame(&self, frame: &Frame<'_>, payload: &Payload<'_>, taken: u32, changes: &mut Vec<Change>) {
        let lsn = Lsn(frame.header.lsn);
        let is_flushed = payload.flushes().any(|of| of.is_none_or(|namespace| namespace == self.namespace));
        let flush = is_flushed.then_some(Some(What::Flush)).into_iter();
        let whats: Vec<Option<What>> = match payload {
            Payload::Op(op) => vec![self.of_op(lsn, op)],
            Payload::Txn(ops) => flush.chain(ops.iter().map(|op| self.of_op(lsn, &op))).collect(),
            Payload::Remove(Reason::Elsewhere, _) => vec![],
            Payload::Remove(reason, removals) => {
                let removed = |(key, _)| self.takes(key).then(|| What::Remove(key.bytes.to_vec(), *reason));
                removals.iter().map(removed).collect()
            }
            Payload::EvictBefore(before) if *before > Lsn::ZERO => vec![Some(What::EvictBefore(*before))],
            Payload::Flush(_) => flush.collect(),
            Payload::EvictBefore(_)
            | Payload::Move(_)
            | Payload::RunStart(_)
            | Payload::Config(_)
            | Payload::Mark(_) => vec![],
        };
        let (count, at) = (whats.len() as u32, self.moment.to_system(frame.header.ts));
        let numbered = (1..=count).zip(whats).filter(|(number, _)| *number > taken);
        changes.extend(numbered.filter_map(|(number, what)| {
            let place = ChangePlace { lsn, taken: (number < count).then_some(number) };
            Some(Change { place, at, what: what? })
        }));
    }

    fn takes(&self, key: Key<'_>) -> bool {
        key.namespace == self.namespace && (self.is_chosen)(key.bytes)
    }

    fn written(&self, lsn: Lsn, put: &Put<'_>) -> NewValue {
        let (key, version) = (put.key.bytes.to_vec(), put.version.unwrap_or(lsn.0));
        let deadline = put.deadline.map(|at| self.moment.to_system(at));
        let tag = Tag::of_put(put);
        let content_type =
            std::str::from_utf8(put.content_type).ok().filter(|text| !text.is_empty()).map(str::to_owned);
        if tag != Tag::String {
            let content_type =
                tag.data_type().map(|data_type| data_type.media_type().to_owned()).or(content_type);
            let value_len = if tag == Tag::Edit(None) { Edit::of(None, put.value).len } else { None };
            return NewValue {
                key,
                version,
                deadline,
                content_type,
                value_len: value_len.unwrap_or(0),
                entry: None,
            };
        }
        // Inflated, a short value can be a long one.
        let value_len = put.encoding.map_or(put.value.len(), |encoding| encoding.raw_len as usize);
        let room = self.room.get().checked_sub(value_len.max(1));
        self.room.set(room.unwrap_or(self.room.get()));
        NewValue {
            key,
            version,
            deadline,
            content_type,
            value_len,
            entry: room.map(|_| Entry::new(Blob::new(put), lsn, put.deadline)),
        }
    }

    fn of_op(&self, lsn: Lsn, op: &Op<'_>) -> Option<What> {
        if !self.takes(op.key()) {
            return None;
        }
        Some(match op {
            Op::Put(put) => What::Put(self.written(lsn, put)),
            Op::Delete(key) => What::Delete(key.bytes.to_vec()),
            Op::Touch { key, deadline } => {
                What::Touch(key.bytes.to_vec(), deadline.map(|at| self.moment.to_system(at)))
            }
        })
    }
}
