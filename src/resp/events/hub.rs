//! Publish and subscribe: a message goes to the inboxes of its subscribers.
//!
//! Messages are neither stored nor logged: only current subscribers receive them. If a client reads too slowly and its inbox
//! reaches the limit, its connection is closed.

use std::{
    collections::HashMap,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
};

use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use crate::{
    glob,
    node::{
        AckBarrier,
        access::Grant,
        messages::{Audience, Message, Subscribers as Deliver},
    },
    resp::{
        client::Client,
        events::{channels::may_hear, sentinel::is_of_sentinel},
    },
    sync::Mutex,
};

/// The channel on which a client of RESP2 gets invalidations.
pub(crate) const INVALIDATE: &[u8] = b"__redis__:invalidate";

/// A message to a client that answers no request.
#[derive(Clone, Debug)]
pub(crate) enum Push {
    /// A message on a channel. `pattern`: the subscription that matched, unless it was the channel itself.
    Message { pattern: Option<Arc<[u8]>>, message: Message },
    /// A key that the client may have cached has changed; `None`: any key.
    Invalidate(Option<Arc<[u8]>>),
    /// The client with this id, which got the invalidations, is gone.
    RedirectBroken(u64),
    /// A command of any client, as `MONITOR` shows it.
    Command(Arc<str>),
}

impl Push {
    /// The writes that must be safe before it is sent.
    pub(crate) fn barrier(&self) -> AckBarrier {
        if let Push::Message { message, .. } = self { message.barrier } else { AckBarrier::default() }
    }

    fn len(&self) -> usize {
        match self {
            Push::Message { pattern, message } => {
                pattern.as_ref().map_or(0, |pattern| pattern.len()) + message.len()
            }
            Push::Invalidate(key) => key.as_ref().map_or(0, |key| key.len()) + size_of::<Push>(),
            Push::RedirectBroken(_) => size_of::<Push>(),
            Push::Command(text) => text.len(),
        }
    }
}

/// The receiving end of the messages for a connection.
#[derive(Debug)]
pub(crate) struct Inbox {
    receiver: UnboundedReceiver<Push>,
    waiting: Arc<AtomicUsize>,
    bytes_max: usize,
}

/// The part of a mailbox that a message takes. One long message does not make a subscriber slow, so it takes half at most.
fn charge(push: &Push, bytes_max: usize) -> usize {
    push.len().min(bytes_max.div_ceil(2))
}

impl Inbox {
    pub(crate) async fn next(&mut self) -> Option<Push> {
        let push = self.receiver.recv().await?;
        self.waiting.fetch_sub(charge(&push, self.bytes_max), Ordering::Relaxed);
        Some(push)
    }

    /// The next message, if it has already arrived.
    pub(crate) fn try_next(&mut self) -> Option<Push> {
        let push = self.receiver.try_recv().ok()?;
        self.waiting.fetch_sub(charge(&push, self.bytes_max), Ordering::Relaxed);
        Some(push)
    }
}

/// The sending end of an inbox.
#[derive(Clone, Debug)]
pub(crate) struct Mailbox {
    sender: UnboundedSender<Push>,
    waiting: Arc<AtomicUsize>,
    bytes_max: usize,
    client: Arc<Client>,
    /// A subscription with this mailbox gets only the channels of this key.
    only: Option<Arc<Grant>>,
}

impl Mailbox {
    /// Both ends for a connection. It is closed if more than `bytes_max` bytes wait.
    pub(crate) fn new(client: Arc<Client>, bytes_max: usize) -> (Mailbox, Inbox) {
        let (sender, receiver) = unbounded_channel();
        let waiting = Arc::new(AtomicUsize::new(0));
        (
            Mailbox { sender, waiting: waiting.clone(), bytes_max, client, only: None },
            Inbox { receiver, waiting, bytes_max },
        )
    }

    /// This mailbox for one subscription, which gets only the channels that a key allows.
    pub(crate) fn limited_to(&self, only: Option<Arc<Grant>>) -> Mailbox {
        Mailbox { only, ..self.clone() }
    }

