//! The types that callers pass and receive: entries, writes, conditions, outcomes.

use std::{fmt, ops::Deref, time::Duration};

/// From this length on, a change of a part of a string is logged as that part.
pub const PATCHED_LEN_MIN: usize = 4096;

/// Whether the changes of a value may travel as edits, so that its copy must stay. Shorter ones are sent whole each time.
pub(crate) fn is_moved_by_edits(blob: &Blob) -> bool {
    blob.type_tag() != 0 || blob.encoding().is_none() && blob.stored_len() >= PATCHED_LEN_MIN
}

use crate::{
    clock::{Moment, UnixMillis},
    collection::Collection,
    compress,
    engine::cursor::Cursor,
    error::{Error, Result},
    format::{
        collection::DataType,
        op::{Encoding, Key},
    },
    index::blob::Blob,
    lsn::Lsn,
    settings::{Codec, Level},
};

/// A live entry as a read saw it. Shares the stored bytes; cheap to clone.
#[derive(Clone)]
pub struct Entry {
    blob: Blob,
    version: u64,
    deadline: Option<UnixMillis>,
}

impl Entry {
    pub(crate) fn new(blob: Blob, lsn: Lsn, deadline: Option<UnixMillis>) -> Entry {
        let version = version_of(&blob, lsn);
        Entry { blob, version, deadline }
    }

    /// The key.
    pub fn key(&self) -> Key<'_> {
        self.blob.key()
    }

    /// The original value: shared if it is stored uncompressed, else inflated at each call.
    ///
    /// # Errors
    /// `Corrupt` if the stored bytes do not inflate to the recorded length; `Unsupported` for
    /// a codec of a newer release; `Overloaded` if there is no memory; `WrongType` for a collection; `Cold`.
    pub fn value(&self) -> Result<Value> {
        match self.blob.encoding() {
            None if self.blob.type_tag() != 0 => Err(Error::wrong_type()),
            _ if self.is_cold() => Err(Error::cold()),
            None => Ok(self.stored()),
            Some(encoding) => compress::inflate(self.blob.value(), encoding).map(Value::inflated),
        }
    }

    /// Its string, if that is in memory and not compressed. Cheaper than [`value`](Self::value).
    #[inline]
    pub fn plain(&self) -> Option<&[u8]> {
        self.blob.plain()
    }

    /// The type of its collection; `None` for a string.
    pub fn data_type(&self) -> Option<DataType> {
        self.blob.data_type()
    }

    /// Its collection, without the fields that have expired at `now`, the [engine's time](crate::Engine::now). `None` for a string.
    /// Later writes do not change it.
    ///
    /// # Panics
    /// If the collection is [cold](Self::is_cold).
    pub fn collection(&self, now: UnixMillis) -> Option<Collection<'_>> {
        self.blob.collection(now)
    }

    /// Whether its value is in the tier, and must be [loaded](crate::Engine::load) before it is used. All else about it is known.
    #[inline]
    pub fn is_cold(&self) -> bool {
        self.blob.is_cold()
    }

    /// The length of its [`stored`](Self::stored) bytes.
    pub fn stored_len(&self) -> usize {
        self.blob.stored_len()
    }

    /// The number of elements of its collection, if that is cold.
    pub fn cold_len(&self) -> Option<usize> {
        self.blob.cold_count()
    }

    pub(crate) fn blob_mut(&mut self) -> &mut Blob {
        &mut self.blob
    }

    pub(crate) fn blob(&self) -> &Blob {
        &self.blob
    }

    /// Length of the value in bytes, known without inflating it. Of a collection: about its memory.
    #[inline]
    pub fn value_len(&self) -> usize {
        if let Some(plain) = self.plain() {
            return plain.len();
        }
        if let Some(large) = self.blob.large() {
            return large.charge() as usize;
        }
        self.blob.encoding().map_or(self.stored_len(), |encoding| encoding.raw_len as usize)
    }

    /// The bytes as they are stored: shared, and compressed if [`encoding`](Self::encoding) says so. Those of a collection
    /// are of no use.
    ///
    /// # Panics
    /// If it is [cold](Self::is_cold).
    pub fn stored(&self) -> Value {
        assert!(!self.is_cold(), "a value in the tier is loaded before it is used");
        Value::shared(self.blob.clone())
    }

    /// How the stored bytes are compressed; `None` not at all.
    pub fn encoding(&self) -> Option<Encoding> {
        self.blob.encoding()
    }

    /// The codec of the stored bytes; `None` if they are not compressed, or by a newer release.
    pub fn codec(&self) -> Option<Codec> {
        self.blob.encoding().and_then(compress::codec_of)
    }

    /// The media type that the writer set, if any; or that of the type of its collection.
    pub fn content_type(&self) -> Option<&str> {
        let own = std::str::from_utf8(self.blob.content_type()).ok().filter(|text| !text.is_empty());
        own.or_else(|| self.data_type().map(DataType::media_type))
    }

    /// The version: grows with every change of the key, never repeats, also across restarts.
    pub fn version(&self) -> u64 {
        self.version
    }

    /// When it expires, if it does, by the [engine's time](crate::Engine::now).
    pub fn deadline(&self) -> Option<UnixMillis> {
        self.deadline
    }

    /// Returns this entry with its deadline as an instant of the system clock.
    pub fn in_system_time(mut self, moment: Moment) -> Entry {
        self.deadline = self.deadline.map(|deadline| moment.to_system(deadline));
        self
    }
}

