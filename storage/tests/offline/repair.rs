//! A repair keeps every frame before the damage, moves the others to `lost/`, and survives a power cut at any step.

use std::{
    ops::ControlFlow,
    path::{Path, PathBuf},
    time::Duration,
};

use emberkeep_storage::{
    Condition, Engine, Error, ErrorKind, Fsync, Lsn, UnixMillis, Write,
    internal::{
        format::{checksum::Salt, snapshot::SnapshotHeader},
        offline::{
            repair::{Assessment, Exclusive, Plan, snapshot::SnapshotPlan},
            salvage::Change,
            verify::Verdict,
            walk::{Seen, walk},
        },
        sim::{choice, crash::CrashPoint},
        snapshot::{
            self,
            reader::{Expected, read_group},
            writer::GroupWriter,
        },
        vfs::Vfs,
    },
};

use super::{DIR, History, Rest, state_of};
use crate::lab::{Lab, small};

/// Images per crash point where not all combinations can be tried.
const IMAGES: choice::Plan =
    choice::Plan { exhaustive_max: 64, class_max: 4, seeded: 4, garbage: 2, unsafe_overwrite: 0, seed: 0 };

fn exclusive(rest: &Rest) -> Exclusive {
    Exclusive::open(rest.vfs(), DIR.as_ref(), true).unwrap()
}

fn plan_of(exclusive: &Exclusive) -> Box<Plan> {
    match exclusive.assess(&|_, _| {}).unwrap() {
        Assessment::Damaged(plan) => plan,
        other => panic!("{other:?}"),
    }
}

fn bad(rest: &Rest) -> Error {
    match rest.verify().unwrap().verdict {
        Verdict::Bad(e) => e,
        other => panic!("{other:?}"),
    }
}

/// Damages the middle of a segment: some frames before and behind the place are whole.
fn in_the_middle_of(rest: &Rest, segment: &Path) {
    rest.edit(segment, |bytes| {
        let at = 4096 + (bytes.len() - 4096) / 2;
        bytes[at..at + 40].fill(0x5a);
    });
}

#[test]
fn what_stands_before_the_damage_is_kept_and_nothing_is_deleted() {
    let rest = Rest::killed();
    let segments = rest.segments();
    assert!(segments.len() >= 4, "{segments:?}");
    let damaged = &segments[1];
    in_the_middle_of(&rest, damaged);
    let before: Vec<_> =
        segments.iter().map(|p| (p.file_name().unwrap(), rest.disk.read_file(p).unwrap())).collect();
    let error = bad(&rest);

    let exclusive = exclusive(&rest);
    let plan = plan_of(&exclusive);
    assert_eq!(plan.cause.to_string(), error.to_string());
    let place = error.place().unwrap();
    assert_eq!(plan.cut.as_ref().map(|(path, end, _)| (path, *end)), Some((&place.file, place.offset)));
    assert_eq!(plan.moved, segments[2..]);
    assert_eq!(plan.lost, (plan.last_kept + 1, rest.history.last()));
    assert_eq!(place.lsns.unwrap().0, plan.lost.0);

    let quarantine = exclusive.repair(&plan, rest.lab().clock_wall()).unwrap();
    for (name, bytes) in &before[1..] {
        assert!(rest.disk.read_file(quarantine.join(name)).as_ref() == Some(bytes), "{name:?} is kept whole");
    }
    drop(exclusive);
    let engine = rest.lab().open().unwrap();
    assert!(state_of(&engine) == rest.history.at(plan.last_kept));
}

