//! The storage engine of emberkeep: a cache in memory that is as durable as its log.
//!
//! [`Engine`] is the entry point: open a directory, get, put, scan, close. Every write is appended
//! to a checksummed write-ahead log and acknowledged when it has reached the requested [`Level`].
//! After any kind of stop, a restart recovers exactly a prefix of that log. The prefix contains
//! every write that was acknowledged as durable.
//!
//! Not here: HTTP, protocols and async runtimes. A [`Commit`] is a plain future, and a thread can
//! block on it. The hidden module `internal` and the hidden methods of [`Engine`] serve the server, and promise nothing.
//!
//! Imports point down:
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

#![warn(unreachable_pub)]

mod agreement;
mod allocator;
mod clock;
mod collection;
mod compress;
mod engine;
mod error;
pub mod evict;
mod format;
mod halt;
mod histogram;
mod index;
#[doc(hidden)]
pub mod internal;
#[cfg(any(test, feature = "sim"))]
mod lab;
mod ledger;
mod limits;
mod lock;
mod lsn;
mod manifest;
mod offline;
mod prefetch;
mod quarantine;
mod random;
mod settings;
#[cfg(any(test, feature = "sim"))]
mod sim;
mod snapshot;
mod sync;
#[cfg(test)]
mod tests;
mod tier;
mod vfs;
mod wal;
mod watermark;

pub use crate::{
    clock::{Clock, UnixMillis},
    collection::{Collection, Elements},
    engine::{
        Aborted, AckBarrier, Action, ActionOutcome, Background, BatchOp, BatchOutcome, Commit, Components,
        Condition, Cursor, DeleteOutcome, Editor, Engine, Entry, Expiry, Incr, IncrOutcome, PutOutcome,
        ScanPage, Stats, TouchOutcome, Transaction, Value, Write,
    },
    error::{Error, ErrorKind, Result},
    evict::PolicyFactory,
    format::{
        collection::{DataType, Element},
        op::Key,
    },
    lsn::Lsn,
    settings::{Codec, Eviction, Fsync, Level, Settings},
};
