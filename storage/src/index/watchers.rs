//! Who wants to know that a key changes: clients that watch it for a transaction, and clients that wait for its elements.
//!
//! Every change marks all watchers of its key. It wakes only the oldest waiter, which wakes the next one when it leaves.
//! Reading a stream takes nothing away from other readers, so all of its waiters wake together.

use std::{
    cell::Cell,
    collections::VecDeque,
    hash::{DefaultHasher, Hash, Hasher},
    sync::Arc,
    task::Waker,
};

use hashbrown::HashTable;

use crate::{
    clock::UnixMillis,
    format::{collection::DataType, op::Key},
    index::{
        blob::Blob,
        hash::{kept, spread},
    },
    sync::{Mutex, MutexGuard},
};

/// The signal of one client, shared by all its keys.
#[derive(Debug, Default)]
pub(crate) struct Signal(Mutex<SignalState>);

#[derive(Debug, Default)]
struct SignalState {
    is_raised: bool,
    /// Its client was woken, and has not looked at its keys yet.
    is_due: bool,
    waker: Option<Waker>,
}

impl Signal {
    fn lock(&self) -> MutexGuard<'_, SignalState> {
        self.0.lock().expect("nothing panics under this lock")
    }

    fn raise(&self) {
        let before =
            std::mem::replace(&mut *self.lock(), SignalState { is_raised: true, is_due: true, waker: None });
        before.waker.into_iter().for_each(Waker::wake);
    }

    pub(crate) fn is_raised(&self) -> bool {
        self.lock().is_raised
    }

    /// Lowers it, and returns whether it was raised. If not, its client waits again, and `waker` is woken when it is raised.
    pub(crate) fn take(&self, waker: &Waker) -> bool {
        let mut state = self.lock();
        let is_due = state.is_raised;
        *state = SignalState { is_raised: false, is_due, waker: Some(waker.clone()) };
        is_due
    }
}

/// Which changes of a key raise a signal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Interest {
    /// All of them.
    Changes,
    /// Writes. The key is absent, so removing an expired entry changes nothing.
    Writes,
    /// Writes that leave a collection of this type.
    Elements(DataType),
}

#[derive(Debug)]
struct Watched {
    hash: u32,
    key: Blob,
    watchers: Signals,
    /// Apart, so that a push does not visit every idle worker of its queue.
    waiters: Signals,
    /// How many of the waiters wait for a stream.
    readers: usize,
    /// The [`news_of`] its stream after the last change.
    news: Cell<Option<u64>>,
}

impl Watched {
    /// Wakes all who wait for a stream, unless nothing has changed for them. `blob`: the new value.
    fn tell_readers(&self, blob: Option<&Blob>) {
        let news = blob.and_then(news_of);
        // A client that waits for a group must learn that its stream is gone. It may have joined after the last change.
        let has_changed = self.news.replace(news) != news || news.is_none();
        let is_reader = |(interest, _): &&(Interest, _)| *interest == Interest::Elements(DataType::Stream);
        if has_changed && self.readers > 0 {
            self.waiters.iter().filter(is_reader).for_each(|(_, signal)| signal.raise());
        }
    }
}

/// A hash of all that readers of a stream wait for. Otherwise each idle consumer that notes its presence would wake all others.
fn news_of(blob: &Blob) -> Option<u64> {
    let (stream, mut hasher) = (blob.collection(UnixMillis(0))?.stream()?, DefaultHasher::new());
    (stream.id_at(stream.len().wrapping_sub(1)), stream.added()).hash(&mut hasher);
    stream.groups().for_each(|group| (group.name, group.last_id).hash(&mut hasher));
    Some(hasher.finish())
}

/// The oldest first.
type Signals = VecDeque<(Interest, Arc<Signal>)>;

/// The watched keys of one stripe. `hash` is the half that an entry keeps.
#[derive(Debug, Default)]
pub(crate) struct Watchers(HashTable<Watched>);

impl Watchers {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn add(&mut self, hash: u64, key: Key<'_>, interest: Interest, signal: Arc<Signal>) {
        let hash = kept(hash);
        let entry =
            self.0.entry(spread(hash), |watched| watched.key.key() == key, |watched| spread(watched.hash));
        let new = || {
            let (watchers, waiters, readers, news) = Default::default();
            Watched { hash, key: Blob::bare(key), watchers, waiters, readers, news }
        };
        let Watched { watchers, waiters, readers, .. } = entry.or_insert_with(new).into_mut();
        *readers += usize::from(interest == Interest::Elements(DataType::Stream));
        if matches!(interest, Interest::Elements(_)) { waiters } else { watchers }
            .push_back((interest, signal));
    }

    pub(crate) fn remove(&mut self, hash: u64, key: Key<'_>, signal: &Arc<Signal>) {
        let Ok(mut entry) = self.0.find_entry(spread(kept(hash)), |watched| watched.key.key() == key) else {
            return;
        };
        let Watched { watchers, waiters, readers, .. } = entry.get_mut();
        for signals in [&mut *watchers, &mut *waiters] {
            if let Some(at) = signals.iter().position(|(_, other)| Arc::ptr_eq(other, signal)) {
                let is_reader = signals
                    .remove(at)
                    .is_some_and(|(interest, _)| interest == Interest::Elements(DataType::Stream));
                *readers -= usize::from(is_reader);
            }
        }
        if watchers.is_empty() && waiters.is_empty() {
            entry.remove();
        }
    }

    fn of(&self, hash: u32, key: Key<'_>) -> Option<&Watched> {
        self.0.find(spread(hash), |watched| watched.key.key() == key)
    }

    /// The key was written, and has this value.
    pub(super) fn written(&self, hash: u32, blob: &Blob) {
        let Some(watched) = self.of(hash, blob.key()) else { return };
        watched.watchers.iter().for_each(|(_, signal)| signal.raise());
        watched.tell_readers(Some(blob));
        self.wake_oldest(hash.into(), blob);
    }

    /// The client that has waited longest for the elements of this value.
    fn oldest(&self, hash: u64, blob: &Blob) -> Option<&Signal> {
        let wanted = Interest::Elements(blob.data_type().filter(|of| *of != DataType::Stream)?);
        let mut waiters = self.of(kept(hash), blob.key())?.waiters.iter();
        waiters.find(|(interest, _)| *interest == wanted).map(|(_, signal)| &**signal)
    }

    /// Whether a client is about to take elements of this value, or to read them.
    pub(crate) fn is_awaited(&self, hash: u64, blob: &Blob) -> bool {
        match blob.data_type() {
            Some(DataType::Stream) => self
                .of(kept(hash), blob.key())
                .is_some_and(|watched| watched.waiters.iter().any(|(_, signal)| signal.lock().is_due)),
            _ => self.oldest(hash, blob).is_some(),
        }
    }

    /// Wakes the [`oldest`](Self::oldest) client.
    pub(crate) fn wake_oldest(&self, hash: u64, blob: &Blob) {
        self.oldest(hash, blob).into_iter().for_each(Signal::raise);
    }

    /// The key is removed.
    pub(super) fn removed(&self, hash: u32, key: Key<'_>) {
        let Some(watched) = self.of(hash, key) else { return };
        watched.tell_readers(None);
        watched
            .watchers
            .iter()
            .filter(|(interest, _)| *interest == Interest::Changes)
            .for_each(|(_, signal)| signal.raise());
    }

    /// All keys are removed.
    pub(super) fn flushed(&self) {
        self.0.iter().for_each(|watched| self.removed(watched.hash, watched.key.key()));
    }
}
