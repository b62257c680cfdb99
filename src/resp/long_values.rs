//! Strings that are compressed before their command takes a lock, or decompressed after it has released its locks.

use std::collections::HashMap;

use super::{
    fail::{Done, Fail},
    wire::{reply::Reply, request::Args},
};
use crate::node::{
    Entry, Key, Settings, Storage,
    transaction::{Prepared, Write},
};

/// From this many bytes on, another thread compresses or decompresses. Below it, the context switches would cost too large a share.
pub(super) const OFFLOADED_MIN: usize = 256 << 10;

/// From this length on, a reply of one string is sent without a copy.
pub(super) const UNCOPIED_MIN: usize = 32 << 10;

/// The strings that a command has read, and that its reply consists of. `None` is an absent one.
#[derive(Debug)]
pub(super) struct DueStrings {
    pub entries: Vec<Option<Entry>>,
    pub is_array: bool,
}

impl DueStrings {
    /// Their length in bytes.
    pub(super) fn bytes(&self) -> usize {
        self.entries.iter().flatten().map(Entry::value_len).sum()
    }

    /// Decides how the reply is sent, given its [`bytes`](Self::bytes). Writes a short one at once, and returns a long one.
    pub(super) fn write_if_short(
        mut self,
        bytes: usize,
        storage: &Storage,
        reply: &mut Reply<'_>,
    ) -> Result<Option<LongReply>, Fail> {
        let compressed = self.entries.iter().flatten().filter(|entry| storage.must_inflate(entry));
        if bytes >= OFFLOADED_MIN && compressed.map(Entry::value_len).sum::<usize>() >= OFFLOADED_MIN {
            Ok(Some(LongReply::Offloaded(self)))
        } else if bytes >= UNCOPIED_MIN && !self.is_array {
            Ok(self.entries[0].take().map(LongReply::Uncopied))
        } else {
            self.write(storage, reply).map(|()| None)
        }
    }

    fn write(&self, storage: &Storage, reply: &mut Reply<'_>) -> Done {
        if self.is_array {
            reply.array(self.entries.len());
        }
        self.entries.iter().try_for_each(|entry| write_string(storage, entry.as_ref(), reply))
    }
}

/// A reply that the connection writes after its batch has paused.
#[derive(Debug)]
pub(super) enum LongReply {
    /// Decompressing these strings would delay other connections.
    Offloaded(DueStrings),
    /// One string, which can go to the socket without a copy.
    Uncopied(Entry),
}

impl LongReply {
    /// The length of its strings.
    pub(super) fn bytes(&self) -> usize {
        match self {
            LongReply::Offloaded(strings) => strings.bytes(),
            LongReply::Uncopied(entry) => entry.value_len(),
        }
    }

    /// Copies it into a reply. After an error the caller must remove its beginning.
    pub(super) fn write(&self, storage: &Storage, reply: &mut Reply<'_>) -> Done {
        match self {
            LongReply::Offloaded(strings) => strings.write(storage, reply),
            LongReply::Uncopied(entry) => write_string(storage, Some(entry), reply),
        }
    }
}

/// Writes the string of an entry, or nil.
#[inline]
pub(super) fn write_string(storage: &Storage, entry: Option<&Entry>, reply: &mut Reply<'_>) -> Done {
    match entry {
        None => reply.nil(),
        Some(entry) if let Some(bytes) = entry.plain() => reply.bulk(bytes),
        Some(entry) => reply.bulk(&storage.value_of(entry)?),
    }
    Ok(())
}

/// Where a command that writes whole strings has them. Its first key is argument 1.
#[derive(Clone, Copy, Debug)]
pub(super) enum ValuesAt {
    Argument(usize),
    /// Behind each key.
    Pairs,
}

/// Whether compressing the arguments of a request would delay other connections.
pub(super) fn is_slow_to_compress(args: Args<'_>, settings: &Settings) -> bool {
    let lens = args.iter().map(<[u8]>::len).filter(|len| *len >= settings.compress_threshold);
    settings.compress.is_some() && lens.sum::<usize>() >= OFFLOADED_MIN
}

/// The compressed values of one request with their raw lengths, by key. It must not outlive that request.
#[derive(Debug, Default)]
pub(super) struct PreparedValues(HashMap<Vec<u8>, (usize, Prepared)>);

impl PreparedValues {
    /// Leaves out short values, and invalid ones, which the command reports itself.
    pub(super) fn new(storage: &Storage, namespace: u16, args: Args<'_>, at: ValuesAt) -> PreparedValues {
        let prepare = |key: usize, value| {
            let value =
                args.get(value).filter(|value| value.len() >= storage.settings().compress_threshold)?;
            let prepared = storage.prepare(Key { namespace, bytes: &args[key] }, &Write::new(value));
            prepared.ok().map(|prepared| (args[key].to_vec(), (value.len(), prepared)))
        };
        PreparedValues(match at {
            ValuesAt::Argument(value) => HashMap::from_iter(prepare(1, value)),
            ValuesAt::Pairs => (1..args.len()).step_by(2).filter_map(|key| prepare(key, key + 1)).collect(),
        })
    }

    /// A key that `MSET` repeats may get its last value early, which changes no result.
    pub(super) fn find(&self, key: &[u8], value: &[u8]) -> Option<&Prepared> {
        self.0.get(key).filter(|(len, _)| *len == value.len()).map(|(_, prepared)| prepared)
    }
}
