//! The time of the last complete backup, which `backup` reports when it has ended, and the failure of a dump file.
//!
//! The time is kept in `exports/.last-backup`, in milliseconds since 1970.

use std::time::Duration;

use emberkeep_storage::UnixMillis;

use super::HealthMonitor;
use crate::{
    error::{Code, Error, Result},
    node::report::{Check, Status},
};

const NAME: &str = ".last-backup";

impl HealthMonitor {
    /// Records why the last save of the dump file for backup scripts has failed, or that it has not.
    pub(crate) fn report_dump(&self, failure: Option<String>) {
        *self.dump_failure.lock() = failure;
    }

    pub(in crate::node) fn dump_check(&self) -> Option<Check> {
        let failure = self.dump_failure.lock().clone();
        failure.map(|why| ("dump", Status::Warn, why))
    }

    /// The moment that the last complete backup holds.
    pub(crate) fn last_backup(&self) -> Option<UnixMillis> {
        let read = || self.storage.read_note(NAME).ok()??.trim().parse().ok().map(UnixMillis);
        *self.last_backup.lock().get_or_insert_with(read)
    }

    /// Records a backup that holds every write up to this long ago. Blocks.
    ///
    /// # Errors
    /// `Io`: it is known until the next restart only.
    pub(crate) fn note_backup(&self, age: Duration) -> Result<()> {
        let at = UnixMillis(self.storage.clock.wall().0.saturating_sub(age.as_millis() as u64));
        *self.last_backup.lock() = Some(Some(at));
        self.storage
            .write_note(NAME, &format!("{}\n", at.0))
            .map_err(|e| Error::new(Code::Io, format!("cannot store the time of the backup: {e}")))
    }
}
