//! A power cut, a kill, an I/O error or a full disk at every point of a migration.

use std::path::Path;

use emberkeep_storage::{
    ErrorKind,
    internal::{
        format::manifest::Manifest,
        sim::{
            choice::{Choice, Plan},
            disk::SimDisk,
            faults::{Call, Effect, Errno, Fault},
        },
        vfs::Vfs,
    },
};

use super::{
    MANIFESTS, SERVED, STAGING, after_power_cut, early, entries, first_release_opens, lab_on, next_version,
    plant, text,
};
use crate::lab::{Tree, same_tree, tree};

const PLAN: Plan =
    Plan { exhaustive_max: 16, class_max: 2, seeded: 2, garbage: 2, unsafe_overwrite: 0, seed: 1 };

/// The outcome of an undisturbed migration, which `content` compares with the first release.
struct Expected {
    old_files: Tree,
    entries: String,
    next: u64,
}

impl Expected {
    fn of(fixture: &str) -> Expected {
        let lab = early(fixture);
        let old_files = data_files(&lab.disk);
        let engine = lab.open().unwrap();
        Expected { old_files, entries: entries(&engine), next: next_version(&engine) }
    }

    fn check(&self, disk: SimDisk, what: &str) {
        if first_release_opens(&disk) {
            assert!(data_files(&disk) == self.old_files, "the first release would misread it: {what}");
        }
        // The second release cannot migrate, and opens what has a MANIFEST without feature bits.
        if MANIFESTS.iter().any(|path| Manifest::decode(&disk.read_file(path).unwrap()).is_ok()) {
            assert!(!first_release_opens(&disk) && disk.list(Path::new(STAGING)).is_err(), "{what}");
        }
        let engine = lab_on(disk.clone()).open().unwrap_or_else(|e| panic!("{what}: {e}"));
        assert_eq!(entries(&engine), self.entries, "{what}");
        assert!(next_version(&engine) >= self.next, "{what}");
        assert!(disk.list(Path::new(STAGING)).is_err(), "{what}");
    }

    /// Checks images of every crash point from operation `from` on. Returns their number.
    fn check_power_cuts(&self, disk: &SimDisk, from: u64, plan: &Plan, what: &str) -> usize {
        let mut images = 0;
        for point in disk.crash_points().skip(from as usize) {
            for choice in point.choices(plan) {
                let op = disk.describe_op(point.k());
                self.check(point.image(&choice), &format!("{what} k={} {choice:?} after {op}", point.k()));
                images += 1;
            }
        }
        images
    }
}

/// The segments and snapshot files that a startup reads.
fn data_files(disk: &SimDisk) -> Tree {
    let mut files = tree(disk);
    files.retain(|path, _| {
        !path.starts_with(STAGING) && path.extension().is_some_and(|e| e == "wal" || e == "snap")
    });
    files
}

#[test]
fn a_power_cut_at_any_point_loses_nothing() {
    for fixture in SERVED.into_iter().chain(["data-dir"]) {
        let lab = early(fixture);
        let _engine = lab.open().unwrap();
        let images = Expected::of(fixture).check_power_cuts(&lab.disk, 0, &PLAN, fixture);
        assert!(images > 100, "{fixture} images={images}");
    }
}

/// After a kill, the next process sees changes that are not durable yet.
#[test]
fn a_kill_at_any_point_and_a_power_cut_at_any_point_of_the_retry_lose_nothing() {
    let (expected, undisturbed) = (Expected::of("clean"), early("clean"));
    undisturbed.open_replica().unwrap();
    for n in 1..=undisturbed.disk.calls(Call::AnyChange) {
        let lab = early("clean");
        lab.disk.arm(Fault::nth(Call::AnyChange, n, Effect::Fail(Errno::IO)).from_then_on());
        lab.open_replica().unwrap_err();
        let retry = lab_on(lab.disk.after_kill());
        retry.open_replica().unwrap();
        let plan = Plan { exhaustive_max: 4, class_max: 1, seeded: 0, garbage: 1, ..PLAN };
        expected.check_power_cuts(&retry.disk, lab.disk.op_count(), &plan, &format!("killed at n={n}"));
    }
}

#[test]
fn a_failure_of_any_call_loses_nothing() {
    for fixture in ["killed", "data-dir"] {
        let (expected, undisturbed) = (Expected::of(fixture), early(fixture));
        let _engine = undisturbed.open().unwrap();
        for (call, effect) in [
            (Call::Any, Effect::Fail(Errno::IO)),
            (Call::Write, Effect::FailAfter(30, Errno::NOSPC)),
            (Call::Write, Effect::Short(30)),
            (Call::Sync, Effect::DropDirty),
        ] {
            for n in 1..=undisturbed.disk.calls(call) {
                let (lab, what) = (early(fixture), format!("{fixture} {call:?} n={n} {effect:?}"));
                lab.disk.arm(Fault::nth(call, n, effect));
                if let Err(error) = lab.open() {
                    assert_ne!(error.kind(), ErrorKind::Corrupt, "{what}: {error}");
                }
                assert_eq!(lab.disk.fault_hits(), 1, "{what}");
                expected.check(after_power_cut(&lab.disk), &what);
                let retried = lab.disk.after_kill();
                expected.check(retried.clone(), &what);
                expected.check(after_power_cut(&retried), &what);
            }
        }
    }
}

#[test]
fn a_new_log_that_does_not_read_back_replaces_nothing() {
    for effect in [Effect::Lose, Effect::Misdirect(512)] {
        let lab = early("killed");
        let before = tree(&lab.disk);
        lab.disk.arm(Fault::next(Call::Write, effect));
        let error = lab.open().unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Io, "{error}");
        same_tree(&before, &tree(&lab.disk), &error);
    }
}

#[test]
fn a_full_disk_is_reported_with_the_space_needed_and_nothing_is_lost() {
    let (expected, mut refusals) = (Expected::of("killed"), 0);
    for free in (0..48).map(|kib| kib << 10) {
        let lab = early("killed");
        let before = tree(&lab.disk);
        lab.disk.set_capacity(Some(lab.disk.tree().iter().map(|(_, len)| len).sum::<u64>() + free));
        if let Err(error) = lab.open() {
            assert_eq!(error.kind(), ErrorKind::DiskFull, "{error}");
            assert!(error.to_string().contains("needs 2 MiB of free space"), "{error}");
            same_tree(&before, &tree(&lab.disk), &error);
            refusals += 1;
        }
        lab.disk.set_capacity(None);
        expected.check(lab.disk, &format!("free={free}"));
    }
    assert!((1..48).contains(&refusals), "refusals={refusals}");
}

/// `killed` is what the first release made of `clean`.
#[test]
fn writes_of_the_first_release_after_an_interrupted_migration_are_kept() {
    let lab = early("clean");
    lab.open().unwrap();
    let mut staged = 0;
    for disk in lab.disk.crash_points().map(|point| point.image(&Choice::All)).filter(first_release_opens) {
        staged += disk.tree().iter().filter(|(path, _)| path.starts_with(STAGING)).count();
        plant("killed", &disk);
        assert_eq!(entries(&lab_on(disk).open().unwrap()), text("killed", "ENTRIES"));
    }
    assert!(staged > 0);
}
