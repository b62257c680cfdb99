//! An archive contains the history: the state after any frame in it can be restored.

use std::{collections::BTreeMap, path::Path, time::Duration};

use emberkeep_storage::{
    Engine, ErrorKind, Fsync, Lsn, Settings, UnixMillis,
    internal::{
        Archive, PointInTime,
        random::Random,
        sim::{choice::Choice, disk::SimDisk},
    },
};

use crate::{
    follow::change,
    lab::{DIR, Lab, Values, is_full_size, small, values},
};

/// Copies the new frames, as the backup tool does it.
fn back_up(primary: &Engine, archive: &Archive) {
    primary.sync().wait().unwrap();
    let source = primary.snapshot_source().unwrap();
    let copy = || {
        let source = source.as_ref().unwrap();
        let mut copy = archive.copy_snapshot(&source.description()).unwrap();
        let mut bytes = Vec::new();
        while let Some((file, offset, _)) = copy.missing() {
            source.read(file, offset, 1000, &mut bytes).unwrap();
            copy.write(&bytes).unwrap();
        }
        copy.finish(&|_| {}).unwrap();
    };
    let follow = || {
        let mut log = primary.read_log(archive.position().unwrap())?;
        let mut frames = Vec::new();
        while log.read(&mut frames, 5000).is_ok() && !frames.is_empty() {
            archive.follow(&frames).unwrap();
        }
        Ok::<_, emberkeep_storage::Error>(())
    };
    match follow() {
        Ok(()) if source.is_some() => copy(),
        Ok(()) => {}
        Err(e) => {
            assert_eq!(e.kind(), ErrorKind::Pruned);
            copy();
            follow().unwrap();
        }
    }
}

struct Past {
    lab: Lab,
    archive_disk: SimDisk,
    /// The state after each frame that ended an operation, and the time of it.
    states: BTreeMap<Lsn, (UnixMillis, Values)>,
}

/// A primary that ran for a while and was backed up from time to time, with gaps or without.
fn past(seed: u8, has_gaps: bool) -> Past {
    let lab = Lab::new(Settings { first_segment_bytes: 16 << 10, ..small(Fsync::Always) });
    let primary = lab.open().unwrap();
    let archive_disk = SimDisk::new();
    let archive_lab =
        Lab { disk: archive_disk.clone(), clock: lab.clock.clone(), settings: lab.settings.clone() };
    let of = primary.data_set().unwrap();
    let mut random = Random::from_seed([seed; 32]);
    let mut states = BTreeMap::new();
    for round in 0..6 {
        for step in 0..80 {
            change(&primary, &mut random, step);
            lab.pass(Duration::from_secs(3600));
            let lsn = primary.position().wait().unwrap().lsn;
            states.insert(lsn, (primary.last_frame_at(), values(&primary)));
        }
        let archive = Archive::open(Path::new(DIR), archive_lab.components(round), Some(of)).unwrap();
        if has_gaps && round % 2 == 1 {
            // So much was written since the last backup that the log is pruned.
            primary.checkpoint().unwrap();
        }
        back_up(&primary, &archive);
        archive.close().unwrap();
        if !has_gaps {
            primary.checkpoint().unwrap();
            let archive = Archive::open(Path::new(DIR), archive_lab.components(round), None).unwrap();
            back_up(&primary, &archive);
            archive.close().unwrap();
        }
    }
    Past { lab, archive_disk, states }
}

impl Past {
    fn archive(&self) -> Archive {
        let lab = self.lab_on(&self.archive_disk);
        Archive::open(Path::new(DIR), lab.components(50), None).unwrap()
    }

    fn lab_on(&self, disk: &SimDisk) -> Lab {
        Lab { disk: disk.clone(), clock: self.lab.clock.clone(), settings: self.lab.settings.clone() }
    }

    /// Restores a moment into a new directory, and starts an engine there.
    fn restored(&self, archive: &Archive, moment: PointInTime) -> (Lsn, Engine) {
        let lab = self.lab_on(&SimDisk::new());
        let restored = archive.restore(moment, Path::new(DIR), lab.components(60), &|_| {});
        let (position, _) = restored.unwrap_or_else(|e| panic!("{moment:?} {e}"));
        let engine = lab.open().unwrap();
        assert!(engine.stats().appended.term() > position.lsn.term(), "the old primary may still be writing");
        (position.lsn, engine)
    }
}

