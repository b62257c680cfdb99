//! Keyspace notifications: what happened to which key, published on channels that clients subscribe to.
//!
//! Clients choose the events by the letters of `notify-keyspace-events`. Commands publish theirs when they are done.
//! Keys that expire or are evicted are reported by the engine in the middle of a write, so they are only put into a
//! queue there, which one task publishes. The queue is bounded: events that do not fit are dropped, as messages without
//! a subscriber are. While no client wants them the engine reports nothing, and no key is copied.

use std::sync::{
    Arc,
    atomic::{AtomicU32, Ordering},
};

use tokio::sync::mpsc::{Receiver, Sender, channel};

use super::hub::Hub;
use crate::node::{Key, OnRemoval, Reason};

/// The letters of `notify-keyspace-events`, each with its bit.
const LETTERS: [(char, u32); 11] = [
    ('K', KEYSPACE),
    ('E', KEYEVENT),
    ('g', GENERIC),
    ('$', STRING),
    ('l', LIST),
    ('s', SET),
    ('h', HASH),
    ('z', SORTED_SET),
    ('x', EXPIRED),
    ('e', EVICTED),
    ('t', STREAM),
];
const KEYSPACE: u32 = 1;
const KEYEVENT: u32 = 2;
const GENERIC: u32 = 4;
const STRING: u32 = 8;
const EXPIRED: u32 = 16;
const EVICTED: u32 = 32;
const LIST: u32 = 64;
const SET: u32 = 128;
const HASH: u32 = 256;
const SORTED_SET: u32 = 512;
const STREAM: u32 = 1024;
const ALL_CLASSES: u32 = STREAM | GENERIC | STRING | LIST | SET | HASH | SORTED_SET | EXPIRED | EVICTED;

/// The most removed keys that may wait to be published. With keys of the maximum length they take 16 MiB.
const WAITING_MAX: usize = 4096;

fn bits_of(letter: char) -> Option<u32> {
    match LETTERS.iter().find(|(known, _)| *known == letter) {
        Some((_, bit)) => Some(*bit),
        None if letter == 'A' => Some(ALL_CLASSES),
        None => "dmn".contains(letter).then_some(0),
    }
}

/// Something that happened to a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// As the documentation of keyspace notifications names it.
    pub name: &'static str,
    pub namespace: u16,
    pub key: Vec<u8>,
}

/// Which events are published, and the queue of those that the engine reports.
#[derive(Debug)]
pub struct Notifications {
    wanted: AtomicU32,
    removed: Sender<Event>,
}

impl Notifications {
    /// No event is published yet. Also returns the queue for [`publish_removed`](Self::publish_removed).
    pub fn new() -> (Notifications, Receiver<Event>) {
        let (removed, waiting) = channel(WAITING_MAX);
        (Notifications { wanted: AtomicU32::new(0), removed }, waiting)
    }

    /// The current letters, in their short form.
    pub fn letters(&self) -> String {
        let bits = self.wanted.load(Ordering::Relaxed);
        let all = bits & ALL_CLASSES == ALL_CLASSES;
        let classes = LETTERS.iter().filter(|(_, bit)| bits & bit != 0 && !(all && bit & ALL_CLASSES != 0));
        let letters: String = classes.map(|(letter, _)| letter).collect();
        if all { format!("A{letters}") } else { letters }
    }

    /// Whether all of them are letters of redis-server.
    pub fn are_letters(letters: &str) -> bool {
        letters.chars().all(|letter| bits_of(letter).is_some())
    }

    /// Sets the letters. Those of types that this server does not have have no effect.
    pub fn set_letters(&self, letters: &str) {
        let bits = letters.chars().filter_map(bits_of).fold(0, |bits, more| bits | more);
        self.wanted.store(bits, Ordering::Relaxed);
    }

    /// Whether events are published at all.
    pub fn is_on(&self) -> bool {
        self.wanted.load(Ordering::Relaxed) & (KEYSPACE | KEYEVENT) != 0
    }

    fn wants(&self, class: u32) -> bool {
        self.is_on() && self.wanted.load(Ordering::Relaxed) & class != 0
    }

    /// The callback of the engine for keys that expire or are evicted; `None` if these events are off.
    pub fn listener(&self) -> Option<OnRemoval> {
        let (expired, evicted) = (self.wants(EXPIRED), self.wants(EVICTED));
        if !expired && !evicted {
            return None;
        }
        let removed = self.removed.clone();
        Some(Arc::new(move |reason: Reason, key: Key<'_>| {
            let name = match reason {
                Reason::Expired if expired => "expired",
                Reason::Evicted(_) if evicted => "evicted",
                Reason::Expired | Reason::Evicted(_) | Reason::Elsewhere => return,
            };
            // Reserves a place first, so that a key whose event is dropped is not copied.
            if let Ok(room) = removed.try_reserve() {
                room.send(Event { name, namespace: key.namespace, key: key.bytes.to_vec() });
            }
        }))
    }

    /// Sends events to the clients that subscribed to them.
    pub fn publish(&self, hub: &Hub, events: &[Event]) {
        for event in events {
            let class = match event.name {
                "set" | "incrby" | "incrbyfloat" | "append" | "setrange" | "setbit" | "pfadd" => STRING,
                "rpush" | "rpop" | "sortstore" => LIST,
                name if name.starts_with('l') => LIST,
                name if name.starts_with('s') => SET,
                name if name.starts_with('h') => HASH,
                name if name.starts_with('z') || name.starts_with("geo") => SORTED_SET,
                name if name.starts_with('x') => STREAM,
                "expired" => EXPIRED,
                "evicted" => EVICTED,
                _ => GENERIC,
            };
            if !self.wants(class) {
                continue;
            }
            let bits = self.wanted.load(Ordering::Relaxed);
            if bits & KEYSPACE != 0 {
                let channel = [format!("__keyspace@{}__:", event.namespace).as_bytes(), &event.key].concat();
                hub.publish(&channel, event.name.as_bytes());
            }
            if bits & KEYEVENT != 0 {
                let channel = format!("__keyevent@{}__:{}", event.namespace, event.name);
                hub.publish(channel.as_bytes(), &event.key);
            }
        }
    }

    /// Publishes the events of removed keys as they come, for as long as it is polled.
    pub async fn publish_removed(&self, hub: &Hub, mut waiting: Receiver<Event>) {
        while let Some(event) = waiting.recv().await {
            self.publish(hub, &[event]);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn letters_come_back_in_their_short_form() {
        let (notifications, _) = Notifications::new();
        for (given, shown) in
            [("", ""), ("KEA", "AKE"), ("Kg$", "Kg$"), ("Elg", "Egl"), ("Etg", "Eg"), ("Kxe", "Kxe")]
        {
            assert!(Notifications::are_letters(given));
            notifications.set_letters(given);
            assert_eq!(notifications.letters(), shown);
        }
        assert!(!Notifications::are_letters("Q"));
    }
}
