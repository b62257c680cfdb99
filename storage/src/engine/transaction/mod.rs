//! Transactions: any reads and writes as one atomic step, and one frame.
//!
//! A transaction locks the stripe of each key that it uses, and holds the locks to its end, so a hot key cannot starve it. Its
//! writes stay in an overlay until the commit; an abort drops the overlay, and there is nothing to undo.
//!
//! A transaction never waits for a stripe below one it holds, so cannot deadlock. If such a stripe is taken, the work runs to its
//! end without effect, and again with the stripes that it has asked for locked in order; the third time with all of them.
//!
//! | file | holds |
//! |---|---|
//! | `locks` | the stripes that a transaction holds |
//! | `overlay` | the state of its keys |
//! | `editor` | changes of a collection |
//! | `strings` | reads and changes of parts of a string |
//! | `rename` | a value under another key |
//! | `flush` | emptying namespaces |
//! | `moves` | elements that leave a list for another key |
//! | `cold` | values that are in the tier |
//! | `listing` | reads of many keys |
//! | `commit` | room, the frame, and applying it |
//! | `scratch` | buffers that are used again |
//! | `watch` | watching keys between transactions |

mod cold;
mod commit;
mod editor;
mod flush;
mod listing;
mod locks;
mod moves;
mod overlay;
mod rename;
mod scratch;
mod strings;
mod watch;

use std::{cell::OnceCell, fmt, panic::resume_unwind};

use self::{
    commit::Retry,
    locks::{Locks, Wanted},
    overlay::{KeyState, Overlay, Written},
};
pub use self::{
    editor::Editor,
    watch::{Waiter, Watch},
};
use crate::{
    clock::{Moment, UnixMillis},
    engine::{
        core::{Core, Engine},
        maintenance::eviction::{ROOM_ATTEMPTS, outrun},
        ops::{
            ack::{AckBarrier, elsewhere},
            apply::OP_OVERHEAD_MAX,
            prepare::Prepared,
            resolve::{Current, Times},
        },
        value::{Entry, Expiry, Write},
    },
    error::{Error, ErrorKind, Result},
    format::{collection::DataType, op::Key},
    index::blob::Blob,
    lsn::Lsn,
    sync::catch_panic,
};

/// Why a transaction has written nothing.
#[derive(Debug)]
pub enum Aborted<E> {
    /// The transaction's work returned this error.
    Work(E),
    /// There is no room for this many bytes at the moment: wait with [`Engine::ready`], and repeat it.
    NoRoom(usize),
    /// As [`Engine::put`]; also `TooLarge` if it writes more than four times the longest value or its keys
    /// take more than 256 MiB.
    Refused(Error),
}

/// An open transaction. Deadlines are of the [engine's time](Engine::now).
///
/// Writes return no error: the first one that breaks a limit aborts the whole transaction at its end.
pub struct Transaction<'e> {
    core: &'e Core,
    locks: Locks<'e>,
    overlay: Overlay,
    /// Namespaces to be emptied first; `None` means all.
    flushes: Vec<Option<u16>>,
    now: OnceCell<UnixMillis>,
    moment: OnceCell<Moment>,
    /// What the transaction's reads depend on.
    barrier: AckBarrier,
    is_elsewhere: bool,
    may_split: bool,
    only_moves: bool,
    consumes: bool,
    imports: bool,
    /// The cold entries that the work has needed and not yet taken. `None` until it needs one.
    cold: Option<Vec<Entry>>,
    quota: Quota,
}

impl fmt::Debug for Transaction<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Transaction").field("keys", &self.overlay.states.len()).finish_non_exhaustive()
    }
}

/// What a transaction may still write.
#[derive(Debug)]
struct Quota {
    bytes: usize,
    bytes_max: usize,
    element_len_max: usize,
    refusal: Option<Error>,
}

