//! Creates directories whose names survive a power cut.

use std::{io, path::Path};

use emberkeep_storage::internal::vfs::Vfs;

/// Creates a directory and its missing parents, and syncs each new name. An existing directory is left as it is.
pub(crate) fn create_dirs(vfs: &dyn Vfs, dir: &Path) -> io::Result<()> {
    let parent = dir.parent().filter(|parent| !parent.as_os_str().is_empty());
    let created = match (vfs.create_dir(dir), parent) {
        (Err(e), Some(parent)) if e.kind() == io::ErrorKind::NotFound => {
            create_dirs(vfs, parent).and_then(|()| vfs.create_dir(dir))
        }
        (created, _) => created,
    };
    match created {
        Err(e) if e.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        created => created.and_then(|()| vfs.sync_dir(parent.unwrap_or(Path::new(".")))),
    }
}

#[cfg(test)]
mod tests {
    use emberkeep_storage::internal::sim::disk::SimDisk;

    use super::*;

    #[test]
    fn new_parents_survive_a_power_cut() {
        let (disk, dir) = (SimDisk::new(), Path::new("/a/b/c"));
        create_dirs(&disk, dir).unwrap();
        let mut crasher = disk.crash_points();
        crasher.seek(disk.op_count());
        let point = crasher.point();
        let survived =
            Vec::from_iter(point.exhaustive().map(|choice| point.image(&choice).list(dir).is_ok()));
        assert_eq!(survived, [true]);
    }
}
