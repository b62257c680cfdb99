//! Reads a collection as a stream. Its entries come first, so their ranks are those of the collection.

use std::{collections::BTreeMap, ops::Range};

use super::Collection;
use crate::format::{
    collection::{DataType, Element, Items},
    stream::{
        CONSUMER, Consumer, ENTRY, Fields, GROUP, Group, HEADER, Header, PENDING, Pending, Record, StreamId,
        put_name,
    },
};

const ID_LEN: usize = 16;

/// A stream at one moment.
#[derive(Clone, Copy, Debug)]
pub struct Stream<'a> {
    of: Collection<'a>,
    len: usize,
    header: Header,
}

fn record(element: Element<'_>) -> Record<'_> {
    Record::read(element.name, element.value).expect("checked by decode")
}

fn name(kind: u8, texts: &[&[u8]], id: Option<StreamId>) -> Vec<u8> {
    let mut name = Vec::with_capacity(64);
    put_name(&mut name, kind, texts, id);
    name
}

impl<'a> Collection<'a> {
    /// Views this collection as a stream; `None` for another type.
    pub fn stream(self) -> Option<Stream<'a>> {
        let (len, next) = (self.data_type() == DataType::Stream).then(|| self.seek(&[HEADER]))?;
        let header = match next.map(|item| record(Element::of(DataType::Stream, item))) {
            Some(Record::Header(header)) => header,
            _ => Header::default(),
        };
        Some(Stream { of: self, len, header })
    }
}

impl<'a> Stream<'a> {
    /// The number of entries.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether the stream has no entry.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The stream's header, with the last id that it has ever had.
    pub fn header(&self) -> Header {
        let last = self.len.checked_sub(1).and_then(|rank| self.id_at(rank));
        Header { last_id: last.unwrap_or_default().max(self.header.last_id), ..self.header }
    }

    /// The number of entries that were ever added.
    pub fn added(&self) -> u64 {
        self.header.removed.saturating_add(self.len as u64)
    }

    /// The number of entries below this id.
    pub fn rank_of(&self, id: StreamId) -> usize {
        let mut name = [ENTRY; 17];
        name[1..].copy_from_slice(&id.to_bytes());
        self.of.seek(&name).0
    }

    /// The ranks of the entries from `first` to `last`, both included.
    pub fn ranks(&self, first: StreamId, last: StreamId) -> Range<usize> {
        let start = self.rank_of(first);
        start..last.next().map_or(self.len, |end| self.rank_of(end)).max(start)
    }

    /// The entries with these ranks, as far as they exist.
    pub fn entries(
        &self,
        ranks: Range<usize>,
    ) -> impl DoubleEndedIterator<Item = (StreamId, Fields<'a>)> + use<'a> {
        self.of.range(ranks.start..ranks.end.min(self.len)).map(|element| match record(element) {
            Record::Entry(id, fields) => (id, fields),
            _ => unreachable!("entries come first"),
        })
    }

    /// The id of the entry with this rank.
    pub fn id_at(&self, rank: usize) -> Option<StreamId> {
        self.entries(rank..usize::MAX).next().map(|(id, _)| id)
    }

    /// The fields of an entry.
    pub fn entry(&self, id: StreamId) -> Option<Fields<'a>> {
        self.entries(self.rank_of(id)..usize::MAX)
            .next()
            .filter(|(found, _)| *found == id)
            .map(|(_, fields)| fields)
    }

    /// The ranks of the items whose names begin like this.
    fn ranks_of(&self, mut prefix: Vec<u8>) -> Range<usize> {
        let start = self.of.seek(&prefix).0;
        while prefix.pop_if(|byte| *byte == u8::MAX).is_some() {}
        *prefix.last_mut().expect("a kind is a low number") += 1;
        start..self.of.seek(&prefix).0
    }

