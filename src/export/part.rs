//! A collection travels in parts, so that neither a record nor a transaction grows with it.

use emberkeep_storage::{DataType, UnixMillis};

use super::{Elements, Record};

/// One item of a file: a string, or a part of a collection.
#[derive(Debug)]
pub(crate) enum Item<'a> {
    String(Record<'a>),
    Part(Part),
}

impl Item<'_> {
    /// Whether this is the last item of its key.
    pub(crate) fn ends_key(&self) -> bool {
        !matches!(self, Item::Part(Part { has_more: true, .. }))
    }
}

/// Some elements of a collection, or all of them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Part {
    pub database: u32,
    pub key: Vec<u8>,
    /// When the key expires, by the system clock.
    pub deadline: Option<UnixMillis>,
    /// The number of elements in the parts before.
    pub offset: u64,
    pub elements: Elements,
    /// Another part follows.
    pub has_more: bool,
}

impl Part {
    /// Whether the key or one of these elements expires.
    pub(crate) fn has_deadlines(&self) -> bool {
        self.deadline.is_some() || self.elements.iter().any(|element| element.deadline.is_some())
    }

    /// The first part, without elements so far.
    pub(crate) fn first(
        database: u32,
        key: &[u8],
        deadline: Option<UnixMillis>,
        data_type: DataType,
    ) -> Part {
        let elements = Elements::new(data_type);
        Part { database, key: key.to_vec(), deadline, offset: 0, elements, has_more: false }
    }

    /// Whether the collection has no other part.
    pub(crate) fn is_whole(&self) -> bool {
        self.offset == 0 && !self.has_more
    }

    /// Divides the elements into parts of the usual size. Another program may have written more elements into one line.
    pub(crate) fn divided(mut self) -> Vec<Part> {
        let mut parts = Vec::new();
        for element in self.elements.take().iter() {
            if !self.elements.has_room(&element) {
                parts.push(self.split_off());
            }
            self.elements.push(&element);
        }
        parts.push(self);
        parts
    }

    /// Returns the elements so far as a part, and becomes the next one.
    pub(crate) fn split_off(&mut self) -> Part {
        let full = Part { key: self.key.clone(), elements: self.elements.take(), has_more: true, ..*self };
        self.offset += full.elements.len() as u64;
        full
    }
}

/// Verifies that the parts of each collection follow each other, and that none is missing.
#[derive(Debug, Default)]
pub(crate) struct Sequence {
    /// The part that must come next, without its elements.
    next: Option<Part>,
}

impl Sequence {
    pub(crate) fn check(&mut self, item: &Item<'_>) -> Result<(), String> {
        let Item::Part(part) = item else { return self.end() };
        if part.elements.is_empty() {
            return Err("a collection needs at least one element".to_owned());
        }
        let data_type = part.elements.data_type();
        let same =
            Part { offset: part.offset, ..Part::first(part.database, &part.key, part.deadline, data_type) };
        if self.next.as_ref() != Some(&same) {
            self.end()?;
            if part.offset > 0 {
                return Err(missing(part, 0));
            }
        }
        self.next = part.has_more.then(|| Part { offset: part.offset + part.elements.len() as u64, ..same });
        Ok(())
    }

    /// Checks that no collection is incomplete.
    pub(crate) fn end(&self) -> Result<(), String> {
        self.next.as_ref().map_or(Ok(()), |next| Err(missing(next, next.offset)))
    }
}

fn missing(of: &Part, offset: u64) -> String {
    let key: String = String::from_utf8_lossy(&of.key).chars().take(60).collect();
    format!("a part of a collection is missing or out of order, key={key:?} offset={offset}")
}
