//! The messages of publish and subscribe: their delivery on this node, and the recent ones, which other nodes read.
//!
//! Messages are not logged. A node that has lost its connection continues where it was, as long as the messages are kept; otherwise
//! it disconnects its subscribers.
//!
//! Not here: the connections (`replication::messages`), and subscriptions (`resp::events::hub`).

use std::{
    collections::VecDeque,
    sync::{Arc, OnceLock, Weak},
    time::Duration,
};

use tokio::{sync::watch, time::Instant};

use crate::{node::AckBarrier, sync::Mutex};

/// Messages are kept for this long, up to this many bytes.
const KEPT_FOR: Duration = Duration::from_secs(30);
const KEPT_BYTES_MAX: usize = 32 << 20;
/// The memory of a message besides its channel and its payload.
const OVERHEAD: usize = 160;

/// The subscribers that receive a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Audience {
    /// The subscribers of its channel in the whole cluster.
    Cluster = 1,
    /// The subscribers of its channel in this replica set.
    Set = 2,
    /// The subscribers of its sharded channel, which are in this set.
    Shard = 3,
}

#[derive(Clone, Debug)]
pub(crate) struct Message {
    pub audience: Audience,
    pub channel: Arc<[u8]>,
    pub payload: Arc<[u8]>,
    /// The writes that the message reports or follows. It is not delivered while a crash could undo them.
    pub barrier: AckBarrier,
}

impl Message {
    pub(crate) fn len(&self) -> usize {
        self.channel.len() + self.payload.len() + OVERHEAD
    }
}

/// The subscribers of this node.
pub(crate) trait Subscribers: Send + Sync {
    /// Delivers a message, and returns the number of subscribers that got it.
    fn deliver(&self, message: &Message) -> usize;

    /// Disconnects the subscribers, because messages were missed or cannot arrive.
    fn disconnect(&self, why: &str);
}

/// Whether the messages of other nodes arrive here.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Reception {
    /// This node never reads them, as in a detached copy.
    #[default]
    Never,
    /// No subscriber has asked for them so far.
    Off,
    /// The first subscriber has come, and waits.
    Connecting,
    On,
    /// This node does not reach its primary.
    CutOff,
}

#[derive(Debug, Default)]
pub(crate) struct Messages {
    subscribers: OnceLock<Weak<dyn Subscribers>>,
    recent: Mutex<Recent>,
    /// Changes with each message.
    added: watch::Sender<()>,
    pub reception: watch::Sender<Reception>,
}

#[derive(Debug, Default)]
struct Recent {
    /// The recent messages, each with whether it was published on this node, and when it arrived.
    kept: VecDeque<(Message, bool, Instant)>,
    bytes: usize,
    /// The number of all messages so far.
    end: u64,
    losses: u64,
    /// Other nodes may ask for the messages.
    is_read: bool,
}

/// A long message counts as half of the limit. Otherwise the next one would displace it before the other nodes have read it.
fn charge(message: &Message) -> usize {
    message.len().min(KEPT_BYTES_MAX / 2)
}

impl Recent {
    fn trim(&mut self, now: Instant) {
        while let Some((message, _, at)) = self.kept.front()
            && (now - *at > KEPT_FOR || self.bytes > KEPT_BYTES_MAX)
        {
            self.bytes -= charge(message);
            self.kept.pop_front();
        }
    }
}

impl Messages {
    /// Sets the subscribers, once.
    pub(crate) fn deliver_to(&self, subscribers: Weak<dyn Subscribers>) {
        self.subscribers.get_or_init(|| subscribers);
    }

    /// Sends a message to all subscribers. Returns the number of those on this node. `is_own`: no other node has sent it.
    pub(crate) fn publish(&self, message: Message, is_own: bool) -> usize {
        let count = self
            .subscribers
            .get()
            .and_then(Weak::upgrade)
            .map_or(0, |subscribers| subscribers.deliver(&message));
        let mut recent = self.recent.lock();
        // A message that is not kept counts too, so that a reader notices its loss.
        recent.end += 1;
        if recent.is_read {
            let now = Instant::now();
            recent.bytes += charge(&message);
            recent.kept.push_back((message, is_own, now));
            recent.trim(now);
            drop(recent);
            self.added.send_replace(());
        }
        count
    }

    /// How often messages were [missed](Self::missed).
    pub(crate) fn losses(&self) -> u64 {
        self.recent.lock().losses
    }

    /// Disconnects the subscribers of this node, and those of its replicas.
    pub(crate) fn missed(&self, why: &str) {
        self.recent.lock().losses += 1;
        self.subscribers
            .get()
            .and_then(Weak::upgrade)
            .into_iter()
            .for_each(|subscribers| subscribers.disconnect(why));
    }

    /// Keeps the messages from now on.
    pub(crate) fn keep(&self) {
        self.recent.lock().is_read = true;
    }

    /// Drops the messages that are too old.
    pub(crate) fn trim(&self) {
        self.recent.lock().trim(Instant::now());
    }

    /// The number of the next message.
    pub(crate) fn end(&self) -> u64 {
        self.recent.lock().end
    }

    pub(crate) fn changes(&self) -> watch::Receiver<()> {
        self.added.subscribe()
    }

    /// Up to `count` messages from this number on, each with whether it was published here. `None` if they are no longer kept.
    pub(crate) fn read(&self, from: u64, count: usize) -> Option<Vec<(Message, bool)>> {
        let recent = self.recent.lock();
        let start = recent.kept.len().checked_sub(usize::try_from(recent.end.checked_sub(from)?).ok()?)?;
        Some(
            recent
                .kept
                .range(start..)
                .take(count)
                .map(|(message, is_own, _)| (message.clone(), *is_own))
                .collect(),
        )
    }

    /// Notes that a thread will read the other nodes on request.
    pub(crate) fn connect(&self) {
        self.reception.send_replace(Reception::Off);
    }

    /// Asks for the messages of the other nodes, from now on.
    pub(crate) fn receive(&self) {
        self.reception.send_if_modified(|reception| {
            let is_first = *reception == Reception::Off;
            *reception = if is_first { Reception::Connecting } else { *reception };
            is_first
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_above_the_limit_is_not_displaced_by_the_next_short_one() {
        let messages = Messages::default();
        messages.keep();
        for len in [KEPT_BYTES_MAX + 1, 1] {
            let (payload, barrier) = (vec![0; len].into(), AckBarrier::default());
            messages.publish(Message { audience: Audience::Set, channel: [].into(), payload, barrier }, true);
        }
        assert_eq!(messages.recent.lock().kept.len(), 2);
    }

    #[test]
    fn a_reader_continues_until_its_next_message_is_dropped() {
        let (messages, payload) = (Messages::default(), Arc::<[u8]>::from(vec![0; KEPT_BYTES_MAX / 3]));
        let message =
            Message { audience: Audience::Set, channel: [].into(), payload, barrier: AckBarrier::default() };
        messages.keep();
        let counts = || [0, 1, 3, 4].map(|from| messages.read(from, 9).map(|read| read.len()));
        (0..2).for_each(|_| _ = messages.publish(message.clone(), true));
        assert_eq!(counts(), [Some(2), Some(1), None, None]);
        messages.publish(message, true);
        assert_eq!(counts(), [None, Some(2), Some(0), None]);

        let unread = Messages::default();
        unread.publish(messages.read(2, 1).unwrap().remove(0).0, true);
        unread.keep();
        assert!(unread.read(0, 9).is_none());
    }
}
