//! Writes the data of a node as a dump file: its keys, its functions, and the popped elements that may not have been delivered.
//!
//! As in an export, each key is whole, but the file is not of one moment.

use std::{
    collections::HashSet,
    io::{self, Write},
};

use super::redelivery::Undelivered;
use crate::{
    node::{AckBarrier, Cursor, DATABASES, DataType, Element, Entry, Key, Node},
    rdb::{
        Writer,
        collection::{Dialect, Encoder},
    },
};

/// Entries of one page of the scan. They are shared with the cache, not copied.
const PAGE: usize = 64;
/// The first property of each file. Its value names the data set.
pub const ORIGIN: &str = "emberkeep-data-set";

/// The oldest server that must read a file. Deadlines of fields need Redis 7.4, or Valkey 9 and its own encoding.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReadBy {
    /// The version of Debian 12.
    Redis70,
    Redis72,
    Valkey9,
}

impl ReadBy {
    fn dialect(self) -> Dialect {
        if self == ReadBy::Valkey9 { Dialect::Valkey } else { Dialect::Redis }
    }
}

/// Names the data set. It is short enough to be stored without compression.
fn origin(node: &Node) -> String {
    let id = node.engine().data_set().map_or(0, |data_set| u128::from_be_bytes(data_set.id));
    format!("id-{:016x}", id >> 64)
}

/// Blocks. Also returns whether a field of a hash has a deadline.
pub fn write<W: Write>(node: &Node, read_by: ReadBy, out: W) -> io::Result<(W, bool)> {
    let standing = || node.placement().map(|placement| placement.served());
    let before = standing();
    let mut dump =
        Dump { node, file: Writer::of_dialect(out, read_by.dialect())?, read_by, has_timed_fields: false };
    dump.file.property(ORIGIN, &origin(node))?;
    let functions = node.config().functions(&mut AckBarrier::default()).map_err(io::Error::other)?;
    node.engine().committed_config().wait().map_err(io::Error::other)?;
    functions.libraries.iter().try_for_each(|library| dump.file.library(&library.code))?;
    // Read before the lists, so an element that is pushed back meanwhile is written twice, and is not lost.
    let undelivered = Undelivered::read(node).map_err(io::Error::other)?;
    (0..DATABASES).try_for_each(|namespace| dump.database(namespace, &undelivered))?;
    if standing() != before {
        return Err(io::Error::other("slots have moved meanwhile"));
    }
    Ok((dump.file.finish()?, dump.has_timed_fields))
}

struct Dump<'n, W> {
    node: &'n Node,
    file: Writer<W>,
    read_by: ReadBy,
    has_timed_fields: bool,
}

impl<W: Write> Dump<'_, W> {
    fn database(&mut self, namespace: u16, undelivered: &Undelivered) -> io::Result<()> {
        let (engine, lists) = (self.node.engine(), undelivered.of(namespace));
        let count = engine.count(namespace).map_err(io::Error::other)?;
        if count == 0 && lists.is_empty() {
            return Ok(());
        }
        self.file.database(namespace.into(), count, 0)?;
        for (bytes, ends) in &lists {
            self.list(Key { namespace, bytes }, ends)?;
        }
        let (mut next, mut seen) = (Some(Cursor::START), HashSet::new());
        while let Some(cursor) = next {
            let page =
                engine.scan(cursor, Key { namespace, bytes: b"" }, PAGE).wait().map_err(io::Error::other)?;
            // Redis refuses a file with the same key twice. One that is written again comes in the same part of the index.
            let names = || page.entries.iter().map(|entry| entry.key().bytes.to_vec());
            for (entry, _) in engine
                .load_each(page.entries.clone())
                .zip(names())
                .filter(|(_, name)| !lists.contains_key(&name[..]) && seen.insert(name.clone()))
            {
                self.entry(&entry.map_err(io::Error::other)?)?;
            }
            if page.next.is_some_and(Cursor::is_restart) {
                return Err(io::Error::other("this node has reloaded its data meanwhile"));
            }
            if page.next.is_some_and(|next| next.part() != cursor.part()) {
                seen = names().collect();
            }
            next = page.next;
        }
        Ok(())
    }

    /// Adds a list, with these elements before and behind its own.
    fn list(&mut self, key: Key<'_>, [left, right]: &[Vec<&[u8]>; 2]) -> io::Result<()> {
        let engine = self.node.engine();
        let found = engine.peek(key).wait().map_err(io::Error::other)?;
        let entry = engine.load_each(Vec::from_iter(found)).next().transpose().map_err(io::Error::other)?;
        if let Some(other) = entry.as_ref().filter(|entry| entry.data_type() != Some(DataType::List)) {
            tracing::warn!("the dump file lacks undelivered elements, because their key is no longer a list");
            return self.entry(other);
        }
        let list = entry.as_ref().and_then(|entry| entry.collection(engine.now()));
        let element = |name| Element { name, ..Element::default() };
        let own = list.iter().flat_map(|list| list.iter());
        let elements = left.iter().copied().map(element).chain(own).chain(right.iter().copied().map(element));
        self.collection(
            key.bytes,
            DataType::List,
            entry.as_ref().and_then(|entry| self.expires(entry)),
            elements,
        )
    }

    fn expires(&self, entry: &Entry) -> Option<u64> {
        entry.deadline().map(|at| self.node.engine().moment().to_system(at).0)
    }

    fn entry(&mut self, entry: &Entry) -> io::Result<()> {
        let (moment, key, expires) = (self.node.engine().moment(), entry.key().bytes, self.expires(entry));
        let Some(collection) = entry.collection(moment.engine_now()) else {
            return self.file.entry(key, &entry.value().map_err(io::Error::other)?, expires);
        };
        let elements = collection
            .iter()
            .map(|element| Element { deadline: element.deadline.map(|at| moment.to_system(at)), ..element });
        self.collection(key, collection.data_type(), expires, elements)
    }

    fn collection<'e>(
        &mut self,
        key: &[u8],
        data_type: DataType,
        expires: Option<u64>,
        mut elements: impl Iterator<Item = Element<'e>> + Clone,
    ) -> io::Result<()> {
        let mut encoder = Encoder::new(data_type, self.read_by.dialect());
        if self.read_by == ReadBy::Redis70 {
            encoder.suit_redis_7_0();
        }
        elements.clone().for_each(|element| encoder.count(&element));
        // All fields of a hash may have expired.
        if encoder.len == 0 {
            return Ok(());
        }
        self.has_timed_fields |= encoder.earliest.is_some();
        self.file.collection(key, &encoder, expires)?;
        elements.try_for_each(|element| self.file.element(&mut encoder, &element))?;
        self.file.end_collection(&mut encoder)
    }
}
