//! The usage of the cache, and its limits.
//!
//! The limits apply to the cache as a whole: the stripes share one [`Budget`], so a stripe that
//! holds more than its share borrows from the others. Each stripe adds and subtracts what changes
//! under its own lock; the sums are exact whenever no lock is held.
//!
//! A removal frees the value at once, and the key only when it is durable: until then the key is a
//! tombstone. If all tombstones counted, a full cache of small entries would have to evict several
//! entries for each new one while the disk is busy. So tombstones up to 1/128 of the limit do not
//! count. Those beyond do, so memory stays within the limit plus that part.

use crate::{
    index::{
        blob::Blob,
        residency::{Residency, TierBudget, shift},
    },
    limits::USUAL_ENTRY_BYTES_MAX,
    sync::{AtomicU64, Ordering},
};

/// Tombstones may take one part in this many of the limit, on top of it.
const FREE_RIDE_PART: u64 = 128;

/// A write that needs room also makes room for this many later writes, so that the removals share a
/// frame: for a single key the header is twice as long as the payload.
const WRITES_AHEAD: u64 = 7;
/// But this frees at most one part in this many of the limit, so that a small cache stays full.
const AHEAD_PART: u64 = 512;

/// Consumers may exceed a limit by one part in this many. A startup tolerates as much.
const RESERVE_PART: u64 = 32;
/// A small cache gets this much for them, up to a quarter of its limit.
const RESERVE_BYTES_MIN: u64 = 4 << 20;
const RESERVE_ITEMS_MIN: u64 = 4096;
/// Caps [`Budget::oversize`], because a collection of any size arrives at once when it is renamed.
const OVERSIZE_MAX: u64 = 128 << 20;
/// Means that there is no limit.
const NO_LIMIT: u64 = u64::MAX;

/// The usage of all stripes together, and the limits.
#[derive(Debug)]
pub(crate) struct Budget {
    items: AtomicU64,
    bytes: AtomicU64,
    tombstone_bytes: AtomicU64,
    /// The concurrency tests never change it.
    max_items: std::sync::atomic::AtomicU64,
    /// Can be changed while writes continue.
    max_bytes: AtomicU64,
    /// The coarse time of [`super::idle`], in seconds. The concurrency tests never advance it.
    pub(crate) seconds: std::sync::atomic::AtomicU32,
    /// The lowest bytes and items that consumers have found in a full cache since startup, or since a limit was lowered.
    lowest: [AtomicU64; 2],
    /// See [`Budget::oversize`]. The concurrency tests never change it.
    oversize: std::sync::atomic::AtomicU64,
    /// The sums and the limit of the tier, if there is one.
    pub(crate) tier: Option<TierBudget>,
}

/// The usage of an entry, of a stripe or of the cache.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Usage {
    /// Live entries.
    pub(crate) items: u64,
    /// Charges of live entries and tombstones.
    pub(crate) bytes: u64,
    /// The part of `bytes` that is tombstones.
    pub(crate) tombstone_bytes: u64,
}

/// What a write adds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Need {
    pub bytes: u64,
    pub items: u64,
    /// Zero without a tier.
    pub residency: Residency,
}

impl Usage {
    /// Charges of live entries.
    pub(crate) fn live_bytes(self) -> u64 {
        // The two sums are not read at the same moment.
        self.bytes.saturating_sub(self.tombstone_bytes)
    }

    /// The bytes that count against a limit of `max` bytes: all but the exempt tombstones.
    fn counted(self, max: u64) -> u64 {
        self.bytes.saturating_sub(self.tombstone_bytes.min(max / FREE_RIDE_PART))
    }
}

impl Budget {
    pub(crate) fn new(max_items: Option<u64>, max_bytes: Option<u64>) -> Budget {
        Budget {
            items: AtomicU64::new(0),
            bytes: AtomicU64::new(0),
            tombstone_bytes: AtomicU64::new(0),
            seconds: 0.into(),
            max_items: max_items.unwrap_or(NO_LIMIT).into(),
            max_bytes: AtomicU64::new(max_bytes.unwrap_or(NO_LIMIT)),
            lowest: [u64::MAX; 2].map(AtomicU64::new),
            oversize: 0.into(),
            tier: None,
        }
    }

    /// Whether a write must evict, or be refused.
    #[inline]
    pub(crate) fn lacks(&self, need: Need) -> bool {
        self.over(need.bytes, need.items) || self.over_unspillable(need)
    }

    /// Whether a write would exceed the limit of the bytes that cannot spill.
    #[inline]
    pub(crate) fn over_unspillable(&self, need: Need) -> bool {
        self.tier.as_ref().is_some_and(|tier| tier.over(need.residency.unspillable))
    }

