//! What [`Log`](crate::replica_set::raft::log::Log) needs from the disk.

pub(crate) use emberkeep_storage::internal::ledger::{Entry, EntryRef, Found, Place};
use emberkeep_storage::{Result, internal::ledger};

/// A ledger. All calls block, and their effect is durable when they return. After an error other than `DiskFull`
/// every later call fails.
pub(crate) trait Ledger: Send + 'static {
    /// Whether this ledger stores anything. If not, an append is complete at once.
    fn is_stored(&self) -> bool {
        true
    }

    /// The longest write that this ledger can store on a full disk.
    fn reserved(&self) -> u64 {
        u64::MAX
    }

    /// Tries to raise [`reserved`](Self::reserved) to this many bytes.
    fn reserve(&mut self, _bytes: u64) {}

    /// Replaces the state.
    ///
    /// # Errors
    /// Any disk error.
    fn save_state(&mut self, state: &[u8]) -> Result<()>;
    /// Appends entries with one sync.
    ///
    /// # Errors
    /// Any disk error.
    fn append(&mut self, entries: &[EntryRef<'_>]) -> Result<()>;
    /// Removes the entries after this index, all for `None`.
    ///
    /// # Errors
    /// Any disk error.
    fn truncate_after(&mut self, index: Option<u64>) -> Result<()>;
    /// Removes the entries up to this position, which may be beyond the end.
    ///
    /// # Errors
    /// Any disk error.
    fn purge(&mut self, upto: Place) -> Result<()>;
}

impl Ledger for ledger::Ledger {
    fn reserved(&self) -> u64 {
        self.reserved()
    }

    fn reserve(&mut self, bytes: u64) {
        if let Err(error) = self.reserve(bytes) {
            tracing::warn!(%error, bytes, "cannot reserve disk space for a long write");
        }
    }

    fn save_state(&mut self, state: &[u8]) -> Result<()> {
        self.save_state(state)
    }

    fn append(&mut self, entries: &[EntryRef<'_>]) -> Result<()> {
        self.append_borrowed(entries)
    }

    fn truncate_after(&mut self, index: Option<u64>) -> Result<()> {
        self.truncate_after(index)
    }

    fn purge(&mut self, upto: Place) -> Result<()> {
        self.purge(upto)
    }
}

/// The ledger of a member without a disk. Only a restart would read it, and that makes the node a new member.
pub(crate) struct NoLedger;

impl Ledger for NoLedger {
    fn is_stored(&self) -> bool {
        false
    }

    fn save_state(&mut self, _: &[u8]) -> Result<()> {
        Ok(())
    }

    fn append(&mut self, _: &[EntryRef<'_>]) -> Result<()> {
        Ok(())
    }

    fn truncate_after(&mut self, _: Option<u64>) -> Result<()> {
        Ok(())
    }

    fn purge(&mut self, _: Place) -> Result<()> {
        Ok(())
    }
}