impl Quota {
    /// Whether a write of this many bytes may go on.
    fn take(&mut self, bytes: usize) -> bool {
        self.bytes += bytes;
        if self.bytes > self.bytes_max && self.refusal.is_none() {
            let what = format!(
                "the transaction writes too much for this max-value-size, bytes={} max={}",
                self.bytes, self.bytes_max
            );
            self.refusal = Some(Error::new(ErrorKind::TooLarge, what));
        }
        self.refusal.is_none()
    }

    /// As [`take`](Self::take), for a write that replaces one of `taken` bytes.
    fn retake(&mut self, taken: &mut usize, bytes: usize) -> bool {
        self.bytes -= std::mem::replace(taken, bytes);
        self.take(bytes)
    }

    /// Notes the error of a write.
    fn check<T>(&mut self, result: Result<T>) -> Option<T> {
        result.map_err(|error| _ = self.refusal.get_or_insert(error)).ok()
    }
}

impl Engine {
    /// Runs `work` as one transaction: its reads see one moment, and after a crash all of its writes are there or none. Adds to
    /// `barrier` what an answer must wait for, also after an error.
    ///
    /// `work` may run several times, so it must change nothing else. It holds locks: it must not wait, and must not call the engine
    /// once it has used a key. If it panics, nothing is written and the engine goes on. With a tier, this call blocks while it
    /// loads cold values, unless the work [takes them](Transaction::take_cold).
    ///
    /// ```
    /// use emberkeep_storage::{AckBarrier, Components, DataType, Engine, Error, Settings};
    ///
    /// let dir = tempfile::tempdir()?;
    /// let engine = Engine::open(Settings::new(dir.path().join("data")), Components::os()?)?;
    ///
    /// let mut barrier = AckBarrier::default();
    /// let len = engine.transact(&mut barrier, |tx| {
    ///     let mut jobs = tx.edit("jobs".into(), DataType::List)?;
    ///     jobs.splice(0, 0, [&b"send mail"[..]]);
    ///     Ok::<_, Error>(jobs.view().len())
    /// });
    /// engine.wait_for(barrier).wait()?;
    /// assert_eq!(len.unwrap(), 1);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// [`Aborted`]: nothing was written.
    #[inline]
    pub fn transact<T, E>(
        &self,
        barrier: &mut AckBarrier,
        work: impl FnMut(&mut Transaction<'_>) -> Result<T, E>,
    ) -> Result<T, Aborted<E>> {
        self.core.transact(barrier, work)
    }
}

impl Core {
    #[inline]
    pub(crate) fn transact<T, E>(
        &self,
        barrier: &mut AckBarrier,
        mut work: impl FnMut(&mut Transaction<'_>) -> Result<T, E>,
    ) -> Result<T, Aborted<E>> {
        let (mut wanted, mut attempts, mut pins) = (Wanted::default(), 0, None);
        loop {
            let mut tx = Transaction::begin(self, &wanted);
            let done = match catch_panic(|| work(&mut tx)) {
                Ok(done) => done,
                Err(panic) => {
                    // Releases the locks before unwinding, which would poison the stripes.
                    drop(tx);
                    resume_unwind(panic)
                }
            };
            if tx.locks.is_unused() {
                // A write with an invalid key is refused before it locks anything.
                return tx
                    .quota
                    .refusal
                    .map_or(done.map_err(Aborted::Work), |error| Err(Aborted::Refused(error)));
            }
            if tx.locks.has_missed() {
                wanted = tx.locks.wanted();
                continue;
            }
            if let Some(cold) = tx.cold.take() {
                drop(tx);
                if cold.is_empty() {
                    return Err(done.err().map_or_else(|| Aborted::Refused(Error::cold()), Aborted::Work));
                }
                self.pin_all(&mut pins, &cold).map_err(Aborted::Refused)?;
                continue;
            }
            if tx.is_elsewhere {
                return Err(Aborted::Refused(elsewhere()));
            }
            // An error may depend on what was read, too.
            barrier.and(tx.barrier);
            let value = match done {
                Ok(value) => value,
                Err(error) => return Err(tx.quota.refusal.map_or(Aborted::Work(error), Aborted::Refused)),
            };
            match tx.commit() {
                Ok(written) => {
                    barrier.and(written);
                    return Ok(value);
                }
                Err(retry) => {
                    attempts += 1;
                    self.prepare_retry(retry, attempts)?;
                }
            }
        }
    }

    /// Makes room for a transaction, which holds no lock any more.
    #[cold]
    fn prepare_retry<E>(&self, retry: Retry, attempts: usize) -> Result<(), Aborted<E>> {
        let (bytes, room) = match retry {
            Retry::Never(error) => return Err(Aborted::Refused(error)),
            Retry::Log { bytes, .. } | Retry::Memory { bytes, .. } if attempts == ROOM_ATTEMPTS => {
                (bytes, Err(outrun()))
            }
            Retry::Spill { bytes, error } => (bytes, Err(error)),
            Retry::Log { bytes, extra, urgency } => (bytes, self.admit_bytes(bytes, extra, urgency)),
            Retry::Memory { bytes, stripe, need } => (bytes, self.evict_elsewhere(stripe, need)),
        };
        room.map_err(|error| match error.kind() {
            ErrorKind::Overloaded => Aborted::NoRoom(bytes),
            _ => Aborted::Refused(error),
        })
    }
}

impl<'e> Transaction<'e> {
    #[inline]
    fn begin(core: &'e Core, wanted: &Wanted) -> Self {
        let (element_len_max, bytes_max) = (core.max_value_bytes(), core.max_transaction_bytes());
        Transaction {
            core,
            locks: Locks::new(core, wanted),
            overlay: Overlay::default(),
            flushes: Vec::new(),
            now: OnceCell::new(),
            moment: OnceCell::new(),
            barrier: AckBarrier::default(),
            is_elsewhere: false,
            may_split: false,
            only_moves: false,
            consumes: false,
            imports: false,
            cold: None,
            quota: Quota { bytes: 0, bytes_max, element_len_max, refusal: None },
        }
    }

