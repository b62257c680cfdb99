//! A string of bytes in one shared allocation, behind one thin pointer, with four bytes in front.
//!
//! ```text
//! u16  references   atomic
//! u8   first        a pair: two strings of these lengths
//! u8   second
//! ```
//! or, with 0 in place of `first`, one string of any length and a number for the caller:
//! ```text
//! u16  references   atomic
//! u8   0
//! u8   tag          six bits of the caller; 64: a pointer to a large value follows the bytes; 128: the length has four bytes
//! u16  length       or u32
//! ```
//!
//! The bytes change only while there is no clone, and a clone counts a reference. Sixteen bits are
//! enough because nothing depends on sharing: when they are used up, a clone is a copy.
//!
//! This is the only file of the index with `unsafe`. `index::blob` defines what the bytes mean.

#![expect(unsafe_code, reason = "no safe type has a length of one byte and a count of two")]

use std::{
    alloc::{Layout, alloc, dealloc, handle_alloc_error},
    mem::ManuallyDrop,
    num::NonZeroU8,
    ptr::{self, NonNull},
    slice,
    // Not those of `crate::sync`: the count is two bytes of our own allocation, which the atomics of the
    // concurrency tests cannot be.
    sync::{
        Arc,
        atomic::{AtomicU16, Ordering, fence},
    },
};

use crate::{collection::Large, tier::extent::Extent};

/// A value in allocations of its own, so that it can grow or get another key without a copy.
#[derive(Clone)]
pub(super) enum Owned {
    Collection(Large),
    String(Arc<Vec<u8>>),
    /// The values of several stubs, which alone share an `Owned`. The bytes of each end with the length of its value.
    Extent(Arc<Extent>),
}

const COUNT_LEN: usize = 2;
/// Count, and the two bytes that encode the form.
const PAIR_HEAD_LEN: usize = COUNT_LEN + 2;
/// In the tag's byte: the length has four bytes instead of two.
const WIDE: u8 = 128;
/// In the tag's byte: the allocation ends with a pointer from `Arc::into_raw`, which it owns.
const OWNER: u8 = 64;
const POINTER_LEN: usize = size_of::<*mut Owned>();

/// The structure of the bytes, according to the head.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Form {
    /// Two strings; the length of the first.
    Pair(NonZeroU8),
    /// One string with this tag.
    Tagged(u8),
}

/// Bytes in one shared allocation.
///
/// Points to a head as above and, behind it, as many bytes as the head says, all of them in one
/// allocation of [`layout`] of the sum. The allocation lives as long as its count is not zero, and
/// each `Thin` that points to it is counted once.
pub(super) struct Thin(NonNull<u8>);

// SAFETY: what a `Thin` points to is written only while it has one owner, but for the count, which is atomic.
// The last owner frees it, whichever thread that is on. `Owned` is `Send` and `Sync`.
unsafe impl Send for Thin {}
// SAFETY: as above.
unsafe impl Sync for Thin {}

impl Thin {
    /// Both strings, if the first has 1 to 255 bytes and the second at most 255.
    pub(super) fn pair(first: &[u8], second: &[u8]) -> Option<Thin> {
        let first_len = NonZeroU8::new(u8::try_from(first.len()).ok()?)?;
        let second_len = u8::try_from(second.len()).ok()?;
        Some(Thin::build(&[first_len.get(), second_len], &[first, second], 0))
    }

    /// The parts, one behind the other, with a tag below 64.
    ///
    /// # Panics
    /// If the tag is larger, or the parts are longer than 4 GiB.
    pub(super) fn tagged(tag: u8, parts: &[&[u8]]) -> Thin {
        assert!(tag < OWNER, "a tag has six bits");
        Thin::with_flags(tag, parts)
    }

    /// As [`tagged`](Self::tagged), and it owns a value.
    pub(super) fn owning(tag: u8, parts: &[&[u8]], owned: Owned) -> Thin {
        Thin::pointing(tag, parts, Arc::new(owned))
    }

    /// As [`owning`](Self::owning), for an extent that it shares.
    pub(super) fn sharing(tag: u8, parts: &[&[u8]], extent: &Arc<Owned>) -> Thin {
        assert!(matches!(**extent, Owned::Extent(_)), "other values change in place");
        Thin::pointing(tag, parts, extent.clone())
    }

