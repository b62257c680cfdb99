//! A key and its value in one shared allocation, reached through one thin pointer.
//!
//! A [`Blob`] never changes while it has a clone; a new value is a new blob. Cloning it counts a
//! reference, so a reply holds a large value without copying it and without holding a lock.
//! The deadline is not in the blob: it changes without the value and lives in the timer wheel.
//!
//! Almost every entry of a cache is a short value in namespace 0 without other fields: key and value
//! are then a pair of `index::thin`, with four bytes of overhead. Everything else is tagged with
//!
//! ```text
//! flags              1 namespace, 2 type tag, 4 version, 8 encoding, 16 content type, 32 stub
//! ```
//! and consists of
//! ```text
//! u16  key length
//! u16  namespace     if flag 1, else 0
//! u8   type tag      if flag 2, else 0
//! u64  version       if flag 4
//! u8   codec         if flag 8, with
//! u32  raw length
//! u8   type length   if flag 16
//! [u8] key, content type, value
//! ```
//!
//! A large collection and a long string have no bytes of value there: the blob owns their allocations. A stub has the position of its
//! value in the tier.
//!
//! The layout is private to this process; the bytes on disk are laid out in `format::op`.

pub(crate) mod stub;

use std::{fmt, sync::Arc};

use crate::{
    allocator::{MAPPED_MIN, reserve_resident},
    clock::UnixMillis,
    collection::{Collection, Draft, Large, Mismatch, is_small},
    format::{
        collection::{DataType, Items, Packed, Step, Tag},
        op::{Encoding, Key, Put},
    },
    index::thin::{Form, Owned, Thin},
    limits::{CONTENT_TYPE_LEN_MAX, KEY_LEN_MAX, VALUE_LEN_MAX},
};

const NAMESPACE: u8 = 1;
const TYPE_TAG: u8 = 2;
const VERSION: u8 = 4;
const ENCODING: u8 = 8;
const CONTENT_TYPE: u8 = 16;
const STUB: u8 = 32;

/// A long string grows by multiples of this. The allocator extends its mapping without a copy.
const GROWTH_STEP: usize = 1024;
/// The key length, in front of the optional fields.
const FIXED_LEN: usize = 2;
/// The length of the optional fields, by flags.
const OPTIONAL_LEN: [u8; 32] = optional_lens();
/// Longest head: with every optional field.
const HEAD_LEN_MAX: usize = FIXED_LEN + 2 + 1 + 8 + 5 + 1;

const _: () = assert!(KEY_LEN_MAX <= u16::MAX as usize, "the key length has two bytes");
const _: () = assert!(CONTENT_TYPE_LEN_MAX <= u8::MAX as usize, "the type length has one byte");
const _: () = assert!(
    HEAD_LEN_MAX + KEY_LEN_MAX + CONTENT_TYPE_LEN_MAX + VALUE_LEN_MAX <= u32::MAX as usize,
    "a thin string has at most 4 GiB, and the raw length four bytes"
);
const _: () = assert!(size_of::<Option<Blob>>() == 8, "an entry has eight bytes for its blob");

/// A key with its value and metadata, shared.
#[derive(Clone)]
pub(crate) struct Blob(Thin);

impl Blob {
    /// Its address, for a prefetch.
    pub(crate) fn address(&self) -> *const u8 {
        self.0.address()
    }

    /// A copy without the explicit version; `None` if it has none.
    pub(crate) fn without_version(&self) -> Option<Blob> {
        self.explicit_version()?;
        Some(self.renamed(self.key()))
    }

    /// A copy of the value under this key, without an explicit version.
    pub(crate) fn renamed(&self, key: Key<'_>) -> Blob {
        self.with_head(key, None)
    }

    fn with_head(&self, key: Key<'_>, version: Option<u64>) -> Blob {
        let put = Put { key, version, ..self.head() };
        let Some(old) = self.tagged().filter(|_| self.0.owned().is_some()) else {
            return Blob::new(&Put { value: self.value(), ..put });
        };
        let head = Head::of(&put);
        Blob(self.0.with_bytes(
            head.flags | old.flags & STUB,
            &[head.as_bytes(), key.bytes, put.content_type, old.value()],
        ))
    }

    /// The entry that a put makes, which was decoded and is neither an edit nor a part.
    pub(crate) fn of_put(put: &Put<'_>) -> Blob {
        match Tag::of_put(put) {
            Tag::Whole(data_type) if !is_small(Packed::of(put.value)) => {
                Blob::of_draft(put.key, put.version, Draft::of(data_type, Packed::of(put.value), 0))
            }
            _ => Blob::new(put),
        }
    }

