//! The storage engine of emberkeep: a cache in memory that is as durable as its log.
//!
//! [`Engine`] is the entry point: open a directory, get, put, scan, close. Every write is appended
//! to a checksummed write-ahead log and acknowledged when it has reached the requested [`Level`].
//! After any kind of stop, a restart recovers exactly a prefix of that log. The prefix contains
//! every write that was acknowledged as durable.
//!
//! Not here: HTTP, protocols and async runtimes. A [`Commit`] is a plain future, and a thread can
//! block on it. Imports point down:
//!
//! ```text
//! engine  offline                       the public handle; tools for a directory at rest
//! ledger                                what a member of a replica set keeps besides its data
//! wal  snapshot  manifest  lock | index  evict   the two halves do not know each other
//! tier                                  the scratch file for values that do not fit into memory
//! compress  collection                  compresses values; lists, hashes, sets and sorted sets
//! format                                encodes and decodes what is on disk
//! vfs  clock  random  watermark  halt  agreement   the seams
//! lsn  error  settings  allocator  histogram
//! ```

mod agreement;
pub mod allocator;
pub mod clock;
mod collection;
pub mod compress;
pub mod engine;
pub mod error;
pub mod evict;
pub mod format;
pub mod halt;
pub mod histogram;
pub mod index;
#[cfg(any(test, feature = "sim"))]
pub mod lab;
pub mod ledger;
pub mod limits;
mod lock;
pub mod lsn;
pub mod manifest;
pub mod offline;
mod prefetch;
pub mod quarantine;
pub mod random;
pub mod settings;
#[cfg(any(test, feature = "sim"))]
pub mod sim;
pub mod snapshot;
mod sync;
#[cfg(test)]
mod tests;
mod tier;
pub mod vfs;
pub mod wal;
pub mod watermark;

/// The parts of a stream.
pub mod stream {
    pub use crate::{
        collection::Stream,
        format::stream::{Consumer, Fields, Group, Header, Pending, Record, StreamId},
    };
}

/// A second path to the inner parts, for tests, fuzzing and benchmarks.
#[cfg(any(test, feature = "sim"))]
pub mod inner {
    /// The layouts of all files.
    pub mod format {
        pub use crate::format::*;
    }
    /// How a log stops for good.
    pub mod halt {
        pub use crate::halt::*;
    }
    /// The MANIFEST on the disk.
    pub mod manifest {
        pub use crate::manifest::*;
    }
    /// Random numbers from a seed.
    pub mod random {
        pub use crate::random::*;
    }
    /// Snapshot files.
    pub mod snapshot {
        pub use crate::snapshot::*;
    }
    /// The log.
    pub mod wal {
        pub use crate::wal::*;
    }
    /// How far the log is written and durable, and its waiters.
    pub mod watermark {
        pub use crate::watermark::*;
    }
}

pub use crate::{
    agreement::{Agree, unconfirmed},
    clock::{Clock, Moment, SystemClock, UnixMillis},
    collection::{Collection, Elements},
    compress::{CodecStats, CompressionStats},
    engine::{
        Aborted, About, AckBarrier, Action, ActionOutcome, Archive, ArchivedSnapshot, Background, BatchOp,
        BatchOutcome, Change, ChangePlace, ChangeReader, CheckpointReport, Chosen, Commit, Committed,
        Components, Condition, Config, Cursor, DataSet, DeleteOutcome, Editor, Engine, Entry, Expiry,
        Explanation, FrozenView, Gate, Incr, IncrOutcome, LogHold, MaySync, MustFit, NewValue, OnRemoval,
        OpenOptions, Outgoing, PATCHED_LEN_MIN, Pins, PointInTime, Prediction, Prepared, Progress,
        PutOutcome, Ready, RecoveryReport, Restart, Role, ScanPage, ScrubStats, SnapshotCopy, SnapshotSource,
        Span, Stats, StringView, TierStats, TouchOutcome, Transaction, Value, Waiter, Watch, What, Write,
        WritesSince, hit_keys,
    },
    error::{Error, ErrorKind, Result},
    evict::PolicyFactory,
    format::{
        collection::{DataType, Element},
        file_name::{ORIGIN_FILE, ROLE_FILE},
        op::Key,
        payload::{Limit, Reason},
    },
    halt::Halted,
    index::miniature::MEMORY_FACTORS,
    index::{
        observer::{Effect, Observed, Observer},
        share::{Share, ShareOf},
    },
    lsn::Lsn,
    manifest::holds_data,
    settings::{Codec, Eviction, Fsync, Level, Scope, Settings},
    tier::{TierSettings, readers::COLD_READ_TIMEOUT},
    wal::reader::{LogReader, Position},
};
