//! The id of a member says whether it has a disk, and which damaged member it succeeds.

/// These bits of an id have the value [`MARK`] if its node has no disk. So the membership itself says what kind of set it is.
/// The id of a directory is odd.
const MASK: u64 = 0xffff_0000_0000_0001;
const MARK: u64 = 0xffff_0000_0000_0000;

/// The id of a node without a disk.
pub(crate) fn memory_only_id(random: u64) -> u64 {
    random & !MASK | MARK
}

pub(crate) fn is_memory_only(id: u64) -> bool {
    id & MASK == MARK
}

/// The id under which a damaged member returns. Its random half keeps two copies of that member apart.
pub(crate) fn healed_id(damaged: u64, random: u64) -> u64 {
    damaged << 32 | random >> 32 | 1
}

pub(crate) fn is_healed_from(id: u64, damaged: u64) -> bool {
    id != damaged && id >> 32 << 32 == damaged << 32
}
