//! Moves values to the tier, and compacts it.
//!
//! A clock sweep chooses the values, because an eviction policy may have no victims. Compaction writes nothing: it brings the last
//! values of an extent back into memory, and the sweep spills them again. So it also works on a full disk.

use std::sync::{Arc, atomic::Ordering};

use crate::{
    error::{Error, ErrorKind, Result},
    format::op::Key,
    index::{
        Index,
        blob::{Blob, stub::stubs_of},
        residency::TierBudget,
        slab::Slot,
        stripe::Stripe,
    },
    tier::{Tier, extent::Extent, pressure::Mark},
};

/// Slots that the sweep visits under one lock.
const CHUNK: usize = 256;
/// Compaction begins when the used pages are this many eighths of the live values.
const USED_EIGHTHS: u64 = 14;
/// Replaces [`USED_EIGHTHS`] on a low or full disk.
const USED_EIGHTHS_WHEN_FULL: u64 = 9;
/// Extents that one step compacts. With only one, garbage would stay as it is while values spill.
const COMPACTED_MAX: usize = 2;
/// This many batches of garbage are always tolerated.
const GARBAGE_BATCHES: u64 = 2;

impl Index {
    /// The tier and its sums, if there is one.
    #[inline]
    pub(crate) fn tier(&self) -> Option<(&Tier, &TierBudget)> {
        Some((self.tier.as_ref()?, self.budget.tier.as_ref()?))
    }

    #[inline]
    pub(crate) fn is_above(&self, mark: Mark) -> bool {
        self.tier().is_some_and(|(tier, budget)| {
            let used = budget.used();
            // These marks must take the last admitted values, however long they are.
            let margin =
                if matches!(mark, Mark::FullFollower | Mark::Startup) { self.budget.oversize() } else { 0 };
            tier.pressure.is_above(mark, used.resident.saturating_sub(margin), used.unspillable)
        })
    }

    /// Whether resident bytes may grow, for a writer that waits at this mark. Wakes the spiller if it is needed.
    ///
    /// # Errors
    /// `Overloaded` until values have spilled; `DiskFull`, `Io` or `TierUnavailable` if none can.
    #[inline]
    pub(crate) fn check_resident(&self, mark: Mark) -> Result<()> {
        let Some(tier) = self.tier.as_ref().filter(|_| self.is_above(Mark::Spill)) else { return Ok(()) };
        tier.pressure.wake_spiller();
        match self.is_above(mark) {
            true => Err(tier.problem().unwrap_or_else(|| {
                Error::new(ErrorKind::Overloaded, "the tier has not spilled enough values yet")
            })),
            false => Ok(()),
        }
    }

    /// Refuses a resident limit below the data that cannot spill.
    pub(crate) fn check_resident_limit(&self, max: u64) -> Result<()> {
        match self.tier() {
            Some((_, budget)) if budget.used().unspillable > max => Err(Error::invalid(format!(
                "keys, short values and large collections cannot spill, and do not fit into the resident limit: raise it to at least {}MiB, limit_bytes={max} unspillable_bytes={}",
                budget.needed_limit().div_ceil(1 << 20),
                budget.used().unspillable
            ))),
            _ => Ok(()),
        }
    }

    /// Spills in this thread until the resident bytes are below a mark, or nothing more can spill. No stripe may be locked.
    ///
    /// # Errors
    /// `DiskFull`, `Io`.
    pub(crate) fn spill_down_to(&self, mark: Mark) -> Result<()> {
        while self.is_due(mark) && self.spill_step()? {}
        Ok(())
    }

    fn is_due(&self, mark: Mark) -> bool {
        self.is_above(mark)
            || mark == Mark::Spill
                && self.tier().is_some_and(|(tier, budget)| {
                    tier.settings.spills_all && budget.used().resident > budget.used().unspillable
                })
    }

    /// Compacts a little and spills one batch, as far as they are due. Returns whether that has changed anything.
    ///
    /// # Errors
    /// `DiskFull`, `Io`.
    pub(crate) fn spill_step(&self) -> Result<bool> {
        let Some((tier, budget)) = self.tier() else { return Ok(false) };
        let (used_before, _) = tier.file.space.used_and_live();
        // Dense extents load more than one step spills, so they wait until memory has room.
        let is_thorough = tier.file.is_disk_low.load(Ordering::Relaxed) && !self.is_above(Mark::Spill);
        let eighths = if is_thorough { USED_EIGHTHS_WHEN_FULL } else { USED_EIGHTHS };
        let loaded = if tier.pressure.failure().is_none() { self.compact(tier, eighths)? } else { 0 };
        let mut values = Vec::new();
        for spares_used in [true, false] {
            if values.is_empty() && self.is_due(Mark::Spill) {
                values = self.sweep(tier, spares_used);
            }
        }
        let spilled = self.write_out(tier, &values, |hash, value, stub| {
            self.lock(self.stripe_of(hash)).spill(hash, value, stub)
        });
        let is_full = spilled.as_ref().is_err_and(|error| error.kind() == ErrorKind::DiskFull);
        let spilled =
            if is_full && !self.is_above(Mark::Startup) && self.compact(tier, USED_EIGHTHS_WHEN_FULL)? > 0 {
                Ok(())
            } else {
                spilled
            };
        tier.pressure.note(budget.used().resident, spilled.clone().err());
        // While readers hold the emptiest extents, a step may only move the same values to another page.
        spilled.map(|()| loaded != values.len() || tier.file.space.used_and_live().0 < used_before)
    }

