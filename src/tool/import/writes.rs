//! The writes of a Redis: read from its replication stream or append-only file, or made from a dump file; and their batches.

use std::{
    io::{self, BufRead, Read},
    ops::Range,
};

use emberkeep_client::internal::resp::write_command;
use emberkeep_storage::internal::limits::DEADLINE_MAX;

use super::{
    input::{Entry, Value, next_of_rdb},
    name::format_name,
};
use crate::{
    databases::DATABASES, error::VALUE_SETTING, export::Part, node::size_limits::VALUE_SIZE_MAX, rdb,
};

/// The longest command. No transaction writes more.
const COMMAND_LEN_MAX: usize = 2 * VALUE_SIZE_MAX as usize + (1 << 20);
/// The most words of a request to a server.
const WORDS_MAX: usize = 1 << 23;
/// A batch holds all locks of its set, so it ends at this many writes or bytes …
const BATCH_WRITES: usize = 5000;
const BATCH_BYTES: usize = 1 << 20;
/// … and at this many bytes even within a transaction of the source.
pub(crate) const TRANSACTION_BYTES: usize = 16 << 20;

/// A command in RESP.
#[derive(Debug)]
pub(crate) struct Write {
    pub bytes: Vec<u8>,
    /// The byte ranges of the first words.
    words: [Range<usize>; 4],
    pub db: u32,
    /// The position after this command.
    pub offset: u64,
    /// Whether no transaction of the source is open after this command.
    pub ends_transaction: bool,
}

fn wrong(what: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what.into())
}

/// Appends a line such as `*3` to `bytes`, and returns its number.
fn read_header(input: &mut impl BufRead, sign: u8, bytes: &mut Vec<u8>) -> io::Result<usize> {
    const LEN_MAX: u64 = 24;
    let start = bytes.len();
    let len = input.take(LEN_MAX).read_until(b'\n', bytes)?;
    let digits = match &bytes[start..] {
        [first, digits @ .., b'\r', b'\n'] if *first == sign => digits,
        line if line.first().is_none_or(|first| *first == sign)
            && !line.ends_with(b"\n")
            && len < LEN_MAX as usize =>
        {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        _ => b"",
    };
    str::from_utf8(digits)
        .ok()
        .and_then(|digits| digits.parse().ok())
        .ok_or_else(|| wrong("a command is malformed"))
}

impl Write {
    pub(crate) fn of(db: u32, offset: u64, words: &[&[u8]]) -> Write {
        let mut bytes = Vec::new();
        write_command(&mut bytes, words);
        Write { db, offset, ..Write::read(&mut &bytes[..]).expect("it was just written") }
    }

    /// Reads one command. Fails with `UnexpectedEof` if the input ends first.
    fn read(input: &mut impl BufRead) -> io::Result<Write> {
        let mut write = Write {
            bytes: Vec::with_capacity(128),
            words: Default::default(),
            db: 0,
            offset: 0,
            ends_transaction: true,
        };
        for at in 0..read_header(input, b'*', &mut write.bytes)? {
            let (len, start) = (read_header(input, b'$', &mut write.bytes)?, write.bytes.len());
            if start.saturating_add(len) > COMMAND_LEN_MAX {
                return Err(wrong(format!("the command {write} is too long, max={COMMAND_LEN_MAX}")));
            }
            if at == WORDS_MAX {
                return Err(wrong(format!("the command {write} has too many arguments, max={WORDS_MAX}")));
            }
            write.bytes.resize(start + len + 2, 0);
            input.read_exact(&mut write.bytes[start..])?;
            if !write.bytes.ends_with(b"\r\n") {
                return Err(wrong("a command is malformed"));
            }
            write.words.iter_mut().skip(at).take(1).for_each(|word| *word = start..start + len);
        }
        Ok(write)
    }

    /// Returns this command under another name.
    fn renamed(&self, name: &str) -> io::Result<Write> {
        let count_len = self.bytes.iter().position(|byte| *byte == b'$').unwrap_or_default();
        let head = format!("${}\r\n{name}", name.len());
        let bytes = [&self.bytes[..count_len], head.as_bytes(), &self.bytes[self.words[0].end..]].concat();
        Write::read(&mut &bytes[..])
    }

    /// One of the first four words; empty if the command has fewer.
    pub(crate) fn word(&self, at: usize) -> &[u8] {
        &self.bytes[self.words[at].clone()]
    }

    pub(crate) fn is(&self, names: &[&str]) -> bool {
        names.iter().any(|name| self.word(0).eq_ignore_ascii_case(name.as_bytes()))
    }

    /// The first key, if the command has keys.
    pub(crate) fn key(&self) -> &[u8] {
        self.word(if self.is(&["BLESS", "XGROUP", "BITOP", "MSETEX"]) { 2 } else { 1 })
    }

    /// Whether the command only advances the position.
    pub(crate) fn is_idle(&self) -> bool {
        self.is(&["PING", "REPLCONF", "SELECT", "MULTI", "EXEC", "SCRIPT"])
    }

    /// A `FUNCTION` command in a form that may be repeated. The exception is `DELETE`, which then fails.
    pub(crate) fn function(&self) -> Vec<&[u8]> {
        match (&*self.word(1).to_ascii_uppercase(), self.word(2), self.word(3)) {
            (b"LOAD", code, b"") | (b"LOAD", _, code) => vec![b"FUNCTION", b"LOAD", b"REPLACE", code],
            (b"RESTORE", payload, policy) if !policy.eq_ignore_ascii_case(b"FLUSH") => {
                vec![b"FUNCTION", b"RESTORE", payload, b"REPLACE"]
            }
            _ => (0..4).map(|at| self.word(at)).filter(|word| !word.is_empty()).collect(),
        }
    }
}

/// Shows the name and the key of the command.
impl std::fmt::Display for Write {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} \"{}\" in database {}", format_name(self.word(0)), format_name(self.key()), self.db)
    }
}

