//! The space of the value file. Values that spill together form an *extent*, which never changes. It may use any free pages, so the
//! file does not fragment. They are free again when the last stub of the extent is dropped, so no reader finds them reused.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    sync::{
        Arc, Mutex, Weak,
        atomic::{AtomicU64, Ordering},
    },
};

use super::lock;

/// One search for the emptiest extents returns the number of extents divided by this.
const VICTIMS_PART: usize = 32;

/// The pages of the file.
#[derive(Debug, Default)]
pub(crate) struct Space {
    pub(super) page_len: usize,
    /// Bytes of all values that have a stub.
    live_bytes: AtomicU64,
    state: Mutex<Pages>,
}

#[derive(Debug, Default)]
struct Pages {
    count: u32,
    /// Unused pages that have blocks on the disk.
    free: BTreeSet<u32>,
    /// Unused pages whose blocks were returned to the file system.
    holes: BTreeSet<u32>,
    /// The extents, by their first page.
    extents: BTreeMap<u32, Weak<Extent>>,
    /// The next extents to be compacted, the emptiest last.
    victims: Vec<Weak<Extent>>,
}

impl Pages {
    fn allocated(&self) -> u64 {
        u64::from(self.count) - self.holes.len() as u64
    }
}

/// Values that were written together, one behind the other.
#[derive(Debug)]
pub(crate) struct Extent {
    space: Arc<Space>,
    pages: Box<[u32]>,
    /// The key hashes of the stored values, so that compaction finds their stubs.
    pub hashes: Box<[u64]>,
    live_bytes: AtomicU64,
}

/// Where a value is.
#[derive(Clone, Debug)]
pub(crate) struct Location {
    pub extent: Arc<Extent>,
    pub range: Range<usize>,
    pub crc: u32,
}

impl PartialEq for Location {
    fn eq(&self, other: &Location) -> bool {
        Arc::ptr_eq(&self.extent, &other.extent) && self.range == other.range
    }
}

impl Space {
    pub(super) fn new(page_len: usize) -> Space {
        Space { page_len, ..Space::default() }
    }

    /// The disk space of the file.
    pub(crate) fn file_bytes(&self) -> u64 {
        lock(&self.state).allocated() * self.page_len as u64
    }

    /// Bytes of the pages in use, and of the live values in them.
    pub(crate) fn used_and_live(&self) -> (u64, u64) {
        let state = lock(&self.state);
        (
            (state.allocated() - state.free.len() as u64) * self.page_len as u64,
            self.live_bytes.load(Ordering::Relaxed),
        )
    }

    /// An extent of the lowest free pages; `None` if there are too few.
    pub(super) fn take(self: &Arc<Self>, len: usize, hashes: &[u64]) -> Option<Arc<Extent>> {
        let (mut state, count) = (lock(&self.state), len.div_ceil(self.page_len));
        (state.free.len() >= count).then(|| {
            let pages = (0..count).filter_map(|_| state.free.pop_first()).collect();
            let extent = Arc::new(Extent {
                space: self.clone(),
                pages,
                hashes: hashes.into(),
                live_bytes: AtomicU64::new(0),
            });
            state.extents.insert(extent.pages[0], Arc::downgrade(&extent));
            extent
        })
    }

    /// Bytes of the free pages.
    pub(super) fn free_bytes(&self) -> u64 {
        (lock(&self.state).free.len() * self.page_len) as u64
    }

    /// The bytes of the file that these pages cover.
    pub(super) fn bytes_of(&self, pages: &Range<u32>) -> Range<u64> {
        u64::from(pages.start) * self.page_len as u64..u64::from(pages.end) * self.page_len as u64
    }

    /// Up to `max` adjacent pages without blocks: the first hole, or else those behind the end of the file.
    pub(super) fn next_unallocated(&self, max: u32) -> Range<u32> {
        let state = lock(&self.state);
        let Some(&first) = state.holes.first() else {
            return state.count..state.count.checked_add(max).expect("the file is shorter than 16 TiB");
        };
        let adjacent = state.holes.iter().zip(first..).take_while(|(page, next)| *page == next);
        first..first + adjacent.take(max as usize).count() as u32
    }

    /// Adds unused pages that have blocks.
    pub(super) fn add(&self, pages: Range<u32>) {
        let mut state = lock(&self.state);
        state.count = state.count.max(pages.end);
        for page in pages {
            state.holes.remove(&page);
            state.free.insert(page);
        }
    }

    /// Gives up the last run of free pages, or its last `max`. Also returns whether the file now ends where they began.
    pub(super) fn give_up(&self, max: usize) -> Option<(Range<u32>, bool)> {
        let state = &mut *lock(&self.state);
        let end = state.free.last().filter(|_| max > 0)? + 1;
        let adjacent = state.free.iter().rev().zip((0..end).rev()).take_while(|(page, next)| *page == next);
        let start = end - adjacent.take(max).count() as u32;
        let (pages, is_end) = (state.free.split_off(&start), end == state.count);
        match is_end {
            true => state.count = start,
            false => state.holes.extend(pages),
        }
        Some((start..end, is_end))
    }

    /// One of the extents with the smallest share of live bytes.
    pub(crate) fn victim(&self) -> Option<Arc<Extent>> {
        let next =
            || std::iter::from_fn(|| lock(&self.state).victims.pop()).find_map(|victim| victim.upgrade());
        next().or_else(|| {
            // Dropping an extent takes the lock, so none is upgraded under it.
            let mut all: Vec<_> = lock(&self.state).extents.values().cloned().collect();
            all.sort_by_cached_key(|extent| {
                extent
                    .upgrade()
                    .map(|extent| extent.live_bytes.load(Ordering::Relaxed) / extent.pages.len() as u64)
            });
            all.truncate(all.len().div_ceil(VICTIMS_PART));
            all.reverse();
            lock(&self.state).victims = all;
            next()
        })
    }
}

impl Extent {
    /// Counts the value of a stub that is created, or with a negative length, dropped.
    pub(crate) fn count(&self, len: i64) {
        for sum in [&self.live_bytes, &self.space.live_bytes] {
            sum.fetch_add(len.cast_unsigned(), Ordering::Relaxed);
        }
    }

    /// Whether its pages exceed this many eighths of its live values.
    pub(crate) fn is_sparser_than(&self, eighths: u64) -> bool {
        (8 * self.pages.len() * self.space.page_len) as u64
            > eighths * self.live_bytes.load(Ordering::Relaxed)
    }

    /// The offset in the file of its byte `at`, and how many bytes are contiguous from there.
    pub(super) fn run_at(&self, at: usize) -> (u64, usize) {
        let page_len = self.space.page_len;
        let (pages, within) = (&self.pages[at / page_len..], at % page_len);
        let count = pages.iter().zip(pages[0]..).take_while(|(page, next)| *page == next).count();
        (u64::from(pages[0]) * page_len as u64 + within as u64, count * page_len - within)
    }
}

impl Drop for Extent {
    fn drop(&mut self) {
        let mut state = lock(&self.space.state);
        state.extents.remove(&self.pages[0]);
        state.free.extend(&self.pages);
    }
}
