//! The halves of the hash of a key, as the tables of a stripe use them.

/// The part of the hash that an entry keeps; the upper half chooses the stripe.
pub(super) fn kept(hash: u64) -> u32 {
    hash as u32
}

/// The hash that the table works with, made from the half that the entry keeps, so that growing
/// the table reads no keys. The table takes its position from the lower bits and a tag from the
/// upper seven: an odd factor permutes the former and mixes all bits into the latter.
pub(super) fn spread(hash: u32) -> u64 {
    u64::from(hash).wrapping_mul(0x9E37_79B9_7F4A_7C15)
}
