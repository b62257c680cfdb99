//! Loads values from the tier.
//!
//! A reader of a whole entry needs only its stub, whose bytes stay readable. Work under a lock cannot wait, so it *pins* its keys
//! first: they do not spill, and their values replace the stubs in the index until the pins are dropped.

use std::{
    collections::{HashSet, VecDeque},
    ops::Deref,
    sync::atomic::Ordering,
    time::Duration,
};

use crate::{
    error::Result,
    format::op::Key,
    index::{Index, blob::Blob, rebuild::Record},
    tier::{
        Tier,
        extent::Location,
        pressure::Mark,
        readers::{COLD_READ_TIMEOUT, THREADS},
    },
};

/// A portion of reads ends with the value that reaches this many bytes.
const PORTION_BYTES: usize = 1 << 20;
/// The maximum number of values in a portion.
const PORTION_LEN: usize = 4 * THREADS;

/// Pinned keys. No stripe may be locked while it is used or dropped.
#[derive(Debug)]
pub(crate) struct PinSet<I: Deref<Target = Index>> {
    pub index: I,
    hashes: Vec<u64>,
    /// Stubs that are not loaded yet, and their addresses.
    cold: VecDeque<(u64, Blob)>,
    addresses: HashSet<usize>,
    /// The total size of all values that were cold.
    pub bytes: usize,
}

/// The first of these stubs that are read together.
fn portion<B: Deref<Target = Blob>>(stubs: impl Iterator<Item = B>) -> impl Iterator<Item = B> {
    let mut bytes = 0;
    stubs.take(PORTION_LEN).take_while(move |stub| {
        bytes += stub.stored_len();
        bytes - stub.stored_len() < PORTION_BYTES
    })
}

impl<I: Deref<Target = Index>> PinSet<I> {
    pub(crate) fn new(index: I) -> Self {
        PinSet { index, hashes: Vec::new(), cold: VecDeque::new(), addresses: HashSet::new(), bytes: 0 }
    }

    /// Pins a key if `is_wanted` returns true. `is_wanted` gets the length of the value, if that is cold.
    pub(crate) fn add_if(&mut self, key: Key<'_>, is_wanted: impl FnOnce(Option<usize>) -> bool) {
        if self.index.tier.is_none() {
            return;
        }
        let hash = self.index.hash(key);
        let mut stripe = self.index.lock(self.index.stripe_of(hash));
        self.index.spill_if_testing(&mut stripe, hash, key);
        let stub =
            stripe.find(hash, key).map(|slot| stripe.view(slot).blob).filter(|blob| blob.is_cold()).cloned();
        if !is_wanted(stub.as_ref().map(Blob::stored_len)) {
            return;
        }
        stripe.pin(hash);
        self.hashes.push(hash);
        if let Some(stub) = stub
            && self.addresses.insert(stub.address().addr())
        {
            self.bytes += stub.stored_len();
            self.cold.push_back((hash, stub));
        }
    }

    pub(crate) fn add(&mut self, key: Key<'_>) {
        self.add_if(key, |_| true);
    }

    pub(crate) fn is_loaded(&self) -> bool {
        self.cold.is_empty()
    }

    /// Loads the next portion of its cold values.
    pub(crate) async fn load_some(&mut self) -> Result<()> {
        if !self.is_loaded() {
            let readers = &self.index.tier_of_stubs().readers;
            readers.check_available()?;
            let values = readers.read(self.next_locations()).values().await?;
            self.lend(values);
        }
        Ok(())
    }

    /// Blocks until all its values are loaded, for at most `timeout` for each portion.
    pub(crate) fn wait(&mut self, timeout: Duration) -> Result<()> {
        while !self.is_loaded() {
            let values = self.index.tier_of_stubs().readers.read(self.next_locations()).wait(timeout)?;
            self.lend(values);
        }
        Ok(())
    }

    fn next_locations(&self) -> Vec<Location> {
        portion(self.cold.iter().map(|(_, stub)| stub)).filter_map(Blob::location).collect()
    }