    /// The time of the transaction, which is read from the clock once.
    #[inline]
    pub fn now(&self) -> UnixMillis {
        *self.now.get_or_init(|| self.core.timeline.now())
    }

    /// The time of the transaction by both clocks. The first call takes three more clock readings.
    pub fn moment(&self) -> Moment {
        *self.moment.get_or_init(|| self.core.timeline.moment().at(self.now()))
    }

    /// Declares, before any key is used, that the transaction repeats the writes of another server, which alone decides what has
    /// expired. The transaction then sees expired keys and fields, and stores deadlines as they are. Locks all keys.
    pub fn import(&mut self) {
        self.imports = true;
        self.locks.take_all();
    }

    /// Whether [`import`](Self::import) was called.
    pub fn is_import(&self) -> bool {
        self.imports
    }

    /// The latest deadline that counts as passed in this transaction.
    #[inline]
    pub fn expired_until(&self) -> UnixMillis {
        if self.imports { UnixMillis(0) } else { self.now() }
    }

    fn times(&self) -> Times {
        if self.imports {
            Times { now: self.expired_until(), default_ttl: None, max_age: None }
        } else {
            self.core.times(self.now())
        }
    }

    /// Whether the transaction holds no lock, so that the engine may be called.
    pub fn is_unused(&self) -> bool {
        self.locks.is_unused()
    }

    /// Whether the transaction will write nothing, whatever its work still does: it has broken a limit, or must run again. Its
    /// reads may be wrong from then on, so long work should end.
    pub fn is_doomed(&self) -> bool {
        self.cold.is_some() || self.has_failed()
    }

    fn has_failed(&self) -> bool {
        self.locks.has_missed() || self.is_elsewhere || self.quota.refusal.is_some()
    }

    /// Declares that the transaction writes only what it removes elsewhere. A full cache or disk then admits it like a delete.
    pub fn only_moves(&mut self) {
        self.only_moves = true;
    }

