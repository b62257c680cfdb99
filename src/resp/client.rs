//! A connection, as others see it: `CLIENT LIST` shows it, `CLIENT KILL` ends it.

use std::{
    future::poll_fn,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    task::Poll,
    time::Duration,
};

use futures_util::task::AtomicWaker;
use tokio::sync::Notify;

use super::acl::rules::Permissions;
use crate::{
    node::access::Pass,
    sync::{Mutex, MutexGuard},
};

/// A connection, as others see it.
#[derive(Debug)]
pub(crate) struct Client {
    pub id: u64,
    pub peer: SocketAddr,
    /// The address of this server that it connected to.
    pub local: SocketAddr,
    pub connected: Duration,
    /// Wakes the task of the connection when it is killed, or the port stops.
    waker: AtomicWaker,
    is_killed: AtomicBool,
    is_stopping: AtomicBool,
    /// `CLIENT UNBLOCK` has changed [`About::blocking`].
    pub unblocked: Notify,
    /// It was connected while this node was the primary of a replica set.
    pub expects_primary: AtomicBool,
    /// It has sent a batch of an import.
    pub imports: AtomicBool,
    /// The seconds that were counted while it waited for a request, or [`BUSY`].
    idle: AtomicU64,
    about: Mutex<About>,
}

const BUSY: u64 = u64::MAX;

/// What `CLIENT LIST` shows of a connection.
#[derive(Clone, Debug, Default)]
pub(crate) struct About {
    pub name: String,
    pub lib_name: String,
    pub lib_version: String,
    pub database: u16,
    pub command: &'static str,
    pub last_used: Duration,
    pub channels: usize,
    pub patterns: usize,
    pub shards: usize,
    /// Commands queued by `MULTI`.
    pub queued: Option<usize>,
    pub watched: usize,
    pub blocking: Blocking,
    pub monitors: bool,
    pub is_resp3: bool,
    pub no_touch: bool,
    pub reads_replica: bool,
    /// `None`: it has to log in.
    pub permissions: Option<Arc<Permissions>>,
    pub pass: Option<Pass>,
    /// `CLIENT NO-EVICT`: if unread replies take too much memory, other clients are disconnected first.
    pub no_evict: bool,
}

/// Whether the current command has run before, and found no elements.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Blocking {
    #[default]
    No,
    Waiting,
    /// It runs for the last time. Without an element its reply is nil …
    TimedOut,
    /// … or an error.
    Cancelled,
}

impl About {
    /// The name of its user or API key.
    pub(crate) fn user(&self) -> &str {
        self.permissions.as_ref().map_or("default", |permissions| &permissions.name)
    }

    /// Whether it has subscribed to anything.
    pub(crate) fn listens(&self) -> bool {
        self.channels + self.patterns + self.shards > 0
    }
}

impl Client {
    /// `connected` is the uptime of the server when the client connected.
    pub(crate) fn new(id: u64, peer: SocketAddr, local: SocketAddr, connected: Duration) -> Client {
        let about = About { last_used: connected, command: "NULL", ..About::default() };
        Client {
            id,
            peer,
            local,
            connected,
            waker: AtomicWaker::new(),
            is_killed: AtomicBool::new(false),
            is_stopping: AtomicBool::new(false),
            unblocked: Notify::new(),
            expects_primary: AtomicBool::new(false),
            imports: AtomicBool::new(false),
            idle: AtomicU64::new(0),
            about: Mutex::new(about),
        }
    }

    /// Locks until the guard is dropped, so call it only once per expression.
    pub(crate) fn about(&self) -> MutexGuard<'_, About> {
        self.about.lock()
    }

    /// Its line in `CLIENT LIST`. `now`: the uptime.
    pub(crate) fn line(&self, now: Duration) -> String {
        let about = self.about().clone();
        let letters = [
            (about.monitors, 'O'),
            (about.listens(), 'P'),
            (about.queued.is_some(), 'x'),
            (about.blocking != Blocking::No, 'b'),
            (about.reads_replica, 'r'),
            (about.no_evict, 'e'),
            (about.no_touch, 'T'),
        ];
        let flags: String =
            letters.into_iter().filter_map(|(is_set, letter)| is_set.then_some(letter)).collect();
        format!(
            "id={} addr={} laddr={} name={} age={} idle={} flags={} db={} sub={} psub={} multi={} watch={} \
             cmd={} user={} resp={} lib-name={} lib-ver={}\n",
            self.id,
            self.peer,
            self.local,
            about.name,
            now.saturating_sub(self.connected).as_secs(),
            now.saturating_sub(about.last_used).as_secs(),
            if flags.is_empty() { "N" } else { &flags },
            about.database,
            about.channels,
            about.patterns,
            about.queued.map_or(-1, |queued| queued as i64),
            about.watched,
            about.command,
            about.user(),
            if about.is_resp3 { 3 } else { 2 },
            about.lib_name,
            about.lib_version,
        )
    }

    pub(crate) fn set_idle(&self, is_idle: bool) {
        self.idle.store(if is_idle { 0 } else { BUSY }, Ordering::Relaxed);
    }

    /// Returns the seconds so far; 0 while it is busy.
    pub(crate) fn count_idle_second(&self) -> u64 {
        self.idle
            .try_update(Ordering::Relaxed, Ordering::Relaxed, |seconds| seconds.checked_add(1))
            .map_or(0, |before| before + 1)
    }

    /// Makes the connection end soon.
    pub(crate) fn kill(&self) {
        self.is_killed.store(true, Ordering::Relaxed);
        self.waker.wake();
    }

    /// Makes the running requests of the connection its last ones.
    pub(crate) fn stop(&self) {
        self.is_stopping.store(true, Ordering::Relaxed);
        self.waker.wake();
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.is_stopping.load(Ordering::Relaxed)
    }

    /// Waits for a stop, in the [registered](Self::register) task.
    pub(crate) fn stopping(&self) -> impl Future<Output = ()> {
        poll_fn(|_| if self.is_stopping() { Poll::Ready(()) } else { Poll::Pending })
    }

    /// Lets a kill or a stop wake the current task from now on. That must be the task of the connection.
    pub(crate) async fn register(&self) {
        poll_fn(|cx| {
            self.waker.register(cx.waker());
            Poll::Ready(())
        })
        .await;
    }

    /// Waits for a kill, in the [registered](Self::register) task.
    pub(crate) fn killed(&self) -> impl Future<Output = ()> {
        poll_fn(|_| if self.is_killed() { Poll::Ready(()) } else { Poll::Pending })
    }

    /// Ends the wait of a blocked client in this way. Returns whether it was blocked.
    pub(crate) fn unblock(&self, end: Blocking) -> bool {
        let mut about = self.about();
        let is_blocked = about.blocking == Blocking::Waiting;
        if is_blocked {
            about.blocking = end;
            self.unblocked.notify_one();
        }
        is_blocked
    }

    pub(crate) fn is_killed(&self) -> bool {
        self.is_killed.load(Ordering::Relaxed)
    }
}
