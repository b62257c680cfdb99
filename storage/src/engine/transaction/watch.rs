//! Watching keys between transactions: whether one has changed, or has elements now.

use std::{collections::BTreeMap, future::poll_fn, sync::Arc, task::Poll};

use super::Transaction;
use crate::{
    engine::{
        core::{Core, Engine},
        ops::{ack::AckBarrier, resolve::Current},
    },
    format::{collection::DataType, op::Key, stream::StreamId},
    index::{
        stripe::Stripe,
        watchers::{Interest, Signal},
    },
};

/// Keys that share a signal, each with the version that it had.
#[derive(Debug)]
struct Registration {
    core: Arc<Core>,
    signal: Arc<Signal>,
    keys: BTreeMap<(u16, Vec<u8>), Option<u64>>,
}

impl Registration {
    fn new(core: &Arc<Core>) -> Registration {
        Registration { core: core.clone(), signal: Arc::default(), keys: BTreeMap::new() }
    }

    fn locked<T>(&self, key: Key<'_>, run: impl FnOnce(&mut Stripe, u64, Current) -> T) -> T {
        let (index, now) = (&self.core.index, self.core.timeline.now());
        let hash = index.hash(key);
        let mut stripe = index.lock(index.stripe_of(hash));
        let current = Current::held(&stripe, hash, key, now);
        run(&mut stripe, hash, current)
    }

    /// Registers a key. Returns what the state of the key depends on.
    fn add(&mut self, key: Key<'_>, interest: impl FnOnce(bool) -> Interest) -> AckBarrier {
        let name = (key.namespace, key.bytes.to_vec());
        if self.keys.contains_key(&name) || self.core.check_key(key).is_err() {
            return AckBarrier::default();
        }
        let (version, lsn) = self.locked(key, |stripe, hash, current| {
            stripe.watchers.add(hash, key, interest(current.live().is_some()), self.signal.clone());
            (current.live().map(|live| live.version()), current.rests_on())
        });
        self.keys.insert(name, version);
        self.core.read_barrier(lsn)
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        for (namespace, bytes) in self.keys.keys() {
            let key = Key { namespace: *namespace, bytes };
            self.locked(key, |stripe, hash, current| {
                stripe.watchers.remove(hash, key, &self.signal);
                // This waiter may have been woken for elements that are still there.
                stripe.watchers.wake_next(hash, key, current.live().map(|live| &live.blob));
            });
        }
    }
}

/// Notices any change of some keys, even one that is undone later.
#[derive(Debug)]
pub struct Watch(Registration);

/// A place in the queues of those who wait for the elements of some keys.
#[derive(Debug)]
pub struct Waiter(Registration);

#[doc(hidden)]
impl Engine {
    /// A watch without keys.
    pub fn watch(&self) -> Watch {
        Watch(Registration::new(&self.core))
    }

    /// Joins the queue of each key. Look at the keys after this call: only later writes wake the waiter.
    pub fn waiter<'k>(&self, keys: impl IntoIterator<Item = Key<'k>>, data_type: DataType) -> Waiter {
        self.waiter_for(keys.into_iter().map(|key| (key, Interest::Elements(data_type))))
    }

    /// As [`waiter`](Self::waiter), for the entries of streams behind an id, or else for those that a group has not delivered.
    pub fn stream_waiter<'k>(
        &self,
        keys: impl IntoIterator<Item = (Key<'k>, StreamId)>,
        group: Option<&[u8]>,
    ) -> Waiter {
        // If a key is named twice, the lower id counts.
        let mut keys = Vec::from_iter(keys);
        keys.sort_unstable();
        self.waiter_for(keys.into_iter().map(|(key, after)| {
            (key, group.map_or(Interest::Entries(after), |name| Interest::Group(name.into())))
        }))
    }

    fn waiter_for<'k>(&self, keys: impl Iterator<Item = (Key<'k>, Interest)>) -> Waiter {
        let (mut watched, mut unused) = (Registration::new(&self.core), AckBarrier::default());
        keys.for_each(|(key, interest)| unused.and(watched.add(key, |_| interest)));
        Waiter(watched)
    }

    /// Whether any key [is awaited](Self::is_awaited).
    pub fn is_any_awaited(&self) -> bool {
        let index = &self.core.index;
        (0..index.stripe_count())
            .flat_map(|stripe| Vec::from_iter(index.lock(stripe).watchers.keys().cloned()))
            .any(|named| self.is_awaited(named.key()))
    }

    /// Whether the key has elements for a [`Waiter`]. Another client should let that one go first.
    pub fn is_awaited(&self, key: Key<'_>) -> bool {
        let index = &self.core.index;
        let hash = index.hash(key);
        let stripe = index.lock(index.stripe_of(hash));
        !stripe.watchers.is_empty()
            && Current::of(&stripe, hash, key, self.core.timeline.now())
                .live()
                .is_some_and(|live| stripe.watchers.is_awaited(hash, &live.blob))
    }
}

impl Watch {
    /// Watches a key from now on. Adds to `barrier` what its present state depends on.
    pub fn add(&mut self, key: Key<'_>, barrier: &mut AckBarrier) {
        barrier.and(self.0.add(key, |is_there| if is_there { Interest::Changes } else { Interest::Writes }));
    }

    /// The watched keys.
    pub fn keys(&self) -> impl ExactSizeIterator<Item = Key<'_>> {
        self.0.keys.keys().map(|(namespace, bytes)| Key { namespace: *namespace, bytes })
    }
}

impl Transaction<'_> {
    /// Whether one of the keys was written, removed or flushed, or has expired, since it was added. None can change until the
    /// transaction ends. Call it before any write.
    pub fn has_changed(&mut self, watch: &Watch) -> bool {
        let mut versions = watch.keys().zip(watch.0.keys.values());
        versions.any(|(key, version)| self.metadata(key, false).map(|entry| entry.version()) != *version)
            || watch.0.signal.is_raised()
    }
}

impl Waiter {
    /// Resolves when one of the keys may have elements, and no other waiter is ahead of this one. It keeps its place, so another
    /// call waits for the next write. When it is dropped, the next waiter is woken.
    pub async fn woken(&self) {
        poll_fn(|cx| if self.0.signal.take(cx.waker()) { Poll::Ready(()) } else { Poll::Pending }).await;
    }
}
