//! A client that waits for elements, in `BLPOP` or another blocking command.
//!
//! The request stays at the front of the connection's input, and runs again whenever it may succeed or has to fail. Meanwhile the
//! connection is read, so a client that has gone takes no element.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use tokio::{
    sync::Notify,
    time::{Instant, sleep_until},
};

use crate::{
    node::{Key, Lsn, Role, transaction::Waiter},
    resp::{
        client::{Blocking, Client},
        fail::Block,
        session::Session,
        shared::Shared,
        wire::request::Args,
    },
};

/// A blocked client learns within this time that the role, the slots or the API keys of the node have changed.
const CHECK_EVERY: Duration = Duration::from_millis(250);

#[derive(Debug)]
pub(super) struct Blocked {
    waiter: Waiter,
    deadline: Option<Instant>,
    is_polled: bool,
    /// The role of the node, and the LSN of its configuration, when the command ran last.
    seen: (Role, Lsn),
    client: Arc<Client>,
    count: Arc<AtomicU64>,
    /// Dropped after `waiter`.
    turn: Turn,
}

/// When dropped, wakes the writes that wait for blocked clients to go first.
#[derive(Debug)]
struct Turn(Arc<Notify>);

impl Drop for Turn {
    fn drop(&mut self) {
        self.0.notify_waiters();
    }
}

fn standing(shared: &Shared) -> (Role, Lsn) {
    (shared.node.log().role(), shared.node.topology().placement_lsn())
}

impl Blocked {
    /// Joins the queues of the command's keys. The command must run once more: an element may have come meanwhile.
    pub(super) fn new(shared: &Shared, session: &Session, args: Args<'_>, block: &Block) -> Blocked {
        let (client, namespace) = (session.client.clone(), session.namespace);
        client.about().blocking = Blocking::Waiting;
        let keys = args.range(block.keys.start, block.keys.end).iter().map(|bytes| Key { namespace, bytes });
        let waiter = match block.after.is_empty() {
            true => shared.node.waiter(keys, block.data_type),
            false => shared.node.stream_waiter(keys.zip(block.after.iter().copied()), block.group.as_deref()),
        };
        shared.blocked.fetch_add(1, Ordering::Relaxed);
        let deadline = block.timeout.and_then(|timeout| Instant::now().checked_add(timeout));
        Blocked {
            waiter,
            deadline,
            is_polled: block.is_polled,
            seen: standing(shared),
            client,
            count: shared.blocked.clone(),
            turn: Turn(shared.turn_ended.clone()),
        }
    }

    /// Resolves when the command is to run again.
    pub(super) async fn woken(&mut self, shared: &Shared) -> Blocking {
        // Another client may have taken the element that this one was woken for.
        self.turn.0.notify_waiters();
        loop {
            let now = Instant::now();
            if self.deadline.is_some_and(|deadline| deadline <= now) {
                return Blocking::TimedOut;
            }
            if std::mem::replace(&mut self.seen, standing(shared)) != self.seen {
                return Blocking::Waiting;
            }
            tokio::select! {
                () = self.client.unblocked.notified() => return self.client.about().blocking,
                () = self.waiter.woken() => return Blocking::Waiting,
                () = sleep_until(self.deadline.into_iter().fold(now + CHECK_EVERY, Instant::min)) => {}
            }
            if self.is_polled {
                return Blocking::Waiting;
            }
        }
    }
}

impl Drop for Blocked {
    fn drop(&mut self) {
        self.client.about().blocking = Blocking::No;
        self.count.fetch_sub(1, Ordering::Relaxed);
    }
}
