//! Strings that are compressed before their command takes a lock, or decompressed after it has released its locks.

use super::{
    fail::Done,
    wire::{
        reply::Reply,
        request::{Args, is},
    },
};
use crate::node::{
    Entry, Key, Settings, Storage,
    transaction::{Prepared, Write},
};

/// From this many bytes on, another thread compresses or decompresses. Below it, the context switches would cost too large a share.
pub const OFFLOADED_MIN: usize = 256 << 10;

/// From this length on, a reply of one string is sent without a copy.
pub const UNCOPIED_MIN: usize = 32 << 10;

/// The strings that a command has read, and that its reply consists of. `None` is an absent one.
#[derive(Debug)]
pub struct DueStrings {
    pub entries: Vec<Option<Entry>>,
    pub is_array: bool,
}

impl DueStrings {
    /// Their length in bytes.
    pub fn bytes(&self) -> usize {
        self.entries.iter().flatten().map(Entry::value_len).sum()
    }

    /// The string, if the reply is a single long one.
    pub fn only_long(&self) -> Option<&Entry> {
        self.entries[0].as_ref().filter(|entry| !self.is_array && entry.value_len() >= UNCOPIED_MIN)
    }

    /// Whether decompressing them would delay other connections.
    pub fn is_slow(&self, storage: &Storage) -> bool {
        let compressed = self.entries.iter().flatten().filter(|entry| storage.must_inflate(entry));
        compressed.map(Entry::value_len).sum::<usize>() >= OFFLOADED_MIN
    }

    /// Writes the reply. After an error the caller must remove its beginning.
    pub fn write(&self, storage: &Storage, reply: &mut Reply<'_>) -> Done {
        if self.is_array {
            reply.array(self.entries.len());
        }
        self.entries.iter().try_for_each(|entry| write_string(storage, entry.as_ref(), reply))
    }
}

/// Writes the string of an entry, or nil.
#[inline]
pub fn write_string(storage: &Storage, entry: Option<&Entry>, reply: &mut Reply<'_>) -> Done {
    match entry {
        None => reply.nil(),
        Some(entry) if let Some(bytes) = entry.plain() => reply.bulk(bytes),
        Some(entry) => reply.bulk(&storage.value_of(entry)?),
    }
    Ok(())
}

/// Where a command that writes whole strings has them. Its first key is argument 1.
#[derive(Clone, Copy, Debug)]
pub enum ValuesAt {
    Argument(usize),
    /// Behind each key.
    Pairs,
}

const WRITERS: [(&str, ValuesAt); 7] = [
    ("SET", ValuesAt::Argument(2)),
    ("SETNX", ValuesAt::Argument(2)),
    ("GETSET", ValuesAt::Argument(2)),
    ("SETEX", ValuesAt::Argument(3)),
    ("PSETEX", ValuesAt::Argument(3)),
    ("MSET", ValuesAt::Pairs),
    ("MSETNX", ValuesAt::Pairs),
];

impl ValuesAt {
    /// `None` if the request has too little to compress.
    pub fn of(args: Args<'_>, settings: &Settings) -> Option<ValuesAt> {
        let (_, at) = WRITERS.iter().find(|(name, _)| is(&args[0], name))?;
        let lens = args.iter().map(<[u8]>::len).filter(|len| *len >= settings.compress_threshold);
        (settings.compress.is_some() && lens.sum::<usize>() >= OFFLOADED_MIN).then_some(*at)
    }
}

/// The compressed values of one request, by the addresses of their arguments. It must not outlive that request, because the
/// next one may have the same addresses.
#[derive(Debug, Default)]
pub struct PreparedValues(Vec<(usize, Prepared)>);

impl PreparedValues {
    /// Leaves out short values, and invalid ones, which the command reports itself.
    pub fn new(storage: &Storage, namespace: u16, args: Args<'_>, at: ValuesAt) -> PreparedValues {
        let prepare = |key, value| {
            let value =
                args.get(value).filter(|value| value.len() >= storage.settings().compress_threshold)?;
            let prepared = storage.prepare(Key { namespace, bytes: &args[key] }, &Write::new(value));
            Some((value.as_ptr().addr(), prepared.ok()?))
        };
        PreparedValues(match at {
            ValuesAt::Argument(value) => Vec::from_iter(prepare(1, value)),
            ValuesAt::Pairs => (1..args.len()).step_by(2).filter_map(|key| prepare(key, key + 1)).collect(),
        })
    }

    pub fn find(&self, argument: &[u8]) -> Option<&Prepared> {
        let at = self.0.binary_search_by_key(&argument.as_ptr().addr(), |(address, _)| *address).ok()?;
        Some(&self.0[at].1)
    }
}