    pub(crate) fn send(&self, push: Push) {
        let len = charge(&push, self.bytes_max);
        if self.waiting.fetch_add(len, Ordering::Relaxed) + len > self.bytes_max {
            if !self.client.is_killed() {
                tracing::warn!(peer = %self.client.peer, max = self.bytes_max, "a subscriber is disconnected: it reads too slowly");
            }
            return self.client.kill();
        }
        if self.sender.send(push).is_err() {
            // The connection has ended, and is about to remove its subscriptions.
            self.client.kill();
        }
    }
}

/// The subscriptions of all clients.
#[derive(Debug, Default)]
pub(crate) struct Hub {
    state: Mutex<State>,
    monitors: AtomicUsize,
    /// Only this node publishes on the channels of Sentinel.
    guards_sentinel: AtomicBool,
}

type Subscribers = HashMap<u64, Mailbox>;

#[derive(Debug, Default)]
struct State {
    channels: HashMap<Arc<[u8]>, Subscribers>,
    patterns: HashMap<Arc<[u8]>, Subscribers>,
    shards: HashMap<Arc<[u8]>, Subscribers>,
    monitors: Subscribers,
}

/// A channel by its name, all that match a pattern, or a sharded channel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Channel,
    Pattern,
    Shard,
}

impl Kind {
    pub(crate) const ALL: [Kind; 3] = [Kind::Channel, Kind::Pattern, Kind::Shard];
}

impl State {
    /// The subscribers of a channel, with the pattern that has matched.
    fn matching<'s>(
        &'s self,
        audience: Audience,
        channel: &'s [u8],
    ) -> impl Iterator<Item = (Option<&'s Arc<[u8]>>, &'s Mailbox)> {
        let is_shard = audience == Audience::Shard;
        let named = if is_shard { &self.shards } else { &self.channels }
            .get(channel)
            .map(|subscribers| (None, subscribers));
        let matching =
            self.patterns.iter().filter(move |(pattern, _)| !is_shard && glob::matches(pattern, channel));
        let all =
            named.into_iter().chain(matching.map(|(pattern, subscribers)| (Some(pattern), subscribers)));
        all.flat_map(|(pattern, subscribers)| subscribers.values().map(move |mailbox| (pattern, mailbox)))
            .filter(|(_, mailbox)| mailbox.only.as_ref().is_none_or(|grant| may_hear(grant, channel)))
    }

    fn of(&mut self, kind: Kind) -> &mut HashMap<Arc<[u8]>, Subscribers> {
        match kind {
            Kind::Channel => &mut self.channels,
            Kind::Pattern => &mut self.patterns,
            Kind::Shard => &mut self.shards,
        }
    }
}

impl Hub {
    pub(crate) fn new(guards_sentinel: bool) -> Hub {
        Hub { guards_sentinel: guards_sentinel.into(), ..Hub::default() }
    }

    /// Call this when the node has become a member of a replica set.
    pub(super) fn guard_sentinel(&self) {
        self.guards_sentinel.store(true, Ordering::Relaxed);
    }

    pub(crate) fn subscribe(&self, kind: Kind, name: &[u8], mailbox: Mailbox) {
        let mut state = self.state.lock();
        state.of(kind).entry(name.into()).or_default().insert(mailbox.client.id, mailbox);
    }

    pub(crate) fn unsubscribe(&self, kind: Kind, name: &[u8], client: &Client) {
        let mut state = self.state.lock();
        if let Some(subscribers) = state.of(kind).get_mut(name) {
            subscribers.remove(&client.id);
            if subscribers.is_empty() {
                state.of(kind).remove(name);
            }
        }
    }

    /// Sends every command to this connection from now on.
    pub(crate) fn monitor(&self, mailbox: &Mailbox) {
        let mut state = self.state.lock();
        state.monitors.insert(mailbox.client.id, mailbox.clone());
        self.monitors.store(state.monitors.len(), Ordering::Relaxed);
    }

