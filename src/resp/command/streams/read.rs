//! `XLEN`, `XRANGE`, `XREVRANGE`, `XREAD` and `XREADGROUP`.

use std::{ops::Range, time::Duration};

use super::{
    groups::{Counter, no_key_or_group, seen},
    id::{self, stream_of, write_entry, write_id},
    pending::DELIVERIES_MAX,
    room::Room,
};
use crate::{
    node::{
        DataType,
        stream::{Fields, Group, Pending, Record, Stream, StreamId},
    },
    resp::{
        client::Blocking,
        command::{
            keys::Keys,
            options::{Words, int, timeout_millis},
        },
        fail::{Block, Done, Fail},
        wire::{
            reply::{Proto, Reply},
            request::{Args, is},
        },
    },
};

/// One reply of `XREADGROUP` has at most this many entries of a stream, so that it does not hold up other clients.
const DELIVERED_MAX: usize = 100_000;

pub(super) fn xlen(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    reply.int(stream_of(keys.read(&args[1], DataType::Stream)?.view()).len() as i64);
    Ok(())
}

pub(super) fn range(
    keys: &mut Keys<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
    is_reversed: bool,
) -> Done {
    let (first, last) = if is_reversed { (3, 2) } else { (2, 3) };
    let (first, last) = (id::first(&args[first])?, id::last(&args[last])?);
    let (mut words, mut count) = (Words::new(args, 4), usize::MAX);
    while let Some(word) = words.next() {
        let word = words.next().filter(|_| is(word, "COUNT")).ok_or(Fail::SYNTAX)?;
        count = int(word)?.max(0) as usize;
    }
    let found = keys.read(&args[1], DataType::Stream)?;
    if found.exists() && count == 0 {
        reply.nil_array();
        return Ok(());
    }
    let stream = stream_of(found.view());
    let ranks = stream.ranks(first, last);
    let count = count.min(ranks.len());
    reply.array(count);
    match is_reversed {
        true => {
            stream.entries(ranks.end - count..ranks.end).rev().for_each(|entry| write_entry(entry, reply))
        }
        false => stream.entries(ranks.start..ranks.start + count).for_each(|entry| write_entry(entry, reply)),
    }
    Ok(())
}

/// The arguments of `XREAD` or `XREADGROUP` that are keys; none if they are malformed.
pub(super) fn keys_at(args: Args<'_>) -> Range<usize> {
    Request::parse(args, args[0].len() > "xread".len()).map_or(0..0, |request| request.keys)
}

#[derive(Debug, Default)]
struct Request<'a> {
    keys: Range<usize>,
    /// The option `COUNT`; 0 for no limit.
    count: usize,
    /// The timeout of `BLOCK`. `Some(None)` waits indefinitely.
    block: Option<Option<Duration>>,
    /// The group and the consumer.
    member: Option<(&'a [u8], &'a [u8])>,
    no_ack: bool,
    /// `CLAIM`: entries that have been pending for this many milliseconds come first.
    claims_after: Option<u64>,
}