    fn pointing(tag: u8, parts: &[&[u8]], owned: Arc<Owned>) -> Thin {
        assert!(tag < OWNER, "a tag has six bits");
        let pointer = Arc::into_raw(owned).cast_mut();
        let thin = Thin::with_flags(tag | OWNER, parts);
        // SAFETY: `build` has left room for the pointer, and nothing has read or dropped `thin` yet.
        unsafe { thin.pointer().expect("it is an owner").write_unaligned(pointer) };
        thin.count_in_extent(1);
        thin
    }

    /// Other bytes with the value that it owns, if it has one.
    pub(super) fn with_bytes(&self, tag: u8, parts: &[&[u8]]) -> Thin {
        match self.owned().zip(self.pointer()) {
            None => Thin::tagged(tag, parts),
            Some((Owned::Extent(_), pointer)) => {
                // SAFETY: `pointing` has written the pointer of an `Arc`, whose count `ManuallyDrop` leaves to `self`.
                let extent = ManuallyDrop::new(unsafe { Arc::from_raw(pointer.read_unaligned()) });
                Thin::sharing(tag, parts, &extent)
            }
            Some((owned, _)) => Thin::owning(tag, parts, owned.clone()),
        }
    }

    fn count_in_extent(&self, sign: i64) {
        if let Some(Owned::Extent(extent)) = self.owned() {
            extent.count(
                sign * i64::from(u32::from_le_bytes(*self.bytes().last_chunk().expect("it is a stub"))),
            );
        }
    }

    fn with_flags(tag: u8, parts: &[&[u8]]) -> Thin {
        let len: usize = parts.iter().map(|part| part.len()).sum();
        let room = if tag & OWNER == 0 { 0 } else { POINTER_LEN };
        if let Ok(len) = u16::try_from(len) {
            let [a, b] = len.to_le_bytes();
            return Thin::build(&[0, tag, a, b], parts, room);
        }
        let [a, b, c, d] = u32::try_from(len).expect("checked before: at most 513 MiB").to_le_bytes();
        Thin::build(&[0, tag | WIDE, a, b, c, d], parts, room)
    }

    /// Where the pointer of an owner is.
    #[inline]
    fn pointer(&self) -> Option<*mut *mut Owned> {
        let [first, tag] = self.form_bytes();
        (first == 0 && tag & OWNER != 0).then(|| {
            let (head_len, len) = self.extent();
            self.0.as_ptr().wrapping_add(head_len + len).cast()
        })
    }

    /// The value that it owns.
    #[inline]
    pub(super) fn owned(&self) -> Option<&Owned> {
        // SAFETY: `pointing` has written the pointer. Its target lives as long as the count is above zero, and is only written through
        // `owned_mut`, which the borrow of `self` excludes.
        self.pointer().map(|pointer| unsafe { &*pointer.read_unaligned() })
    }

    /// The owned value, for changes in place. `None` if a clone shares it.
    pub(super) fn owned_mut(&mut self) -> Option<&mut Owned> {
        let pointer =
            self.pointer().filter(|_| self.is_unique() && !matches!(self.owned(), Some(Owned::Extent(_))))?;
        // SAFETY: as in `owned`. There is no other owner, and this one is borrowed mutably.
        Some(unsafe { &mut *pointer.read_unaligned() })
    }

    /// The [`bytes`](Self::bytes), if there is no clone.
    pub(super) fn bytes_mut(&mut self) -> Option<&mut [u8]> {
        let (head_len, len) = self.extent();
        // SAFETY: as in `bytes`. There is no other owner, and this one is borrowed mutably.
        self.is_unique().then(|| unsafe { slice::from_raw_parts_mut(self.0.as_ptr().add(head_len), len) })
    }

    fn is_unique(&self) -> bool {
        // Acquire: the reads of former owners happen before the writes of this one.
        self.count().load(Ordering::Acquire) == 1
    }

    /// Pair or tagged.
    pub(super) fn form(&self) -> Form {
        let [first, tag] = self.form_bytes();
        NonZeroU8::new(first).map_or(Form::Tagged(tag & !(WIDE | OWNER)), Form::Pair)
    }

    /// Its address, for a prefetch.
    pub(super) fn address(&self) -> *const u8 {
        self.0.as_ptr()
    }

    /// All the bytes but the head.
    pub(super) fn bytes(&self) -> &[u8] {
        let (head_len, len) = self.extent();
        // SAFETY: `len` bytes are behind the head and initialised. They are not written to as long as the
        // borrow of `self` keeps the count above zero.
        unsafe { slice::from_raw_parts(self.0.as_ptr().add(head_len), len) }
    }

