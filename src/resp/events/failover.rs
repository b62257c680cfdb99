//! Publishes a new primary, and followers that fail or return, as Redis Sentinel does, so that its clients follow.
//!
//! Each node publishes what it sees itself. A client that subscribes to several nodes gets several messages for one failover.

use std::time::Duration;

use tokio::time::timeout;

use super::sentinel::SWITCH_MASTER;
use crate::{
    node::{
        AckBarrier,
        messages::{Audience, Message},
        replication::ReplicaSet,
    },
    resp::shared::Shared,
};

/// The interval between two checks of the members.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// Publishes each change of the members. Never returns.
pub(crate) async fn publish_primaries(shared: &Shared) {
    let (leader_lease, mut last, mut ended) = (shared.node.log().replication().leader_lease(), None, 0);
    let mut failovers = shared.node.log().replication().failovers.subscribe();
    shared.node.log().until_member().await;
    shared.hub.guard_sentinel();
    loop {
        let set = shared.node.log().replica_set();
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
            announce(shared, SWITCH_MASTER, &message);
        }
        announce_followers(shared, &set);
        timeout(LOOK_EVERY, failovers.changed()).await.ok();
    }
}

/// Lettuce and rueidis read the list of the replicas again only after one of these events.
fn announce_followers(shared: &Shared, set: &ReplicaSet) {
    let (mut ports, view) = (set.ports(), shared.node.log().set_view());
    let Some(primary) = set.primary.and_then(|id| ports.remove(&id)) else { return };
    let master = format!("{} {} {}", shared.settings.sentinel_name, primary.host(), primary.port());
    let before = shared.followers.borrow().clone();
    let down_since = |id: &u64| {
        set.is_down(*id, &view)
            .then(|| before.get(id).copied().flatten().unwrap_or(shared.node.storage().monotonic()))
    };
    shared.followers.send_replace(ports.keys().map(|id| (*id, down_since(id))).collect());
    for (id, port) in ports {
        let channel = match (before.get(&id), set.is_down(id, &view)) {
            (None, false) => "+slave",
            (None | Some(None), true) => "+sdown",
            (Some(Some(_)), false) => "-sdown",
            _ => continue,
        };
        announce(
            shared,
            channel,
            &format!("slave {} {} {} @ {master}", port.authority(), port.host(), port.port()),
        );
    }
}

fn announce(shared: &Shared, channel: &str, text: &str) {
    let (channel, payload) = (channel.as_bytes().into(), text.as_bytes().into());
    shared.hub.announce(&Message {
        audience: Audience::Set,
        channel,
        payload,
        barrier: AckBarrier::default(),
    });
}