    /// Declares that the transaction takes work from a queue. It may then use the reserves of a full cache and of a full disk.
    pub fn consumes(&mut self) {
        self.consumes = true;
    }

    /// The memory that the transaction should take at most, if it is a consumer and has the choice.
    pub fn consumer_share(&self) -> u64 {
        self.core.index.budget().consumer_share()
    }

    /// About how many bytes the transaction may still write.
    pub fn room(&self) -> usize {
        self.quota.bytes_max.saturating_sub(self.quota.bytes)
    }

    /// The entry of a key, with the writes of this transaction. They do not change its version. Counts as an access.
    pub fn get(&mut self, key: Key<'_>) -> Option<Entry> {
        let place = self.place(key);
        self.count_access(key, place);
        self.require_value(place);
        self.entry(place)
    }

    fn count_access(&mut self, key: Key<'_>, place: usize) {
        // The work runs again. Until then a key whose stripe is busy only seems absent.
        if self.locks.has_missed() {
            return;
        }
        let state = &self.overlay.states[place];
        self.core.count_read(key, state.value.is_some());
        // Only an entry that was found proves that its stripe is locked.
        self.core.sample_read(state.hash, || {
            state.before.and_then(|before| self.locks.stripe(state.stripe).sampled(before.slot))
        });
        if let Some(before) = &state.before {
            self.locks.stripe(state.stripe).hit(before.slot);
        }
    }

    /// The entry of a key, with the writes of this transaction. Does not count as an access.
    pub fn peek(&mut self, key: Key<'_>) -> Option<Entry> {
        let place = self.place(key);
        self.require_value(place);
        self.entry(place)
    }

    /// As [`get`](Self::get) if it `counts`, or else as [`peek`](Self::peek), for work that needs no value. The entry may be
    /// [cold](Entry::is_cold).
    pub fn metadata(&mut self, key: Key<'_>, counts: bool) -> Option<Entry> {
        let place = self.place(key);
        if counts {
            self.count_access(key, place);
        }
        self.entry(place)
    }

    fn entry(&mut self, place: usize) -> Option<Entry> {
        let state = &mut self.overlay.states[place];
        let (lsn, deadline) = (state.before.as_ref().map_or(Lsn::ZERO, |before| before.lsn), state.deadline);
        state.current().map(|blob| Entry::new(blob.clone(), lsn, deadline))
    }

    /// The deadline of a key; `None` if it is absent. Cheaper than [`peek`](Self::peek) after an edit.
    pub fn deadline(&mut self, key: Key<'_>) -> Option<Option<UnixMillis>> {
        let place = self.place(key);
        let state = &self.overlay.states[place];
        state.value.as_ref().map(|_| state.deadline)
    }

    /// Writes a string, whatever the key held. Ignores the condition and the level.
    pub fn put(&mut self, key: Key<'_>, write: &Write<'_>) {
        if self.quota.refusal.is_none()
            && let Some(blob) = self.quota.check(self.core.prepare(key, write))
        {
            self.replace(key, blob, write.value.len(), write.expiry);
        }
    }

    /// As [`put`](Self::put), with the result of [`Engine::prepare`], so that nothing is compressed under the locks.
    pub fn put_prepared(&mut self, Prepared(blob): &Prepared, expiry: Expiry) {
        if self.quota.refusal.is_none() {
            self.replace(blob.key(), blob.clone(), blob.raw_len(), expiry);
        }
    }

    /// Writes the value of an entry to a key, whatever that held. The log gets the whole value.
    pub fn copy(&mut self, entry: &Entry, key: Key<'_>, expiry: Expiry) {
        let blob = entry.blob();
        if blob.is_cold() {
            self.quota.refusal.get_or_insert_with(Error::cold);
        }
        if self.quota.check(self.core.check_key(key)).is_some() && self.quota.refusal.is_none() {
            self.replace(key, blob.renamed(key), blob.logged_len(), expiry);
        }
    }

