//! Eviction while a start fills the index.
//!
//! The data may exceed the limits: they were lowered, or the log contains entries that it evicts
//! later. Nothing can be appended to the log before all of it was read and judged. So the index
//! remembers evictions during the load, and they are logged before the first request is served
//! ([`log`]): an evicted key never comes back, even on a start with higher limits.
//!
//! The coldest entries are evicted first. Each leaves a tombstone with its key and LSN, which later
//! frames treat like an entry: a newer put brings the key back, a newer removal ends the tombstone.
//! With small values, tombstones could fill the memory. When they exceed their share, entries are
//! evicted by age: all that were last written before some LSN. That needs one frame and no tombstones.
//!
//! Only strings are evicted here, and none in the scope `Volatile`, where a later frame may remove a deadline. With protected
//! prefixes none are evicted either, because the frame of an eviction by age cannot spare them. The rest follows when the engine
//! runs, so a lowered limit may be exceeded during one start.
//!
//! A start with the limits of the last run evicts nothing. During the load the stripes are at different
//! positions of the log, so the index may exceed the limits by the changes in flight; see [`tolerance`].
//!
//! After a crash before the end, some or none of the removals are logged. No request was served, and
//! the next start evicts again.

use std::sync::OnceLock;

use crate::{
    clock::UnixMillis,
    engine::{
        core::Role,
        maintenance::expiry::{fitting, portion_bytes},
        value::version_of,
    },
    error::{Error, ErrorKind, Result},
    format::{
        frame::Kind,
        payload::{Limit, Reason, encode_evict_before, encode_remove},
    },
    index::{Index, apply::Change, blob::Blob, slab::Slot, stripe::Lookup},
    lsn::Lsn,
    settings::{Eviction, Level, Scope, Settings},
    sync::{AtomicU64, Mutex, MutexGuard, Ordering},
    tier::pressure::Mark,
    wal::{
        Wal,
        staging::{Body, Urgency},
    },
};

/// A snapshot may exceed the limit by one part in this many, because its stripes are written at different
/// times. Larger values vary more.
const DRIFT_PART: u64 = 32;
/// Eviction by age removes one part in this many of the entries at once.
const OLDEST_PART: usize = 16;
/// LSNs that are sampled in each stripe to find the age of that part.
const SAMPLES: usize = 64;

/// How many bytes of changes may be in flight.
#[derive(Clone, Copy, Debug)]
pub(crate) struct InFlight {
    /// In batches that are being filled.
    pub(crate) gathered: usize,
    /// In batches that wait to be applied.
    pub(crate) waiting: usize,
}

impl InFlight {
    /// At most `bytes` in all, besides one change that is larger.
    pub(crate) fn up_to(bytes: usize) -> InFlight {
        InFlight { gathered: bytes / 4, waiting: bytes / 4 * 3 }
    }

    /// Bytes in total.
    pub(crate) fn bytes(self) -> usize {
        self.gathered + self.waiting
    }
}

/// Keeps the index near its limits while a start fills it.
#[derive(Debug)]
pub(crate) struct StartEviction<'a> {
    pub(crate) index: &'a Index,
    tolerance: u64,
    /// Bytes that may be in the index twice until replay has ended.
    duplicated: AtomicU64,
    never_evicts: bool,
    role: Role,
    state: Mutex<State>,
    /// The first error of the tier. Nothing more is loaded after it.
    tier_error: OnceLock<Error>,
}

#[derive(Debug, Default)]
struct State {
    /// The stripe that evicts next.
    next: usize,
    evicted: u64,
}

/// By how many bytes the limits may be exceeded during the load.
fn tolerance(settings: &Settings, in_flight: InFlight) -> u64 {
    in_flight.bytes() as u64 + settings.max_bytes.unwrap_or(0) / DRIFT_PART
}

impl<'a> StartEviction<'a> {
    pub(crate) fn new(index: &'a Index, settings: &Settings, in_flight: InFlight, role: Role) -> Self {
        StartEviction {
            index,
            tolerance: tolerance(settings, in_flight),
            duplicated: AtomicU64::new(0),
            never_evicts: role == Role::Replica
                || index.lock(0).never_evicts()
                || index.lock(0).protects_prefixes()
                || index.lock(0).scope() == Scope::Volatile,
            role,
            state: Mutex::default(),
            tier_error: OnceLock::new(),
        }
    }

