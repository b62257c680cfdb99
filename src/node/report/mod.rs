//! The terms in which a node reports its condition. Every part uses them, and `status` combines the reports.

pub(crate) mod finding;
pub(crate) mod operations;
pub(crate) mod set_state;
pub(crate) mod sizing;

/// The state of a node, or of a part of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Status {
    /// Everything works.
    Ok,
    /// The node or part works, but needs the attention of an operator.
    Warn,
    /// The node or part does not work.
    Fail,
}

/// One health check: its name, its status, and a sentence.
pub(super) type Check = (&'static str, Status, String);
