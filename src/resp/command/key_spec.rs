//! Which arguments of a command are keys. Routing, permissions and tracking depend on it, so each row states it, with no default.

use std::ops::Range;

use crate::resp::wire::{
    number,
    request::{Args, is},
};

/// The positions of the keys of a command. Its name has position 0.
#[derive(Clone, Copy, Debug)]
pub(crate) enum KeySpec {
    None,
    /// First key, last key (negative: from the end), step.
    Range(i32, i32, i32),
    /// The argument `at` is the number of keys. They follow it, `step` apart.
    Counted {
        at: usize,
        step: usize,
    },
    /// A destination, the number of sources, and the sources.
    DestinationAndCounted,
    /// A source, and the destination of the last `STORE`.
    Sort,
    /// A source, and the destinations of `STORE` and `STOREDIST`.
    GeoRadius {
        options_at: usize,
    },
    /// The first half of the words after `STREAMS`, which is at `from` or later. The parser of the command finds them.
    Streams {
        from: usize,
        find: fn(Args<'_>) -> Range<usize>,
    },
    /// The third argument, or all arguments after `KEYS`.
    Migrate(fn(Args<'_>) -> Range<usize>),
}

/// The kind of access that a command has to a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KeyUse {
    /// Reads the key's existence, type or size.
    Inspect,
    Read,
    /// Reads the key, and may change something other than its value.
    ReadAndTouch,
    Insert,
    Update,
    /// Removes parts of the value.
    Remove,
    /// Reads the value, and adds to it.
    Merge,
    /// Reads and updates the value.
    Change,
    /// Reads or writes, depending on the command's options.
    MayChange,
    /// Removes data, and returns or moves it.
    Take,
    Create,
    Replace,
    Delete,
    /// The argument is a channel: not a key, but it has a slot.
    Channel,
}

impl KeyUse {
    /// The flags for this use in a key specification of `COMMAND`.
    pub(crate) fn flags(self) -> &'static [&'static str] {
        match self {
            KeyUse::Inspect => &["RO"],
            KeyUse::Read => &["RO", "access"],
            KeyUse::ReadAndTouch => &["RW", "access"],
            KeyUse::Insert => &["RW", "insert"],
            KeyUse::Update => &["RW", "update"],
            KeyUse::Remove => &["RW", "delete"],
            KeyUse::Merge => &["RW", "access", "insert"],
            KeyUse::Change => &["RW", "access", "update"],
            KeyUse::MayChange => &["RW", "access", "update", "variable_flags"],
            KeyUse::Take => &["RW", "access", "delete"],
            KeyUse::Create => &["OW", "insert"],
            KeyUse::Replace => &["OW", "update"],
            KeyUse::Delete => &["RM", "delete"],
            KeyUse::Channel => &["not_key"],
        }
    }
}

pub(crate) const NO_KEYS: KeySpec = KeySpec::None;
pub(crate) const ONE_KEY: KeySpec = KeySpec::Range(1, 1, 1);

impl KeySpec {
    /// The keys of a request.
    pub(crate) fn of(self, args: Args<'_>) -> Vec<&[u8]> {
        let first = || args.get(1).into_iter();
        match self {
            KeySpec::None => Vec::new(),
            KeySpec::Range(first, last, step) => {
                let last = if last < 0 { args.len() as i32 + last } else { last };
                (first..=last).step_by(step as usize).filter_map(|at| args.get(at as usize)).collect()
            }
            KeySpec::Counted { at, step } => counted(args, at, step).collect(),
            KeySpec::DestinationAndCounted => first().chain(counted(args, 2, 1)).collect(),
            KeySpec::Sort => first().chain(option_values(args, 2, &["STORE"]).last()).collect(),
            KeySpec::GeoRadius { options_at } => {
                first().chain(option_values(args, options_at, &["STORE", "STOREDIST"])).collect()
            }
            KeySpec::Streams { find, .. } | KeySpec::Migrate(find) => {
                let at = find(args);
                args.range(at.start, at.end).iter().collect()
            }
        }
    }

    /// First key, last key and step of the keys at fixed positions, as `COMMAND` reports them.
    pub(crate) fn fixed(self) -> [i32; 3] {
        match self {
            KeySpec::Range(first, last, step) => [first, last, step],
            KeySpec::DestinationAndCounted | KeySpec::Sort | KeySpec::GeoRadius { .. } => [1; 3],
            KeySpec::Migrate(_) => [3, 3, 1],
            KeySpec::None | KeySpec::Counted { .. } | KeySpec::Streams { .. } => [0; 3],
        }
    }

    /// Whether the positions depend on the values of arguments.
    pub(crate) fn is_movable(self) -> bool {
        !matches!(self, KeySpec::None | KeySpec::Range(..))
    }
}

fn counted(args: Args<'_>, at: usize, step: usize) -> impl Iterator<Item = &[u8]> {
    let count = args.get(at).and_then(number::integer).and_then(|count| usize::try_from(count).ok());
    args.from(at + 1).iter().step_by(step).take(count.unwrap_or(0))
}

/// The values of these options of `SORT` and `GEORADIUS`, whose options begin at `from`.
pub(crate) fn option_values<'a>(
    args: Args<'a>,
    from: usize,
    names: &[&str],
) -> impl Iterator<Item = &'a [u8]> {
    let mut words = args.from(from).iter();
    std::iter::from_fn(move || {
        loop {
            let word = words.next()?;
            // A value may look like an option.
            if ["BY", "GET", "STORE", "STOREDIST"].iter().any(|name| is(word, name)) {
                let value = words.next()?;
                if names.iter().any(|name| is(word, name)) {
                    return Some(value);
                }
            }
        }
    })
}
