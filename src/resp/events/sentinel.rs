//! The channels of Redis Sentinel.

use std::{collections::BTreeMap, time::Duration};

/// The followers that were announced, each with the monotonic time since which it is down.
pub(crate) type Followers = BTreeMap<u64, Option<Duration>>;

/// The channel of new primaries. A message is `NAME OLD-HOST OLD-PORT NEW-HOST NEW-PORT`.
pub(crate) const SWITCH_MASTER: &str = "+switch-master";

/// The channels and patterns that clients subscribe to at a sentinel. Most have no messages, and are accepted because
/// a client gives up if one is refused.
const CHANNELS: [&str; 19] = [
    SWITCH_MASTER,
    "switch-master",
    "+convert-to-slave",
    "+elected-leader",
    "+reboot",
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

/// Whether clients of Redis Sentinel subscribe to this channel or pattern.
pub(crate) fn is_of_sentinel(name: &[u8]) -> bool {
    CHANNELS.iter().any(|channel| channel.as_bytes() == name)
}
