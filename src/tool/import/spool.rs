//! A collection that was read from a server. A large one waits in a temporary file.

use std::io::{self, Read, Seek, Write};

use emberkeep_storage::{DataType, Element, UnixMillis};
use tempfile::SpooledTempFile;

use super::{connection::Trouble, source::BATCH_BYTES};
use crate::{
    export::{Elements, Part},
    rdb::collection::{Dialect, Encoder},
};

/// The elements of one collection, in parts.
#[derive(Debug)]
pub(crate) struct Spool {
    /// All parts but the last one, each prefixed with its length.
    file: SpooledTempFile,
    parts: u64,
    last: Elements,
    /// The encoder, which has counted the elements.
    pub encoder: Encoder,
}

impl Spool {
    pub(crate) fn new(data_type: DataType) -> Spool {
        let file = SpooledTempFile::new(BATCH_BYTES as usize);
        Spool {
            file,
            parts: 0,
            last: Elements::new(data_type),
            encoder: Encoder::new(data_type, Dialect::Redis),
        }
    }

    pub(crate) fn data_type(&self) -> DataType {
        self.last.data_type()
    }

    pub(crate) fn push(&mut self, element: &Element<'_>) -> Result<(), Trouble> {
        if !self.last.has_room(element) {
            let full = self.last.take();
            self.file.write_all(&full.bytes().len().to_le_bytes()).map_err(Trouble::no_scratch)?;
            self.file.write_all(full.bytes()).map_err(Trouble::no_scratch)?;
            self.parts += 1;
        }
        self.last.push(element);
        self.encoder.count(element);
        Ok(())
    }

    /// Returns the parts, labelled with this key.
    pub(crate) fn into_parts(
        mut self,
        db: u32,
        key: &[u8],
        expires: Option<u64>,
    ) -> impl Iterator<Item = Result<Part, Trouble>> {
        let mut part = Part::first(db, key, expires.map(UnixMillis), self.data_type());
        (0..=self.parts).map(move |number| {
            let has_more = number < self.parts;
            part.elements =
                if has_more { self.read(number).map_err(Trouble::no_scratch)? } else { self.last.take() };
            Ok(Part { has_more, ..part.split_off() })
        })
    }

    fn read(&mut self, number: u64) -> io::Result<Elements> {
        if number == 0 {
            self.file.rewind()?;
        }
        let mut len = [0; size_of::<usize>()];
        self.file.read_exact(&mut len)?;
        let mut bytes = vec![0; usize::from_le_bytes(len)];
        self.file.read_exact(&mut bytes)?;
        Elements::parse(self.data_type(), bytes).ok_or_else(|| io::ErrorKind::InvalidData.into())
    }
}
