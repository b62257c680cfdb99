//! `XADD`, `XTRIM` and `XSETID`.

use super::{
    deleting::{References, acknowledge_everywhere, is_needed, remove, without},
    id::{self, stream_of, write_id},
};
use crate::{
    node::{
        DataType, Editor,
        stream::{Fields, Header, Record, Stream, StreamId},
    },
    resp::{
        command::{
            keys::Keys,
            options::{Words, int},
        },
        fail::{Done, Fail},
        wire::{
            reply::Reply,
            request::{Args, is},
        },
    },
};

/// With `~`, entries are trimmed in steps, as Redis does with its default nodes. Most additions then log no removal. A step has at
/// most this many entries.
const STEP_COUNT_MAX: usize = 100;
/// The most bytes in a step.
const STEP_LEN_MAX: usize = 4096;
/// The default of `LIMIT`.
const TRIM_LIMIT: usize = 10_000;

#[derive(Clone, Copy, Debug)]
enum Keep {
    Len(usize),
    From(StreamId),
}

/// The options of `XADD` and `XTRIM`.
#[derive(Debug, Default)]
struct Options {
    keep: Option<Keep>,
    is_approximate: bool,
    /// The option `LIMIT`; 0 for no limit.
    limit: Option<usize>,
    needs_key: bool,
    references: Option<References>,
}

fn syntax(what: &str) -> Fail {
    Fail::Text(format!("ERR syntax error, {what}").into())
}

fn not_negative(name: &str, word: &[u8]) -> Result<usize, Fail> {
    usize::try_from(int(word)?)
        .map_err(|_| Fail::Text(format!("ERR The {name} argument must be >= 0.").into()))
}

impl Options {
    /// Parses the options. Also returns the position of the first argument that is not an option.
    fn parse(args: Args<'_>, adds: bool) -> Result<(Options, usize), Fail> {
        let (mut options, mut at) = (Options::default(), 2);
        while let Some(word) = args.get(at) {
            match args.get(at + 1) {
                Some(next) if is(word, "MAXLEN") || is(word, "MINID") => {
                    if options.keep.is_some() {
                        return Err(syntax("MAXLEN and MINID options at the same time are not compatible"));
                    }
                    let has_sign = matches!(next, b"~" | b"=") && at + 2 < args.len();
                    at += 1 + usize::from(has_sign);
                    options.is_approximate = has_sign && next == b"~";
                    options.keep = Some(match is(word, "MAXLEN") {
                        true => Keep::Len(not_negative("MAXLEN", &args[at])?),
                        false => Keep::From(id::strict(&args[at])?),
                    });
                }
                Some(next) if is(word, "LIMIT") => {
                    (options.limit, at) = (Some(not_negative("LIMIT", next)?), at + 1)
                }
                _ if options.references.is_none()
                    && let Some(references) = References::of(word) =>
                {
                    options.references = Some(references)
                }
                _ if adds && is(word, "NOMKSTREAM") => options.needs_key = true,
                _ if adds && (is(word, "IDMP") || is(word, "IDMPAUTO")) => {
                    return Err(Fail::text("ERR this server lacks the options IDMP and IDMPAUTO of XADD"));
                }
                _ if adds => break,
                _ => return Err(Fail::SYNTAX),
            }
            at += 1;
        }
        Ok((options, at))
    }

    /// Checks that the options fit together. A Redis primary replaces `~` with `=` for its replicas, and keeps `LIMIT`.
    fn check(&self, adds: bool, is_import: bool) -> Done {
        match (self.keep, self.limit) {
            (None, Some(1..)) => Err(syntax("LIMIT cannot be used without specifying a trimming strategy")),
            (None, _) if !adds => Err(syntax("XTRIM must be called with a trimming strategy")),
            (_, Some(_)) if !self.is_approximate && !is_import => {
                Err(syntax("LIMIT cannot be used without the special ~ option"))
            }
            _ => Ok(()),
        }
    }

    /// Whether trimming depends on the groups, or changes them.
    fn minds_groups(&self) -> bool {
        self.references.unwrap_or_default() != References::Keep
    }

