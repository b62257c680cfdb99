//! Eviction: makes room for writes. The removal is logged under the same lock that removes the entries.
//!
//! A removal of one key is a frame of which two thirds are header. So under a limit of bytes, a write
//! that finds the cache full evicts a few victims at once, and the next writes find room. A limit of
//! items is exact: each new entry evicts one.

use crate::{
    clock::UnixMillis,
    engine::{core::Core, maintenance::expiry::Backlog, ops::apply::REMOVAL_KEY_OVERHEAD},
    error::{Error, ErrorKind, Result},
    format::{
        frame,
        payload::{Limit, Reason},
    },
    index::{blob::Blob, budget::Need, stripe::Stripe},
    settings::{Eviction, Level},
    tier::pressure::Mark,
    wal::staging::{Permit, Urgency},
};

/// How often a write makes room in other stripes before it gives up.
pub(crate) const ROOM_ATTEMPTS: usize = 16;
/// A removal frame takes no further key once its keys have this many bytes.
const REMOVAL_KEYS_MAX: usize = 512;
/// Maximum number of victims that are evicted ahead of need, so that they share a frame.
const VICTIMS_AHEAD_MAX: usize = 8;
/// A stripe evicts ahead of need only if it holds at least its share, less one part in this many. Otherwise
/// small stripes would keep shrinking.
const SHARE_TOLERANCE: u64 = 16;
/// A write evicts up to one part in this many of the limit in place of tombstones, before it waits for a sync.
const GAP_PART: u64 = 32;
/// In a small cache it evicts up to this many bytes, so that syncs stay rare.
const GAP_BYTES_MIN: u64 = 1 << 20;

/// From this size on, it is worth visiting every stripe to see whether eviction can help a write.
pub(crate) const LARGE_NEED: u64 = 64 << 10;

impl Core {
    /// Log bytes of the removals that a write may cause under its own lock: of one expired entry and
    /// of one batch of victims.
    pub(crate) fn removal_allowance(&self) -> u64 {
        const { assert!(REMOVAL_KEYS_MAX > 2 * frame::HEADER_LEN, "a second header fits beside the expired key") };
        removal_len(self.settings.max_key_bytes) + removal_len(self.config.sizes.key(&self.settings))
    }

    /// Whether a permit has room for a batch of victims beside a frame of `frame` bytes. A long expired key may have used that
    /// room, or the limit of keys may have risen before the stripe was locked.
    pub(crate) fn can_evict(&self, permit: &Permit<'_>, frame: u64) -> bool {
        // The batch takes two frames if some of it are copies of entries that another data set serves.
        let batch = removal_len(self.config.sizes.key(&self.settings)) + 2 * frame::HEADER_LEN as u64;
        self.wal.discards() || frame + batch <= permit.room()
    }

    /// Evicts from this stripe until there is room, or one batch of victims is gone, or nothing
    /// is left. The values go to `freed`. True if there is room. Check [`can_evict`](Self::can_evict) first.
    pub(crate) fn evict_here(
        &self,
        stripe: &mut Stripe,
        permit: &mut Permit<'_>,
        need: Need,
        now: UnixMillis,
        freed: &mut Vec<Blob>,
    ) -> bool {
        let budget = self.index.budget();
        let ahead = self.ahead(stripe, need);
        let gap = self.gap_max(need);
        stripe.sort_deadlines(now);
        let mut victims = Vec::new();
        let mut key_bytes = 0;
        let mut limit = Limit::Bytes;
        while key_bytes < REMOVAL_KEYS_MAX && !stripe.is_importing() && !self.is_hopeless(need) {
            if !budget.over_without_tombstones(need.bytes.saturating_add(gap), need.items)
                && !budget.over_unspillable(need)
            {
                break;
            }
            let must = budget.lacks(need);
            let may = victims.len() < VICTIMS_AHEAD_MAX
                && ahead > 0
                && budget.over_bytes(need.bytes.saturating_add(ahead));
            if !must && !may {
                break;
            }
            if victims.is_empty() && !budget.over_bytes(need.bytes) && !budget.over_unspillable(need) {
                limit = Limit::Items;
            }
            let Some(slot) = stripe.take_victim() else { break };
            victims.push(slot);
            key_bytes += stripe.view(slot).blob.key().bytes.len() + REMOVAL_KEY_OVERHEAD;
        }
        if !victims.is_empty() {
            freed.append(&mut self.remove(stripe, permit, Reason::Evicted(limit), &victims, now).1);
            self.counters.evictions.add(stripe.eviction(), limit, victims.len() as u64);
        }
        !budget.lacks(need)
    }

    /// How far eviction may take the live entries below the limit. If room is still lacking then, tombstones have it, and the next
    /// sync frees them. The tombstone of a small entry is nearly as large as the entry, so evicting for them could empty the cache.
    fn gap_max(&self, need: Need) -> u64 {
        match self.index.budget().max_bytes() {
            Some(max) if need != Need::default() => (max / GAP_PART).max(GAP_BYTES_MIN),
            _ => 0,
        }
    }

    /// Bytes to free beyond what this write needs, so that the next writes find room. Zero unless the limit
    /// of bytes is exceeded.
    fn ahead(&self, stripe: &Stripe, need: Need) -> u64 {
        let budget = self.index.budget();
        if !budget.over_bytes(need.bytes) {
            return 0;
        }
        let share = budget.used().bytes / self.index.stripe_count() as u64;
        if stripe.used().bytes < share - share / SHARE_TOLERANCE { 0 } else { budget.ahead(need.bytes) }
    }

