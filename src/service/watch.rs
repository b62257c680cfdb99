//! The change stream: changes of entries as they happen.
//!
//! Each event has the log position after its change. A client that reconnects sends the last one, to this node or another one
//! with the same data, and misses nothing. Only durable changes are sent, and in a replica set only those that a quorum has. The
//! log is the buffer for a slow client.
//!
//! The log also keeps deleted values, which only an admin may read. For other clients, a change from before the connection has its
//! value only if the key still holds it.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::{StreamExt, stream::try_unfold};
use tokio::{sync::OwnedSemaphorePermit, time::Instant};

use super::{
    Service,
    call::{Call, Kind},
    event::{Event, EventKind, Events, PutEvent, Subscription},
    local::{Effect, Pending},
    routing::Target,
};
use crate::{
    error::{Code, Error, Result},
    net::budget::{Budget, Share},
    node::{
        Fsync, Key, Lsn, Node, Reason,
        access::{Pass, Right},
        changes::{Change, ChangePlace, Changes, Watched, What},
    },
    placement::FIRST,
};

/// Interval of the checks for a revoked key and for a shutdown.
const TICK: Duration = Duration::from_secs(1);
/// Maximum time between two events, so that a client notices a broken connection.
const HEARTBEAT: Duration = Duration::from_secs(5);
/// Approximate length of a group of events, and of one event without its key and value, in bytes.
const GROUP_LEN: usize = 64 << 10;
const EVENT_LEN: usize = 150;
/// Maximum number of watching clients.
pub(super) const WATCHES_MAX: usize = 256;

impl Service {
    /// Follows the changes of a replica set, through any node.
    ///
    /// # Errors
    /// As [`Node::changes`] and [`Service::route`]; `Overloaded` if too many clients are watching.
    pub(crate) async fn watch(&self, call: &Call, wanted: &Subscription) -> Result<Events> {
        call.check(Right::Reader, &wanted.prefix)?;
        let local = || async {
            Ok(Pending { reply: self.watch_here(call, wanted).await?, effect: Effect::Read, barrier: None })
        };
        let remote = |hop| self.remote_watch(call, hop, wanted);
        self.execute((call, Kind::Read, Target::Watched(wanted.set)), local, remote).await
    }

    /// Follows the changes of this node, for a request that is inside [`Service::run_local`].
    pub(crate) async fn watch_here(&self, call: &Call, wanted: &Subscription) -> Result<Events> {
        call.check(Right::Reader, &wanted.prefix)?;
        if let Some(set) =
            wanted.set.filter(|set| *set != FIRST && self.node.topology().placement().is_none())
        {
            return Err(Error::invalid(format!("there is no replica set {set}, known=[{FIRST}]")));
        }
        let permit = self.watches.clone().try_acquire_owned().map_err(|_| {
            let what = format!(
                "this node has reached its limit of {WATCHES_MAX} watching clients: use another node"
            );
            Error::new(Code::Overloaded, what)
        })?;
        let watched =
            Watched { prefix: wanted.prefix.clone(), database: call.database, values: wanted.values };
        let changes = self.node.changes(watched, wanted.since).await?;
        let hides_past_values = wanted.hides_past_values || !call.is_admin();
        let feed = Feed {
            changes,
            database: call.database,
            hidden_until: if hides_past_values { self.node.storage().stats().appended } else { Lsn::ZERO },
            node: self.node.clone(),
            budget: self.requests.clone(),
            kinds: wanted.kinds.clone(),
            of_all_sets: wanted.set.is_none(),
            pass: call.pass.clone(),
            pending: VecDeque::new(),
            share: Share::default(),
            position: None,
            sent_at: None,
            _permit: permit,
        };
        let next = |mut feed: Feed| async {
            let events = feed.next().await?;
            // Checks access after the read, because these events may be newer than a revocation.
            feed.node.access().check_log_reader(feed.pass.as_ref()).await?;
            feed.sent_at = Some(Instant::now());
            Ok(Some((events, feed)))
        };
        Ok(try_unfold(feed, next).boxed())
    }
}

/// The events of one client.
struct Feed {
    node: Arc<Node>,
    budget: Arc<Budget>,
    changes: Changes,
    database: u16,
    /// The changes up to this LSN come only with values that are still current.
    hidden_until: Lsn,
    kinds: Vec<EventKind>,
    /// The client has not named a replica set, because there was only one.
    of_all_sets: bool,
    /// Proof of the client's API key, which may be revoked while the client watches.
    pass: Option<Pass>,
    pending: VecDeque<Change>,
    /// The memory of the values in `pending`.
    share: Share,
    /// The last position that was sent.
    position: Option<ChangePlace>,
    sent_at: Option<Instant>,
    _permit: OwnedSemaphorePermit,
}

