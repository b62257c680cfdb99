//! Short texts that belong to one node. Notes are hidden files in `exports`, because every release ignores the files of that folder.

use std::io::{self, Write as _};

use emberkeep_storage::internal::vfs::{OpenMode, Vfs, read_exact_at};

use super::Storage;
use crate::export::{Exports, NewFile};

/// Enough for the users of the longest ACL file.
const LEN_MAX: u64 = 128 << 20;

/// As [`Storage::read_note`], before the engine is open.
pub(in crate::node) fn read_note(vfs: &dyn Vfs, exports: &Exports, name: &str) -> io::Result<Option<String>> {
    let file = match vfs.open(&exports.dir().join(name), OpenMode::Read) {
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {
            return Ok(None);
        }
        file => file?,
    };
    let mut bytes = vec![0; file.len()?.min(LEN_MAX) as usize];
    read_exact_at(&*file, 0, &mut bytes)?;
    Ok(Some(String::from_utf8_lossy(&bytes).into_owned()))
}

impl Storage {
    /// Reads a note. `None` if it was never written. Blocks.
    pub(crate) fn read_note(&self, name: &str) -> io::Result<Option<String>> {
        read_note(&*self.vfs, &self.exports, name)
    }

    /// Replaces a note atomically. Blocks.
    pub(crate) fn write_note(&self, name: &str, text: &str) -> io::Result<()> {
        let _turn = self.writing_note.lock();
        let mut file = NewFile::create(&*self.vfs, &self.exports.dir(), name, format!("{name}.tmp"))?;
        file.write_all(text.as_bytes())?;
        file.publish().map(drop)
    }
}
