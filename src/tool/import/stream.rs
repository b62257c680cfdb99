//! Writes a stream with commands, and reads one with commands if it is too large for `DUMP`.
//!
//! Groups are read before the entries, so a copy may deliver an entry again, but skips none. No command sets the times of a
//! consumer, or makes an entry pending that was removed.

use std::time::UNIX_EPOCH;

use emberkeep_client::internal::resp::Value as Reply;
use emberkeep_storage::{
    DataType, Element,
    internal::stream::{Consumer, Fields, Group, Header, Pending, Record, StreamId},
};

use super::{
    connection::Connection,
    source::{BATCH_BYTES, bulks},
    spool::Spool,
};
use crate::export::Elements;

const PAGE_MAX: u64 = 1000;
/// The name of a temporary consumer group, which creates a stream without entries.
const NO_GROUP: &[u8] = b"emberkeep-import";

/// Asks the source about one key.
pub(super) trait Asker {
    type Stop: From<super::connection::Trouble>;

    fn ask(&mut self, words: &[&[u8]]) -> Result<Reply, Self::Stop>;

    /// The error for a reply that has another form.
    fn unexpected(&self, command: &str, reply: &Reply) -> Self::Stop;

    /// Asks, and reads the reply.
    fn read<T>(&mut self, words: &[&[u8]], read: impl FnOnce(&Reply) -> Option<T>) -> Result<T, Self::Stop> {
        let reply = self.ask(words)?;
        read(&reply).ok_or_else(|| self.unexpected(&String::from_utf8_lossy(words[0]), &reply))
    }
}

pub(super) fn items(reply: &Reply) -> Option<&[Reply]> {
    if let Reply::Array(items) = reply { Some(items) } else { None }
}

pub(super) fn bytes(reply: &Reply) -> Option<&[u8]> {
    if let Reply::Bulk(bytes) = reply { Some(bytes) } else { None }
}

fn count(reply: &Reply) -> Option<u64> {
    if let Reply::Int(number) = reply { u64::try_from(*number).ok() } else { None }
}

fn id(reply: &Reply) -> Option<StreamId> {
    StreamId::parse(std::str::from_utf8(bytes(reply)?).ok()?)
}

/// A value of `XINFO`. Older servers lack some.
pub(super) fn field<'r>(map: &'r Reply, name: &str) -> Option<&'r Reply> {
    items(map)?.chunks(2).find(|pair| bytes(&pair[0]) == Some(name.as_bytes()))?.get(1)
}

fn push(elements: &mut Elements, record: Record<'_>) {
    let mut buffer = Vec::new();
    let (name, value) = record.encode(&mut buffer);
    elements.push(&Element::field(name, value));
}

/// Reads all records. Holds those of the groups in memory.
pub(super) fn fetch<A: Asker>(source: &mut A, key: &[u8]) -> Result<Spool, A::Stop> {
    let (mut spool, groups) = (Spool::new(DataType::Stream), groups(source, key)?);
    let (mut header, added) = source.read(&[b"XINFO", b"STREAM", key], |info| {
        let max_deleted_id = field(info, "max-deleted-entry-id").and_then(id).unwrap_or_default();
        let header = Header { last_id: id(field(info, "last-generated-id")?)?, max_deleted_id, removed: 0 };
        Some((header, field(info, "entries-added").and_then(count).unwrap_or(0)))
    })?;
    let (mut next, mut wanted, last) = (Some(StreamId::MIN), 1, header.last_id.to_string());
    while let Some(first) = next.take() {
        let (mut page, mut packed) = (Elements::new(DataType::Stream), Vec::new());
        let (first, count) = (first.to_string(), wanted.to_string());
        source.read(
            &[b"XRANGE", key, first.as_bytes(), last.as_bytes(), b"COUNT", count.as_bytes()],
            |reply| {
                items(reply)?.iter().try_for_each(|entry| {
                    let [name, words] = items(entry)? else { return None };
                    push(
                        &mut page,
                        Record::Entry(
                            id(name)?,
                            Fields::pack(bulks(words)?.iter().map(Vec::as_slice), &mut packed)?,
                        ),
                    );
                    next = id(name)?.next();
                    Some(())
                })
            },
        )?;
        page.iter().try_for_each(|element| spool.push(&element))?;
        wanted = (wanted * BATCH_BYTES / 2 / page.content_len().max(1)).clamp(1, PAGE_MAX.min(4 * wanted));
    }
    header.removed = added.saturating_sub(spool.encoder.len);
    let mut rest = Elements::new(DataType::Stream);
    push(&mut rest, Record::Header(header));
    rest.iter().chain(groups.iter()).try_for_each(|element| spool.push(&element))?;
    Ok(spool)
}

