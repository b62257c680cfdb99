//! The digest of a key whose elements the import holds. `--verify` has another one, which it computes from replies.

use std::{
    collections::HashMap,
    hash::{DefaultHasher, Hash, Hasher},
};

use emberkeep_storage::{
    DataType,
    internal::{limits::DEADLINE_MAX, stream::Record},
};

use crate::export::Part;

/// How far two deadlines may be apart. A copied TTL is shorter by the time that its request took.
const DRIFT_MAX_MS: u64 = 10_000;

/// The digest of a key. Deadlines are in milliseconds since 1970.
#[derive(Clone, Debug, Default)]
pub(super) struct Fingerprint {
    data_type: Option<DataType>,
    /// The sum of the hashes of all that has no deadline of its own, so that the order does not matter.
    content: u64,
    /// The number of elements that were added.
    len: u64,
    deadline: Option<u64>,
    /// The deadline of each field that has one, by the hash of its name and value.
    timed_fields: HashMap<u64, u64>,
}

impl Fingerprint {
    pub(super) fn of_string(value: &[u8], content_type: Option<&str>, deadline: Option<u64>) -> Fingerprint {
        Fingerprint { content: hash((value, content_type)), deadline, ..Fingerprint::default() }
    }

    /// Adds the next part of a collection. A first part begins again, and a repeated one changes nothing.
    pub(super) fn add(&mut self, part: &Part) {
        let data_type = part.elements.data_type();
        if part.offset == 0 {
            let deadline = part.deadline.map(|at| at.0);
            *self = Fingerprint { data_type: Some(data_type), deadline, ..Fingerprint::default() };
        }
        if part.offset != self.len {
            return;
        }
        self.len += part.elements.len() as u64;
        for (rank, element) in (part.offset..).zip(part.elements.iter()) {
            let own = match data_type {
                DataType::List => hash((rank, element.name)),
                DataType::Stream => match Record::decode(element.name, element.value) {
                    Some(Record::Entry(..)) => hash((element.name, element.value)),
                    Some(Record::Group(of)) => hash((of.name, of.last_id.to_bytes())),
                    Some(Record::Pending(of)) => hash((of.group, of.id.to_bytes(), of.consumer)),
                    // An import does not keep all times and counters.
                    _ => 0,
                },
                _ => hash((element.name, element.value, (element.score + 0.0).to_bits())),
            };
            match element.deadline {
                Some(at) => _ = self.timed_fields.insert(own, at.0),
                None => self.content = self.content.wrapping_add(own),
            }
        }
    }

    /// Whether both keys are equal at the time `now`.
    pub(super) fn matches(&self, other: &Fingerprint, now: u64) -> bool {
        let is_near =
            |one: u64, two: u64| one.min(DEADLINE_MAX).abs_diff(two.min(DEADLINE_MAX)) <= DRIFT_MAX_MS;
        // A field may have expired between the two reads.
        let has_fields_of = |one: &Fingerprint, two: &Fingerprint| {
            let is_there = |own, at| one.timed_fields.get(own).is_some_and(|other| is_near(*other, at));
            two.timed_fields.iter().all(|(own, at)| *at <= now + DRIFT_MAX_MS || is_there(own, *at))
        };
        (self.data_type, self.content) == (other.data_type, other.content)
            && is_near(self.deadline.unwrap_or(0), other.deadline.unwrap_or(0))
            && has_fields_of(self, other)
            && has_fields_of(other, self)
    }
}

fn hash(part: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    part.hash(&mut hasher);
    hasher.finish()
}
