//! Reads a stream as records: its entries, its header, and each group with its consumers and their pending entries.

use std::{
    collections::BTreeMap,
    io::{self, Read},
};

use emberkeep_storage::{
    Element,
    internal::stream::{Consumer, Fields, Group, Header, Pending, Record, StreamId},
};

use super::{DELETED, SAME_FIELDS};
use crate::rdb::{
    packed::{Layout, PACKED_LEN, Packed},
    skip,
    string::{self, array, read_length, wrong},
};

/// The next part of the stream, with its count.
#[derive(Clone, Copy, Debug)]
enum Stage {
    Nodes(u64),
    Group,
    Consumers,
    /// The pending entries of the last consumer.
    Owned(u64),
    /// The pending entries that no consumer owns.
    Returned(u64),
    End,
}

/// Reads a stream. Buffers only one node, and the pending entries of one group.
#[derive(Debug)]
pub(in crate::rdb) struct Decoder {
    version: u8,
    len_max: u64,
    stage: Stage,
    node: Option<Node>,
    entries: u64,
    last_id: Option<StreamId>,
    groups: u64,
    consumers: u64,
    group: Vec<u8>,
    consumer: Vec<u8>,
    /// The delivery time and delivery count of each pending entry.
    pending: BTreeMap<StreamId, (u64, u64)>,
    /// The length of something that was too long, and is left out.
    pub skipped_len: Option<u64>,
    fields: Vec<u8>,
    record: Vec<u8>,
}

#[derive(Debug)]
struct Node {
    id: StreamId,
    packed: Packed,
    names: Vec<Vec<u8>>,
    /// The number of unread entries, including deleted ones.
    left: i64,
    word: Vec<u8>,
    /// The names and values of the current entry, one behind the other, and where each ends.
    words: Vec<u8>,
    ends: Vec<usize>,
}

fn malformed() -> io::Error {
    wrong("a stream is malformed")
}

fn id(input: &mut impl Read) -> io::Result<StreamId> {
    Ok(StreamId { millis: read_length(input)?, seq: read_length(input)? })
}

fn time(input: &mut impl Read) -> io::Result<Option<u64>> {
    Ok(i64::from_le_bytes(array(input)?).try_into().ok())
}

impl Node {
    fn open(id: StreamId, bytes: Vec<u8>) -> io::Result<Node> {
        let (names, left, word, words, ends) = Default::default();
        let mut node =
            Node { id, packed: Packed::new(Layout::Listpack, bytes)?, names, left, word, words, ends };
        node.left = node.number()?.saturating_add(node.number()?);
        for _ in 0..node.number()? {
            node.advance()?;
            node.names.push(node.word.clone());
        }
        if node.number()? == 0 { Ok(node) } else { Err(malformed()) }
    }

    fn advance(&mut self) -> io::Result<()> {
        if self.packed.next(&mut self.word)? { Ok(()) } else { Err(malformed()) }
    }

    fn number(&mut self) -> io::Result<i64> {
        self.advance()?;
        std::str::from_utf8(&self.word).ok().and_then(|digits| digits.parse().ok()).ok_or_else(malformed)
    }

    /// Reads the words of the next entry that is not deleted, and returns its id.
    fn next(&mut self) -> io::Result<Option<StreamId>> {
        while self.left > 0 {
            self.left -= 1;
            let flags = self.number()?;
            let millis = self.id.millis.wrapping_add_signed(self.number()?);
            let id = StreamId { millis, seq: self.id.seq.wrapping_add_signed(self.number()?) };
            let has_names = flags & SAME_FIELDS == 0;
            let count = if has_names {
                self.number()?.try_into().map_err(|_| malformed())?
            } else {
                self.names.len()
            };
            self.words.clear();
            self.ends.clear();
            for field in 0..count {
                if has_names {
                    self.advance()?;
                }
                self.words.extend_from_slice(if has_names { &self.word } else { &self.names[field] });
                self.ends.push(self.words.len());
                self.advance()?;
                self.words.extend_from_slice(&self.word);
                self.ends.push(self.words.len());
            }
            self.number()?;
            if flags & DELETED == 0 {
                return Ok(Some(id));
            }
        }
        if self.packed.next(&mut self.word)? { Err(malformed()) } else { Ok(None) }
    }

    fn words(&self) -> impl Iterator<Item = &[u8]> {
        std::iter::once(&0).chain(&self.ends).zip(&self.ends).map(|(start, end)| &self.words[*start..*end])
    }
}

impl Decoder {
    pub(crate) fn begin(version: u8, input: &mut impl Read, len_max: u64) -> io::Result<Decoder> {
        let (
            node,
            entries,
            last_id,
            groups,
            consumers,
            group,
            consumer,
            pending,
            skipped_len,
            fields,
            record,
        ) = Default::default();
        let stage = Stage::Nodes(read_length(input)?);
        Ok(Decoder {
            version,
            len_max,
            stage,
            node,
            entries,
            last_id,
            groups,
            consumers,
            group,
            consumer,
            pending,
            skipped_len,
            fields,
            record,
        })
    }

