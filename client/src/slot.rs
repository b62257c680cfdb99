//! The slot of a key: the unit in which the keys of a cluster are spread over its replica sets.
//!
//! As in Redis Cluster (its specification, "Key distribution model"): CRC16 of the key, modulo 16,384. If the key has a part in
//! braces, only that part counts, so that related keys share a slot: `{user:1}:cart` and `{user:1}:name`.

use crc::{CRC_16_XMODEM, Crc, Table};

/// The number of slots.
pub const SLOTS: u16 = 16_384;

static CHECKSUM: Crc<u16, Table<16>> = Crc::<u16, Table<16>>::new(&CRC_16_XMODEM);

/// The slot of a key, below [`SLOTS`].
pub fn slot_of(key: &[u8]) -> u16 {
    CHECKSUM.checksum(tag(key)) % SLOTS
}

/// The part of a key that decides its slot: the bytes between the first `{` and the next `}`, or the whole key if there are none.
fn tag(key: &[u8]) -> &[u8] {
    let Some(open) = key.iter().position(|byte| *byte == b'{') else { return key };
    let behind = &key[open + 1..];
    match behind.iter().position(|byte| *byte == b'}') {
        None | Some(0) => key,
        Some(close) => &behind[..close],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The numbers are from `CLUSTER KEYSLOT` of redis-server.
    #[test]
    fn slots_are_those_of_redis_cluster() {
        for (key, slot) in [("", 0), ("123456789", 12739), ("foo", 12182), ("bar", 5061), ("hello", 866)] {
            assert_eq!(slot_of(key.as_bytes()), slot, "{key}");
        }
    }

    #[test]
    fn only_the_first_part_in_braces_counts() {
        let same = |one: &str, other: &str| assert_eq!(slot_of(one.as_bytes()), slot_of(other.as_bytes()));
        same("{user:1}:cart", "{user:1}:name");
        same("{user:1}:cart", "user:1");
        same("a{b}{c}", "b");
        same("a{{b}c", "{b");
        let differ = |one: &str, other: &str| assert_ne!(slot_of(one.as_bytes()), slot_of(other.as_bytes()));
        differ("{}a", "{}b");
        differ("{a", "a");
    }
}