    /// The memory of an entry with this blob. Zero without a tier.
    #[inline]
    pub(crate) fn residency_of(&self, blob: &Blob) -> Residency {
        self.tier.as_ref().map_or_else(Residency::default, |tier| tier.of(blob))
    }

    /// Whether a limit is exceeded once `extra_bytes` and `extra_items` are added.
    pub(crate) fn over(&self, extra_bytes: u64, extra_items: u64) -> bool {
        let items = self.items.load(Ordering::Relaxed);
        exceeds(items, extra_items, self.max_items()) || self.over_bytes(extra_bytes)
    }

    /// Whether a limit is exceeded once `extra_bytes` and `extra_items` are added, if the limit of bytes were higher by `slack`.
    /// Without extra bytes that limit is ignored.
    pub(crate) fn over_by(&self, extra_bytes: u64, extra_items: u64, slack: u64) -> bool {
        let over_bytes =
            |max: u64| exceeds(self.used().counted(max), extra_bytes, Some(max.saturating_add(slack)));
        exceeds(self.items.load(Ordering::Relaxed), extra_items, self.max_items())
            || extra_bytes > 0 && self.max_bytes().is_some_and(over_bytes)
    }

    /// Whether the limit of bytes is exceeded once `extra` bytes are added.
    pub(crate) fn over_bytes(&self, extra: u64) -> bool {
        self.max_bytes().is_some_and(|max| exceeds(self.used().counted(max), extra, Some(max)))
    }

    /// Whether any of the reserve of consumers is left. It lies above the limits, or above the data if a limit was set below that.
    /// The last write may exceed it, so that no job is too large to be taken.
    pub(crate) fn has_reserve(&self) -> bool {
        let is_left = |used: u64, max: Option<u64>, lowest: &AtomicU64, min: u64| {
            max.is_none_or(|max| {
                let base = lowest.load(Ordering::Relaxed).max(max);
                used.saturating_sub(base) <= reserve_of(max, min)
            })
        };
        let (used, [bytes, items]) = (self.used(), &self.lowest);
        is_left(used.live_bytes(), self.max_bytes(), bytes, RESERVE_BYTES_MIN)
            && is_left(used.items, self.max_items(), items, RESERVE_ITEMS_MIN)
    }

    /// As [`has_reserve`](Self::has_reserve), for a consumer that needs it. From now on it begins no higher than the present data.
    pub(crate) fn claim_reserve(&self) -> bool {
        let (used, [bytes, items]) = (self.used(), &self.lowest);
        bytes.fetch_min(used.live_bytes(), Ordering::Relaxed);
        items.fetch_min(used.items, Ordering::Relaxed);
        self.has_reserve()
    }

    /// The bytes that one consumer should add at most: the free ones, and a part of the reserve that leaves room for others.
    pub(crate) fn consumer_share(&self) -> u64 {
        let by_charge = self.max_bytes().map_or(u64::MAX, |max| {
            max.saturating_sub(self.used().bytes).max(reserve_of(max, RESERVE_BYTES_MIN) / 4)
        });
        self.tier.as_ref().map_or(by_charge, |tier| by_charge.min(tier.consumer_room() / 4))
    }

    /// The bytes to free until both limits hold. Entries above a limit of items count with
    /// their average size.
    pub(crate) fn excess(&self) -> u64 {
        let used = self.used();
        let by_items = self.max_items().map_or(0, |max| {
            used.items.saturating_sub(max).saturating_mul(used.live_bytes()) / used.items.max(1)
        });
        let by_bytes = self.max_bytes().map_or(0, |max| used.counted(max).saturating_sub(max));
        by_items.max(by_bytes)
    }

    /// Whether tombstones take more than their exempt part.
    pub(crate) fn has_many_tombstones(&self) -> bool {
        let used = self.used();
        used.tombstone_bytes > self.max_bytes().unwrap_or(used.bytes) / FREE_RIDE_PART
    }

    /// Bytes to free ahead of need, for writes that need `bytes` each: enough for a few of them, but only
    /// a small part of the cache. Zero without a limit of bytes.
    pub(crate) fn ahead(&self, bytes: u64) -> u64 {
        let max = self.max_bytes().unwrap_or(0);
        bytes.saturating_mul(WRITES_AHEAD).min(max / AHEAD_PART)
    }

    /// As [`over`](Self::over), but without any tombstones. If true, a sync does not make enough room.
    pub(crate) fn over_without_tombstones(&self, extra_bytes: u64, extra_items: u64) -> bool {
        let used = self.used();
        exceeds(used.items, extra_items, self.max_items())
            || exceeds(used.live_bytes(), extra_bytes, self.max_bytes())
    }

    /// Whether this much would fit into an empty cache.
    pub(crate) fn holds(&self, bytes: u64, items: u64) -> bool {
        !exceeds(0, items, self.max_items()) && !exceeds(0, bytes, self.max_bytes())
    }

