//! The side that entries leave.
//!
//! The index is read while it changes, so an edit in the log may be older than the entry that was sent, or its key may have been
//! missed. So this remembers which version of a large value the other side has. An edit of that version is sent as it is; for any
//! other change of a collection, the entry is read and sent again.

use std::{
    collections::{HashMap, VecDeque},
    fmt,
    sync::Arc,
};

use super::{Chosen, encode_converted};
use crate::{
    clock::{Moment, UnixMillis},
    engine::{
        core::{Core, Engine},
        cursor::Cursor,
        ops::resolve::Current,
        value::{Entry, PATCHED_LEN_MIN, is_moved_by_edits},
    },
    error::{Error, ErrorKind, Result},
    format::{
        collection::{DataType, Edit, Tag},
        op::{Key, Op, Put},
        payload::Payload,
    },
    index::parts::Splitter,
    lsn::Lsn,
    wal::reader::LogReader,
};

/// Entries that are taken from the index at a time.
const PAGE: usize = 256;
/// The versions of this many small values are remembered, so that a busy one is not sent again for each of its edits.
const RECENT_MAX: usize = 1 << 16;

/// Reads the chosen entries of a data set, and then their changes.
pub struct Outgoing {
    core: Arc<Core>,
    is_chosen: Chosen,
    /// Where the index is read next. `None`: everything was read, and the log follows.
    scan: Option<Cursor>,
    /// What is sent next, in this order.
    queue: VecDeque<Queued>,
    splitter: Splitter,
    log: LogReader,
    frames: Vec<u8>,
    sent: Sent,
    /// Converts all deadlines, even if the system clock is set meanwhile.
    moment: Moment,
}

enum Queued {
    Entry(Entry),
    /// Ops for a piece.
    Ops(Vec<u8>),
}

/// The versions that the other side has when the queue is sent.
#[derive(Default)]
struct Sent {
    large: HashMap<(u16, Vec<u8>), Copied>,
    recent: HashMap<(u16, Vec<u8>), Copied>,
}

#[derive(Clone, Copy)]
struct Copied {
    version: u64,
    data_type: Option<DataType>,
}

impl Sent {
    fn get_mut(&mut self, key: Key<'_>) -> Option<&mut Copied> {
        if self.large.is_empty() && self.recent.is_empty() {
            return None;
        }
        let name = (key.namespace, key.bytes.to_vec());
        self.large.get_mut(&name).or_else(|| self.recent.get_mut(&name))
    }

    fn forget(&mut self, key: Key<'_>) {
        if self.get_mut(key).is_some() {
            let name = (key.namespace, key.bytes.to_vec());
            self.large.remove(&name);
            self.recent.remove(&name);
        }
    }

    fn note(&mut self, entry: &Entry, is_busy: bool) {
        let (key, is_large) = (entry.key(), entry.value_len() >= PATCHED_LEN_MIN);
        self.forget(key);
        if self.recent.len() >= RECENT_MAX {
            self.recent.clear();
        }
        if is_moved_by_edits(entry.blob()) && (is_large || is_busy) {
            let versions = if is_large { &mut self.large } else { &mut self.recent };
            versions.insert(
                (key.namespace, key.bytes.to_vec()),
                Copied { version: entry.version(), data_type: entry.data_type() },
            );
        }
    }
}

impl fmt::Debug for Outgoing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Outgoing").field("scan", &self.scan).finish_non_exhaustive()
    }
}

#[doc(hidden)]
impl Engine {
    /// Begins to read the entries of these keys for another data set. Blocks until all earlier writes are durable.
    ///
    /// # Errors
    /// As [`read_log`](Self::read_log).
    pub fn read_out(&self, is_chosen: Chosen) -> Result<Outgoing> {
        let log = self.read_log(self.position().wait()?)?;
        let (queue, splitter, frames, sent) = Default::default();
        Ok(Outgoing {
            core: self.core.clone(),
            is_chosen,
            scan: Some(Cursor::START),
            queue,
            splitter,
            log,
            frames,
            sent,
            moment: self.moment(),
        })
    }
}

impl Outgoing {
    /// The next piece: entries, or changes, of about `bytes_max` bytes. Empty if there is nothing new. Blocks for the disk.
    ///
    /// # Errors
    /// `Pruned`, or `Conflict` if many entries were removed at once: begin again. `Unconfirmed`, `Loading`, `Halted`,
    /// `Corrupt`, `Io`.
    pub fn next(&mut self, bytes_max: usize) -> Result<Vec<u8>> {
        let mut piece = Vec::new();
        while piece.len() < bytes_max {
            self.core.index.load_first(self.queue.iter_mut().map_while(|queued| match queued {
                Queued::Entry(entry) => Some(entry.blob_mut()),
                Queued::Ops(_) => None,
            }))?;
            match (self.queue.front(), self.scan) {
                (Some(Queued::Entry(entry)), _) => match self.splitter.next(entry.blob()) {
                    Some(put) => write_put(
                        Put { deadline: entry.deadline(), version: Some(entry.version()), ..put },
                        self.moment,
                        &mut piece,
                    ),
                    None => drop(self.queue.pop_front()),
                },
                (Some(Queued::Ops(ops)), _) => {
                    piece.extend_from_slice(ops);
                    self.queue.pop_front();
                }
                (None, Some(cursor)) => {
                    let is_chosen = &self.is_chosen;
                    let page = self.core.scan(cursor, None, PAGE, |_, key| is_chosen(key.bytes)).wait()?;
                    page.entries.iter().for_each(|entry| self.sent.note(entry, false));
                    self.queue.extend(page.entries.into_iter().map(Queued::Entry));
                    self.scan = page.next;
                }
                (None, None) => {
                    if !self.read_log(bytes_max - piece.len())? {
                        break;
                    }
                }
            }
        }
        Ok(piece)
    }

