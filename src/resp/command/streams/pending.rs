//! `XACK`, `XNACK`, `XPENDING`, `XCLAIM` and `XAUTOCLAIM`.

use super::{
    groups::{acknowledge, no_key_or_group, seen},
    id::{self, stream_of, write_entry, write_id},
    room::Room,
};
use crate::{
    node::{
        DataType, Editor,
        stream::{Consumer, Group, Pending, Record, Stream, StreamId},
    },
    resp::{
        command::{
            keys::Keys,
            options::{Words, at_least, int},
        },
        fail::{Done, Fail, quoted},
        wire::{
            number,
            reply::Reply,
            request::{Args, is},
        },
    },
};

/// `XAUTOCLAIM` looks at this many pending entries for each one that it may claim.
const ATTEMPTS_EACH: usize = 10;

/// The highest delivery count, because replies have signed numbers. `XNACK FATAL` sets it.
pub(super) const DELIVERIES_MAX: u64 = i64::MAX as u64;

pub(super) fn xack(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    let mut editor = keys.edit(&args[1], DataType::Stream)?;
    let has_group = stream_of(editor.view()).group(&args[2]).is_some();
    let ids = args.from(3).iter().filter(|_| has_group).map(id::strict).collect::<Result<Vec<_>, _>>()?;
    reply.int(ids.into_iter().filter(|id| acknowledge(&mut editor, &args[2], *id)).count() as i64);
    Ok(())
}

/// A released entry has no consumer, and counts as delivered at time 0.
pub(super) fn xnack(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    let mut editor = keys.edit(&args[1], DataType::Stream)?;
    let group = group_of(&stream_of(editor.view()), args)?.name;
    let recount: fn(u64) -> u64 = match &args[3] {
        w if is(w, "SILENT") => |deliveries| deliveries.saturating_sub(1),
        w if is(w, "FAIL") => |deliveries| deliveries,
        w if is(w, "FATAL") => |_| DELIVERIES_MAX,
        _ => return Err(Fail::text("ERR mode must be SILENT, FAIL, or FATAL")),
    };
    let (mut words, mut ids, mut retries, mut is_forced) = (Words::new(args, 4), None, None, false);
    while let Some(word) = words.next() {
        match word {
            w if is(w, "FORCE") => is_forced = true,
            w if is(w, "RETRYCOUNT") => {
                retries = Some(
                    u64::try_from(int(words.value()?)?)
                        .map_err(|_| Fail::text("ERR Invalid RETRYCOUNT value, must be >= 0"))?,
                );
            }
            w if is(w, "IDS") => {
                let count = at_least(1, words.value()?, Fail::text("ERR numids must be a positive integer"))?;
                ids = Some(
                    (0..count)
                        .map(|_| words.next())
                        .collect::<Option<Vec<_>>>()
                        .ok_or(Fail::text("ERR number of IDs doesn't match numids"))?,
                );
            }
            w => return Err(Fail::error(format_args!("Unrecognized XNACK option '{}'", quoted(w)))),
        }
    }
    let (ids, mut count) = (ids.ok_or(Fail::text("ERR syntax error, expected IDS keyword"))?, 0);
    for id in ids.into_iter().map(id::strict).collect::<Result<Vec<_>, _>>()? {
        let stream = stream_of(editor.view());
        let forced = || stream.entry(id).filter(|_| is_forced).map(|_| 0);
        if let Some(before) = stream.pending(group, id).map(|pending| pending.deliveries).or_else(forced) {
            let deliveries = retries.unwrap_or(recount(before));
            editor.insert_record(Record::Pending(Pending {
                group,
                id,
                consumer: &[],
                delivered_at: 0,
                deliveries,
            }));
            count += 1;
        }
    }
    reply.int(count);
    Ok(())
}

fn group_of<'a>(stream: &Stream<'_>, args: Args<'a>) -> Result<Group<'a>, Fail> {
    let name = args.get(2).expect("the arity was checked");
    let Group { last_id, entries_read, .. } =
        stream.group(name).ok_or_else(|| no_key_or_group(&args[1], name, ""))?;
    Ok(Group { name, last_id, entries_read })
}

