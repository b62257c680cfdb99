//! Reads and replaces the eviction order of a stripe that is in use.

use crate::{
    evict::{AnyPolicy, policy::Policy},
    format::access::Ranked,
    index::{Index, slab::Slot, stripe::Stripe},
    lsn::Lsn,
};

/// Entries that are read under one lock.
const WALK_LEN: usize = 1024;

impl Index {
    /// The order of a stripe, coldest first. An entry that moves meanwhile may be missing or repeated.
    pub(crate) fn order(&self, number: usize) -> Vec<Ranked> {
        let (mut order, mut slots) = (Vec::new(), Vec::new());
        loop {
            let (stripe, from) = (self.lock(number), slots.pop());
            slots.clear();
            stripe.walk(from, WALK_LEN.min(stripe.len().saturating_sub(order.len())), &mut slots);
            slots.retain(|slot| stripe.slab.is_live(*slot));
            if slots.is_empty() {
                return order;
            }
            order.extend(slots.iter().map(|&slot| (stripe.slab.hash(slot), stripe.hint(slot))));
        }
    }
}

impl Stripe {
    /// Hands the order of eviction over to another policy, coldest first. Takes some 0.1 us per entry,
    /// all under one lock.
    pub(crate) fn set_policy(&mut self, mut policy: AnyPolicy) {
        for (slot, _) in self.dequeue_all() {
            policy.restore(&mut self.slab, slot, 0);
        }
        self.policy = policy;
        self.adjust_idle_times();
    }

    /// Restores an order that was read at `saved_at`. Entries that were written since then are warmer than the rest.
    pub(crate) fn reorder(&mut self, saved: &[Ranked], saved_at: Lsn) {
        let current = self.dequeue_all();
        let mut is_queued = vec![false; self.slab.end()];
        for &(hash, hint) in saved {
            if let Some(slot) =
                self.find_by_hash(hash, |slot| self.slab.is_live(slot) && !is_queued[slot as usize])
            {
                is_queued[slot as usize] = true;
                self.policy.restore(&mut self.slab, slot, hint);
            }
        }
        for (slot, hint) in current {
            if !is_queued[slot as usize] {
                self.policy.restore(&mut self.slab, slot, hint);
            } else if self.slab[slot].lsn > saved_at {
                self.policy.on_hit(&mut self.slab, slot);
            }
        }
    }

    /// Empties the queues of the policy. Returns their entries with their hints, coldest first.
    fn dequeue_all(&mut self) -> Vec<(Slot, u8)> {
        let mut order = Vec::with_capacity(self.len());
        self.policy.walk(&self.slab, None, self.len(), &mut order);
        // A custom policy may return anything. This leaves each live entry exactly once.
        let mut left: Vec<bool> = (0..self.slab.end()).map(|slot| self.slab.is_live(slot as Slot)).collect();
        order.retain(|&slot| left.get_mut(slot as usize).is_some_and(std::mem::take));
        order.extend((0..self.slab.end() as Slot).filter(|&slot| left[slot as usize]));
        let hinted = order.iter().map(|&slot| (slot, self.hint(slot))).collect();
        for slot in order {
            self.policy.on_remove(&mut self.slab, slot, false);
        }
        hinted
    }
}