impl fmt::Debug for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Entry")
            .field("key", &self.key())
            .field("value_len", &self.value_len())
            .field("codec", &self.codec())
            .field("version", &self.version)
            .field("deadline", &self.deadline)
            .finish()
    }
}

/// The version of an entry: an explicit one, or the LSN of the frame that wrote it.
pub(crate) fn version_of(blob: &Blob, lsn: Lsn) -> u64 {
    blob.explicit_version().unwrap_or(lsn.0)
}

/// Bytes of a value: shared with the index, or inflated for this reader.
pub struct Value(Bytes);

enum Bytes {
    Shared(Blob),
    Inflated(Vec<u8>),
}

impl Value {
    pub(crate) fn shared(blob: Blob) -> Value {
        Value(Bytes::Shared(blob))
    }

    fn inflated(bytes: Vec<u8>) -> Value {
        Value(Bytes::Inflated(bytes))
    }
}

impl Deref for Value {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match &self.0 {
            Bytes::Shared(blob) => blob.value(),
            Bytes::Inflated(bytes) => bytes,
        }
    }
}

impl AsRef<[u8]> for Value {
    fn as_ref(&self) -> &[u8] {
        self
    }
}

impl fmt::Debug for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Value({} bytes)", self.len())
    }
}

/// When an entry expires. Instants after [`DEADLINE_MAX`](crate::limits::DEADLINE_MAX), in the year
/// 10889, count as that.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Expiry {
    /// Never.
    #[default]
    Never,
    /// After this span, counted from the call.
    In(Duration),
    /// At this instant. If it has passed, the entry is absent at once.
    At(UnixMillis),
    /// As before; never, for a new key.
    Keep,
}

impl From<Option<UnixMillis>> for Expiry {
    fn from(deadline: Option<UnixMillis>) -> Expiry {
        deadline.map_or(Expiry::Never, Expiry::At)
    }
}

/// What must hold for a write to happen. The check and the write are atomic.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Condition<'a> {
    /// No condition.
    #[default]
    Always,
    /// The key is absent.
    Absent,
    /// The key is present.
    Present,
    /// The key is present in one of these versions.
    VersionIn(&'a [u64]),
    /// The key is absent, or present in none of these versions.
    VersionNotIn(&'a [u64]),
}

impl Condition<'_> {
    /// Whether it holds for a key in this version; `None` for an absent one.
    pub fn holds(&self, version: Option<u64>) -> bool {
        match (self, version) {
            (Condition::Always, _) => true,
            (Condition::Absent, version) => version.is_none(),
            (Condition::Present, version) => version.is_some(),
            (Condition::VersionIn(wanted), version) => version.is_some_and(|v| wanted.contains(&v)),
            (Condition::VersionNotIn(unwanted), version) => version.is_none_or(|v| !unwanted.contains(&v)),
        }
    }
}

