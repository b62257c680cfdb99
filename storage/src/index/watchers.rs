//! The listeners for changes of a key: clients that watch it for a transaction, and clients that wait for its elements.
//!
//! Every change marks all watchers of its key. It wakes only the oldest waiter, which wakes the next one when it leaves.
//! A stream has such a queue for each consumer group. Its other readers take nothing away, so they wake together.

use std::{collections::VecDeque, sync::Arc, task::Waker};

use hashbrown::HashTable;

use crate::{
    clock::UnixMillis,
    format::{collection::DataType, op::Key, stream::StreamId},
    index::{
        blob::Blob,
        hash::{kept, spread},
    },
    sync::{Mutex, MutexGuard},
};

/// The signal of one client, shared by all its keys.
#[derive(Debug, Default)]
pub(crate) struct Signal(Mutex<(bool, Option<Waker>)>);

impl Signal {
    fn lock(&self) -> MutexGuard<'_, (bool, Option<Waker>)> {
        self.0.lock().expect("nothing panics under this lock")
    }

    fn raise(&self) {
        let (_, waker) = std::mem::replace(&mut *self.lock(), (true, None));
        waker.into_iter().for_each(Waker::wake);
    }

    pub(crate) fn is_raised(&self) -> bool {
        self.lock().0
    }

    /// Lowers the signal, and returns whether it was raised. If not, `waker` is woken when it is.
    pub(crate) fn take(&self, waker: &Waker) -> bool {
        std::mem::replace(&mut *self.lock(), (false, Some(waker.clone()))).0
    }
}

/// Which changes of a key raise a signal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Interest {
    /// Every change.
    Changes,
    /// Writes. The key is absent, so removing an expired entry changes nothing.
    Writes,
    /// Writes that leave a collection of this type.
    Elements(DataType),
    /// Writes that leave a stream with an entry behind this id.
    Entries(StreamId),
    /// Writes that leave entries for this consumer group, and the end of the group.
    Group(Box<[u8]>),
}

#[derive(Debug)]
struct Watched {
    hash: u32,
    key: Blob,
    watchers: Signals,
    /// Kept apart from the watchers, so that a push does not visit every idle worker of its queue.
    waiters: Signals,
}

impl Watched {
    /// The waiters that would get an answer from this value; `None`: the key is absent. Of each queue only the oldest.
    fn ready<'a>(&'a self, blob: Option<&'a Blob>) -> impl Iterator<Item = &'a (Interest, Arc<Signal>)> {
        let data_type = blob.and_then(Blob::data_type);
        let stream = blob
            .filter(|_| data_type == Some(DataType::Stream))
            .and_then(|blob| blob.collection(UnixMillis(0))?.stream());
        let (last, mut groups) =
            (stream.and_then(|stream| stream.id_at(stream.len().wrapping_sub(1))), Vec::new());
        let ready = self.waiters.iter().filter(move |(interest, _)| match interest {
            Interest::Elements(DataType::Stream) | Interest::Changes | Interest::Writes => false,
            Interest::Elements(wanted) => data_type == Some(*wanted),
            Interest::Entries(after) => last > Some(*after),
            Interest::Group(name) if groups.contains(&name) => false,
            Interest::Group(name) => {
                groups.push(name);
                stream.and_then(|stream| stream.group(name)).is_none_or(|group| last > Some(group.last_id))
            }
        });
        // The next one is woken when this one leaves.
        ready.take(if stream.is_some() { usize::MAX } else { 1 })
    }

    fn changed(&self, blob: Option<&Blob>) {
        self.ready(blob).for_each(|(_, signal)| signal.raise());
        // These waiters have not said what they wait for in a stream.
        if blob.is_none_or(|blob| matches!(blob.data_type(), None | Some(DataType::Stream))) {
            self.waiters
                .iter()
                .filter(|(interest, _)| *interest == Interest::Elements(DataType::Stream))
                .for_each(|(_, signal)| signal.raise());
        }
    }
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
        let new =
            || Watched { hash, key: Blob::bare(key), watchers: Signals::new(), waiters: Signals::new() };
        let Watched { watchers, waiters, .. } = entry.or_insert_with(new).into_mut();
        if matches!(interest, Interest::Changes | Interest::Writes) { watchers } else { waiters }
            .push_back((interest, signal));
    }

    pub(crate) fn remove(&mut self, hash: u64, key: Key<'_>, signal: &Arc<Signal>) {
        let Ok(mut entry) = self.0.find_entry(spread(kept(hash)), |watched| watched.key.key() == key) else {
            return;
        };
        let Watched { watchers, waiters, .. } = entry.get_mut();
        for signals in [&mut *watchers, &mut *waiters] {
            if let Some(at) = signals.iter().position(|(_, other)| Arc::ptr_eq(other, signal)) {
                signals.remove(at);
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
        watched.changed(Some(blob));
    }

    /// Whether a waiter is about to take elements of this value, or to read them.
    pub(crate) fn is_awaited(&self, hash: u64, blob: &Blob) -> bool {
        self.of(kept(hash), blob.key()).is_some_and(|watched| watched.ready(Some(blob)).next().is_some())
    }

    /// The keys that have waiters.
    pub(crate) fn keys(&self) -> impl Iterator<Item = &Blob> {
        self.0.iter().filter(|watched| !watched.waiters.is_empty()).map(|watched| &watched.key)
    }

    /// Wakes the next of each queue, after a waiter has left.
    pub(crate) fn wake_next(&self, hash: u64, key: Key<'_>, blob: Option<&Blob>) {
        let ready = self.of(kept(hash), key).into_iter().flat_map(|watched| watched.ready(blob));
        ready
            .filter(|(interest, _)| !matches!(interest, Interest::Entries(_)))
            .for_each(|(_, signal)| signal.raise());
    }

    /// The key is removed.
    pub(super) fn removed(&self, hash: u32, key: Key<'_>) {
        let Some(watched) = self.of(hash, key) else { return };
        watched.changed(None);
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