pub(super) fn xpending(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    if args.len() == 3 {
        let found = keys.read(&args[1], DataType::Stream)?;
        let stream = stream_of(found.view());
        summary(&stream, group_of(&stream, args)?.name, reply);
        return Ok(());
    }
    if !(6..=9).contains(&args.len()) {
        return Err(Fail::SYNTAX);
    }
    let (idle_min, at) = if is(&args[3], "IDLE") { (int(&args[4])?.max(0) as u64, 5) } else { (0, 3) };
    let count = int(args.get(at + 2).ok_or(Fail::SYNTAX)?)?.max(0) as usize;
    let (first, last, consumer) = (id::first(&args[at])?, id::last(&args[at + 1])?, args.get(at + 3));
    let (found, now) = (keys.read(&args[1], DataType::Stream)?, keys.now().0);
    let stream = stream_of(found.view());
    let idle = |pending: &Pending<'_>| now.saturating_sub(pending.delivered_at);
    let group = group_of(&stream, args)?.name;
    let listed = consumer.map_or_else(
        || Box::new(stream.pending_from(group, first)) as _,
        |name| stream.pending_of(group, name, first),
    );
    let listed = listed.take_while(|pending| pending.id <= last).filter(|pending| idle(pending) >= idle_min);
    let (begin, mut len) = (reply.len(), 0);
    for pending in listed.take(count) {
        if reply.is_full() {
            break;
        }
        reply.array(4);
        write_id(pending.id, reply);
        reply.bulk(pending.consumer);
        reply.int(if pending.consumer.is_empty() && pending.delivered_at == 0 {
            -1
        } else {
            idle(&pending) as i64
        });
        reply.int(pending.deliveries as i64);
        len += 1;
    }
    reply.prepend(begin, |reply| reply.array(len));
    Ok(())
}

fn summary(stream: &Stream<'_>, group: &[u8], reply: &mut Reply<'_>) {
    let all = || stream.pending_from(group, StreamId::MIN);
    reply.array(4);
    reply.int(stream.pending_ranks(group).len() as i64);
    let Some((first, last)) = all().next().zip(all().next_back()) else {
        reply.nil();
        reply.nil();
        return reply.nil_array();
    };
    write_id(first.id, reply);
    write_id(last.id, reply);
    let mut counts = stream.pending_counts(group);
    counts.retain(|name, _| !name.is_empty() || stream.consumer(group, name).is_some());
    reply.array(counts.len());
    for (name, count) in counts {
        reply.array(2);
        reply.bulk(name);
        reply.bulk(count.to_string().as_bytes());
    }
}

/// A consumer's claim: its options, and its results so far.
struct Claim<'a> {
    consumer: Consumer<'a>,
    is_new: bool,
    idle_min: u64,
    delivered_at: u64,
    /// The delivery count to set (`RETRYCOUNT`).
    deliveries: Option<u64>,
    is_forced: bool,
    only_ids: bool,
    claimed: usize,
    /// Pending entries that the stream no longer has.
    gone: Vec<StreamId>,
}

impl<'a> Claim<'a> {
    fn new(stream: &Stream<'_>, args: Args<'a>, idle_min: u64, now: u64) -> Result<Claim<'a>, Fail> {
        let name = args.get(3).expect("the arity was checked");
        let (consumer, is_new) = seen(stream, group_of(stream, args)?.name, name, now);
        let (deliveries, is_forced, only_ids, claimed, gone) = Default::default();
        Ok(Claim {
            consumer,
            is_new,
            idle_min,
            delivered_at: now,
            deliveries,
            is_forced,
            only_ids,
            claimed,
            gone,
        })
    }

    /// Claims an entry if the options allow it, and writes it to the reply.
    fn take(&mut self, editor: &mut Editor<'_>, id: StreamId, reply: &mut Reply<'_>) {
        let Consumer { group, name, seen_at: now, .. } = self.consumer;
        let stream = stream_of(editor.view());
        let Some(fields) = stream.entry(id) else {
            return self.gone.extend(acknowledge(editor, group, id).then_some(id));
        };
        let before = match stream.pending(group, id) {
            Some(pending) if now.saturating_sub(pending.delivered_at) >= self.idle_min => pending.deliveries,
            None if self.is_forced => 1,
            _ => return,
        };
        if self.only_ids {
            write_id(id, reply)
        } else {
            write_entry((id, fields), reply)
        }
        let deliveries =
            self.deliveries.unwrap_or(before.saturating_add((!self.only_ids).into()).min(DELIVERIES_MAX));
        editor.insert_record(Record::Pending(Pending {
            group,
            id,
            consumer: name,
            delivered_at: self.delivered_at,
            deliveries,
        }));
        (self.consumer.active_at, self.claimed) = (Some(now), self.claimed + 1);
    }

    fn finish(&self, keys: &mut Keys<'_, '_>, key: &[u8]) -> Done {
        keys.edit(key, DataType::Stream)?.insert_record(Record::Consumer(self.consumer));
        if self.is_new {
            keys.event("xgroup-createconsumer", key);
        }
        Ok(())
    }
}

