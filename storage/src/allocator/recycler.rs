//! Keeps freed mappings for the next allocation of their size.
//!
//! A large request allocates several buffers, in our code and in that of HTTP, TLS and Raft. To map each one, fault in its pages and
//! unmap it costs more than the rest of the request. A recycled block has no more pages than a new one, so the charge of an entry
//! stays true.

use std::{
    alloc::{GlobalAlloc, Layout, System},
    cell::Cell,
    ptr,
    // Not that of `crate::sync`: an allocator runs outside the scheduler of the concurrency tests.
    sync::{Mutex, MutexGuard},
};

use super::{MAPPED_MIN, PAGE_LEN};

/// The most memory in freed blocks.
const KEPT_BYTES_MAX: usize = 16 << 20;
/// The most blocks, which bounds a search.
const KEPT_MAX: usize = 512;
/// A longer block would displace too many others.
const BLOCK_LEN_MAX: usize = 4 << 20;

static POOL: Mutex<Pool> = Mutex::new(Pool::EMPTY);

thread_local! {
    /// The address of this thread's last large allocation, if that was recycled.
    static LAST_RECYCLED: Cell<usize> = const { Cell::new(0) };
}

/// The system's allocator, which also keeps up to 16 MiB of freed large blocks for reuse.
#[derive(Debug)]
#[non_exhaustive]
pub struct Recycler;

/// The value for `#[global_allocator]`. The program should also call [`release_unused`](super::release_unused) at intervals.
pub const RECYCLER: Recycler = Recycler;

/// An allocation of `malloc` that its owner has freed.
#[derive(Clone, Copy)]
struct Block {
    start: *mut u8,
    /// Its usable length.
    len: usize,
}

// SAFETY: nothing else points to a freed block, and any thread may use or free it.
unsafe impl Send for Block {}

struct Pool {
    /// The first `count` are kept, the oldest first.
    blocks: [Block; KEPT_MAX],
    count: usize,
    bytes: usize,
    /// The number of oldest blocks that were already here at the last [`release_unused`].
    unused: usize,
}

impl Pool {
    const EMPTY: Pool =
        Pool { blocks: [Block { start: ptr::null_mut(), len: 0 }; KEPT_MAX], count: 0, bytes: 0, unused: 0 };

    fn has_room(&self, len: usize) -> bool {
        self.count < KEPT_MAX && self.bytes + len <= KEPT_BYTES_MAX
    }

    fn push(&mut self, block: Block) {
        self.blocks[self.count] = block;
        (self.count, self.bytes) = (self.count + 1, self.bytes + block.len);
    }

    /// The newest block that fits within a page. The processor's caches most likely still have it.
    fn take(&mut self, len: usize) -> Option<Block> {
        let fits = |block: &Block| block.len.wrapping_sub(len) < PAGE_LEN;
        Some(self.remove(self.blocks[..self.count].iter().rposition(fits)?))
    }

    fn remove(&mut self, at: usize) -> Block {
        let block = self.blocks[at];
        self.blocks.copy_within(at + 1..self.count, at);
        (self.count, self.bytes) = (self.count - 1, self.bytes - block.len);
        self.unused -= usize::from(at < self.unused);
        block
    }
}

/// `None` if another thread has the pool. An allocation never waits for that thread, which may be preempted.
fn try_pool() -> Option<MutexGuard<'static, Pool>> {
    POOL.try_lock().ok()
}

fn pool() -> MutexGuard<'static, Pool> {
    POOL.lock().expect("nothing panics under this lock")
}

#[inline]
fn is_pooled(len: usize, align: usize) -> bool {
    (MAPPED_MIN..=BLOCK_LEN_MAX).contains(&len) && align <= align_of::<usize>()
}

fn free(block: Block) {
    // SAFETY: the block came from `malloc`, and has left the pool or never entered it.
    unsafe { libc::free(block.start.cast()) };
}

#[inline(never)]
fn recycled(len: usize) -> Option<*mut u8> {
    let start = try_pool().and_then(|mut pool| pool.take(len)).map(|block| block.start);
    LAST_RECYCLED.set(start.map_or(0, <*mut u8>::addr));
    start
}

/// Resizes the oldest block of a full pool, which would be freed next. Values of varied lengths so reuse most of their pages.
#[inline(never)]
fn resized(len: usize) -> Option<*mut u8> {
    let is_near = |pool: &Pool| (len / 2..=2 * len).contains(&pool.blocks[0].len);
    let block = try_pool().filter(|pool| !pool.has_room(len) && is_near(pool))?.remove(0);
    // SAFETY: the block came from `malloc`, and has left the pool.
    let start = unsafe { libc::realloc(block.start.cast(), len) };
    if start.is_null() {
        free(block);
        return None;
    }
    Some(start.cast())
}

