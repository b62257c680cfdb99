//! Returns freed memory to the system. The allocator keeps it for values of the same sizes, so after a change of sizes the process
//! would hold both the old and the new ones.
//!
//! The *overhead* is the resident memory beyond the data. When it is high, a thread trims the heap. When it stays high, the remaining
//! values pin their pages, and the thread moves them together.

use std::{
    io,
    sync::{Arc, Weak},
    thread,
    time::Duration,
};

use tokio::time::Instant;

use crate::{
    node::{Node, recycled_bytes, release_unused, trim_allocator},
    system,
};

const CHECK_EVERY: Duration = Duration::from_millis(500);
/// The usual overhead is up to this much, plus one part in [`USUAL_PART`] of the data.
const USUAL_BYTES: u64 = 32 << 20;
const USUAL_PART: u64 = 8;
/// Trimming is repeated after this many checks even if the overhead has not grown, because a snapshot may have held the freed values.
const TRIM_AGAIN: u32 = 10;
/// Trimming blocks allocations, so the pause after it lasts this multiple of the time that it took.
const TRIM_PAUSE: u32 = 20;

/// Starts the thread, which ends with the node. Only glibc has a heap that can be trimmed.
pub(crate) fn start(node: &Arc<Node>) -> io::Result<()> {
    let node = Arc::downgrade(node);
    if cfg!(all(target_os = "linux", target_env = "gnu")) {
        thread::Builder::new().name("reclaimer".to_owned()).spawn(move || run(&node))?;
    }
    Ok(())
}

/// The overhead, and the most that is usual.
fn overhead(node: &Node) -> Option<(u64, u64)> {
    let (resident, stats) = (system::resident()?.anonymous, node.storage().stats());
    let data = node.storage().resident_bytes(&stats) + stats.tombstone_bytes;
    let buffers = stats.log_buffer_bytes + node.traffic().unread.bytes() as u64 + recycled_bytes();
    Some((
        resident.saturating_sub(data + buffers + node.storage().inflated_bytes()),
        USUAL_BYTES + data / USUAL_PART,
    ))
}

fn run(node: &Weak<Node>) -> Option<()> {
    // The lowest overhead since the last trim and defragmentation. That memory is in use, so each repeats only after further growth.
    let (mut trimmed_to, mut defragmented_to) = (0, 0);
    let (mut checks, mut pause) = (0, CHECK_EVERY);
    loop {
        thread::sleep(std::mem::replace(&mut pause, CHECK_EVERY));
        let node = node.upgrade()?;
        release_unused();
        let Some((now, usual)) = overhead(&node) else { continue };
        (trimmed_to, defragmented_to, checks) =
            (now.min(trimmed_to), now.min(defragmented_to), if now > usual { checks + 1 } else { 0 });
        if now <= usual || now <= trimmed_to + usual / 4 && checks < TRIM_AGAIN {
            continue;
        }
        let (begun, left) = (Instant::now(), || overhead(&node).map_or(now, |(left, _)| left));
        trim_allocator();
        (trimmed_to, pause) = (left(), pause.max(begun.elapsed() * TRIM_PAUSE));
        if checks >= TRIM_AGAIN {
            checks = 0;
            if trimmed_to > usual.max(defragmented_to + usual / 4) {
                defragment(&node);
                defragmented_to = left();
                tracing::debug!(before = trimmed_to, after = defragmented_to, took = ?begun.elapsed(), "the heap was defragmented");
            }
        }
    }
}

/// Defragments the heap, using at most half of a core.
fn defragment(node: &Node) {
    let mut since = Instant::now();
    node.defragment(|| {
        if since.elapsed() > Duration::from_millis(1) {
            thread::sleep(since.elapsed());
            since = Instant::now();
        }
    });
}
