//! `MEMORY` and `OBJECT`: how entries are stored.

use crate::{
    node::{self, Codec, DataType, Entry, Eviction},
    resp::{
        command::{keys::Keys, subcommand::other_subcommand},
        fail::{Done, Fail},
        shared::Shared,
        wire::{
            number,
            reply::Reply,
            request::{Args, is},
        },
    },
    system,
};

pub(crate) fn memory(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    match (&args[1], args.len()) {
        (w, 3..) if is(w, "USAGE") => {
            check_samples(args)?;
            match keys.tx.about(keys.key(&args[2])) {
                Some(about) => reply.int(about.bytes as i64),
                None => reply.nil(),
            }
        }
        (w, 2) if is(w, "DOCTOR") => {
            reply.verbatim("See /v1/stats: it accounts for all memory of the process.")
        }
        (w, 2) if is(w, "PURGE") => {
            node::trim_allocator();
            reply.ok();
        }
        (w, 2) if is(w, "STATS") => stats(keys.shared, reply),
        _ => return other_subcommand("MEMORY", args, reply),
    }
    Ok(())
}

/// The fields of redis-server that have a counterpart here.
fn stats(shared: &Shared, reply: &mut Reply<'_>) {
    let (stats, unread, scripts) = (
        shared.node.storage().stats(),
        shared.node.traffic().unread.bytes() as u64,
        shared.scripts.size().1 as u64,
    );
    let dataset = stats.bytes.saturating_sub(stats.tombstone_bytes);
    let overhead = stats.tombstone_bytes + stats.log_buffer_bytes + unread + scripts;
    let fields = [
        ("total.allocated", dataset + overhead),
        ("clients.normal", unread),
        ("aof.buffer", stats.log_buffer_bytes),
        ("lua.caches", scripts),
        ("overhead.total", overhead),
        ("keys.count", stats.items),
        ("keys.bytes-per-key", dataset.checked_div(stats.items).unwrap_or(0)),
        ("dataset.bytes", dataset),
        ("allocator.resident", system::resident().map_or(0, |resident| resident.total)),
    ];
    reply.map(fields.len());
    for (name, bytes) in fields {
        reply.bulk(name.as_bytes());
        reply.int(bytes as i64);
    }
}

/// Only checks the option, because the memory of a key is known and not estimated from samples.
fn check_samples(args: Args<'_>) -> Done {
    match (args.get(3), args.get(4), args.len()) {
        (None, ..) => Ok(()),
        (Some(word), Some(count), 5) if is(word, "SAMPLES") => {
            number::integer(count).filter(|count| *count >= 0).map(|_| ()).ok_or(Fail::NOT_AN_INTEGER)
        }
        _ => Err(Fail::SYNTAX),
    }
}

pub(crate) fn object(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    let word = &args[1];
    if args.len() == 3 && is(word, "MEDIATYPE") {
        let string = keys.entry(&args[2]).filter(|entry| entry.data_type().is_none());
        reply.bulk_or_nil(string.as_ref().and_then(Entry::content_type).map(str::as_bytes));
        return Ok(());
    }
    if args.len() != 3 || !["ENCODING", "REFCOUNT", "FREQ", "IDLETIME"].iter().any(|name| is(word, name)) {
        return other_subcommand("OBJECT", args, reply);
    }
    let Some(about) = keys.tx.about(keys.key(&args[2])) else {
        reply.nil();
        return Ok(());
    };
    let counts_uses = matches!(keys.shared.node.storage().eviction(), Eviction::S3Fifo | Eviction::Lfu);
    match word {
        w if is(w, "REFCOUNT") => reply.int(1),
        w if is(w, "ENCODING") => {
            let entry = keys.peek(&args[2]);
            reply.bulk_or_nil(entry.as_ref().map(|entry| encoding(entry).as_bytes()));
        }
        // With S3-FIFO and LFU, the low six bits of the hint count accesses.
        w if is(w, "FREQ") && counts_uses => reply.int((about.hint & 63).into()),
        w if is(w, "FREQ") => {
            return Err(Fail::text(
                "ERR An LFU maxmemory policy is not selected, access frequency not tracked. Please note that when switching between policies at runtime LRU and LFU data will take some time to adjust.",
            ));
        }
        _ if counts_uses => {
            return Err(Fail::text(
                "ERR An LFU maxmemory policy is selected, idle time not tracked: s3fifo and lfu count uses, see OBJECT FREQ",
            ));
        }
        _ => reply.int(keys.tx.idle_time(keys.key(&args[2])).unwrap_or_default().as_secs().cast_signed()),
    }
    Ok(())
}

/// How a value is stored: the form of a collection, or the compression of a string.
fn encoding(entry: &Entry) -> &'static str {
    if entry.cold_len().is_some() {
        return "packed";
    }
    if let Some(collection) = entry.collection(Default::default()) {
        return match collection.data_type() {
            DataType::Stream => "stream",
            _ if collection.is_small() => "packed",
            _ => "btree",
        };
    }
    entry.codec().map_or("raw", Codec::as_str)
}
