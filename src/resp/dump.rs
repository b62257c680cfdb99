//! Writes the data of a node as a dump file: its keys, its functions, and the popped elements that may not have been delivered.
//!
//! The file is of one moment, because the keys and the popped elements come from one frozen view of the engine. If the view cannot
//! keep that moment, writing fails, and the file lacks its end.

use std::io::{self, Write};

use super::redelivery::Undelivered;
use crate::{
    databases::DATABASES,
    node::{AckBarrier, DataType, Element, Entry, Key, Node, UnixMillis},
    rdb::{
        Writer,
        collection::{Dialect, Encoder},
    },
};

/// The first property of each file. Its value names the data set.
pub(super) const ORIGIN: &str = "emberkeep-data-set";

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

/// Writes the dump to `out`, blocking the thread. Returns `out`, and whether any field of a hash has a deadline.
pub(super) fn write<W: Write>(node: &Node, read_by: ReadBy, out: W) -> io::Result<(W, bool)> {
    let served = || node.topology().placement().map(|placement| placement.served());
    let (engine, served_before) = (node.engine(), served());
    let mut view = engine.freeze().map_err(io::Error::other)?;
    let file = Writer::of_dialect(out, read_by.dialect())?;
    let mut dump =
        Dump { node, file, read_by, now: view.now(), databases: Vec::new(), has_timed_fields: false };
    dump.file.property(ORIGIN, &origin(node))?;
    let functions = node.config().functions(&mut AckBarrier::default()).map_err(io::Error::other)?;
    engine.committed_config().wait().map_err(io::Error::other)?;
    functions.libraries.iter().try_for_each(|library| dump.file.library(library.code.as_bytes()))?;
    let undelivered = Undelivered::read(node, &mut view).map_err(io::Error::other)?;
    let mut popped = Vec::from_iter((0..DATABASES).map(|namespace| undelivered.of(namespace)));
    while let Some(page) = view.next_page().map_err(io::Error::other)? {
        for entry in engine.load_each(page) {
            let entry = entry.map_err(io::Error::other)?;
            match popped[usize::from(entry.key().namespace)].remove(entry.key().bytes) {
                Some(ends) => dump.list(entry.key(), Some(&entry), &ends)?,
                None => dump.entry(&entry)?,
            }
        }
    }
    // These lists consist only of popped elements.
    for (namespace, lists) in (0..DATABASES).zip(&popped) {
        lists.iter().try_for_each(|(bytes, ends)| dump.list(Key { namespace, bytes }, None, ends))?;
    }
    let mut out = dump.file.finish()?;
    // The files of the other sets may lack the keys that have moved. This one is whole, and `export` follows the slots itself.
    if served() != served_before {
        out.flush()?;
        return Err(io::Error::other("slots have moved meanwhile"));
    }
    Ok((out, dump.has_timed_fields))
}

struct Dump<'n, W> {
    node: &'n Node,
    file: Writer<W>,
    read_by: ReadBy,
    /// The time of the engine at the moment of the file.
    now: UnixMillis,
    /// The databases that the file has begun. The selected one is the last.
    databases: Vec<u16>,
    has_timed_fields: bool,
}

impl<W: Write> Dump<'_, W> {
    /// Selects the database of the next key. A key that changes during the dump is written out of turn.
    fn select(&mut self, namespace: u16) -> io::Result<()> {
        if self.databases.last() == Some(&namespace) {
            return Ok(());
        }
        if self.databases.contains(&namespace) {
            self.databases.retain(|begun| *begun != namespace);
            self.file.select(namespace.into())?;
        } else {
            let count = self.node.engine().count(namespace).map_err(io::Error::other)?;
            self.file.database(namespace.into(), count, 0)?;
        }
        self.databases.push(namespace);
        Ok(())
    }

    /// Adds a list, with these elements before and behind its own.
    fn list(
        &mut self,
        key: Key<'_>,
        entry: Option<&Entry>,
        [left, right]: &[Vec<&[u8]>; 2],
    ) -> io::Result<()> {
        if let Some(other) = entry.filter(|entry| entry.data_type() != Some(DataType::List)) {
            tracing::warn!("the dump file lacks undelivered elements, because their key is no longer a list");
            return self.entry(other);
        }
        self.select(key.namespace)?;
        let list = entry.and_then(|entry| entry.collection(self.now));
        let element = |name| Element { name, ..Element::default() };
        let own = list.iter().flat_map(|list| list.iter());
        let elements = left.iter().copied().map(element).chain(own).chain(right.iter().copied().map(element));
        self.collection(key.bytes, DataType::List, entry.and_then(|entry| self.expires(entry)), elements)
    }

    fn expires(&self, entry: &Entry) -> Option<u64> {
        entry.deadline().map(|at| self.node.engine().moment().to_system(at).0)
    }

    fn entry(&mut self, entry: &Entry) -> io::Result<()> {
        self.select(entry.key().namespace)?;
        let (moment, key, expires) = (self.node.engine().moment(), entry.key().bytes, self.expires(entry));
        let Some(collection) = entry.collection(self.now) else {
            self.file.content_type(entry.content_type())?;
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
