//! Holds requests after a startup, until the node has the revocations that it missed while it was down.
//!
//! A replica gets them from its primary, and the primary of a later set from the first set. Each wait is short, because a node that
//! is cut off still serves.

use std::{
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use emberkeep_storage::internal::Role;
use tokio::time::sleep;

use super::Access;

const HOLD_MAX: Duration = Duration::from_secs(2);
/// The interval between two checks for the first contact if no request is held.
const OWN_POLL: Duration = Duration::from_millis(250);

#[derive(Default)]
pub(super) struct FirstContact {
    is_due: AtomicBool,
    has_asked_first_set: AtomicBool,
    /// The deadline of the wait, for each role.
    replica_until: OnceLock<Duration>,
    primary_until: OnceLock<Duration>,
}

impl Access {
    /// Begins to hold requests. The returned task notices the contact even without requests, so that no later failover waits.
    pub(crate) fn hold_until_first_contact(self: &Arc<Self>) -> impl Future<Output = ()> + use<> {
        let access = self.clone();
        access.first_contact.is_due.store(!access.topology.is_detached(), Ordering::Relaxed);
        async move {
            while access.awaits_first_contact() || access.first_contact.is_due.load(Ordering::Relaxed) {
                sleep(OWN_POLL).await;
            }
        }
    }

    /// Notes that this primary has the decisions of the first set, or could not reach it.
    pub(crate) fn note_first_set_asked(&self) {
        self.first_contact.has_asked_first_set.store(true, Ordering::Relaxed);
    }

    #[inline]
    pub(super) fn awaits_first_contact(&self) -> bool {
        self.first_contact.is_due.load(Ordering::Relaxed) && self.is_holding()
    }

    #[cold]
    fn is_holding(&self) -> bool {
        let FirstContact { is_due, has_asked_first_set, replica_until, primary_until } = &self.first_contact;
        let until = match self.log.role() {
            Role::Replica if self.may_lack_keys() => replica_until,
            Role::Primary if self.is_later_set() && !has_asked_first_set.load(Ordering::Relaxed) => {
                primary_until
            }
            _ => {
                is_due.store(false, Ordering::Relaxed);
                return false;
            }
        };
        self.storage.monotonic() < *until.get_or_init(|| self.storage.monotonic() + HOLD_MAX)
    }
}
