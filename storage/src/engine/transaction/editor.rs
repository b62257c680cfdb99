//! Changes of a collection in a transaction.

use std::{fmt, ops::Range};

use smallvec::SmallVec;

use super::{
    DELETE_OVERHEAD, Quota,
    overlay::{KeyState, Written},
    scratch::Scratch,
};
use crate::{
    clock::UnixMillis,
    collection::{Collection, Draft},
    engine::{
        core::Core,
        ops::{apply::OP_OVERHEAD_MAX, resolve::Times},
        value::Expiry,
    },
    format::{
        collection::{DataType, Element, Items, Packed, Step, put_item},
        op::Key,
        stream::Record,
    },
    index::blob::Blob,
    limits::DEADLINE_MAX,
};

/// A collection in a [`Transaction`](super::Transaction). The log gets the changes, not the collection.
pub struct Editor<'t> {
    pub(super) core: &'t Core,
    pub(super) key: Key<'t>,
    pub(super) data_type: DataType,
    pub(super) state: &'t mut KeyState,
    pub(super) quota: &'t mut Quota,
    pub(super) times: Times,
}

impl fmt::Debug for Editor<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Editor").field("key", &self.key).finish_non_exhaustive()
    }
}

impl Editor<'_> {
    /// As [`Transaction::expired_until`](super::Transaction::expired_until).
    pub fn expired_until(&self) -> crate::clock::UnixMillis {
        self.times.now
    }

    /// The collection with all changes so far.
    pub fn view(&mut self) -> Collection<'_> {
        let (now, data_type) = (self.times.now, self.data_type);
        self.state.current().and_then(|blob| blob.collection(now)).unwrap_or(Collection::empty(data_type))
    }

    /// Whether the key exists.
    pub fn exists(&self) -> bool {
        self.state.value.is_some()
    }

    /// Adds an element, or replaces the one with its name. A field whose deadline has passed is removed instead.
    ///
    /// # Panics
    /// In a list, for a score that is NaN, and in a stream for an element that is no [`Record`].
    pub fn insert(&mut self, mut element: Element<'_>) {
        assert!(self.data_type != DataType::List && !element.score.is_nan());
        assert!(self.data_type != DataType::Stream || Record::decode(element.name, element.value).is_some());
        element.deadline = element
            .deadline
            .filter(|_| self.data_type == DataType::Hash)
            .map(|at| at.min(UnixMillis(DEADLINE_MAX)));
        if element.deadline.is_some_and(|at| at <= self.times.now) {
            self.remove(element.name);
        } else if self.admits(
            element.name.len().max(element.value.len()),
            element.name.len() + element.value.len() + DELETE_OVERHEAD,
        ) {
            let data_type = self.data_type;
            Step::encode_insert(data_type, &element, self.steps());
        }
    }

    /// Removes the element with this name, unless this is a list. Returns whether it was there.
    pub fn remove(&mut self, name: &[u8]) -> bool {
        self.remove_all([name]) > 0
    }

    /// As [`remove`](Self::remove) of each name, and cheaper: a read after a write copies a part of the collection. Returns how many
    /// were there.
    pub fn remove_all<'n>(&mut self, names: impl IntoIterator<Item = &'n [u8]>) -> usize {
        let view = self.view();
        let mut names: SmallVec<_, 4> = names.into_iter().filter(|name| view.get(name).is_some()).collect();
        names.sort_unstable();
        names.dedup();
        if !names.is_empty() && names.len() == view.len() {
            self.clear();
        } else {
            for name in &names {
                if self.admits(0, name.len()) {
                    Step::Remove(name).encode(self.steps());
                }
            }
        }
        names.len()
    }

    /// Adds a record to a stream, or replaces the one with its name.
    ///
    /// # Panics
    /// In another type.
    pub fn insert_record(&mut self, record: Record<'_>) {
        assert!(self.data_type == DataType::Stream);
        let mut buffer = Scratch::default();
        let (name, value) = record.encode(buffer.ready());
        self.insert(Element::field(name, value));
    }

    /// Removes the record with the name of this one. Returns whether it was there.
    pub fn remove_record(&mut self, record: Record<'_>) -> bool {
        self.remove(record.encode(Scratch::default().ready()).0)
    }

    /// Removes the elements with these ranks from a list, a sorted set or a stream.
    ///
    /// # Panics
    /// In another type, and for ranks that do not exist.
    pub fn remove_range(&mut self, ranks: Range<usize>) {
        if ranks.is_empty() || self.quota.refusal.is_some() {
            return;
        }
        let len = self.view().len();
        assert!(ranks.end <= len && (self.data_type == DataType::List || self.data_type.is_sorted()));
        if ranks.len() == len {
            self.clear();
        } else if self.admits(0, 0) {
            Step::Splice { at: ranks.start, removed: ranks.len(), items: Items::default() }
                .encode(self.steps());
        }
    }

    /// Replaces `removed` elements of a list, from the rank `at` on, with others.
    ///
    /// # Panics
    /// In another type, and for ranks that do not exist.
    pub fn splice<'a>(&mut self, at: usize, removed: usize, elements: impl IntoIterator<Item = &'a [u8]>) {
        let (mut items, mut longest) = (Scratch::default(), 0);
        for element in elements {
            longest = longest.max(element.len());
            put_item(items.ready(), &[element]);
        }
        // After a refused write the list lacks elements that the caller counts on.
        if self.quota.refusal.is_some() {
            return;
        }
        assert!(self.data_type == DataType::List && at + removed <= self.view().len());
        if items.is_empty() {
            self.remove_range(at..at + removed);
        } else if self.admits(longest, items.len()) {
            Step::Splice { at, removed, items: Items(&items) }.encode(self.steps());
        }
    }

    /// Removes all elements, and so the key.
    pub fn clear(&mut self) {
        if self.exists() {
            self.quota.take(self.key.bytes.len() + DELETE_OVERHEAD);
            self.state.replace(None, None);
        }
    }

    /// Logs the removal of up to `max` fields that have expired, and are already hidden.
    pub(crate) fn remove_expired(&mut self, max: usize, bytes_max: usize) {
        let mut steps = Vec::new();
        for name in self.view().expired(max) {
            if steps.len() < bytes_max {
                Step::Remove(name).encode(&mut steps);
            }
        }
        // No limit applies: the key may be longer than the settings allow today.
        if !steps.is_empty() {
            self.steps().extend(steps);
        }
    }

    /// Whether a step of `bytes` may be added, whose longest name or value has this length.
    fn admits(&mut self, longest: usize, bytes: usize) -> bool {
        let mut overhead = DELETE_OVERHEAD;
        if self.state.written < Written::Steps || !self.exists() {
            self.quota.check(self.core.check_key(self.key));
            overhead += self.key.bytes.len() + OP_OVERHEAD_MAX;
        }
        if longest > self.quota.element_len_max {
            self.quota.check(self.core.check_value_len(longest));
        }
        self.quota.take(bytes + overhead)
    }

    /// The buffer for a step. Creates the key if it is absent.
    fn steps(&mut self) -> &mut Vec<u8> {
        if !self.exists() {
            let empty = Blob::of_draft(self.key, None, Draft::of(self.data_type, Packed::default(), 0));
            self.state.replace(Some(empty), self.times.deadline(Expiry::Never, None));
        }
        self.state.more_steps()
    }
}
