//! Reads: look the key up, note the hit, and hold the answer back until the frame that it depends on is safe.

use std::sync::Arc;

use crate::{
    clock::UnixMillis,
    engine::{
        core::{Core, Engine},
        cursor::Cursor,
        ops::{
            ack::{Gate, loading},
            hits,
            resolve::Current,
        },
        value::{Entry, ScanPage},
    },
    error::{Error, Result},
    format::op::Key,
    index::{
        PREFETCH_AT_ONCE,
        stripe::{NAMESPACES_COUNTED, Stripe, View},
    },
    lsn::Lsn,
    random::Random,
    sync::Ordering,
};

/// What the index knows about an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct About {
    /// Its charge in bytes: key, value and overhead.
    pub bytes: u64,
    /// What the eviction policy knows about it, in the form that snapshots store: `lfu` and `s3fifo`
    /// count uses in the lower bits.
    pub hint: u8,
}

/// Random slots that are tried for an entry before all slots of the stripe are visited.
const RANDOM_SLOTS: usize = 64;

/// Slots that a scan visits under one lock of a stripe …
const SCAN_CHUNK: usize = 256;
/// … and in one call, so that a prefix without matches does not block a caller for long.
const SCAN_CALL_MAX: usize = 16 * 1024;
/// A scan for few entries looks at its limit after this many slots.
const SCAN_CHUNK_MIN: usize = 16;

impl Engine {
    /// The entry of a key. Counts as an access.
    pub fn get<'k>(&self, key: impl Into<Key<'k>>) -> Gate<Option<Entry>> {
        self.core.get(key.into(), true)
    }

    /// The entry of a key, without counting as an access.
    pub fn peek<'k>(&self, key: impl Into<Key<'k>>) -> Gate<Option<Entry>> {
        self.core.get(key.into(), false)
    }

    /// Prefetches the entries of keys that are about to be used, so that their cache misses overlap.
    /// Changes nothing else. Worth it from two keys on.
    pub fn prefetch<'k>(&self, keys: impl IntoIterator<Item = Key<'k>>) {
        let index = &self.core.index;
        let mut keys = keys.into_iter();
        loop {
            let mut hashes = [0; PREFETCH_AT_ONCE];
            let mut len = 0;
            for key in keys.by_ref().take(PREFETCH_AT_ONCE) {
                hashes[len] = index.hash(key);
                len += 1;
            }
            index.prefetch(&hashes[..len]);
            if len < PREFETCH_AT_ONCE {
                return;
            }
        }
    }

    /// Live entries of a namespace below 16; some may have expired and wait to be removed.
    ///
    /// # Errors
    /// `Invalid` for another namespace: those are not counted. `Loading`.
    pub fn count(&self, namespace: u16) -> Result<u64> {
        Ok(self.counts(namespace, Stripe::count)?.iter().sum())
    }

    /// The entries of [`count`](Self::count) that have a deadline.
    ///
    /// # Errors
    /// As [`count`](Self::count).
    pub fn count_timed(&self, namespace: u16) -> Result<u64> {
        Ok(self.counts(namespace, Stripe::count_timed)?.iter().sum())
    }

    /// A count of each stripe.
    fn counts(&self, namespace: u16, of: fn(&Stripe, u16) -> u64) -> Result<Vec<u64>> {
        if usize::from(namespace) >= NAMESPACES_COUNTED {
            let what = format!("entries are counted in namespaces 0 to {}", NAMESPACES_COUNTED - 1);
            return Err(Error::invalid(format!("{what}, namespace={namespace}")));
        }
        let index = &self.core.index;
        let count = |stripe| {
            let stripe = index.lock(stripe);
            if stripe.is_loading() { Err(loading()) } else { Ok(of(&stripe, namespace)) }
        };
        (0..index.stripe_count()).map(count).collect()
    }

    /// A uniformly random entry of a namespace below 16, chosen by `seed`. Does not count as an access.
    ///
    /// # Errors
    /// As [`count`](Self::count).
    pub fn any_of(&self, namespace: u16, seed: u64) -> Result<Gate<Option<Entry>>> {
        let mut counts = self.counts(namespace, Stripe::count)?;
        let mut seeds = [0; 32];
        seeds[..8].copy_from_slice(&seed.to_le_bytes());
        let mut random = Random::from_seed(seeds);
        loop {
            let total = counts.iter().sum();
            if total == 0 {
                return Ok(self.core.gate(None, Lsn::ZERO));
            }
            let mut rank = random.below(total);
            let chosen = counts.iter().position(|&count| {
                let is_here = rank < count;
                rank = rank.saturating_sub(count);
                is_here
            });
            let stripe = chosen.expect("the rank is below the total");
            if let Some((entry, lsn)) = self.core.any_in(stripe, namespace, &mut random) {
                return Ok(self.core.gate(Some(entry), lsn));
            }
            // All of its entries have expired and wait to be removed.
            counts[stripe] = 0;
        }
    }

    /// What the index knows about an entry, without counting as an access; `None` if it is absent.
    ///
    /// # Errors
    /// `Loading`.
    pub fn about<'k>(&self, key: impl Into<Key<'k>>) -> Result<Option<About>> {
        let (key, core) = (key.into(), &self.core);
        let hash = core.index.hash(key);
        let stripe = core.index.lock(core.index.stripe_of(hash));
        if stripe.is_loading() {
            return Err(loading());
        }
        let current = Current::of(&stripe, hash, key, core.timeline.now());
        Ok(current.live().map(|live| About { bytes: stripe.charge(live.slot), hint: stripe.hint(live.slot) }))
    }

    /// About `limit` entries whose key begins with `prefix`, from `cursor` on. An empty prefix matches its
    /// whole namespace.
    ///
    /// Following the cursor from [`Cursor::START`] to the end returns each key that exists all the time
    /// at least once. A key that is created or removed meanwhile may be missing.
    pub fn scan(&self, cursor: Cursor, prefix: Key<'_>, limit: usize) -> Gate<ScanPage> {
        let is_wanted = |stripe: &Stripe, key: Key<'_>| {
            key.namespace == prefix.namespace && key.bytes.starts_with(prefix.bytes) && stripe.serves(key)
        };
        self.core.scan(cursor, Some(prefix.namespace), limit, is_wanted)
    }
}

