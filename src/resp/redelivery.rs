//! Redelivery: an element that is popped from a list survives the loss of its reply.
//!
//! By default this covers blocking pops from job queues, whose libraries repeat jobs anyway. `--redeliver` adds all pops from the
//! lists that it names, and distrusts a client's close, because a proxy that drops a reply closes in order too.
//!
//! The frame of the pop also stores the element in a hash of a hidden namespace, under the same key and so in the same slot. The
//! connection deletes that copy once the reply has arrived. Any copy that no connection of this process owns is a leftover:
//! of a closed connection, a crash, an earlier primary or an earlier owner of the slot. It is pushed back to the end that it came from.
//!
//! ```text
//! field   u8 database, u8 1 for the left end, u64 process, u64 ticket, u32 position in the reply; big-endian
//! value   the element
//! ```

use std::{
    collections::{BTreeMap, HashSet},
    hash::{BuildHasher, RandomState},
    sync::Arc,
    time::Duration,
};

use memchr::memmem;

use super::fail::Fail;
use crate::{
    databases::DATABASES,
    error::{Code, Error},
    node::{
        AckBarrier, Cursor, DataType, Element, Entry, FrozenView, Key, Node, Role, UnixMillis, run_blocking,
        transaction::{Aborted, Transaction},
    },
    sync::Mutex,
};

/// The namespace of the copies.
const HIDDEN: u16 = DATABASES;
/// The length of a copy's field.
const FIELD_LEN: usize = 22;
/// The queues of Sidekiq and of RQ.
const QUEUE_PREFIXES: [&[u8]; 2] = [b"queue:", b"rq:queue:"];
/// Celery's queues have any name, but each of its messages has this property.
const CELERY_PROPERTY: &[u8] = br#""delivery_tag""#;
/// The interval between checks for leftovers.
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// The most elements that one transaction pushes back, and the most keys in one page of a scan.
const BATCH: usize = 1000;
const BATCH_BYTES: usize = 1 << 20;
/// When writes stop, replies have this long to leave before their elements count as undelivered.
const LEAVE_WITHIN: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(crate) struct Redelivery {
    prefixes: Vec<Vec<u8>>,
    holds_jobs: bool,
    process: u64,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    last_ticket: u64,
    open: HashSet<u64>,
    /// Keys that may have leftovers.
    suspects: HashSet<Vec<u8>>,
    /// The tickets of delivered replies whose deletes found no room in the log.
    overdue: Vec<Ticket>,
}

/// A pop that is about to happen.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Pop {
    pub is_left: bool,
    /// The most elements that it takes.
    pub count: usize,
    /// The command would wait for an element, as those of workers do.
    pub blocks: bool,
}

/// The copies of one reply. They become leftovers if this is dropped before it is [settled](Redelivery::settle).
#[derive(Debug)]
pub(crate) struct Ticket {
    of: Arc<Redelivery>,
    key: Vec<u8>,
    number: u64,
    /// The common prefix of the copies' fields, and the number of copies.
    prefix: Vec<u8>,
    count: u32,
    trusts_close: bool,
}

impl Ticket {
    /// Whether the client's own close counts as a delivery.
    pub(crate) fn trusts_close(&self) -> bool {
        self.trusts_close
    }

    fn field(&self, position: u32) -> Vec<u8> {
        [&self.prefix[..], &position.to_be_bytes()].concat()
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        let mut state = self.of.state.lock();
        state.open.remove(&self.number);
        if self.count > 0 {
            state.suspects.insert(std::mem::take(&mut self.key));
        }
    }
}

fn hidden(bytes: &[u8]) -> Key<'_> {
    Key { namespace: HIDDEN, bytes }
}

fn is_job(key: &[u8], element: &[u8]) -> bool {
    QUEUE_PREFIXES.iter().any(|prefix| key.starts_with(prefix))
        || memmem::find(element, CELERY_PROPERTY).is_some()
}

/// The share of a key's copies that a transaction has pushed back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Pushed {
    /// Nothing is left to do for the key.
    All,
    Part,
    /// The key has another type.
    Nothing,
}

