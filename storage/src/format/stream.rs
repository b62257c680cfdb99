//! The items of a stream (`format::collection`): its entries, its header, and its consumer groups.
//!
//! ```text
//! kind         name, after the byte of the kind   value
//! 1 entry      id                                 one or more of { text field, text value }
//! 2 header                                        id last, id highest deleted, varint entries that were removed
//! 3 group      text                               id last delivered, varint entries read plus 1, or 0 if unknown
//! 4 consumer   text group, text                   varint last seen, varint last active plus 1, or 0 for never
//! 5 pending    text group, id                     varint last delivered, varint deliveries, text consumer
//!
//! id           u64 milliseconds, u64 sequence; big-endian, so that ids ascend as bytes
//! text         varint length, bytes
//! ```
//!
//! No name is the beginning of another one, so items ascend as their names do. Times are milliseconds since 1970 by the system
//! clock, as those of ids are. Nothing is stored twice, so any set of items is a stream, and adding an entry changes no other item.

use std::fmt;

use super::{
    Defect,
    reader::{Reader, put_varint},
};

pub(crate) const ENTRY: u8 = 1;
pub(crate) const HEADER: u8 = 2;
pub(crate) const GROUP: u8 = 3;
pub(crate) const CONSUMER: u8 = 4;
pub(crate) const PENDING: u8 = 5;

/// The id of an entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StreamId {
    /// Usually the time of the entry, in milliseconds since 1970.
    pub millis: u64,
    /// Orders the entries of one millisecond.
    pub seq: u64,
}

impl StreamId {
    /// `0-0`, which no entry has.
    pub const MIN: StreamId = StreamId { millis: 0, seq: 0 };
    /// The highest id.
    pub const MAX: StreamId = StreamId { millis: u64::MAX, seq: u64::MAX };

    fn of_number(number: u128) -> StreamId {
        StreamId { millis: (number >> 64) as u64, seq: number as u64 }
    }

    fn number(self) -> u128 {
        u128::from(self.millis) << 64 | u128::from(self.seq)
    }

    /// Reads the result of [`to_bytes`](Self::to_bytes).
    pub fn from_bytes(bytes: [u8; 16]) -> StreamId {
        StreamId::of_number(u128::from_be_bytes(bytes))
    }

    /// Bytes that ascend as ids do.
    pub fn to_bytes(self) -> [u8; 16] {
        self.number().to_be_bytes()
    }

    /// The next higher id.
    pub fn next(self) -> Option<StreamId> {
        self.number().checked_add(1).map(StreamId::of_number)
    }

    /// The next lower id.
    pub fn previous(self) -> Option<StreamId> {
        self.number().checked_sub(1).map(StreamId::of_number)
    }

    /// Reads `MILLIS-SEQ`.
    pub fn parse(text: &str) -> Option<StreamId> {
        let (millis, seq) = text.split_once('-')?;
        Some(StreamId { millis: millis.parse().ok()?, seq: seq.parse().ok()? })
    }
}

impl fmt::Display for StreamId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.millis, self.seq)
    }
}

/// The fields of an entry. Iterates over each name and its value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fields<'a>(&'a [u8]);

impl<'a> Fields<'a> {
    /// Packs names and values, which come in turns, into `buffer`. `None` unless they are one or more pairs.
    pub fn pack<'w>(
        words: impl IntoIterator<Item = &'w [u8]>,
        buffer: &'a mut Vec<u8>,
    ) -> Option<Fields<'a>> {
        buffer.clear();
        let count = words.into_iter().map(|word| put_text(buffer, word)).count();
        (count > 0 && count % 2 == 0).then_some(Fields(buffer))
    }

    /// The size of the fields in bytes, including a length for each name and value.
    pub fn packed_len(self) -> usize {
        self.0.len()
    }
}

impl<'a> Iterator for Fields<'a> {
    type Item = (&'a [u8], &'a [u8]);

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        let mut r = Reader::new(self.0);
        let field = (text(&mut r).ok()?, text(&mut r).ok()?);
        self.0 = &self.0[self.0.len() - r.remaining()..];
        Some(field)
    }
}

/// What a stream remembers of the entries that it no longer has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Header {
    /// New entries have higher ids than this, and than the last entry.
    pub last_id: StreamId,
    /// The highest id that was deleted by itself, and not by trimming.
    pub max_deleted_id: StreamId,
    /// The number of entries that were deleted or trimmed.
    pub removed: u64,
}

/// A consumer group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Group<'a> {
    /// The name of the group.
    pub name: &'a [u8],
    /// Entries up to this one were delivered to it.
    pub last_id: StreamId,
    /// The number of delivered entries, if it is known.
    pub entries_read: Option<u64>,
}

/// A member of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Consumer<'a> {
    /// The name of its group.
    pub group: &'a [u8],
    /// The name of the consumer.
    pub name: &'a [u8],
    /// When it last tried to read or claim, in milliseconds since 1970.
    pub seen_at: u64,
    /// When it last got an entry.
    pub active_at: Option<u64>,
}

/// An entry that a group has delivered, and that is not acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pending<'a> {
    /// The name of the group.
    pub group: &'a [u8],
    /// The id of the entry, which may have been removed.
    pub id: StreamId,
    /// The consumer that owns the entry.
    pub consumer: &'a [u8],
    /// When the entry was last delivered, in milliseconds since 1970.
    pub delivered_at: u64,
    /// How often it was delivered.
    pub deliveries: u64,
}

