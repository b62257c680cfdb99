//! Holds keep segments that readers still need and that would otherwise be pruned after a snapshot.
//!
//! A hold costs disk space and no memory. It ends with its reader. Later readers, such as a restarted replica, find
//! the part of the log that is always kept.

use std::{collections::BTreeMap, sync::Arc};

use crate::sync::{Mutex, MutexGuard};

/// The segments that readers need, each by its first LSN.
#[derive(Debug, Default)]
pub(crate) struct Holds(Mutex<Held>);

#[derive(Debug, Default)]
struct Held {
    next: u64,
    from: BTreeMap<u64, u64>,
    /// A limit beside the free space.
    bytes_max: Option<u64>,
}

/// Keeps the log from one segment on. Ends when dropped.
#[derive(Debug)]
pub(crate) struct Hold {
    holds: Arc<Holds>,
    id: u64,
}

impl Holds {
    fn lock(&self) -> MutexGuard<'_, Held> {
        self.0.lock().expect("no panic with holds")
    }

    pub(crate) fn limit(&self, bytes: u64) {
        self.lock().bytes_max = Some(bytes);
    }

    /// Keeps the whole log until [`Hold::advance`].
    pub(crate) fn all(self: &Arc<Self>) -> Hold {
        let mut held = self.lock();
        let id = held.next;
        held.next += 1;
        held.from.insert(id, 0);
        Hold { holds: self.clone(), id }
    }

    /// Returns the first LSN of the oldest segment to keep. `segments` are first LSN and length, in order. Those from
    /// `needed` on are always kept; before them `always` bytes, or up to `held_max` bytes if a reader needs them.
    pub(crate) fn first_to_keep(
        &self,
        needed: u64,
        segments: &[(u64, u64)],
        always: u64,
        held_max: u64,
    ) -> u64 {
        let from = self.lock().from.values().min().copied().unwrap_or(needed);
        let held_max = held_max.min(self.lock().bytes_max.unwrap_or(u64::MAX));
        let (mut first, mut kept) = (needed, 0);
        for (segment, bytes) in segments.iter().rev().skip_while(|(segment, _)| *segment >= needed) {
            kept += bytes;
            if kept > always && (*segment < from || kept > held_max) {
                break;
            }
            first = *segment;
        }
        first
    }
}

impl Hold {
    /// Releases the log before this segment.
    pub(crate) fn advance(&self, segment: u64) {
        self.holds.lock().from.insert(self.id, segment);
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        self.holds.lock().from.remove(&self.id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn some_log_is_always_kept_and_more_while_a_reader_needs_it() {
        let segments = [(1, 100), (11, 100), (21, 100), (31, 100)];
        let holds = Arc::new(Holds::default());
        let first = |always, held_max| holds.first_to_keep(31, &segments, always, held_max);
        assert_eq!([first(0, 1000), first(99, 1000), first(200, 1000)], [31, 31, 11]);
        let [old, new] = [holds.all(), holds.all()];
        assert_eq!([first(0, 1000), first(0, 250), first(0, 99), first(250, 0)], [1, 11, 31, 11]);
        old.advance(11);
        new.advance(31);
        assert_eq!(first(0, 1000), 11);
        drop(old);
        assert_eq!(first(0, 1000), 31);
    }
}