impl Redelivery {
    pub(crate) fn new(prefixes: &[String], holds_jobs: bool) -> Redelivery {
        let prefixes = prefixes.iter().map(|prefix| prefix.clone().into_bytes()).collect();
        Redelivery { prefixes, holds_jobs, process: RandomState::new().hash_one(0), state: Mutex::default() }
    }

    /// Copies the elements that a pop will take, if they are redelivered.
    pub(crate) fn hold(
        self: &Arc<Self>,
        tx: &mut Transaction<'_>,
        key: Key<'_>,
        pop: Pop,
    ) -> Result<Option<Ticket>, Fail> {
        let Pop { is_left, count, blocks } = pop;
        let is_named = self.prefixes.iter().any(|prefix| key.bytes.starts_with(prefix));
        if !(is_named || self.holds_jobs && blocks) {
            return Ok(None);
        }
        // Without the flag, copies that exceed the limit of a transaction must not make their pop fail. The numbers cover the framing.
        let mut room = tx.room().saturating_sub(2 * key.bytes.len() + 1024);
        let mut fits = |element: &[u8]| {
            room = room.saturating_sub(FIELD_LEN + element.len() + 32);
            room > 0
        };
        let mut copy = |element: Element<'_>| {
            (is_named || is_job(key.bytes, element.name) && fits(element.name)).then(|| element.name.to_vec())
        };
        let mut list = tx.edit(key, DataType::List).map_err(Error::from_engine)?;
        let all = list.view().iter();
        let elements: Vec<_> = if is_left {
            all.take(count).filter_map(&mut copy).collect()
        } else {
            all.rev().take(count).filter_map(&mut copy).collect()
        };
        if elements.is_empty() {
            return Ok(None);
        }
        tx.only_moves();
        let number = {
            let state = &mut *self.state.lock();
            state.last_ticket += 1;
            state.open.insert(state.last_ticket);
            state.last_ticket
        };
        let prefix =
            [&[key.namespace as u8, is_left.into()][..], &self.process.to_be_bytes(), &number.to_be_bytes()]
                .concat();
        let ticket = Ticket {
            of: self.clone(),
            key: key.bytes.to_vec(),
            number,
            prefix,
            count: elements.len() as u32,
            trusts_close: !is_named,
        };
        let mut copies = tx.edit(hidden(key.bytes), DataType::Hash).map_err(Error::from_engine)?;
        (0..)
            .zip(&elements)
            .for_each(|(position, element)| copies.insert(Element::field(&ticket.field(position), element)));
        Ok(Some(ticket))
    }

    /// Deletes the copies of replies that have left. If that fails, their elements are delivered again. Returns the barrier of the
    /// deletes.
    pub(crate) fn settle(node: &Node, tickets: &mut Vec<Ticket>) -> AckBarrier {
        let mut barrier = AckBarrier::default();
        for mut ticket in tickets.drain(..) {
            let mut delete = |is_stopped: bool| {
                node.transact(&mut barrier, |tx| {
                    if is_stopped {
                        tx.import();
                    }
                    let mut copies =
                        tx.edit(hidden(&ticket.key), DataType::Hash).map_err(Error::from_engine)?;
                    (0..ticket.count).for_each(|position| _ = copies.remove(&ticket.field(position)));
                    Ok::<_, Fail>(())
                })
            };
            // A pop from just before a stop of writes is still settled.
            let done = delete(false)
                .or_else(|e| if node.import_mode().has_stopped_writes() { delete(true) } else { Err(e) });
            let lacks_room = match done {
                Ok(()) => {
                    ticket.count = 0;
                    false
                }
                Err(Aborted::NoRoom(_)) => true,
                Err(Aborted::Refused(error)) => Error::from_engine(error).code() == Code::StorageFull,
                Err(Aborted::Work(_)) => false,
            };
            if lacks_room {
                let redelivery = ticket.of.clone();
                redelivery.state.lock().overdue.push(ticket);
            }
        }
        barrier
    }

    /// Deletes the copies of a database that is flushed.
    pub(crate) fn flush(tx: &mut Transaction<'_>, database: u16) {
        let mut keys = Vec::new();
        tx.visit_keys(HIDDEN, |key| {
            keys.push(key.to_vec());
            true
        });
        for key in keys {
            let Ok(mut copies) = tx.edit(hidden(&key), DataType::Hash) else { continue };
            let fields = copies.view().iter().map(|copy| copy.name.to_vec());
            let fields: Vec<_> = fields.filter(|field| field.first() == Some(&(database as u8))).collect();
            fields.iter().for_each(|field| _ = copies.remove(field));
        }
    }

    /// Runs for as long as it is polled. Scans all keys whenever this node may have got the copies of another process, which
    /// may have had other settings.
    pub(crate) async fn push_back_leftovers(&self, node: &Arc<Node>) {
        let mut scanned = None;
        loop {
            let standing = (node.log().role() == Role::Primary)
                .then(|| (node.log().replication().leader_lease().ended(), node.topology().placement_lsn()));
            if standing.is_none() {
                scanned = None;
            } else if standing != scanned
                && let Ok(keys) = run_blocking(scan(node.clone())).await
            {
                self.state.lock().suspects.extend(keys);
                scanned = standing;
            }
            let mut overdue = std::mem::take(&mut self.state.lock().overdue);
            _ = Redelivery::settle(node, &mut overdue);
            let suspects = std::mem::take(&mut self.state.lock().suspects);
            for key in suspects.into_iter().filter(|_| standing.is_some()) {
                let mut barrier = AckBarrier::default();
                if !matches!(self.push_back(node, &key, false, &mut barrier).await, Ok(Pushed::All)) {
                    self.state.lock().suspects.insert(key);
                }
                node.log().request(barrier);
                tokio::task::yield_now().await;
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
    }

    /// Pushes every copy back while writes are stopped, so that the lists have all jobs. Returns the number of keys that keep
    /// copies, because they have another type now.
    pub(crate) async fn push_back_all(&self, node: &Arc<Node>) -> Result<usize, Error> {
        if !node.import_mode().has_stopped_writes() {
            return Err(Error::invalid("writes are not stopped"));
        }
        let left = async {
            while !self.state.lock().open.is_empty() {
                tokio::time::sleep(LOOK_EVERY / 10).await;
            }
        };
        tokio::time::timeout(LEAVE_WITHIN, left).await.ok();
        let (mut barrier, mut kept) = (AckBarrier::default(), 0);
        for key in run_blocking(scan(node.clone())).await? {
            let mut pushed = Pushed::Part;
            while pushed == Pushed::Part {
                pushed = self.push_back(node, &key, true, &mut barrier).await?;
                tokio::task::yield_now().await;
            }
            kept += usize::from(pushed == Pushed::Nothing);
        }
        node.log().wait_for(barrier).await.map(|()| kept)
    }

    /// Pushes back the copies of a key. With `is_stopped` it writes despite the stop, and includes copies that a connection owns.
    async fn push_back(
        &self,
        node: &Arc<Node>,
        key: &[u8],
        is_stopped: bool,
        barrier: &mut AckBarrier,
    ) -> Result<Pushed, Error> {
        // The transaction would block this thread for a list that is in the tier.
        let mut lists = node.pins();
        (0..DATABASES).for_each(|namespace| lists.add(Key { namespace, bytes: key }));
        node.load_pinned(&mut lists).await?;
        let done = node.transact(barrier, |tx| {
            if is_stopped {
                tx.import();
            }
            tx.only_moves();
            let mut copies = tx.edit(hidden(key), DataType::Hash)?;
            let state = self.state.lock();
            let is_open = |field: &[u8]| match field.get(2..18).map(|both| both.split_at(8)) {
                Some((process, number)) => {
                    process == self.process.to_be_bytes()
                        && number
                            .try_into()
                            .is_ok_and(|number| state.open.contains(&u64::from_be_bytes(number)))
                }
                None => true,
            };
            let mut left: Vec<_> =
                copies.view().iter().filter(|copy| is_stopped || !is_open(copy.name)).collect();
            drop(state);
            // The last one that was popped goes back first.
            left.sort_unstable_by(|one, other| other.name.cmp(one.name));
            let (len, mut bytes) = (left.len(), 0);
            let fits = |copy: &Element<'_>| {
                bytes += copy.value.len();
                bytes - copy.value.len() < BATCH_BYTES
            };
            let left: Vec<_> = left
                .into_iter()
                .take(BATCH)
                .take_while(fits)
                .map(|copy| (copy.name.to_vec(), copy.value.to_vec()))
                .collect();
            let mut count = 0;
            for (field, element) in &left {
                let list = Key { namespace: field[0].into(), bytes: key };
                // During a stop, the transaction sees an expired list, which would hide the element.
                if is_stopped
                    && tx.peek(list).and_then(|entry| entry.deadline()).is_some_and(|at| at <= tx.now())
                {
                    tx.delete(list);
                }
                // While the key has another type, the copy stays.
                let Ok(mut list) = tx.edit(list, DataType::List) else { continue };
                let at = if field[1] == 1 { 0 } else { list.view().len() };
                list.splice(at, 0, [&element[..]]);
                count += usize::from(tx.edit(hidden(key), DataType::Hash)?.remove(field));
            }
            Ok((count, count == len))
        });
        match done {
            Ok((count, is_all)) => {
                if count > 0 {
                    tracing::info!(count, "popped elements are pushed back: their reply may have been lost");
                }
                Ok(match (is_all, count) {
                    (true, _) => Pushed::All,
                    (false, 0) => Pushed::Nothing,
                    (false, _) => Pushed::Part,
                })
            }
            Err(Aborted::NoRoom(_)) => {
                Err(Error::new(Code::Overloaded, "overloaded: the log has no room, try again"))
            }
            Err(Aborted::Work(error) | Aborted::Refused(error)) => match Error::from_engine(error) {
                // Another set has the key, and its copies.
                error if error.code() == Code::Moving => Ok(Pushed::All),
                error => Err(error),
            },
        }
    }
}