fn groups<A: Asker>(source: &mut A, key: &[u8]) -> Result<Elements, A::Stop> {
    let mut all = Elements::new(DataType::Stream);
    // Not the source's `TIME`: a user that may only read is not allowed to ask for it.
    let now = UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64;
    let ago = |reply: &Reply| count(reply).map(|idle| now.saturating_sub(idle));
    let names: Vec<_> = source.read(&[b"XINFO", b"GROUPS", key], |reply| {
        let name_of = |info| {
            let (name, last_id) = (bytes(field(info, "name")?)?, id(field(info, "last-delivered-id")?)?);
            push(
                &mut all,
                Record::Group(Group {
                    name,
                    last_id,
                    entries_read: field(info, "entries-read").and_then(count),
                }),
            );
            Some(name.to_vec())
        };
        items(reply)?.iter().map(name_of).collect()
    })?;
    for group in &names {
        source.read(&[b"XINFO", b"CONSUMERS", key, group], |reply| {
            items(reply)?.iter().try_for_each(|info| {
                let (name, seen_at) = (bytes(field(info, "name")?)?, ago(field(info, "idle")?)?);
                push(
                    &mut all,
                    Record::Consumer(Consumer {
                        group,
                        name,
                        seen_at,
                        active_at: field(info, "inactive").and_then(ago),
                    }),
                );
                Some(())
            })
        })?;
        let mut next = Some(StreamId::MIN);
        while let Some(first) = next.take() {
            source.read(
                &[
                    b"XPENDING",
                    key,
                    group,
                    first.to_string().as_bytes(),
                    b"+",
                    PAGE_MAX.to_string().as_bytes(),
                ],
                |reply| {
                    items(reply)?.iter().try_for_each(|row| {
                        let [name, consumer, idle, deliveries] = items(row)? else { return None };
                        let (id, consumer, delivered_at, deliveries) =
                            (id(name)?, bytes(consumer)?, ago(idle)?, count(deliveries)?);
                        push(
                            &mut all,
                            Record::Pending(Pending { group, id, consumer, delivered_at, deliveries }),
                        );
                        next = id.next();
                        Some(())
                    })
                },
            )?;
        }
    }
    Ok(all)
}

fn records<'e>(elements: &'e [Element<'e>]) -> impl Iterator<Item = Record<'e>> {
    elements.iter().filter_map(|element| Record::decode(element.name, element.value))
}

/// The number of entries among these elements.
pub(super) fn entries(elements: &[Element<'_>]) -> u64 {
    records(elements).filter(|record| matches!(record, Record::Entry(..))).count() as u64
}

/// Stages the commands that add these elements, which follow `offset` others. Without an entry among them they can be repeated.
pub(super) fn stage(connection: &mut Connection, key: &[u8], offset: u64, elements: &[Element<'_>]) {
    for (before, record) in (offset..).zip(records(elements)) {
        if before == 0 && !matches!(record, Record::Entry(..)) {
            connection.stage(&[b"XGROUP", b"CREATE", key, NO_GROUP, b"0", b"MKSTREAM"]);
            connection.stage(&[b"XGROUP", b"DESTROY", key, NO_GROUP]);
        }
        let mut stage = |head: &[&[u8]], rest: String| {
            connection
                .stage(&head.iter().copied().chain(rest.split(' ').map(str::as_bytes)).collect::<Vec<_>>());
        };
        match record {
            Record::Entry(id, fields) => {
                let id = id.to_string();
                let words = [b"XADD", key, id.as_bytes()]
                    .into_iter()
                    .chain(fields.flat_map(|(name, value)| [name, value]));
                connection.stage(&words.collect::<Vec<_>>());
            }
            // The header comes after the entries.
            Record::Header(Header { last_id, max_deleted_id, removed }) => {
                stage(
                    &[b"XSETID", key],
                    format!(
                        "{last_id} ENTRIESADDED {} MAXDELETEDID {max_deleted_id}",
                        removed.saturating_add(before)
                    ),
                );
            }
            Record::Group(Group { name, last_id, entries_read }) => {
                let read = entries_read.map_or(-1, u64::cast_signed);
                let position = format!("{last_id} ENTRIESREAD {read}");
                connection.stage(&[b"XGROUP", b"DESTROY", key, name]);
                let words = [&b"XGROUP"[..], b"CREATE", key, name]
                    .into_iter()
                    .chain(position.split(' ').map(str::as_bytes));
                connection.stage(&words.collect::<Vec<_>>());
            }
            Record::Consumer(Consumer { group, name, .. }) => {
                connection.stage(&[b"XGROUP", b"CREATECONSUMER", key, group, name])
            }
            Record::Pending(Pending { group, id, consumer, delivered_at, deliveries }) => {
                stage(
                    &[b"XCLAIM", key, group, consumer],
                    format!("0 {id} TIME {delivered_at} RETRYCOUNT {deliveries} FORCE JUSTID"),
                );
            }
        }
    }
}