/// The state of a stream of commands.
#[derive(Debug, Default)]
pub(crate) struct Commands {
    pub db: u32,
    pub offset: u64,
    pub in_transaction: bool,
}

impl Commands {
    /// Reads the next write. Fails with `UnexpectedEof` if the input ends first.
    pub(crate) fn next(&mut self, input: &mut impl BufRead) -> io::Result<Write> {
        self.next_renamed(input, |_| None)
    }

    /// As [`next`](Self::next). `original` returns the usual name of a command that the source knows under this other one.
    pub(crate) fn next_renamed(
        &mut self,
        input: &mut impl BufRead,
        original: impl Fn(&[u8]) -> Option<&'static str>,
    ) -> io::Result<Write> {
        let write = Write::read(input)?;
        let len = write.bytes.len() as u64;
        let write = match original(write.word(0)) {
            Some(name) => write.renamed(name)?,
            None => write,
        };
        if write.is(&["SELECT"]) {
            self.db = str::from_utf8(write.word(1))
                .ok()
                .and_then(|db| db.parse().ok())
                .ok_or_else(|| wrong("a SELECT is malformed"))?;
        }
        self.offset += len;
        self.in_transaction = write.is(&["MULTI"]) || self.in_transaction && !write.is(&["EXEC"]);
        Ok(Write { db: self.db, offset: self.offset, ends_transaction: !self.in_transaction, ..write })
    }
}

/// A dump file as a sequence of writes, whose offsets are their sequence numbers.
pub(crate) struct Dump<R> {
    reader: rdb::Reader<R>,
    open: Option<Part>,
    /// The offset of the last write.
    pub offset: u64,
    keys: u64,
}

