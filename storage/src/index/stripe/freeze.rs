//! Keeps the old state of an entry for the readers of an earlier moment, and walks the unchanged entries (`index::frozen`).

use std::sync::Arc;

use super::{Stripe, View};
use crate::index::{
    frozen::{Frozen, Kept, OldEntry},
    slab::{RESIDENT_OVERHEAD, Slot},
};

/// The estimated cost of a clone of a large collection whose key still exists. Both share all nodes that no edit has changed.
const SHARED_TREE_BYTES: u64 = 16 << 10;

/// What is about to happen to a slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fate {
    Added,
    Changed,
    Removed,
}

impl Stripe {
    /// Begins to keep the present entries for a reader.
    pub(crate) fn freeze(&mut self, kept: &Arc<Kept>) {
        self.frozen.push(Frozen::new(kept.clone(), self.slab.end()));
    }

    /// Stops keeping entries for a reader.
    pub(crate) fn thaw(&mut self, kept: &Arc<Kept>) {
        self.frozen.retain(|frozen| !Arc::ptr_eq(&frozen.kept, kept));
    }

    /// Keeps the entry in a slot for each reader that still needs it. Call it before the entry changes.
    #[inline]
    pub(super) fn keep_for_readers(&mut self, slot: Slot, fate: Fate) {
        for reader in 0..self.frozen.len() {
            if self.frozen[reader].claim(slot) && fate != Fate::Added {
                self.keep(reader, slot, fate);
            }
        }
    }

    #[cold]
    fn keep(&self, reader: usize, slot: Slot, fate: Fate) {
        let View { blob, lsn, deadline, is_tombstone } = self.view(slot);
        let bytes = RESIDENT_OVERHEAD
            + match blob {
                blob if blob.is_cold() => blob.stub_bytes(),
                blob if blob.large().is_some() && fate == Fate::Changed => {
                    blob.charge_bytes().min(SHARED_TREE_BYTES)
                }
                blob => blob.charge_bytes(),
            };
        self.frozen[reader].kept.push(OldEntry { blob: blob.clone(), lsn, deadline, is_tombstone, bytes });
    }

    /// As [`visit`](Self::visit), for the entries of a namespace that have not changed since [`freeze`](Self::freeze). Each is
    /// visited once. Returns `None` if the content of the stripe was replaced.
    pub(crate) fn visit_frozen(
        &mut self,
        kept: &Arc<Kept>,
        (namespace, from): (u16, Slot),
        max: usize,
        mut visit: impl FnMut(View<'_>),
    ) -> Option<Option<Slot>> {
        let reader = self.frozen.iter().position(|frozen| Arc::ptr_eq(&frozen.kept, kept))?;
        let mut frozen = self.frozen.swap_remove(reader);
        let next = self.visit(self.skip_to(Some(namespace), from), max, |slot, view| {
            if view.blob.key().namespace == namespace && frozen.claim(slot) {
                visit(view);
            }
        });
        self.frozen.push(frozen);
        Some(next)
    }
}

impl OldEntry {
    pub(crate) fn view(&self) -> View<'_> {
        View { blob: &self.blob, lsn: self.lsn, deadline: self.deadline, is_tombstone: self.is_tombstone }
    }
}
