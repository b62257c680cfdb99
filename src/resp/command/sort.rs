//! `SORT`: the elements of a list, a set or a sorted set, ordered by themselves or by the values of other keys.

use std::{cmp::Ordering, ops::Range};

use emberkeep_client::internal::slot_of;

use super::{
    key_spec::KeySpec,
    keys::Keys,
    options::{self, Words},
    row::{Command, Run, commands},
};
use crate::{
    error::Error,
    node::{Collection, DataType},
    resp::{
        fail::{Done, Fail},
        wire::{
            number,
            reply::Reply,
            request::{Args, is},
        },
    },
};

pub(super) const COMMANDS: &[Command] = commands! {
    "sort" -2 KeySpec::Sort => Read Replace, "generic" "1.0.0" [Write DenyOom] Run::Keys(sort), "Returns or stores the sorted elements of a list, a set or a sorted set.";
    "sort_ro" -2 KeySpec::Sort => Read, "generic" "7.0.0" [ReadOnly] Run::Keys(sort_ro), "Returns the sorted elements of a list, a set or a sorted set.";
};

/// How `BY` and `GET` map an element to a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Pattern<'a> {
    /// `#`: the element itself.
    Element,
    /// A pattern without `*` names no key.
    Nothing,
    /// The string in the key `prefix*suffix`, or with `->field` a field of the hash there.
    Key { prefix: &'a [u8], suffix: &'a [u8], field: Option<&'a [u8]> },
}

impl<'a> Pattern<'a> {
    fn parse(word: &'a [u8]) -> Pattern<'a> {
        let Some(star) = word.iter().position(|byte| *byte == b'*') else {
            return if word == b"#" { Pattern::Element } else { Pattern::Nothing };
        };
        let (prefix, rest) = (&word[..star], &word[star + 1..]);
        match rest.windows(2).position(|pair| pair == b"->").filter(|arrow| arrow + 2 < rest.len()) {
            Some(arrow) => Pattern::Key { prefix, suffix: &rest[..arrow], field: Some(&rest[arrow + 2..]) },
            None => Pattern::Key { prefix, suffix: rest, field: None },
        }
    }
}

/// The slot of all keys that a pattern can name: it has no wildcard, or a whole hash tag before the first.
fn slot_of_pattern(word: &[u8]) -> Option<u16> {
    let Some(wildcard) = word.iter().position(|byte| b"*?[\\".contains(byte)) else {
        return Some(slot_of(word));
    };
    let plain = &word[..wildcard];
    let tag = &plain[plain.iter().position(|byte| *byte == b'{')? + 1..];
    (tag.iter().position(|byte| *byte == b'}')? > 0).then(|| slot_of(plain))
}

#[derive(Debug, Default)]
struct Options<'a> {
    by: Option<Pattern<'a>>,
    /// `BY` with a pattern that names no key.
    keeps_order: bool,
    is_alpha: bool,
    is_descending: bool,
    /// The offset and the count of `LIMIT`.
    limit: Option<(i64, i64)>,
    gets: Vec<Pattern<'a>>,
    store: Option<&'a [u8]>,
}

