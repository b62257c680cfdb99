//! The last measurements of the disks, which any thread can read without waiting for one.
//!
//! Not here: how they are taken and used (`disk_budget`).

use std::sync::{
    OnceLock,
    atomic::{AtomicBool, AtomicU64},
};

/// A capacity that is not known.
pub(super) const UNLIMITED: u64 = u64::MAX;

/// These values order nothing, so the concurrency tests need not explore them.
#[derive(Debug)]
pub(crate) struct DiskGauges {
    /// The capacity of the disk of the data directory.
    pub(super) capacity: AtomicU64,
    /// The capacity of the disk of the tier, if that is another one.
    pub(super) tier_capacity: AtomicU64,
    /// The capacity of the followers that a write needs.
    pub(super) peers_capacity: AtomicU64,
    /// The longest write for which they and this member have reserved disk space.
    pub(super) quorum_reserve: AtomicU64,
    /// The longest write for which they can spare a file or have one, even if an earlier write may still use it.
    pub(super) possible_reserve: AtomicU64,
    /// The length of a write that waits for such a reserve, or 0.
    pub(super) wanted_reserve: AtomicU64,
    /// The free bytes beside the room of the next snapshot and the margin.
    pub(super) spendable: AtomicU64,
    /// The bytes that the log of a member leaves free beside the room of the next snapshot.
    pub(super) member_margin: AtomicU64,
    /// The next snapshot may not fit, even without its slack.
    pub(super) lacks_snapshot_room: AtomicBool,
    pub(super) is_shared_with_tier: OnceLock<bool>,
}

impl Default for DiskGauges {
    fn default() -> DiskGauges {
        let [capacity, tier_capacity, peers_capacity, quorum_reserve, possible_reserve, spendable] =
            [UNLIMITED; 6].map(AtomicU64::new);
        let (wanted_reserve, member_margin, lacks_snapshot_room, is_shared_with_tier) = Default::default();
        DiskGauges {
            capacity,
            tier_capacity,
            peers_capacity,
            quorum_reserve,
            possible_reserve,
            wanted_reserve,
            spendable,
            member_margin,
            lacks_snapshot_room,
            is_shared_with_tier,
        }
    }
}
