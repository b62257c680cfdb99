//! The time of the last complete backup, which `backup` reports when it has ended.
//!
//! It is kept in `exports/.last-backup`, in milliseconds since 1970: every release ignores the files of that folder.

use std::{io::Write as _, sync::PoisonError, time::Duration};

use emberkeep_storage::{
    UnixMillis,
    vfs::{OpenMode, read_exact_at},
};

use crate::node::{
    Node,
    error::{Code, Error, Result},
    export::NewFile,
};

const NAME: &str = ".last-backup";

impl Node {
    /// The moment that the last complete backup holds.
    pub(crate) fn last_backup(&self) -> Option<UnixMillis> {
        let read = || {
            let file = self.vfs.open(&self.exports.dir().join(NAME), OpenMode::Read).ok()?;
            let mut digits = vec![0; file.len().ok()?.min(20) as usize];
            read_exact_at(&*file, 0, &mut digits).ok()?;
            String::from_utf8(digits).ok()?.trim().parse().ok().map(UnixMillis)
        };
        *self.last_backup.lock().unwrap_or_else(PoisonError::into_inner).get_or_insert_with(read)
    }

    /// Records a backup that holds every write up to this long ago. Blocks.
    ///
    /// # Errors
    /// `Io`: it is known until the next restart only.
    pub(crate) fn note_backup(&self, age: Duration) -> Result<()> {
        let at = UnixMillis(self.clock.wall().0.saturating_sub(age.as_millis() as u64));
        *self.last_backup.lock().unwrap_or_else(PoisonError::into_inner) = Some(Some(at));
        let _turn = self.deciding.lock().unwrap_or_else(PoisonError::into_inner);
        let save = || {
            let mut file = NewFile::create(&*self.vfs, &self.exports.dir(), NAME, ".last-backup.tmp")?;
            writeln!(file, "{}", at.0)?;
            file.publish()
        };
        save()
            .map(drop)
            .map_err(|e| Error::new(Code::Io, format!("cannot store the time of the backup: {e}")))
    }
}