impl<'a> Options<'a> {
    fn parse(args: Args<'a>, may_store: bool, is_clustered: bool) -> Result<Options<'a>, Fail> {
        let (mut options, mut words) = (Options::default(), Words::new(args, 2));
        let check_slot = |option: &str, pattern: &[u8]| {
            if is_clustered && slot_of_pattern(pattern) != Some(slot_of(&args[1])) {
                let why = "denied in Cluster mode when keys formed by the pattern may be in different slots.";
                return Err(Fail::Text(format!("ERR {option} option of SORT {why}").into()));
            }
            Ok(())
        };
        while let Some(word) = words.next() {
            match word {
                w if is(w, "ASC") => options.is_descending = false,
                w if is(w, "DESC") => options.is_descending = true,
                w if is(w, "ALPHA") => options.is_alpha = true,
                w if is(w, "LIMIT") => {
                    let (offset, count) = (words.value()?, words.value()?);
                    options.limit = Some((options::int(offset)?, options::int(count)?));
                }
                w if is(w, "STORE") && may_store => options.store = Some(words.value()?),
                w if is(w, "BY") => match words.value()? {
                    pattern if pattern.contains(&b'*') => {
                        check_slot("BY", pattern)?;
                        options.by = Some(Pattern::parse(pattern));
                    }
                    _ => options.keeps_order = true,
                },
                w if is(w, "GET") => {
                    let pattern = words.value()?;
                    if pattern != b"#" {
                        check_slot("GET", pattern)?;
                    }
                    options.gets.push(Pattern::parse(pattern));
                }
                _ => return Err(Fail::SYNTAX),
            }
        }
        if options.gets.is_empty() {
            options.gets.push(Pattern::Element);
        }
        Ok(options)
    }

    /// The positions that `LIMIT` selects among `len` elements.
    fn selected(&self, len: usize) -> Range<usize> {
        let Some((offset, count)) = self.limit else { return 0..len };
        let start = usize::try_from(offset).unwrap_or(0).min(len);
        start..usize::try_from(count).map_or(len, |count| start.saturating_add(count).min(len))
    }
}

/// Reads the values that patterns name. Patterns multiply the memory that a request holds, so that memory is limited.
struct Lookup<'k, 'a, 'n> {
    keys: &'k mut Keys<'a, 'n>,
    held: usize,
}

impl Lookup<'_, '_, '_> {
    /// The value that a pattern names; `None` if the key or the field is absent, or the key has another type.
    fn get(&mut self, pattern: Pattern<'_>, element: &[u8]) -> Result<Option<Vec<u8>>, Fail> {
        let (key, field) = match pattern {
            Pattern::Element => return Ok(Some(element.to_vec())),
            Pattern::Nothing => return Ok(None),
            Pattern::Key { prefix, suffix, field } => ([prefix, element, suffix].concat(), field),
        };
        // The transaction remembers each key that it has read.
        self.hold(key.len())?;
        let Some(entry) = self.keys.entry(&key) else { return Ok(None) };
        Ok(match (self.keys.view(&entry), field) {
            (None, None) => Some(entry.value().map_err(Error::from_engine)?.to_vec()),
            (Some(hash), Some(name)) if hash.data_type() == DataType::Hash => {
                hash.get(name).map(|field| field.value.to_vec())
            }
            _ => None,
        })
    }

    /// [`get`](Self::get), for a value that is kept until the command ends.
    fn keep(&mut self, pattern: Pattern<'_>, element: &[u8]) -> Result<Option<Vec<u8>>, Fail> {
        let value = self.get(pattern, element)?;
        self.hold(value.as_ref().map_or(0, Vec::len))?;
        Ok(value)
    }

    fn hold(&mut self, bytes: usize) -> Done {
        self.held += bytes + size_of::<Vec<u8>>();
        let max = self.keys.reply_len_max();
        if self.held > max {
            let what =
                format!("ERR SORT would hold too many bytes of other keys or of its result, max={max}");
            return Err(Fail::Text(what.into()));
        }
        Ok(())
    }
}

fn sort(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    run(Options::parse(args, true, keys.is_clustered())?, keys, &args[1], reply)
}

fn sort_ro(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    run(Options::parse(args, false, keys.is_clustered())?, keys, &args[1], reply)
}

fn run(mut options: Options<'_>, keys: &mut Keys<'_, '_>, key: &[u8], reply: &mut Reply<'_>) -> Done {
    let entry = keys.entry(key);
    let source = match &entry {
        None => Collection::empty(DataType::List),
        Some(entry) => keys
            .view(entry)
            .filter(|view| !matches!(view.data_type(), DataType::Hash | DataType::Stream))
            .ok_or(Fail::WRONG_TYPE)?,
    };
    // A set has no order to keep, and the stored result should not depend on its layout.
    if options.keeps_order && source.data_type() == DataType::Set {
        match options.store {
            Some(_) => (options.keeps_order, options.is_alpha, options.by) = (false, true, None),
            None => options.is_descending = false,
        }
    }
    let mut lookup = Lookup { keys, held: 0 };
    let elements = select(&options, source, &mut lookup)?;
    let len = elements.len() * options.gets.len();
    let results = elements.iter().flat_map(|element| options.gets.iter().map(move |get| (*get, *element)));
    if let Some(destination) = options.store {
        let values = results.map(|(get, element)| Ok(lookup.keep(get, element)?.unwrap_or_default()));
        let values = values.collect::<Result<Vec<_>, Fail>>()?;
        store(keys, destination, &values)?;
        reply.int(len as i64);
        return Ok(());
    }
    reply.array(len);
    for (get, element) in results {
        if reply.is_full() {
            break;
        }
        reply.bulk_or_nil(lookup.get(get, element)?.as_deref());
    }
    Ok(())
}

