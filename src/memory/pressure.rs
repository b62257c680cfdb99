//! Keeps the process below the memory limit of its container. Above it the kernel kills the process.
//!
//! `max_bytes` limits only the entries, and a process needs more memory than that. When the process comes near the
//! container's limit, `max_bytes` is lowered to the current size of the cache, so that it stops growing, and further
//! if that is not enough. New entries reuse the memory of evicted ones, even if the system does not get it back. When
//! the pressure is gone, the configured limit applies again. With a tier the resident limit changes instead, so values spill.

use std::{sync::Arc, time::Duration};

use crate::{
    error::Result,
    node::Node,
    settings::units::show_bytes,
    system::{self, Limiter},
};

const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Per cent of the container's limit. From `STOP_GROWING` on the cache stops growing, from `SHRINK` on it shrinks.
const STOP_GROWING: u64 = 93;
const SHRINK: u64 = 97;
/// Below this the configured limit applies again.
const RELAX: u64 = 85;
/// Per cent of the cache that one check evicts. The next check sees the effect.
const STEP: u64 = 3;
/// The limit is never lowered below this percentage of the configured one.
const KEPT: u64 = 50;

/// What one check measures.
#[derive(Clone, Copy, Debug)]
struct Facts {
    /// Bytes that this process uses, and those that the container allows.
    resident: u64,
    allowed: u64,
    /// Bytes of entries, their limit now, and the limit that the operator has set.
    used: u64,
    limit: u64,
    configured: u64,
}

/// The new limit; `None` if the current one stays.
fn next_limit(facts: Facts) -> Option<u64> {
    let Facts { resident, allowed, used, limit, configured } = facts;
    let percent = resident.saturating_mul(100) / allowed.max(1);
    let least = configured / 100 * KEPT;
    let next = match percent {
        SHRINK.. => (used.min(limit) / 100 * (100 - STEP)).max(least),
        STOP_GROWING.. => limit.min(used).max(least),
        ..RELAX => configured,
        _ => limit,
    };
    (next != limit).then_some(next)
}

/// The bytes of the entries in memory, and their limit.
fn usage(node: &Node) -> (u64, Option<u64>) {
    let stats = node.storage().stats();
    node.storage()
        .tier_stats()
        .map_or((stats.bytes, stats.max_bytes), |tier| (tier.resident_bytes, Some(tier.resident_target)))
}

async fn set_limit(node: &Node, max: u64) -> Result<()> {
    if node.engine().tier().is_some() {
        node.engine().shrink_resident(max);
        return Ok(());
    }
    node.live().limit_memory_here(max, "memory of the container").await
}

/// Checks the memory every second while the server runs. Returns at once if no container limits it.
pub(crate) async fn watch(node: Arc<Node>) {
    // `configured` is the limit that the operator set last. A limit other than `lowered` was set by the operator.
    let (mut configured, mut lowered) = (usage(&node).1, None);
    while let Some(allowed) = system::allowed_memory().filter(|allowed| allowed.by == Limiter::Cgroup) {
        tokio::time::sleep(LOOK_EVERY).await;
        let (used, max) = usage(&node);
        if lowered != max {
            (configured, lowered) = (max, None);
        }
        let (Some(limit), Some(configured), Some(resident)) = (max, configured, system::resident()) else {
            continue;
        };
        let facts = Facts {
            resident: resident.anonymous + resident.shared,
            allowed: allowed.bytes,
            used,
            limit,
            configured,
        };
        let Some(next) = next_limit(facts) else { continue };
        if next < configured && lowered.is_none() {
            let flag = if node.engine().tier().is_some() { "--max-resident" } else { "--max-memory" };
            tracing::warn!(
                "this process uses {} of the {} that its container allows, so the cache is limited to {}; give the \
                 container more memory, or the server a lower {flag}",
                show_bytes(facts.resident),
                show_bytes(allowed.bytes),
                show_bytes(next)
            );
        }
        if let Err(error) = set_limit(&node, next).await {
            tracing::debug!("the memory limit was not changed: {}", error.detail());
        }
        lowered = usage(&node).1.filter(|max| *max < configured);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cache_stops_growing_then_shrinks_and_gets_its_limit_back() {
        const GIB: u64 = 1 << 30;
        let facts =
            Facts { resident: 0, allowed: 4 * GIB, used: 2 * GIB, limit: 3 * GIB, configured: 3 * GIB };
        let at = |percent: u64, limit: u64| {
            next_limit(Facts { resident: 4 * GIB / 100 * (percent + 1), limit, ..facts })
        };
        assert_eq!([at(50, 3 * GIB), at(90, 3 * GIB)], [None; 2]);
        assert_eq!(at(94, 3 * GIB), Some(2 * GIB));
        assert_eq!([at(94, 2 * GIB), at(88, 2 * GIB)], [None; 2], "it stays lowered for a while");
        let shrunk = at(98, 2 * GIB).unwrap();
        assert!(shrunk < 2 * GIB && shrunk > 2 * GIB * 9 / 10);
        assert_eq!(at(98, 3 * GIB / 100 * KEPT), None, "half of it is kept whatever happens");
        assert_eq!(at(60, 2 * GIB), Some(3 * GIB));
    }
}
