//! Format version 2: collections, and edits of values. Both are the value of a put op (`format::op`), whose type tag says which.
//!
//! ```text
//! tag           0 string, 1 list, 2 hash, 3 set, 4 sorted set, 5 stream; plus 64: an edit; plus 128: a part
//!
//! collection    varint  2 * number of items (at least one), plus 1 if one of them has a deadline
//!               items   each a varint length and that many bytes; those of a sorted set and a stream ascend
//! part          varint  number of items of the whole collection
//!               varint  number of them in the parts before
//!               a collection: its next items. Only in snapshots, and between data sets
//! edit          u64     the version that it changes
//!               varint  only of a string: its length afterwards
//!               steps   up to the end
//!
//! item of a list or set   the element
//! item of a hash          varint 2 * length of the field, plus 1 if it has a deadline; field; u64 deadline; value
//! item of a sorted set    8 bytes of score, which ascend as bytes; member
//! item of a stream        name, value: see `format::stream`
//!
//! step   1 insert   one item, which replaces that of the same name         all but list
//!        2 remove   varint length, name                                    all but list
//!        3 splice   varint rank, varint number of items to remove there,   list; sorted set and stream, without items
//!                   varint length of the items that take their place, items
//!        4 patch    varint offset, varint length, bytes                    string
//!        5 take     varint namespace, varint length, key                    all; format version 3
//!        6 move     varint length, template: see `format::template`        all but string; format version 4
//! ```
//!
//! `take` is a rename: the edit begins with the value that the other key had before the frame, in the version of the edit. It is only
//! the first step of an edit, and only in a `Txn` frame. The op of a renamed string repeats its content type.
//!
//! `move` follows the `take` of a list, and no step follows it. The op then stands for the put that results when the template is
//! filled with elements of that list.
//!
//! A step is resolved: it holds no condition, and does not depend on the layout of a collection in memory.

use std::ops::Range;

use super::{
    Defect,
    reader::{Reader, put_varint},
    stream::{self, Record},
    template,
};
use crate::{
    clock::UnixMillis,
    limits::{KEY_LEN_MAX, VALUE_LEN_MAX},
};

const EDIT: u8 = 64;
const PART: u8 = 128;

const INSERT: u8 = 1;
const REMOVE: u8 = 2;
const SPLICE: u8 = 3;
const PATCH: u8 = 4;
const TAKE: u8 = 5;
const MOVE: u8 = 6;

/// Bytes of a score, and of a deadline.
pub(crate) const NUMBER_LEN: usize = 8;

/// The type of a collection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum DataType {
    /// Elements in the order that their writers chose.
    List = 1,
    /// Fields with a value and an optional deadline.
    Hash = 2,
    /// Distinct members.
    Set = 3,
    /// Distinct members in the order of their scores.
    SortedSet = 4,
    /// Entries in the order of their ids, and consumer groups. Its elements are [records](crate::internal::stream::Record).
    Stream = 5,
}

impl DataType {
    /// All types.
    pub const ALL: [DataType; 5] =
        [DataType::List, DataType::Hash, DataType::Set, DataType::SortedSet, DataType::Stream];

    /// The name of the type in Redis.
    pub fn as_str(self) -> &'static str {
        ["list", "hash", "set", "zset", "stream"][self as usize - 1]
    }

    /// Whether its items ascend as bytes.
    pub(crate) fn is_sorted(self) -> bool {
        matches!(self, DataType::SortedSet | DataType::Stream)
    }

    /// The content type of its entries.
    pub fn media_type(self) -> &'static str {
        match self {
            DataType::List => "application/vnd.emberkeep.list+json",
            DataType::Hash => "application/vnd.emberkeep.hash+json",
            DataType::Set => "application/vnd.emberkeep.set+json",
            DataType::SortedSet => "application/vnd.emberkeep.zset+json",
            DataType::Stream => "application/vnd.emberkeep.stream+json",
        }
    }
}

/// What the value of a put op is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tag {
    /// Bytes.
    String,
    /// A whole collection.
    Whole(DataType),
    /// A part of a collection.
    Part(DataType),
    /// A change of a collection; `None`: of a string.
    Edit(Option<DataType>),
}

impl Tag {
    /// Reads [`Put::type_tag`](super::op::Put::type_tag). `None`: no release writes it.
    pub fn of(byte: u8) -> Option<Tag> {
        let data_type = match byte & !(EDIT | PART) {
            0 => None,
            number => Some(*DataType::ALL.get(usize::from(number) - 1)?),
        };
        match byte & (EDIT | PART) {
            0 => Some(data_type.map_or(Tag::String, Tag::Whole)),
            EDIT => Some(Tag::Edit(data_type)),
            PART => data_type.map(Tag::Part),
            _ => None,
        }
    }

