//! The channels that an API key for a part of the data may hear.

use super::sentinel::is_of_sentinel;
use crate::node::access::Grant;

/// The pattern that Lettuce subscribes to at a sentinel. Every key may use it, and gets only what it [`may_hear`].
pub(crate) const EVERYTHING: &[u8] = b"*";
/// The prefix of the channels of keyspace notifications.
pub(crate) const NOTIFICATIONS: &[u8] = b"__key";

/// The database and the key of a channel such as `__keyspace@0__:shop:1`, whose messages are only about that key.
pub(crate) fn keyspace_of(channel: &[u8]) -> Option<(u16, &[u8])> {
    let rest = channel.strip_prefix(b"__keyspace@")?;
    let (database, rest) = rest.split_at(rest.iter().position(|byte| !byte.is_ascii_digit())?);
    Some((std::str::from_utf8(database).ok()?.parse().ok()?, rest.strip_prefix(b"__:")?))
}

/// Whether a client with this limited key may get the messages of a channel.
pub(crate) fn may_hear(grant: &Grant, channel: &[u8]) -> bool {
    match keyspace_of(channel) {
        Some((database, key)) => grant.check_database(database).is_ok() && key.starts_with(&grant.prefix),
        None => {
            is_of_sentinel(channel)
                || !channel.starts_with(NOTIFICATIONS) && channel.starts_with(&grant.prefix)
        }
    }
}