/// Frames after the damage are reported by key, also those whose loss brings an older value back.
#[test]
fn what_is_given_up_is_told_by_key() {
    let rest = Rest::killed();
    let segments = rest.segments();
    in_the_middle_of(&rest, &segments[segments.len() - 2]);
    let plan = plan_of(&exclusive(&rest));
    let lost: Vec<_> = rest.history.ops.iter().filter(|op| op.0 > plan.last_kept).collect();
    assert!(plan.readable.changes.len() < lost.len(), "damaged frames cannot be reported");
    assert!(plan.readable.changes.len() * 2 > lost.len(), "most frames can");
    assert_eq!(plan.readable.changes_total, plan.readable.changes.len() as u64);
    for found in &plan.readable.changes {
        let (_, key, value) = lost.iter().find(|op| op.0 == found.lsn).unwrap();
        assert_eq!(key.as_bytes(), found.key);
        assert_eq!(found.change, if value.is_some() { Change::Put } else { Change::Delete });
    }
    assert!(plan.readable.changes.iter().any(|c| c.change == Change::Delete));
}

#[test]
fn a_repaired_log_does_not_follow_the_frames_that_it_has_given_up() {
    let rest = Rest::killed();
    let primary = rest.copy().lab().open().unwrap();
    in_the_middle_of(&rest, &rest.segments()[1]);
    let exclusive = exclusive(&rest);
    exclusive.repair(&plan_of(&exclusive), rest.lab().clock_wall()).unwrap();
    drop(exclusive);
    let replica = rest.lab().open_replica().unwrap();
    let frames = crate::follow::log(&primary, replica.position().wait().unwrap());
    assert_eq!(replica.follow(&frames).unwrap_err().kind(), ErrorKind::Conflict);
    drop(replica);
    rest.lab().open().unwrap();
}

#[test]
fn without_being_told_to_nothing_is_written() {
    let rest = Rest::closed();
    in_the_middle_of(&rest, &rest.segments()[1]);
    let before = rest.disk.op_count();
    let exclusive = Exclusive::open(rest.vfs(), DIR.as_ref(), false).unwrap();
    plan_of(&exclusive);
    assert_eq!(rest.disk.op_count(), before);
}

#[test]
fn a_directory_in_use_is_not_repaired() {
    let rest = Rest::closed();
    let engine = rest.lab().open().unwrap();
    let error = Exclusive::open(rest.vfs(), DIR.as_ref(), true).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Locked);
    engine.close().unwrap();
}

/// A directory that needs its snapshot: the log is pruned, and has not written every key again.
fn behind_a_needed_snapshot() -> Rest {
    Rest::after(|lab, history| {
        let engine = lab.open().unwrap();
        history.run(&engine, 0..90);
        engine.checkpoint().unwrap();
        history.run(&engine, 90..110);
        (lab, engine)
    })
}

fn snapshot_plan_of(exclusive: &Exclusive) -> Box<SnapshotPlan> {
    match exclusive.assess(&|_, _| {}).unwrap() {
        Assessment::DamagedSnapshot(plan) => plan,
        other => panic!("{other:?}"),
    }
}

/// Regression: one flipped bit in a snapshot prevented the start, and `repair` offered nothing.
#[test]
fn of_a_damaged_snapshot_the_sound_files_are_kept_and_every_key_is_right_or_missing() {
    let damages: [fn(&mut Vec<u8>); 3] =
        [|bytes| bytes[90] ^= 1, |bytes| bytes.truncate(70), |bytes| bytes.clear()];
    for damage in damages {
        let rest = behind_a_needed_snapshot();
        let file = rest.snapshot_files()[1].clone();
        rest.edit(&file, damage);
        let damaged = rest.disk.read_file(&file).unwrap();
        let exclusive = exclusive(&rest);
        let plan = snapshot_plan_of(&exclusive);
        assert_eq!(plan.cause.place().unwrap().file, file);
        assert!(plan.lost > 5 && plan.kept > 3 * plan.lost / 2, "{plan:?}");
        let quarantine = exclusive.repair_snapshot(&plan, rest.lab().clock_wall()).unwrap();
        assert!(rest.disk.read_file(quarantine.join(file.file_name().unwrap())) == Some(damaged));
        drop(exclusive);
        let engine = rest.lab().open().unwrap();
        let (found, right) = (state_of(&engine), rest.history.at(rest.history.last()));
        assert!(found.iter().all(|(key, value)| right.get(key) == Some(value)), "no value is wrong");
        let missing = (right.len() - found.len()) as u64;
        assert!(missing > 0 && missing <= plan.lost, "missing={missing} {plan:?}");
    }
}