    /// The type of the key; `None`: a string.
    pub fn data_type(self) -> Option<DataType> {
        match self {
            Tag::String => None,
            Tag::Whole(data_type) | Tag::Part(data_type) => Some(data_type),
            Tag::Edit(data_type) => data_type,
        }
    }

    #[inline]
    pub(crate) fn byte(self) -> u8 {
        let form = match self {
            Tag::String | Tag::Whole(_) => 0,
            Tag::Part(_) => PART,
            Tag::Edit(_) => EDIT,
        };
        form | self.data_type().map_or(0, |data_type| data_type as u8)
    }
}

/// An element of a collection. Fields that its type does not have are ignored.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Element<'a> {
    /// The element of a list, the member of a set or a sorted set, the field of a hash, or the name of a record.
    pub name: &'a [u8],
    /// The value of a field, or of a record.
    pub value: &'a [u8],
    /// The score of a member; never NaN.
    pub score: f64,
    /// When a field expires, by the [engine's time](crate::Engine::now).
    pub deadline: Option<UnixMillis>,
}

impl<'a> Element<'a> {
    /// An element of a list or a set.
    pub fn new(name: &'a [u8]) -> Self {
        Element { name, ..Element::default() }
    }

    /// A field of a hash, without a deadline.
    pub fn field(name: &'a [u8], value: &'a [u8]) -> Self {
        Element { value, ..Element::new(name) }
    }

    /// A member of a sorted set.
    pub fn scored(name: &'a [u8], score: f64) -> Self {
        Element { score, ..Element::new(name) }
    }

    /// Reads an item that was checked.
    #[inline]
    pub(crate) fn of(data_type: DataType, item: &'a [u8]) -> Self {
        Element::decode(data_type, item).expect("checked by decode")
    }

    #[inline]
    fn decode(data_type: DataType, item: &'a [u8]) -> Result<Self, Defect> {
        let mut r = Reader::new(item);
        match data_type {
            DataType::List | DataType::Set => Ok(Element::new(item)),
            DataType::Hash => {
                let head = r.length(usize::MAX)?;
                let name = r.bytes(head / 2)?;
                let deadline = (head % 2 == 1).then(|| r.u64().map(UnixMillis)).transpose()?;
                Ok(Element { deadline, ..Element::field(name, r.bytes(r.remaining())?) })
            }
            DataType::Stream => stream::split(item).map(|(name, value)| Element::field(name, value)),
            DataType::SortedSet => {
                let score = score_of(r.array()?);
                Ok(Element::scored(r.bytes(r.remaining())?, score))
            }
        }
    }

    /// Appends the element as an item, with its length.
    pub(crate) fn encode(&self, data_type: DataType, out: &mut Vec<u8>) {
        match data_type {
            DataType::List | DataType::Set => put_item(out, &[self.name]),
            DataType::Stream => put_item(out, &[self.name, self.value]),
            DataType::SortedSet => put_item(out, &[&score_bytes(self.score), self.name]),
            DataType::Hash => {
                let head = 2 * self.name.len() + usize::from(self.deadline.is_some());
                let deadline = self.deadline.map(|at| at.0.to_le_bytes());
                let deadline = deadline.as_ref().map_or(&[][..], |bytes| bytes);
                put_varint(
                    out,
                    (varint_len(head) + self.name.len() + deadline.len() + self.value.len()) as u64,
                );
                put_varint(out, head as u64);
                [self.name, deadline, self.value].iter().for_each(|part| out.extend_from_slice(part));
            }
        }
    }
}

/// A score as bytes that compare as the numbers do. Minus zero becomes zero, which it equals.
pub(crate) fn score_bytes(score: f64) -> [u8; NUMBER_LEN] {
    let bits = (score + 0.0).to_bits();
    (if bits >> 63 == 0 { bits | 1 << 63 } else { !bits }).to_be_bytes()
}

fn score_of(bytes: [u8; NUMBER_LEN]) -> f64 {
    let bits = u64::from_be_bytes(bytes);
    f64::from_bits(if bits >> 63 == 1 { bits & !(1 << 63) } else { !bits })
}

fn varint_len(number: usize) -> usize {
    (number | 1).ilog2() as usize / 7 + 1
}