    pub(crate) fn end_monitor(&self, client: &Client) {
        let mut state = self.state.lock();
        state.monitors.remove(&client.id);
        self.monitors.store(state.monitors.len(), Ordering::Relaxed);
    }

    /// Ends all subscriptions of a client, with a search of every channel. For a connection that ended with a panic.
    pub(crate) fn forget(&self, client: &Client) {
        let mut state = self.state.lock();
        for kind in Kind::ALL {
            state.of(kind).retain(|_, subscribers| {
                subscribers.remove(&client.id);
                !subscribers.is_empty()
            });
        }
        drop(state);
        self.end_monitor(client);
    }

    /// Whether any client uses `MONITOR`.
    pub(crate) fn is_monitored(&self) -> bool {
        self.monitors.load(Ordering::Relaxed) > 0
    }

    pub(crate) fn show(&self, command: &str) {
        let command: Arc<str> = command.into();
        self.state.lock().monitors.values().for_each(|mailbox| mailbox.send(Push::Command(command.clone())));
    }

    /// The number of subscribers that a message would reach on this node.
    pub(crate) fn audience(&self, audience: Audience, channel: &[u8]) -> usize {
        self.state.lock().matching(audience, channel).count()
    }

    /// The channels with subscribers, all or those that match the pattern.
    pub(crate) fn channels(&self, kind: Kind, pattern: Option<&[u8]>) -> Vec<Arc<[u8]>> {
        let matching = |name: &&Arc<[u8]>| pattern.is_none_or(|pattern| glob::matches(pattern, name));
        self.state.lock().of(kind).keys().filter(matching).cloned().collect()
    }

    /// The number of subscribers to a channel by its name.
    pub(crate) fn listeners(&self, kind: Kind, channel: &[u8]) -> usize {
        self.state.lock().of(kind).get(channel).map_or(0, HashMap::len)
    }

    /// The mailbox of a client, if that has subscribed to the channel.
    pub(crate) fn subscriber(&self, channel: &[u8], id: u64) -> Option<Mailbox> {
        self.state.lock().channels.get(channel)?.get(&id).cloned()
    }

    /// Disconnects the clients that have one of the chosen subscriptions.
    pub(crate) fn disconnect_if(&self, why: &str, is_chosen: impl Fn(Kind, &[u8]) -> bool) {
        let mut state = self.state.lock();
        for kind in Kind::ALL {
            let chosen = state.of(kind).iter().filter(|(name, _)| is_chosen(kind, name));
            for Mailbox { client, .. } in chosen.flat_map(|(_, subscribers)| subscribers.values()) {
                if !client.is_killed() {
                    tracing::warn!(peer = %client.peer, "a subscriber is disconnected: {why}");
                    client.kill();
                }
            }
        }
    }

    /// The numbers of channels and of patterns with subscribers.
    pub(crate) fn counts(&self) -> (usize, usize) {
        let state = self.state.lock();
        (state.channels.len(), state.patterns.len())
    }

    /// Sends a message to its subscribers, whatever its channel. Returns their number.
    pub(crate) fn announce(&self, message: &Message) -> usize {
        let mut count = 0;
        for (pattern, mailbox) in self.state.lock().matching(message.audience, &message.channel) {
            mailbox.send(Push::Message { pattern: pattern.cloned(), message: message.clone() });
            count += 1;
        }
        count
    }
}

impl Deliver for Hub {
    /// A set of one node, or an earlier release, lets its clients publish on the channels of Sentinel.
    fn deliver(&self, message: &Message) -> usize {
        if self.guards_sentinel.load(Ordering::Relaxed) && is_of_sentinel(&message.channel) {
            0
        } else {
            self.announce(message)
        }
    }

    /// This node makes the messages of Sentinel and the invalidations itself.
    fn disconnect(&self, why: &str) {
        self.disconnect_if(why, |kind, name| {
            kind == Kind::Shard || !is_of_sentinel(name) && name != INVALIDATE
        });
    }
}
