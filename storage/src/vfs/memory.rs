//! A file system in the memory of this process, for a member of a replica set that has no disk.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    io::{self, ErrorKind, IoSlice},
    ops::Deref,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use super::{DirEntry, DirLock, File, Mapped, OpenMode, Vfs};

/// This file system has no limit of its own.
const FREE_BYTES: u64 = 1 << 50;

/// Files that end with the process. Syncs do nothing.
#[derive(Debug)]
pub struct MemoryVfs {
    names: Mutex<Names>,
    locked: Arc<Mutex<BTreeSet<PathBuf>>>,
}

type Names = BTreeMap<PathBuf, Inode>;

#[derive(Clone, Debug)]
enum Inode {
    Dir,
    File(Arc<Mutex<Content>>),
}

#[derive(Default)]
struct Content {
    /// The beginning of the file. The rest are zeros, which take no memory.
    bytes: Arc<Vec<u8>>,
    len: usize,
}

impl fmt::Debug for Content {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Content({} bytes)", self.len)
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn find<'a>(names: &'a Names, path: &Path) -> io::Result<&'a Inode> {
    names.get(path).ok_or_else(|| ErrorKind::NotFound.into())
}

fn check_dir(names: &Names, path: &Path) -> io::Result<()> {
    match find(names, path)? {
        Inode::Dir => Ok(()),
        Inode::File(_) => Err(ErrorKind::NotADirectory.into()),
    }
}

fn check_parent(names: &Names, path: &Path) -> io::Result<()> {
    path.parent().map_or(Ok(()), |parent| check_dir(names, parent))
}

fn check_empty(names: &Names, dir: &Path) -> io::Result<()> {
    check_dir(names, dir)?;
    match names.keys().any(|path| path.parent() == Some(dir)) {
        true => Err(ErrorKind::DirectoryNotEmpty.into()),
        false => Ok(()),
    }
}

fn create(names: &mut Names, path: &Path, inode: Inode) -> io::Result<()> {
    check_parent(names, path)?;
    if names.contains_key(path) {
        return Err(ErrorKind::AlreadyExists.into());
    }
    names.insert(path.to_owned(), inode);
    Ok(())
}

fn content(names: &Names, path: &Path) -> io::Result<Arc<Mutex<Content>>> {
    match find(names, path)? {
        Inode::Dir => Err(ErrorKind::IsADirectory.into()),
        Inode::File(content) => Ok(content.clone()),
    }
}

impl MemoryVfs {
    /// A file system with this empty directory, and those above it.
    pub fn new(dir: &Path) -> MemoryVfs {
        let dirs = dir.ancestors().chain([Path::new(".")]).map(|dir| (dir.to_owned(), Inode::Dir));
        MemoryVfs { names: Mutex::new(dirs.collect()), locked: Arc::default() }
    }

    fn hold(&self, path: &Path) -> Option<Box<dyn DirLock>> {
        let is_free = lock(&self.locked).insert(path.to_owned());
        is_free.then(|| Box::new(Held { locked: self.locked.clone(), path: path.to_owned() }) as _)
    }
}

impl Vfs for MemoryVfs {
    fn is_persistent(&self) -> bool {
        false
    }

    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn File>> {
        let mut names = lock(&self.names);
        if mode == OpenMode::CreateNew {
            create(&mut names, path, Inode::File(Arc::default()))?;
        }
        Ok(Arc::new(Handle { content: content(&names, path)?, is_writable: mode != OpenMode::Read }))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut names = lock(&self.names);
        check_parent(&names, to)?;
        match (find(&names, from)?, names.get(to)) {
            _ if from == to => return Ok(()),
            _ if to.starts_with(from) => return Err(ErrorKind::InvalidInput.into()),
            (Inode::Dir, Some(_)) => check_empty(&names, to)?,
            (Inode::File(_), Some(Inode::Dir)) => return Err(ErrorKind::IsADirectory.into()),
            _ => {}
        }
        let moved: Vec<_> = names.extract_if(.., |path, _| path.starts_with(from)).collect();
        for (path, inode) in moved {
            names.insert(
                to.components().chain(path.components().skip(from.components().count())).collect(),
                inode,
            );
        }
        Ok(())
    }

    fn exchange(&self, one: &Path, other: &Path) -> io::Result<()> {
        let mut names = lock(&self.names);
        let (first, second) = (content(&names, one)?, content(&names, other)?);
        names.extend([(one.to_owned(), Inode::File(second)), (other.to_owned(), Inode::File(first))]);
        Ok(())
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        let mut names = lock(&self.names);
        let removed = content(&names, path)?;
        names.remove(path);
        // The file's memory is freed outside the lock.
        drop((names, removed));
        Ok(())
    }