/// Appends one item that consists of these parts.
pub(crate) fn put_item(out: &mut Vec<u8>, parts: &[&[u8]]) {
    put_varint(out, parts.iter().map(|part| part.len() as u64).sum());
    parts.iter().for_each(|part| out.extend_from_slice(part));
}

/// Items that were checked, one behind the other. Iterates over their bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Items<'a>(pub &'a [u8]);

impl<'a> Iterator for Items<'a> {
    type Item = &'a [u8];

    #[inline]
    fn next(&mut self) -> Option<&'a [u8]> {
        let (&first, rest) = self.0.split_first()?;
        let item;
        (item, self.0) = match first {
            ..0x80 => rest.split_at(usize::from(first)),
            _ => split_long(self.0),
        };
        Some(item)
    }
}

fn split_long(bytes: &[u8]) -> (&[u8], &[u8]) {
    let mut r = Reader::new(bytes);
    let item = read_item(&mut r).expect("checked by decode");
    (item, &bytes[bytes.len() - r.remaining()..])
}

impl<'a> Items<'a> {
    /// The first `count` items, and the rest.
    pub(crate) fn split(self, count: usize) -> (Items<'a>, Items<'a>) {
        let mut rest = self;
        rest.by_ref().take(count).for_each(drop);
        (Items(&self.0[..self.0.len() - rest.0.len()]), rest)
    }
}

fn read_item<'a>(r: &mut Reader<'a>) -> Result<&'a [u8], Defect> {
    let len = r.length(usize::MAX)?;
    r.bytes(len)
}

/// A collection, or the items of a part.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Packed<'a> {
    pub count: usize,
    pub has_deadlines: bool,
    pub items: Items<'a>,
}

impl<'a> Packed<'a> {
    /// Reads a collection that was checked.
    #[inline]
    pub(crate) fn of(value: &'a [u8]) -> Self {
        Packed::read(Reader::new(value)).expect("checked by decode")
    }

    #[inline]
    fn read(mut r: Reader<'a>) -> Result<Self, Defect> {
        let head = r.length(usize::MAX)?;
        Ok(Packed { count: head / 2, has_deadlines: head % 2 == 1, items: Items(r.bytes(r.remaining())?) })
    }

    /// The collection of `count` items.
    pub(crate) fn new(data_type: DataType, count: usize, mut items: Items<'a>) -> Self {
        let all = items;
        let has_deadlines =
            data_type == DataType::Hash && items.any(|item| Element::of(data_type, item).deadline.is_some());
        Packed { count, has_deadlines, items: all }
    }

    /// The bytes in front of the items, and their number, without an allocation. For fewer than 8,192 items.
    pub(crate) fn small_head(&self) -> ([u8; 2], usize) {
        let head = 2 * self.count + usize::from(self.has_deadlines);
        assert!(head < 1 << 14, "it has two bytes");
        if head < 0x80 { ([head as u8, 0], 1) } else { ([head as u8 | 0x80, (head >> 7) as u8], 2) }
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        out.reserve(self.items.0.len() + 2);
        put_varint(out, 2 * self.count as u64 + u64::from(self.has_deadlines));
        out.extend_from_slice(self.items.0);
    }

    fn check(self, data_type: DataType) -> Result<(), Defect> {
        let counted = Packed::new(data_type, check_items(data_type, self.items.0)?, self.items);
        let order =
            |item| if data_type == DataType::Stream { Element::of(data_type, item).name } else { item };
        let ascends = !data_type.is_sorted() || self.items.map(order).is_sorted_by(|one, next| one < next);
        if self.count > 0 && counted == self && ascends { Ok(()) } else { Err(Defect::Malformed) }
    }
}

/// Checks the items, and returns their number.
fn check_items(data_type: DataType, bytes: &[u8]) -> Result<usize, Defect> {
    let (mut r, mut count) = (Reader::new(bytes), 0);
    while r.remaining() > 0 {
        check_item(data_type, read_item(&mut r)?)?;
        count += 1;
    }
    Ok(count)
}

fn check_item(data_type: DataType, item: &[u8]) -> Result<(), Defect> {
    let Element { name, value, score, .. } = Element::decode(data_type, item)?;
    if data_type == DataType::Stream {
        return Record::decode(name, value).map(drop).ok_or(Defect::Malformed);
    }
    if score.is_nan() || score == 0.0 && score.is_sign_negative() { Err(Defect::Malformed) } else { Ok(()) }
}

/// A part of a collection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Part<'a> {
    /// Items of the whole collection.
    pub total: usize,
    /// Items in the parts before.
    pub offset: usize,
    pub packed: Packed<'a>,
}