impl<'a> Request<'a> {
    fn parse(args: Args<'a>, has_group: bool) -> Result<Request<'a>, Fail> {
        let only_group = |option| {
            Fail::Text(
                format!("ERR The {option} option is only supported by XREADGROUP. You called XREAD instead.")
                    .into(),
            )
        };
        let (mut request, mut at) = (Request::default(), 1);
        loop {
            match (args.get(at).ok_or(Fail::SYNTAX)?, args.get(at + 1), args.get(at + 2)) {
                (w, Some(_), _) if is(w, "STREAMS") => break,
                (w, Some(millis), _) if is(w, "BLOCK") => {
                    (request.block, at) = (Some(timeout_millis(millis)?), at + 2)
                }
                (w, Some(count), _) if is(w, "COUNT") => {
                    (request.count, at) = (int(count)?.max(0) as usize, at + 2)
                }
                (w, Some(_), Some(_)) if is(w, "GROUP") && !has_group => return Err(only_group("GROUP")),
                (w, Some(group), Some(name)) if is(w, "GROUP") => {
                    (request.member, at) = (Some((group, name)), at + 3)
                }
                (w, Some(_), _) if is(w, "CLAIM") && !has_group => return Err(only_group("CLAIM")),
                (w, Some(millis), _) if is(w, "CLAIM") => {
                    let millis = int(millis)
                        .map_err(|_| Fail::text("ERR min-idle-time is not an integer or out of range"))?;
                    let millis = millis
                        .try_into()
                        .map_err(|_| Fail::text("ERR min-idle-time must be a positive integer"))?;
                    (request.claims_after, at) = (Some(millis), at + 2);
                }
                (w, ..) if is(w, "NOACK") && !has_group => return Err(only_group("NOACK")),
                (w, ..) if is(w, "NOACK") => (request.no_ack, at) = (true, at + 1),
                _ => return Err(Fail::SYNTAX),
            }
        }
        let words = args.len() - at - 1;
        if words % 2 == 1 {
            let (name, sign) = if has_group { ("xreadgroup", '>') } else { ("xread", '$') };
            let what = format!(
                "ERR Unbalanced '{name}' list of streams: for each stream key an ID or '{sign}' must be specified."
            );
            return Err(Fail::Text(what.into()));
        }
        if has_group && request.member.is_none() {
            return Err(Fail::text("ERR Missing GROUP option for XREADGROUP"));
        }
        Ok(Request { keys: at + 1..at + 1 + words / 2, ..request })
    }

    /// The ranks of the entries after an id, as far as the count and the room allow.
    fn after(&self, stream: &Stream<'_>, id: StreamId, room: &mut Room) -> Range<usize> {
        let start = id.next().map_or(stream.len(), |first| stream.rank_of(first));
        start
            ..start
                + stream
                    .entries(start..start.saturating_add(self.count_max()))
                    .take_while(|(_, fields)| room.takes(Some(*fields)))
                    .count()
    }

    /// The pending entries that `CLAIM` takes, the oldest delivery first.
    fn claimed<'s>(
        &self,
        stream: &Stream<'s>,
        group: &[u8],
        now: u64,
        room: &mut Room,
    ) -> Vec<(Pending<'s>, Fields<'s>)> {
        let Some(idle_min) = self.claims_after else { return Vec::new() };
        let mut due: Vec<_> = stream
            .pending_from(group, StreamId::MIN)
            .filter(|pending| now.saturating_sub(pending.delivered_at) >= idle_min)
            .collect();
        due.sort_by_key(|pending| pending.delivered_at);
        let present = due.into_iter().filter_map(|pending| Some((pending, stream.entry(pending.id)?)));
        present.take(self.count_max()).take_while(|(_, fields)| room.takes(Some(*fields))).collect()
    }

    fn count_max(&self) -> usize {
        let max = if self.member.is_some() { DELIVERED_MAX } else { usize::MAX };
        if self.count == 0 { max } else { self.count.min(max) }
    }

    /// The id after which a key is read. [`StreamId::MAX`] stands for the position of the group.
    fn position(&self, keys: &mut Keys<'_, '_>, key: &[u8], word: &[u8]) -> Result<StreamId, Fail> {
        let found = keys.read(key, DataType::Stream)?;
        let stream = stream_of(found.view());
        match (self.member, word) {
            (Some((group, _)), _) if stream.group(group).is_none() => {
                Err(no_key_or_group(key, group, " in XREADGROUP with GROUP option"))
            }
            (Some(_), b">") => Ok(StreamId::MAX),
            (Some(_), [sign @ (b'$' | b'+')]) => {
                let sign = char::from(*sign);
                Err(Fail::Text(
                    format!(
                        "ERR The {sign} ID is meaningless in the context of XREADGROUP: you want to read the history of this \
                         consumer by specifying a proper ID, or use the > ID to get new messages. The {sign} ID would just \
                         return an empty result set."
                    )
                    .into(),
                ))
            }
            (None, b">") => Err(Fail::text(
                "ERR The > ID can be specified only when calling XREADGROUP using the GROUP <group> <consumer> option.",
            )),
            (None, b"+") if !stream.is_empty() => {
                Ok(stream.id_at(stream.len() - 1).and_then(StreamId::previous).unwrap_or_default())
            }
            (None, b"$" | b"+") => Ok(stream.header().last_id),
            _ => id::strict(word),
        }
    }
}

pub(super) fn xread(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>, has_group: bool) -> Done {
    let request = Request::parse(args, has_group)?;
    let names = args.range(request.keys.start, request.keys.end);
    let has_waited = keys.session.blocking != Blocking::No && !keys.is_shared();
    // `$` keeps the meaning that it had when the client began to wait.
    let mut after = if has_waited && !has_group { keys.session.waits_after.clone() } else { Vec::new() };
    if after.is_empty() {
        for (key, word) in names.iter().zip(args.from(request.keys.end).iter()) {
            after.push(request.position(keys, key, word)?);
        }
    }
    let (begin, mut served) = (reply.len(), 0usize);
    let room = &mut Room::new(keys, reply, request.member.filter(|_| !request.no_ack));
    for (key, id) in names.iter().zip(&after) {
        let before = reply.len();
        if reply.proto() == Proto::Two {
            reply.array(2);
        }
        reply.bulk(key);
        let has_any = match request.member {
            Some(member) => read_as(keys, &request, member, (key, *id), has_waited, room, reply)?,
            None => read(keys, &request, key, *id, room, reply),
        };
        served += usize::from(has_any);
        if !has_any {
            reply.truncate(before);
        }
    }
    if served > 0 {
        reply.prepend(begin, |reply| {
            if reply.proto() == Proto::Two { reply.array(served) } else { reply.map(served) }
        });
        return Ok(());
    }
    if let Some(timeout) = request.block {
        keys.block_afterwards(Block {
            keys: request.keys,
            data_type: DataType::Stream,
            timeout,
            after,
            group: request.member.map(|(group, _)| group.to_vec()),
            is_polled: request.claims_after.is_some(),
        });
    }
    reply.nil_array();
    Ok(())
}

