//! Copies one page: the keys of a reply to `SCAN`, or a sequence of entries of a file.

use std::borrow::Cow;

use emberkeep_storage::Element;

use super::{
    connection::Trouble,
    fetch::{Fetched, RESTLESS},
    input::{self, Input},
    omissions::Omission,
    source::{About, BATCH_BYTES, Kind, Lifetime, Source, Text, Value, batches},
    storing::{Batch, Storing},
    target::Entry,
};
use crate::{error::Error, export::Part, node::skew::Skew};

/// A file that is being read.
pub(super) struct Reading {
    pub about: About,
    pub input: Input,
    /// Keys that were read to their end, in this run.
    pub read: u64,
    /// The entries that the target has not acknowledged yet.
    pub page: Vec<input::Entry>,
}

impl Reading {
    /// Reads the next page, unless the last one is still to be acknowledged. Skips the first `done` keys of the file, and those of
    /// other databases than `db`.
    pub(super) fn fill(&mut self, done: u64, page_keys: u64, db: Option<u32>) -> Result<(), Error> {
        if !self.page.is_empty() {
            return Ok(());
        }
        let mut bytes = 0;
        while bytes < BATCH_BYTES && (self.page.len() as u64) < page_keys {
            let Some(entry) = self.input.next_entry()? else { break };
            let is_wanted = self.read >= done && db.is_none_or(|db| db == entry.db);
            self.read += u64::from(entry.ends_key());
            if is_wanted {
                bytes += entry.key.len() as u64;
                bytes += match &entry.value {
                    input::Value::Text(value, _) => value.len() as u64,
                    input::Value::Part(part) if part.is_whole() => part.elements.bytes().len() as u64,
                    // A part ends the page, because only the last part that was written can be repeated.
                    input::Value::Part(_) => BATCH_BYTES,
                    input::Value::TooLong(_) | input::Value::Other(_) => 0,
                };
                self.page.push(entry);
            }
        }
        Ok(())
    }
}

impl Storing<'_> {
    /// Stores entries of a file.
    pub(super) fn copy_entries(&mut self, page: &[input::Entry]) -> Result<(), Trouble> {
        for of_db in page.chunk_by(|a, b| a.db == b.db) {
            let (db, mut batch) = (of_db[0].db, Batch::with_capacity(of_db.len()));
            for input::Entry { key, value, expires, is_protected, .. } in of_db {
                if *is_protected {
                    self.omit(Omission::Protections, db, key);
                }
                match value {
                    input::Value::Text(value, content_type) => {
                        let entry = Entry::string(key, Cow::Borrowed(value), content_type.clone(), *expires);
                        self.string(db, entry, &mut batch);
                    }
                    input::Value::Part(part) => self.part(key, part, &mut batch)?,
                    input::Value::TooLong(len) => self.too_long(db, key, *len)?,
                    input::Value::Other(kind) => self.skip(db, key, kind),
                }
            }
            self.flush(db, &mut batch)?;
        }
        Ok(())
    }

    /// Notes those of these keys that the server never evicts.
    pub(super) fn note_protections(
        &mut self,
        source: &mut Source,
        db: u32,
        keys: &[Vec<u8>],
    ) -> Result<(), Trouble> {
        for (key, _) in keys.iter().zip(source.are_protected(keys)?).filter(|(_, is_protected)| *is_protected)
        {
            self.omit(Omission::Protections, db, key);
        }
        Ok(())
    }

    /// Reads the values of keys from a server, and stores them.
    pub(super) fn copy_keys(
        &mut self,
        source: &mut Source,
        db: u32,
        keys: &[Vec<u8>],
    ) -> Result<(), Trouble> {
        let (mut strings, mut collections) = (Vec::new(), Vec::new());
        for (key, kind) in keys.iter().zip(source.kinds(keys)?) {
            match kind {
                Kind::Text(len) => match self.target.too_long(key, len) {
                    Some(why) => self.counts.refuse(db, key, &why),
                    None => strings.push((&key[..], len)),
                },
                Kind::Collection(data_type) => collections.push((&key[..], data_type)),
                Kind::Gone => self.counts.expired += 1,
                Kind::Moved => {}
                Kind::Other(kind) => self.skip(db, key, &kind),
            }
        }
        for keys in batches(strings) {
            // Read before the lifetimes, so that a delay can only make them shorter.
            let (now, mut batch) = (self.target.now(), Batch::new());
            for (key, value) in keys.iter().zip(source.values(&keys, Lifetime::Left)?) {
                match value {
                    Value::Text(Text { value, expires: left, content_type }) => {
                        let entry = Entry::string(key, Cow::Owned(value), content_type, end(now, left));
                        self.string(db, entry, &mut batch);
                    }
                    Value::Gone => self.counts.expired += 1,
                    Value::Moved => {}
                    Value::Changed => self.counts.refuse(db, key, CHANGED),
                }
            }
            self.flush(db, &mut batch)?;
        }
        for keys in source.plan(&collections)? {
            let (now, mut batch) = (self.target.now(), Batch::new());
            let fetched = source.collections(&keys, Lifetime::Left)?;
            // Fields come with deadlines, not with TTLs.
            let skew = match fetched.iter().any(Fetched::has_timed_fields) {
                true => self.target.skew_of(&mut source.connection)?,
                false => Skew::default(),
            };
            for (key, fetched) in keys.iter().map(|wanted| wanted.key).zip(fetched) {
                match fetched {
                    Fetched::Collection(spool, left) => {
                        for part in spool.into_parts(db, key, end(now, left)) {
                            self.part(key, &without_skew(part?, skew), &mut batch)?;
                        }
                    }
                    Fetched::Gone => self.counts.expired += 1,
                    Fetched::Moved => {}
                    Fetched::Changed | Fetched::Text(_) => self.counts.refuse(db, key, CHANGED),
                    Fetched::Other(kind) => self.skip(db, key, &kind),
                    Fetched::Restless => self.counts.refuse(db, key, RESTLESS),
                }
            }
            self.flush(db, &mut batch)?;
        }
        Ok(())
    }
}

const CHANGED: &str = "it changed its type while it was read";

fn end(now: u64, left: Option<u64>) -> Option<u64> {
    left.map(|left| now.saturating_add(left))
}

/// Converts the deadlines of fields to the clock of the target.
fn without_skew(mut part: Part, skew: Skew) -> Part {
    if skew != Skew::default() {
        for element in part.elements.take().iter() {
            part.elements
                .push(&Element { deadline: element.deadline.map(|at| skew.to_local(at)), ..element });
        }
    }
    part
}