impl<'a> Part<'a> {
    /// Reads a part that was checked.
    pub(crate) fn of(value: &'a [u8]) -> Self {
        Part::read(value).expect("checked by decode")
    }

    fn read(value: &'a [u8]) -> Result<Self, Defect> {
        let mut r = Reader::new(value);
        let total = r.length(usize::MAX / 2)?;
        Ok(Part { total, offset: r.length(total)?, packed: Packed::read(r)? })
    }

    /// Items in this part and those before.
    pub(crate) fn end(&self) -> usize {
        self.offset + self.packed.count
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        put_varint(out, self.total as u64);
        put_varint(out, self.offset as u64);
        self.packed.encode(out);
    }
}

/// A step of an edit, with its elements still encoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step<'a> {
    /// An item.
    Insert(&'a [u8]),
    /// A name.
    Remove(&'a [u8]),
    Splice {
        at: usize,
        removed: usize,
        items: Items<'a>,
    },
    Patch {
        offset: usize,
        bytes: &'a [u8],
    },
    /// The old key of a rename.
    Take {
        namespace: u16,
        key: &'a [u8],
    },
    /// A template.
    Move(&'a [u8]),
}

impl<'a> Step<'a> {
    fn read(r: &mut Reader<'a>) -> Result<Self, Defect> {
        match r.u8()? {
            INSERT => read_item(r).map(Step::Insert),
            REMOVE => read_item(r).map(Step::Remove),
            SPLICE => {
                let (at, removed) = (r.length(usize::MAX / 2)?, r.length(usize::MAX / 2)?);
                Ok(Step::Splice { at, removed, items: Items(read_item(r)?) })
            }
            PATCH => Ok(Step::Patch { offset: r.length(VALUE_LEN_MAX)?, bytes: read_item(r)? }),
            TAKE => Ok(Step::Take { namespace: r.length(u16::MAX.into())? as u16, key: read_item(r)? }),
            MOVE => read_item(r).map(Step::Move),
            _ => Err(Defect::Unknown),
        }
    }

    pub(crate) fn encode(self, out: &mut Vec<u8>) {
        let (code, numbers, bytes): (_, &[usize], _) = match self {
            Step::Insert(item) => (INSERT, &[], item),
            Step::Remove(name) => (REMOVE, &[], name),
            Step::Splice { at, removed, items } => (SPLICE, &[at, removed], items.0),
            Step::Patch { offset, bytes } => (PATCH, &[offset], bytes),
            Step::Take { namespace, key } => (TAKE, &[namespace.into()], key),
            Step::Move(template) => (MOVE, &[], template),
        };
        out.push(code);
        numbers.iter().for_each(|number| put_varint(out, *number as u64));
        put_item(out, &[bytes]);
    }

    /// As [`encode`](Self::encode) of an `Insert`, without a buffer for the item.
    pub(crate) fn encode_insert(data_type: DataType, element: &Element<'_>, out: &mut Vec<u8>) {
        out.push(INSERT);
        element.encode(data_type, out);
    }

    /// The positions and the bytes of the patches among checked steps.
    pub(crate) fn patches(steps: &'a [u8]) -> impl Iterator<Item = (Range<usize>, &'a [u8])> {
        Step::all(steps).filter_map(|step| match step {
            Step::Patch { offset, bytes } => Some((offset..offset + bytes.len(), bytes)),
            _ => None,
        })
    }

    /// The steps in bytes that were checked.
    pub(crate) fn all(steps: &'a [u8]) -> impl Iterator<Item = Step<'a>> {
        let mut r = Reader::new(steps);
        std::iter::from_fn(move || {
            (r.remaining() > 0).then(|| Step::read(&mut r).expect("checked by decode"))
        })
    }
}

/// An edit.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Edit<'a> {
    /// The version that it changes.
    pub base: u64,
    /// For a string, the length after the edit.
    pub len: Option<usize>,
    pub steps: &'a [u8],
}

impl<'a> Edit<'a> {
    /// Reads an edit that was checked.
    pub(crate) fn of(data_type: Option<DataType>, value: &'a [u8]) -> Self {
        Edit::read(data_type, value).expect("checked by decode")
    }

    /// If it is a rename or a move: the old namespace, the old key, and the steps that follow.
    pub(crate) fn renames(&self) -> Option<(u16, &'a [u8], &'a [u8])> {
        let mut r = Reader::new(self.steps);
        let Step::Take { namespace, key } = Step::read(&mut r).ok()? else { return None };
        (1..=KEY_LEN_MAX)
            .contains(&key.len())
            .then(|| (namespace, key, &self.steps[self.steps.len() - r.remaining()..]))
    }

    /// If it moves elements from a list: its template.
    pub(crate) fn moves(&self) -> Option<&'a [u8]> {
        let mut r = Reader::new(self.renames()?.2);
        let Step::Move(template) = Step::read(&mut r).ok()? else { return None };
        (r.remaining() == 0).then_some(template)
    }

    fn read(data_type: Option<DataType>, value: &'a [u8]) -> Result<Self, Defect> {
        let mut r = Reader::new(value);
        let base = r.u64()?;
        let len = data_type.is_none().then(|| r.length(VALUE_LEN_MAX)).transpose()?;
        Ok(Edit { base, len, steps: r.bytes(r.remaining())? })
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        out.reserve(2 * NUMBER_LEN + self.steps.len());
        out.extend_from_slice(&self.base.to_le_bytes());
        self.len.into_iter().for_each(|len| put_varint(out, len as u64));
        out.extend_from_slice(self.steps);
    }

    fn check(self, data_type: Option<DataType>) -> Result<(), Defect> {
        use DataType::{Hash, List, Set, SortedSet, Stream};
        if let Some(template) = self.moves().filter(|_| data_type.is_some()) {
            return template::ranks(template).map(drop);
        }
        let mut r = Reader::new(self.renames().map_or(self.steps, |(_, _, rest)| rest));
        while r.remaining() > 0 {
            match (Step::read(&mut r)?, data_type) {
                (Step::Insert(item), Some(of @ (Hash | Set | SortedSet | Stream))) => check_item(of, item)?,
                (Step::Remove(_), Some(Hash | Set | SortedSet | Stream)) => {}
                (Step::Splice { items, .. }, Some(List)) => drop(check_items(List, items.0)?),
                (Step::Splice { items: Items([]), .. }, Some(SortedSet | Stream)) => {}
                (Step::Patch { offset, bytes }, None) if Some(offset + bytes.len()) <= self.len => {}
                _ => return Err(Defect::Malformed),
            }
        }
        Ok(())
    }
}

/// Checks the value of a put with this tag. Nothing in this file panics on a value that has passed.
pub(super) fn check(tag: Tag, value: &[u8]) -> Result<(), Defect> {
    match tag {
        Tag::String => Ok(()),
        Tag::Whole(data_type) => Packed::read(Reader::new(value))?.check(data_type),
        Tag::Edit(data_type) => Edit::read(data_type, value)?.check(data_type),
        Tag::Part(data_type) => {
            let part = Part::read(value)?;
            part.packed.check(data_type)?;
            if part.end() <= part.total { Ok(()) } else { Err(Defect::Length) }
        }
    }
}

/// The tag and the checked value of the put that a move into a collection of this type stands for.
pub(crate) fn fill_template<'e>(
    template: &[u8],
    data_type: DataType,
    element_at: impl FnMut(usize) -> Option<&'e [u8]>,
) -> Option<(Tag, Vec<u8>)> {
    let (type_tag, value) = template::fill(template, element_at).ok()?;
    let tag = Tag::of(type_tag).filter(|tag| check(*tag, &value).is_ok())?;
    let is_plain_edit =
        tag == Tag::Edit(Some(data_type)) && Edit::of(Some(data_type), &value).renames().is_none();
    (tag == Tag::Whole(data_type) || is_plain_edit).then_some((tag, value))
}

/// The value of a put with other deadlines of its fields. `None` if it has none.
pub(crate) fn with_deadlines(
    tag: Tag,
    value: &[u8],
    change: impl Fn(UnixMillis) -> UnixMillis,
) -> Option<Vec<u8>> {
    let mut changed: Option<Vec<u8>> = None;
    let mut visit = |item: &[u8]| {
        let field = Element::of(DataType::Hash, item);
        if let Some(deadline) = field.deadline {
            let at = field.name.as_ptr_range().end.addr() - value.as_ptr().addr();
            let copy = changed.get_or_insert_with(|| value.to_vec());
            copy[at..at + NUMBER_LEN].copy_from_slice(&change(deadline).0.to_le_bytes());
        }
    };
    match tag {
        Tag::Whole(DataType::Hash) => Packed::of(value).items.for_each(visit),
        Tag::Part(DataType::Hash) => Part::of(value).packed.items.for_each(visit),
        Tag::Edit(hash @ Some(DataType::Hash)) => Step::all(Edit::of(hash, value).steps).for_each(|step| {
            if let Step::Insert(item) = step {
                visit(item);
            }
        }),
        _ => {}
    }
    changed
}
