//! The progress of a backup or a restore. A backup also reports it to its sources, which keep their logs meanwhile.

use std::{cell::Cell, collections::BTreeMap};

use emberkeep_client::internal::Address;
use emberkeep_storage::Lsn;

use crate::{
    replication::{
        lease::{BackupProgress, Lease, Terms},
        peer::Peer,
    },
    sync::Mutex,
};

/// What a backup or a restore is doing.
pub(crate) enum Event<'a> {
    /// A stage begins, with its size in bytes if that is known.
    Stage(&'a str, Option<u64>),
    /// The progress within the stage.
    At(u64),
    /// Something has failed, and is tried again.
    Retry(&'a str),
}

/// Counts bytes, and reports them.
pub(crate) struct Progress<'a> {
    stage: Cell<u64>,
    stage_total: Cell<Option<u64>>,
    all: Cell<u64>,
    pub(super) leases: Leases,
    report: &'a dyn Fn(Event<'_>),
}

impl<'a> Progress<'a> {
    pub(crate) fn new(report: &'a dyn Fn(Event<'_>)) -> Progress<'a> {
        Progress {
            stage: Cell::new(0),
            stage_total: Cell::new(None),
            all: Cell::new(0),
            leases: Leases::default(),
            report,
        }
    }

    /// The bytes that were copied.
    pub(crate) fn bytes(&self) -> u64 {
        self.all.get()
    }

    pub(super) fn stage(&self, what: &str, bytes: Option<u64>) {
        self.stage.set(0);
        self.stage_total.set(bytes);
        (self.report)(Event::Stage(what, bytes));
    }

    pub(super) fn add(&self, bytes: u64) {
        self.all.set(self.all.get() + bytes);
        self.reach(self.stage.get() + bytes);
    }

    /// Advances the stage by bytes that an earlier backup has copied.
    pub(super) fn skip(&self, bytes: u64) {
        self.reach(self.stage.get() + bytes);
    }

    pub(super) fn retry(&self, why: &str) {
        (self.report)(Event::Retry(why));
    }

    /// Advances the stage by work that is not a copy.
    pub(super) fn reach(&self, stage: u64) {
        self.stage.set(stage);
        let left = self.stage_total.get().map(|total| total.saturating_sub(stage));
        self.leases.report(|backup| (backup.done, backup.left) = (self.all.get(), left));
        (self.report)(Event::At(stage));
    }
}

/// The source of each set, and the lease on it. They last for the whole backup, because that of a cluster returns to each set.
#[derive(Default)]
pub(super) struct Leases(Mutex<BTreeMap<u16, (Address, Lease)>>);

impl Leases {
    /// Keeps the log of a set on this node, instead of an earlier source.
    pub(super) fn keep_log(&self, set: u16, source: Peer) {
        let (mut leases, node) = (self.0.lock(), source.address().clone());
        if leases.get(&set).is_none_or(|(known, _)| *known != node) {
            let terms = Terms { backup: Some(BackupProgress::default()), ..Terms::default() };
            leases.insert(set, (node, Lease::begin(source, terms)));
        }
    }

    pub(super) fn keep_snapshot(&self, node: &Address, begin: Lsn) {
        for (_, lease) in self.0.lock().values().filter(|(known, _)| known == node) {
            lease.change(|terms| terms.snapshot = Some(begin));
        }
    }

    /// Reports progress that moves no bytes.
    pub(super) fn step(&self) {
        self.report(|backup| backup.steps += 1);
    }

    fn report(&self, change: impl Fn(&mut BackupProgress)) {
        for (_, lease) in self.0.lock().values() {
            lease.change(|terms| terms.backup.iter_mut().for_each(&change));
        }
    }

    pub(super) fn end(&self) {
        std::mem::take(&mut *self.0.lock()).into_values().for_each(|(_, lease)| lease.end());
    }
}