    fn remove_dir(&self, path: &Path) -> io::Result<()> {
        let mut names = lock(&self.names);
        check_empty(&names, path)?;
        names.remove(path);
        Ok(())
    }

    fn create_dir(&self, path: &Path) -> io::Result<()> {
        create(&mut lock(&self.names), path, Inode::Dir)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<DirEntry>> {
        let names = lock(&self.names);
        check_dir(&names, dir)?;
        let entry = |(path, inode): (&PathBuf, &Inode)| {
            let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
            match inode {
                Inode::Dir => DirEntry { name, is_dir: true, is_file: false, len: 0 },
                Inode::File(content) => {
                    DirEntry { name, is_dir: false, is_file: true, len: lock(content).len as u64 }
                }
            }
        };
        Ok(names.iter().filter(|(path, _)| path.parent() == Some(dir)).map(entry).collect())
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        check_dir(&lock(&self.names), dir)
    }

    fn lock(&self, path: &Path) -> io::Result<Option<Box<dyn DirLock>>> {
        match create(&mut lock(&self.names), path, Inode::File(Arc::default())) {
            Err(e) if e.kind() != ErrorKind::AlreadyExists => Err(e),
            _ => Ok(self.hold(path)),
        }
    }

    fn lock_dir(&self, dir: &Path) -> io::Result<Option<Box<dyn DirLock>>> {
        check_dir(&lock(&self.names), dir).map(|()| self.hold(dir))
    }

    fn free_space(&self, path: &Path) -> io::Result<u64> {
        find(&lock(&self.names), path).map(|_| FREE_BYTES)
    }
}

#[derive(Debug)]
struct Held {
    locked: Arc<Mutex<BTreeSet<PathBuf>>>,
    path: PathBuf,
}

impl DirLock for Held {}

impl Drop for Held {
    fn drop(&mut self) {
        lock(&self.locked).remove(&self.path);
    }
}

#[derive(Debug)]
struct Handle {
    content: Arc<Mutex<Content>>,
    is_writable: bool,
}

impl Handle {
    fn for_writing(&self) -> io::Result<MutexGuard<'_, Content>> {
        if self.is_writable { Ok(lock(&self.content)) } else { Err(ErrorKind::PermissionDenied.into()) }
    }
}

impl Content {
    fn write(&mut self, at: usize, buf: &[u8]) {
        self.len = self.len.max(at + buf.len());
        if at >= self.bytes.len() && buf.iter().all(|byte| *byte == 0) {
            return;
        }
        // A copy only while the file is mapped.
        let bytes = Arc::make_mut(&mut self.bytes);
        bytes.resize(bytes.len().max(at), 0);
        let (over, beyond) = buf.split_at(buf.len().min(bytes.len() - at));
        bytes[at..][..over.len()].copy_from_slice(over);
        bytes.extend_from_slice(beyond);
    }
}

impl File for Handle {
    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<usize> {
        let (content, at) = (lock(&self.content), offset as usize);
        let len = buf.len().min(content.len.saturating_sub(at));
        let stored = content.bytes.get(at..).unwrap_or_default();
        let (copied, zeros) = buf[..len].split_at_mut(len.min(stored.len()));
        copied.copy_from_slice(&stored[..copied.len()]);
        zeros.fill(0);
        Ok(len)
    }

    fn write_at(&self, offset: u64, bufs: &[IoSlice<'_>]) -> io::Result<usize> {
        let (mut content, mut written) = (self.for_writing()?, 0);
        for buf in bufs.iter().filter(|buf| !buf.is_empty()) {
            content.write(offset as usize + written, buf);
            written += buf.len();
        }
        Ok(written)
    }

    fn sync_data(&self) -> io::Result<()> {
        Ok(())
    }

    fn allocate(&self, len: u64) -> io::Result<bool> {
        let mut content = self.for_writing()?;
        content.len = content.len.max(len as usize);
        Ok(true)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        let mut content = self.for_writing()?;
        content.len = len as usize;
        if content.bytes.len() > content.len {
            Arc::make_mut(&mut content.bytes).truncate(len as usize);
        }
        Ok(())
    }

    fn len(&self) -> io::Result<u64> {
        Ok(lock(&self.content).len as u64)
    }

    fn map(&self) -> io::Result<Mapped> {
        let Content { bytes, len } = &mut *lock(&self.content);
        if bytes.len() < *len {
            Arc::make_mut(bytes).resize(*len, 0);
        }
        Ok(Box::new(Map(bytes.clone())))
    }

    fn drop_cache(&self) -> io::Result<()> {
        Ok(())
    }
}

struct Map(Arc<Vec<u8>>);

impl Deref for Map {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.0
    }
}
