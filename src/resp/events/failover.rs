//! Publishes a new primary of the replica set as Redis Sentinel does, so that clients of Sentinel follow it.
//!
//! Each node publishes what it sees itself. A client that subscribes to several nodes gets several messages for one failover.

use std::time::Duration;

use tokio::time::sleep;

use crate::resp::shared::Shared;

/// The channel of new primaries. A message is `NAME OLD-HOST OLD-PORT NEW-HOST NEW-PORT`.
pub const SWITCH_MASTER: &str = "+switch-master";

/// The channels and patterns that clients subscribe to at a sentinel. Only the first one has messages. The others are
/// accepted because a client gives up if one is refused.
const CHANNELS: [&str; 18] = [
    SWITCH_MASTER,
    "switch-master",
    "+convert-to-slave",
    "+elected-leader",
    "+replica-reconf-done",
    "+reset-master",
    "+role-change",
    "+sdown",
    "-sdown",
    "[-+]sdown",
    "-odown",
    "[-+]odown",
    "+sentinel",
    "+slave",
    "+slave-reconf-done",
    "failover-end",
    "failover-end-for-timeout",
    "fix-slave-config",
];

/// The interval between two checks of the primary.
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// Whether clients of Redis Sentinel subscribe to this channel or pattern.
pub fn is_of_sentinel(name: &[u8]) -> bool {
    CHANNELS.iter().any(|channel| channel.as_bytes() == name)
}

/// Publishes each new primary. Returns if this node is in no replica set.
pub async fn publish_primaries(shared: &Shared) {
    let (tenure, mut last, mut ended) = (shared.node.replication().tenure(), None, 0);
    while shared.node.is_member() {
        let set = shared.node.replica_set();
        let has_stepped_down = std::mem::replace(&mut ended, tenure.ended()) != ended;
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
            shared.hub.publish(SWITCH_MASTER.as_bytes(), message.as_bytes());
        }
        sleep(LOOK_EVERY).await;
    }
}
