//! Loads a snapshot into the index. Several threads share its files.
//!
//! A file holds some stripes one after the other, and a data set hashes its keys the same way in
//! every process. So a thread mostly fills stripes that no other thread fills. This only matters for
//! speed: entries are gathered per stripe and inserted in batches, in the order of the file.
//!
//! A file that does not verify stops the load, and the partly filled index is dropped.

use std::sync::atomic::{AtomicUsize, Ordering};

use crate::{
    engine::{recovery::start_eviction::StartEviction, report::Progress, value::PATCHED_LEN_MIN},
    error::Result,
    format::{checksum::Salt, file_name, manifest::Manifest, snapshot::SnapshotEntry},
    index::{parts::Joiner, rebuild::Loading, stripe::charge_of},
    lsn::Lsn,
    snapshot::{
        self,
        reader::{Expected, read_paced},
    },
    wal::recover::Source,
};

/// Entries that are inserted under one lock of a stripe. Larger batches are not faster.
const BATCH_MAX: usize = 256;
/// Bytes that one thread gathers for all stripes together.
const GATHERED_BYTES_MAX: u64 = 2 << 20;

/// Loads the snapshot that the MANIFEST names, if it names one. Returns the number of its entries.
///
/// # Errors
/// `Corrupt`, `Unsupported` or `Io`; the error of `is_wanted`, which is called for each block.
pub(crate) fn load(
    source: Source<'_>,
    eviction: &StartEviction<'_>,
    threads: usize,
    progress: &dyn Fn(Progress),
    is_wanted: &(dyn Fn() -> Result<()> + Sync),
) -> Result<u64> {
    let Manifest { snapshot: Some(meta), dataset_id, salt, .. } = source.manifest else { return Ok(0) };
    let (entries, index) = (meta.entries(), eviction.index);
    let per_stripe = (entries as usize).div_ceil(index.stripe_count());
    let dir = snapshot::path(source.data_dir, meta.begin);
    let load = |group: usize| {
        let path = dir.join(file_name::snapshot_group(group));
        let expected = Expected { snapshot: meta, group, dataset_id: *dataset_id, salt: Salt(*salt) };
        let mut loader = Loader::new(eviction, per_stripe, meta.begin);
        read_paced(source.vfs, &path, expected, &mut |entry| loader.take(&entry), &mut |_| is_wanted())?;
        loader.flush_all();
        Ok(())
    };
    let total = meta.groups.len();
    let tell = |done| progress(Progress::Snapshot { done, total: total as u64 });
    share_out(threads, total, &load, &tell)?;
    let finish = |stripe| {
        index.lock(stripe).finish_load();
        Ok(())
    };
    share_out(threads, index.stripe_count(), &finish, &|_| {})?;
    Ok(entries)
}

/// Entries that one thread has read and that are not in the index yet.
struct Loader<'a> {
    eviction: &'a StartEviction<'a>,
    /// Entries that the snapshot has for a stripe.
    per_stripe: usize,
    /// The LSN at which the snapshot began.
    begin: u64,
    gathered: Vec<Vec<Loading>>,
    gathered_bytes: u64,
    joiner: Joiner,
}

impl<'a> Loader<'a> {
    fn new(eviction: &'a StartEviction<'a>, per_stripe: usize, begin: u64) -> Self {
        let gathered = std::iter::repeat_with(Vec::new).take(eviction.index.stripe_count()).collect();
        Loader { eviction, per_stripe, begin, gathered, gathered_bytes: 0, joiner: Joiner::default() }
    }

