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

use tokio::time::sleep;

use crate::{
    node::{Node, Role},
    placement::FIRST,
};

const HOLD_MAX: Duration = Duration::from_secs(2);
/// The intervals at which a held request, and the node itself, look for the contact.
const HELD_POLL: Duration = Duration::from_millis(10);
const OWN_POLL: Duration = Duration::from_millis(250);

#[derive(Default)]
pub(super) struct FirstContact {
    is_due: AtomicBool,
    has_asked_first_set: AtomicBool,
    /// The ends of the waits in each role.
    replica_until: OnceLock<Duration>,
    primary_until: OnceLock<Duration>,
}

impl Node {
    /// Begins to hold requests. The returned task notices the contact even without requests, so that no later failover waits.
    pub(crate) fn hold_until_first_contact(self: &Arc<Self>) -> impl Future<Output = ()> + use<> {
        let node = self.clone();
        node.access.first_contact.is_due.store(!node.is_detached(), Ordering::Relaxed);
        async move {
            while node.awaits_first_contact() || node.access.first_contact.is_due.load(Ordering::Relaxed) {
                sleep(OWN_POLL).await;
            }
        }
    }

    /// Notes that this primary has the decisions of the first set, or could not reach it.
    pub(crate) fn note_first_set_asked(&self) {
        self.access.first_contact.has_asked_first_set.store(true, Ordering::Relaxed);
    }

    #[inline]
    pub(crate) fn awaits_first_contact(&self) -> bool {
        self.access.first_contact.is_due.load(Ordering::Relaxed) && self.is_holding()
    }

    #[cold]
    fn is_holding(&self) -> bool {
        let FirstContact { is_due, has_asked_first_set, replica_until, primary_until } =
            &self.access.first_contact;
        let is_later_set =
            || self.placement().is_some_and(|placement| placement.own != FIRST && !placement.is_awaited());
        let until = match self.role() {
            Role::Replica if self.may_lack_keys() => replica_until,
            Role::Primary if is_later_set() && !has_asked_first_set.load(Ordering::Relaxed) => primary_until,
            _ => {
                is_due.store(false, Ordering::Relaxed);
                return false;
            }
        };
        self.monotonic() < *until.get_or_init(|| self.monotonic() + HOLD_MAX)
    }

    pub(crate) async fn await_first_contact(&self) {
        while self.awaits_first_contact() {
            sleep(HELD_POLL).await;
        }
    }
}
