//! Writes the records of a stream. Entries are written as they come; all others wait in memory for the end.

use std::{
    collections::BTreeMap,
    io::{self, Write},
};

use emberkeep_storage::internal::stream::{Fields, Header, Record, StreamId};

use super::SAME_FIELDS;
use crate::rdb::{
    packed::Listpack,
    string::{self, write_length, wrong},
};

/// The default limits of a node in Redis.
const NODE_ENTRIES_MAX: usize = 100;
const NODE_BYTES_MAX: usize = 4096;

/// Decides where nodes begin.
#[derive(Debug, Default)]
struct Fill {
    entries: usize,
    bytes: usize,
}

impl Fill {
    /// Adds an entry. Returns whether it begins a node.
    fn begins(&mut self, fields: Fields<'_>) -> bool {
        if self.entries == NODE_ENTRIES_MAX || self.bytes + fields.packed_len() > NODE_BYTES_MAX {
            *self = Fill::default();
        }
        (self.entries, self.bytes) = (self.entries + 1, self.bytes + fields.packed_len());
        self.entries == 1
    }
}

#[derive(Debug)]
struct Node {
    id: StreamId,
    names: Vec<Vec<u8>>,
    entries: i64,
    words: Listpack,
}

#[derive(Debug, Default)]
struct Group {
    last_id: StreamId,
    entries_read: Option<u64>,
    /// The delivery time and delivery count of each pending entry.
    pending: BTreeMap<StreamId, (u64, u64)>,
    consumers: BTreeMap<Vec<u8>, Consumer>,
}

#[derive(Debug, Default)]
struct Consumer {
    seen_at: u64,
    active_at: Option<u64>,
    pending: Vec<StreamId>,
}

#[derive(Debug, Default)]
pub(in crate::rdb) struct Encoder {
    /// The number of nodes, which is written before the first node.
    pub nodes: u64,
    /// Whether to write [`OLD_KIND`](super::OLD_KIND).
    pub is_old: bool,
    /// See [`Listpack::new`].
    pub has_short_lengths: bool,
    counted: Fill,
    written: Fill,
    node: Option<Node>,
    entries: u64,
    /// The first and the last id.
    ids: Option<(StreamId, StreamId)>,
    header: Header,
    groups: BTreeMap<Vec<u8>, Group>,
}

fn write_lengths(out: &mut impl Write, lengths: &[u64]) -> io::Result<()> {
    lengths.iter().try_for_each(|length| write_length(out, *length))
}

impl Encoder {
    /// To be called with all records, before any is written.
    pub(crate) fn count(&mut self, record: Record<'_>) {
        if let Record::Entry(_, fields) = record {
            self.nodes += u64::from(self.counted.begins(fields));
        }
    }

    pub(crate) fn record(&mut self, out: &mut impl Write, record: Record<'_>) -> io::Result<()> {
        match record {
            Record::Entry(id, fields) => self.entry(out, id, fields)?,
            Record::Header(header) => self.header = header,
            Record::Group(of) => {
                let group = self.groups.entry(of.name.to_vec()).or_default();
                (group.last_id, group.entries_read) = (of.last_id, of.entries_read);
            }
            Record::Consumer(of) => {
                let consumer = self
                    .groups
                    .entry(of.group.to_vec())
                    .or_default()
                    .consumers
                    .entry(of.name.to_vec())
                    .or_default();
                (consumer.seen_at, consumer.active_at) = (of.seen_at, of.active_at);
            }
            Record::Pending(of) => {
                let group = self.groups.entry(of.group.to_vec()).or_default();
                if group.pending.insert(of.id, (of.delivered_at, of.deliveries)).is_none() {
                    group.consumers.entry(of.consumer.to_vec()).or_default().pending.push(of.id);
                }
            }
        }
        Ok(())
    }

    fn entry(&mut self, out: &mut impl Write, id: StreamId, fields: Fields<'_>) -> io::Result<()> {
        if self.ids.is_some_and(|(_, last)| id <= last) {
            return Err(wrong(format!("the ids of a stream do not ascend, id={id}")));
        }
        (self.ids, self.entries) = (Some((self.ids.map_or(id, |(first, _)| first), id)), self.entries + 1);
        if self.written.begins(fields) {
            self.end_node(out)?;
        }
        let names = || fields.map(|(name, _)| name);
        let words = Listpack::new(self.has_short_lengths);
        let new = || Node { id, names: names().map(<[u8]>::to_vec).collect(), entries: 0, words };
        let Node { id: base, names: usual, entries, words } = self.node.get_or_insert_with(new);
        let (has_names, count) = (!names().eq(usual.iter()), fields.count() as i64);
        words.number(if has_names { 0 } else { SAME_FIELDS });
        words.number(id.millis.wrapping_sub(base.millis).cast_signed());
        words.number(id.seq.wrapping_sub(base.seq).cast_signed());
        if has_names {
            words.number(count);
        }
        for (name, value) in fields {
            if has_names {
                words.text(name);
            }
            words.text(value);
        }
        words.number(if has_names { 2 * count + 4 } else { count + 3 });
        *entries += 1;
        Ok(())
    }

    fn end_node(&mut self, out: &mut impl Write) -> io::Result<()> {
        let Some(Node { id, names, entries, words }) = self.node.take() else { return Ok(()) };
        let mut head = Listpack::new(self.has_short_lengths);
        [entries, 0, names.len() as i64].into_iter().for_each(|number| head.number(number));
        names.iter().for_each(|name| head.text(name));
        head.number(0);
        string::write(out, &id.to_bytes())?;
        string::write(out, &head.finish(&words))
    }

    /// Writes all that follows the entries.
    pub(crate) fn end(&mut self, out: &mut impl Write) -> io::Result<()> {
        self.end_node(out)?;
        let (first, last) = self.ids.unwrap_or_default();
        let (last, deleted) = (last.max(self.header.last_id), self.header.max_deleted_id);
        write_lengths(
            out,
            &[self.entries, last.millis, last.seq, first.millis, first.seq, deleted.millis, deleted.seq],
        )?;
        write_lengths(out, &[self.entries.saturating_add(self.header.removed), self.groups.len() as u64])?;
        for (name, group) in &self.groups {
            string::write(out, name)?;
            let read = group.entries_read.unwrap_or(u64::MAX);
            write_lengths(out, &[group.last_id.millis, group.last_id.seq, read, group.pending.len() as u64])?;
            for (id, (delivered_at, deliveries)) in &group.pending {
                out.write_all(&id.to_bytes())?;
                out.write_all(&delivered_at.to_le_bytes())?;
                write_length(out, *deliveries)?;
            }
            write_length(out, group.consumers.len() as u64)?;
            for (name, consumer) in &group.consumers {
                string::write(out, name)?;
                out.write_all(&consumer.seen_at.to_le_bytes())?;
                if !self.is_old {
                    out.write_all(&consumer.active_at.unwrap_or(u64::MAX).to_le_bytes())?;
                }
                write_length(out, consumer.pending.len() as u64)?;
                consumer.pending.iter().try_for_each(|id| out.write_all(&id.to_bytes()))?;
            }
        }
        Ok(())
    }
}