    /// A collection in the form that it has.
    pub(crate) fn of_draft(key: Key<'_>, version: Option<u64>, draft: Draft) -> Blob {
        let put = |data_type, value| Put { version, ..Put::plain(key, Tag::Whole(data_type), value) };
        match draft {
            Draft::Small { data_type, count, items } => {
                let (count, len) = Packed::new(data_type, count, Items(&items)).small_head();
                let head = Head::of(&put(data_type, &[]));
                Blob(Thin::tagged(head.flags, &[head.as_bytes(), key.bytes, &count[..len], &items]))
            }
            Draft::Large(large) => Blob::owning(&put(large.data_type(), &[]), Owned::Collection(large)),
        }
    }

    /// The type of its collection; `None` for a string.
    #[inline]
    pub(crate) fn data_type(&self) -> Option<DataType> {
        match self.type_tag() {
            0 => None,
            tag => Tag::of(tag)?.data_type(),
        }
    }

    /// The trees of a large collection.
    #[inline]
    pub(crate) fn large(&self) -> Option<&Large> {
        if let Owned::Collection(large) = self.0.owned()? { Some(large) } else { None }
    }

    /// Its collection at the time `now`; `None` for a string.
    #[inline]
    pub(crate) fn collection(&self, now: UnixMillis) -> Option<Collection<'_>> {
        let data_type = self.data_type()?;
        Some(match self.large() {
            Some(large) => Collection::large(large, now),
            None => Collection::small(data_type, Packed::of(self.value()), now),
        })
    }

    /// The earliest deadline of a field, if it is a hash.
    #[inline]
    pub(crate) fn field_deadline(&self) -> Option<UnixMillis> {
        // A hash with deadlines does not spill.
        let is_hash = self.type_tag() == Tag::Whole(DataType::Hash).byte() && !self.is_cold();
        is_hash.then(|| self.collection(UnixMillis(0))?.earliest_deadline())?
    }

    /// Applies the steps of an edit of its type, in place if it is large and has no clone. `version` becomes its explicit one.
    ///
    /// # Errors
    /// A step does not fit, or no element is left. The steps before it may have been applied.
    pub(crate) fn edit(&mut self, steps: &[u8], version: Option<u64>) -> Result<(), Mismatch> {
        let Some(data_type) = self.data_type() else { return self.patch(steps, version) };
        let mut draft = match (self.explicit_version() == version).then(|| self.0.owned_mut()).flatten() {
            Some(Owned::Collection(large)) => {
                Step::all(steps).try_for_each(|step| large.apply(step))?;
                let Some(small) = Draft::shrunk(large) else { return Ok(()) };
                small
            }
            _ => {
                let mut draft = match self.large() {
                    Some(large) => Draft::Large(large.clone()),
                    None => Draft::of(data_type, Packed::of(self.value()), steps.len()),
                };
                draft.apply_all(steps)?;
                draft
            }
        };
        if let Draft::Large(large) = &draft {
            draft = Draft::shrunk(large).unwrap_or(draft);
        }
        // No decoder takes an empty collection, so no snapshot could hold it.
        if matches!(draft, Draft::Small { count: 0, .. }) {
            return Err(Mismatch);
        }
        *self = Blob::of_draft(self.key(), version, draft);
        Ok(())
    }

    fn patch(&mut self, steps: &[u8], version: Option<u64>) -> Result<(), Mismatch> {
        if self.encoding().is_some() {
            return Err(Mismatch);
        }
        let len = Step::patches(steps).map(|(range, _)| range.end).fold(self.value().len(), usize::max);
        if self.0.owned().is_none() && len > self.value().len() {
            *self = Blob::of_string(&Put { version, ..self.as_put(None) }, extended(self.value(), len));
        } else if self.explicit_version() != version || self.0.bytes_mut().is_none() {
            *self = self.with_head(self.key(), version);
        }
        let bytes = match self.0.owned_mut() {
            Some(Owned::String(string)) => {
                let string = Arc::make_mut(string);
                if len > string.capacity() {
                    string.reserve_exact(len.next_multiple_of(GROWTH_STEP) - string.len());
                }
                string.resize(len, 0);
                &mut string[..]
            }
            _ => self.0.bytes_mut().expect("it has no clone"),
        };
        let start = bytes.len() - len;
        Step::patches(steps).for_each(|(range, patch)| bytes[start..][range].copy_from_slice(patch));
        Ok(())
    }

    /// Copies `put` into an allocation of its own. The deadline is left out.
    pub(crate) fn new(put: &Put<'_>) -> Blob {
        if put.value.len() >= MAPPED_MIN {
            return Blob::of_string(put, extended(put.value, put.value.len()));
        }
        let head = Head::of(put);
        let pair = if head.flags == 0 { Thin::pair(put.key.bytes, put.value) } else { None };
        Blob(pair.unwrap_or_else(|| {
            Thin::tagged(head.flags, &[head.as_bytes(), put.key.bytes, put.content_type, put.value])
        }))
    }

    /// The key and the metadata of `put`, with this string. A long one is not copied.
    pub(crate) fn of_string(put: &Put<'_>, value: Vec<u8>) -> Blob {
        match value.len() {
            ..MAPPED_MIN => Blob::new(&Put { value: &value, ..*put }),
            _ => Blob::owning(put, Owned::String(Arc::new(value))),
        }
    }

    /// The key and the metadata of `put`, with another value.
    fn owning(put: &Put<'_>, value: Owned) -> Blob {
        let head = Head::of(put);
        Blob(Thin::owning(head.flags, &[head.as_bytes(), put.key.bytes, put.content_type], value))
    }

    /// A copy at another address. It shares a large value.
    pub(crate) fn reallocated(&self) -> Blob {
        Blob(self.0.copy())
    }

    /// The trees of a large collection, if it has no clone.
    pub(crate) fn large_mut(&mut self) -> Option<&mut Large> {
        if let Owned::Collection(large) = self.0.owned_mut()? { Some(large) } else { None }
    }

    /// The length of its string before compression, or at least that of its collection in the log.
    pub(crate) fn raw_len(&self) -> usize {
        self.encoding().map_or_else(|| self.logged_len(), |encoding| encoding.raw_len as usize)
    }

    /// At least the length of its whole value in the log.
    pub(crate) fn logged_len(&self) -> usize {
        self.large().map_or(self.stored_len(), Large::packed_len_max)
    }

    /// The key alone, for a tombstone.
    pub(crate) fn bare(key: Key<'_>) -> Blob {
        Blob::new(&Put {
            key,
            type_tag: 0,
            deadline: None,
            version: None,
            encoding: None,
            content_type: &[],
            value: &[],
        })
    }

    /// The key.
    #[inline]
    pub(crate) fn key(&self) -> Key<'_> {
        let bytes = self.0.bytes();
        match self.0.form() {
            Form::Pair(key_len) => Key { namespace: 0, bytes: &bytes[..usize::from(key_len.get())] },
            Form::Tagged(flags) => Tagged { flags, bytes }.key(),
        }
    }

    /// The stored bytes of the value, compressed if [`encoding`](Self::encoding) says so.
    #[inline]
    pub(crate) fn value(&self) -> &[u8] {
        let bytes = self.0.bytes();
        match self.0.form() {
            Form::Pair(key_len) => &bytes[usize::from(key_len.get())..],
            Form::Tagged(_) if let Some(Owned::String(string)) = self.0.owned() => string,
            Form::Tagged(STUB..) => panic!("a value in the tier is loaded before it is used"),
            Form::Tagged(flags) => Tagged { flags, bytes }.value(),
        }
    }

    /// Its string, if that is in memory and not compressed.
    #[inline]
    pub(crate) fn plain(&self) -> Option<&[u8]> {
        self.tagged().is_none_or(|tagged| !tagged.has(TYPE_TAG | ENCODING | STUB)).then(|| self.value())
    }

    /// The media type that the writer set; empty if none.
    #[inline]
    pub(crate) fn content_type(&self) -> &[u8] {
        self.tagged().map_or(&[], Tagged::content_type)
    }

    /// What kind of value: 0 for bytes.
    #[inline]
    pub(crate) fn type_tag(&self) -> u8 {
        self.tagged().map_or(0, Tagged::type_tag)
    }

    /// The version, if it is not the LSN of the entry.
    #[inline]
    pub(crate) fn explicit_version(&self) -> Option<u64> {
        self.tagged().and_then(Tagged::explicit_version)
    }

    /// How the value is compressed; `None` not at all.
    #[inline]
    pub(crate) fn encoding(&self) -> Option<Encoding> {
        self.tagged().and_then(Tagged::encoding)
    }

    /// The op that makes this entry. That of a [`large`](Self::large) collection lacks the value.
    #[inline]
    pub(crate) fn as_put(&self, deadline: Option<UnixMillis>) -> Put<'_> {
        Put { deadline, value: self.value(), ..self.head() }
    }

    /// Its key and metadata, as an op without a value.
    #[inline]
    pub(crate) fn head(&self) -> Put<'_> {
        Put {
            key: self.key(),
            type_tag: self.type_tag(),
            deadline: None,
            version: self.explicit_version(),
            encoding: self.encoding(),
            content_type: self.content_type(),
            value: &[],
        }
    }

    /// The bytes that the allocator uses for this blob, see [`allocated_bytes`]. A stub keeps those of its value.
    #[inline]
    pub(crate) fn charge_bytes(&self) -> u64 {
        let len = self.0.allocated_len() as u64;
        match self.0.owned() {
            None if !self.is_cold() => allocated_bytes(len),
            None | Some(Owned::Extent(_)) => self.charge_before_spill(),
            Some(Owned::Collection(large)) => allocated_bytes(len) + large.charge(),
            // As one allocation: the others add under 1 %, and a higher charge would evict from the full cache of an earlier release.
            Some(Owned::String(string)) => allocated_bytes(len + (string.len() - size_of::<usize>()) as u64),
        }
    }

    fn tagged(&self) -> Option<Tagged<'_>> {
        match self.0.form() {
            Form::Pair(_) => None,
            Form::Tagged(flags) => Some(Tagged { flags, bytes: self.0.bytes() }),
        }
    }
}

