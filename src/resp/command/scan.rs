//! Commands that scan the keys of the selected namespace.

use super::{
    generic::type_name,
    keys::Keys,
    options::{Words, int},
};
use crate::{
    glob,
    node::{Cursor, DataType},
    resp::{
        fail::{Done, Fail},
        wire::{
            reply::Reply,
            request::{Args, OwnedArgs, is},
        },
    },
};

/// The maximum `COUNT` of `SCAN`.
const COUNT_MAX: i64 = 100_000;
/// Keys that `KEYS` takes from the engine at a time.
const PAGE: usize = 1000;

/// The arguments of `SCAN`, and of the scans of collections.
pub(super) struct Options<'a> {
    pub pattern: &'a [u8],
    pub count: usize,
    type_name: Option<&'a [u8]>,
    /// `NOVALUES` or `NOSCORES`.
    pub only_names: bool,
}

pub(super) fn cursor(word: &[u8]) -> Result<u64, Fail> {
    std::str::from_utf8(word).ok().and_then(|text| text.parse().ok()).ok_or(Fail::text("ERR invalid cursor"))
}

impl<'a> Options<'a> {
    /// `of`: the type of the collection; `None` for the keys.
    pub(super) fn parse(args: Args<'a>, of: Option<DataType>) -> Result<Options<'a>, Fail> {
        let mut options = Options { pattern: b"*", count: 10, type_name: None, only_names: false };
        let mut words = Words::new(args, 2 + usize::from(of.is_some()));
        while let Some(word) = words.next() {
            match (word, of) {
                (w, _) if is(w, "MATCH") => options.pattern = checked(words.value()?)?,
                (w, _) if is(w, "COUNT") => match int(words.value()?)? {
                    ..1 => return Err(Fail::SYNTAX),
                    count => options.count = count.min(COUNT_MAX) as usize,
                },
                (w, None) if is(w, "TYPE") => options.type_name = Some(words.value()?),
                (w, Some(DataType::Hash)) if is(w, "NOVALUES") => options.only_names = true,
                (w, Some(DataType::SortedSet)) if is(w, "NOSCORES") => options.only_names = true,
                (w, _) if is(w, "NOVALUES") => {
                    return Err(Fail::text("ERR NOVALUES option can only be used in HSCAN"));
                }
                (w, _) if is(w, "NOSCORES") => {
                    return Err(Fail::text("ERR NOSCORES option can only be used in ZSCAN"));
                }
                _ => return Err(Fail::SYNTAX),
            }
        }
        Ok(options)
    }
}

/// A complete scan returns each key at least once if the key exists from its start to its end.
pub(super) fn scan(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    let cursor = Cursor(cursor(&args[1])?);
    let Options { pattern, count, type_name: wanted, .. } = Options::parse(args, None)?;
    let mut found = OwnedArgs::default();
    let next = page(keys, cursor, pattern, count, |name, data_type| {
        if wanted.is_none_or(|wanted| is(wanted, type_name(data_type))) {
            found.push(name);
        }
    });
    reply.array(2);
    reply.bulk(next.map_or(0, |next| next.0).to_string().as_bytes());
    write_names(keys, &found, reply);
    Ok(())
}

pub(super) fn keys(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    let (pattern, mut found, mut cursor) = (checked(&args[1])?, OwnedArgs::default(), Some(Cursor::START));
    while let Some(from) = cursor {
        cursor = page(keys, from, pattern, PAGE, |name, _| found.push(name));
    }
    write_names(keys, &found, reply);
    Ok(())
}

/// Visits the keys of one page that match. Returns the next cursor.
fn page(
    keys: &mut Keys<'_, '_>,
    cursor: Cursor,
    pattern: &[u8],
    count: usize,
    mut visit: impl FnMut(&[u8], Option<DataType>),
) -> Option<Cursor> {
    let mut visit = |name: &[u8], data_type| {
        if glob::matches(pattern, name) {
            visit(name, data_type);
        }
    };
    if keys.is_shared() {
        return keys.tx.scan(cursor, keys.namespace, count, visit);
    }
    let page =
        keys.shared.node.scan(cursor, keys.key(glob::literal_prefix(pattern)), count, &mut keys.barrier);
    page.entries.iter().for_each(|entry| visit(entry.key().bytes, entry.data_type()));
    page.next
}

fn write_names(keys: &Keys<'_, '_>, names: &OwnedArgs, reply: &mut Reply<'_>) {
    if !keys.is_shared() {
        // They are no longer than the data.
        reply.limit(None);
    }
    reply.array(names.args().len());
    names.args().iter().for_each(|name| reply.bulk(name));
}

/// Checks the length of a pattern.
pub(super) fn checked(pattern: &[u8]) -> Result<&[u8], Fail> {
    if pattern.len() > glob::PATTERN_LEN_MAX {
        let what =
            format!("ERR the pattern is too long, len={} max={}", pattern.len(), glob::PATTERN_LEN_MAX);
        return Err(Fail::Text(what.into()));
    }
    Ok(pattern)
}

pub(super) fn randomkey(keys: &mut Keys<'_, '_>, _: Args<'_>, reply: &mut Reply<'_>) -> Done {
    let name = match keys.is_shared() {
        true => keys.tx.any_key(keys.namespace, keys.random()),
        false => keys
            .shared
            .node
            .any_of(keys.namespace, &mut keys.barrier)?
            .map(|entry| entry.key().bytes.to_vec()),
    };
    reply.bulk_or_nil(name.as_deref());
    Ok(())
}

pub(super) fn dbsize(keys: &mut Keys<'_, '_>, _: Args<'_>, reply: &mut Reply<'_>) -> Done {
    let count = if keys.is_shared() {
        keys.tx.count(keys.namespace)
    } else {
        let count = keys.shared.node.count(keys.namespace)?;
        keys.barrier.and(keys.shared.node.log().barrier_of_counts());
        count
    };
    reply.int(count as i64);
    Ok(())
}
