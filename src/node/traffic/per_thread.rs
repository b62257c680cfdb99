//! Counters with one copy per thread, so that threads do not contend for cache lines.

use std::sync::{
    OnceLock,
    atomic::{AtomicUsize, Ordering},
};

/// Number of copies. With more threads, some share a copy.
const COPIES: usize = 16;

thread_local! {
    static NUMBER: usize = {
        static NEXT: AtomicUsize = AtomicUsize::new(0);
        NEXT.fetch_add(1, Ordering::Relaxed) % COPIES
    };
}

/// A row of counters for each operation, with a copy per thread.
#[derive(Debug)]
pub(super) struct PerThread<T> {
    rows: usize,
    new_row: fn() -> T,
    copies: [OnceLock<Box<[T]>>; COPIES],
}

impl<T> PerThread<T> {
    pub(super) fn new(rows: usize, new_row: fn() -> T) -> PerThread<T> {
        PerThread { rows, new_row, copies: Default::default() }
    }

    /// The rows of this thread. The first call of a thread allocates them.
    pub(super) fn own(&self) -> &[T] {
        let copy = &self.copies[NUMBER.with(|number| *number)];
        copy.get_or_init(|| (0..self.rows).map(|_| (self.new_row)()).collect())
    }

    /// The copies of one row, from all threads that have counted.
    pub(super) fn row(&self, number: usize) -> impl Iterator<Item = &T> {
        self.copies.iter().filter_map(move |copy| copy.get()?.get(number))
    }

    /// All rows of all threads.
    pub(super) fn rows(&self) -> impl Iterator<Item = &T> {
        self.copies.iter().filter_map(OnceLock::get).flatten()
    }
}