    /// The length of the allocation.
    pub(super) fn allocated_len(&self) -> usize {
        let (head_len, len) = self.extent();
        head_len + len + self.pointer().map_or(0, |_| POINTER_LEN)
    }

    /// Allocates and writes the head and the parts. `form` is the head behind the count, and encodes the
    /// total length of the parts. `room` bytes behind them stay unwritten.
    fn build(form: &[u8], parts: &[&[u8]], room: usize) -> Thin {
        let len = COUNT_LEN + form.len() + parts.iter().map(|part| part.len()).sum::<usize>() + room;
        let layout = layout(len);
        // SAFETY: the layout is not of size zero, there is a head.
        let start = unsafe { alloc(layout) };
        let Some(start) = NonNull::new(start) else { handle_alloc_error(layout) };
        let mut at = 0;
        for part in [&1u16.to_ne_bytes()[..], form].iter().chain(parts) {
            // SAFETY: `len` is the sum of these lengths, so the part fits into the allocation at `at`. The
            // allocation is new, so no part overlaps it.
            unsafe { ptr::copy_nonoverlapping(part.as_ptr(), start.as_ptr().add(at), part.len()) };
            at += part.len();
        }
        Thin(start)
    }

    fn count(&self) -> &AtomicU16 {
        // SAFETY: the allocation begins with these two bytes, is aligned for them (see `layout`), and
        // they are accessed only through this method while another clone may exist.
        unsafe { AtomicU16::from_ptr(self.0.as_ptr().cast()) }
    }

    fn form_bytes(&self) -> [u8; 2] {
        // SAFETY: both forms begin with two bytes behind the count.
        unsafe { self.head_bytes(COUNT_LEN) }
    }

    /// The length of the head, and that of what follows.
    fn extent(&self) -> (usize, usize) {
        match self.form_bytes() {
            [0, tag] if tag & WIDE == 0 => {
                // SAFETY: this form continues with a length of two bytes.
                let len = u16::from_le_bytes(unsafe { self.head_bytes(PAIR_HEAD_LEN) });
                (PAIR_HEAD_LEN + size_of::<u16>(), usize::from(len))
            }
            [0, _] => {
                // SAFETY: this form continues with a length of four bytes.
                let len = u32::from_le_bytes(unsafe { self.head_bytes(PAIR_HEAD_LEN) });
                (PAIR_HEAD_LEN + size_of::<u32>(), len as usize)
            }
            [first, second] => (PAIR_HEAD_LEN, usize::from(first) + usize::from(second)),
        }
    }

    /// Bytes of the head from `at` on.
    ///
    /// # Safety
    /// The head must be that long, and they must not be those of the count.
    unsafe fn head_bytes<const N: usize>(&self, at: usize) -> [u8; N] {
        // SAFETY: the caller guarantees the range; the head is initialised and does not change, and bytes
        // need no alignment.
        unsafe { self.0.as_ptr().add(at).cast::<[u8; N]>().read() }
    }

    /// Copies the bytes into an allocation of their own.
    #[cold]
    pub(super) fn copy(&self) -> Thin {
        match self.form() {
            Form::Pair(first) => {
                let (first, second) = self.bytes().split_at(usize::from(first.get()));
                Thin::pair(first, second).expect("it was a pair before")
            }
            Form::Tagged(tag) => self.with_bytes(tag, &[self.bytes()]),
        }
    }
}

impl Clone for Thin {
    fn clone(&self) -> Thin {
        // Not an addition that is checked afterwards: with enough threads at once the count could wrap
        // before the first of them checks it. Relaxed, because the caller has a reference.
        match self.count().try_update(Ordering::Relaxed, Ordering::Relaxed, |n| n.checked_add(1)) {
            Ok(_) => Thin(self.0),
            Err(_) => self.copy(),
        }
    }
}

impl Drop for Thin {
    fn drop(&mut self) {
        // Release: the reads of this owner happen before another owner frees the bytes.
        if self.count().fetch_sub(1, Ordering::Release) != 1 {
            return;
        }
        // Acquire: the reads of all other owners happen before this.
        fence(Ordering::Acquire);
        if let Some(pointer) = self.pointer() {
            self.count_in_extent(-1);
            // SAFETY: `pointing` has written the pointer of an `Arc`, and this allocation holds one count of it.
            drop(unsafe { Arc::from_raw(pointer.read_unaligned()) });
        }
        let layout = layout(self.allocated_len());
        // SAFETY: it was allocated with this layout, and this was the last that pointed to it.
        unsafe { dealloc(self.0.as_ptr(), layout) };
    }
}

