//! Spreads many independent checks over threads, because each check mostly waits for a server.

use std::thread;

const LANES: usize = 8;
/// Fewer items are not worth a thread and its connections.
const LANE_LEN_MIN: usize = 1000;

/// Calls `check` on parts of the items concurrently, and returns when all parts have passed.
pub fn in_parts<T: Sync>(items: &[T], check: impl Fn(&[T]) + Sync) {
    thread::scope(|scope| {
        for part in items.chunks(items.len().div_ceil(LANES).max(LANE_LEN_MIN)) {
            scope.spawn(|| check(part));
        }
    });
}
