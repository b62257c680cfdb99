//! Who wants to know that a key changes: clients that watch it for a transaction, and clients that wait for its elements.
//!
//! Every change marks all watchers of its key. It wakes only the oldest waiter, which wakes the next one when it leaves.

use std::{collections::VecDeque, sync::Arc, task::Waker};

use hashbrown::HashTable;

use crate::{
    format::{collection::DataType, op::Key},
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

    /// Lowers it, and returns whether it was raised. If not, `waker` is woken when it is.
    pub(crate) fn take(&self, waker: &Waker) -> bool {
        std::mem::replace(&mut *self.lock(), (false, Some(waker.clone()))).0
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
        if matches!(interest, Interest::Elements(_)) { waiters } else { watchers }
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

    fn watchers(&self, hash: u32, key: Key<'_>) -> impl Iterator<Item = &(Interest, Arc<Signal>)> {
        self.of(hash, key).into_iter().flat_map(|watched| &watched.watchers)
    }

    /// The key was written, and has this value.
    pub(super) fn written(&self, hash: u32, blob: &Blob) {
        self.watchers(hash, blob.key()).for_each(|(_, signal)| signal.raise());
        self.wake_oldest(hash.into(), blob);
    }

    /// The client that has waited longest for the elements of this value.
    pub(crate) fn oldest(&self, hash: u64, blob: &Blob) -> Option<&Signal> {
        let wanted = Interest::Elements(blob.data_type()?);
        let mut waiters = self.of(kept(hash), blob.key())?.waiters.iter();
        waiters.find(|(interest, _)| *interest == wanted).map(|(_, signal)| &**signal)
    }

    /// Wakes that client.
    pub(crate) fn wake_oldest(&self, hash: u64, blob: &Blob) {
        self.oldest(hash, blob).into_iter().for_each(Signal::raise);
    }

    /// The key is removed.
    pub(super) fn removed(&self, hash: u32, key: Key<'_>) {
        self.watchers(hash, key)
            .filter(|(interest, _)| *interest == Interest::Changes)
            .for_each(|(_, signal)| signal.raise());
    }

    /// All keys are removed.
    pub(super) fn flushed(&self) {
        self.0.iter().for_each(|watched| self.removed(watched.hash, watched.key.key()));
    }
}