    /// Evicts nothing for a value of this many bytes, which may be a duplicate.
    pub(crate) fn tolerate(&self, bytes: u64) {
        self.duplicated.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Entries that were evicted.
    pub(crate) fn evicted(&self) -> u64 {
        self.lock().evicted
    }

    /// Whether all of the data fits. If not, the start-up warning: how many entries were evicted, or that the
    /// policy forbids eviction.
    ///
    /// # Errors
    /// `Invalid` for a replica whose limit is too low: it holds what its primary holds.
    pub(crate) fn check(&self, settings: &Settings) -> Result<Option<String>> {
        let evicted = self.evicted();
        if evicted > 0 {
            return Ok(Some(format!(
                "the data was larger than its limit, so entries were evicted, count={evicted}"
            )));
        }
        let excess = self.index.budget().excess();
        // A replica that was opened without a limit holds whatever its primary holds.
        let is_unlimited = self.role == Role::Replica && settings.max_bytes.or(settings.max_items).is_none();
        if excess <= self.tolerance || is_unlimited {
            return Ok(None);
        }
        if self.role == Role::Replica {
            let limit = settings.max_bytes.unwrap_or(0);
            return Err(Error::invalid(format!(
                "the data does not fit into the memory limit, and a replica evicts nothing by itself: raise the \
                 limit, limit_bytes={limit} needed_bytes={}",
                limit + excess
            )));
        }
        Ok(Some(format!(
            "the data is larger than its limit: what the eviction policy may evict is evicted now, and if that is too \
             little, writes that need room are refused until entries are deleted or the limit is raised, excess_bytes={excess}"
        )))
    }

    /// Empties the index: what was loaded so far is not used. No other thread may load meanwhile.
    pub(crate) fn start_over(&self, eviction: Eviction) {
        self.index.reset(eviction);
        *self.lock() = State::default();
    }

    /// Evicts and spills what exceeds the limits. No stripe may be locked.
    pub(crate) fn make_room(&self) {
        self.evict_excess();
        // Data that was in memory because the tier was full must fit there again.
        self.with_tier(|index| {
            index.spill_down_to(Mark::Spill).or_else(|e| {
                if index.is_above(Mark::Startup) || index.halt().cause().is_some() { Err(e) } else { Ok(()) }
            })
        });
    }

    /// Runs work that may use the tier. `None` if it fails, or if earlier work has.
    pub(crate) fn with_tier<T>(&self, work: impl FnOnce(&'a Index) -> Result<T>) -> Option<T> {
        self.check_tier()
            .and_then(|()| work(self.index))
            .map_err(|error| self.tier_error.get_or_init(|| error))
            .ok()
    }

    /// # Errors
    /// The tier has failed, so the index is incomplete.
    pub(crate) fn check_tier(&self) -> Result<()> {
        self.tier_error.get().cloned().map_or(Ok(()), Err)
    }

    /// Evicts down to the limits if they are exceeded by more than the tolerance. No stripe may be
    /// locked. Other loading threads wait meanwhile, so entries are not added faster than they are evicted.
    fn evict_excess(&self) {
        let budget = self.index.budget();
        let tolerance = self.tolerance + self.duplicated.load(Ordering::Relaxed) + budget.oversize();
        if budget.excess() <= tolerance || self.never_evicts {
            return;
        }
        let mut state = self.lock();
        // Another thread may have made room meanwhile.
        if budget.excess() <= tolerance {
            return;
        }
        while budget.excess() > 0 {
            if budget.has_many_tombstones() {
                state.evicted += self.evict_oldest();
                continue;
            }
            let evicted = self.evict_coldest(&mut state.next);
            state.evicted += evicted;
            if evicted == 0 {
                // A custom policy may return no victim.
                break;
            }
        }
    }

    /// One round through the stripes. Evicts from each what exceeds its share.
    fn evict_coldest(&self, next: &mut usize) -> u64 {
        let (budget, count) = (self.index.budget(), self.index.stripe_count());
        let share = budget.used().live_bytes().saturating_sub(budget.excess()) / count as u64;
        let mut evicted = 0;
        for _ in 0..count {
            let mut stripe = self.index.lock(*next);
            *next = (*next + 1) % count;
            let surplus = stripe.used().live_bytes().saturating_sub(share);
            evicted += stripe.evict_coldest(surplus.min(budget.excess()));
            if budget.excess() == 0 {
                break;
            }
        }
        evicted
    }

    /// Evicts the entries that were written longest ago, and drops the tombstones of that time.
    fn evict_oldest(&self) -> u64 {
        let stripes = || (0..self.index.stripe_count()).map(|number| self.index.lock(number));
        let mut lsns = Vec::new();
        stripes().for_each(|stripe| stripe.sample_lsns(SAMPLES, &mut lsns));
        lsns.sort_unstable();
        let Some(&Lsn(last)) = lsns.get(lsns.len() / OLDEST_PART) else { return 0 };
        stripes().map(|mut stripe| stripe.evict_before(Lsn(last + 1))).sum()
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("eviction does not panic")
    }
}

/// Logs the evictions, in this thread. When this returns, they are durable.
///
/// # Errors
/// `DiskFull` if the log has no room for it; `Halted`.
pub(crate) fn log(index: &Index, wal: &Wal, settings: &Settings) -> Result<()> {
    let bytes_max = portion_bytes(settings);
    let mut before = Lsn::ZERO;
    for number in 0..index.stripe_count() {
        before = before.max(index.lock(number).evicted_before());
        log_tombstones(index, number, wal, bytes_max)?;
    }
    if before > Lsn::ZERO {
        let mut payload = Vec::new();
        encode_evict_before(before, &mut payload);
        append(wal, &payload)?;
    }
    wal.drive_until(Level::Disk, wal.appended())
}

/// No reads are served yet, so tombstones can be dropped before the removals are durable.
fn log_tombstones(index: &Index, number: usize, wal: &Wal, bytes_max: usize) -> Result<()> {
    let mut gone: Vec<(Slot, Blob, u64)> = Vec::new();
    index.lock(number).visit(0, usize::MAX, |slot, view| {
        if view.is_tombstone {
            gone.push((slot, view.blob.clone(), version_of(view.blob, view.lsn)));
        }
    });
    let (mut payload, mut rest) = (Vec::new(), &gone[..]);
    while !rest.is_empty() {
        let (now, later) = rest.split_at(fitting(rest.iter().map(|(_, blob, _)| blob.key()), bytes_max));
        payload.clear();
        let removed = now.iter().map(|(_, blob, version)| (blob.key(), *version));
        encode_remove(Reason::Evicted(Limit::AtStart), removed, &mut payload);
        let lsn = append(wal, &payload)?;
        let mut stripe = index.lock(number);
        for (slot, ..) in now {
            stripe.apply(Lookup::Found(*slot), lsn, Change::Remove { evicted: true }, false);
        }
        rest = later;
    }
    Ok(())
}

fn append(wal: &Wal, payload: &[u8]) -> Result<Lsn> {
    let body = Body::copied(payload);
    let mut permit = wal.admit_inline(body.frame_len(), Urgency::Delete).map_err(no_room)?;
    Ok(wal.append(&mut permit, Kind::Remove, body, UnixMillis(0)))
}

fn no_room(e: Error) -> Error {
    if e.kind() != ErrorKind::DiskFull {
        return e;
    }
    let what = "the data is larger than its limit, and the disk has no room to log the evictions: free \
                space on the disk, or start with a higher limit";
    Error::new(ErrorKind::DiskFull, format!("{what}: {e}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        engine::recovery::replay::replay,
        format::{
            op::{Key, Op, Put},
            payload::Payload,
        },
    };

    const LIMIT: u64 = 8 << 20;

    fn settings(eviction: Eviction) -> Settings {
        Settings { max_bytes: Some(LIMIT), stripes: Some(16), eviction, ..Settings::new("unused") }
    }

    /// Replays puts of five times the limit, with touches of older keys among them. Returns the peak and the evictions.
    fn peak(settings: &Settings, value_len: usize) -> (u64, u64) {
        let index = Index::new(settings, &[7; 16], 2, None);
        let in_flight = InFlight::up_to(1 << 20);
        let eviction = StartEviction::new(&index, settings, in_flight, Role::Primary);
        let value = vec![7; value_len];
        let mut peak = 0;
        replay(&eviction, 1, in_flight, |replay| {
            for number in 0..5 * LIMIT / (value_len as u64 + 100) {
                let (key, older) = (number.to_le_bytes(), (number / 2).to_le_bytes());
                let bare = Blob::bare(Key::from(&key));
                let put = Put { value: &value, ..bare.as_put(None) };
                replay.frame(Lsn(2 * number + 1), &Payload::Op(Op::Put(put)));
                let touch = Op::Touch { key: Key::from(&older), deadline: None };
                replay.frame(Lsn(2 * number + 2), &Payload::Op(touch));
                peak = peak.max(index.budget().used().bytes);
            }
        });
        (peak, eviction.evicted())
    }

    #[test]
    fn the_index_stays_near_its_limit_while_five_times_as_much_is_loaded() {
        for value_len in [10, 200, 40_000, 1 << 20] {
            let (peak, evicted) = peak(&settings(Eviction::S3Fifo), value_len);
            assert!(peak <= LIMIT + (2 << 20) + value_len as u64, "value_len={value_len} peak={peak}");
            assert!(evicted > 0, "value_len={value_len}");
        }
    }

    #[test]
    fn a_policy_that_never_evicts_keeps_everything() {
        let (peak, evicted) = peak(&settings(Eviction::NoEviction), 40_000);
        assert_eq!(evicted, 0);
        assert!(peak > 4 * LIMIT, "peak={peak}");
    }
}