/// The header proves nothing any more, but the footer does: no entry is lost.
#[test]
fn a_snapshot_of_which_only_a_header_is_damaged_is_repaired_whole() {
    let rest = behind_a_needed_snapshot();
    rest.edit(&rest.snapshot_files()[0], |bytes| bytes[3] ^= 1);
    let exclusive = exclusive(&rest);
    let plan = snapshot_plan_of(&exclusive);
    assert_eq!(plan.lost, 0);
    exclusive.repair_snapshot(&plan, rest.lab().clock_wall()).unwrap();
    drop(exclusive);
    assert!(state_of(&rest.lab().open().unwrap()) == rest.history.at(rest.history.last()));
}

/// An earlier snapshot contains entries that were deleted since.
#[test]
fn a_snapshot_file_of_an_earlier_time_is_given_up_whole() {
    let rest = behind_a_needed_snapshot();
    let files = rest.snapshot_files();
    let old: Vec<_> = files.iter().map(|file| rest.disk.read_file(file).unwrap()).collect();
    let engine = rest.lab().open().unwrap();
    for n in 0..70 {
        engine.delete(format!("key-{n:03}").as_str(), Condition::Always, None).unwrap().wait().unwrap();
    }
    for n in 0..60 {
        engine.put(format!("other-{n}").as_str(), Write::new(&[7; 500])).unwrap().wait().unwrap();
    }
    engine.checkpoint().unwrap();
    drop(engine);
    let now = rest.snapshot_files();
    assert_ne!(now, files);
    now.iter().zip(&old).for_each(|(file, old)| rest.disk.write_file(file, old));
    let exclusive = exclusive(&rest);
    let plan = snapshot_plan_of(&exclusive);
    assert_eq!(plan.kept, 0);
    exclusive.repair_snapshot(&plan, rest.lab().clock_wall()).unwrap();
    drop(exclusive);
    assert!(state_of(&rest.lab().open().unwrap()).keys().all(|key| !key.starts_with("key-")));
}

/// After a power cut at any step of the repair, a start refuses the directory, or serves it as repaired. If it refuses, another
/// repair keeps the same entries.
#[test]
fn a_power_cut_at_any_step_of_a_repair_of_a_snapshot_loses_nothing_that_it_keeps() {
    let rest = behind_a_needed_snapshot();
    let files = rest.snapshot_files();
    rest.edit(&files[1], |bytes| bytes[90] ^= 1);
    rest.edit(&files[2], |bytes| bytes[3] ^= 1);
    assert!(rest.disk.remove(&files[3]));
    let cut = rest.copy();
    let exclusive = exclusive(&cut);
    exclusive.repair_snapshot(&snapshot_plan_of(&exclusive), cut.lab().clock_wall()).unwrap();
    drop(exclusive);
    let expected = state_of(&cut.copy().lab().open().unwrap());
    let repair_again = |image: &Rest, exclusive: &Exclusive, _: &str| {
        exclusive.repair_snapshot(&snapshot_plan_of(exclusive), image.lab().clock_wall()).unwrap();
    };
    at_every_cut(&cut, "a snapshot", repair_again, |_, engine, label| {
        assert!(state_of(engine) == expected, "{label}");
    });
}

