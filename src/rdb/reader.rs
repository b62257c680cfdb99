//! Reads a dump file from start to end.

use std::io::{self, Read};

use emberkeep_storage::{DataType, Element};

use super::{
    AUX, CONTENT_TYPE, END, EXPIRES_MS, EXPIRES_SECONDS, FREQUENCY, FUNCTION, HASH_TEMPLATE, IDLE, KEY_META,
    MODULE_AUX, NO_EVICT, RESIZE_DB, SELECT_DB, SLOT_INFO, STRING,
    checksum::Summed,
    collection::{Decoder, Dialect},
    skip,
    string::{self, array, read_length, wrong},
    template::{self, Templates},
};

/// The first version with a checksum.
const SUMMED_SINCE: u32 = 5;
/// The length of the mark behind a file that was piped from a server.
const MARK_LEN: usize = 40;
/// The type of a string that was skipped because of its length.
const TOO_LONG: &str = "long string";
/// Longer properties are skipped. A content type has at most this length.
const PROPERTY_LEN_MAX: u64 = 255;
/// Why a file of Valkey 9.2 that begins with `VCS` is not read.
const COMPRESSED: &str =
    "Valkey has compressed it as a whole: send it CONFIG SET rdbcompression yes, and save again";
/// The most bytes of all libraries that are loaded, however long a value may be.
const CODES_BYTES_MAX: u64 = 16 << 20;
/// Why no part of an append-only file is read.
pub(crate) const APPEND_ONLY: &str = "it belongs to an append-only file of Redis, whose commands hold the latest writes: start \
                                      the server on it, and import from that server";

/// A dump file that is being read.
#[derive(Debug)]
pub struct Reader<R> {
    input: Summed<R>,
    version: u32,
    is_valkey: bool,
    /// Longer values are skipped.
    value_len_max: u64,
    /// The length of the last one that was skipped.
    skipped_len: Option<u64>,
    db: u32,
    /// The end is read and verified.
    is_over: bool,
    reads_collections: bool,
    /// The decoder of the last entry, if that is a collection.
    collection: Option<Decoder>,
    templates: Templates,
    /// The content type of the last entry.
    content_type: Option<String>,
    /// Redis never evicts the last entry.
    is_protected: bool,
    /// Commands may follow the file.
    is_base: bool,
    /// The code of the libraries that were not taken yet.
    codes: Vec<Vec<u8>>,
    /// The memory of `codes`.
    codes_bytes: u64,
}

/// A key with its value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// Its database.
    pub db: u32,
    /// Its key.
    pub key: Vec<u8>,
    /// Its value.
    pub value: Value,
    /// The expiry time in milliseconds since 1970. It may be in the past.
    pub expires: Option<u64>,
}

/// A value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Value {
    /// A string.
    Text(Vec<u8>),
    /// Another value, with its type. See [`Reader::read_collections`].
    Other(&'static str),
}

impl<R: Read> Reader<R> {
    /// Reads the header. `input` should be buffered, because the reads are small.
    ///
    /// # Errors
    /// `InvalidData` if this is not a dump file, `Unsupported` if Valkey has compressed it, and the errors of `input`.
    pub fn new(input: R) -> io::Result<Reader<R>> {
        let mut input = Summed::new(input);
        let header: [u8; 9] = array(&mut input).map_err(|e| placed(e, 0))?;
        if header.starts_with(b"VCS") {
            return Err(unsupported(COMPRESSED));
        }
        let digits = header.strip_prefix(b"REDIS").or(header.strip_prefix(b"VALKEY"));
        let version = digits.and_then(|digits| std::str::from_utf8(digits).ok()?.parse().ok());
        let version = version.ok_or_else(|| wrong("it is not a dump file of Redis"))?;
        let is_valkey = header.starts_with(b"VALKEY");
        Ok(Reader {
            input,
            version,
            is_valkey,
            value_len_max: string::LEN_MAX,
            skipped_len: None,
            db: 0,
            is_over: false,
            reads_collections: false,
            collection: None,
            templates: Templates::default(),
            content_type: None,
            is_protected: false,
            is_base: false,
            codes: Vec::new(),
            codes_bytes: 0,
        })
    }

    /// Skips longer strings instead of reading them, and gives them the type [`TOO_LONG`].
    pub(crate) fn limit_values(&mut self, len_max: u64) {
        self.value_len_max = len_max;
    }

    /// Reads the base of a stream of commands, such as an append-only file: leaves what follows the end unread.
    pub(crate) fn read_as_base(&mut self) {
        self.is_base = true;
    }

    /// The code of the function libraries since the last call.
    pub(crate) fn take_codes(&mut self) -> Vec<Vec<u8>> {
        self.codes_bytes = 0;
        std::mem::take(&mut self.codes)
    }

