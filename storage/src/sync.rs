//! The synchronisation primitives of this crate, in one place, so that the concurrency tests
//! can run the real code under a scheduler that explores interleavings.

#[cfg(not(feature = "shuttle"))]
pub(crate) use std::{
    sync::{
        Condvar, Mutex, MutexGuard, RwLock,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    thread,
};

#[cfg(feature = "shuttle")]
pub(crate) use shuttle::{
    sync::{
        Condvar, Mutex, MutexGuard, RwLock,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    thread,
};

/// Runs `work`; a panic in it becomes an error.
#[cfg(not(feature = "shuttle"))]
pub(crate) fn catch_panic<T>(work: impl FnOnce() -> T) -> std::thread::Result<T> {
    std::panic::catch_unwind(std::panic::AssertUnwindSafe(work))
}

/// Catches nothing: the scheduler of the concurrency tests ends a run with panics of its own.
#[cfg(feature = "shuttle")]
pub(crate) fn catch_panic<T>(work: impl FnOnce() -> T) -> std::thread::Result<T> {
    Ok(work())
}
