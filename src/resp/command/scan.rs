//! Commands that scan the keys of the selected namespace.

use super::{
    control::Control,
    generic::type_name,
    options::{Words, int},
};
use crate::{
    node::{Cursor, DataType, Key},
    resp::{
        fail::{Done, Fail},
        glob,
        wire::{
            reply::Reply,
            request::{Args, is},
        },
    },
};

/// The maximum `COUNT` of `SCAN`.
const COUNT_MAX: i64 = 100_000;
/// Keys that `KEYS` takes from the engine at a time.
const PAGE: usize = 1000;

/// The arguments of `SCAN`, and of the scans of collections.
pub struct Options<'a> {
    pub pattern: &'a [u8],
    pub count: usize,
    type_name: Option<&'a [u8]>,
    /// `NOVALUES` or `NOSCORES`.
    pub only_names: bool,
}

pub fn cursor(word: &[u8]) -> Result<u64, Fail> {
    std::str::from_utf8(word).ok().and_then(|text| text.parse().ok()).ok_or(Fail::text("ERR invalid cursor"))
}

impl<'a> Options<'a> {
    /// `of`: the type of the collection; `None` for the keys.
    pub fn parse(args: Args<'a>, of: Option<DataType>) -> Result<Options<'a>, Fail> {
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
pub fn scan(control: &mut Control<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    let cursor = Cursor(cursor(&args[1])?);
    let Options { pattern, count, type_name: wanted, .. } = Options::parse(args, None)?;
    let namespace = control.session.namespace;
    let prefix = Key { namespace, bytes: glob::literal_prefix(pattern) };
    let page = control.shared.node.scan(cursor, prefix, count, control.barrier);
    let of_type = page
        .entries
        .iter()
        .filter(|entry| wanted.is_none_or(|wanted| is(wanted, type_name(entry.data_type()))));
    let matching: Vec<&[u8]> =
        of_type.map(|entry| entry.key().bytes).filter(|key| glob::matches(pattern, key)).collect();
    reply.array(2);
    reply.bulk(page.next.map_or(0, |next| next.0).to_string().as_bytes());
    reply.array(matching.len());
    matching.into_iter().for_each(|key| reply.bulk(key));
    Ok(())
}

pub fn keys(control: &mut Control<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    let pattern = checked(&args[1])?;
    let prefix = Key { namespace: control.session.namespace, bytes: glob::literal_prefix(pattern) };
    let mut found: Vec<Vec<u8>> = Vec::new();
    let mut cursor = Some(Cursor::START);
    while let Some(from) = cursor {
        let page = control.shared.node.scan(from, prefix, PAGE, control.barrier);
        let names = page.entries.iter().map(|entry| entry.key().bytes);
        found.extend(names.filter(|key| glob::matches(pattern, key)).map(<[u8]>::to_vec));
        cursor = page.next;
    }
    reply.array(found.len());
    found.iter().for_each(|key| reply.bulk(key));
    Ok(())
}

/// Checks the length of a pattern.
pub fn checked(pattern: &[u8]) -> Result<&[u8], Fail> {
    if pattern.len() > glob::PATTERN_LEN_MAX {
        let what =
            format!("ERR the pattern is too long, len={} max={}", pattern.len(), glob::PATTERN_LEN_MAX);
        return Err(Fail::Text(what.into()));
    }
    Ok(pattern)
}

pub fn randomkey(control: &mut Control<'_>, _: Args<'_>, reply: &mut Reply<'_>) -> Done {
    let entry = control.shared.node.any_of(control.session.namespace, control.barrier)?;
    reply.bulk_or_nil(entry.as_ref().map(|entry| entry.key().bytes));
    Ok(())
}

pub fn dbsize(control: &mut Control<'_>, _: Args<'_>, reply: &mut Reply<'_>) -> Done {
    reply.int(control.shared.node.count(control.session.namespace)? as i64);
    Ok(())
}
