//! `XGROUP`, the presence of consumers, and how many entries a group has read.

use super::id::{self, stream_of};
use crate::{
    node::{
        DataType, Editor,
        stream::{Consumer, Group, Header, Pending, Record, Stream, StreamId},
    },
    resp::{
        command::{
            keys::Keys,
            options::{Words, int},
            subcommand::{other_subcommand, wrong_syntax},
        },
        fail::{Done, Fail},
        wire::{
            reply::Reply,
            request::{Args, is},
        },
    },
};

const NEEDS_KEY: &str = "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use the MKSTREAM \
                         option to create an empty stream automatically.";

/// Formats a name for an error message.
fn format_name(name: &[u8]) -> String {
    String::from_utf8_lossy(&name[..name.len().min(1024)]).into_owned()
}

/// The error for a stream without this group.
pub(super) fn no_group(key: &[u8], group: &[u8]) -> Fail {
    Fail::Text(
        format!(
            "NOGROUP No such consumer group '{}' for key name '{}'",
            format_name(group),
            format_name(key)
        )
        .into(),
    )
}

/// The error for an absent key or group, where the command does not distinguish them.
pub(super) fn no_key_or_group(key: &[u8], group: &[u8], more: &str) -> Fail {
    Fail::Text(
        format!(
            "NOGROUP No such key '{}' or consumer group '{}'{more}",
            format_name(key),
            format_name(group)
        )
        .into(),
    )
}

/// Counts the entries up to an id without reading them. Deleted entries can make that impossible.
#[derive(Clone, Copy, Debug)]
pub(super) struct Counter {
    header: Header,
    first: Option<StreamId>,
    added: u64,
}

impl Counter {
    pub(super) fn of(stream: &Stream<'_>) -> Counter {
        Counter { header: stream.header(), first: stream.id_at(0), added: stream.added() }
    }

    /// Whether an entry from this id on was deleted, while an older one is left.
    fn has_gap_from(&self, id: StreamId) -> bool {
        self.first.is_some_and(|first| first.max(id) <= self.header.max_deleted_id)
    }

    /// The number of entries that were ever added up to this id.
    fn up_to(&self, id: StreamId) -> Option<u64> {
        match self.first {
            _ if self.added == 0 || id == self.header.last_id => Some(self.added),
            None if id < self.header.last_id => Some(self.added),
            Some(first) if id <= first && !self.has_gap_from(first) => {
                Some(self.header.removed + u64::from(id == first))
            }
            _ => None,
        }
    }

    /// The count of a group, if it is still exact: no entry that it has not read was trimmed or deleted.
    fn exact(&self, group: &Group<'_>, from: StreamId) -> Option<u64> {
        group
            .entries_read
            .filter(|_| self.first.is_some_and(|first| group.last_id >= first) && !self.has_gap_from(from))
    }

    /// Moves a group over its next entry.
    pub(super) fn advance(&self, group: &mut Group<'_>, id: StreamId) {
        group.entries_read =
            self.exact(group, group.last_id).map(|read| read.saturating_add(1)).or_else(|| self.up_to(id));
        group.last_id = id;
    }

    /// The number of entries that a group has not read.
    pub(super) fn lag(&self, group: &Group<'_>) -> Option<i64> {
        let read = match self.first {
            None => Some(self.added),
            Some(_) => self.exact(group, group.last_id).or_else(|| self.up_to(group.last_id)),
        };
        read.map(|read| self.added.wrapping_sub(read).cast_signed())
    }
}

