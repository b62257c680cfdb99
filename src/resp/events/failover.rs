//! Publishes a new primary of the replica set as Redis Sentinel does, so that clients of Sentinel follow it.
//!
//! Each node publishes what it sees itself. A client that subscribes to several nodes gets several messages for one failover.

use std::time::Duration;

use tokio::time::timeout;

use super::sentinel::SWITCH_MASTER;
use crate::{
    node::{
        AckBarrier,
        messages::{Audience, Message, Subscribers},
    },
    resp::shared::Shared,
};

/// The interval between two checks whether the primary has a new address.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// Publishes each new primary. Returns if this node is in no replica set.
pub async fn publish_primaries(shared: &Shared) {
    let (leader_lease, mut last, mut ended) = (shared.node.replication().leader_lease(), None, 0);
    let mut failovers = shared.node.replication().failovers.subscribe();
    while shared.node.is_member() {
        let set = shared.node.replica_set();
        let has_stepped_down = std::mem::replace(&mut ended, leader_lease.ended()) != ended;
        if has_stepped_down && !shared.is_sentinel {
            // Disconnects all clients, as Sentinel does at an old primary. A client without a subscription would keep sending its
            // writes here.
            shared.clients().iter().for_each(|client| client.kill());
        }
        if let Some(new) = set.primary.and_then(|id| set.members[&id].resp.clone())
            && let Some(old) = last.replace(new.clone()).filter(|old| *old != new)
        {
            let name = &shared.settings.sentinel_name;
            let message = format!("{name} {} {} {} {}", old.host(), old.port(), new.host(), new.port());
            let (channel, payload) = (SWITCH_MASTER.as_bytes().into(), message.as_bytes().into());
            shared.hub.deliver(&Message {
                audience: Audience::Set,
                channel,
                payload,
                barrier: AckBarrier::default(),
            });
        }
        timeout(LOOK_EVERY, failovers.changed()).await.ok();
    }
}