/// A copy that zeros extend to `len`.
fn extended(bytes: &[u8], len: usize) -> Vec<u8> {
    let mut copy = Vec::new();
    reserve_resident(&mut copy, len);
    copy.extend_from_slice(bytes);
    copy.resize(len, 0);
    copy
}

/// The bytes of a blob that is not a plain pair.
#[derive(Clone, Copy)]
struct Tagged<'a> {
    flags: u8,
    bytes: &'a [u8],
}

impl<'a> Tagged<'a> {
    fn key(self) -> Key<'a> {
        let namespace =
            if self.has(NAMESPACE) { u16::from_le_bytes(array(self.bytes, FIXED_LEN)) } else { 0 };
        Key { namespace, bytes: &self.bytes[self.key_start()..self.key_end()] }
    }

    fn value(self) -> &'a [u8] {
        &self.bytes[self.key_end() + self.content_type_len()..]
    }

    fn content_type(self) -> &'a [u8] {
        &self.bytes[self.key_end()..][..self.content_type_len()]
    }

    fn type_tag(self) -> u8 {
        if self.has(TYPE_TAG) { self.bytes[self.after(NAMESPACE)] } else { 0 }
    }

    fn explicit_version(self) -> Option<u64> {
        let at = self.after(NAMESPACE | TYPE_TAG);
        self.has(VERSION).then(|| u64::from_le_bytes(array(self.bytes, at)))
    }

    fn encoding(self) -> Option<Encoding> {
        let at = self.after(NAMESPACE | TYPE_TAG | VERSION);
        self.has(ENCODING).then(|| Encoding {
            codec: self.bytes[at],
            raw_len: u32::from_le_bytes(array(self.bytes, at + 1)),
        })
    }

    fn has(self, flag: u8) -> bool {
        self.flags & flag != 0
    }

    fn key_start(self) -> usize {
        self.after(u8::MAX)
    }

    fn key_end(self) -> usize {
        self.key_start() + usize::from(u16::from_le_bytes(array(self.bytes, 0)))
    }

    /// The offset behind those optional fields that are in `fields`.
    fn after(self, fields: u8) -> usize {
        FIXED_LEN + usize::from(OPTIONAL_LEN[usize::from(self.flags & fields & 31)])
    }

    fn content_type_len(self) -> usize {
        if self.has(CONTENT_TYPE) { usize::from(self.bytes[self.key_start() - 1]) } else { 0 }
    }
}