    /// For [`spills_all`](crate::internal::TierSettings::spills_all): spills a key that is about to be read.
    #[inline]
    pub(crate) fn spill_if_testing(&self, stripe: &mut Stripe, hash: u64, key: Key<'_>) {
        if let Some(tier) = &self.tier
            && tier.settings.spills_all
            && let Some(value) = stripe.find(hash, key).and_then(|slot| stripe.spillable(slot).cloned())
        {
            // After an error the value stays in memory.
            self.write_out(tier, &[value], |hash, value, stub| stripe.spill(hash, value, stub)).ok();
        }
    }

    /// Writes values, and passes each to `exchange` with its hash and its stub.
    fn write_out(
        &self,
        tier: &Tier,
        values: &[Blob],
        mut exchange: impl FnMut(u64, &Blob, Blob),
    ) -> Result<()> {
        if !values.is_empty() {
            let (bytes, hashes): (Vec<_>, Vec<_>) =
                values.iter().map(|value| (value.value(), self.hash(value.key()))).unzip();
            // A node that cannot load its data is worse than one that cannot take a snapshot.
            let extent = tier.file.write(&bytes, &hashes, self.is_above(Mark::FullFollower))?;
            let stubs = stubs_of(extent, values.iter());
            hashes
                .into_iter()
                .zip(values)
                .zip(stubs)
                .for_each(|((hash, value), stub)| exchange(hash, value, stub));
        }
        Ok(())
    }

    /// Advances the hand until it has a batch of values, or has been round once.
    fn sweep(&self, tier: &Tier, spares_used: bool) -> Vec<Blob> {
        let (number, slot) =
            &mut *self.hand.lock().unwrap_or_else(|poisoned| self.halt.take_poisoned(poisoned));
        // A little less than a batch, so that the last value seldom needs another page.
        let mut room = tier.settings.batch_len() - tier.settings.page_len() / 8;
        let (mut values, mut stripes_left) = (Vec::new(), self.stripe_count());
        while room > 0 && stripes_left > 0 {
            let mut stripe = self.lock(*number);
            let end = stripe.slots() as Slot;
            let chunk_end = end.min(*slot + CHUNK as Slot);
            while room > 0 && *slot < chunk_end {
                if !(stripe.take_referenced(*slot) && spares_used)
                    && stripe.has_spillable()
                    && let Some(value) = stripe.spillable(*slot)
                {
                    room = room.saturating_sub(value.value().len());
                    values.push(value.clone());
                }
                *slot += 1;
            }
            if *slot >= end {
                (*number, *slot, stripes_left) = ((*number + 1) % self.stripe_count(), 0, stripes_left - 1);
            }
        }
        values
    }

    /// Empties some extents if the used pages exceed this many eighths of the live values. Returns how many values it loaded.
    fn compact(&self, tier: &Tier, eighths: u64) -> Result<usize> {
        let (used, live) = tier.file.space.used_and_live();
        let is_due = used > live / 8 * eighths + GARBAGE_BATCHES * tier.settings.batch_len() as u64;
        let victims =
            std::iter::from_fn(|| tier.file.space.victim()).take(if is_due { COMPACTED_MAX } else { 0 });
        // The garbage may all be in extents that only readers still hold.
        victims.filter(|extent| extent.is_sparser_than(eighths)).map(|extent| self.empty(tier, &extent)).sum()
    }

    /// Brings the values of an extent back into memory. Returns how many of them the index had.
    fn empty(&self, tier: &Tier, extent: &Arc<Extent>) -> Result<usize> {
        let stubs: Vec<_> = extent
            .hashes
            .iter()
            .filter_map(|&hash| {
                let stub = self.lock(self.stripe_of(hash)).stub_in(hash, extent)?;
                Some((hash, stub.location()?, stub))
            })
            .collect();
        let Some(end) = stubs.iter().map(|(_, location, _)| location.range.end).max() else {
            return Ok(0);
        };
        let (bytes, count) = (tier.file.read_unchecked(extent, 0..end)?, stubs.len());
        for (hash, location, stub) in stubs {
            let value = &bytes[location.range.clone()];
            tier.file.check(&location, value)?;
            let value = stub.loaded(value.to_vec());
            self.lock(self.stripe_of(hash)).restore(hash, &stub, value);
        }
        Ok(count)
    }
}