/// Aligned for the count.
fn layout(len: usize) -> Layout {
    Layout::from_size_align(len, align_of::<AtomicU16>()).expect("far less than half of all memory")
}

#[cfg(test)]
mod tests {
    use std::thread;

    use super::*;

    /// Lengths around the limits of both forms; fewer and shorter with Miri, which checks every access.
    fn lens() -> &'static [usize] {
        if cfg!(miri) { &[0, 1, 255, 256] } else { &[0, 1, 2, 254, 255, 256, 65_535, 65_536, 200_000] }
    }

    fn bytes(len: usize) -> Vec<u8> {
        (0..len).map(|i| i as u8).collect()
    }

    #[test]
    fn a_pair_gives_back_both_strings() {
        for (first, second) in [(1, 0), (1, 255), (255, 0), (255, 255), (16, 32)] {
            let thin = Thin::pair(&bytes(first), &bytes(second)).unwrap();
            assert_eq!(thin.form(), Form::Pair(NonZeroU8::new(first as u8).unwrap()));
            assert_eq!(thin.bytes(), [bytes(first), bytes(second)].concat());
            assert_eq!(thin.allocated_len(), 4 + first + second);
        }
        assert!(Thin::pair(&[], b"v").is_none());
        assert!(Thin::pair(&bytes(256), b"v").is_none());
        assert!(Thin::pair(b"k", &bytes(256)).is_none());
    }

    #[test]
    fn a_tagged_string_round_trips_at_sampled_lengths() {
        for &len in lens() {
            for tag in [0, 1, OWNER - 1] {
                let thin = Thin::tagged(tag, &[&bytes(len)]);
                assert_eq!((thin.form(), thin.bytes()), (Form::Tagged(tag), &bytes(len)[..]));
                assert_eq!(thin.copy().bytes(), thin.bytes());
            }
        }
        let border = usize::from(u16::MAX);
        assert_eq!(Thin::tagged(3, &[&bytes(border)]).allocated_len(), 6 + border);
        assert_eq!(Thin::tagged(3, &[&bytes(border), b"!"]).allocated_len(), 8 + border + 1);
    }

    #[test]
    fn a_clone_shares_until_the_count_is_used_up_and_then_copies() {
        for thin in [Thin::pair(b"key", b"value").unwrap(), Thin::tagged(9, &[b"value"])] {
            // As if there were many other owners.
            thin.count().store(u16::MAX - 1, Ordering::Relaxed);
            let last = thin.clone();
            assert_eq!(last.0, thin.0);
            let copy = thin.clone();
            assert_ne!(copy.0, thin.0);
            assert_eq!((copy.form(), copy.bytes()), (thin.form(), thin.bytes()));
            assert_eq!(copy.clone().0, copy.0, "the copy is shared like any other");
            drop(last);
            assert_eq!(thin.clone().0, thin.0, "one went, so the next one shares again");
            assert_eq!(thin.count().load(Ordering::Relaxed), u16::MAX - 1);
            thin.count().store(1, Ordering::Relaxed);
        }
    }

    #[test]
    fn bytes_and_an_owned_collection_change_only_without_a_clone_and_a_copy_has_its_own() {
        use crate::format::collection::DataType;
        for &len in lens() {
            let mut thin = Thin::owning(5, &[&bytes(len)], Owned::String(Arc::default()));
            let (clone, copy) = (thin.clone(), thin.copy());
            assert!(thin.owned_mut().is_none() && thin.bytes_mut().is_none());
            drop(clone);
            *thin.owned_mut().unwrap() = Owned::Collection(Large::new(DataType::Set));
            thin.bytes_mut().unwrap().fill(0xff);
            assert_eq!(
                [&thin, &copy].map(|thin| matches!(thin.owned(), Some(Owned::String(_)))),
                [false, true]
            );
            assert_eq!((copy.form(), copy.bytes()), (Form::Tagged(5), &bytes(len)[..]));
        }
    }

    #[test]
    fn the_bytes_are_there_for_the_last_owner_on_whatever_thread() {
        let rounds = if cfg!(miri) { 20 } else { 2_000 };
        for round in 0..rounds {
            let thin = Thin::tagged(1, &[b"shared ", b"bytes"]);
            thread::scope(|scope| {
                for _ in 0..3 {
                    let clone = thin.clone();
                    scope.spawn(move || {
                        let again = clone.clone();
                        drop(clone);
                        assert_eq!(again.bytes(), b"shared bytes", "round {round}");
                    });
                }
                drop(thin);
            });
        }
    }
}
