//! Makes a primary store the users of its settings, and the mark of its operator's key, before it serves.
//!
//! They then precede the writes of its clients in the log. Otherwise a member that restarts without these settings, a replica or a
//! restored backup could have a write without its protection. The check is repeated after each change of the configuration, because
//! an election may discard a record that was not committed.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use emberkeep_storage::internal::Role;
use tokio::{sync::Notify, time::timeout};

use super::Access;

/// The interval between two checks if no request is held.
const CHECK_EVERY: Duration = Duration::from_secs(1);
/// The longest wait for the users to be stored, which may need answers of other sets. Health warns if they are not.
const STORE_MAX: Duration = Duration::from_secs(5);
/// Matches no LSN and no leadership.
const NEVER: u64 = u64::MAX;

pub(super) struct Protection {
    /// The settings have something to store, and the task that stores it runs.
    is_on: AtomicBool,
    /// The LSN of the last configuration that lacked nothing.
    checked_at: AtomicU64,
    /// The last leadership in which an attempt failed. It holds no more requests, because a failure must not stop writes.
    failed_in: AtomicU64,
    is_awaited: Notify,
}

impl Default for Protection {
    fn default() -> Protection {
        let (is_on, is_awaited) = Default::default();
        Protection { is_on, checked_at: NEVER.into(), failed_in: NEVER.into(), is_awaited }
    }
}

impl Access {
    /// Begins to hold the requests of a primary whose data lacks its protection. The returned task stores it.
    pub(crate) fn protect_before_serving(self: &Arc<Self>) -> impl Future<Output = ()> + use<> {
        let (access, is_on) =
            (self.clone(), self.rules().operator.is_some() || !self.keys().own.pending.is_empty());
        access.protection.is_on.store(is_on, Relaxed);
        async move {
            if !is_on {
                return;
            }
            loop {
                if access.is_leading() && access.lacks_protection() {
                    access.store_protection().await;
                }
                timeout(CHECK_EVERY, access.protection.is_awaited.notified()).await.ok();
            }
        }
    }

    async fn store_protection(self: &Arc<Self>) {
        let leadership = self.leadership();
        let is_retry = self.protection.failed_in.load(Relaxed) == leadership;
        // A set finishes its recovery before its first lease.
        self.log.wait_for_lease().await;
        if self.lacks_mark()
            && let Err(error) = self.mark_protected()
            && !is_retry
            && self.log.role() == Role::Primary
        {
            tracing::warn!("the data does not record yet that clients need a key: {}", error.detail());
        }
        // `follow_users` retries the users.
        if !is_retry && self.log.role() == Role::Primary && self.lacks_own_users() {
            timeout(STORE_MAX, self.store_own_users()).await.ok();
        }
        if self.log.role() == Role::Primary && self.lacks_protection() {
            self.protection.failed_in.store(leadership, Relaxed);
        }
    }

    #[inline]
    pub(super) fn awaits_protection(&self) -> bool {
        self.protection.is_on.load(Relaxed)
            && self.protection.checked_at.load(Relaxed) != self.storage.engine.config_lsn().0
            && self.is_leading()
            && self.check_protection()
    }

    #[cold]
    fn check_protection(&self) -> bool {
        let at = self.storage.engine.config_lsn();
        if self.protection.failed_in.load(Relaxed) == self.leadership() {
            return false;
        }
        let holds = self.lacks_protection();
        match holds {
            true => self.protection.is_awaited.notify_one(),
            false => self.protection.checked_at.store(at.0, Relaxed),
        }
        holds
    }

    /// Includes an elected member whose engine does not lead yet, because it may by the time that a request writes.
    fn is_leading(&self) -> bool {
        self.log.replication.leader_lease().is_running() || self.log.role() == Role::Primary
    }

    fn leadership(&self) -> u64 {
        self.log.replication.leader_lease().ended()
    }

    fn lacks_protection(&self) -> bool {
        self.lacks_mark() || self.lacks_own_users()
    }

    /// The mark is permanent, so data that a password closes gets none. Without a peer key it would close the log to the other nodes.
    fn lacks_mark(&self) -> bool {
        let document = self.config.cached_document();
        self.rules().operator.is_some()
            && !document.is_protected
            && document.users.default_user().admits_anybody(false)
            && !self.lacks_peer_key()
    }

    /// Only counts users that this node can store. A later set gets the users with its slots, and serves while the first set is down.
    fn lacks_own_users(&self) -> bool {
        self.keys().has_local_users && !self.is_later_set() && !self.topology.is_fenced()
    }
}