    /// The code of the function libraries that were not taken yet.
    pub(crate) fn codes(&self) -> &[Vec<u8>] {
        &self.codes
    }

    /// The content type of the last entry.
    pub(crate) fn content_type(&self) -> Option<&str> {
        self.content_type.as_deref()
    }

    /// Whether `BLESS` has protected the last entry from eviction.
    pub(crate) fn is_protected(&self) -> bool {
        self.is_protected
    }

    /// The length of a string of the last entry that was too long.
    pub(crate) fn skipped_len(&self) -> Option<u64> {
        self.collection.as_ref().map_or(self.skipped_len, Decoder::skipped_len)
    }

    /// From now on an entry with a collection is returned before its value is read, so that
    /// [`next_element`](Self::next_element) can read that.
    pub fn read_collections(&mut self) {
        self.reads_collections = true;
    }

    /// The type of the last entry, if its elements can be read.
    pub fn data_type(&self) -> Option<DataType> {
        self.collection.as_ref().map(|collection| collection.data_type)
    }

    /// The next element of the last entry. Its deadline is in milliseconds since 1970, and may be in the past.
    ///
    /// # Errors
    /// As [`next_entry`](Self::next_entry).
    pub fn next_element(&mut self) -> io::Result<Option<Element<'_>>> {
        let Some(collection) = &mut self.collection else { return Ok(None) };
        let begin = self.input.offset;
        collection.next(&mut self.input).map_err(|e| placed(e, begin))
    }

    /// The next entry. `None` at the end, after the checksum is verified.
    ///
    /// # Errors
    /// `InvalidData` if the file is damaged, `Unsupported` for an unknown type; both with the offset.
    pub fn next_entry(&mut self) -> io::Result<Option<Entry>> {
        while self.next_element()?.is_some() {}
        (self.collection, self.skipped_len) = (None, None);
        (self.content_type, self.is_protected) = (None, false);
        let mut expires = None;
        while !self.is_over {
            let begin = self.input.offset;
            if let Some(entry) = self.item(&mut expires).map_err(|e| placed(e, begin))? {
                return Ok(Some(entry));
            }
        }
        Ok(None)
    }

    /// Reads one item: an entry, the end, or a property of the following entries.
    fn item(&mut self, expires: &mut Option<u64>) -> io::Result<Option<Entry>> {
        let input = &mut self.input;
        match array(input)? {
            [SELECT_DB] => {
                let db = read_length(input)?;
                self.db = u32::try_from(db)
                    .map_err(|_| wrong(format!("the number of a database is out of range, db={db}")))?;
            }
            [EXPIRES_MS] => *expires = Some(i64::from_le_bytes(array(input)?).max(0) as u64),
            [EXPIRES_SECONDS] => *expires = Some(i32::from_le_bytes(array(input)?).max(0) as u64 * 1000),
            [RESIZE_DB] => skip::lengths(input, 2)?,
            [SLOT_INFO] => skip::lengths(input, 3)?,
            [IDLE] => skip::lengths(input, 1)?,
            [FREQUENCY] => string::skip_bytes(input, 1)?,
            [AUX] => {
                let mut short =
                    || string::read_or_skip(input, PROPERTY_LEN_MAX, u64::MAX).map(Result::unwrap_or_default);
                let (name, value) = (short()?, short()?);
                if matches!(&*name, b"aof-base" | b"aof-preamble") && value != b"0" && !self.is_base {
                    return Err(unsupported(APPEND_ONLY));
                }
                if name == CONTENT_TYPE.as_bytes() {
                    self.content_type = Some(String::from_utf8_lossy(&value).into_owned());
                }
            }
            [NO_EVICT] if !self.is_valkey => self.is_protected = true,
            [HASH_TEMPLATE] if !self.is_valkey => self.templates.read(input)?,
            [KEY_META] if self.is_valkey => {
                return Err(unsupported(
                    "it was saved during a slot migration, and holds only a part of those slots",
                ));
            }
            [KEY_META] => skip::key_metadata(input)?,
            [FUNCTION] => {
                let max = CODES_BYTES_MAX;
                let room = max
                    .checked_sub(self.codes_bytes)
                    .ok_or_else(|| wrong(format!("it has too many functions, bytes_max={max}")))?;
                let code = string::read(input, room)?;
                self.codes_bytes += code.len() as u64 + 64;
                self.codes.push(code);
            }
            [MODULE_AUX] => skip::lengths(input, 3).and_then(|()| skip::module(input))?,
            [END] => self.end()?,
            [kind] => return self.entry(kind, *expires).map(Some),
        }
        Ok(None)
    }

    fn entry(&mut self, kind: u8, expires: Option<u64>) -> io::Result<Entry> {
        let other = if kind == STRING {
            None
        } else {
            Some(skip::name(kind, self.is_valkey).ok_or_else(|| unknown(kind, &mut self.input))?)
        };
        let input = &mut self.input;
        let key = string::read(input, self.value_len_max)?;
        if self.reads_collections || template::KINDS.contains(&kind) {
            let dialect = if self.is_valkey { Dialect::Valkey } else { Dialect::Redis };
            self.collection = Decoder::begin_with(kind, dialect, &self.templates, input, self.value_len_max)?;
        }
        let value = match other {
            Some(name) if self.collection.is_some() => Value::Other(name),
            None => match string::read_or_skip(input, self.value_len_max, string::LEN_MAX)? {
                Ok(value) => Value::Text(value),
                Err(len) => {
                    self.skipped_len = Some(len);
                    Value::Other(TOO_LONG)
                }
            },
            Some(name) => skip::value(kind, self.is_valkey, input).map(|()| Value::Other(name))?,
        };
        Ok(Entry { db: self.db, key, value, expires })
    }

    fn end(&mut self) -> io::Result<()> {
        let computed = self.input.crc;
        if self.version >= SUMMED_SINCE {
            let stored = u64::from_le_bytes(array(&mut self.input)?);
            // Redis writes 0 if it is configured to compute none.
            if stored != 0 && stored != computed {
                return Err(wrong(format!("the checksum is wrong, stored={stored:x} computed={computed:x}")));
            }
        }
        if self.is_base {
            self.is_over = true;
            return Ok(());
        }
        let mut rest = Vec::new();
        (&mut self.input).take(MARK_LEN as u64 + 1).read_to_end(&mut rest)?;
        self.is_over = rest.is_empty() || rest.len() == MARK_LEN && rest.iter().all(u8::is_ascii_hexdigit);
        if self.is_over {
            Ok(())
        } else {
            Err(wrong("data follows its end, such as the commands of an append-only file"))
        }
    }
}

