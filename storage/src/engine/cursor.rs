//! Where a scan continues: the generation of the index, a stripe and a slot.

use crate::index::Index;

/// A cursor counts reloads from 1 to this, and then from 1 again. So it stays below 2^53, from where JavaScript clients round.
const GENERATION_MAX: u64 = 31;

/// A stripe, and a slot in it.
pub(super) type Place = (usize, u32);

/// Where a scan continues. Valid while the engine is open; opaque.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Cursor(pub u64);

impl Cursor {
    /// The beginning.
    pub const START: Cursor = Cursor(0);

    /// The part of the index that is being scanned; within a generation, parts come in ascending order. A key always belongs to the
    /// same part. One that is deleted and written again during a scan may be returned twice, but only within its part.
    pub fn part(self) -> u32 {
        (self.0 >> 32) as u32
    }

    /// Changes when the scan begins again, because a replica has reloaded its index. All keys may then come a second time.
    pub fn generation(self) -> u16 {
        (self.0 >> 48) as u16
    }

    /// Reads one page with `page`, which returns the place of the next. After a reload the entries are in other places, so the
    /// next page is the first.
    pub(super) fn advance(self, index: &Index, page: impl FnOnce(Place) -> Option<Place>) -> Option<Cursor> {
        let before = generation_of(index);
        let is_current = self == Cursor::START || before == 0 || before == self.generation();
        let next = is_current.then(|| page((usize::from(self.part() as u16), self.0 as u32)));
        let after = generation_of(index);
        let (stripe, slot) = next.filter(|_| after == before).unwrap_or(Some((0, 0)))?;
        Some(Cursor(u64::from(after) << 48 | (stripe as u64) << 32 | u64::from(slot)))
    }
}

/// Zero until the first reload.
fn generation_of(index: &Index) -> u16 {
    index.resets().checked_sub(1).map_or(0, |resets| resets % GENERATION_MAX + 1) as u16
}