    /// The limits, for messages.
    pub(crate) fn limits(&self) -> String {
        let named = |name: &str, max: Option<u64>| max.map(|max| format!("{name}={max}"));
        let limits = [named("max_bytes", self.max_bytes()), named("max_items", self.max_items())];
        limits.into_iter().flatten().collect::<Vec<_>>().join(" ")
    }

    /// Changes the limit of bytes. The caller must then evict down to it.
    pub(crate) fn set_max_bytes(&self, max: u64) {
        if max < self.max_bytes.swap(max, Ordering::Relaxed) {
            self.lowest[0].store(u64::MAX, Ordering::Relaxed);
        }
    }

    /// Changes the limit of items. The caller must then evict down to it.
    pub(crate) fn set_max_items(&self, max: u64) {
        if max < self.max_items.swap(max, Ordering::Relaxed) {
            self.lowest[1].store(u64::MAX, Ordering::Relaxed);
        }
    }

    /// The limit of items, if there is one.
    pub(crate) fn max_items(&self) -> Option<u64> {
        Some(self.max_items.load(Ordering::Relaxed)).filter(|max| *max != NO_LIMIT)
    }

    /// The current usage.
    pub(crate) fn used(&self) -> Usage {
        Usage {
            items: self.items.load(Ordering::Relaxed),
            bytes: self.bytes.load(Ordering::Relaxed),
            tombstone_bytes: self.tombstone_bytes.load(Ordering::Relaxed),
        }
    }

    /// The limit in bytes, if there is one.
    pub(crate) fn max_bytes(&self) -> Option<u64> {
        Some(self.max_bytes.load(Ordering::Relaxed)).filter(|max| *max != NO_LIMIT)
    }

    /// Notes that the usage of a stripe has changed from `before` to `after`.
    pub(super) fn change(&self, before: Usage, after: Usage) {
        shift(&self.items, before.items, after.items);
        shift(&self.bytes, before.bytes, after.bytes);
        shift(&self.tombstone_bytes, before.tombstone_bytes, after.tombstone_bytes);
        if after.bytes > before.bytes + USUAL_ENTRY_BYTES_MAX {
            self.oversize.fetch_max((2 * (after.bytes - before.bytes)).min(OVERSIZE_MAX), Ordering::Relaxed);
        }
    }

    /// The bytes to add to a fixed margin, so that it takes two of the largest entries since startup. Zero while all were of usual size.
    pub(crate) fn oversize(&self) -> u64 {
        self.oversize.load(Ordering::Relaxed)
    }
}

fn reserve_of(max: u64, min: u64) -> u64 {
    (max / RESERVE_PART).max(min.min(max / 4))
}

fn exceeds(used: u64, extra: u64, max: Option<u64>) -> bool {
    max.is_some_and(|max| used.saturating_add(extra) > max)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn holding(max_items: Option<u64>, max_bytes: Option<u64>, usage: Usage) -> Budget {
        let budget = Budget::new(max_items, max_bytes);
        budget.change(Usage::default(), usage);
        budget
    }

    #[test]
    fn margins_grow_only_after_an_unusually_large_entry() {
        let after =
            |mib: u64| holding(None, None, Usage { bytes: mib << 20, ..Usage::default() }).oversize() >> 20;
        assert_eq!([16, 20, 64, 1000].map(after), [0, 40, 128, 128]);
    }

    #[test]
    fn a_limit_is_exceeded_only_beyond_it() {
        let usage = Usage { items: 3, bytes: 100, tombstone_bytes: 0 };
        let budget = holding(Some(4), Some(110), usage);
        assert!(!budget.over(10, 1));
        assert!(budget.over(11, 1));
        assert!(budget.over(10, 2));
        assert!(!holding(None, None, usage).over(u64::MAX, u64::MAX));
        assert!(budget.holds(110, 4));
        assert!(!budget.holds(111, 1) && !budget.holds(1, 5));
    }

    #[test]
    fn room_is_made_ahead_only_for_a_small_part_of_the_limit_and_never_for_items() {
        assert_eq!(holding(None, Some(512 << 10), Usage::default()).ahead(100), 700);
        assert_eq!(holding(None, Some(512 << 10), Usage::default()).ahead(1000), 1 << 10);
        assert_eq!(holding(Some(10), None, Usage::default()).ahead(100), 0);
        assert!(!holding(Some(1), None, Usage { items: 9, ..Usage::default() }).over_bytes(u64::MAX));
    }

    #[test]
    fn few_tombstones_ride_free_and_many_count() {
        let usage = |tombstone_bytes| Usage { items: 1, bytes: 1280 + tombstone_bytes, tombstone_bytes };
        assert!(!holding(None, Some(1280), usage(10)).over(0, 0));
        assert!(holding(None, Some(1280), usage(11)).over(0, 0));
    }
}
