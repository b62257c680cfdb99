//! The file that a tool writes.

use std::{ffi::OsString, fs, io, path::Path, process};

use emberkeep_storage::internal::vfs::os::OsVfs;

use crate::{
    directory::create_dirs,
    error::{Code, Error, Result},
    export::NewFile,
};

/// The directory that holds this path.
pub(crate) fn dir_of(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

/// Creates the missing parents of a path durably. They get the default permissions, because the path may go to another user.
#[expect(clippy::disallowed_methods, reason = "`Vfs` creates only private directories")]
pub(super) fn create_parents(path: &Path) -> io::Result<()> {
    let is_missing = |dir: &&Path| !dir.as_os_str().is_empty() && !dir.exists();
    let missing = Vec::from_iter(path.ancestors().skip(1).take_while(is_missing));
    fs::create_dir_all(dir_of(path))?;
    missing.into_iter().try_for_each(|dir| fs::File::open(dir_of(dir))?.sync_all())
}

/// Creates a private directory, and its [parents](create_parents).
pub(super) fn create_dir(dir: &Path) -> io::Result<()> {
    create_parents(dir).and_then(|()| create_dirs(&OsVfs, dir))
}

/// Begins a file that replaces the one at `path`, or behind that link, when it is complete.
pub(super) fn new_file(path: &Path) -> Result<NewFile<'static>> {
    // A device or a pipe would be replaced by a file.
    if fs::metadata(path).is_ok_and(|old| !old.is_file()) {
        return Err(Error::new(
            Code::Io,
            format!("{} is not a regular file; only an export can go to stdout, with -", path.display()),
        ));
    }
    let real = fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
    let name = real.file_name().filter(|_| path != Path::new("-"));
    let name = name.ok_or_else(|| Error::invalid(format!("{} is not the name of a file", path.display())))?;
    // Another process may write to the same name at this moment.
    let temporary = OsString::from_iter([".".as_ref(), name, format!(".{}.tmp", process::id()).as_ref()]);
    NewFile::create(&OsVfs, dir_of(&real), name, temporary)
        .map_err(|e| Error::new(Code::Io, format!("cannot write {}: {e}", path.display())))
}
