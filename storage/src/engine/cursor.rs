//! Where a scan continues: the generation of the index, a stripe and a slot.

use crate::index::Index;

/// A cursor counts reloads from 1 to this, and then from 1 again. So it stays below 2^53, from where JavaScript clients round.
const GENERATION_MAX: u16 = 31;

/// A stripe, and a slot in it.
pub(super) type ScanPosition = (usize, u32);

/// Where a scan continues. Valid while the engine is open; opaque.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Cursor(pub u64);

impl Cursor {
    /// The beginning.
    pub const START: Cursor = Cursor(0);

    /// The part of the index that is being scanned; parts come in ascending order. A key always belongs to the
    /// same part. One that is deleted and written again during a scan may be returned twice, but only within its part.
    pub fn part(self) -> u32 {
        u32::from((self.0 >> 32) as u16)
    }

    /// Whether the scan begins again here, because a replica has reloaded its index. All keys then come a second time.
    pub fn is_restart(self) -> bool {
        self != Cursor::START && self == Cursor::at(self.generation(), (0, 0))
    }

    fn at(generation: u16, (stripe, slot): ScanPosition) -> Cursor {
        Cursor(u64::from(generation) << 48 | (stripe as u64) << 32 | u64::from(slot))
    }

    fn generation(self) -> u16 {
        (self.0 >> 48) as u16
    }

    /// Reads one page with `page`, which returns the place of the next. After a reload the entries are in other places, so the
    /// next page is the first.
    pub(super) fn advance(
        self,
        index: &Index,
        page: impl FnOnce(ScanPosition) -> Option<ScanPosition>,
    ) -> Option<Cursor> {
        let own = generation_of(index);
        // A later generation is that of another node. It is kept, so that a scan that alternates between nodes ends.
        let generation = if self == Cursor::START { own } else { self.generation() };
        if is_before(generation, own) {
            return Some(Cursor::at(own, (0, 0)));
        }
        let next = page((self.part() as usize, self.0 as u32));
        match generation_of(index) {
            reloaded if reloaded != own => Some(Cursor::at(reloaded, (0, 0))),
            _ => next.map(|place| Cursor::at(generation, place)),
        }
    }
}

/// Zero until the first reload.
fn generation_of(index: &Index) -> u16 {
    index.resets().checked_sub(1).map_or(0, |resets| resets % u64::from(GENERATION_MAX) + 1) as u16
}

/// Generations wrap around, so only the nearer half of the others counts as earlier.
fn is_before(one: u16, other: u16) -> bool {
    let distance = (other + GENERATION_MAX - one % GENERATION_MAX) % GENERATION_MAX;
    other != 0 && (one == 0 || (1..=GENERATION_MAX / 2).contains(&distance))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Otherwise two nodes would restart each other's scans for ever.
    #[test]
    fn of_two_generations_exactly_one_is_earlier() {
        for one in 0..=GENERATION_MAX {
            assert!(!is_before(one, one) && is_before(one, one % GENERATION_MAX + 1));
            assert!((0..one).all(|other| is_before(one, other) != is_before(other, one)));
        }
    }
}