/// A snapshot that was taken during writes may contain some of the frames up to its end, and nothing records which. Without all
/// of these frames it is not a state of the history.
#[test]
fn damage_in_frames_that_the_snapshot_holds_in_part_is_beyond_repair_and_behind_them_it_is_not() {
    let rest = Rest::killed_behind_a_snapshot();
    let begin = rest.directory().unwrap().manifest().snapshot.as_ref().unwrap().begin;
    let after: Vec<u64> = rest.history.ops.iter().map(|op| op.0).filter(|lsn| *lsn > begin).collect();
    reaching_to(&rest, after[20]);
    assert!(matches!(rest.verify().unwrap().verdict, Verdict::Clean | Verdict::Torn(_)));
    for (victim, repairable) in [(after[10], false), (after[20], false), (after[21], true)] {
        let rest = rest.copy();
        let (segment, offset) = place_of(&rest, victim);
        rest.edit(&segment, |bytes| bytes[offset] ^= 1);
        let assessment = exclusive(&rest).assess(&|_, _| {}).unwrap();
        assert_eq!(matches!(assessment, Assessment::Damaged(_)), repairable, "{assessment:?}");
        assert_eq!(matches!(assessment, Assessment::Beyond(..)), !repairable, "{assessment:?}");
    }
}

/// Writes the snapshot again, as one that ended at this frame.
fn reaching_to(rest: &Rest, end: u64) {
    let mut manifest = rest.directory().unwrap().manifest().clone();
    let (dataset_id, salt) = (manifest.dataset_id, Salt(manifest.salt));
    let old = manifest.snapshot.clone().unwrap();
    let new = manifest.snapshot.as_mut().unwrap();
    new.end = end;
    for group in 0..old.groups.len() {
        let path = snapshot::path(Path::new(DIR), old.begin).join(format!("{group:03}.snap"));
        let other = path.with_extension("new");
        let header =
            SnapshotHeader { group: group as u16, dataset_id, begin: old.begin, begin_crc: old.begin_crc };
        let mut writer = GroupWriter::create(&rest.disk, &other, &header, salt).unwrap();
        let expected = Expected { snapshot: &old, group, dataset_id, salt };
        read_group(&rest.disk, &path, expected, &mut |entry| assert!(writer.push(&entry).is_ok())).unwrap();
        new.groups[group] = writer.finish(end, new.end_crc).unwrap();
        rest.disk.rename(&other, &path).unwrap();
    }
    for (generation, name) in ["MANIFEST-0", "MANIFEST-1"].into_iter().enumerate() {
        rest.disk.write_file(Path::new(DIR).join(name), &manifest.encode(1000 + generation as u64));
    }
}

/// The position of a frame.
fn place_of(rest: &Rest, lsn: u64) -> (PathBuf, usize) {
    let mut found = None;
    let mut look = |seen: &Seen<'_>| {
        if seen.frame.header.kind.is_replicated() && seen.frame.header.lsn == lsn {
            found = Some((seen.segment, seen.offset as usize));
        }
        ControlFlow::Continue(())
    };
    walk(&rest.directory().unwrap(), &mut look, &|_, _| {}).unwrap();
    let (segment, offset) = found.unwrap();
    (Path::new(DIR).join(format!("wal/{segment:020}.wal")), offset)
}

#[test]
fn a_sound_directory_needs_no_repair() {
    for rest in Rest::all() {
        let assessment = exclusive(&rest).assess(&|_, _| {}).unwrap();
        assert!(matches!(assessment, Assessment::Sound(_)), "{assessment:?}");
    }
}

/// A start that was cut before it wrote the MANIFEST has begun a run that only the log records. If a repair gives up that part
/// of the log, its LSNs and its time must not be used again.
#[test]
fn a_repair_that_gives_up_a_whole_run_remembers_its_numbers_and_its_time() {
    let (rest, last, time) = second_run_not_in_the_manifest();
    in_the_middle_of(&rest, &rest.segments()[0]);
    let exclusive = exclusive(&rest);
    let plan = plan_of(&exclusive);
    exclusive.repair(&plan, UnixMillis(0)).unwrap();
    drop(exclusive);
    assert!(rest.directory().unwrap().manifest().clock_floor_ms >= time.0);
    assert!(rest.lab().open().unwrap().recovery().run > last);
}

