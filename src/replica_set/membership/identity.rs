//! The id of a member says whether it has a disk.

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
