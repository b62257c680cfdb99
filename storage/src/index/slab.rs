//! The storage of a stripe's entries: 32-byte slots in chunks that never move.
//!
//! A slot is found by its number, which stays the same for the life of an entry; the table, the
//! timer wheel and the queues of the policies all name entries by slot. Growing adds a chunk and
//! copies nothing, so there is neither a pause nor a doubling of memory. New entries go to the
//! lowest chunk with room, so that the higher ones empty and are freed when there are fewer entries.
//!
//! An entry is *live* (it has a value and is in one queue of the policy, unless it is *protected* from eviction), a *tombstone* (its key is
//! kept until the removal is durable, and it is in no queue), or *leaving* between the two, only while
//! the stripe is locked. The two links of an entry belong to the policy; in a free slot `next` chains
//! the free list of its chunk.
//!
//! Not here: the table of keys (`index::stripe`), and the choice of victims (`evict`).

use std::ops::{Index, IndexMut};

use crate::{index::blob::Blob, lsn::Lsn};

/// The number of an entry in its stripe.
pub type Slot = u32;

/// No slot.
pub(crate) const NIL: Slot = u32::MAX;

/// Not in a queue of the policy. Queues are numbered from 1.
pub(crate) const NO_QUEUE: u8 = 0;

/// Slots per chunk: 8 KiB, so that many stripes of a small cache stay cheap.
pub(crate) const CHUNK_LEN: usize = 256;
/// The wheel marks its links with the highest bit of a slot number.
const SLOTS_MAX: usize = 1 << 31;

/// What an entry costs besides its blob: its slot, its share of the table (5 bytes per bucket at a
/// load of 7/16 to 7/8, so 5.7 to 11.4) and of the policy's memory of evicted keys (2 to 2.5).
const ENTRY_CHARGE: u64 = 32 + 12;
/// A timer.
const TIMER_CHARGE: u64 = 14;
/// The element of a tombstone in its queue.
const TOMBSTONE_CHARGE: u64 = 16;
/// The resident bytes of an entry besides its blob. They always include a timer, so that a new deadline needs no room.
pub(super) const RESIDENT_OVERHEAD: u64 = ENTRY_CHARGE + TIMER_CHARGE;

const FREE: u8 = 0;
const LIVE: u8 = 1;
const TOMBSTONE: u8 = 2;
const LEAVING: u8 = 3;
const PROTECTED: u8 = 4;
/// A flag beside the state: the entry was used since the sweep of the tier passed it.
const REFERENCED: u8 = 128;

const _: () = assert!(size_of::<Entry>() == 32, "half a cache line, and the figure in ENTRY_CHARGE");

/// One entry. Only the index and the built-in policies see its fields.
#[derive(Debug)]
pub struct Entry {
    pub(crate) blob: Option<Blob>,
    pub(crate) lsn: Lsn,
    /// The lower half of the hash: distinguishes most keys without reading the blob.
    pub(crate) hash: u32,
    pub(crate) prev: Slot,
    pub(crate) next: Slot,
    /// How often it was hit recently, in the policy's own measure.
    pub(crate) freq: u8,
    /// In which of the policy's queues it is.
    pub(crate) queue: u8,
    state: u8,
    /// Whether it has a deadline, which then is in the wheel.
    pub(crate) timed: bool,
}

impl Entry {
    const EMPTY: Entry = Entry {
        blob: None,
        lsn: Lsn::ZERO,
        hash: 0,
        prev: NIL,
        next: NIL,
        freq: 0,
        queue: NO_QUEUE,
        state: FREE,
        timed: false,
    };

    fn state(&self) -> u8 {
        self.state & !REFERENCED
    }

    /// Marks it as used or unused, for the sweep of the tier. Returns the earlier mark.
    pub(crate) fn set_referenced(&mut self, is_referenced: bool) -> bool {
        let new = self.state() | if is_referenced { REFERENCED } else { 0 };
        std::mem::replace(&mut self.state, new) & REFERENCED != 0
    }

    pub(crate) fn is_free(&self) -> bool {
        self.state() == FREE
    }

    pub(crate) fn is_live(&self) -> bool {
        self.state() == LIVE || self.state() == PROTECTED
    }

    /// It is live, and in no queue because it must not be evicted.
    pub(crate) fn is_protected(&self) -> bool {
        self.state() == PROTECTED
    }

    /// Marks a live entry that is in no queue.
    pub(crate) fn set_protected(&mut self, is_protected: bool) {
        self.state = if is_protected { PROTECTED } else { LIVE };
    }

    pub(crate) fn is_tombstone(&self) -> bool {
        self.state() == TOMBSTONE
    }

    /// It was chosen to be evicted, and the frame that removes it is not applied yet.
    pub(crate) fn is_leaving(&self) -> bool {
        self.state() == LEAVING
    }

    /// Marks a live entry that is in no queue any more.
    pub(crate) fn start_leaving(&mut self) {
        self.state = LEAVING;
    }

    /// The blob of an entry that is in use.
    pub(crate) fn blob(&self) -> &Blob {
        self.blob.as_ref().expect("a slot in use has a blob")
    }