/// A job that lists the keys that have copies.
fn scan(node: Arc<Node>) -> impl FnOnce() -> Result<Vec<Vec<u8>>, Error> {
    move || Ok(entries(&node)?.iter().map(|entry| entry.key().bytes.to_vec()).collect())
}

/// The hashes that hold the copies. Blocks.
fn entries(node: &Node) -> Result<Vec<Entry>, Error> {
    let (mut entries, mut next) = (Vec::new(), Some(Cursor::START));
    while let Some(cursor) = next {
        let page = node.engine().scan(cursor, hidden(b""), BATCH).wait().map_err(Error::from_engine)?;
        entries.extend(page.entries);
        next = page.next;
    }
    Ok(entries)
}

/// The copies of a node, for a dump file. They are shared with the cache.
#[derive(Debug)]
pub(super) struct Undelivered(Vec<Entry>);

impl Undelivered {
    /// Takes the copies from a view, before its keys are read. Blocks.
    pub(super) fn read(node: &Node, view: &mut FrozenView) -> Result<Undelivered, Error> {
        node.engine()
            .load_each(view.take_namespace(HIDDEN).map_err(Error::from_engine)?)
            .collect::<Result<_, _>>()
            .map(Undelivered)
            .map_err(Error::from_engine)
    }

    /// The copies of a database by list key: the elements that belong before the list and after it, in list order.
    pub(super) fn of(&self, database: u16) -> BTreeMap<&[u8], [Vec<&[u8]>; 2]> {
        let lists = self.0.iter().filter_map(|entry| {
            let copies = entry.collection(UnixMillis(0))?;
            let mut copies = Vec::from_iter(copies.iter().filter(|copy| copy.name[0] == database as u8));
            copies.sort_unstable_by_key(|copy| copy.name);
            let end = |is_left: bool| {
                copies.iter().filter(move |copy| copy.name[1] == u8::from(is_left)).map(|copy| copy.value)
            };
            (!copies.is_empty())
                .then(|| (entry.key().bytes, [end(true).collect(), end(false).rev().collect()]))
        });
        lists.collect()
    }
}
