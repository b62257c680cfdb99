//! Writes a dump file from start to end.

use std::io::{self, Write};

use emberkeep_storage::Element;

use super::{
    AUX, CONTENT_TYPE, END, EXPIRES_MS, FUNCTION, RESIZE_DB, SELECT_DB, STRING,
    checksum::Summed,
    collection::{Dialect, Encoder},
    string,
};

/// The first version with a fixed byte order of times. Redis 5.0 and later load it.
const HEADER: &[u8] = b"REDIS0009";
/// Valkey reads its own types only behind this one.
const VALKEY_HEADER: &[u8] = b"VALKEY080";

/// A dump file that is being written. It is complete after [`Writer::finish`].
#[derive(Debug)]
pub struct Writer<W> {
    out: Summed<W>,
}

impl<W: Write> Writer<W> {
    /// Writes the header.
    ///
    /// # Errors
    /// The errors of `out`, as in every method of this type.
    pub fn new(out: W) -> io::Result<Writer<W>> {
        Writer::of_dialect(out, Dialect::Redis)
    }

    /// Writes the header of a file whose encoders have this dialect.
    pub(crate) fn of_dialect(out: W, dialect: Dialect) -> io::Result<Writer<W>> {
        let mut out = Summed::new(out);
        out.write_all(if dialect == Dialect::Valkey { VALKEY_HEADER } else { HEADER })?;
        Ok(Writer { out })
    }

    /// Adds a property of the file. Redis ignores one that it does not know.
    pub(crate) fn property(&mut self, name: &str, value: &str) -> io::Result<()> {
        self.out.write_all(&[AUX])?;
        [name, value].iter().try_for_each(|text| string::write(&mut self.out, text.as_bytes()))
    }

    /// Gives the next string a content type.
    pub(crate) fn content_type(&mut self, content_type: Option<&str>) -> io::Result<()> {
        content_type.map_or(Ok(()), |content_type| self.property(CONTENT_TYPE, content_type))
    }

    /// Adds a library of functions. The file then needs Redis 7.0.
    pub(crate) fn library(&mut self, code: &[u8]) -> io::Result<()> {
        self.out.write_all(&[FUNCTION])?;
        string::write(&mut self.out, code)
    }

    /// Begins a database of about `keys` keys, of which `timed` expire.
    pub fn database(&mut self, db: u32, keys: u64, timed: u64) -> io::Result<()> {
        self.select(db)?;
        self.out.write_all(&[RESIZE_DB])?;
        string::write_length(&mut self.out, keys)?;
        string::write_length(&mut self.out, timed)
    }

    /// Continues a database that was begun earlier.
    pub(crate) fn select(&mut self, db: u32) -> io::Result<()> {
        self.out.write_all(&[SELECT_DB])?;
        string::write_length(&mut self.out, db.into())
    }

    /// Adds a string to the database; `expires` is in milliseconds since 1970. Redis refuses a file that
    /// has the same key twice.
    pub fn entry(&mut self, key: &[u8], value: &[u8], expires: Option<u64>) -> io::Result<()> {
        self.key(STRING, key, expires)?;
        string::write(&mut self.out, value)
    }

    /// Adds a collection. The elements that `encoder` has counted must follow, and then its end.
    pub(crate) fn collection(
        &mut self,
        key: &[u8],
        encoder: &Encoder,
        expires: Option<u64>,
    ) -> io::Result<()> {
        self.key(encoder.kind(), key, expires)?;
        encoder.begin(&mut self.out)
    }

    pub(crate) fn element(&mut self, encoder: &mut Encoder, element: &Element<'_>) -> io::Result<()> {
        encoder.element(&mut self.out, element)
    }

    pub(crate) fn end_collection(&mut self, encoder: &mut Encoder) -> io::Result<()> {
        encoder.end(&mut self.out)
    }

    fn key(&mut self, kind: u8, key: &[u8], expires: Option<u64>) -> io::Result<()> {
        if let Some(at) = expires {
            self.out.write_all(&[EXPIRES_MS])?;
            self.out.write_all(&at.to_le_bytes())?;
        }
        self.out.write_all(&[kind])?;
        string::write(&mut self.out, key)
    }

    /// Writes the end and the checksum.
    pub fn finish(mut self) -> io::Result<W> {
        self.out.write_all(&[END])?;
        let crc = self.out.crc;
        self.out.write_all(&crc.to_le_bytes())?;
        Ok(self.out.inner)
    }
}
