//! Tunes the system's allocator for a cache.
//!
//! Entries of all sizes are allocated and freed in random order, which fragments the heap of glibc:
//! after a long churn of mixed sizes it holds a third more than is in use. Large values, which are
//! most of the bytes, therefore get mappings of their own. Those are returned to the system whole.
//!
//! The setting affects the whole process, so a program chooses it, not a library: call [`tune`]
//! before anything else. `index::blob::allocated_bytes` assumes it. [`RECYCLER`] saves most of the cost of the mappings.

#![cfg_attr(
    all(target_os = "linux", target_env = "gnu"),
    expect(unsafe_code, reason = "the calls of an allocator have no safe wrapper")
)]

#[cfg(all(target_os = "linux", target_env = "gnu"))]
mod recycler;

#[cfg(not(all(target_os = "linux", target_env = "gnu")))]
pub use std::alloc::System as Recycler;

#[cfg(all(target_os = "linux", target_env = "gnu"))]
pub use self::recycler::{RECYCLER, Recycler};

/// The value for `#[global_allocator]`. Other C libraries than glibc keep their own thresholds, and need no help.
#[cfg(not(all(target_os = "linux", target_env = "gnu")))]
pub const RECYCLER: Recycler = Recycler;

#[cfg(all(target_os = "linux", target_env = "gnu"))]
const PAGE_LEN: usize = 4096;

/// An allocation of at least this many bytes gets a mapping of its own, in whole pages. A lower
/// threshold would waste too much of a page, a higher one would leave too much to the heap. With pages
/// above 4 KiB, [`tune`] sets a higher threshold.
pub(crate) const MAPPED_MIN: usize = 16 << 10;

/// The threshold for mappings on this machine.
///
/// Charges assume pages of 4 KiB, because they must be equal on all nodes. Larger pages therefore hold only allocations for which the
/// uncharged rest of the last page is at most 3 %.
pub(crate) fn mapped_min() -> usize {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    {
        // SAFETY: sysconf takes a number and returns one.
        let page_len = usize::try_from(unsafe { libc::sysconf(libc::_SC_PAGESIZE) }).unwrap_or(PAGE_LEN);
        if page_len > PAGE_LEN {
            return 32 * page_len;
        }
    }
    MAPPED_MIN
}

/// The maximum number of such mappings; further allocations use the heap. Half of the default limit
/// of Linux per process, because threads and files need mappings too.
#[cfg(all(target_os = "linux", target_env = "gnu"))]
const MAPPINGS_MAX: i32 = 32 << 10;

/// Populating pages blocks other mappings of the process, so it must be short.
#[cfg(all(target_os = "linux", target_env = "gnu", not(miri)))]
const POPULATED_MAX: usize = 1 << 20;

/// Configures the allocator of the whole process. A library must not call it. Does nothing if the C
/// library is not glibc.
pub fn tune() {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    {
        // SAFETY: mallopt takes two numbers, keeps no pointer, and locks the heap itself. It may
        // refuse (it returns 0 then), which changes nothing.
        unsafe {
            libc::mallopt(libc::M_MMAP_THRESHOLD, mapped_min() as i32);
            libc::mallopt(libc::M_MMAP_MAX, MAPPINGS_MAX);
        }
    }
}

/// Lets all threads that start from now on share one heap. With a tier, values are freed and allocated again by other threads all
/// the time, and glibc would keep free memory for each of them. A library must not call it.
pub fn share_heap() {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    {
        // SAFETY: as in `tune`.
        unsafe { libc::mallopt(libc::M_ARENA_MAX, 1) };
    }
}

/// Reserves space for exactly `additional` more bytes, which the caller is about to write. From `MAPPED_MIN` on, their
/// pages are requested with one system call per MiB instead of a fault for each.
pub fn reserve_resident(buffer: &mut Vec<u8>, additional: usize) {
    buffer.reserve_exact(additional);
    #[cfg(all(target_os = "linux", target_env = "gnu", not(miri)))]
    if additional >= MAPPED_MIN && !recycler::is_recycled(buffer.as_ptr()) {
        let spare = buffer.spare_capacity_mut().as_mut_ptr();
        let skipped = spare.addr().next_multiple_of(PAGE_LEN) - spare.addr();
        for start in (skipped..additional).step_by(POPULATED_MAX) {
            let len = POPULATED_MAX.min(additional - start);
            // SAFETY: the range is within the allocation, and this advice changes no byte. It fails before Linux 5.14 and with
            // larger pages, which changes nothing.
            unsafe { libc::madvise(spare.add(start).cast(), len, libc::MADV_POPULATE_WRITE) };
        }
    }
}

/// Returns the blocks to the system that [`RECYCLER`] has not reused since the last call.
pub fn release_unused() {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    recycler::release_unused();
}

/// The memory of the freed blocks that [`RECYCLER`] keeps.
pub fn recycled_bytes() -> u64 {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    return recycler::kept_bytes() as u64;
    #[cfg(not(all(target_os = "linux", target_env = "gnu")))]
    0
}

/// Returns free pages of the heap to the system. glibc keeps them for the thread that allocated them, so memory that one thread
/// frees and another one needs would count twice. Takes some 50 ms for each GiB of free memory, and blocks allocations meanwhile.
pub fn trim() {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    {
        // The second call frees all that the first one has left.
        release_unused();
        release_unused();
        // SAFETY: malloc_trim takes a number, locks the heap itself, and changes no allocation that is in use.
        unsafe { libc::malloc_trim(0) };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reserving_resident_space_changes_no_byte() {
        for len in [0, 1, 5000] {
            for additional in [0, MAPPED_MIN - 1, MAPPED_MIN, 1 << 20, (1 << 20) + 1] {
                let mut buffer = vec![7; len];
                reserve_resident(&mut buffer, additional);
                assert_eq!((buffer.capacity(), buffer), (len + additional, vec![7; len]));
            }
        }
    }
}
