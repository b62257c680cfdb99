//! Confirms that a node had the current users when a client logged in.
//!
//! A connection outlives its password. But a node that lags accepts a password that is already replaced, and that login must not
//! last. The node cannot tell the two apart by itself: even a fresh heartbeat may have waited in a buffer. So after a login it asks
//! the primary that stores the users for their revision. The login is confirmed once its password was valid at that revision or a
//! later one. Logins share one request, and none waits for the answer.

use std::{
    sync::{Arc, OnceLock, Weak},
    time::Duration,
};

use tokio::{sync::Notify, time::sleep};

use super::{Access, Pass};
use crate::sync::Mutex;

/// The shortest time between two revision requests, and the pause after a failure.
const ASK_EVERY: Duration = Duration::from_millis(50);
const RETRY_AFTER: Duration = Duration::from_millis(500);
/// The removal of a password waits this long, so that the logins just before it are confirmed and stay.
const GRACE: Duration = Duration::from_millis(200);

/// Receives a revision that includes every change which was acknowledged before a login.
pub(super) type Answer = Arc<OnceLock<u64>>;

#[derive(Default)]
pub(super) struct Questions {
    /// The pending revision request, which has not been sent yet.
    next: Mutex<Answer>,
    is_due: Notify,
}

impl Access {
    /// `None` if this node needs no confirmation. Call it before reading the users.
    pub(super) fn ask_for_revision(&self) -> Option<Answer> {
        (!self.stores_users()).then(|| {
            let questions = &self.questions;
            let answer = questions.next.lock().clone();
            questions.is_due.notify_one();
            answer
        })
    }

    /// Sends the revision requests of logins, and retries them while their connections last. Never returns.
    pub(crate) async fn confirm_logins(self: Arc<Self>) {
        let (questions, mut open) = (&self.questions, Vec::<Weak<OnceLock<u64>>>::new());
        loop {
            if open.is_empty() {
                questions.is_due.notified().await;
            }
            open.push(Arc::downgrade(&std::mem::take(&mut *questions.next.lock())));
            open.retain(|answer| answer.strong_count() > 0);
            if open.is_empty() {
                continue;
            }
            let Some(revision) = self.current_revision().await else {
                sleep(RETRY_AFTER).await;
                continue;
            };
            for answer in open.drain(..).filter_map(|answer| answer.upgrade()) {
                answer.get_or_init(|| revision);
            }
            sleep(ASK_EVERY).await;
        }
    }

    async fn current_revision(&self) -> Option<u64> {
        self.way_to_users()?.revision().await.ok()
    }

    /// Pauses before a password is removed. The caller's own login gets longer, because it may be the first on a new link.
    pub(super) async fn let_logins_be_confirmed(&self, by: Option<&Pass>) {
        for _ in 0..10 {
            sleep(GRACE).await;
            if !by.is_some_and(Pass::awaits_answer) {
                return;
            }
        }
    }
}
