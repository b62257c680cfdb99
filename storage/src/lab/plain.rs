//! The model of a collection: a vector of its elements. It shares no code with `collection`.

use std::cmp::Ordering;

use crate::{
    clock::UnixMillis,
    format::{
        collection::{DataType, Element, Items, Step},
        stream::{Consumer, Fields, Group, Header, Pending, Record, StreamId},
    },
};

/// An element that owns its bytes.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Owned {
    pub name: Vec<u8>,
    pub value: Vec<u8>,
    pub score: f64,
    pub deadline: Option<UnixMillis>,
}

impl Owned {
    pub(crate) fn of(Element { name, value, score, deadline }: Element<'_>) -> Owned {
        Owned { name: name.to_vec(), value: value.to_vec(), score, deadline }
    }

    pub(crate) fn element(&self) -> Element<'_> {
        Element { name: &self.name, value: &self.value, score: self.score, deadline: self.deadline }
    }

    /// Only the members of a sorted set differ in their scores.
    fn order(&self, other: &Owned) -> Ordering {
        self.score
            .partial_cmp(&other.score)
            .expect("no score is NaN")
            .then_with(|| self.name.cmp(&other.name))
    }
}

/// A list in its order, any other collection by score and name.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Plain {
    pub data_type: DataType,
    pub elements: Vec<Owned>,
}

impl Plain {
    pub(crate) fn new<'a>(data_type: DataType, elements: impl IntoIterator<Item = Element<'a>>) -> Plain {
        let mut elements: Vec<Owned> = elements.into_iter().map(Owned::of).collect();
        // A sorted set must come in its order.
        if matches!(data_type, DataType::Hash | DataType::Set) {
            elements.sort_by(Owned::order);
        }
        Plain { data_type, elements }
    }

    pub(crate) fn decode(data_type: DataType, items: Items<'_>) -> Plain {
        Plain::new(data_type, items.map(|item| Element::of(data_type, item)))
    }

    /// Encodes the items. Equal collections have equal bytes.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut items = Vec::new();
        self.elements.iter().for_each(|owned| owned.element().encode(self.data_type, &mut items));
        items
    }

    pub(crate) fn insert(&mut self, element: Element<'_>) {
        self.remove(element.name);
        let new = Owned::of(element);
        self.elements.insert(self.elements.partition_point(|other| other.order(&new).is_lt()), new);
    }

    /// Removes an element. Returns whether it was there.
    pub(crate) fn remove(&mut self, name: &[u8]) -> bool {
        let rank = self.elements.iter().position(|owned| owned.name == name);
        rank.map(|rank| self.elements.remove(rank)).is_some()
    }

    pub(crate) fn splice<'a>(&mut self, at: usize, removed: usize, names: impl Iterator<Item = &'a [u8]>) {
        self.elements.splice(at..at + removed, names.map(Element::new).map(Owned::of));
    }

    /// Returns whether the step fits.
    pub(crate) fn apply(&mut self, step: Step<'_>) -> bool {
        match step {
            Step::Insert(item) => self.insert(Element::of(self.data_type, item)),
            Step::Remove(name) => return self.remove(name),
            Step::Splice { at, removed, items } if at + removed <= self.elements.len() => {
                self.splice(at, removed, items)
            }
            Step::Splice { .. } | Step::Patch { .. } | Step::Take { .. } | Step::Move(_) => return false,
        }
        true
    }

    /// Drops the fields that have expired at `now`.
    pub(crate) fn alive(mut self, now: UnixMillis) -> Plain {
        self.elements.retain(|owned| owned.deadline.is_none_or(|at| at > now));
        self
    }
}

/// Writes bytes into a string, which grows with zeros if necessary.
pub(crate) fn patch(string: &mut Vec<u8>, offset: usize, bytes: &[u8]) {
    string.resize(string.len().max(offset + bytes.len()), 0);
    string[offset..][..bytes.len()].copy_from_slice(bytes);
}

/// A record of a stream, of any kind. Equal numbers give equal names.
pub(crate) fn record(number: usize, content: &[u8]) -> Owned {
    let (id, group) =
        (StreamId { millis: number as u64 / 3, seq: number as u64 % 3 }, &b"g\xff\xff"[..number % 4]);
    let (count, mut fields, mut bytes) = (content.len() as u64, Vec::new(), Vec::new());
    let record = match number % 11 {
        _ if number == 0 => Record::Header(Header { removed: count, ..Header::default() }),
        1 => Record::Group(Group { name: group, last_id: id, entries_read: Some(count) }),
        2 => Record::Consumer(Consumer { group, name: &id.to_bytes()[6..], seen_at: count, active_at: None }),
        3..6 => Record::Pending(Pending { group, id, consumer: content, delivered_at: 1, deliveries: count }),
        _ => Record::Entry(id, Fields::pack([group, content], &mut fields).expect("it is a pair")),
    };
    let (name, value) = record.encode(&mut bytes);
    Owned::of(Element::field(name, value))
}