fn integer(word: &[u8], what: &str, command: &str) -> Result<i64, Fail> {
    number::integer(word)
        .ok_or_else(|| Fail::Text(format!("ERR Invalid {what} argument for {command}").into()))
}

pub(super) fn xclaim(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    let (now, mut editor) = (keys.now().0, keys.edit(&args[1], DataType::Stream)?);
    let stream = stream_of(editor.view());
    let (group, mut claim) = (group_of(&stream, args)?, Claim::new(&stream, args, 0, now)?);
    claim.idle_min = integer(&args[4], "min-idle-time", "XCLAIM")?.max(0) as u64;
    let ids: Vec<_> = args.from(5).iter().map_while(|word| id::strict(word).ok()).collect();
    let (mut words, mut last_id) = (Words::new(args, 5 + ids.len()), StreamId::MIN);
    let past = |at: i64| u64::try_from(at).map_or(now, |at| at.min(now));
    while let Some(word) = words.next() {
        let unknown = || {
            Fail::Text(
                format!("ERR Unrecognized XCLAIM option '{:.128}'", word.escape_ascii().to_string()).into(),
            )
        };
        let mut number =
            |name: &str| integer(words.next().ok_or_else(unknown)?, &format!("{name} option"), "XCLAIM");
        match word {
            w if is(w, "FORCE") => claim.is_forced = true,
            w if is(w, "JUSTID") => claim.only_ids = true,
            w if is(w, "IDLE") => {
                claim.delivered_at = past(now.cast_signed().saturating_sub(number("IDLE")?))
            }
            w if is(w, "TIME") => claim.delivered_at = past(number("TIME")?),
            w if is(w, "RETRYCOUNT") => claim.deliveries = number("RETRYCOUNT")?.try_into().ok(),
            w if is(w, "LASTID") => last_id = id::strict(words.next().ok_or_else(unknown)?)?,
            _ => return Err(unknown()),
        }
    }
    if last_id > group.last_id {
        editor.insert_record(Record::Group(Group { last_id, ..group }));
    }
    let begin = reply.len();
    ids.into_iter().for_each(|id| claim.take(&mut editor, id, reply));
    reply.prepend(begin, |reply| reply.array(claim.claimed));
    claim.finish(keys, &args[1])
}

pub(super) fn xautoclaim(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    let idle_min = integer(&args[4], "min-idle-time", "XAUTOCLAIM")?.max(0) as u64;
    let (first, mut count, mut only_ids, mut words) = (id::first(&args[5])?, 100, false, Words::new(args, 6));
    while let Some(word) = words.next() {
        if is(word, "JUSTID") {
            only_ids = true;
            continue;
        }
        let wanted = number::integer(words.next().filter(|_| is(word, "COUNT")).ok_or(Fail::SYNTAX)?);
        count = wanted
            .filter(|count| (1..=i64::MAX / 16).contains(count))
            .ok_or(Fail::text("ERR COUNT must be > 0"))? as usize;
    }
    let mut room = Room::new(keys, reply, Some((&args[2], &args[3])));
    let (now, mut editor) = (keys.now().0, keys.edit(&args[1], DataType::Stream)?);
    let stream = stream_of(editor.view());
    let mut claim = Claim { only_ids, ..Claim::new(&stream, args, idle_min, now)? };
    let attempts = count * ATTEMPTS_EACH;
    let ids: Vec<_> =
        stream.pending_from(&args[2], first).take(attempts + 1).map(|pending| pending.id).collect();
    let (begin, mut tried) = (reply.len(), 0);
    while tried < attempts.min(ids.len())
        && claim.claimed + claim.gone.len() < count
        && room.takes(stream_of(editor.view()).entry(ids[tried]).filter(|_| !only_ids))
    {
        claim.take(&mut editor, ids[tried], reply);
        tried += 1;
    }
    reply.prepend(begin, |reply| {
        reply.array(3);
        write_id(ids.get(tried).copied().unwrap_or_default(), reply);
        reply.array(claim.claimed);
    });
    reply.array(claim.gone.len());
    claim.gone.iter().for_each(|id| write_id(*id, reply));
    claim.finish(keys, &args[1])
}
