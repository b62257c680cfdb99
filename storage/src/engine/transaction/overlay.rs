//! The keys of a transaction: what each was, and what it will be.
//!
//! Steps of an edit are only recorded. They are applied to a private clone if the transaction reads the key again, and otherwise
//! to the entry itself at the commit, which copies nothing.

use std::ops::Range;

use hashbrown::HashTable;
use smallvec::SmallVec;

use super::scratch::Scratch;
use crate::{
    clock::UnixMillis,
    engine::ops::resolve::Current,
    format::op::Key,
    index::{
        blob::Blob,
        residency::Residency,
        slab::Slot,
        stripe::{Lookup, Stripe},
    },
    lsn::Lsn,
};

/// Up to this many keys are searched one by one.
const LINEAR_MAX: usize = 8;

/// How much of a key the transaction has changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Written {
    Nothing,
    Deadline,
    /// Parts of the value that it had.
    Steps,
    /// The key has another value, or none.
    Whole,
}

/// The live entry that a key had.
#[derive(Clone, Copy, Debug)]
pub(super) struct Before {
    pub slot: Slot,
    pub lsn: Lsn,
    pub version: u64,
    pub charge: u64,
    pub residency: Residency,
}

#[derive(Debug)]
pub(super) struct KeyState {
    pub hash: u64,
    pub stripe: usize,
    namespace: u16,
    /// The position of the key's name in the `names` of the overlay.
    name: Range<usize>,
    pub before: Option<Before>,
    /// The key's position in the index; `None`: it must be looked up again.
    pub lookup: Option<Lookup>,
    /// The key's entry, if that has expired.
    pub expired: Option<Slot>,
    /// The key's value after the steps that are applied; `None`: it is absent.
    pub value: Option<Blob>,
    pub deadline: Option<UnixMillis>,
    pub written: Written,
    pub steps: Scratch,
    /// Bytes of `steps` that `value` contains.
    pub applied: usize,
    /// The length of its string after the last patch.
    pub patched_len: usize,
    /// After a rename, or a move of elements: the state whose entry its op begins with.
    pub source: Option<usize>,
    /// The quota that the key's whole value has taken. A replacing value takes it over.
    pub quota_bytes: usize,
}

impl KeyState {
    pub(super) fn absent(hash: u64, stripe: usize) -> KeyState {
        let (before, lookup, expired, value, deadline, steps) = Default::default();
        let written = Written::Nothing;
        KeyState {
            hash,
            stripe,
            namespace: 0,
            name: 0..0,
            before,
            lookup,
            expired,
            value,
            deadline,
            written,
            steps,
            applied: 0,
            patched_len: 0,
            source: None,
            quota_bytes: 0,
        }
    }

    /// Initialises the state from the result of a lookup.
    pub(super) fn take(&mut self, current: Current, stripe: &Stripe) {
        self.lookup = Some(current.lookup());
        match current {
            Current::Live(live) => {
                let (slot, lsn) = (live.slot, live.lsn);
                self.before = Some(Before {
                    slot,
                    lsn,
                    version: live.version(),
                    charge: stripe.charge(slot),
                    residency: stripe.residency(slot),
                });
                (self.value, self.deadline) = (Some(live.blob), live.deadline);
            }
            Current::Expired { slot, .. } => self.expired = Some(slot),
            Current::Absent { .. } => {}
        }
    }

    pub(super) fn key<'n>(&self, names: &'n [u8]) -> Key<'n> {
        Key { namespace: self.namespace, bytes: &names[self.name.clone()] }
    }

    /// The key's value after all steps.
    pub(super) fn current(&mut self) -> Option<&Blob> {
        let value = self.value.as_mut()?;
        if self.applied < self.steps.len() {
            value.edit(&self.steps[self.applied..], None).expect("the steps were made for this value");
            if self.written == Written::Whole {
                self.steps.clear();
            }
            self.applied = self.steps.len();
        }
        Some(value)
    }

    pub(super) fn replace(&mut self, value: Option<Blob>, deadline: Option<UnixMillis>) {
        self.deadline = deadline.filter(|_| value.is_some());
        (self.value, self.written, self.applied, self.patched_len) = (value, Written::Whole, 0, 0);
        self.source = None;
        self.steps.clear();
    }

    /// The buffer for further steps on its value, which must exist.
    pub(super) fn more_steps(&mut self) -> &mut Vec<u8> {
        self.written = self.written.max(Written::Steps);
        self.steps.ready()
    }
}

#[derive(Debug, Default)]
pub(super) struct Overlay {
    /// In the order of their first use.
    pub states: SmallVec<KeyState, 1>,
    pub names: SmallVec<u8, 64>,
    /// Indexes of the states behind the first [`LINEAR_MAX`].
    places: HashTable<usize>,
    spare: Option<usize>,
}

impl Overlay {
    pub(super) fn find(&self, hash: u64, key: Key<'_>) -> Option<usize> {
        let is_it = |state: &KeyState| state.hash == hash && state.key(&self.names) == key;
        let first = self.states.iter().take(LINEAR_MAX).position(is_it);
        first.or_else(|| self.places.find(hash, |place| is_it(&self.states[*place])).copied())
    }

    pub(super) fn add(&mut self, key: Key<'_>, state: KeyState) -> usize {
        let (place, start) = (self.states.len(), self.names.len());
        self.names.extend_from_slice_copy(key.bytes);
        self.states.push(KeyState { namespace: key.namespace, name: start..self.names.len(), ..state });
        if place >= LINEAR_MAX {
            self.places.insert_unique(self.states[place].hash, place, |place| self.states[*place].hash);
        }
        place
    }

    /// The memory for its keys, without their values.
    pub(super) fn bytes(&self) -> usize {
        self.names.len() + self.states.len() * size_of::<KeyState>()
    }

    /// An absent state that all further keys of a refused transaction share.
    pub(super) fn spare(&mut self) -> usize {
        let place = *self.spare.get_or_insert(self.states.len());
        if place == self.states.len() {
            self.states.push(KeyState::absent(0, 0));
        } else {
            self.states[place] = KeyState::absent(0, 0);
        }
        place
    }

    /// The keys of a namespace that exist.
    pub(super) fn present(&self, namespace: u16) -> impl Iterator<Item = (&[u8], &KeyState)> {
        let present =
            self.states.iter().filter(move |state| state.namespace == namespace && state.value.is_some());
        present.map(|state| (state.key(&self.names).bytes, state))
    }

    /// Makes the keys of a namespace, or all, absent by a flush.
    pub(super) fn forget(&mut self, namespace: Option<u16>) {
        for state in self.states.iter_mut().filter(|state| namespace.is_none_or(|of| of == state.namespace)) {
            let (namespace, name) = (state.namespace, state.name.clone());
            *state = KeyState { namespace, name, ..KeyState::absent(state.hash, state.stripe) };
        }
    }
}
