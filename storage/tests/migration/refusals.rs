//! Damage in an early directory, and the readers that must not migrate one.

use std::{path::Path, sync::Arc};

use emberkeep_storage::{
    Error, ErrorKind,
    internal::{
        Archive, DataSet, holds_data,
        offline::{
            Directory,
            inspect::{Soundness, inspect},
            needs_migration,
            repair::Exclusive,
        },
        sim::{
            disk::SimDisk,
            faults::{Call, Effect, Errno, Fault},
        },
        vfs::Vfs,
    },
};

use super::{MANIFESTS, STAGING, early, entries, lab_on, text};
use crate::lab::{DIR, Lab, same_tree, tree};

#[track_caller]
fn refused(lab: &Lab, kind: ErrorKind, words: &str, attempt: impl FnOnce() -> Option<Error>) -> Error {
    let before = tree(&lab.disk);
    let error = attempt().expect("it is refused");
    assert!(error.kind() == kind && error.to_string().contains(words), "{error:?}");
    same_tree(&before, &tree(&lab.disk), &error);
    error
}

/// A directory whose migration stopped right after the commit point.
fn half_migrated() -> Lab {
    let lab = early("clean");
    lab.disk.arm(Fault::next(Call::Rename, Effect::Fail(Errno::IO)));
    lab.open().unwrap_err();
    lab
}

#[test]
fn damage_is_reported_with_its_place_and_advice() {
    for (file, offset, advice) in [
        ("wal/00000000000000000076.wal", 70, "`wal repair` of the release that wrote it"),
        ("wal/00000000000000000076.wal", 5000, "`wal repair` of the release that wrote it"),
        // In the last segment only a Mark tells damage from a torn tail.
        ("wal/00000000000000000110.wal", 4300, "these bytes were durable"),
        ("snap/00000000000000000042/002.snap", 100, "restore the file"),
    ] {
        let (lab, path) = (early("data-dir"), Path::new(DIR).join(file));
        lab.disk.flip_bit(&path, offset, 0);
        let error = refused(&lab, ErrorKind::Corrupt, advice, || lab.open().err());
        assert_eq!(error.place().unwrap().file, path);
    }
}

#[test]
fn a_missing_file_is_damage() {
    for (fixture, file) in [
        ("data-dir", "wal/00000000000000000076.wal"),
        ("data-dir", "snap/00000000000000000042/002.snap"),
        ("clean", "wal/00000000000044739311.wal"),
        ("killed", "wal/00000000000044739343.wal"),
    ] {
        let lab = early(fixture);
        assert!(lab.disk.remove(Path::new(DIR).join(file)));
        refused(&lab, ErrorKind::Corrupt, "early version 1 is damaged", || lab.open().err());
    }
}

#[test]
fn one_damaged_manifest_or_a_damaged_snapshot_with_a_complete_log_loses_nothing() {
    for path in MANIFESTS.into_iter().chain(["/data/snap/00000000000044739310/000.snap"]) {
        let lab = early("clean");
        lab.disk.flip_bit(path, 100, 0);
        assert_eq!(entries(&lab.open().unwrap()), text("clean", "ENTRIES"), "{path}");
        assert_eq!(lab.files("lost").len(), usize::from(path.ends_with(".snap")), "{path}");
    }
}

#[test]
fn the_old_log_stays_if_the_new_one_was_deleted() {
    let lab = half_migrated();
    assert!(lab.disk.remove(STAGING));
    refused(&lab, ErrorKind::Corrupt, "interrupted migration", || lab.open().err());
}

#[test]
fn tools_name_the_format_and_change_nothing() {
    let other: DataSet = lab_on(SimDisk::new()).open().unwrap().data_set().unwrap();
    for (lab, words) in
        [(early("killed"), "has the format early version 1"), (half_migrated(), "is unfinished")]
    {
        let (vfs, dir): (Arc<dyn Vfs>, _) = (Arc::new(lab.disk.clone()), Path::new(DIR));
        assert!(holds_data(&*vfs, dir).unwrap() && needs_migration(&vfs, dir));
        refused(&lab, ErrorKind::Unsupported, words, || Directory::open(vfs.clone(), dir).err());
        refused(&lab, ErrorKind::Unsupported, words, || Exclusive::open(vfs.clone(), dir, true).err());
        refused(&lab, ErrorKind::Unsupported, words, || Archive::open(dir, lab.components(1), None).err());
        refused(&lab, ErrorKind::Conflict, "another data set", || lab.open_copy(other, 1).err());
        lab.open().unwrap();
        assert!(!needs_migration(&vfs, dir));
    }
}

#[test]
fn inspect_identifies_and_verifies_single_files_of_an_early_directory() {
    let vfs: Arc<dyn Vfs> = Arc::new(early("data-dir").disk);
    for (file, what) in [
        ("MANIFEST-0", "MANIFEST of early version 1"),
        ("wal/00000000000000000076.wal", "log segment of early version 1"),
        ("snap/00000000000000000042/002.snap", "snapshot file"),
    ] {
        let found = inspect(&vfs, &Path::new(DIR).join(file), None).unwrap();
        assert_eq!((found.what, found.soundness), (what, Soundness::Whole));
    }
}
