//! Reads collections from a server.
//!
//! `DUMP` returns a collection as it was at one moment. One that is too large for that, or whose encoding is unknown, is read in
//! pages. A hash, a set and a sorted set then have the guarantee of `SCAN`. The ranks of a list shift with its changes, so it is
//! watched, and read again if it has changed.

use std::{
    collections::HashSet,
    hash::{BuildHasher, RandomState},
};

use emberkeep_client::internal::{Shards, resp::Value as Reply, slot_of};
use emberkeep_storage::{DataType, Element, UnixMillis};

use super::{
    connection::Trouble,
    source::{BATCH_BYTES, Kind, Lifetime, Source, Text, Value, batches, bulks, page},
    spool::Spool,
    stream::{self, Asker},
};
use crate::rdb::{TIMED_SET, collection::Decoder, payload, string::LEN_MAX};

/// A collection that takes more memory is read in pages.
const DUMPED_BYTES_MAX: u64 = 64 << 20;
/// The assumed size of an element if the server does not report the memory usage of a key.
const ELEMENT_BYTES: u64 = 256;
const PAGE_ELEMENTS_MAX: u64 = 1000;
/// How often a list is read before it counts as [`Fetched::Restless`].
const LIST_TRIES: usize = 3;

/// Why a [`Fetched::Restless`] key is not copied.
pub(crate) const RESTLESS: &str = "this large list keeps changing: pause its writers";

/// A key that holds a collection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Wanted<'k> {
    pub key: &'k [u8],
    data_type: DataType,
    /// The estimated size.
    bytes: u64,
}

/// A key as it was read.
#[derive(Debug)]
pub(crate) enum Fetched {
    /// A string.
    Text(Text),
    /// A type that is not copied.
    Other(String),
    /// The elements, and the TTL in milliseconds.
    Collection(Spool, Option<u64>),
    /// The key has expired or was deleted meanwhile.
    Gone,
    /// The key has moved to another node.
    Moved,
    /// The key has changed its type meanwhile.
    Changed,
    /// A list that has changed each time that it was read in pages.
    Restless,
}

impl Fetched {
    pub(crate) fn has_timed_fields(&self) -> bool {
        matches!(self, Fetched::Collection(spool, _) if spool.encoder.earliest.is_some())
    }
}

/// Why reading in pages has ended early.
pub(super) enum Stop {
    Moved,
    Changed,
    /// Members of the set have TTLs.
    TimedSet,
    /// The server has answered with this error.
    Refused(String),
    Trouble(Trouble),
}

impl From<Trouble> for Stop {
    fn from(trouble: Trouble) -> Stop {
        Stop::Trouble(trouble)
    }
}

impl Source {
    /// Reads keys of any type, and passes each to `each`. Memory holds one batch of them.
    pub(crate) fn read(
        &mut self,
        keys: &[Vec<u8>],
        lifetime: Lifetime,
        mut each: impl FnMut(&[u8], Fetched) -> Result<(), Trouble>,
    ) -> Result<(), Trouble> {
        let (mut strings, mut collections) = (Vec::new(), Vec::new());
        for (key, kind) in keys.iter().zip(self.kinds(keys)?) {
            match kind {
                Kind::Text(len) => strings.push((&key[..], len)),
                Kind::Collection(data_type) => collections.push((&key[..], data_type)),
                Kind::Other(kind) => each(key, Fetched::Other(kind))?,
                Kind::Gone => each(key, Fetched::Gone)?,
                Kind::Moved => each(key, Fetched::Moved)?,
            }
        }
        for batch in batches(strings) {
            for (key, value) in batch.iter().zip(self.values(&batch, lifetime)?) {
                let fetched = match value {
                    Value::Text(text) => Fetched::Text(text),
                    Value::Changed => Fetched::Changed,
                    Value::Gone => Fetched::Gone,
                    Value::Moved => Fetched::Moved,
                };
                each(key, fetched)?;
            }
        }
        for batch in self.plan(&collections)? {
            for (wanted, fetched) in batch.iter().zip(self.collections(&batch, lifetime)?) {
                each(wanted.key, fetched)?;
            }
        }
        Ok(())
    }