    /// The next record; `None` at the end of the value.
    pub(crate) fn next(&mut self, input: &mut impl Read) -> io::Result<Option<Element<'_>>> {
        while !matches!(self.stage, Stage::End) {
            if let Some(name_len) = self.step(input)? {
                let (name, value) = self.record.split_at(name_len);
                return Ok(Some(Element::field(name, value)));
            }
        }
        Ok(None)
    }

    /// Reads the next part of the stream. If that completes a record, returns the length of its name.
    fn step(&mut self, input: &mut impl Read) -> io::Result<Option<usize>> {
        let record = match self.stage {
            Stage::Nodes(_) if let Some(node) = &mut self.node => {
                let Some(id) = node.next()? else {
                    self.node = None;
                    return Ok(None);
                };
                let fields = Fields::pack(node.words(), &mut self.fields)
                    .filter(|_| self.last_id.replace(id) < Some(id));
                let fields = fields.ok_or_else(malformed)?;
                self.entries += 1;
                if fields.packed_len() as u64 > self.len_max {
                    self.skipped_len = Some(fields.packed_len() as u64);
                    return Ok(None);
                }
                Record::Entry(id, fields)
            }
            Stage::Nodes(0) => Record::Header(self.header(input)?),
            Stage::Nodes(left) => return self.open(left, input).map(|()| None),
            Stage::Group if self.groups == 0 => {
                self.stage = Stage::End;
                return if self.version >= 4 { skip::producers(input).map(|()| None) } else { Ok(None) };
            }
            Stage::Group => {
                let (last_id, entries_read) = self.group(input)?;
                Record::Group(Group { name: &self.group, last_id, entries_read })
            }
            Stage::Consumers if self.consumers == 0 => {
                self.consumer.clear();
                self.stage = Stage::Returned(if self.version >= 5 { read_length(input)? } else { 0 });
                return Ok(None);
            }
            Stage::Consumers => {
                (self.consumer, self.consumers) = (string::read(input, self.len_max)?, self.consumers - 1);
                let seen_at = time(input)?.unwrap_or(0);
                let active_at = if self.version >= 3 { time(input)? } else { Some(seen_at) };
                self.stage = Stage::Owned(read_length(input)?);
                Record::Consumer(Consumer { group: &self.group, name: &self.consumer, seen_at, active_at })
            }
            Stage::Owned(0) => {
                self.stage = Stage::Consumers;
                return Ok(None);
            }
            Stage::Returned(0) if self.pending.is_empty() => {
                self.stage = Stage::Group;
                return Ok(None);
            }
            Stage::Owned(ref mut left @ 1..) | Stage::Returned(ref mut left @ 1..) => {
                *left -= 1;
                let id = StreamId::from_bytes(array(input)?);
                let (delivered_at, deliveries) = self.pending.remove(&id).ok_or_else(malformed)?;
                Record::Pending(Pending {
                    group: &self.group,
                    id,
                    consumer: &self.consumer,
                    delivered_at,
                    deliveries,
                })
            }
            Stage::Returned(_) | Stage::End => return Err(malformed()),
        };
        Ok(Some(record.encode(&mut self.record).0.len()))
    }

    fn open(&mut self, left: u64, input: &mut impl Read) -> io::Result<()> {
        self.stage = Stage::Nodes(left - 1);
        let id = StreamId::from_bytes(string::read(input, 16)?.try_into().map_err(|_| malformed())?);
        match string::read_or_skip(input, self.len_max.saturating_mul(2).max(PACKED_LEN), u32::MAX.into())? {
            Ok(bytes) => self.node = Some(Node::open(id, bytes)?),
            Err(len) => self.skipped_len = Some(len),
        }
        Ok(())
    }

    fn header(&mut self, input: &mut impl Read) -> io::Result<Header> {
        let (len, mut header) = (read_length(input)?, Header { last_id: id(input)?, ..Header::default() });
        if self.version >= 2 {
            id(input)?;
            (header.max_deleted_id, header.removed) = (id(input)?, read_length(input)?.saturating_sub(len));
        }
        (self.groups, self.stage) = (read_length(input)?, Stage::Group);
        if len == self.entries || self.skipped_len.is_some() { Ok(header) } else { Err(malformed()) }
    }

    /// Reads a group up to its consumers. Returns its position.
    fn group(&mut self, input: &mut impl Read) -> io::Result<(StreamId, Option<u64>)> {
        (self.group, self.groups) = (string::read(input, self.len_max)?, self.groups - 1);
        let last_id = id(input)?;
        let read = (self.version >= 2).then(|| read_length(input)).transpose()?;
        for _ in 0..read_length(input)? {
            let id = StreamId::from_bytes(array(input)?);
            if self.pending.insert(id, (time(input)?.unwrap_or(0), read_length(input)?)).is_some() {
                return Err(malformed());
            }
        }
        (self.consumers, self.stage) = (read_length(input)?, Stage::Consumers);
        Ok((last_id, read.filter(|read| read.cast_signed() >= 0)))
    }
}
