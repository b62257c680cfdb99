//! Fetching memory before it is needed.
#![cfg_attr(target_arch = "x86_64", expect(unsafe_code, reason = "the instruction has no safe name"))]

/// The length of a cache line.
pub(crate) const LINE_LEN: usize = 64;

/// Asks the processor to fetch the cache line at `at`. A hint without any visible effect, whatever the
/// address is. Does nothing on other processors than x86-64.
#[inline]
pub(crate) fn prefetch<T>(at: *const T) {
    #[cfg(all(target_arch = "x86_64", not(miri)))]
    // SAFETY: SSE is part of every x86-64, and the instruction accesses nothing: it cannot fault.
    unsafe {
        use std::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};
        _mm_prefetch::<_MM_HINT_T0>(at.cast());
    }
    #[cfg(not(all(target_arch = "x86_64", not(miri))))]
    let _ = at;
}

/// Asks the processor to fetch the cache lines of `len` bytes from `at` on.
#[inline]
pub(crate) fn prefetch_bytes(at: *const u8, len: usize) {
    (0..len).step_by(LINE_LEN).for_each(|offset| prefetch(at.wrapping_add(offset)));
}
