//! A listener for every change of a key, whatever has caused it.

use std::{fmt, sync::Arc};

use crate::{
    format::{op::Key, payload::Reason},
    lsn::Lsn,
};

/// Is called for each change when it is applied, before it is durable.
///
/// The observer runs under a lock of the index: it must be short, must not wait, and must not call the engine.
pub type Observer = Arc<dyn Fn(Observed<'_>) + Send + Sync>;

/// A change of the index.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Observed<'a> {
    /// `None`: all keys are flushed. That is reported once for each part of the index.
    pub key: Option<Key<'a>>,
    /// What has happened.
    pub effect: Effect,
    /// The frame of the change.
    pub lsn: Lsn,
    /// This node has made the change, to a key that it serves. False for the frames of a primary, and for keys that move.
    pub is_own: bool,
}

/// What has happened to a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Effect {
    /// The key has another value.
    Put {
        /// The key was absent.
        is_new: bool,
        /// The value is no collection.
        is_string: bool,
        /// The key has a deadline.
        expires: bool,
    },
    /// A part of its value has changed.
    Edit {
        /// The edit begins with the removal of a field or a member.
        removes: bool,
    },
    /// Only its deadline has changed.
    Touch {
        /// The key has a deadline now.
        expires: bool,
    },
    /// The key was removed: by a request, or for this reason.
    Remove(Option<Reason>),
    /// The key was removed along with many others.
    Flush,
}

/// The observer of a stripe.
#[derive(Clone)]
pub(crate) struct Observing(pub Observer);

impl fmt::Debug for Observing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Observing")
    }
}
