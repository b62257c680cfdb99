//! One file of the exports directory, written or read front to back through the `Vfs`.
//!
//! A [`NewFile`] has a temporary name until [`NewFile::publish`]: a crash before leaves the old
//! file in place, a crash after leaves the new one. Clients cannot request a name that starts with a dot.

use std::{
    io::{self, IoSlice, Read, Write},
    path::{Path, PathBuf},
    sync::Arc,
};

use emberkeep_storage::vfs::{File, OpenMode, Vfs, write_all_at};

const BUFFER: usize = 256 << 10;

/// A file that gets its final name when it is complete.
pub struct NewFile<'v> {
    vfs: &'v dyn Vfs,
    file: Arc<dyn File>,
    dir: PathBuf,
    temporary: PathBuf,
    target: PathBuf,
    buffer: Vec<u8>,
    written: u64,
    synced: u64,
    /// A later sync could succeed although bytes are lost.
    sync_failed: bool,
    published: bool,
}

impl<'v> NewFile<'v> {
    /// Begins the file `name` in `dir`. Until it is published it is called `temporary`, a name that no other
    /// writer may use.
    ///
    /// # Errors
    /// What the file system reports, here and below.
    pub fn create(
        vfs: &'v dyn Vfs,
        dir: &Path,
        name: impl AsRef<Path>,
        temporary: impl AsRef<Path>,
    ) -> io::Result<Self> {
        let temporary = dir.join(temporary);
        // Removes the temporary file of an export that a crash has interrupted.
        match vfs.remove_file(&temporary) {
            Err(e) if e.kind() != io::ErrorKind::NotFound => return Err(e),
            _ => {}
        }
        let file = vfs.open(&temporary, OpenMode::CreateNew)?;
        let buffer = Vec::with_capacity(BUFFER);
        let target = dir.join(name);
        Ok(NewFile {
            vfs,
            file,
            dir: dir.to_owned(),
            temporary,
            target,
            buffer,
            written: 0,
            synced: 0,
            sync_failed: false,
            published: false,
        })
    }

    /// Renames the file to its final name, and returns its length. On `Ok` it survives a power failure.
    pub fn publish(mut self) -> io::Result<u64> {
        self.flush()?;
        self.sync()?;
        self.vfs.rename(&self.temporary, &self.target)?;
        self.published = true;
        self.vfs.sync_dir(&self.dir)?;
        Ok(self.written)
    }

    fn write_out(&mut self, bytes: &[u8]) -> io::Result<()> {
        write_all_at(&*self.file, self.written, &mut [IoSlice::new(bytes)])?;
        self.written += bytes.len() as u64;
        if self.written - self.synced >= self.file.sync_step() { self.sync() } else { Ok(()) }
    }

    fn sync(&mut self) -> io::Result<()> {
        if self.sync_failed {
            return Err(io::Error::other("an earlier sync of this file has failed"));
        }
        self.synced = self.written;
        self.file.sync_data().inspect_err(|_| self.sync_failed = true)
    }
}

impl Write for NewFile<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.buffer.len() + bytes.len() > BUFFER {
            self.flush()?;
        }
        if bytes.len() >= BUFFER {
            self.write_out(bytes)?;
        } else {
            self.buffer.extend_from_slice(bytes);
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        let mut full = std::mem::take(&mut self.buffer);
        let result = self.write_out(&full);
        full.clear();
        self.buffer = full;
        result
    }
}

impl Drop for NewFile<'_> {
    fn drop(&mut self) {
        if !self.published {
            // Best effort: the next save of this name removes it too.
            self.vfs.remove_file(&self.temporary).ok();
        }
    }
}

/// A file read front to back.
pub(super) struct Source {
    file: Arc<dyn File>,
    len: u64,
    /// The offset of the next read from the file.
    offset: u64,
    buffer: Vec<u8>,
    taken: usize,
}

impl Source {
    pub(super) fn open(vfs: &dyn Vfs, path: &Path) -> io::Result<Self> {
        let file = vfs.open(path, OpenMode::Read)?;
        let len = file.len()?;
        Ok(Source { file, len, offset: 0, buffer: Vec::new(), taken: 0 })
    }

    /// The number of bytes that are still unread.
    pub(super) fn remaining(&self) -> u64 {
        self.len.saturating_sub(self.offset) + (self.buffer.len() - self.taken) as u64
    }

    fn fill(&mut self) -> io::Result<()> {
        self.buffer.resize(BUFFER, 0);
        self.taken = 0;
        loop {
            match self.file.read_at(self.offset, &mut self.buffer) {
                Ok(n) => {
                    self.buffer.truncate(n);
                    self.offset += n as u64;
                    return Ok(());
                }
                Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
                Err(e) => {
                    self.buffer.clear();
                    return Err(e);
                }
            }
        }
    }
}

impl Read for Source {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        if self.taken == self.buffer.len() {
            self.fill()?;
        }
        let n = out.len().min(self.buffer.len() - self.taken);
        out[..n].copy_from_slice(&self.buffer[self.taken..self.taken + n]);
        self.taken += n;
        Ok(n)
    }
}