impl Feed {
    async fn next(&mut self) -> Result<Vec<Event>> {
        let (mut events, mut len) = (Vec::new(), 0);
        loop {
            while len < GROUP_LEN
                && let Some(change) = self.pending.pop_front()
            {
                let is_hidden = change.place.lsn <= self.hidden_until;
                let mut event = event_of(&self.node, change).await?;
                if event.kind.is_some_and(|kind| self.kinds.contains(&kind)) {
                    if is_hidden {
                        drop_past_value(&self.node, self.database, &mut event).await;
                    }
                    let value = event.put.as_ref().and_then(|put| put.value.as_ref());
                    len += EVENT_LEN + event.key.iter().chain(value).map(Bytes::len).sum::<usize>();
                    self.position = event.position;
                    events.push(event);
                }
            }
            if !events.is_empty() {
                return Ok(events);
            }
            // A position is also the first event, so a client that is disconnected before any change can resume from there.
            if self.sent_at.is_none_or(|at| at.elapsed() >= HEARTBEAT) {
                self.position = self.changes.place().or(self.position);
                return Ok(vec![Event { position: self.position, ..Event::default() }]);
            }
            self.check()?;
            let changes = self.changes.next(TICK).await?;
            self.take(changes);
        }
    }

    /// Keeps changes until the client takes them. Their values count as large requests do, and are left out if there is no room.
    fn take(&mut self, mut changes: Vec<Change>) {
        let value_len = |change: &Change| match &change.what {
            What::Put(written) if written.entry.is_some() => written.value_len as u64,
            _ => 0,
        };
        // Each value is in memory once as stored, and once as JSON, which is at worst six times as long.
        let bytes = 7 * changes.iter().map(value_len).sum::<u64>();
        self.share = Share::default();
        if !self.budget.extend(&mut self.share, bytes) {
            for change in &mut changes {
                if let What::Put(written) = &mut change.what {
                    written.entry = None;
                }
            }
        }
        self.pending.extend(changes);
    }

    /// # Errors
    /// `ShuttingDown`; `Behind` on a member that is not ready; `Unauthenticated` if the client's key was revoked.
    fn check(&self) -> Result<()> {
        let node = &self.node;
        if node.storage().settings().fsync == Fsync::Never {
            // Otherwise nothing would be durable before a log file is full.
            node.log().request(node.log().barrier_now());
        }
        if node.monitor().is_closing() {
            return Err(Error::new(
                Code::ShuttingDown,
                "this server is shutting down: continue on another node",
            ));
        }
        // Otherwise the client could not tell a node that hears of no change from a quiet cache.
        if let Some(why) = &node.log().set_view().unready {
            return Err(Error::new(Code::Behind, format!("{why}; continue on another node, or later")));
        }
        let sets = node.topology().placement().map_or(0, |placement| placement.map.sets.len());
        if self.of_all_sets && sets > 1 {
            let what = "another replica set has joined, and reports its changes itself: watch each set with &set=NUMBER";
            return Err(Error::new(Code::Misdirected, what));
        }
        self.pass.iter().try_for_each(|pass| node.access().check_pass(pass))
    }
}

/// Removes the value from an event, unless its key is known to hold it now. Versions cannot show that, because all writes of a
/// transaction share one.
async fn drop_past_value(node: &Node, database: u16, event: &mut Event) {
    let (Some(key), Some(put)) = (&event.key, &mut event.put) else { return };
    let Some(value) = put.value.take() else { return };
    let Ok(Some(entry)) = node.peek_in(Key { namespace: database, bytes: key }).await else { return };
    if entry.value_len() == value.len() && node.value(&entry).await.is_ok_and(|current| *current == *value) {
        put.value = Some(value);
    }
}

async fn event_of(node: &Node, change: Change) -> Result<Event> {
    let mut event = Event { position: Some(change.place), at: change.at.0, ..Event::default() };
    let (kind, key, deadline) = match change.what {
        What::Put(new) => {
            let mut put = PutEvent {
                version: new.version,
                content_type: new.content_type,
                len: new.value_len as u64,
                value: None,
            };
            if let Some(entry) = &new.entry {
                put.value = Some(Bytes::from_owner(node.value(entry).await?));
            }
            event.put = Some(put);
            (EventKind::Put, Some(new.key), new.deadline)
        }
        What::Touch(key, deadline) => (EventKind::Touch, Some(key), deadline),
        What::Delete(key) => (EventKind::Delete, Some(key), None),
        What::Remove(key, Reason::Expired) => (EventKind::Expire, Some(key), None),
        What::Remove(key, _) => (EventKind::Evict, Some(key), None),
        What::EvictBefore(lsn) => {
            event.written_before = Some(lsn.0);
            (EventKind::Evict, None, None)
        }
        What::Flush => (EventKind::Flush, None, None),
    };
    Ok(Event { kind: Some(kind), key: key.map(Bytes::from), expires_at: deadline.map(|at| at.0), ..event })
}