    /// A consumer group.
    pub fn group(&self, group: &[u8]) -> Option<Group<'a>> {
        as_group(self.of.get(&name(GROUP, &[group], None))?)
    }

    /// All consumer groups, in no particular order.
    pub fn groups(&self) -> impl Iterator<Item = Group<'a>> + use<'a> {
        self.of.range(self.ranks_of(vec![GROUP])).filter_map(as_group)
    }

    /// A consumer.
    pub fn consumer(&self, group: &[u8], consumer: &[u8]) -> Option<Consumer<'a>> {
        as_consumer(self.of.get(&name(CONSUMER, &[group, consumer], None))?)
    }

    /// All consumers of a group, in no particular order.
    pub fn consumers(&self, group: &[u8]) -> impl Iterator<Item = Consumer<'a>> + use<'a> {
        self.of.range(self.consumer_ranks(group)).filter_map(as_consumer)
    }

    /// The ranks of the group's consumers in the collection.
    pub fn consumer_ranks(&self, group: &[u8]) -> Range<usize> {
        self.ranks_of(name(CONSUMER, &[group], None))
    }

    /// A pending entry.
    pub fn pending(&self, group: &[u8], id: StreamId) -> Option<Pending<'a>> {
        as_pending(self.of.get(&name(PENDING, &[group], Some(id)))?)
    }

    /// The pending entries of a group from this id on, in their order.
    pub fn pending_from(
        &self,
        group: &[u8],
        id: StreamId,
    ) -> impl DoubleEndedIterator<Item = Pending<'a>> + use<'a> {
        let start = self.of.seek(&name(PENDING, &[group], Some(id))).0;
        self.of.range(start..self.pending_ranks(group).end).filter_map(as_pending)
    }

    /// The pending entries of one consumer from this id on, in their order.
    pub fn pending_of(
        &self,
        group: &'a [u8],
        consumer: &'a [u8],
        id: StreamId,
    ) -> Box<dyn Iterator<Item = Pending<'a>> + 'a> {
        let Some(large) = self.of.trees() else {
            return Box::new(
                self.pending_from(group, id).filter(move |pending| pending.consumer == consumer),
            );
        };
        let (stream, first) = (*self, name(PENDING, &[group, consumer], Some(id)));
        Box::new(large.named.seek(&first).map_while(move |item| {
            let id = item.strip_prefix(&first[..first.len() - ID_LEN])?;
            stream.pending(group, StreamId::from_bytes(id.try_into().ok()?))
        }))
    }

    /// The number of pending entries of each consumer that has any.
    pub fn pending_counts(&self, group: &[u8]) -> BTreeMap<&'a [u8], usize> {
        let mut counts = BTreeMap::new();
        let Some(large) = self.of.trees() else {
            self.pending_from(group, StreamId::MIN)
                .for_each(|pending| *counts.entry(pending.consumer).or_default() += 1);
            return counts;
        };
        let prefix = name(PENDING, &[group], None);
        let mut items = large.named.seek(&prefix);
        while let (first, Some(item)) = (items.rank, items.next())
            && let Some(consumer) = item.strip_prefix(&prefix[..]).and_then(|rest| Items(rest).next())
        {
            items = large.named.seek(&[&item[..item.len() - ID_LEN], &[u8::MAX; ID_LEN + 1]].concat());
            counts.insert(consumer, items.rank - first);
        }
        counts
    }

    /// The ranks of all pending entries of a group in the collection.
    pub fn pending_ranks(&self, group: &[u8]) -> Range<usize> {
        self.ranks_of(name(PENDING, &[group], None))
    }
}

fn as_group(element: Element<'_>) -> Option<Group<'_>> {
    if let Record::Group(group) = record(element) { Some(group) } else { None }
}

fn as_consumer(element: Element<'_>) -> Option<Consumer<'_>> {
    if let Record::Consumer(consumer) = record(element) { Some(consumer) } else { None }
}

fn as_pending(element: Element<'_>) -> Option<Pending<'_>> {
    if let Record::Pending(pending) = record(element) { Some(pending) } else { None }
}