/// Two runs. The second has skipped another 45 million LSNs, and only the log records it, as after a cut in the middle of a
/// start. Also returns its last LSN and its time.
fn second_run_not_in_the_manifest() -> (Rest, Lsn, UnixMillis) {
    let lab = Lab::new(small(Fsync::Always));
    let mut history = History::default();
    let engine = lab.open().unwrap();
    history.run(&engine, 0..60);
    engine.idle().unwrap();
    let manifests = ["MANIFEST-0", "MANIFEST-1"].map(|name| Path::new(DIR).join(name));
    let old = manifests.clone().map(|path| lab.disk.read_file(path).unwrap());
    let lab = Lab { disk: lab.disk.after_kill(), clock: lab.clock, settings: lab.settings };
    lab.pass(Duration::from_secs(1000));
    let second = lab.open_seeded(8).unwrap();
    history.run(&second, 60..90);
    second.idle().unwrap();
    let (last, time) = (second.stats().appended, lab.clock_wall());
    let rest = Rest { disk: lab.disk.after_kill(), clock: lab.clock, history };
    for (path, bytes) in manifests.iter().zip(&old) {
        rest.disk.write_file(path, bytes);
    }
    (rest.copy(), last, time)
}

fn repair_headers(rest: &Rest, exclusive: &Exclusive) {
    match exclusive.assess(&|_, _| {}).unwrap() {
        Assessment::DamagedHeaders(_, plan) => {
            exclusive.repair_headers(&plan, rest.lab().clock_wall()).unwrap();
        }
        other => panic!("{other:?}"),
    }
}

/// Found by an outsider: the repair gave up every frame of a segment with a damaged header.
#[test]
fn damaged_headers_are_restored_and_nothing_is_lost_also_after_a_power_cut() {
    for (number, rest) in Rest::all().into_iter().enumerate() {
        let (segments, last) = (rest.segments(), rest.history.last());
        let needed = &segments[segments.len().saturating_sub(2)..];
        needed.iter().for_each(|segment| rest.edit(segment, |bytes| bytes[..4096].fill(0x5a)));
        let cut = rest.copy();
        repair_headers(&cut, &exclusive(&cut));
        at_every_cut(
            &cut,
            &format!("headers {number}"),
            |image, exclusive, _| repair_headers(image, exclusive),
            |image, engine, label| assert!(state_of(engine) == image.history.at(last), "{label}"),
        );
    }
}

/// Found by an attack: the repair gave a file that belongs elsewhere a header that fits, and the server started empty.
#[test]
fn a_file_under_the_name_of_another_gets_no_header() {
    let rest = Rest::killed();
    let segments = rest.segments();
    let (first, last) = (&segments[0], segments.last().unwrap());
    let bytes = [first, last].map(|path| rest.disk.read_file(path).unwrap());
    rest.disk.write_file(first, &bytes[1]);
    rest.disk.write_file(last, &bytes[0]);
    rest.edit(last, |bytes| bytes[100] ^= 1);
    let assessment = exclusive(&rest).assess(&|_, _| {}).unwrap();
    assert!(!matches!(assessment, Assessment::DamagedHeaders(..)), "{assessment:?}");
}

/// Found by an attack: the header had told that the file was cut short, and without it the end looked like a torn write.
#[test]
fn a_restored_header_does_not_hide_that_the_last_file_was_cut_short() {
    let rest = Rest::killed();
    let last = rest.segments().last().unwrap().clone();
    let end = rest.disk.read_file(&last).unwrap().iter().rposition(|byte| *byte != 0).unwrap();
    rest.edit(&last, |bytes| {
        bytes.truncate(end - 20);
        bytes[100] ^= 1;
    });
    repair_headers(&rest, &exclusive(&rest));
    assert!(bad(&rest).to_string().contains("cut short"), "{}", bad(&rest));
}