/// Names the key, if one follows: an unknown opcode has none.
fn unknown(kind: u8, input: &mut impl Read) -> io::Error {
    let key = (kind < 0x80).then(|| string::read(input, PROPERTY_LEN_MAX).ok()).flatten();
    let key = key.map(|key| format!("key=\"{}\" ", key.escape_ascii())).unwrap_or_default();
    unsupported(&format!("an entry has a type that this release does not know, {key}type={kind}"))
}

fn unsupported(why: &str) -> io::Error {
    io::Error::new(io::ErrorKind::Unsupported, why)
}

/// Adds the offset of the item that was being read.
fn placed(error: io::Error, offset: u64) -> io::Error {
    match error.kind() {
        io::ErrorKind::UnexpectedEof => wrong(format!("it ends too early, offset={offset}")),
        kind @ (io::ErrorKind::InvalidData | io::ErrorKind::Unsupported) => {
            io::Error::new(kind, format!("{error}, offset={offset}"))
        }
        _ => error,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::{
        super::{Writer, checksum::crc64},
        *,
    };

    fn read(bytes: &[u8]) -> io::Result<Vec<Entry>> {
        let mut reader = Reader::new(bytes)?;
        let mut entries = Vec::new();
        while let Some(entry) = reader.next_entry()? {
            entries.push(entry);
        }
        Ok(entries)
    }

    /// A file of version 11 with these items, and the right checksum.
    fn file(items: &[u8]) -> Vec<u8> {
        let mut bytes = [b"REDIS0011", items, &[END]].concat();
        bytes.extend(crc64(0, &bytes).to_le_bytes());
        bytes
    }

    fn text(db: u32, key: &[u8], value: &[u8], expires: Option<u64>) -> Entry {
        Entry { db, key: key.to_vec(), value: Value::Text(value.to_vec()), expires }
    }

    fn entries() -> Vec<Entry> {
        vec![
            text(0, b"a", b"1", None),
            text(0, b"\xff\0", &[7; 20_000], Some(4_102_444_800_000)),
            text(15, b"", b"", Some(1)),
        ]
    }

    fn written(entries: &[Entry]) -> Vec<u8> {
        let mut writer = Writer::new(Vec::new()).unwrap();
        for of_db in entries.chunk_by(|a, b| a.db == b.db) {
            writer.database(of_db[0].db, of_db.len() as u64, 0).unwrap();
            for entry in of_db {
                let Value::Text(value) = &entry.value else { panic!("only strings are written") };
                writer.entry(&entry.key, value, entry.expires).unwrap();
            }
        }
        writer.finish().unwrap()
    }

    #[test]
    fn what_is_written_is_read() {
        assert_eq!(read(&written(&entries())).unwrap(), entries());
        assert_eq!(read(&written(&[])).unwrap(), []);
    }

    #[test]
    fn what_concerns_no_string_is_skipped() {
        let stream =
            [&b"\x15\x01s\x01\x01i\x01e\x01\x01\0\x01\0\0\0\x01\x01\x01g\x01\0\x01\0\x01\x01c"[..], &[0; 17]]
                .concat();
        let items: [&[u8]; 11] = [
            &[AUX, 1, b'a', 0xc0, 7],
            &[FUNCTION, 2, b'f', b'n'],
            &[MODULE_AUX, 0x81, 1, 2, 3, 4, 5, 6, 7, 8, 2, 2, 5, 1, b'x', 0],
            &[SELECT_DB, 3, RESIZE_DB, 1, 1, SLOT_INFO, 1, 2, 3],
            &[EXPIRES_SECONDS, 9, 0, 0, 0, IDLE, 5, STRING, 1, b'a', 1, b'1'],
            // The expiry was that of the key before.
            &[FREQUENCY, 255, STRING, 1, b'b', 1, b'2'],
            // Long past.
            &[EXPIRES_MS, 255, 255, 255, 255, 255, 255, 255, 255, STRING, 1, b'c', 1, b'3'],
            &[7, 1, b'm', 1, 1, 9, 3, 0, 0, 0, 0, 4, 0, 0, 0, 0, 0, 0, 0, 0, 0],
            &[3, 1, b'z', 2, 1, b'm', 3, b'1', b'.', b'5', 1, b'n', 255],
            &stream,
            &[STRING, 1, b'd', 1, b'4'],
        ];
        let other =
            |key: &[u8], name| Entry { db: 3, key: key.to_vec(), value: Value::Other(name), expires: None };
        let expected = [
            text(3, b"a", b"1", Some(9000)),
            text(3, b"b", b"2", None),
            text(3, b"c", b"3", Some(0)),
            other(b"m", "module"),
            other(b"z", "zset"),
            other(b"s", "stream"),
            text(3, b"d", b"4", None),
        ];
        assert_eq!(read(&file(&items.concat())).unwrap(), expected);
    }

    #[test]
    fn data_of_modules_about_a_key_and_the_mark_of_a_pipe_are_skipped() {
        let items = [KEY_META, 1, b'n', b'a', b'm', b'e', 2, 5, 0, STRING, 1, b'a', 1, b'1'];
        assert_eq!(read(&[file(&items), vec![b'f'; 40]].concat()).unwrap(), [text(0, b"a", b"1", None)]);
        let base = file(&[&[AUX, 8][..], b"aof-base", &[0xc0, 1]].concat());
        assert!(read(&base).unwrap_err().to_string().contains("append-only"));
    }

    #[test]
    fn other_files_are_refused_with_the_reason_and_the_place() {
        let whole = file(&[STRING, 1, b'a', 1, b'1']);
        let mut unsummed = whole.clone();
        unsummed.splice(whole.len() - 8.., [0; 8]);
        assert_eq!(read(&unsummed).unwrap().len(), 1);
        for (bytes, words) in [
            (b"{\"key\":1}".to_vec(), "not a dump file"),
            (b"REDIS00x1".to_vec(), "not a dump file"),
            ([&whole[..], b"*1\r\n"].concat(), "append-only file"),
            (file(&[STRING, 1, b'a', 1, b'1', 99, 1, b'b']), "type=99, offset=14"),
            (file(&[SELECT_DB, 0x81, 1, 0, 0, 0, 0, 0, 0, 0]), "db=72057594037927936, offset=9"),
            (file(&[STRING, 1, b'a', 0x80, 0x20, 0, 0, 1]), "len=536870913 max=536870912, offset=9"),
        ] {
            let error = read(&bytes).unwrap_err().to_string();
            assert!(error.contains(words), "{words:?} is not in: {error}");
        }
    }

    #[test]
    fn a_file_that_is_cut_anywhere_is_refused() {
        let whole = written(&entries()[..1]);
        for len in 0..whole.len() {
            let error = read(&whole[..len]).unwrap_err();
            assert!(error.to_string().contains("ends too early"), "{len}: {error}");
        }
    }

    proptest! {
        #[test]
        fn a_flipped_bit_is_found(at: prop::sample::Index, bit in 0u8..8) {
            let mut bytes = written(&entries());
            let at = at.index(bytes.len());
            bytes[at] ^= 1 << bit;
            // A version may be a lower one, from before there were checksums.
            prop_assert!(read(&bytes).is_err() || at < 9);
        }

        #[test]
        fn no_input_panics(items in prop::collection::vec(
            prop_oneof![any::<u8>(), 0u8..30, 0xf3u8.., Just(0x80u8), Just(0xc3u8)], 0..80,
        )) {
            drop(read(&file(&items)));
        }
    }
}