    /// Groups keys so that the collections of each group can be requested at once.
    pub(crate) fn plan<'k>(
        &mut self,
        keys: &[(&'k [u8], DataType)],
    ) -> Result<Vec<Vec<Wanted<'k>>>, Trouble> {
        for (key, data_type) in keys {
            let count: &[u8] = match data_type {
                DataType::List => b"LLEN",
                DataType::Hash => b"HLEN",
                DataType::Set => b"SCARD",
                DataType::SortedSet => b"ZCARD",
                DataType::Stream => b"XLEN",
            };
            self.connection.stage(&[b"MEMORY", b"USAGE", key]);
            self.connection.stage(&[count, key]);
        }
        let replies = self.connection.send()?;
        Ok(batches(keys.iter().zip(replies.chunks(2)).map(|(&(key, data_type), replies)| {
            let bytes = match replies {
                [Reply::Int(bytes), _] => bytes.unsigned_abs(),
                [_, Reply::Int(len)] => len.unsigned_abs().saturating_mul(ELEMENT_BYTES),
                _ => 0,
            };
            (Wanted { key, data_type, bytes }, bytes.min(LEN_MAX))
        })))
    }

    /// The collections of one group.
    pub(crate) fn collections(
        &mut self,
        keys: &[Wanted<'_>],
        lifetime: Lifetime,
    ) -> Result<Vec<Fetched>, Trouble> {
        let is_dumped = |wanted: &&Wanted<'_>| wanted.bytes <= DUMPED_BYTES_MAX;
        for Wanted { key, .. } in keys.iter().filter(is_dumped) {
            self.connection.stage(&[b"MULTI"]);
            self.connection.stage(&[b"DUMP", key]);
            self.connection.stage(&[lifetime.command().as_bytes(), key]);
            self.connection.stage(&[b"EXEC"]);
        }
        let (mut replies, mut all) = (self.connection.send()?.into_iter(), Vec::with_capacity(keys.len()));
        for wanted in keys {
            let dumped = if is_dumped(&wanted) { replies.nth(3) } else { None };
            // An error that is not specific to `DUMP` recurs when the key is read in pages.
            let fetched = match dumped.map(|reply| of_dump(&reply)).transpose()?.flatten() {
                Some(fetched) => fetched,
                None => self.in_pages(wanted, lifetime)?,
            };
            if let Fetched::Moved = fetched {
                self.redirected.add(&std::iter::once(slot_of(wanted.key)).collect());
            }
            all.push(fetched);
        }
        Ok(all)
    }

    fn in_pages(&mut self, wanted: &Wanted<'_>, lifetime: Lifetime) -> Result<Fetched, Trouble> {
        for _ in 0..LIST_TRIES {
            let read = self.pages(wanted, lifetime);
            if wanted.data_type == DataType::List && read.is_err() {
                self.connection.stage(&[b"UNWATCH"]);
                self.connection.send()?;
            }
            match read {
                Ok(Fetched::Restless) => {}
                Ok(fetched) => return Ok(fetched),
                Err(Stop::Moved) => return Ok(Fetched::Moved),
                Err(Stop::Changed) => return Ok(Fetched::Changed),
                Err(Stop::TimedSet) => return Ok(Fetched::Other(TIMED_SET.to_owned())),
                Err(Stop::Refused(text)) => return Err(self.connection.refused(&text)),
                Err(Stop::Trouble(trouble)) => return Err(trouble),
            }
        }
        Ok(Fetched::Restless)
    }

    fn pages(
        &mut self,
        &Wanted { key, data_type, .. }: &Wanted<'_>,
        lifetime: Lifetime,
    ) -> Result<Fetched, Stop> {
        if data_type == DataType::List {
            self.ask_about_key(&[b"WATCH", key])?;
        }
        let left = self.ask_about_key(&[lifetime.command().as_bytes(), key])?;
        if data_type == DataType::Stream {
            return match stream::fetch(self, key) {
                Ok(spool) => {
                    with_lifetime(spool, &left).ok_or_else(|| self.unexpected(lifetime.command(), &left))
                }
                // The key or one of its groups was deleted meanwhile.
                Err(Stop::Refused(text)) if text.starts_with("NOGROUP") || text == "ERR no such key" => {
                    Err(Stop::Changed)
                }
                Err(stop) => Err(stop),
            };
        }
        let (mut spool, mut seen) = (Spool::new(data_type), Seen::default());
        let (mut cursor, mut count) = (0, 16);
        loop {
            let (next, words) = match self.page(key, data_type, cursor, count) {
                // The reply may have been too long.
                Err(Stop::Refused(_)) if count > 1 => {
                    count = 1;
                    continue;
                }
                page => page?,
            };
            for element in self.elements(key, data_type, &words)? {
                if data_type == DataType::List || seen.is_new(element.name) {
                    spool.push(&element)?;
                }
            }
            if next == 0 {
                break;
            }
            let bytes = words.iter().map(|word| word.len() as u64).sum::<u64>().max(1);
            (cursor, count) = (next, (count * BATCH_BYTES / 2 / bytes).clamp(1, PAGE_ELEMENTS_MAX));
        }
        if data_type == DataType::List {
            self.ask_about_key(&[b"MULTI"])?;
            if !matches!(self.ask_about_key(&[b"EXEC"])?, Reply::Array(_)) {
                return Ok(Fetched::Restless);
            }
        } else if matches!(self.ask_about_key(&[b"TYPE", key])?, Reply::Simple(name) if name == "none") {
            return Ok(Fetched::Gone);
        }
        with_lifetime(spool, &left)
            .ok_or_else(|| self.connection.unexpected(lifetime.command(), &left).into())
    }

    /// The next cursor, which is 0 at the end, and the words of about `count` elements.
    fn page(
        &mut self,
        key: &[u8],
        data_type: DataType,
        cursor: u64,
        count: u64,
    ) -> Result<(u64, Vec<Vec<u8>>), Stop> {
        let (from, last, wanted) =
            (cursor.to_string(), cursor.saturating_add(count - 1).to_string(), count.to_string());
        let command = match data_type {
            DataType::List => {
                let reply = self.ask_about_key(&[b"LRANGE", key, from.as_bytes(), last.as_bytes()])?;
                let words = bulks(&reply).ok_or_else(|| self.connection.unexpected("LRANGE", &reply))?;
                return Ok((if (words.len() as u64) < count { 0 } else { cursor + count }, words));
            }
            DataType::Hash => "HSCAN",
            DataType::Set => "SSCAN",
            DataType::SortedSet => "ZSCAN",
            DataType::Stream => unreachable!("a stream has pages of its own"),
        };
        let reply =
            self.ask_about_key(&[command.as_bytes(), key, from.as_bytes(), b"COUNT", wanted.as_bytes()])?;
        let page = page(&reply).ok_or_else(|| self.connection.unexpected(command, &reply))?;
        Ok((page.cursor, page.keys))
    }

    /// The elements in the words of a page. Asks for the deadlines of fields and members.
    fn elements<'w>(
        &mut self,
        key: &[u8],
        data_type: DataType,
        words: &'w [Vec<u8>],
    ) -> Result<Vec<Element<'w>>, Stop> {
        let element = |words: &'w [Vec<u8>]| match (data_type, words) {
            (DataType::List | DataType::Set, [name]) => Some(Element::new(name)),
            (DataType::Hash, [name, value]) => Some(Element::field(name, value)),
            (DataType::SortedSet, [name, score]) => {
                let score: f64 = std::str::from_utf8(score).ok()?.parse().ok()?;
                (!score.is_nan()).then(|| Element::scored(name, score))
            }
            _ => None,
        };
        let width = if matches!(data_type, DataType::List | DataType::Set) { 1 } else { 2 };
        let elements: Option<Vec<_>> = words.chunks(width).map(element).collect();
        let elements = elements.ok_or_else(|| self.connection.unexpected("a scan of a key", &Reply::Nil))?;
        let (command, word) = match data_type {
            _ if elements.is_empty() => return Ok(elements),
            DataType::Hash => ("HPEXPIRETIME", "FIELDS"),
            DataType::Set if self.connection.may_have_timed_members()? => ("SPEXPIRETIME", "MEMBERS"),
            _ => return Ok(elements),
        };
        let count = elements.len().to_string();
        let mut request = vec![command.as_bytes(), key, word.as_bytes(), count.as_bytes()];
        request.extend(elements.iter().map(|field| field.name));
        let ends = match self.ask_about_key(&request) {
            // This server has no such TTLs.
            Err(Stop::Refused(text)) if text.starts_with("ERR unknown command") => return Ok(elements),
            reply => match reply? {
                Reply::Array(ends) if ends.len() == elements.len() => ends,
                reply => return Err(self.connection.unexpected(command, &reply).into()),
            },
        };
        let timed = |(field, end)| match end {
            Reply::Int(-2) => None,
            Reply::Int(-1) => Some(Ok(field)),
            Reply::Int(0..) if data_type == DataType::Set => Some(Err(Stop::TimedSet)),
            Reply::Int(at @ 0..) => {
                Some(Ok(Element { deadline: Some(UnixMillis(at.unsigned_abs())), ..field }))
            }
            reply => Some(Err(self.connection.unexpected(command, &reply).into())),
        };
        elements.into_iter().zip(ends).filter_map(timed).collect()
    }

    fn ask_about_key(&mut self, words: &[&[u8]]) -> Result<Reply, Stop> {
        self.connection.stage(words);
        match self.connection.send()?.pop().expect("one command has one reply") {
            Reply::Error(text) if Shards::is_redirect(&text) => Err(Stop::Moved),
            Reply::Error(text) if text.starts_with("WRONGTYPE") => Err(Stop::Changed),
            Reply::Error(text) => Err(Stop::Refused(text)),
            reply => Ok(reply),
        }
    }
}

