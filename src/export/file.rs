//! One file of the exports directory, written or read front to back through the `Vfs`.
//!
//! A [`NewFile`] has a temporary name until [`NewFile::publish`]: a crash before leaves the old
//! file in place, a crash after leaves the new one. Clients cannot request a name that starts with a dot.

use std::{
    io::{self, BufReader, IoSlice, Read, Write},
    path::{Path, PathBuf},
    sync::Arc,
};

use emberkeep_storage::internal::vfs::{File, OpenMode, Vfs, write_all_at};

const BUFFER: usize = 256 << 10;

/// A file that gets its final name when it is complete.
pub(crate) struct NewFile<'v> {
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
    /// The errors of the file system, as in the other methods.
    pub(crate) fn create(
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
    pub(crate) fn publish(mut self) -> io::Result<u64> {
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

/// A file read front to back. The limit is the number of bytes that are still unread.
pub(crate) type Source = io::Take<BufReader<Cursor>>;

pub(crate) fn open(vfs: &dyn Vfs, path: &Path) -> io::Result<Source> {
    let file = vfs.open(path, OpenMode::Read)?;
    file.len().map(|len| BufReader::with_capacity(BUFFER, Cursor(file.clone(), 0)).take(len))
}

/// A file, and the offset of the next read.
pub(crate) struct Cursor(Arc<dyn File>, u64);

impl Read for Cursor {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        loop {
            match self.0.read_at(self.1, out) {
                Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
                read => return read.inspect(|n| self.1 += *n as u64),
            }
        }
    }
}