    pub(crate) fn make_live(&mut self, blob: Blob) {
        self.blob = Some(blob);
        self.state = LIVE;
    }

    /// Keeps only the key, in `bare`, and returns the old blob.
    pub(crate) fn make_tombstone(&mut self, bare: Blob) -> Blob {
        self.state = TOMBSTONE;
        self.blob.replace(bare).expect("a slot in use has a blob")
    }

    fn charge(&self) -> u64 {
        charge_of(self.blob(), self.timed) + if self.is_tombstone() { TOMBSTONE_CHARGE } else { 0 }
    }
}

/// The charge of a live entry with this blob, in bytes.
#[inline]
pub(crate) fn charge_of(blob: &Blob, timed: bool) -> u64 {
    blob.charge_bytes() + ENTRY_CHARGE + if timed { TIMER_CHARGE } else { 0 }
}

/// Namespaces from this one on share a count.
const NAMESPACE_LAST: usize = 16;

/// How the slots of a chunk are used.
#[derive(Clone, Debug, Default)]
struct ChunkUse {
    /// The first of its free list.
    free: Slot,
    len: u16,
    /// Its entries by namespace, so that a scan can skip it.
    counts: [u16; NAMESPACE_LAST + 1],
}

fn count_index(namespace: u16) -> usize {
    usize::from(namespace).min(NAMESPACE_LAST)
}

/// The slots of one stripe.
#[derive(Debug)]
pub struct Slab {
    /// `None` for a chunk without entries.
    chunks: Vec<Option<Box<[Entry; CHUNK_LEN]>>>,
    uses: Vec<ChunkUse>,
    /// One bit for each chunk, which is set if it is full.
    full: Vec<u64>,
    /// Slots below this number have been used at least once.
    touched: usize,
    in_use: usize,
}

impl Slab {
    pub(crate) fn new() -> Slab {
        Slab { chunks: Vec::new(), uses: Vec::new(), full: Vec::new(), touched: 0, in_use: 0 }
    }

    /// Whether `slot` holds an entry that a policy may choose.
    pub fn is_live(&self, slot: Slot) -> bool {
        self.get(slot).is_some_and(|entry| entry.state() == LIVE)
    }

    /// The charge of the entry in bytes, with all overhead.
    pub fn charge(&self, slot: Slot) -> u64 {
        self[slot].charge()
    }

    /// Half of the hash of the key, by which a policy may remember it.
    pub fn hash(&self, slot: Slot) -> u32 {
        self[slot].hash
    }

    /// A byte that belongs to the policy: how often the entry was hit.
    pub fn freq(&self, slot: Slot) -> u8 {
        self[slot].freq
    }

    /// Sets the policy's byte.
    pub fn set_freq(&mut self, slot: Slot, freq: u8) {
        self[slot].freq = freq;
    }

    /// The queue that holds the entry, 0 if none does.
    pub fn queue(&self, slot: Slot) -> u8 {
        self[slot].queue
    }

    /// The address of the list of chunks, for a prefetch.
    pub(crate) fn address(&self) -> usize {
        self.chunks.as_ptr().addr()
    }

    /// Slots in use, live and tombstones.
    pub(crate) fn len(&self) -> usize {
        self.in_use
    }

    /// One past the highest slot ever used.
    pub fn end(&self) -> usize {
        self.touched
    }

    pub(crate) fn get(&self, slot: Slot) -> Option<&Entry> {
        let chunk = self.chunks.get(slot as usize / CHUNK_LEN)?.as_ref()?;
        Some(&chunk[slot as usize % CHUNK_LEN])
    }

    /// Takes a free slot for a live entry that is in no queue yet.
    pub(crate) fn take(&mut self, hash: u32, blob: Blob, lsn: Lsn) -> Slot {
        let chunk = self.chunk_with_room();
        let (slot, counted) = (self.uses[chunk].free, count_index(blob.key().namespace));
        let free = std::mem::replace(
            &mut self[slot],
            Entry { blob: Some(blob), lsn, hash, state: LIVE, ..Entry::EMPTY },
        );
        assert!(free.is_free(), "the free list holds free slots only");
        let used = &mut self.uses[chunk];
        (used.free, used.len) = (free.next, used.len + 1);
        used.counts[counted] += 1;
        self.full[chunk / 64] |= u64::from(free.next == NIL) << (chunk % 64);
        (self.in_use, self.touched) = (self.in_use + 1, self.touched.max(slot as usize + 1));
        slot
    }

    /// Frees a slot and returns its blob. The entry must be in no queue.
    pub(crate) fn release(&mut self, slot: Slot) -> Blob {
        let chunk = slot as usize / CHUNK_LEN;
        let free = self.uses[chunk].free;
        let entry = std::mem::replace(&mut self[slot], Entry { next: free, ..Entry::EMPTY });
        assert!(entry.queue == NO_QUEUE, "a freed entry is in no queue");
        assert!(!entry.timed, "a freed entry has no timer");
        let (blob, used) = (entry.blob.expect("only a slot in use is released"), &mut self.uses[chunk]);
        (used.free, used.len) = (slot, used.len - 1);
        used.counts[count_index(blob.key().namespace)] -= 1;
        self.full[chunk / 64] &= !(1 << (chunk % 64));
        self.in_use -= 1;
        // The first chunk stays, or a nearly empty cache would allocate one for each new key.
        if used.len == 0 && chunk > 0 {
            self.chunks[chunk] = None;
        }
        blob
    }