/// Returns the consumer, marked as seen now, and whether it is new.
pub(super) fn seen<'a>(
    stream: &Stream<'_>,
    group: &'a [u8],
    name: &'a [u8],
    now: u64,
) -> (Consumer<'a>, bool) {
    let known = stream.consumer(group, name);
    (
        Consumer { group, name, seen_at: now, active_at: known.and_then(|known| known.active_at) },
        known.is_none(),
    )
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Action {
    Create,
    SetId,
    Destroy,
    CreateConsumer,
    DeleteConsumer,
}

/// Parses the subcommand. Returns `None` if it is unknown, or has the wrong number of arguments.
fn action(args: Args<'_>) -> Option<Action> {
    match (&args[1], args.len()) {
        (w, 5..) if is(w, "CREATE") => Some(Action::Create),
        (w, 5..) if is(w, "SETID") => Some(Action::SetId),
        (w, 4) if is(w, "DESTROY") => Some(Action::Destroy),
        (w, 5) if is(w, "CREATECONSUMER") => Some(Action::CreateConsumer),
        (w, 5) if is(w, "DELCONSUMER") => Some(Action::DeleteConsumer),
        _ => None,
    }
}

pub(super) fn takes(args: Args<'_>) -> bool {
    action(args).is_some()
}

pub(super) fn xgroup(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    let Some(action) = action(args) else { return other_subcommand("XGROUP", args, reply) };
    let (creates_key, entries_read) = options(args, action)?;
    let (key, name, now) = (&args[2], &args[3], keys.now().0);
    let mut editor = keys.edit(key, DataType::Stream)?;
    if !editor.exists() && !creates_key {
        return Err(Fail::text(NEEDS_KEY));
    }
    let stream = stream_of(editor.view());
    let (has_group, header) = (stream.group(name).is_some(), stream.header());
    let group = |parse: fn(&[u8]) -> Result<StreamId, Fail>| {
        let last_id = if &args[4] == b"$" { header.last_id } else { parse(&args[4])? };
        Ok::<_, Fail>(Record::Group(Group { name, last_id, entries_read }))
    };
    let event = match action {
        Action::Create => {
            let group = group(id::strict)?;
            if has_group {
                return Err(Fail::text("BUSYGROUP Consumer Group name already exists"));
            }
            // The header keeps the key alive when the group is destroyed.
            editor.insert_record(Record::Header(header));
            editor.insert_record(group);
            reply.ok();
            Some("xgroup-create")
        }
        Action::Destroy => {
            reply.int(has_group.into());
            has_group.then(|| destroy(&mut editor, name, header)).map(|()| "xgroup-destroy")
        }
        _ if !has_group => return Err(no_group(key, name)),
        Action::SetId => {
            editor.insert_record(group(|word| id::loose(word, 0))?);
            reply.ok();
            Some("xgroup-setid")
        }
        Action::CreateConsumer => {
            let (consumer, is_new) = seen(&stream, name, &args[4], now);
            reply.int(is_new.into());
            is_new.then(|| editor.insert_record(Record::Consumer(consumer))).map(|()| "xgroup-createconsumer")
        }
        Action::DeleteConsumer => {
            let (consumer, _) = seen(&stream, name, &args[4], now);
            let owned = stream.pending_of(name, consumer.name, StreamId::MIN);
            let ids: Vec<_> = owned.map(|pending| pending.id).collect();
            reply.int(ids.len() as i64);
            ids.into_iter().for_each(|id| _ = acknowledge(&mut editor, name, id));
            editor.remove_record(Record::Consumer(consumer)).then_some("xgroup-delconsumer")
        }
    };
    event.into_iter().for_each(|event| keys.event(event, key));
    Ok(())
}

/// Parses the options `MKSTREAM` and `ENTRIESREAD`.
fn options(args: Args<'_>, action: Action) -> Result<(bool, Option<u64>), Fail> {
    let (mut words, mut creates_key, mut entries_read) = (Words::new(args, 5), false, None);
    while let Some(word) = words.next() {
        if action == Action::Create && is(word, "MKSTREAM") {
            creates_key = true;
            continue;
        }
        let count =
            words.next().filter(|_| is(word, "ENTRIESREAD")).ok_or_else(|| wrong_syntax("XGROUP", args))?;
        entries_read = match int(count)? {
            ..-1 => return Err(Fail::text("ERR value for ENTRIESREAD must be positive or -1")),
            count => u64::try_from(count).ok(),
        };
    }
    Ok((creates_key, entries_read))
}

fn destroy(editor: &mut Editor<'_>, name: &[u8], header: Header) {
    editor.insert_record(Record::Header(header));
    let stream = stream_of(editor.view());
    // Removes the higher ranks first, so that the lower ones stay valid.
    [stream.pending_ranks(name), stream.consumer_ranks(name)]
        .into_iter()
        .for_each(|ranks| editor.remove_range(ranks));
    editor.remove_record(Record::Group(Group { name, last_id: StreamId::MIN, entries_read: None }));
}

/// Removes a pending entry. Returns whether there was one.
pub(super) fn acknowledge(editor: &mut Editor<'_>, group: &[u8], id: StreamId) -> bool {
    editor.remove_record(Record::Pending(Pending {
        group,
        id,
        consumer: &[],
        delivered_at: 0,
        deliveries: 0,
    }))
}