    /// Refuses a write that would not fit into an empty cache, so that nothing is evicted for it.
    ///
    /// # Errors
    /// `TooLarge`.
    pub(crate) fn check_fits(&self, need: Need) -> Result<()> {
        if self.index.budget().holds(need.bytes, need.items) {
            return Ok(());
        }
        let Need { bytes, items, .. } = need;
        Err(Error::new(
            ErrorKind::TooLarge,
            format!(
                "the write is larger than the cache, bytes={bytes} items={items} {}",
                self.index.budget().limits()
            ),
        ))
    }

    /// Evicts a batch from each stripe in turn, this one last, until there is room. No stripe may be
    /// locked. With the policy `noeviction` only expired entries make room.
    ///
    /// # Errors
    /// `TooLarge`; `CacheFull` if nothing may be evicted; `DiskFull`; `Halted`; `Closed`; else `Overloaded`:
    /// retry after the next sync.
    pub(crate) fn evict_elsewhere(&self, own: usize, need: Need) -> Result<()> {
        self.check_fits(need)?;
        // A large write that cannot fit beside the protected entries must not evict all others first.
        if self.index.lock(own).never_evicts()
            || need.bytes >= LARGE_NEED && !self.index.budget().holds(need.bytes + self.protected_bytes(), 0)
            || self.is_hopeless(need)
        {
            return self.expire_for_room(need);
        }
        let count = self.index.stripe_count();
        let mut evicted = true;
        // A batch from each in turn, so that a large entry does not empty whole stripes.
        while std::mem::take(&mut evicted) {
            for other in (1..=count).map(|i| (own + i) % count) {
                let mut permit = self.wal.admit(0, self.removal_allowance(), Urgency::Write)?;
                let mut freed = Vec::new();
                let mut stripe = self.index.lock(other);
                if !self.can_evict(&permit, 0) {
                    continue;
                }
                stripe.reap(self.committed());
                let before = stripe.len();
                if self.evict_here(&mut stripe, &mut permit, need, self.timeline.now(), &mut freed) {
                    return Ok(());
                }
                evicted |= stripe.len() < before;
            }
        }
        let stripes = || (0..count).map(|stripe| self.index.lock(stripe));
        if stripes().any(|stripe| stripe.protected() > 0)
            && stripes().all(|stripe| stripe.len() == stripe.protected())
        {
            return self.expire_for_room(need);
        }
        // Tombstones take up room until their removals are durable, or other writers used the freed space.
        self.wal.ask(self.wal.appended(), Level::Disk);
        Err(Error::new(ErrorKind::Overloaded, "the cache has no room until the next sync"))
    }

    /// Whether no eviction can make room for the unspillable bytes of a write.
    fn is_hopeless(&self, need: Need) -> bool {
        self.index.tier().is_some_and(|(_, tier)| tier.is_hopeless(need.residency.unspillable))
    }

    /// Refuses a write that adds resident bytes while too few have spilled.
    #[inline]
    pub(crate) fn check_resident(&self, need: Need) -> Result<()> {
        if need.residency.resident > 0 { self.index.check_resident(Mark::Write) } else { Ok(()) }
    }

    pub(crate) fn protected_bytes(&self) -> u64 {
        (0..self.index.stripe_count()).map(|stripe| self.index.lock(stripe).protected_bytes()).sum()
    }

    /// Evicts entries until the cache is within its limits.
    ///
    /// # Errors
    /// As [`evict_elsewhere`](Self::evict_elsewhere).
    pub(crate) fn evict_excess(&self) -> Result<()> {
        if self.index.budget().over(0, 0) { self.evict_elsewhere(0, Need::default()) } else { Ok(()) }
    }

    /// Removes expired entries until there is room: nothing may be evicted.
    fn expire_for_room(&self, need: Need) -> Result<()> {
        let budget = self.index.budget();
        for stripe in 0..self.index.stripe_count() {
            while budget.lacks(need) && matches!(self.expire_portion(stripe)?, Backlog::More) {}
        }
        if !budget.lacks(need) {
            return Ok(());
        }
        if budget.over_unspillable(need) {
            let what = "memory is full of keys, short values and large collections, which cannot spill: delete entries, or raise the resident limit";
            return Err(Error::new(ErrorKind::CacheFull, what));
        }
        if budget.over_without_tombstones(need.bytes, need.items) {
            let mut remedy = "choose a policy that evicts";
            let why = match self.eviction() {
                _ if self.index.lock(0).is_importing() => "evicts nothing during an import",
                Eviction::NoEviction => "its eviction policy is noeviction",
                _ if self.index.lock(0).protects_prefixes() => {
                    remedy = "protect fewer prefixes";
                    "never-evict or its eviction policy keeps the entries that are left"
                }
                _ => "its eviction policy keeps the entries that are left, which have no deadline",
            };
            let what = format!("the cache is full and {why}: delete entries, raise its limits, or {remedy}");
            return Err(Error::new(ErrorKind::CacheFull, what));
        }
        self.wal.ask(self.wal.appended(), Level::Disk);
        Err(Error::new(ErrorKind::Overloaded, "the cache has no room until the next sync"))
    }
}

/// The longest removal frame whose last key has this length.
fn removal_len(key_len: usize) -> u64 {
    frame::disk_len(key_len + REMOVAL_KEYS_MAX + 2 * REMOVAL_KEY_OVERHEAD) as u64
}

/// Concurrent writes used the freed space [`ROOM_ATTEMPTS`] times in a row.
pub(crate) fn outrun() -> Error {
    Error::new(ErrorKind::Overloaded, "other writers filled the space that was freed for this write")
}