impl fmt::Debug for Blob {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let value = format_args!("{} bytes", self.stored_len());
        f.debug_struct("Blob").field("key", &self.key()).field("value", &value).finish()
    }
}

/// The real size of an allocation of `len` bytes: a header of eight bytes is added, and the sum is
/// rounded up to 16, at least 32. From [`MAPPED_MIN`] on it is a mapping of its own, in pages. This is
/// the behaviour of glibc, as tuned by [`allocator`](crate::allocator).
pub(crate) fn allocated_bytes(len: u64) -> u64 {
    let piece = (len + 8).next_multiple_of(16).max(32);
    if piece < MAPPED_MIN as u64 { piece } else { (piece + 8).next_multiple_of(4096) }
}

/// Everything in front of the key of a blob that is tagged.
struct Head {
    flags: u8,
    bytes: [u8; HEAD_LEN_MAX],
    len: usize,
}

impl Head {
    #[inline]
    fn of(put: &Put<'_>) -> Head {
        let mut head = Head { flags: 0, bytes: [0; HEAD_LEN_MAX], len: FIXED_LEN };
        let key_len = u16::try_from(put.key.bytes.len()).expect("checked before: at most 16,384 bytes");
        head.bytes[..2].copy_from_slice(&key_len.to_le_bytes());
        if put.key.namespace != 0 {
            head.push(NAMESPACE, &put.key.namespace.to_le_bytes());
        }
        if put.type_tag != 0 {
            head.push(TYPE_TAG, &[put.type_tag]);
        }
        if let Some(version) = put.version {
            head.push(VERSION, &version.to_le_bytes());
        }
        if let Some(Encoding { codec, raw_len }) = put.encoding {
            let [a, b, c, d] = raw_len.to_le_bytes();
            head.push(ENCODING, &[codec, a, b, c, d]);
        }
        if !put.content_type.is_empty() {
            let len = u8::try_from(put.content_type.len()).expect("checked before: at most 255 bytes");
            head.push(CONTENT_TYPE, &[len]);
        }
        head
    }

