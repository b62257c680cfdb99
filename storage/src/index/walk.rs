//! Reads a stripe in chunks, for snapshots and scans. The stripe may change between the chunks.
//!
//! An entry keeps its slot for life, so a walk in slot order visits each entry that exists during the
//! whole walk exactly once. Entries that are added or removed meanwhile may be missed; the log has
//! their changes. Nothing is pinned or copied, and each chunk holds the lock only briefly.

use crate::{
    clock::UnixMillis,
    evict::policy::Policy,
    index::{
        blob::Blob,
        slab::Slot,
        stripe::{Stripe, View},
    },
    lsn::Lsn,
    prefetch::prefetch,
};

/// A live entry as a snapshot takes it: the blob is shared, so it can be written without the lock.
#[derive(Clone, Debug)]
pub(crate) struct SnapshotEntry {
    /// Key and value.
    pub(crate) blob: Blob,
    /// The frame that wrote it last.
    pub(crate) lsn: Lsn,
    /// When it expires.
    pub(crate) deadline: Option<UnixMillis>,
    /// The hint of the eviction policy.
    pub(crate) hint: u8,
    /// Where it is, to look up its rank.
    pub(crate) slot: Slot,
}

/// A walk prefetches the entry this many slots ahead.
const PREFETCH_AHEAD: Slot = 16;

impl Stripe {
    /// Adds to `out` the live entries of the next `max` slots from `from` on. Returns the next slot, or
    /// `None` at the end.
    pub(crate) fn chunk(&self, from: Slot, max: usize, out: &mut Vec<SnapshotEntry>) -> Option<Slot> {
        self.visit(from, max, |slot, view| {
            if !view.is_tombstone {
                let View { blob, lsn, deadline, .. } = view;
                let hint = self.hint(slot);
                out.push(SnapshotEntry { blob: blob.clone(), lsn, deadline, hint, slot });
            }
        })
    }

    /// Calls `visit` for each entry, live or tombstone, of the next `max` slots from `from` on.
    /// Returns the next slot, or `None` at the end.
    pub(crate) fn visit(
        &self,
        from: Slot,
        max: usize,
        mut visit: impl FnMut(Slot, View<'_>),
    ) -> Option<Slot> {
        let all = self.slab.end();
        let end = (from as usize).saturating_add(max).min(all);
        for slot in from..end as Slot {
            // Most visitors read the key, which is elsewhere in memory.
            let ahead = slot + PREFETCH_AHEAD;
            if (ahead as usize) < all && !self.slab[ahead].is_free() {
                prefetch(self.slab[ahead].blob().address());
            }
            if !self.slab[slot].is_free() {
                visit(slot, self.view(slot));
            }
        }
        (end < all).then_some(end as Slot)
    }

    /// Skips slots without entries of this namespace. Returns where a walk continues, which may be its end.
    pub(crate) fn skip_to(&self, namespace: Option<u16>, from: Slot) -> Slot {
        namespace
            .map_or(Some(from), |namespace| self.slab.next_of(namespace, from))
            .unwrap_or(self.slots() as Slot)
    }

    /// Number of slots that a walk from 0 visits.
    pub(crate) fn slots(&self) -> usize {
        self.slab.end()
    }

    /// Adds up to `max` slots to `out`, coldest first, from behind `from` on; see [`Policy::walk`].
    pub(crate) fn walk(&self, from: Option<Slot>, max: usize, out: &mut Vec<Slot>) {
        // A flush may have removed all entries, and their slots.
        let from = from.filter(|&slot| (slot as usize) < self.slab.end());
        self.policy.walk(&self.slab, from, max, out);
    }
}
