//! The tier as callers see it: loading cold values, its limits and statistics, and the thread that spills.

use std::{
    ops::Deref,
    sync::{Arc, atomic::Ordering},
    thread,
    time::Duration,
};

use crate::{
    engine::{
        core::{Background, Core, Engine},
        value::Entry,
    },
    error::{Error, ErrorKind, Result},
    format::op::Key,
    histogram::Distribution,
    index::{Index, pins::PinSet},
    tier::TierSettings,
};

/// The spiller looks for garbage this often, and retries a failed write. Writers wake it earlier.
const SPILL_EVERY: Duration = Duration::from_millis(100);
/// The cold values of one transaction may take this many bytes, or twice the longest value.
const PINNED_BYTES_MAX: usize = 256 << 20;

/// Statistics of the tier. Each number is read separately.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct TierStats {
    /// The limit that was set.
    pub max_resident: u64,
    /// The limit of the next startup.
    pub startup_resident: u64,
    /// The limit in force, which [memory pressure](Engine::shrink_resident) may have lowered.
    pub resident_target: u64,
    /// Bytes of the entries in memory.
    pub resident_bytes: u64,
    /// The resident bytes that cannot spill: keys, stubs, short values and large collections.
    pub unspillable_bytes: u64,
    /// Above this many unspillable bytes, writes evict or are refused.
    pub unspillable_max: u64,
    /// The unspillable bytes of the entries that the [scope](crate::internal::Scope) of eviction keeps.
    pub protected_bytes: u64,
    /// Bytes of the values in the tier.
    pub cold_bytes: u64,
    /// The disk space of the tier's file.
    pub file_bytes: u64,
    /// Bytes that were written to the tier.
    pub written_bytes: u64,
    /// How long each read of a value took, in nanoseconds.
    pub read_times: Distribution,
    /// Why values cannot spill or be read at the moment.
    pub problem: Option<Error>,
    /// For how long the tier's disk has been hanging; zero if it is not.
    pub hung_for: Duration,
}

#[derive(Debug)]
struct IndexOf(Arc<Core>);

impl Deref for IndexOf {
    type Target = Index;

    fn deref(&self) -> &Index {
        &self.0.index
    }
}

/// Keys whose values stay in memory until this is dropped. It must not be used or dropped inside a transaction.
#[derive(Debug)]
pub struct Pins(PinSet<IndexOf>);

impl Pins {
    /// Pins a key.
    pub fn add(&mut self, key: Key<'_>) {
        self.0.add(key);
    }

    /// Pins a key that may be needed soon, if its value is cold and [`bytes`](Self::bytes) stays within `bytes_max`.
    pub fn add_ahead(&mut self, key: Key<'_>, bytes_max: usize) {
        let room = bytes_max.saturating_sub(self.bytes());
        self.0.add_if(key, |len| len.is_some_and(|len| len <= room));
    }

    /// The memory that the pinned cold values take once they are loaded.
    pub fn bytes(&self) -> usize {
        self.0.bytes
    }

    /// Whether all pinned values are in memory.
    pub fn is_loaded(&self) -> bool {
        self.0.is_loaded()
    }

    /// Loads about a megabyte of the pinned values in parallel, so that a timeout of the caller measures progress.
    ///
    /// # Errors
    /// `TooLarge` above 256 MiB; else as [`Engine::load`].
    pub async fn load_some(&mut self) -> Result<()> {
        self.0.index.0.check_pinned(self.bytes())?;
        self.0.load_some().await
    }
}

#[doc(hidden)]
impl Engine {
    /// The settings with which the tier was opened.
    pub fn tier(&self) -> Option<&TierSettings> {
        self.core.index.tier().map(|(tier, _)| &tier.settings)
    }

    /// The statistics of the tier; `None` without a tier.
    pub fn tier_stats(&self) -> Option<TierStats> {
        let (tier, budget) = self.core.index.tier()?;
        let max_resident = tier.limits().own;
        let startup_resident = tier.limits().startup;
        Some(TierStats {
            max_resident,
            startup_resident,
            resident_target: tier.pressure.max(),
            protected_bytes: budget.protected(),
            resident_bytes: budget.used().resident,
            unspillable_bytes: budget.used().unspillable,
            unspillable_max: budget.unspillable_max(),
            cold_bytes: tier.file.space.used_and_live().1,
            file_bytes: tier.file.space.file_bytes(),
            written_bytes: tier.file.written_bytes.load(Ordering::Relaxed),
            read_times: tier.readers.times(),
            problem: tier.problem(),
            hung_for: tier.file.hung_for(),
        })
    }

    /// An entry of this engine with its value, even if its key has changed since. A value that is loaded often stays in memory.
    ///
    /// # Errors
    /// `TierUnavailable`; `Closed`; `Io` if the value is damaged, which halts the log.
    pub async fn load(&self, mut entry: Entry) -> Result<Entry> {
        if entry.is_cold() {
            *entry.blob_mut() = self.core.index.load(entry.blob()).await?;
        }
        Ok(entry)
    }