    fn lend(&mut self, values: Vec<Vec<u8>>) {
        for ((hash, stub), value) in self.cold.drain(..values.len()).zip(values) {
            let value = stub.loaded(value);
            let bytes = self.index.lock(self.index.stripe_of(hash)).lend(hash, &stub, value);
            self.index.tier_of_stubs().pressure.pinned_bytes.fetch_add(bytes, Ordering::Relaxed);
            self.addresses.remove(&stub.address().addr());
        }
    }
}

impl<I: Deref<Target = Index>> Drop for PinSet<I> {
    fn drop(&mut self) {
        for &hash in &self.hashes {
            let may_stay = self.index.may_promote();
            let bytes = self.index.lock(self.index.stripe_of(hash)).unpin(hash, may_stay);
            self.index.tier_of_stubs().pressure.pinned_bytes.fetch_sub(bytes, Ordering::Relaxed);
        }
    }
}

impl Index {
    fn tier_of_stubs(&self) -> &Tier {
        self.tier.as_ref().expect("only an index with a tier has stubs and pins")
    }

    /// Whether a hot value may stay in memory.
    fn may_promote(&self) -> bool {
        !self.tier_of_stubs().settings.spills_all && self.check_resident(Mark::Write).is_ok()
    }

    /// Reads the value of a stub for a client.
    pub(crate) async fn load(&self, stub: &Blob) -> Result<Blob> {
        let (readers, hash) = (&self.tier_of_stubs().readers, self.hash(stub.key()));
        readers.check_available()?;
        let value = stub.loaded(readers.read(Vec::from_iter(stub.location())).values().await?.remove(0));
        let may_stay = self.may_promote();
        self.lock(self.stripe_of(hash)).note_cold_read(hash, stub, &value, may_stay);
        Ok(value)
    }

    /// For a walk through many entries, which leaves them cold: if the first blob is a stub, loads it together with the next ones.
    /// Blocks for the disk.
    #[inline]
    pub(crate) fn load_first<'b>(&self, blobs: impl Iterator<Item = &'b mut Blob>) -> Result<()> {
        let mut blobs = blobs.peekable();
        if blobs.peek().is_some_and(|first| first.is_cold()) {
            let stubs: Vec<_> = portion(blobs.filter(|blob| blob.is_cold())).collect();
            let values = self
                .tier_of_stubs()
                .readers
                .read(stubs.iter().filter_map(|stub| stub.location()).collect())
                .wait(COLD_READ_TIMEOUT)?;
            stubs.into_iter().zip(values).for_each(|(stub, value)| *stub = stub.loaded(value));
        }
        Ok(())
    }

    /// Loads and pins the values that these records of one frame edit or rename. It has no timeout: the frame is in the log, and
    /// must be applied.
    pub(crate) fn pin_bases<'r>(
        &self,
        records: impl Iterator<Item = &'r Record>,
    ) -> Result<Option<PinSet<&Index>>> {
        self.pin_bases_within(records, usize::MAX).map(|(pins, _)| pins)
    }

    /// As [`pin_bases`](Self::pin_bases), for the first records of several frames. Also returns their number.
    pub(crate) fn pin_first_bases<'r>(
        &self,
        records: impl ExactSizeIterator<Item = &'r Record>,
    ) -> Result<(Option<PinSet<&Index>>, usize)> {
        let len = records.len();
        self.pin_bases_within(records, PORTION_BYTES).map(|(pins, left)| (pins, len - left))
    }

    /// Pins the bases of records until `bytes_max` is reached. Also returns the number of records that are left.
    fn pin_bases_within<'r>(
        &self,
        mut records: impl Iterator<Item = &'r Record>,
        bytes_max: usize,
    ) -> Result<(Option<PinSet<&Index>>, usize)> {
        if self.tier.is_none() {
            return Ok((None, 0));
        }
        let mut pins = PinSet::new(self);
        while pins.bytes < bytes_max
            && let Some(record) = records.next()
        {
            record.bases().into_iter().flatten().for_each(|key| pins.add(key));
        }
        pins.wait(Duration::MAX)?;
        Ok((Some(pins), records.count()))
    }
}
