//! Frees large trees in a thread of their own. The last reference may be dropped under a lock, or in a thread that serves
//! clients, and ten million elements take a tenth of a second.

use std::{
    sync::{
        LazyLock,
        atomic::{AtomicU64, Ordering},
        mpsc::{Sender, channel},
    },
    thread,
};

use super::tree::Tree;

/// Smaller trees are freed at once, in some 50 microseconds.
pub(super) const CHARGE_MIN: u64 = 1 << 20;
/// While this many bytes wait, further trees are freed at once: they do not count against the memory limit any more.
const BACKLOG_MAX: u64 = 1 << 30;

static BACKLOG: AtomicU64 = AtomicU64::new(0);

/// If the thread cannot start, every send fails, which drops the trees.
static QUEUE: LazyLock<Sender<(u64, [Tree; 2])>> = LazyLock::new(|| {
    let (sender, receiver) = channel();
    let free = move || {
        for (charge, trees) in receiver {
            drop(trees);
            BACKLOG.fetch_sub(charge, Ordering::Relaxed);
        }
    };
    drop(thread::Builder::new().name("freer".to_owned()).spawn(free));
    sender
});

/// Frees trees of `charge` bytes.
pub(super) fn later(charge: u64, trees: [Tree; 2]) {
    let has_room = BACKLOG.fetch_add(charge, Ordering::Relaxed) < BACKLOG_MAX;
    if !has_room || QUEUE.send((charge, trees)).is_err() {
        BACKLOG.fetch_sub(charge, Ordering::Relaxed);
    }
}