/// What to write to a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Write<'a> {
    /// The bytes.
    pub value: &'a [u8],
    /// Media type: visible ASCII, at most 255 bytes.
    pub content_type: Option<&'a str>,
    /// When it expires.
    pub expiry: Expiry,
    /// What must hold.
    pub condition: Condition<'a>,
    /// The level at which it is acknowledged; `None`: that of the settings.
    pub level: Option<Level>,
}

impl<'a> Write<'a> {
    /// These bytes, without media type, expiry or condition.
    pub fn new(value: &'a [u8]) -> Self {
        let (expiry, condition) = (Expiry::Never, Condition::Always);
        Write { value, content_type: None, expiry, condition, level: None }
    }
}

/// How a counter is changed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Incr {
    /// What an absent counter starts from.
    pub initial: i64,
    /// The expiry of a counter that is created. An existing one keeps its own.
    pub expiry: Expiry,
    /// The level at which it is acknowledged; `None`: that of the settings.
    pub level: Option<Level>,
}

/// What a put did.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PutOutcome {
    /// The key was absent.
    Created,
    /// The key had another value.
    Replaced,
    /// The condition did not hold; the key is as it was.
    Refused {
        /// Its version, if it is present.
        current: Option<u64>,
    },
}

/// What a delete did.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DeleteOutcome {
    /// The key was present.
    Deleted,
    /// The key was absent.
    Absent,
    /// The condition did not hold; the key is as it was.
    Refused {
        /// Its version, if it is present.
        current: Option<u64>,
    },
}

/// What a touch did.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TouchOutcome {
    /// The key has the new deadline.
    Touched {
        /// The new deadline, if any.
        deadline: Option<UnixMillis>,
    },
    /// The key was absent.
    Absent,
    /// The condition did not hold; the key is as it was.
    Refused {
        /// Its version, if it is present.
        current: Option<u64>,
    },
}

/// What an increment did.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IncrOutcome {
    /// The new value of the counter.
    Value(i64),
    /// The key holds something else than a decimal integer; it is as it was.
    NotAnInteger,
    /// The result would not fit into 64 bits; the counter is as it was.
    Overflow,
}

/// One step of a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BatchOp<'a> {
    /// The key.
    pub key: Key<'a>,
    /// What to do with it.
    pub action: Action<'a>,
}

/// What a batch does to one key. Levels inside are ignored: a batch has one of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action<'a> {
    /// Writes it.
    Put(Write<'a>),
    /// Deletes it.
    Delete(Condition<'a>),
    /// Gives it another deadline.
    Touch(Expiry, Condition<'a>),
    /// Changes a counter by this much.
    Incr(i64, Incr),
    /// Changes nothing; the batch happens only if this holds.
    Check(Condition<'a>),
}

/// What a batch did.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BatchOutcome {
    /// All of it; one result per step.
    Applied(Vec<ActionOutcome>),
    /// Nothing, because of the step with this index.
    Refused {
        /// Which step.
        index: usize,
        /// Its outcome.
        outcome: ActionOutcome,
    },
}

/// What one step of a batch did.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ActionOutcome {
    /// Of a put.
    Put(PutOutcome),
    /// Of a delete.
    Delete(DeleteOutcome),
    /// Of a touch.
    Touch(TouchOutcome),
    /// Of an increment.
    Incr(IncrOutcome),
    /// Of a check: whether it holds.
    Check(bool),
}

/// A piece of a scan.
#[derive(Clone, Debug)]
pub struct ScanPage {
    /// Matching entries, in no order.
    pub entries: Vec<Entry>,
    /// Where the scan continues; `None` at the end. May be `Some` although nothing else will match.
    pub next: Option<Cursor>,
    /// Number of slots that were visited.
    pub scanned: usize,
}