fn store(keys: &mut Keys<'_, '_>, destination: &[u8], values: &[Vec<u8>]) -> Done {
    if values.is_empty() {
        keys.delete(destination);
        return Ok(());
    }
    keys.clear(destination);
    keys.edit(destination, DataType::List)?.splice(0, 0, values.iter().map(Vec::as_slice));
    keys.event("sortstore", destination);
    Ok(())
}

/// The elements within the limit, in their order.
fn select<'c>(
    options: &Options<'_>,
    source: Collection<'c>,
    lookup: &mut Lookup<'_, '_, '_>,
) -> Result<Vec<&'c [u8]>, Fail> {
    let len = source.len();
    let Range { start, end } = options.selected(len);
    if options.keeps_order {
        return Ok(match options.is_descending {
            true => source.range(len - end..len - start).rev().map(|element| element.name).collect(),
            false => source.range(start..end).map(|element| element.name).collect(),
        });
    }
    match (options.is_alpha, options.by) {
        (true, None) => sorted(options, source, |_| Ok(()), |a, b| a.1.cmp(b.1)),
        (true, Some(by)) => sorted(options, source, |element| lookup.keep(by, element), |a, b| a.0.cmp(&b.0)),
        (false, by) => {
            let weigh = |element: &[u8]| match by {
                None => score(element),
                Some(by) => lookup.get(by, element)?.map_or(Ok(0.0), |value| score(&value)),
            };
            sorted(options, source, weigh, |a, b| a.0.total_cmp(&b.0).then_with(|| a.1.cmp(b.1)))
        }
    }
}

/// Sorts pairs of a weight and an element. Equal ones keep their order.
fn sorted<'c, W>(
    options: &Options<'_>,
    source: Collection<'c>,
    mut weigh: impl FnMut(&[u8]) -> Result<W, Fail>,
    compare: impl Fn(&(W, &[u8]), &(W, &[u8])) -> Ordering,
) -> Result<Vec<&'c [u8]>, Fail> {
    let pairs = source.iter().map(|element| Ok((weigh(element.name)?, element.name)));
    let mut pairs = pairs.collect::<Result<Vec<_>, Fail>>()?;
    pairs.sort_by(|a, b| if options.is_descending { compare(b, a) } else { compare(a, b) });
    Ok(pairs[options.selected(pairs.len())].iter().map(|(_, element)| *element).collect())
}

fn score(text: &[u8]) -> Result<f64, Fail> {
    // Adding zero removes the sign of a zero, which `total_cmp` would order by.
    let score = number::double(text).map(|score| score + 0.0);
    score.ok_or(Fail::text("ERR One or more scores can't be converted into double"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_star_and_the_first_arrow_behind_it_split_a_pattern() {
        let key = |prefix: &'static str, suffix: &'static str, field: Option<&'static str>| Pattern::Key {
            prefix: prefix.as_bytes(),
            suffix: suffix.as_bytes(),
            field: field.map(str::as_bytes),
        };
        let table = [
            ("#", Pattern::Element),
            ("a->b", Pattern::Nothing),
            ("a*b*", key("a", "b*", None)),
            ("a->*->", key("a->", "->", None)),
            ("*b->c->*", key("", "b", Some("c->*"))),
        ];
        for (word, pattern) in table {
            assert_eq!(Pattern::parse(word.as_bytes()), pattern, "{word}");
        }
    }

    #[test]
    fn a_pattern_has_a_slot_only_if_no_element_can_change_it() {
        for word in ["a", "{a}*", "x{a}y*->{b}"] {
            assert_eq!(slot_of_pattern(word.as_bytes()), Some(slot_of(b"a")), "{word}");
        }
        for word in ["*", "a*", "*{a}", "{a*}", "{}{a}*", "}{*", "?{a}*"] {
            assert_eq!(slot_of_pattern(word.as_bytes()), None, "{word}");
        }
    }
}
