//! `XINFO`.

use super::{
    groups::{Counter, no_group},
    id::{stream_of, write_entry, write_id},
};
use crate::{
    node::{
        DataType,
        stream::{Consumer, Group, Pending, Stream, StreamId},
    },
    resp::{
        command::{
            keys::Keys,
            options::int,
            subcommand::{other_subcommand, wrong_syntax},
        },
        fail::{Done, Fail},
        wire::{
            reply::Reply,
            request::{Args, is},
        },
    },
};

/// The default `COUNT` of `FULL`.
const FULL_COUNT: usize = 10;

/// Whether the subcommand is known, and has the right number of arguments.
pub(super) fn takes(args: Args<'_>) -> bool {
    let (word, len) = (&args[1], args.len());
    is(word, "STREAM") && len >= 3 || is(word, "GROUPS") && len == 3 || is(word, "CONSUMERS") && len == 4
}

pub(super) fn xinfo(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    let word = &args[1];
    if !takes(args) {
        return other_subcommand("XINFO", args, reply);
    }
    let found = Some(keys.read(&args[2], DataType::Stream)?)
        .filter(|found| found.exists())
        .ok_or(Fail::NO_SUCH_KEY)?;
    let stream = &stream_of(found.view());
    match args.len() {
        _ if is(word, "GROUPS") => groups(stream, reply),
        _ if is(word, "CONSUMERS") => {
            let group = stream.group(&args[3]).ok_or_else(|| no_group(&args[2], &args[3]))?;
            consumers(stream, group.name, keys.now().0, reply);
        }
        3 => brief(stream, reply),
        4 if is(&args[3], "FULL") => full(stream, FULL_COUNT, reply),
        6 if is(&args[3], "FULL") && is(&args[4], "COUNT") => {
            let count = usize::try_from(int(&args[5])?).unwrap_or(FULL_COUNT);
            full(stream, if count == 0 { usize::MAX } else { count }, reply);
        }
        _ => return Err(wrong_syntax("XINFO", args)),
    }
    Ok(())
}

fn number(name: &str, number: impl TryInto<i64>, reply: &mut Reply<'_>) {
    reply.bulk(name.as_bytes());
    reply.int(number.try_into().unwrap_or(i64::MAX));
}

fn id(name: &str, id: StreamId, reply: &mut Reply<'_>) {
    reply.bulk(name.as_bytes());
    write_id(id, reply);
}

fn name(name: &[u8], reply: &mut Reply<'_>) {
    reply.bulk(b"name");
    reply.bulk(name);
}

/// Begins the description of a stream, which has `more` further fields.
fn head(stream: &Stream<'_>, more: usize, reply: &mut Reply<'_>) {
    let header = stream.header();
    reply.map(7 + more);
    number("length", stream.len(), reply);
    // There is no radix tree here, but clients fail without these fields.
    number("radix-tree-keys", 0, reply);
    number("radix-tree-nodes", 0, reply);
    id("last-generated-id", header.last_id, reply);
    id("max-deleted-entry-id", header.max_deleted_id, reply);
    number("entries-added", stream.added(), reply);
    id("recorded-first-entry-id", stream.id_at(0).unwrap_or_default(), reply);
}

fn brief(stream: &Stream<'_>, reply: &mut Reply<'_>) {
    head(stream, 3, reply);
    number("groups", stream.groups().count(), reply);
    for (name, rank) in [("first-entry", 0), ("last-entry", stream.len().saturating_sub(1))] {
        reply.bulk(name.as_bytes());
        match stream.entries(rank..usize::MAX).next() {
            Some(entry) => write_entry(entry, reply),
            None => reply.nil(),
        }
    }
}

fn sorted_groups<'a>(stream: &Stream<'a>) -> Vec<Group<'a>> {
    let mut groups: Vec<_> = stream.groups().collect();
    groups.sort_unstable_by_key(|group| group.name);
    groups
}

fn sorted_consumers<'a>(stream: &Stream<'a>, group: &[u8]) -> Vec<Consumer<'a>> {
    let mut consumers: Vec<_> = stream.consumers(group).collect();
    consumers.sort_unstable_by_key(|consumer| consumer.name);
    consumers
}

fn position(stream: &Stream<'_>, group: &Group<'_>, reply: &mut Reply<'_>) {
    id("last-delivered-id", group.last_id, reply);
    for (name, count) in
        [("entries-read", group.entries_read.map(u64::cast_signed)), ("lag", Counter::of(stream).lag(group))]
    {
        reply.bulk(name.as_bytes());
        match count {
            Some(count) => reply.int(count),
            None => reply.nil(),
        }
    }
}

fn groups(stream: &Stream<'_>, reply: &mut Reply<'_>) {
    let groups = sorted_groups(stream);
    reply.array(groups.len());
    for group in groups {
        reply.map(6);
        name(group.name, reply);
        number("consumers", stream.consumer_ranks(group.name).len(), reply);
        number("pending", stream.pending_ranks(group.name).len(), reply);
        position(stream, &group, reply);
    }
}

fn consumers(stream: &Stream<'_>, group: &[u8], now: u64, reply: &mut Reply<'_>) {
    let (consumers, counts) = (sorted_consumers(stream, group), stream.pending_counts(group));
    reply.array(consumers.len());
    for consumer in consumers {
        reply.map(4);
        name(consumer.name, reply);
        number("pending", counts.get(consumer.name).copied().unwrap_or(0), reply);
        number("idle", now.saturating_sub(consumer.seen_at), reply);
        number("inactive", consumer.active_at.map_or(-1, |at| now.saturating_sub(at).cast_signed()), reply);
    }
}

/// Writes the reply of `XINFO STREAM FULL`. `count` limits each list of entries.
fn full(stream: &Stream<'_>, count: usize, reply: &mut Reply<'_>) {
    head(stream, 2, reply);
    reply.bulk(b"entries");
    reply.array(stream.len().min(count));
    stream.entries(0..count).for_each(|entry| write_entry(entry, reply));
    let groups = sorted_groups(stream);
    reply.bulk(b"groups");
    reply.array(groups.len());
    for group in groups {
        let (all, len) =
            (|| stream.pending_from(group.name, StreamId::MIN), stream.pending_ranks(group.name).len());
        reply.map(7);
        name(group.name, reply);
        position(stream, &group, reply);
        pending(len, count, all(), true, reply);
        if reply.is_full() {
            return;
        }
        let counts = stream.pending_counts(group.name);
        let consumers = sorted_consumers(stream, group.name);
        reply.bulk(b"consumers");
        reply.array(consumers.len());
        for consumer in consumers {
            reply.map(5);
            name(consumer.name, reply);
            number("seen-time", consumer.seen_at, reply);
            number("active-time", consumer.active_at.map_or(-1, u64::cast_signed), reply);
            let len = counts.get(consumer.name).copied().unwrap_or(0);
            pending(len, count, stream.pending_of(group.name, consumer.name, StreamId::MIN), false, reply);
        }
    }
}

/// The number of pending entries, and the first `count` of them.
fn pending<'a>(
    len: usize,
    count: usize,
    all: impl Iterator<Item = Pending<'a>>,
    has_names: bool,
    reply: &mut Reply<'_>,
) {
    number("pel-count", len, reply);
    reply.bulk(b"pending");
    reply.array(len.min(count));
    for pending in all.take(count) {
        if reply.is_full() {
            return;
        }
        reply.array(3 + usize::from(has_names));
        write_id(pending.id, reply);
        if has_names {
            reply.bulk(pending.consumer);
        }
        reply.int(pending.delivered_at.cast_signed());
        reply.int(pending.deliveries.cast_signed());
    }
}