impl Asker for Source {
    type Stop = Stop;

    fn ask(&mut self, words: &[&[u8]]) -> Result<Reply, Stop> {
        self.ask_about_key(words)
    }

    fn unexpected(&self, command: &str, reply: &Reply) -> Stop {
        self.connection.unexpected(command, reply).into()
    }
}

/// The hashes of the names seen so far, because a scan may return an element twice.
#[derive(Default)]
struct Seen {
    hashers: [RandomState; 2],
    hashes: HashSet<[u64; 2]>,
}

impl Seen {
    fn is_new(&mut self, name: &[u8]) -> bool {
        self.hashes.insert(self.hashers.each_ref().map(|hasher| hasher.hash_one(name)))
    }
}

/// Reads the reply to a transaction of `DUMP` and the lifetime. `None` if it does not hold a known collection.
fn of_dump(reply: &Reply) -> Result<Option<Fetched>, Trouble> {
    let Reply::Array(replies) = reply else { return Ok(None) };
    let (dumped, left) = match &replies[..] {
        [Reply::Nil, _] => return Ok(Some(Fetched::Gone)),
        [Reply::Bulk(dumped), left] => (dumped, left),
        _ => return Ok(None),
    };
    let Some(([kind, value @ ..], dialect)) = payload::open(dumped) else { return Ok(None) };
    let input = &mut &*value;
    let Ok(Some(mut decoder)) = Decoder::begin(*kind, dialect, input, LEN_MAX) else { return Ok(None) };
    let mut spool = Spool::new(decoder.data_type);
    loop {
        match decoder.next(input) {
            Ok(Some(element)) => spool.push(&element)?,
            Ok(None) => break,
            Err(_) => return Ok(None),
        }
    }
    Ok(with_lifetime(spool, left).filter(|_| input.is_empty() && decoder.skipped_len().is_none()))
}

fn with_lifetime(spool: Spool, lifetime: &Reply) -> Option<Fetched> {
    match *lifetime {
        Reply::Int(0 | -2) => Some(Fetched::Gone),
        Reply::Int(_) if spool.encoder.len == 0 => Some(Fetched::Gone),
        Reply::Int(-1) => Some(Fetched::Collection(spool, None)),
        Reply::Int(ms @ 1..) => Some(Fetched::Collection(spool, Some(ms.unsigned_abs()))),
        _ => None,
    }
}
