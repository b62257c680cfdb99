//! Deliberate bugs in how collections are logged and replayed, which the crash laboratory must find. Nothing between the engine
//! and its disk can cause them, so the engine asks for them, in unit tests only.

use std::cell::Cell;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Bug {
    /// The steps on one key are two ops of a frame.
    SplitEdit,
    /// A new collection is logged as an edit.
    CreateByEdit,
    /// Replay applies an edit that the snapshot already has.
    ReplayTwice,
    /// A renamed collection is logged as an edit of the version under its old name.
    RenameByReference,
}

thread_local! {
    /// The bug of the engines that this thread runs.
    pub(crate) static PLANTED: Cell<Option<Bug>> = const { Cell::new(None) };
}