impl Engine {
    /// A sample of the keys that were hit since the last call, for [`hit_keys`](crate::internal::hit_keys). At most 257 KiB.
    pub fn take_hits(&self) -> Vec<u8> {
        self.core.hits.take()
    }

    /// Reports hits on the primary, as [`take_hits`](Self::take_hits) returned them there, to the eviction policy. Skips
    /// absent keys, and stops at bytes that are not a key.
    pub fn note_hits(&self, keys: &[u8]) {
        let (index, mut rest) = (&self.core.index, keys);
        while let Some((key, more)) = hits::next(rest) {
            let hash = index.hash(key);
            let mut stripe = index.lock(index.stripe_of(hash));
            if !stripe.is_loading()
                && let Current::Live(live) = Current::of(&stripe, hash, key, self.core.timeline.now())
            {
                stripe.hit(live.slot);
            }
            rest = more;
        }
    }
}

impl Core {
    fn get(self: &Arc<Self>, key: Key<'_>, counts: bool) -> Gate<Option<Entry>> {
        let hash = self.index.hash(key);
        let now = self.timeline.now();
        let current =
            self.read_locked(&mut self.index.lock(self.index.stripe_of(hash)), hash, key, now, counts);
        if counts {
            self.count_read(key, current.live().is_some());
        }
        let rests_on = current.rests_on();
        self.gate(current.into_entry(), rests_on)
    }

    /// Looks a key up in its stripe. If the read `counts`, reports it to the eviction policy.
    #[inline(always)]
    pub(super) fn read_locked(
        &self,
        stripe: &mut Stripe,
        hash: u64,
        key: Key<'_>,
        now: UnixMillis,
        counts: bool,
    ) -> Current {
        self.index.spill_if_testing(stripe, hash, key);
        let current = Current::of(stripe, hash, key, now);
        if let (Current::Live(live), true) = (&current, counts) {
            stripe.hit(live.slot);
        }
        if counts {
            self.sample_read(hash, || stripe.sampled(current.live()?.slot));
        }
        current
    }

