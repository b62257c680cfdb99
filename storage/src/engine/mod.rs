//! The engine: a map in memory that is as durable as its log.
//!
//! A write is *resolved* (its condition decided, its value final), *appended* to the log and
//! *applied* to the index under one lock of its stripe, so the order of the log is the order of
//! every key. It is *acknowledged* when its [`Commit`] resolves. A read returns a [`Gate`]: in
//! `always` mode it withholds what a power cut could still undo.
//!
//! After a crash, [`Engine::open`] finds exactly the state after some frame of the log, at least
//! as late as everything that was acknowledged or observed at the level `disk`.
//!
//! Lock order, outermost first: the round of the scrubber, the turn of the checkpointer, MANIFEST, eviction policy,
//! following, the state of `StartEviction`, stripes in ascending order, the configuration, committer, sync turn, on-disk
//! state, staging.
//! The removal listener, the statistics of the scrubber, the spare segments, the runs, the holds and the lists of
//! waiters are leaves: nothing else is locked under them. No I/O and no waiting happens under a stripe, the on-disk
//! state, staging or a leaf.

mod ack;
mod apply;
mod archive;
mod background;
mod batch;
mod changes;
mod checkpoint;
mod checkpointer;
mod config;
mod configure;
mod copy;
mod core;
mod counters;
mod eviction;
mod expiry;
mod explain;
mod follow;
mod hits;
mod lifecycle;
mod load;
mod manifest;
mod member;
mod memory_only;
mod migrate;
mod moving;
mod open;
mod pace;
mod prepare;
mod read;
mod ready;
mod recover;
mod removal;
mod replay;
mod report;
mod resolve;
mod restart;
mod restore;
mod role;
mod scrub;
mod scrubber;
mod set_aside;
mod start_eviction;
mod stats;
mod threads;
mod value;
mod write;

pub use self::{
    ack::{AckBarrier, Commit, Committed, Gate, MaySync},
    archive::{Archive, Span},
    changes::{Change, ChangePlace, ChangeReader, NewValue, What},
    checkpoint::CheckpointReport,
    config::Config,
    copy::{ArchivedSnapshot, DataSet, SnapshotCopy, SnapshotSource},
    core::{Background, Components, Engine, Role},
    explain::Explanation,
    hits::hit_keys,
    moving::{Chosen, Outgoing},
    prepare::Prepared,
    read::About,
    ready::Ready,
    removal::OnRemoval,
    report::{Progress, RecoveryReport},
    restart::Restart,
    restore::PointInTime,
    scrubber::ScrubStats,
    stats::Stats,
    value::{
        Action, ActionOutcome, BatchOp, BatchOutcome, Condition, Cursor, DeleteOutcome, Entry, Expiry, Incr,
        IncrOutcome, PutOutcome, ScanPage, TouchOutcome, Value, Write,
    },
};