    /// The current time by the clock of the deadlines in the pieces.
    pub fn now(&self) -> UnixMillis {
        self.moment.to_system(self.core.timeline.now())
    }

    /// Everything up to this frame was returned. `None`: entries are still being read.
    pub fn reached(&self) -> Option<Lsn> {
        (self.scan.is_none() && self.queue.is_empty()).then(|| self.log.position().lsn)
    }

    /// The last frame that was read, although its changes may still be queued. `None`: the index is still being read.
    pub fn followed(&self) -> Option<Lsn> {
        self.scan.is_none().then(|| self.log.position().lsn)
    }

    /// Queues the changes of the chosen keys in the next frames. Returns whether there were any frames.
    fn read_log(&mut self, bytes_max: usize) -> Result<bool> {
        let Outgoing { core, is_chosen, queue, log, frames, sent, .. } = self;
        log.read(frames, bytes_max)?;
        for (frame, payload) in log.frames(frames) {
            let mut changes = Changes { core, queue, sent, lsn: frame.header.lsn, moment: self.moment };
            let mut add = |op: Op<'_>| if is_chosen(op.key().bytes) { changes.add(op) } else { Ok(()) };
            match payload {
                Payload::Op(op) => add(op)?,
                Payload::Txn(ops) | Payload::Move(ops) if ops.flushes().next().is_none() => {
                    ops.iter().try_for_each(add)?
                }
                Payload::Remove(_, removals) => {
                    removals.iter().try_for_each(|(key, _)| add(Op::Delete(key)))?
                }
                Payload::EvictBefore(Lsn::ZERO)
                | Payload::RunStart(_)
                | Payload::Config(_)
                | Payload::Mark(_) => {}
                Payload::Txn(_) | Payload::Move(_) | Payload::Flush(_) | Payload::EvictBefore(_) => {
                    let what = "many entries were removed at once while they were read: begin again";
                    return Err(Error::new(ErrorKind::Conflict, what));
                }
            }
        }
        Ok(!frames.is_empty())
    }
}

/// Queues the changes of one frame.
struct Changes<'o> {
    core: &'o Arc<Core>,
    queue: &'o mut VecDeque<Queued>,
    sent: &'o mut Sent,
    lsn: u64,
    moment: Moment,
}

impl Changes<'_> {
    fn add(&mut self, op: Op<'_>) -> Result<()> {
        let (key, lsn) = (op.key(), self.lsn);
        let sent = self.sent.get_mut(key).copied();
        if sent.is_some_and(|sent| sent.version >= lsn) {
            // The entry that was sent already includes this change.
            return Ok(());
        }
        let mut empty_edit = Vec::new();
        let put = match op {
            // The other side may not have the old key.
            _ if op.is_rename() => return self.resend(key),
            Op::Put(put) => Put { version: put.version.or(Some(lsn)), ..put },
            Op::Delete(_) => {
                self.delete(key);
                return Ok(());
            }
            Op::Touch { deadline, .. } => {
                let Some(Copied { version, data_type: data_type @ Some(_) }) = sent else {
                    return self.resend(key);
                };
                Edit { base: version, len: None, steps: &[] }.encode(&mut empty_edit);
                Put { deadline, version: Some(lsn), ..Put::plain(key, Tag::Edit(data_type), &empty_edit) }
            }
        };
        match (Tag::of_put(&put), self.sent.get_mut(key)) {
            (Tag::String, _) => self.sent.forget(key),
            (Tag::Edit(data_type), Some(sent)) if sent.version == Edit::of(data_type, put.value).base => {
                sent.version = put.version.expect("it was set");
            }
            _ => return self.resend(key),
        }
        let moment = self.moment;
        write_put(put, moment, self.ops());
        Ok(())
    }

    /// Sends the present state of a key. Later frames correct it.
    fn resend(&mut self, key: Key<'_>) -> Result<()> {
        match self.held(key)? {
            Some(entry) => {
                self.sent.note(&entry, true);
                self.queue.push_back(Queued::Entry(entry));
            }
            None => self.delete(key),
        }
        Ok(())
    }

    fn delete(&mut self, key: Key<'_>) {
        self.sent.forget(key);
        Op::Delete(key).encode(self.ops());
    }

    /// The end of the queue.
    fn ops(&mut self) -> &mut Vec<u8> {
        if !matches!(self.queue.back(), Some(Queued::Ops(_))) {
            self.queue.push_back(Queued::Ops(Vec::new()));
        }
        let Some(Queued::Ops(ops)) = self.queue.back_mut() else { unreachable!("it was just added") };
        ops
    }

    /// The entry of a key, even if another data set serves it. Blocks until it is durable.
    fn held(&self, key: Key<'_>) -> Result<Option<Entry>> {
        let (core, hash) = (self.core, self.core.index.hash(key));
        let current =
            Current::held(&core.index.lock(core.index.stripe_of(hash)), hash, key, core.timeline.now());
        let entry = current.live().map(|live| Entry::new(live.blob.clone(), live.lsn, live.deadline));
        core.gate(entry, current.rests_on()).wait()
    }
}

fn write_put(put: Put<'_>, moment: Moment, piece: &mut Vec<u8>) {
    encode_converted(put, |deadline| moment.to_system(deadline), piece);
}