impl<R: Read> Dump<R> {
    pub(crate) fn new(input: R) -> io::Result<Dump<R>> {
        let mut reader = rdb::Reader::new(input)?;
        reader.limit_values(VALUE_SIZE_MAX);
        reader.read_collections();
        reader.read_as_base();
        Ok(Dump { reader, open: None, offset: 0, keys: 0 })
    }

    /// Stores the whole dump. Calls `stored` with the number of keys of each batch.
    pub(crate) fn store<S: Sink>(
        mut self,
        sink: &mut S,
        failed: impl Fn(io::Error) -> S::Error,
        stored: impl Fn(u64),
    ) -> Result<(), S::Error> {
        let (mut batch, mut is_over) = (Batch::default(), false);
        while !is_over {
            let writes = self.next().map_err(&failed)?;
            is_over = writes.is_empty();
            let mut is_full = false;
            for write in writes {
                is_full = batch.push(write);
            }
            if is_full || is_over {
                sink.store(&batch.take())?;
                stored(std::mem::take(&mut self.keys));
            }
        }
        Ok(())
    }

    /// The next writes. Empty at the end, once the checksum is verified. Nothing is skipped: unstorable data is `Unsupported`.
    fn next(&mut self) -> io::Result<Vec<Write>> {
        let (entry, mut writes) = (next_of_rdb(&mut self.reader, &mut self.open)?, Vec::new());
        let mut add = |db, words: &[&[u8]]| {
            self.offset += 1;
            writes.push(Write::of(db, self.offset, words));
        };
        self.reader.take_codes().iter().for_each(|code| add(0, &[b"FUNCTION", b"LOAD", code]));
        let Some(entry) = entry else { return Ok(writes) };
        let Entry { db, key, value, expires, is_protected } = &entry;
        let refused = |why: String| {
            Err(io::Error::new(
                io::ErrorKind::Unsupported,
                format!("the key \"{}\" in database {db} {why}", format_name(key)),
            ))
        };
        match value {
            _ if *db >= DATABASES.into() => {
                return refused(format!("cannot be stored: there are {DATABASES} databases"));
            }
            _ if *is_protected => {
                return refused(
                    "is protected by BLESS: clear that, and use --never-evict instead".to_owned(),
                );
            }
            Value::Text(text, None) => add(*db, &[b"SET", key, text]),
            Value::Text(text, Some(content_type)) => {
                add(*db, &[b"SET", key, text, b"MEDIATYPE", content_type.as_bytes()]);
            }
            Value::Part(Part { elements, .. }) => {
                add(*db, &[b"ELEMENTS", key, elements.data_type().as_str().as_bytes(), elements.bytes()])
            }
            Value::TooLong(len) => {
                return refused(format!(
                    "has too long a value, len={len} max={VALUE_SIZE_MAX} {VALUE_SETTING}"
                ));
            }
            Value::Other(kind) => return refused(format!("has a type that cannot be stored, type={kind}")),
        }
        if entry.ends_key() {
            self.keys += 1;
            expires
                .iter()
                .for_each(|at| add(*db, &[b"PEXPIREAT", key, DEADLINE_MAX.min(*at).to_string().as_bytes()]));
        }
        Ok(writes)
    }
}

/// Writes that wait to be stored together.
#[derive(Debug, Default)]
pub(crate) struct Batch {
    writes: Vec<Write>,
    bytes: usize,
}

impl Batch {
    /// Adds a write, and returns whether the batch is full.
    pub(crate) fn push(&mut self, write: Write) -> bool {
        self.bytes += write.bytes.len();
        let is_full =
            write.ends_transaction && (self.bytes >= BATCH_BYTES || self.writes.len() >= BATCH_WRITES);
        self.writes.push(write);
        is_full || self.bytes >= TRANSACTION_BYTES
    }

    pub(crate) fn take(&mut self) -> Vec<Write> {
        std::mem::take(self).writes
    }

    /// Takes the writes, without a trailing transaction that was cut off.
    pub(crate) fn take_complete(&mut self) -> Vec<Write> {
        let mut writes = self.take();
        while writes.pop_if(|write| !write.ends_transaction).is_some() {}
        writes
    }
}