    /// Trims the stream, and returns the number of removed entries.
    fn trim(&self, editor: &mut Editor<'_>) -> usize {
        let stream = stream_of(editor.view());
        let (count, mut header) = (self.trimmed(&stream, None), stream.header());
        let mut runs = Vec::from_iter((count > 0).then_some(0..count));
        if self.references == Some(References::Respect) {
            // Entries that a group needs are skipped, and later ones are trimmed instead.
            let end =
                if let Some(Keep::From(first)) = self.keep { stream.rank_of(first) } else { stream.len() };
            let read = stream.groups().map(|group| group.last_id).min().unwrap_or(StreamId::MAX);
            let entries = stream.entries(0..end).map(|(id, _)| id).take_while(|id| *id <= read).enumerate();
            let ranks: Vec<_> = entries
                .filter(|(_, id)| !is_needed(&stream, *id))
                .map(|(rank, _)| rank)
                .take(count)
                .collect();
            runs = ranks
                .chunk_by(|rank, next| rank + 1 == *next)
                .map(|run| run[0]..run[0] + run.len())
                .collect();
        } else if self.minds_groups() {
            Vec::from_iter(stream.entries(0..count).map(|(id, _)| id))
                .into_iter()
                .for_each(|id| acknowledge_everywhere(editor, id));
        }
        for run in runs.iter().rev() {
            header = without(header, run.len());
            remove(editor, run.clone(), header);
        }
        runs.iter().map(ExactSizeIterator::len).sum()
    }

    /// The number of entries to trim, counting the `new` entry as part of the stream.
    fn trimmed(&self, stream: &Stream<'_>, new: Option<StreamId>) -> usize {
        let len = stream.len() + new.iter().len();
        let excess = match self.keep {
            None => return 0,
            Some(Keep::Len(kept)) => len.saturating_sub(kept),
            Some(Keep::From(first)) => stream.rank_of(first) + usize::from(new.is_some_and(|id| id < first)),
        };
        if !self.is_approximate {
            return excess;
        }
        let count = excess.min(self.limit.map_or(TRIM_LIMIT, |limit| if limit == 0 { len } else { limit }));
        if count == 0 || count == len {
            return count;
        }
        let step = [0, count - 1]
            .into_iter()
            .flat_map(|rank| stream.entries(rank..rank + 1))
            .map(|(_, fields)| step_of(fields))
            .min()
            .unwrap_or(1);
        // Steps are counted from the first entry ever, as the nodes of Redis are.
        count.saturating_sub(((stream.header().removed % step as u64) as usize + count) % step)
    }
}

/// How many entries like this one a step has. As in a node of Redis, an entry counts 10 bytes and each value 3 more; names are shared.
fn step_of(fields: Fields<'_>) -> usize {
    (STEP_LEN_MAX / fields.fold(10, |len, (_, value)| len + value.len() + 3)).clamp(1, STEP_COUNT_MAX)
}

/// The id of `XADD`.
#[derive(Clone, Copy, Debug)]
enum NewId {
    Any,
    Within(u64),
    Exactly(StreamId),
}

impl NewId {
    fn parse(word: &[u8]) -> Result<NewId, Fail> {
        match word.strip_suffix(b"-*") {
            _ if word == b"*" => Ok(NewId::Any),
            Some(millis) => id::number(millis).map(NewId::Within),
            None => id::strict(word).map(NewId::Exactly),
        }
    }

    fn after(self, last: StreamId, now: u64) -> Result<StreamId, Fail> {
        const EXHAUSTED: &str = "ERR The stream has exhausted the last possible ID, unable to add more items";
        const TOO_LOW: &str =
            "ERR The ID specified in XADD is equal or smaller than the target stream top item";
        let next = last.next().ok_or(Fail::text(EXHAUSTED))?;
        let id = match self {
            NewId::Any => Some(StreamId { millis: now, seq: 0 }.max(next)),
            NewId::Within(millis) => {
                Some(StreamId { millis, seq: 0 }.max(next)).filter(|id| id.millis == millis)
            }
            NewId::Exactly(id) => Some(id).filter(|id| *id >= next),
        };
        id.ok_or(Fail::text(TOO_LOW))
    }
}

