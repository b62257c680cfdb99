//! Publish and subscribe: a message goes to the inboxes of its subscribers.
//!
//! Messages are neither stored nor logged: only current subscribers receive them. If a client reads too slowly and its inbox
//! reaches the limit, its connection is closed.

use std::{
    collections::HashMap,
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicUsize, Ordering},
    },
};

use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use crate::resp::{client::Client, glob};

/// A message to a client that answers no request.
#[derive(Clone, Debug)]
pub enum Push {
    /// A message on a channel. `pattern`: the subscription that matched, unless it was the channel itself.
    Message { pattern: Option<Arc<[u8]>>, channel: Arc<[u8]>, payload: Arc<[u8]> },
    /// A command of any client, as `MONITOR` shows it.
    Command(Arc<str>),
}

impl Push {
    fn len(&self) -> usize {
        match self {
            Push::Message { pattern, channel, payload } => {
                pattern.as_ref().map_or(0, |pattern| pattern.len()) + channel.len() + payload.len() + 64
            }
            Push::Command(text) => text.len(),
        }
    }
}

/// The receiving end of the messages for a connection.
#[derive(Debug)]
pub struct Inbox {
    receiver: UnboundedReceiver<Push>,
    waiting: Arc<AtomicUsize>,
}

impl Inbox {
    pub async fn next(&mut self) -> Option<Push> {
        let push = self.receiver.recv().await?;
        self.waiting.fetch_sub(push.len(), Ordering::Relaxed);
        Some(push)
    }

    /// The next message, if it has already arrived.
    pub fn try_next(&mut self) -> Option<Push> {
        let push = self.receiver.try_recv().ok()?;
        self.waiting.fetch_sub(push.len(), Ordering::Relaxed);
        Some(push)
    }
}

/// The sending end of an inbox.
#[derive(Clone, Debug)]
pub struct Mailbox {
    sender: UnboundedSender<Push>,
    waiting: Arc<AtomicUsize>,
    bytes_max: usize,
    client: Arc<Client>,
}

impl Mailbox {
    /// Both ends for a connection. It is closed if more than `bytes_max` bytes wait.
    pub fn new(client: Arc<Client>, bytes_max: usize) -> (Mailbox, Inbox) {
        let (sender, receiver) = unbounded_channel();
        let waiting = Arc::new(AtomicUsize::new(0));
        (Mailbox { sender, waiting: waiting.clone(), bytes_max, client }, Inbox { receiver, waiting })
    }

    fn send(&self, push: Push) {
        let len = push.len();
        if self.waiting.fetch_add(len, Ordering::Relaxed) + len > self.bytes_max {
            self.client.kill();
        }
        if self.sender.send(push).is_err() {
            // The connection has ended, and is about to remove its subscriptions.
            self.client.kill();
        }
    }
}

/// The subscriptions of all clients.
#[derive(Debug, Default)]
pub struct Hub {
    state: Mutex<State>,
    monitors: AtomicUsize,
}

type Subscribers = HashMap<u64, Mailbox>;

#[derive(Debug, Default)]
struct State {
    channels: HashMap<Arc<[u8]>, Subscribers>,
    patterns: HashMap<Arc<[u8]>, Subscribers>,
    monitors: Subscribers,
}

/// A channel by its name, or all that match a pattern.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Channel,
    Pattern,
}

impl State {
    fn of(&mut self, kind: Kind) -> &mut HashMap<Arc<[u8]>, Subscribers> {
        match kind {
            Kind::Channel => &mut self.channels,
            Kind::Pattern => &mut self.patterns,
        }
    }
}

impl Hub {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("nothing panics under this lock")
    }

    pub fn subscribe(&self, kind: Kind, name: &[u8], mailbox: &Mailbox) {
        let mut state = self.lock();
        state.of(kind).entry(name.into()).or_default().insert(mailbox.client.id, mailbox.clone());
    }

    pub fn unsubscribe(&self, kind: Kind, name: &[u8], client: &Client) {
        let mut state = self.lock();
        if let Some(subscribers) = state.of(kind).get_mut(name) {
            subscribers.remove(&client.id);
            if subscribers.is_empty() {
                state.of(kind).remove(name);
            }
        }
    }

    /// Sends every command to this connection from now on.
    pub fn monitor(&self, mailbox: &Mailbox) {
        let mut state = self.lock();
        state.monitors.insert(mailbox.client.id, mailbox.clone());
        self.monitors.store(state.monitors.len(), Ordering::Relaxed);
    }

    pub fn end_monitor(&self, client: &Client) {
        let mut state = self.lock();
        state.monitors.remove(&client.id);
        self.monitors.store(state.monitors.len(), Ordering::Relaxed);
    }

    /// Ends all subscriptions of a client, with a search of every channel. For a connection that ended with a panic.
    pub fn forget(&self, client: &Client) {
        let mut state = self.lock();
        for kind in [Kind::Channel, Kind::Pattern] {
            state.of(kind).retain(|_, subscribers| {
                subscribers.remove(&client.id);
                !subscribers.is_empty()
            });
        }
        drop(state);
        self.end_monitor(client);
    }

    /// Whether any client uses `MONITOR`.
    pub fn is_monitored(&self) -> bool {
        self.monitors.load(Ordering::Relaxed) > 0
    }

    pub fn show(&self, command: &str) {
        let command: Arc<str> = command.into();
        self.lock().monitors.values().for_each(|mailbox| mailbox.send(Push::Command(command.clone())));
    }

    /// Sends a message to all subscribers of the channel. Returns their number.
    pub fn publish(&self, channel: &[u8], payload: &[u8]) -> usize {
        let state = self.lock();
        if state.channels.is_empty() && state.patterns.is_empty() {
            return 0;
        }
        let (channel, payload): (Arc<[u8]>, Arc<[u8]>) = (channel.into(), payload.into());
        let mut told = 0;
        let mut send = |pattern: Option<Arc<[u8]>>, subscribers: &Subscribers| {
            for mailbox in subscribers.values() {
                let (channel, payload) = (channel.clone(), payload.clone());
                mailbox.send(Push::Message { pattern: pattern.clone(), channel, payload });
                told += 1;
            }
        };
        if let Some(subscribers) = state.channels.get(&channel) {
            send(None, subscribers);
        }
        for (pattern, subscribers) in state.patterns.iter().filter(|(p, _)| glob::matches(p, &channel)) {
            send(Some(pattern.clone()), subscribers);
        }
        told
    }

    /// The number that [`publish`](Self::publish) would return.
    pub fn audience(&self, channel: &[u8]) -> usize {
        let state = self.lock();
        let by_pattern = state.patterns.iter().filter(|(pattern, _)| glob::matches(pattern, channel));
        by_pattern
            .map(|(_, subscribers)| subscribers)
            .chain(state.channels.get(channel))
            .map(HashMap::len)
            .sum()
    }

    /// The channels with subscribers, all or those that match the pattern.
    pub fn channels(&self, pattern: Option<&[u8]>) -> Vec<Arc<[u8]>> {
        let state = self.lock();
        let matching = |name: &&Arc<[u8]>| pattern.is_none_or(|pattern| glob::matches(pattern, name));
        state.channels.keys().filter(matching).cloned().collect()
    }

    /// The number of subscribers to a channel by its name.
    pub fn listeners(&self, channel: &[u8]) -> usize {
        self.lock().channels.get(channel).map_or(0, HashMap::len)
    }

    /// The numbers of channels and of patterns with subscribers.
    pub fn counts(&self) -> (usize, usize) {
        let state = self.lock();
        (state.channels.len(), state.patterns.len())
    }
}