/// Where writes are stored.
pub(crate) trait Sink {
    type Error;

    /// Stores all or none. Returns why they are refused, if they are. A flush and a `FUNCTION` command come alone, because they
    /// share no frame with other writes.
    fn try_store(&mut self, writes: &[Write]) -> Result<Option<String>, Self::Error>;

    fn refusal(why: String) -> Self::Error;

    /// Stores writes in order. Those that are refused together are halved: they may only be too large for one transaction.
    fn store(&mut self, writes: &[Write]) -> Result<(), Self::Error> {
        let is_alone = |write: &Write| write.is(&["FLUSHDB", "FLUSHALL", "FUNCTION"]);
        for run in writes.chunk_by(|one, next| !is_alone(one) && !is_alone(next)) {
            match (self.try_store(run)?, run) {
                (None, _) => {}
                (Some(why), [write]) => return Err(Self::refusal(format!("{write} is refused: {why}"))),
                _ => {
                    let cuts = (1..run.len()).filter(|at| run[at - 1].ends_transaction);
                    let cut = cuts.min_by_key(|at| at.abs_diff(run.len() / 2)).unwrap_or(run.len() / 2);
                    self.store(&run[..cut])?;
                    self.store(&run[cut..])?;
                }
            }
        }
        Ok(())
    }
}

/// The bytes of an `IMPORTBATCH`.
pub(crate) fn encode<'w>(writes: impl IntoIterator<Item = &'w Write>) -> Vec<u8> {
    let (mut bytes, mut db) = (Vec::new(), 0);
    for write in writes.into_iter().filter(|write| !write.is_idle()) {
        if std::mem::replace(&mut db, write.db) != write.db {
            write_command(&mut bytes, &["SELECT", &db.to_string()]);
        }
        bytes.extend_from_slice(&write.bytes);
    }
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_truncated_command_and_a_malformed_one_give_different_errors() {
        let whole = Write::of(0, 0, &[b"SET", b"key", b"a\r\nb"]).bytes;
        let error = |mut bytes: &[u8]| Write::read(&mut bytes).unwrap_err().kind();
        assert!((0..whole.len()).all(|len| error(&whole[..len]) == io::ErrorKind::UnexpectedEof));
        for bytes in ["\0\0", "*x\r\n", "*1\n", "*1\r\n$1\r\nabc", "*1\r\n$99999999999\r\n", "*1\r\n:1\r\n"] {
            assert_eq!(error(bytes.as_bytes()), io::ErrorKind::InvalidData, "{bytes:?}");
        }
    }

    /// Takes up to three writes at a time.
    struct Small(Vec<Vec<u64>>);

    impl Sink for Small {
        type Error = String;

        fn try_store(&mut self, writes: &[Write]) -> Result<Option<String>, String> {
            if writes.len() > 3 || writes.iter().any(|write| write.is(&["BAD"])) {
                return Ok(Some("no".to_owned()));
            }
            self.0.push(writes.iter().map(|write| write.offset).collect());
            Ok(None)
        }

        fn refusal(why: String) -> String {
            why
        }
    }

    #[test]
    fn a_refused_batch_is_cut_between_transactions_down_to_the_wrong_write() {
        let names = ["MULTI", "INCR", "EXEC", "INCR", "FLUSHDB", "INCR", "BAD", "INCR"].into_iter().zip(1..);
        let writes = Vec::from_iter(names.map(|(name, at)| Write {
            ends_transaction: at > 2,
            ..Write::of(0, at, &[name.as_bytes(), b"k"])
        }));
        let mut sink = Small(Vec::new());
        assert_eq!(sink.store(&writes).unwrap_err(), "BAD \"k\" in database 0 is refused: no");
        assert_eq!(sink.0, [vec![1, 2, 3], vec![4], vec![5], vec![6]]);
    }
}