    fn take(&mut self, entry: &SnapshotEntry<'_>) {
        let index = self.eviction.index;
        let hash = index.hash(entry.put.key);
        let stripe = index.stripe_of(hash);
        let Some(blob) = self.joiner.take(&entry.put, entry.lsn) else { return };
        self.gathered_bytes += blob.charge_bytes();
        // A value that was renamed during the snapshot may be in it under both keys.
        if entry.lsn > self.begin
            && blob.raw_len() >= PATCHED_LEN_MIN
            && (blob.type_tag() != 0 || entry.rank == u16::MAX)
        {
            self.eviction.tolerate(blob.charge_bytes());
        }
        self.gathered[stripe].push(Loading {
            hash,
            blob,
            lsn: Lsn(entry.lsn),
            deadline: entry.put.deadline,
            hint: entry.hint,
            rank: entry.rank,
        });
        if self.gathered_bytes > GATHERED_BYTES_MAX {
            self.flush_all();
        } else if self.gathered[stripe].len() >= BATCH_MAX {
            self.flush(stripe);
        }
    }

    fn flush(&mut self, number: usize) {
        let mut stripe = self.eviction.index.lock(number);
        if stripe.len() == 0 {
            stripe.reserve(self.expected(number));
        }
        stripe.load(self.gathered[number].drain(..));
        drop(stripe);
        self.eviction.make_room();
    }

    /// Estimated number of entries of a stripe: those of the snapshot, but at most twice as many as fit
    /// under the limit if all are like the first ones.
    fn expected(&self, number: usize) -> usize {
        let index = self.eviction.index;
        let Some(max) = index.budget().max_bytes() else { return self.per_stripe };
        let first = &self.gathered[number];
        let bytes: u64 = first.iter().map(|entry| charge_of(&entry.blob, entry.deadline.is_some())).sum();
        let share = max.saturating_mul(2) / index.stripe_count() as u64;
        let fitting = share.saturating_mul(first.len() as u64) / bytes.max(1);
        self.per_stripe.min(fitting as usize)
    }

    fn flush_all(&mut self) {
        self.gathered_bytes = 0;
        for stripe in 0..self.gathered.len() {
            if !self.gathered[stripe].is_empty() {
                self.flush(stripe);
            }
        }
    }
}

/// Runs `work` for each number below `count` on `threads` threads, including this one, which reports
/// progress. Stops at the first error and returns it.
fn share_out(
    threads: usize,
    count: usize,
    work: &(impl Fn(usize) -> Result<()> + Sync),
    tell: &dyn Fn(u64),
) -> Result<()> {
    let (next, done) = (AtomicUsize::new(0), AtomicUsize::new(0));
    let turn = || -> Result<bool> {
        let number = next.fetch_add(1, Ordering::Relaxed);
        if number >= count {
            return Ok(false);
        }
        // Stops the other threads.
        work(number).inspect_err(|_| next.store(count, Ordering::Relaxed))?;
        done.fetch_add(1, Ordering::Relaxed);
        Ok(true)
    };
    let helper = || {
        while turn()? {}
        Ok(())
    };
    std::thread::scope(|scope| {
        let helpers: Vec<_> = (1..threads.min(count)).map(|_| scope.spawn(helper)).collect();
        let own = loop {
            match turn() {
                Ok(true) => tell(done.load(Ordering::Relaxed) as u64),
                Ok(false) => break Ok(()),
                Err(e) => break Err(e),
            }
        };
        let others = helpers.into_iter().map(|h| h.join().expect("loading does not panic"));
        others.fold(own, Result::and)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        error::{Error, ErrorKind},
        sync::Mutex,
    };

    #[test]
    fn every_number_is_worked_on_once_in_one_or_several_threads() {
        for threads in [1, 2, 7] {
            let seen = Mutex::new(vec![0; 100]);
            let work = |n: usize| {
                seen.lock().unwrap()[n] += 1;
                Ok(())
            };
            share_out(threads, 100, &work, &|_| {}).unwrap();
            assert_eq!(*seen.lock().unwrap(), [1; 100], "threads={threads}");
        }
    }

    #[test]
    fn an_error_in_any_thread_is_the_outcome() {
        for threads in [1, 4] {
            for bad in [0, 50, 99] {
                let work = |n| if n == bad { Err(Error::new(ErrorKind::Corrupt, "bad")) } else { Ok(()) };
                let error = share_out(threads, 100, &work, &|_| {}).unwrap_err();
                assert_eq!(error.kind(), ErrorKind::Corrupt, "threads={threads} bad={bad}");
            }
        }
    }
}