/// One item of a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Record<'a> {
    /// An entry.
    Entry(StreamId, Fields<'a>),
    /// The header.
    Header(Header),
    /// A consumer group.
    Group(Group<'a>),
    /// A consumer of a group.
    Consumer(Consumer<'a>),
    /// A pending entry of a group.
    Pending(Pending<'a>),
}

impl<'a> Record<'a> {
    /// Reads the name and the value of an [`Element`](crate::Element). `None` if they are malformed.
    pub fn decode(name: &'a [u8], value: &'a [u8]) -> Option<Record<'a>> {
        let record = Record::read(name, value).ok()?;
        let Record::Entry(_, mut fields) = record else { return Some(record) };
        (fields.by_ref().count() > 0 && fields.0.is_empty()).then_some(record)
    }

    /// Decodes a record from the name and the value of an element, without checking the fields of an entry.
    #[inline]
    pub(crate) fn read(name: &'a [u8], value: &'a [u8]) -> Result<Record<'a>, Defect> {
        let (n, v) = (&mut Reader::new(name), &mut Reader::new(value));
        let optional = |v: &mut Reader<'_>| v.varint().map(|stored| stored.checked_sub(1));
        let record = match n.u8()? {
            ENTRY => Record::Entry(id(n)?, Fields(v.bytes(value.len())?)),
            HEADER => {
                Record::Header(Header { last_id: id(v)?, max_deleted_id: id(v)?, removed: v.varint()? })
            }
            GROUP => Record::Group(Group { name: text(n)?, last_id: id(v)?, entries_read: optional(v)? }),
            CONSUMER => Record::Consumer(Consumer {
                group: text(n)?,
                name: text(n)?,
                seen_at: v.varint()?,
                active_at: optional(v)?,
            }),
            PENDING => Record::Pending(Pending {
                group: text(n)?,
                id: id(n)?,
                delivered_at: v.varint()?,
                deliveries: v.varint()?,
                consumer: text(v)?,
            }),
            _ => return Err(Defect::Unknown),
        };
        n.finish().and(v.finish()).map(|()| record)
    }

    /// Writes the record into `buffer`, and returns its name and its value.
    pub fn encode<'b>(&self, buffer: &'b mut Vec<u8>) -> (&'b [u8], &'b [u8]) {
        let optional = |number: Option<u64>| number.map_or(0, |number| number.saturating_add(1));
        buffer.clear();
        match *self {
            Record::Entry(id, _) => put_name(buffer, ENTRY, &[], Some(id)),
            Record::Header(_) => put_name(buffer, HEADER, &[], None),
            Record::Group(group) => put_name(buffer, GROUP, &[group.name], None),
            Record::Consumer(consumer) => put_name(buffer, CONSUMER, &[consumer.group, consumer.name], None),
            Record::Pending(pending) => put_name(buffer, PENDING, &[pending.group], Some(pending.id)),
        }
        let name_len = buffer.len();
        let (ids, numbers): (&[StreamId], &[u64]) = match *self {
            Record::Entry(..) => (&[], &[]),
            Record::Header(header) => (&[header.last_id, header.max_deleted_id], &[header.removed]),
            Record::Group(group) => (&[group.last_id], &[optional(group.entries_read)]),
            Record::Consumer(consumer) => (&[], &[consumer.seen_at, optional(consumer.active_at)]),
            Record::Pending(pending) => (&[], &[pending.delivered_at, pending.deliveries]),
        };
        ids.iter().for_each(|id| buffer.extend_from_slice(&id.to_bytes()));
        numbers.iter().for_each(|number| put_varint(buffer, *number));
        match self {
            Record::Entry(_, fields) => buffer.extend_from_slice(fields.0),
            Record::Pending(pending) => put_text(buffer, pending.consumer),
            _ => {}
        }
        buffer.split_at(name_len)
    }
}

/// Appends a name, or the beginning that several names share.
pub(crate) fn put_name(out: &mut Vec<u8>, kind: u8, texts: &[&[u8]], id: Option<StreamId>) {
    out.push(kind);
    texts.iter().for_each(|text| put_text(out, text));
    id.into_iter().for_each(|id| out.extend_from_slice(&id.to_bytes()));
}

/// Splits an item into its name and its value.
#[inline]
pub(crate) fn split(item: &[u8]) -> Result<(&[u8], &[u8]), Defect> {
    let r = &mut Reader::new(item);
    match r.u8()? {
        ENTRY => id(r).map(drop),
        HEADER => Ok(()),
        GROUP => text(r).map(drop),
        CONSUMER => text(r).and_then(|_| text(r)).map(drop),
        PENDING => text(r).and_then(|_| id(r)).map(drop),
        _ => Err(Defect::Unknown),
    }?;
    Ok(item.split_at(item.len() - r.remaining()))
}

fn id(r: &mut Reader<'_>) -> Result<StreamId, Defect> {
    r.array().map(StreamId::from_bytes)
}

#[inline]
fn text<'a>(r: &mut Reader<'a>) -> Result<&'a [u8], Defect> {
    let len = r.length(usize::MAX)?;
    r.bytes(len)
}

fn put_text(out: &mut Vec<u8>, text: &[u8]) {
    put_varint(out, text.len() as u64);
    out.extend_from_slice(text);
}
