//! Keyspace notifications: what happened to which key, published on channels that clients subscribe to.
//!
//! Clients choose the events by the letters of `notify-keyspace-events`. Commands publish theirs when they are done; all other
//! changes come from `changes`. Subscribers on every node of the replica set get them, when the change is as safe as its reply.

use std::sync::atomic::{AtomicU32, Ordering};

use crate::node::{
    AckBarrier, Key,
    messages::{Audience, Message, Messages},
};

/// The letters of `notify-keyspace-events`, each with its bit.
const LETTERS: [(char, u32); 13] = [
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
    ('m', MISS),
    ('n', NEW),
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
const MISS: u32 = 2048;
const NEW: u32 = 4096;
const ALL_CLASSES: u32 = STREAM | GENERIC | STRING | LIST | SET | HASH | SORTED_SET | EXPIRED | EVICTED;

fn bits_of(letter: char) -> Option<u32> {
    match LETTERS.iter().find(|(known, _)| *known == letter) {
        Some((_, bit)) => Some(*bit),
        None if letter == 'A' => Some(ALL_CLASSES),
        // The events of modules, of which there are none.
        None => (letter == 'd').then_some(0),
    }
}

/// Something that happened to a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Event {
    /// As the documentation of keyspace notifications names it.
    pub name: &'static str,
    pub namespace: u16,
    pub key: Vec<u8>,
}

/// Which events are published.
#[derive(Debug, Default)]
pub(crate) struct Notifications {
    wanted: AtomicU32,
}

impl Notifications {
    /// The current letters, in their short form.
    pub(crate) fn letters(&self) -> String {
        let bits = self.wanted.load(Ordering::Relaxed);
        let all = bits & ALL_CLASSES == ALL_CLASSES;
        let classes = LETTERS.iter().filter(|(_, bit)| bits & bit != 0 && !(all && bit & ALL_CLASSES != 0));
        let letters: String = classes.map(|(letter, _)| letter).collect();
        if all { format!("A{letters}") } else { letters }
    }

    /// Sets the letters.
    pub(crate) fn set_letters(&self, letters: &str) {
        let bits = letters.chars().filter_map(bits_of).fold(0, |bits, more| bits | more);
        self.wanted.store(bits, Ordering::Relaxed);
    }

    /// Whether events are published at all.
    pub(crate) fn is_on(&self) -> bool {
        self.wanted.load(Ordering::Relaxed) & (KEYSPACE | KEYEVENT) != 0
    }

    pub(crate) fn wants_misses(&self) -> bool {
        self.wanted.load(Ordering::Relaxed) & MISS != 0
    }

    fn wants(&self, class: u32) -> bool {
        self.is_on() && self.wanted.load(Ordering::Relaxed) & class != 0
    }

    /// Sends an event to its subscribers.
    pub(crate) fn publish(&self, messages: &Messages, name: &'static str, key: Key<'_>, barrier: AckBarrier) {
        let class = match name {
            "set" | "incrby" | "incrbyfloat" | "append" | "setrange" | "setbit" | "pfadd" => STRING,
            "rpush" | "rpop" | "sortstore" => LIST,
            name if name.starts_with('l') => LIST,
            name if name.starts_with('s') => SET,
            name if name.starts_with('h') => HASH,
            name if name.starts_with('z') || name.starts_with("geo") => SORTED_SET,
            name if name.starts_with('x') => STREAM,
            "expired" => EXPIRED,
            "evicted" => EVICTED,
            "keymiss" => MISS,
            "new" => NEW,
            _ => GENERIC,
        };
        for (bit, kind, suffix, payload) in
            [(KEYSPACE, "space", key.bytes, name.as_bytes()), (KEYEVENT, "event", name.as_bytes(), key.bytes)]
        {
            if self.wants(class) && self.wants(bit) {
                let channel =
                    [format!("__key{kind}@{}__:", key.namespace).as_bytes(), suffix].concat().into();
                messages.publish(
                    Message { audience: Audience::Set, channel, payload: payload.into(), barrier },
                    true,
                );
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::redis::are_letters;

    #[test]
    fn letters_come_back_in_their_short_form() {
        let notifications = Notifications::default();
        for (given, shown) in
            [("", ""), ("KEA", "AKE"), ("Kg$", "Kg$"), ("Elg", "Egl"), ("Etgd", "Egt"), ("Kxe", "Kxe")]
        {
            assert!(are_letters(given));
            notifications.set_letters(given);
            assert_eq!(notifications.letters(), shown);
        }
        assert!(!are_letters("Q"));
        for letter in ' '..='~' {
            assert_eq!(are_letters(&letter.to_string()), bits_of(letter).is_some(), "{letter}");
        }
    }
}