pub(super) fn xadd(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    let (options, at) = Options::parse(args, true)?;
    let wanted = args.get(at).map(NewId::parse).transpose()?;
    options.check(true, keys.tx.is_import())?;
    let mut packed = Vec::with_capacity(args.bytes());
    let fields = wanted.and_then(|_| Fields::pack(args.from(at + 1).iter(), &mut packed));
    let (wanted, fields) = wanted.zip(fields).ok_or_else(|| Fail::arity("xadd"))?;
    if let NewId::Exactly(StreamId::MIN) = wanted {
        return Err(Fail::text("ERR The ID specified in XADD must be greater than 0-0"));
    }
    let (now, mut editor) = (keys.now().0, keys.edit(&args[1], DataType::Stream)?);
    if options.needs_key && !editor.exists() {
        reply.nil();
        return Ok(());
    }
    let stream = stream_of(editor.view());
    let (len, header) = (stream.len(), stream.header());
    let id = wanted.after(header.last_id, now)?;
    let mut trimmed = if options.minds_groups() { 0 } else { options.trimmed(&stream, Some(id)) };
    if trimmed > 0 {
        remove(&mut editor, 0..trimmed.min(len), Header { last_id: id, ..without(header, trimmed) });
    }
    if trimmed <= len {
        editor.insert_record(Record::Entry(id, fields));
    }
    if options.minds_groups() {
        trimmed = options.trim(&mut editor);
    }
    keys.event("xadd", &args[1]);
    if trimmed > 0 {
        keys.event("xtrim", &args[1]);
    }
    write_id(id, reply);
    Ok(())
}

pub(super) fn xtrim(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    let (options, _) = Options::parse(args, false)?;
    options.check(false, keys.tx.is_import())?;
    let trimmed = options.trim(&mut keys.edit(&args[1], DataType::Stream)?);
    if trimmed > 0 {
        keys.event("xtrim", &args[1]);
    }
    reply.int(trimmed as i64);
    Ok(())
}

pub(super) fn xsetid(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    let too_low =
        |than: &str| Err(Fail::Text(format!("ERR The ID specified in XSETID is smaller than {than}").into()));
    let (last_id, mut added, mut deleted) = (id::strict(&args[2])?, None, StreamId::MIN);
    let mut words = Words::new(args, 3);
    while let Some(word) = words.next() {
        if is(word, "ENTRIESADDED") {
            added = Some(
                u64::try_from(int(words.value()?)?)
                    .map_err(|_| Fail::text("ERR entries_added must be positive"))?,
            );
        } else if is(word, "MAXDELETEDID") {
            deleted = id::strict(words.value()?)?;
            if last_id < deleted {
                return too_low("the provided max_deleted_entry_id");
            }
        } else {
            return Err(Fail::SYNTAX);
        }
    }
    let mut editor =
        Some(keys.edit(&args[1], DataType::Stream)?).filter(Editor::exists).ok_or(Fail::NO_SUCH_KEY)?;
    let stream = stream_of(editor.view());
    let header = stream.header();
    if last_id < header.max_deleted_id {
        return too_low("current max_deleted_entry_id");
    }
    if stream.ranks(StreamId::MIN, last_id).len() < stream.len() {
        return too_low("the target stream top item");
    }
    let removed = added.map_or(Some(header.removed), |added| added.checked_sub(stream.len() as u64));
    let removed = removed.ok_or(Fail::text(
        "ERR The entries_added specified in XSETID is smaller than the target stream length",
    ))?;
    let max_deleted_id = if deleted == StreamId::MIN { header.max_deleted_id } else { deleted };
    editor.insert_record(Record::Header(Header { last_id, max_deleted_id, removed }));
    keys.event("xsetid", &args[1]);
    reply.ok();
    Ok(())
}
