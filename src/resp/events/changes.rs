//! Turns the changes that the engine reports into invalidations, and into the notifications that no command publishes: those of
//! HTTP, gRPC, expiry and eviction. While neither is wanted, the engine reports nothing.

use std::{
    cell::Cell,
    sync::{Arc, Weak},
};

use super::{notifications::Notifications, tracking::Tracking};
use crate::{
    databases::DATABASES,
    node::{AckBarrier, Effect, Node, Observed, Observer, Reason},
    sync::Mutex,
};

thread_local! {
    /// The client whose command this thread runs; 0 for none.
    static CLIENT: Cell<u64> = const { Cell::new(0) };
}

/// Marks the changes of this thread as those of a client, until it is dropped.
#[derive(Debug)]
pub(crate) struct ByClient(());

impl ByClient {
    #[inline]
    pub(crate) fn new(id: u64) -> ByClient {
        CLIENT.set(id);
        ByClient(())
    }
}

impl Drop for ByClient {
    #[inline]
    fn drop(&mut self) {
        CLIENT.set(0);
    }
}

/// The listeners for changes of keys.
#[derive(Debug)]
pub(crate) struct Changes {
    pub notifications: Notifications,
    pub tracking: Tracking,
    node: Weak<Node>,
    is_observing: Mutex<bool>,
}

impl Changes {
    /// `node` is empty for a port that serves no keys: the engine has only one observer.
    pub(crate) fn new(node: Weak<Node>, tracking: Tracking) -> Arc<Changes> {
        Arc::new(Changes {
            notifications: Notifications::default(),
            tracking,
            node,
            is_observing: Mutex::default(),
        })
    }

    /// Starts or stops to observe the engine, after notifications or tracking have changed. Must not be called in a transaction.
    pub(crate) fn adjust(self: &Arc<Self>) {
        let Some(node) = self.node.upgrade() else { return };
        let mut is_observing = self.is_observing.lock();
        let is_wanted = self.notifications.is_on() || self.tracking.is_on();
        if std::mem::replace(&mut *is_observing, is_wanted) != is_wanted {
            let changes = self.clone();
            let observer: Observer = Arc::new(move |change| changes.observe(change));
            node.observe(is_wanted.then_some(&observer));
        }
    }

    fn observe(&self, Observed { key, effect, lsn, is_own, .. }: Observed<'_>) {
        let Some(key) = key.filter(|_| effect != Effect::Flush) else {
            return self.tracking.invalidate_all(Some(lsn));
        };
        if key.namespace >= DATABASES {
            return;
        }
        let has_reason = matches!(effect, Effect::Remove(Some(_)));
        let client = if has_reason { 0 } else { CLIENT.get() };
        self.tracking.invalidate(key, client);
        let Some(node) = (is_own && self.notifications.is_on()).then(|| self.node.upgrade()).flatten() else {
            return;
        };
        let barrier = AckBarrier::new(lsn, node.storage().commit_level());
        let publish = |name| self.notifications.publish(&node.messages, name, key, barrier);
        if matches!(effect, Effect::Put { is_new: true, .. }) {
            publish("new");
        }
        let names: &[_] = match effect {
            _ if client != 0 => &[],
            Effect::Put { is_string: true, expires: true, .. } => &["set", "expire"],
            Effect::Put { is_string: true, .. } => &["set"],
            // Outside of commands, only expiry removes fields.
            Effect::Edit { removes: true } => &["hexpired"],
            Effect::Put { .. } | Effect::Edit { .. } => &["restore"],
            Effect::Touch { expires: true } => &["expire"],
            Effect::Touch { expires: false } => &["persist"],
            Effect::Remove(None) => &["del"],
            Effect::Remove(Some(Reason::Expired)) => &["expired"],
            Effect::Remove(Some(Reason::Evicted(_))) => &["evicted"],
            _ => &[],
        };
        names.iter().copied().for_each(publish);
    }
}