    /// `len`: the bytes that the value adds to the frame.
    fn replace(&mut self, key: Key<'_>, blob: Blob, len: usize, expiry: Expiry) {
        let (place, times) = (self.place(key), self.times());
        let state = &mut self.overlay.states[place];
        self.quota.retake(
            &mut state.quota_bytes,
            key.bytes.len() + OP_OVERHEAD_MAX + blob.content_type().len() + len,
        );
        let deadline = match blob.data_type() {
            None => times.of_put(expiry, state.deadline),
            Some(_) => times.deadline(expiry, state.deadline),
        };
        state.replace(deadline.is_none_or(|at| at > times.now).then_some(blob), deadline);
    }

    /// Deletes a key. Returns whether it existed.
    pub fn delete(&mut self, key: Key<'_>) -> bool {
        let place = self.place(key);
        let state = &mut self.overlay.states[place];
        let existed = state.value.is_some();
        if existed {
            self.quota.retake(&mut state.quota_bytes, key.bytes.len() + DELETE_OVERHEAD);
            state.replace(None, None);
        } else {
            self.core.sample_write(state.hash, None);
        }
        existed
    }

    /// Changes the deadline of a key; one in the past deletes it. Returns whether it existed.
    pub fn touch(&mut self, key: Key<'_>, expiry: Expiry) -> bool {
        let (place, times) = (self.place(key), self.times());
        let state = &mut self.overlay.states[place];
        let deadline = times.deadline(expiry, state.deadline);
        if state.value.is_none() || deadline.is_some_and(|at| at <= times.now) {
            return self.delete(key);
        }
        self.quota.take(key.bytes.len() + OP_OVERHEAD_MAX);
        (state.deadline, state.written) = (deadline, state.written.max(Written::Deadline));
        true
    }

    /// Opens a collection for changes. An absent key is an empty one, and a collection without elements is deleted.
    ///
    /// # Errors
    /// `WrongType`.
    pub fn edit<'t>(&'t mut self, key: Key<'t>, data_type: DataType) -> Result<Editor<'t>> {
        let (place, times) = (self.place(key), self.times());
        if self.overlay.states[place].value.as_ref().is_some_and(|value| value.data_type() != Some(data_type))
        {
            return Err(Error::wrong_type());
        }
        self.require_value(place);
        let state = &mut self.overlay.states[place];
        Ok(Editor { core: self.core, key, data_type, state, quota: &mut self.quota, times })
    }

    /// The index of a key's state. On first use it locks the stripe, and looks the key up.
    fn place(&mut self, key: Key<'_>) -> usize {
        let hash = self.core.index.hash(key);
        if let Some(place) = self.overlay.find(hash, key) {
            return place;
        }
        if self.overlay.bytes() + key.bytes.len() > KEYS_BYTES_MAX {
            let what = || format!("the transaction uses too many keys, keys={}", self.overlay.states.len());
            self.quota.refusal.get_or_insert_with(|| Error::new(ErrorKind::TooLarge, what()));
            return self.overlay.spare();
        }
        let mut state = KeyState::absent(hash, self.core.index.stripe_of(hash));
        let (now, is_flushed) = (self.expired_until(), self.is_flushed(key.namespace));
        if let Some(stripe) = self.locks.take(state.stripe) {
            self.core.index.spill_if_testing(stripe, hash, key);
            let current = Current::of(stripe, hash, key, now);
            match current.rests_on() {
                Lsn::ELSEWHERE => self.is_elsewhere = true,
                lsn => self.barrier.and(self.core.read_barrier(lsn)),
            }
            if !is_flushed {
                state.take(current, stripe);
            }
        }
        self.overlay.add(key, state)
    }
}

/// Bytes of a delete besides its key, and of a step besides its elements.
const DELETE_OVERHEAD: usize = 16;

/// The most memory for the names and states of the keys of one transaction, which is enough for a million.
const KEYS_BYTES_MAX: usize = 256 << 20;
