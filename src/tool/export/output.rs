//! The two formats behind one interface.

use std::{
    borrow::Cow,
    io::{self, Write},
};

use emberkeep_storage::UnixMillis;

use super::{
    super::import::{
        connection::Trouble,
        source::{Keys, Text},
        spool::Spool,
    },
    Format, unwritten,
};
use crate::{
    export::{Record, write_line, write_part},
    rdb::{
        self,
        collection::{Dialect, Encoder},
    },
};

/// Takes the keys of an export. Its errors are `Fatal`.
pub(crate) trait Sink {
    /// Begins a database that has about `keys` keys. The same one may begin again.
    fn database(&mut self, db: u32, keys: Keys) -> Result<(), Trouble>;

    fn entry(&mut self, db: u32, key: &[u8], text: &Text) -> Result<(), Trouble>;

    /// Returns the bytes of its names and values.
    fn collection(&mut self, db: u32, key: &[u8], spool: Spool, expires: Option<u64>)
    -> Result<u64, Trouble>;
}

/// A file that is being written.
pub(super) enum Output<W> {
    Ndjson(W),
    Rdb(rdb::Writer<W>, Dialect),
}

impl<W: Write> Output<W> {
    pub(super) fn new(format: Format, dialect: Dialect, out: W) -> io::Result<Output<W>> {
        match format {
            Format::Ndjson => Ok(Output::Ndjson(out)),
            Format::Rdb => rdb::Writer::of_dialect(out, dialect).map(|writer| Output::Rdb(writer, dialect)),
        }
    }

    fn write_entry(&mut self, db: u32, key: &[u8], text: &Text) -> io::Result<()> {
        let (value, content_type, expires) = (&text.value[..], text.content_type.as_deref(), text.expires);
        match self {
            Output::Ndjson(out) => {
                let record = Record {
                    database: u16::try_from(db).map_err(io::Error::other)?,
                    key: Cow::Borrowed(key),
                    value: Cow::Borrowed(value),
                    content_type: content_type.map(Cow::Borrowed),
                    deadline: expires.map(UnixMillis),
                };
                write_line(out, &record)?;
                out.write_all(b"\n")
            }
            Output::Rdb(writer, _) => {
                writer.content_type(content_type).and_then(|()| writer.entry(key, value, expires))
            }
        }
    }

    /// Adds a library of functions. Returns false if the format has none.
    pub(super) fn library(&mut self, code: &[u8]) -> io::Result<bool> {
        match self {
            Output::Ndjson(_) => Ok(false),
            Output::Rdb(writer, _) => writer.library(code).map(|()| true),
        }
    }

    /// Writes the end.
    pub(super) fn finish(self) -> io::Result<W> {
        match self {
            Output::Ndjson(out) => Ok(out),
            Output::Rdb(writer, _) => writer.finish(),
        }
    }
}

impl<W: Write> Sink for Output<W> {
    fn database(&mut self, db: u32, keys: Keys) -> Result<(), Trouble> {
        match self {
            Output::Ndjson(_) => Ok(()),
            Output::Rdb(writer, _) => {
                writer.database(db, keys.all, keys.timed).map_err(|e| Trouble::Fatal(unwritten(&e)))
            }
        }
    }

    fn entry(&mut self, db: u32, key: &[u8], text: &Text) -> Result<(), Trouble> {
        self.write_entry(db, key, text).map_err(|e| Trouble::Fatal(unwritten(&e)))
    }

    fn collection(
        &mut self,
        db: u32,
        key: &[u8],
        mut spool: Spool,
        expires: Option<u64>,
    ) -> Result<u64, Trouble> {
        let (unused, mut bytes) = (Encoder::new(spool.data_type(), Dialect::Redis), 0);
        let encoder = &mut std::mem::replace(&mut spool.encoder, unused);
        for part in spool.into_parts(db, key, expires) {
            let part = part?;
            bytes += part.elements.content_len();
            match self {
                Output::Ndjson(out) => write_part(out, &part).and_then(|()| out.write_all(b"\n")),
                Output::Rdb(writer, dialect) => {
                    encoder.dialect = *dialect;
                    let begun =
                        if part.offset == 0 { writer.collection(key, encoder, expires) } else { Ok(()) };
                    begun
                        .and_then(|()| {
                            part.elements.iter().try_for_each(|element| writer.element(encoder, &element))
                        })
                        .and_then(|()| if part.has_more { Ok(()) } else { writer.end_collection(encoder) })
                }
            }
            .map_err(|e| Trouble::Fatal(unwritten(&e)))?;
        }
        Ok(bytes)
    }
}
