//! The progress of a backup or a restore.

use std::cell::Cell;

/// What a backup or a restore is doing.
pub(crate) enum Event<'a> {
    /// A stage begins. With its bytes, if they are known.
    Stage(&'a str, Option<u64>),
    /// The stage has come this far, and so many bytes were copied in all.
    At { stage: u64, all: u64 },
    /// Something has failed, and is tried again.
    Retry(&'a str),
}

/// Counts bytes, and reports them.
pub(crate) struct Progress<'a> {
    stage: Cell<u64>,
    all: Cell<u64>,
    report: &'a dyn Fn(Event<'_>),
}

impl<'a> Progress<'a> {
    pub fn new(report: &'a dyn Fn(Event<'_>)) -> Progress<'a> {
        Progress { stage: Cell::new(0), all: Cell::new(0), report }
    }

    /// The bytes that were copied.
    pub fn bytes(&self) -> u64 {
        self.all.get()
    }

    pub(super) fn stage(&self, what: &str, bytes: Option<u64>) {
        self.stage.set(0);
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
        (self.report)(Event::At { stage, all: self.all.get() });
    }
}

/// For the functions that report only bytes.
pub(super) fn only_bytes(progress: &dyn Fn(u64)) -> impl Fn(Event<'_>) {
    move |event| {
        if let Event::At { all, .. } = event {
            progress(all);
        }
    }
}
