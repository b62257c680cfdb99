//! What can happen to an entry.

use std::time::SystemTime;

use bytes::Bytes;

/// A change of one entry, or of many.
///
/// # To keep a copy of entries
///
/// The changes of one replica set arrive in their order. In a cluster, changes of different sets can arrive in any order, so
/// after a key has moved to another set, an old change can arrive late. The [`lsn`](Self::lsn) shows that: of two changes of a
/// key, the later one has the greater LSN, whichever sets they come from. So:
///
/// * Start the watch first, then read the entries. The [`version`](crate::Entry::version) of an entry is the LSN of its last
///   `Put`.
/// * Keep the greatest LSN of each key, also of a removed one, and ignore changes of the key with a lower LSN.
/// * After [`Clear`](Self::Clear), read all entries again.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Change {
    /// The key has a new value, or its collection has changed. A collection always comes without a value.
    Put {
        /// The key.
        key: Bytes,
        /// The new version of the entry. It is also the LSN of this change.
        version: u64,
        /// When the entry expires, by the clock of the server. `None`: never.
        expires_at: Option<SystemTime>,
        /// The new value, if the watch was started by [`Cache::watch_values`](crate::Cache::watch_values). The server may leave
        /// out any value, mostly a long one: if this is `None`, read the key.
        value: Option<Bytes>,
    },
    /// The key has a new lifetime. Its value and version stay.
    Touch {
        /// The key.
        key: Bytes,
        /// The position of this change in the log.
        lsn: u64,
        /// When the entry expires, by the clock of the server. `None`: never.
        expires_at: Option<SystemTime>,
    },
    /// A client has deleted the key.
    Delete {
        /// The key.
        key: Bytes,
        /// The position of this change in the log.
        lsn: u64,
    },
    /// The entry has expired.
    Expire {
        /// The key.
        key: Bytes,
        /// The position of this change in the log.
        lsn: u64,
    },
    /// The server has evicted the entry to free memory.
    Evict {
        /// The key.
        key: Bytes,
        /// The position of this change in the log.
        lsn: u64,
    },
    /// Many entries of one replica set were removed at once: a client has deleted all, or they did not fit into memory at a
    /// start.
    Clear {
        /// The position of this change in the log.
        lsn: u64,
    },
}

impl Change {
    /// The key. `None`: many keys have changed, and the server does not say which.
    pub fn key(&self) -> Option<&Bytes> {
        match self {
            Change::Put { key, .. }
            | Change::Touch { key, .. }
            | Change::Delete { key, .. }
            | Change::Expire { key, .. }
            | Change::Evict { key, .. } => Some(key),
            Change::Clear { .. } => None,
        }
    }

    /// The position of the change in the log of its replica set (log sequence number). It orders the changes of a key.
    pub fn lsn(&self) -> u64 {
        match self {
            Change::Put { version: lsn, .. }
            | Change::Touch { lsn, .. }
            | Change::Delete { lsn, .. }
            | Change::Expire { lsn, .. }
            | Change::Evict { lsn, .. }
            | Change::Clear { lsn } => *lsn,
        }
    }
}
