//! Client-side caching: which clients may have cached which keys, and their invalidations.
//!
//! A key is noted before it is read, so no change can fall between the two. As in Redis, databases are not told apart.

use std::{
    collections::HashMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use super::hub::{Hub, INVALIDATE, Mailbox, Push};
use crate::{
    node::{Key, Lsn},
    resp::acl::rules::Permissions,
    sync::Mutex,
};

/// The memory for the keys of all clients. Beyond it an eighth of them is invalidated.
const BYTES_MAX: usize = 128 << 20;
/// The bytes charged for a tracked key, besides its name.
const KEY_OVERHEAD: usize = 112;
/// The bytes charged for each client of a tracked key.
const CLIENT_OVERHEAD: usize = 16;

/// The options of `CLIENT TRACKING`.
#[derive(Clone, Debug, Default)]
pub(crate) struct Mode {
    /// The client that gets the invalidations.
    pub redirect: Option<u64>,
    /// `BCAST`: all keys with one of the prefixes are reported, whether they were read or not.
    pub is_broadcast: bool,
    pub prefixes: Vec<Vec<u8>>,
    /// Whether a read is tracked only after `CLIENT CACHING YES`, or unless it follows `CLIENT CACHING NO`.
    pub opts_in: bool,
    pub opts_out: bool,
    /// `NOLOOP`: the client's own writes are not reported.
    pub no_loop: bool,
}

#[derive(Debug)]
struct Tracker {
    mode: Mode,
    mailbox: Mailbox,
    permissions: Arc<Permissions>,
    is_broken: bool,
}

#[derive(Debug)]
pub(crate) struct Tracking {
    state: Mutex<State>,
    is_on: AtomicBool,
    hub: Arc<Hub>,
}

#[derive(Debug, Default)]
struct State {
    trackers: HashMap<u64, Tracker>,
    /// The ids of the trackers in broadcast mode.
    broadcast: Vec<u64>,
    /// The clients that have read each key since its last change, in the order of their ids.
    keys: HashMap<Arc<[u8]>, Vec<u64>>,
    bytes: usize,
    /// The last flush that was reported.
    flushed_at: Option<Lsn>,
}

fn cost(key: &[u8], readers: usize) -> usize {
    KEY_OVERHEAD + key.len() + readers * CLIENT_OVERHEAD
}

impl Tracker {
    fn send(&mut self, hub: &Hub, key: Option<Arc<[u8]>>) {
        let Some(id) = self.mode.redirect else { return self.mailbox.send(Push::Invalidate(key)) };
        let target = hub.subscriber(INVALIDATE, id);
        match (std::mem::replace(&mut self.is_broken, target.is_none()), target) {
            (_, Some(target)) => target.send(Push::Invalidate(key)),
            (false, None) => self.mailbox.send(Push::RedirectBroken(id)),
            (true, None) => {}
        }
    }
}

impl State {
    /// Sends an invalidation to those of `clients` that still track, except to the writer if it set `NOLOOP`.
    fn tell(&mut self, hub: &Hub, key: &Arc<[u8]>, clients: &[u64], writer: u64) {
        for id in clients {
            if let Some(tracker) =
                self.trackers.get_mut(id).filter(|tracker| !(tracker.mode.no_loop && *id == writer))
            {
                tracker.send(hub, Some(key.clone()));
            }
        }
    }
}

impl Tracking {
    pub(crate) fn new(hub: Arc<Hub>) -> Tracking {
        Tracking { state: Mutex::default(), is_on: AtomicBool::new(false), hub }
    }

    /// Whether any client tracks.
    pub(crate) fn is_on(&self) -> bool {
        self.is_on.load(Ordering::SeqCst)
    }

    /// Begins to track for a client, or changes its mode.
    pub(crate) fn begin(&self, id: u64, mode: Mode, mailbox: Mailbox, permissions: Arc<Permissions>) {
        let mut state = self.state.lock();
        if mode.is_broadcast && !state.broadcast.contains(&id) {
            state.broadcast.push(id);
        }
        state.trackers.insert(id, Tracker { mode, mailbox, permissions, is_broken: false });
        self.is_on.store(true, Ordering::SeqCst);
    }

    /// Stops tracking for a client. Its keys stay until they change, or until the last client stops.
    pub(crate) fn end(&self, id: u64) {
        let mut state = self.state.lock();
        state.trackers.remove(&id);
        state.broadcast.retain(|other| *other != id);
        if state.trackers.is_empty() {
            *state = State::default();
            self.is_on.store(false, Ordering::SeqCst);
        }
    }

    /// Whether the last invalidation for a client failed to find its redirect target.
    pub(crate) fn is_broken(&self, id: u64) -> bool {
        self.state.lock().trackers.get(&id).is_some_and(|tracker| tracker.is_broken)
    }

    /// The numbers of clients and of keys.
    pub(crate) fn counts(&self) -> (usize, usize) {
        let state = self.state.lock();
        (state.trackers.len(), state.keys.len())
    }

    /// Notes keys that a client is about to read.
    pub(crate) fn note(&self, id: u64, keys: &[&[u8]]) {
        let state = &mut *self.state.lock();
        for key in keys {
            // Evicts before the key is added, because an invalidation must not precede its read.
            if state.bytes > BYTES_MAX {
                let count = state.keys.len().div_ceil(8);
                for (key, clients) in Vec::from_iter(state.keys.extract_if(|_, _| true).take(count)) {
                    state.bytes -= cost(&key, clients.len());
                    state.tell(&self.hub, &key, &clients, 0);
                }
            }
            if !state.keys.contains_key(*key) {
                state.bytes += cost(key, 0);
                state.keys.insert((*key).into(), Vec::new());
            }
            let clients = state.keys.get_mut(*key).expect("it was just added");
            if let Err(at) = clients.binary_search(&id) {
                clients.insert(at, id);
                state.bytes += CLIENT_OVERHEAD;
            }
        }
    }

    /// Reports a change of a key. `writer`: the client that has made it, or 0.
    pub(crate) fn invalidate(&self, key: Key<'_>, writer: u64) {
        if !self.is_on() {
            return;
        }
        let state = &mut *self.state.lock();
        if let Some((name, clients)) = state.keys.remove_entry(key.bytes) {
            state.bytes -= cost(&name, clients.len());
            state.tell(&self.hub, &name, &clients, writer);
            // A `NOLOOP` writer stays registered: it got no invalidation, and its transaction may have read the new value.
            if clients.contains(&writer)
                && state.trackers.get(&writer).is_some_and(|tracker| tracker.mode.no_loop)
            {
                state.bytes += cost(&name, 1);
                state.keys.insert(name, vec![writer]);
            }
        }
        let wants = |id: &u64| {
            let Tracker { mode, permissions, .. } = &state.trackers[id];
            mode.prefixes.iter().any(|prefix| key.bytes.starts_with(prefix)) && permissions.may_track(key)
        };
        let clients: Vec<u64> = state.broadcast.iter().copied().filter(wants).collect();
        if !clients.is_empty() {
            state.tell(&self.hub, &key.bytes.into(), &clients, writer);
        }
    }

    /// Tells all clients to drop all keys. `flush` is the LSN of the flush, which the engine reports many times.
    pub(crate) fn invalidate_all(&self, flush: Option<Lsn>) {
        if !self.is_on() {
            return;
        }
        let state = &mut *self.state.lock();
        let is_repeated = std::mem::replace(&mut state.flushed_at, flush) == flush
            && flush.is_some_and(|lsn| lsn > Lsn::ZERO);
        if !is_repeated || !state.keys.is_empty() {
            (state.keys, state.bytes) = Default::default();
            state.trackers.values_mut().for_each(|tracker| tracker.send(&self.hub, None));
        }
    }
}