/// Writes the entries after an id. Returns whether there are any. A key that got another type during a wait has none.
fn read(
    keys: &mut Keys<'_, '_>,
    request: &Request<'_>,
    key: &[u8],
    id: StreamId,
    room: &mut Room,
    reply: &mut Reply<'_>,
) -> bool {
    let Ok(found) = keys.read(key, DataType::Stream) else { return false };
    let stream = stream_of(found.view());
    let ranks = request.after(&stream, id, room);
    reply.array(ranks.len());
    stream.entries(ranks.clone()).for_each(|entry| write_entry(entry, reply));
    !ranks.is_empty()
}

/// Writes the entries for a consumer: new ones, or those that it has not acknowledged.
fn read_as(
    keys: &mut Keys<'_, '_>,
    request: &Request<'_>,
    (group, name): (&[u8], &[u8]),
    (key, id): (&[u8], StreamId),
    has_waited: bool,
    room: &mut Room,
    reply: &mut Reply<'_>,
) -> Result<bool, Fail> {
    let (now, mut editor) = (keys.now().0, keys.edit(key, DataType::Stream)?);
    let stream = stream_of(editor.view());
    let (mut consumer, is_new) = seen(&stream, group, name, now);
    let pending = |id, deliveries: u64| {
        let deliveries = deliveries.min(DELIVERIES_MAX);
        Record::Pending(Pending { group, id, consumer: name, delivered_at: now, deliveries })
    };
    let mut records = Vec::new();
    let has_any;
    if let Some(first) = id.next() {
        let owned = stream.pending_of(group, name, first).map(|pending| (pending, stream.entry(pending.id)));
        let owned: Vec<_> =
            owned.take(request.count_max()).take_while(|(_, fields)| room.takes(*fields)).collect();
        // An empty history would mean that nothing is pending, so the stream is left out instead.
        has_any = !owned.is_empty() || !room.is_full();
        reply.array(owned.len());
        for (Pending { id, deliveries, .. }, fields) in owned {
            if let Some(fields) = fields {
                write_entry((id, fields), reply);
                records.push(pending(id, deliveries.saturating_add(1)));
            } else {
                reply.array(2);
                write_id(id, reply);
                reply.nil_array();
            }
        }
    } else {
        let Group { last_id, entries_read, .. } = stream.group(group).expect("its position was read");
        let claimed = request.claimed(&stream, group, now, room);
        let (mut moved, mut ranks) =
            (Group { name: group, last_id, entries_read }, request.after(&stream, last_id, room));
        ranks.end = ranks.end.min(ranks.start + request.count_max() - claimed.len());
        has_any = claimed.len() + ranks.len() > 0;
        if has_any {
            let counter = Counter::of(&stream);
            reply.array(claimed.len() + ranks.len());
            for (Pending { id, delivered_at, deliveries, .. }, fields) in claimed {
                write_claimed((id, fields), [now.saturating_sub(delivered_at), deliveries], reply);
                records.push(pending(id, deliveries.saturating_add(1)));
            }
            for (id, fields) in stream.entries(ranks) {
                match request.claims_after {
                    Some(_) => write_claimed((id, fields), [0, 0], reply),
                    None => write_entry((id, fields), reply),
                }
                counter.advance(&mut moved, id);
                records.extend((!request.no_ack).then(|| pending(id, 1)));
            }
            records.push(Record::Group(moved));
            consumer.active_at = if request.no_ack { consumer.active_at } else { Some(now) };
        }
    }
    // A spurious wakeup of a consumer writes nothing.
    records.extend((has_any || !has_waited).then_some(Record::Consumer(consumer)));
    let is_created = is_new && !records.is_empty();
    records.into_iter().for_each(|record| editor.insert_record(record));
    if is_created {
        keys.event("xgroup-createconsumer", key);
    }
    Ok(has_any)
}

/// An entry, with its idle time and its deliveries so far.
fn write_claimed((id, fields): (StreamId, Fields<'_>), numbers: [u64; 2], reply: &mut Reply<'_>) {
    reply.array(4);
    write_id(id, reply);
    reply.array(2 * fields.count());
    fields.flat_map(<[_; 2]>::from).for_each(|word| reply.bulk(word));
    numbers.into_iter().for_each(|number| reply.int(number.cast_signed()));
}