/// After a power cut at any step of the repair, a start refuses the directory, or serves it as repaired. If it refuses, another
/// repair keeps the same frames.
#[test]
fn a_power_cut_at_any_step_of_a_repair_loses_nothing_that_it_keeps() {
    for (number, damage) in damages().into_iter().enumerate() {
        let rest = damage();
        let keeps = plan_of(&exclusive(&rest)).last_kept;
        // Records only the repair, so that all cuts are in it.
        let cut = rest.copy();
        let exclusive = exclusive(&cut);
        let plan = plan_of(&exclusive);
        exclusive.repair(&plan, cut.lab().clock_wall()).unwrap();
        drop(exclusive);
        let repair_again = |image: &Rest, exclusive: &Exclusive, label: &str| {
            let plan = plan_of(exclusive);
            assert_eq!(plan.last_kept, keeps, "{label}");
            exclusive.repair(&plan, image.lab().clock_wall()).unwrap();
        };
        at_every_cut(&cut, &format!("damage {number}"), repair_again, |image, engine, label| {
            assert_eq!(engine.recovery().last_lsn.0, keeps, "{label}");
            assert!(state_of(engine) == image.history.at(keeps), "{label}");
            let new = Write::new(b"new");
            let next = engine.put("new", new).unwrap().wait().unwrap().lsn.0;
            assert!(next > image.history.last(), "{label}: {next} was used before");
        });
    }
}

/// Cuts the power at every step that `repaired` has recorded. A start must serve the directory, or refuse it as damaged and
/// serve it after `repair_again`. `check` gets the served engine. Both cases must occur.
fn at_every_cut(
    repaired: &Rest,
    name: &str,
    repair_again: impl Fn(&Rest, &Exclusive, &str),
    check: impl Fn(&Rest, &Engine, &str),
) {
    let (mut served, mut again) = (0, 0);
    for point in repaired.disk.crash_points() {
        for choice in point.choices(&IMAGES) {
            let label = format!("{name}, cut after {}, {choice}", describe(repaired, &point));
            let image = Rest { disk: point.image(&choice), ..repaired.clone() };
            match image.copy().lab().open() {
                Ok(_) => served += 1,
                Err(e) => {
                    assert_eq!(e.kind(), ErrorKind::Corrupt, "{label}: {e}");
                    again += 1;
                    repair_again(&image, &exclusive(&image), &label);
                }
            }
            let engine = image.lab().open().unwrap_or_else(|e| panic!("{label}: {e}"));
            check(&image, &engine, &label);
        }
    }
    assert!(served > 0 && again > 10, "{name}: served={served} again={again}");
}

fn describe(rest: &Rest, point: &CrashPoint) -> String {
    format!("{} ({})", point.k(), rest.disk.describe_op(point.k()))
}

/// Damages the header and the first frame of a segment.
fn damage_the_beginning(bytes: &mut [u8]) {
    bytes[30] ^= 1;
    bytes[4096] ^= 1;
}

/// Directories with one damage each.
fn damages() -> Vec<fn() -> Rest> {
    vec![
        || {
            let rest = Rest::killed();
            in_the_middle_of(&rest, &rest.segments()[1]);
            rest
        },
        // The MANIFEST does not name the files that are moved: only the fence remembers their LSNs.
        || {
            let (rest, ..) = second_run_not_in_the_manifest();
            in_the_middle_of(&rest, &rest.segments()[1]);
            rest
        },
        // In the last segment: nothing is moved, only cut.
        || {
            let rest = Rest::killed();
            rest.edit(rest.segments().last().unwrap(), |bytes| bytes[4096 + 200] ^= 1);
            rest
        },
        // Missing in the middle: nothing is cut, only moved.
        || {
            let rest = Rest::closed();
            assert!(rest.disk.remove(&rest.segments()[2]));
            rest
        },
        // A damaged beginning: the whole segment is moved.
        || {
            let rest = Rest::closed();
            rest.edit(&rest.segments()[1], |bytes| damage_the_beginning(bytes));
            rest
        },
        // Nothing of the log behind the snapshot can be read.
        || {
            let rest = Rest::killed_behind_a_snapshot();
            rest.edit(&rest.segments()[0], |bytes| damage_the_beginning(bytes));
            rest
        },
        // Nothing at all can be read.
        || {
            let rest = Rest::closed();
            rest.edit(&rest.segments()[0], |bytes| damage_the_beginning(bytes));
            rest
        },
    ]
}