/// # Safety
/// `start` must come from `malloc`, and the caller must not use it again.
#[inline(never)]
unsafe fn keep(start: *mut u8) {
    // SAFETY: the caller guarantees the origin.
    let block = Block { start, len: unsafe { libc::malloc_usable_size(start.cast()) } };
    while let Some(mut pool) = try_pool() {
        if pool.has_room(block.len) {
            return pool.push(block);
        }
        let oldest = pool.remove(0);
        drop(pool);
        free(oldest);
    }
    free(block);
}

// SAFETY: with glibc, `System` is `malloc`, `realloc` and `free` at the alignment of pooled blocks, so both may handle each other's
// blocks. A block enters the pool when it is freed, and leaves it once, for a request of at most its usable length.
unsafe impl GlobalAlloc for Recycler {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        if is_pooled(layout.size(), layout.align())
            && let Some(start) = recycled(layout.size()).or_else(|| resized(layout.size()))
        {
            return start;
        }
        // SAFETY: the caller's guarantees are passed on.
        unsafe { System.alloc(layout) }
    }

    /// Never recycles, because the untouched pages of a new mapping take no memory.
    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller's guarantees are passed on.
        unsafe { System.alloc_zeroed(layout) }
    }

    #[inline]
    unsafe fn dealloc(&self, start: *mut u8, layout: Layout) {
        // SAFETY: the caller gives up a block of this allocator.
        unsafe {
            if is_pooled(layout.size(), layout.align()) { keep(start) } else { System.dealloc(start, layout) }
        }
    }

    #[inline]
    unsafe fn realloc(&self, start: *mut u8, layout: Layout, len: usize) -> *mut u8 {
        // A string that grows by small steps must not be copied for each of them.
        if is_pooled(len, layout.align())
            && len >= layout.size() + layout.size() / 4
            && let Some(new) = recycled(len)
        {
            // SAFETY: the new block is another one, and is longer. The caller gives up the old one.
            unsafe {
                ptr::copy_nonoverlapping(start, new, layout.size());
                self.dealloc(start, layout);
            }
            return new;
        }
        // SAFETY: the caller's guarantees are passed on.
        unsafe { System.realloc(start, layout, len) }
    }
}

/// Whether this thread has just got this block from the pool, so that its pages are probably resident. Answers once.
pub(super) fn is_recycled(start: *const u8) -> bool {
    LAST_RECYCLED.take() == start.addr()
}

pub(super) fn kept_bytes() -> usize {
    pool().bytes
}

/// Frees the blocks that were kept at the last call, and still are.
pub(super) fn release_unused() {
    let take_unused = || Some(pool()).filter(|pool| pool.unused > 0).map(|mut pool| pool.remove(0));
    std::iter::from_fn(take_unused).for_each(free);
    let mut pool = pool();
    pool.unused = pool.count;
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::random::Random;

    /// Allocates, resizes and frees blocks, each of which is filled with a byte of its own.
    fn churn(seed: u8) {
        let (mut random, mut held) = (Random::from_seed([seed; 32]), Vec::<(*mut u8, Layout, u8)>::new());
        for step in 0..3000 {
            let len = 1 + random.below([20_000, 300_000, 300_000, 5 << 20][step % 97 / 32]) as usize;
            let mut layout = Layout::from_size_align(len, [1, 8, 8, 4096][step % 4]).unwrap();
            // SAFETY: each block is used within its layout, and is given up once.
            unsafe {
                let has = |start, len, byte| std::slice::from_raw_parts(start, len) == vec![byte; len];
                let start = if step < 2000 && (held.is_empty() || random.below(2) == 0) {
                    RECYCLER.alloc(layout)
                } else if let Some((start, old, byte)) = held.pop() {
                    assert!(has(start, old.size(), byte));
                    if random.below(4) > 0 {
                        RECYCLER.dealloc(start, old);
                        continue;
                    }
                    layout = Layout::from_size_align(len, old.align()).unwrap();
                    let start = RECYCLER.realloc(start, old, len);
                    assert!(has(start, len.min(old.size()), byte));
                    start
                } else {
                    return;
                };
                assert!(start.addr().is_multiple_of(layout.align()));
                assert!(libc::malloc_usable_size(start.cast()) >= len);
                start.write_bytes(step as u8, len);
                held.push((start, layout, step as u8));
            }
            assert!(kept_bytes() <= KEPT_BYTES_MAX);
        }
    }

    /// One test, because the process has one pool.
    #[test]
    fn blocks_keep_their_bytes_and_are_reused_and_released_within_the_limit() {
        std::thread::scope(|scope| (1..=3).for_each(|seed| _ = scope.spawn(move || churn(seed))));
        release_unused();
        release_unused();
        assert_eq!(kept_bytes(), 0);

        let mut pool = Pool::EMPTY;
        pool.push(Block { start: ptr::null_mut(), len: 102_384 });
        assert!(pool.take(102_385).is_none() && pool.take(102_384 - PAGE_LEN).is_none());
        assert!(pool.take(100_000).is_some() && pool.take(100_000).is_none());
    }
}