    /// Counts a hit or a miss.
    #[inline]
    pub(crate) fn count_read(&self, key: Key<'_>, is_hit: bool) {
        let counter = if is_hit { &self.counters.hits } else { &self.counters.misses };
        let number = counter.fetch_add(1, Ordering::Relaxed);
        if is_hit {
            self.hits.note(number, key);
        }
    }

    /// A uniformly random entry of a namespace in one stripe, and its LSN.
    fn any_in(&self, stripe: usize, namespace: u16, random: &mut Random) -> Option<(Entry, Lsn)> {
        let now = self.timeline.now();
        let is_wanted = |view: &View<'_>| view.blob.key().namespace == namespace && !view.is_hidden(now);
        let share = self.index.lock(stripe).share.clone();
        let is_wanted =
            |view: &View<'_>| is_wanted(view) && share.as_ref().is_none_or(|s| s.has(view.blob.key().bytes));
        let entry = |view: View<'_>| (Entry::new(view.blob.clone(), view.lsn, view.deadline), view.lsn);
        let mut found = None;
        {
            let stripe = self.index.lock(stripe);
            for _ in 0..RANDOM_SLOTS {
                let slot = random.below(stripe.slots() as u64) as u32;
                stripe.visit(slot, 1, |_, view| found = is_wanted(&view).then(|| entry(view)));
                if found.is_some() {
                    return found;
                }
            }
        }
        // Few slots match. Visits all in chunks (reservoir sampling): the nth match replaces the chosen
        // one with a probability of 1/n, so all are equally likely.
        let (mut matches, mut next) = (0, Some(0));
        while let Some(slot) = next {
            let stripe = self.index.lock(stripe);
            next = stripe.visit(stripe.skip_to(Some(namespace), slot), SCAN_CHUNK, |_, view| {
                if is_wanted(&view) {
                    matches += 1;
                    if random.below(matches) == 0 {
                        found = Some(entry(view));
                    }
                }
            });
        }
        found
    }

    /// Entries of the wanted keys, including keys that another data set serves.
    pub(crate) fn scan(
        self: &Arc<Self>,
        cursor: Cursor,
        namespace: Option<u16>,
        limit: usize,
        is_wanted: impl Fn(&Stripe, Key<'_>) -> bool,
    ) -> Gate<ScanPage> {
        let now = self.timeline.now();
        let mut page = ScanPage { entries: Vec::new(), next: None, scanned: 0 };
        let (limit, mut rests_on) = (limit.max(1), Lsn::ZERO);
        page.next = cursor.advance(&self.index, |(mut stripe_no, mut slot)| {
            while stripe_no < self.index.stripe_count() {
                if page.entries.len() >= limit || page.scanned >= SCAN_CALL_MAX {
                    return Some((stripe_no, slot));
                }
                let stripe = self.index.lock(stripe_no);
                rests_on = rests_on.max(if stripe.is_loading() { Lsn::LOADING } else { stripe.flushed_at() });
                slot = stripe.skip_to(namespace, slot);
                let chunk = (limit - page.entries.len()).clamp(SCAN_CHUNK_MIN, SCAN_CHUNK);
                let next = stripe.visit(slot, chunk, |_, view| {
                    if !is_wanted(&stripe, view.blob.key()) {
                        return;
                    }
                    // The absence of a key from the page depends on its removal or its deadline.
                    rests_on = rests_on.max(view.lsn);
                    if !view.is_hidden(now) {
                        page.entries.push(Entry::new(view.blob.clone(), view.lsn, view.deadline));
                    }
                });
                page.scanned += chunk.min(stripe.slots().saturating_sub(slot as usize));
                (stripe_no, slot) = next.map_or((stripe_no + 1, 0), |slot| (stripe_no, slot));
            }
            None
        });
        self.gate(page, rests_on)
    }
}