    /// As [`load`](Self::load) for the entries of a scan, which stay cold. Blocks for the disk, and loads only a little ahead.
    pub fn load_each(&self, entries: Vec<Entry>) -> impl Iterator<Item = Result<Entry>> {
        let mut entries = entries.into_iter();
        std::iter::from_fn(move || {
            let loaded = self.core.index.load_first(entries.as_mut_slice().iter_mut().map(Entry::blob_mut));
            entries.next().map(|entry| loaded.map(|()| entry))
        })
    }

    /// Creates an empty set of pins.
    pub fn pins(&self) -> Pins {
        Pins(PinSet::new(IndexOf(self.core.clone())))
    }

    /// Spills and compacts in this thread as far as that is due. With [`Background::Manual`], [`step`](Self::step) calls it.
    ///
    /// # Errors
    /// `DiskFull`, `Io`.
    pub fn spill(&self) -> Result<()> {
        while self.core.check_open().is_ok() && self.core.tier_step()? {}
        Ok(())
    }

    /// Changes the resident limit until the engine is closed. Values spill in the background, and nothing is evicted.
    ///
    /// # Errors
    /// `Invalid` without a tier, and if the data that cannot spill exceeds the limit. The message names the size that is needed.
    pub fn set_max_resident(&self, max: u64) -> Result<()> {
        let index = &self.core.index;
        let (tier, budget) = index.tier().ok_or_else(|| {
            Error::invalid("this engine was opened without a tier: set a resident limit at its start")
        })?;
        TierSettings { max_resident: max, ..tier.settings.clone() }.validate()?;
        index.check_resident_limit(max)?;
        let mut limits = tier.limits();
        limits.own = max;
        tier.pressure.set_max(max);
        budget.set_limit(max.min(limits.peers));
        Ok(())
    }

    /// Notes that the next startup will have another resident limit than this one had. Only [`TierStats`] shows it.
    pub fn set_startup_resident(&self, max: u64) {
        if let Some((tier, _)) = self.core.index.tier() {
            tier.limits().startup = max;
        }
    }

    /// Lets values spill from this many resident bytes on, if that is below the limit. Unlike a lower limit, it does not change
    /// which writes are admitted. Has no effect without a tier.
    pub fn shrink_resident(&self, target: u64) {
        if let Some((tier, _)) = self.core.index.tier() {
            tier.pressure.set_max(target.min(tier.limits().own));
        }
    }

    /// Sets the lowest resident limit of the other members, so that this one admits no data that they cannot hold. Has no effect
    /// without a tier.
    pub fn set_peers_resident(&self, lowest: Option<u64>) {
        if let Some((tier, budget)) = self.core.index.tier() {
            let mut limits = tier.limits();
            limits.peers = lowest.unwrap_or(u64::MAX);
            budget.set_limit(limits.own.min(limits.peers));
        }
    }
}

impl Core {
    /// Refuses to load this many bytes for one transaction.
    pub(super) fn check_pinned(&self, bytes: usize) -> Result<()> {
        match PINNED_BYTES_MAX.max(2 * self.max_value_bytes()) {
            max if bytes > max => Err(Error::new(
                ErrorKind::TooLarge,
                format!("the request needs too many values of the tier at once, bytes={bytes} max={max}"),
            )),
            _ => Ok(()),
        }
    }

    /// Starts the thread that spills. It is never joined, so a tier that hangs does not keep the engine from closing.
    pub(super) fn start_spiller(self: &Arc<Self>) -> Result<()> {
        if let Some((tier, _)) = self.index.tier()
            && self.background == Background::Threads
        {
            let core = self.clone();
            // When it ends after a failed read, `run_thread` wakes the waiters of the log.
            let spiller = thread::Builder::new()
                .name("spiller".into())
                .spawn(move || core.wal.run_thread(|| core.keep_spilling()));
            let spiller = spiller.map_err(|e| Error::io("cannot start a thread name=spiller", e))?;
            tier.pressure.spiller.get_or_init(|| spiller.thread().clone());
        }
        Ok(())
    }

    /// Spills and compacts a little, or else returns some free pages. Returns whether more may be due.
    fn tier_step(&self) -> Result<bool> {
        let Some((tier, _)) = self.index.tier() else { return Ok(false) };
        let bytes_before = tier.file.space.file_bytes();
        let has_worked = self.index.spill_step()? || tier.file.shrink();
        self.measure_tier_disk(tier, tier.file.space.file_bytes() > bytes_before);
        Ok(has_worked)
    }

    fn keep_spilling(&self) {
        while self.check_open().is_ok() {
            match self.tier_step() {
                Ok(true) => {}
                Ok(false) => thread::park_timeout(SPILL_EVERY),
                Err(_) => thread::sleep(SPILL_EVERY),
            }
        }
    }
}