    /// The lowest chunk that is not full. Allocates it if necessary.
    fn chunk_with_room(&mut self) -> usize {
        let word = self.full.iter().take_while(|word| **word == u64::MAX).count();
        let chunk = 64 * word + self.full.get(word).map_or(0, |word| word.trailing_ones() as usize);
        if chunk == self.chunks.len() {
            assert!(chunk * CHUNK_LEN < SLOTS_MAX, "a stripe has at most 2^31 entries");
            self.chunks.push(None);
            self.uses.push(ChunkUse::default());
            self.full.resize(word + 1, 0);
        }
        if self.chunks[chunk].is_none() {
            let (first, mut entries) =
                ((chunk * CHUNK_LEN) as Slot, Box::new([const { Entry::EMPTY }; CHUNK_LEN]));
            entries[..CHUNK_LEN - 1].iter_mut().zip(first + 1..).for_each(|(entry, next)| entry.next = next);
            (self.chunks[chunk], self.uses[chunk].free) = (Some(entries), first);
        }
        chunk
    }

    /// The first slot from `from` on whose chunk may have an entry or a tombstone of this namespace.
    pub(crate) fn next_of(&self, namespace: u16, from: Slot) -> Option<Slot> {
        let chunk = (from as usize / CHUNK_LEN..self.uses.len())
            .find(|chunk| self.uses[*chunk].counts[count_index(namespace)] > 0)?;
        Some(from.max((chunk * CHUNK_LEN) as Slot))
    }

    /// Reserves space in the list of chunks for `additional` more entries.
    pub(crate) fn reserve(&mut self, additional: usize) {
        let chunks = (self.in_use + additional).div_ceil(CHUNK_LEN);
        self.chunks.reserve(chunks.saturating_sub(self.chunks.len()));
    }

    /// Asserts that the free list and the count of used slots agree.
    pub(crate) fn check(&self) {
        for (number, used) in self.uses.iter().enumerate() {
            let Some(entries) = &self.chunks[number] else {
                assert_eq!(used.len, 0, "a freed chunk has no entry");
                continue;
            };
            let (mut free, mut at, mut counts) = (0, used.free, [0; NAMESPACE_LAST + 1]);
            while at != NIL {
                assert!(self[at].is_free() && self[at].blob.is_none(), "slot {at} is on the free list");
                at = self[at].next;
                free += 1;
                assert!(free <= CHUNK_LEN, "the free list has no cycle");
            }
            entries
                .iter()
                .flat_map(|entry| &entry.blob)
                .for_each(|blob| counts[count_index(blob.key().namespace)] += 1);
            assert_eq!(
                (free + usize::from(used.len), counts),
                (CHUNK_LEN, used.counts),
                "each slot is free or in use"
            );
        }
        assert_eq!(self.uses.iter().map(|used| usize::from(used.len)).sum::<usize>(), self.in_use);
    }
}

impl Index<Slot> for Slab {
    type Output = Entry;

    fn index(&self, slot: Slot) -> &Entry {
        static EMPTY: Entry = Entry::EMPTY;
        self.get(slot).unwrap_or(&EMPTY)
    }
}

impl IndexMut<Slot> for Slab {
    fn index_mut(&mut self, slot: Slot) -> &mut Entry {
        &mut self.chunks[slot as usize / CHUNK_LEN].as_mut().expect("its chunk has entries")
            [slot as usize % CHUNK_LEN]
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::op::Key;

    fn blob() -> Blob {
        Blob::bare(Key::from("key"))
    }

    #[test]
    fn the_lowest_chunk_with_room_is_used_first_and_an_empty_one_is_freed() {
        let mut slab = Slab::new();
        let slots: Vec<_> = (0..600).map(|i| slab.take(i, blob(), Lsn(1))).collect();
        slab.release(slots[3]);
        slab.release(slots[300]);
        slab.check();
        assert_eq!(slab.take(0, blob(), Lsn(2)), slots[3]);
        assert_eq!(slab.take(0, blob(), Lsn(2)), slots[300]);
        assert_eq!(slab.take(0, blob(), Lsn(2)), 600);
        slab.check();
        assert_eq!(slab.len(), 601);
        (256..512).for_each(|slot| _ = slab.release(slot));
        slab.check();
        assert!(slab.get(300).is_none() && slab[300].is_free());
        assert_eq!([slab.next_of(0, 256), slab.next_of(1, 0)], [Some(512), None]);
        assert_eq!(slab.take(0, blob(), Lsn(3)), 256);
    }

    #[test]
    fn a_timer_is_part_of_the_charge() {
        let mut slab = Slab::new();
        let slot = slab.take(0, blob(), Lsn(1));
        let plain = slab.charge(slot);
        slab[slot].timed = true;
        assert_eq!(slab.charge(slot), plain + 14);
    }
}