#[test]
fn sampled_moments_of_an_archive_are_restored_exactly() {
    for (seed, has_gaps) in [(1, false), (2, true)] {
        let past = past(seed, has_gaps);
        let archive = past.archive();
        let spans = archive.spans().unwrap();
        assert_eq!(spans.len() > 1, has_gaps, "{spans:?}");
        let mut random = Random::from_seed([seed; 32]);
        let moments: Vec<_> = past.states.iter().collect();
        let mut restored = 0;
        // At full size each moment comes twice in a row: by its frame and by its time.
        let mut all = moments.iter().flat_map(|moment| [moment; 2]);
        let mut next = |restored| match is_full_size() {
            true => all.next(),
            false => (restored < 20).then(|| &moments[(random.next_u64() % moments.len() as u64) as usize]),
        };
        while let Some(&(lsn, (at, expected))) = next(restored) {
            if !spans.iter().any(|span| (span.first..=span.last).contains(lsn)) {
                let disk = past.lab_on(&SimDisk::new());
                let gap =
                    archive.restore(PointInTime::Frame(*lsn), Path::new(DIR), disk.components(1), &|_| {});
                assert_eq!(gap.unwrap_err().kind(), ErrorKind::Pruned, "{lsn} {spans:?}");
                continue;
            }
            let moment = if restored % 2 == 0 { PointInTime::Frame(*lsn) } else { PointInTime::Time(*at) };
            let (found, engine) = past.restored(&archive, moment);
            assert_eq!(found, *lsn);
            // Entries that have expired by now are hidden.
            let shown = values(&engine);
            assert!(shown.iter().all(|(key, value)| expected.get(key) == Some(value)), "{moment:?}");
            let unrestored = expected.keys().filter(|key| !shown.contains_key(*key)).count();
            assert!(unrestored <= expected.len() / 2, "{moment:?}");
            restored += 1;
        }
    }
}

#[test]
fn what_is_older_than_wanted_is_forgotten_and_nothing_else() {
    let past = past(3, false);
    let archive = past.archive();
    let (before, files) = (archive.spans().unwrap()[0], archive.snapshots().unwrap().len());
    let middle = UnixMillis((before.from.0 + before.to.0) / 2);
    assert!(archive.forget_before(middle).unwrap() > 0);
    let after = archive.spans().unwrap()[0];
    assert!(
        before.from < after.from && after.from <= middle && after.to == before.to,
        "{before:?} {after:?}"
    );
    assert!(archive.snapshots().unwrap().len() < files);
    let (lsn, (_, expected)) = past.states.iter().find(|(_, (at, _))| *at > middle).unwrap();
    let (_, engine) = past.restored(&archive, PointInTime::Frame(*lsn));
    assert!(values(&engine).iter().all(|(key, value)| expected.get(key) == Some(value)));
}

#[test]
fn a_normal_start_accepts_an_archive_and_begins_a_new_term() {
    let past = past(4, false);
    let expected = &past.states.last_key_value().unwrap().1.1;
    let lab = past.lab_on(&past.archive_disk.image(past.archive_disk.op_count(), &Choice::All));
    let engine = lab.open().unwrap();
    assert!(values(&engine) == *expected);
    assert!(engine.stats().appended.term() > 0);
}

/// Regression: a power cut between two renames left a directory that no start accepted.
#[test]
fn a_power_cut_while_an_archive_is_set_aside_leaves_the_data_or_room_for_a_new_copy() {
    let lab = Lab::new(small(Fsync::Always));
    let primary = lab.open().unwrap();
    (0..50).for_each(|step| change(&primary, &mut Random::from_seed([9; 32]), step));
    primary.checkpoint().unwrap();
    let (of, expected) = (primary.data_set().unwrap(), values(&primary));
    primary.close().unwrap();
    let archive = Archive::open(Path::new(DIR), lab.components(1), None).unwrap();
    let begun = lab.disk.op_count();
    let aside = archive.set_aside().unwrap();
    let (mut kept, mut moved) = (0, 0);
    for point in lab.disk.crash_points().filter(|point| point.k() >= begun) {
        for choice in [Choice::None, Choice::All, Choice::Seeded(point.k())] {
            let disk = point.image(&choice);
            let image = Lab { disk, clock: lab.clock.clone(), settings: lab.settings.clone() };
            let replica = image.open_copy(of, 5).unwrap_or_else(|e| panic!("{} {choice} {e}", point.k()));
            if values(&replica).is_empty() {
                replica.close().unwrap();
                let settings = Settings { data_dir: aside.clone(), ..lab.settings.clone() };
                let old = Engine::open_replica(settings, image.components(6), None, &|_| {}).unwrap();
                assert!(values(&old) == expected);
                moved += 1;
            } else {
                assert!(values(&replica) == expected);
                kept += 1;
            }
        }
    }
    assert!(kept > 3 && moved > 3, "kept={kept} moved={moved}");
}

/// A server would begin at that time, and expire the restored keys.
#[test]
fn a_restore_does_not_store_the_clock_of_its_machine() {
    let past = past(1, false);
    let (lab, day_ms) = (past.lab_on(&SimDisk::new()), 86_400_000);
    let right = past.restored(&past.archive(), PointInTime::Last).1.now();
    lab.clock.jump_wall(day_ms);
    past.archive().restore(PointInTime::Last, Path::new(DIR), lab.components(60), &|_| {}).unwrap();
    lab.clock.jump_wall(-day_ms);
    assert_eq!(lab.open().unwrap().now(), right);
}