    fn push(&mut self, flag: u8, field: &[u8]) {
        self.flags |= flag;
        self.bytes[self.len..self.len + field.len()].copy_from_slice(field);
        self.len += field.len();
    }

    fn as_bytes(&self) -> &[u8] {
        &self.bytes[..self.len]
    }
}

const fn optional_lens() -> [u8; 32] {
    let mut lens = [0; 32];
    let mut flags = 0;
    while flags < 32 {
        let f = flags as u8;
        lens[flags] = 2 * (f & 1) + (f >> 1 & 1) + 8 * (f >> 2 & 1) + 5 * (f >> 3 & 1) + (f >> 4);
        flags += 1;
    }
    lens
}

fn array<const N: usize>(bytes: &[u8], at: usize) -> [u8; N] {
    bytes[at..at + N].try_into().expect("a slice of N bytes")
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_blob_gives_back_what_was_put(
            namespace in prop_oneof![Just(0u16), any::<u16>()],
            key in proptest::collection::vec(any::<u8>(), 1..300),
            type_tag in prop_oneof![Just(0u8), any::<u8>()],
            version: Option<u64>,
            encoding in proptest::option::of((1u8.., any::<u32>())),
            content_type in "[ -~]{0,255}",
            value in proptest::collection::vec(any::<u8>(), 0..700),
        ) {
            let put = Put {
                key: Key { namespace, bytes: &key },
                type_tag,
                deadline: Some(UnixMillis(7)),
                version,
                encoding: encoding.map(|(codec, raw_len)| Encoding { codec, raw_len }),
                content_type: content_type.as_bytes(),
                value: &value,
            };
            let blob = Blob::new(&put);
            prop_assert_eq!(blob.as_put(put.deadline), put);
        }
    }

    fn blob(key: &[u8], value: &[u8]) -> Blob {
        Blob::new(&Put { value, ..Blob::bare(Key::from(key)).as_put(None) })
    }

    #[test]
    fn keys_and_values_around_the_lengths_of_the_short_form_come_back() {
        for key_len in [1, 2, 255, 256, KEY_LEN_MAX] {
            for value_len in [0, 1, 255, 256, 65_536] {
                let (key, value) = (vec![b'k'; key_len], vec![b'v'; value_len]);
                let blob = blob(&key, &value);
                assert_eq!((blob.key().bytes, blob.value()), (&key[..], &value[..]));
            }
        }
    }

    #[test]
    fn a_plain_value_costs_four_bytes_before_rounding_and_a_longer_one_eight() {
        let key = b"sixteen bytes ok";
        assert_eq!(blob(key, &[0; 32]).0.allocated_len(), 4 + 16 + 32);
        assert_eq!(blob(key, &[0; 32]).charge_bytes(), 64);
        assert_eq!(blob(key, &[0; 100]).charge_bytes(), 128);
        assert_eq!(blob(key, &[0; 1024]).0.allocated_len(), 8 + 16 + 1024);
    }

    #[test]
    fn the_charge_follows_the_steps_of_the_allocator() {
        assert_eq!([1, 24, 25, 40, 41].map(allocated_bytes), [32, 32, 48, 48, 64]);
        assert_eq!([16_360, 16_361].map(allocated_bytes), [16_368, 20_480]);
        assert_eq!(allocated_bytes(200_000), 200_704);
    }

    #[test]
    fn a_clone_shares_the_bytes() {
        let blob = Blob::bare(Key::from("k"));
        assert_eq!(blob.clone().key().bytes.as_ptr(), blob.key().bytes.as_ptr());
    }
}
