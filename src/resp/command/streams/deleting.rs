//! `XDEL`, `XDELEX` and `XACKDEL`, and what a deletion means for consumer groups.

use super::{
    groups::acknowledge,
    id::{self, stream_of},
};
use crate::{
    node::{
        DataType, Editor,
        stream::{Header, Record, Stream, StreamId},
    },
    resp::{
        command::{keys::Keys, options::at_least},
        fail::{Done, Fail},
        wire::{
            reply::Reply,
            request::{Args, is},
        },
    },
};

// The replies for an id.
const ABSENT: i64 = -1;
const DELETED: i64 = 1;
const STILL_NEEDED: i64 = 2;

/// What happens if a group still needs an entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum References {
    /// The entry is deleted, but stays pending in the group.
    #[default]
    Keep,
    /// The entry is deleted, and acknowledged in every group.
    Delete,
    /// The entry is not deleted.
    Respect,
}

impl References {
    pub(super) fn of(word: &[u8]) -> Option<References> {
        let names =
            [("KEEPREF", References::Keep), ("DELREF", References::Delete), ("ACKED", References::Respect)];
        names.into_iter().find_map(|(name, references)| is(word, name).then_some(references))
    }
}

/// Removes the entries with these ranks, and writes the header that counts them.
pub(super) fn remove(editor: &mut Editor<'_>, ranks: std::ops::Range<usize>, header: Header) {
    // A stream from a file may have no header yet. Without any record its key would be deleted.
    if ranks.len() == editor.view().len() {
        editor.insert_record(Record::Header(header));
    }
    editor.remove_range(ranks);
    editor.insert_record(Record::Header(header));
}

pub(super) fn without(header: Header, count: usize) -> Header {
    Header { removed: header.removed.saturating_add(count as u64), ..header }
}

/// Whether a group has yet to read or to acknowledge this id.
pub(super) fn is_needed(stream: &Stream<'_>, id: StreamId) -> bool {
    stream.groups().any(|group| id > group.last_id || stream.pending(group.name, id).is_some())
}

pub(super) fn acknowledge_everywhere(editor: &mut Editor<'_>, id: StreamId) {
    let groups: Vec<_> = stream_of(editor.view()).groups().map(|group| group.name.to_vec()).collect();
    groups.iter().for_each(|group| _ = acknowledge(editor, group, id));
}

fn delete(editor: &mut Editor<'_>, id: StreamId, references: References) -> i64 {
    match references {
        References::Respect if is_needed(&stream_of(editor.view()), id) => return STILL_NEEDED,
        References::Delete => acknowledge_everywhere(editor, id),
        _ => {}
    }
    let stream = stream_of(editor.view());
    let ranks = stream.ranks(id, id);
    if ranks.is_empty() {
        return ABSENT;
    }
    let header = without(stream.header(), 1);
    remove(editor, ranks, Header { max_deleted_id: header.max_deleted_id.max(id), ..header });
    DELETED
}

/// Deletes entries, and returns the reply for each id. With a group, acknowledges and deletes only its pending entries.
fn delete_all(
    keys: &mut Keys<'_, '_>,
    key: &[u8],
    group: Option<&[u8]>,
    (ids, references): (Args<'_>, References),
) -> Result<Vec<i64>, Fail> {
    let mut editor = keys.edit(key, DataType::Stream)?;
    if !editor.exists() || group.is_some_and(|group| stream_of(editor.view()).group(group).is_none()) {
        return Ok(vec![ABSENT; ids.len()]);
    }
    let (ids, mut has_deleted) = (ids.iter().map(id::strict).collect::<Result<Vec<_>, _>>()?, false);
    let outcomes = Vec::from_iter(ids.into_iter().map(|id| {
        if group.is_some_and(|group| !acknowledge(&mut editor, group, id)) {
            return ABSENT;
        }
        let outcome = delete(&mut editor, id, references);
        has_deleted |= outcome == DELETED;
        if outcome == ABSENT && group.is_some() { DELETED } else { outcome }
    }));
    if has_deleted {
        keys.event("xdel", key);
    }
    Ok(outcomes)
}

pub(super) fn xdel(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    let outcomes = delete_all(keys, &args[1], None, (args.from(2), References::Keep))?;
    reply.int(outcomes.into_iter().filter(|outcome| *outcome == DELETED).count() as i64);
    Ok(())
}

/// `XDELEX`, or with a group `XACKDEL`.
pub(super) fn xdelex(
    keys: &mut Keys<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
    has_group: bool,
) -> Done {
    keys.edit(&args[1], DataType::Stream)?;
    let (mut rest, mut ids, mut references) = (args.from(2 + usize::from(has_group)), None, None);
    while let Some(word) = rest.get(0) {
        if let Some(count) = rest.get(1).filter(|_| is(word, "IDS")) {
            let count = at_least(1, count, Fail::text("ERR Number of IDs must be a positive integer"))?;
            if count > rest.len() - 2 {
                return Err(Fail::text("ERR The `numids` parameter must match the number of arguments"));
            }
            (ids, rest) = (Some(rest.range(2, 2 + count)), rest.from(2 + count));
        } else {
            (references, rest) = (
                Some(References::of(word).filter(|_| references.is_none()).ok_or(Fail::SYNTAX)?),
                rest.from(1),
            );
        }
    }
    let wanted = (ids.ok_or(Fail::text("ERR IDS option is required"))?, references.unwrap_or_default());
    let outcomes = delete_all(keys, &args[1], args.get(2).filter(|_| has_group), wanted)?;
    reply.array(outcomes.len());
    outcomes.into_iter().for_each(|outcome| reply.int(outcome));
    Ok(())
}
