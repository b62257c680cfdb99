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
//! | folder | job |
//! |---|---|
//! | `ops` | reads and writes |
//! | `transaction` | several reads and writes at once, and collections |
//! | `recovery` | startup |
//! | `maintenance` | snapshots, scrubbing, expiry, eviction |
//! | `replication` | replicas, replica sets, slot moves, backups, the change stream |
//!
//! Lock order, outermost first: the round of the scrubber, the turn of the checkpointer, MANIFEST, eviction policy,
//! following, the protected prefixes, the state of `StartEviction`, the hand of the tier, stripes in ascending order, the configuration, committer, sync turn, on-disk
//! state, staging.
//! The removal listener, the statistics of the scrubber, the spare segments, the runs, the holds, the entries kept for a frozen view, the signals of watchers and the lists of
//! waiters are leaves: nothing else is locked under them. No I/O and no waiting happens under a stripe, the on-disk
//! state, staging or a leaf.

mod config;
mod core;
mod counters;
mod cursor;
mod frozen_view;
mod inflated;
mod lifecycle;
mod maintenance;
mod never_evict;
mod ops;
mod options;
mod prediction;
mod predictor;
mod recovery;
mod removal;
mod replication;
mod report;
mod size_limits;
mod stats;
mod string_view;
mod tier;
mod transaction;
mod upgrade;
mod value;

pub use self::{
    config::Config,
    core::{Background, Components, Engine, Role},
    cursor::Cursor,
    frozen_view::FrozenView,
    maintenance::{checkpoint::CheckpointReport, restart::Restart, scrubber::ScrubStats},
    ops::{
        ack::{AckBarrier, Commit, Committed, Gate, MaySync},
        explain::Explanation,
        hits::hit_keys,
        prepare::Prepared,
        read::About,
    },
    options::{MustFit, OpenOptions},
    prediction::Prediction,
    removal::OnRemoval,
    replication::{
        archive::{Archive, Span},
        changes::{Change, ChangePlace, ChangeReader, NewValue, What},
        copy::{DataSet, LogHold, SnapshotCopy, SnapshotSource},
        moving::{Chosen, Outgoing},
        restore::PointInTime,
        writes_since::WritesSince,
    },
    report::{Progress, RecoveryReport},
    stats::Stats,
    string_view::StringView,
    tier::{Pins, TierStats},
    transaction::{Aborted, Editor, Transaction, Waiter, Watch},
    value::{
        Action, ActionOutcome, BatchOp, BatchOutcome, Condition, DeleteOutcome, Entry, Expiry, Incr,
        IncrOutcome, PATCHED_LEN_MIN, PutOutcome, ScanPage, TouchOutcome, Value, Write,
    },
};
