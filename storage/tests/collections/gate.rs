//! A data directory has format version 1 until it is upgraded, and version 2 before it holds anything that needs it.

use std::{path::Path, sync::Arc};

use emberkeep_storage::{
    Archive, OpenOptions, PATCHED_LEN_MIN, PointInTime, Scope,
    inner::format::manifest::Manifest,
    offline::inspect::{Fact, inspect},
    sim::{choice::Choice, disk::SimDisk},
    vfs::Vfs,
};

use super::*;
use crate::{
    copy::copy_whole,
    follow::{log, ship},
    lab::DIR,
};

/// The format versions in the two generations of the MANIFEST, where an older release reads them; `None` if one is torn.
fn versions(disk: &SimDisk) -> [Option<u8>; 2] {
    ["MANIFEST-0", "MANIFEST-1"].map(|name| {
        disk.read_file(Path::new(DIR).join(name))
            .filter(|bytes| Manifest::decode(bytes).is_ok())
            .map(|bytes| bytes[8])
    })
}

/// Asserts that no power cut from operation `begun` on leaves a collection where an older release would start. Returns the
/// number of images that have one.
fn check_power_cuts(lab: &Lab, begun: u64, open: fn(&Lab) -> Engine) -> usize {
    let mut with_collection = 0;
    for point in lab.disk.crash_points().filter(|point| point.k() >= begun) {
        for choice in [Choice::None, Choice::All, Choice::Seeded(point.k())] {
            let image =
                Lab { disk: point.image(&choice), clock: lab.clock.clone(), settings: lab.settings.clone() };
            let opens_in_version_1 = versions(&image.disk).contains(&Some(1));
            let engine = open(&image);
            let is_there = engine.stats().items > 0;
            assert!(
                !is_there || !opens_in_version_1 && engine.format_version() == 2,
                "cut at {} {choice}",
                point.k()
            );
            // Otherwise the next collection would be written without another upgrade.
            assert!(
                engine.format_version() == 1 || versions(&image.disk) == [Some(2); 2],
                "cut at {} {choice}",
                point.k()
            );
            with_collection += usize::from(is_there);
        }
    }
    with_collection
}

fn short_segments() -> Settings {
    small(Fsync::Always)
}

#[test]
fn the_version_stays_1_through_transactions_on_strings_and_a_collection_is_refused() {
    let lab = Lab::new(settings());
    let engine = lab.open().unwrap();
    for offset in [2 * PATCHED_LEN_MIN, 5] {
        run(&engine, |tx| {
            tx.put("string".into(), &Write::new(b"1"));
            tx.patch("bits".into(), &[(offset, b"1")])
        });
    }
    let wanted = state(&engine);
    let write = |tx: &mut Transaction<'_>| {
        tx.delete("string".into());
        push_in(tx, "list", b"1", 1)
    };
    assert_eq!(try_run(&engine, write), Err(ErrorKind::NeedsUpgrade));
    assert_eq!(pop(&engine, "list"), None);
    // A follower would upgrade for any op that version 1 does not have.
    let replica = Lab::new(settings()).open_copy(engine.data_set().unwrap(), 100).unwrap();
    replica.follow(&log(&engine, Default::default())).unwrap();
    assert_holds(&replica, &wanted);
    engine.checkpoint().unwrap();
    engine.close().unwrap();
    assert_eq!(
        (versions(&lab.disk), lab.open().unwrap().format_version(), replica.format_version()),
        ([Some(1); 2], 1, 1)
    );
}

#[test]
fn both_generations_of_the_manifest_are_marked_before_the_first_collection() {
    let lab = Lab::new(short_segments());
    let engine = lab.open().unwrap();
    let (begun, vfs): (_, Arc<dyn Vfs>) = (lab.disk.op_count(), Arc::new(lab.disk.clone()));
    let shown = || inspect(&vfs, &Path::new(DIR).join("MANIFEST-0"), None).unwrap().facts[0].clone();
    assert_eq!(shown(), ("format_version", Fact::Number(1)));
    engine.upgrade_format().unwrap();
    assert_eq!(shown(), ("format_version", Fact::Number(2)));
    push(&engine, "list", b"1", 1);
    engine.checkpoint().unwrap();
    assert!(check_power_cuts(&lab, begun, |lab| lab.open().unwrap()) > 0);
}

#[test]
fn a_replica_takes_the_version_that_the_configuration_needs() {
    for (config, version) in [(r#"{"keys":[]}"#, 1), (r#"{"format":2,"keys":[]}"#, 2)] {
        let primary = upgraded(&Lab::new(short_segments()));
        primary.set_config(config.as_bytes(), None).unwrap().wait().unwrap();
        let [follows, copies] =
            [(); 2].map(|()| Lab::new(short_segments()).open_copy(primary.data_set().unwrap(), 100).unwrap());
        follows.follow(&log(&primary, Default::default())).unwrap();
        primary.checkpoint().unwrap();
        copy_whole(&primary.snapshot_source().unwrap().unwrap(), &copies);
        assert_eq!([follows.format_version(), copies.format_version()], [version; 2]);
    }
}

#[test]
fn a_replica_marks_its_manifest_before_it_follows_or_copies_a_collection() {
    let primary = upgraded(&Lab::new(short_segments()));
    put(&primary, "string", b"1");
    delete(&primary, "string");
    let position = primary.position().wait().unwrap();
    push(&primary, "list", b"1", 1);
    let frames = log(&primary, Default::default());
    let (earlier, _) = frames.split_at(frames.len() - log(&primary, position).len());
    primary.checkpoint().unwrap();
    for copies in [false, true] {
        let lab = Lab::new(short_segments());
        let replica = lab.open_copy(primary.data_set().unwrap(), 100).unwrap();
        replica.follow(earlier).unwrap();
        replica.sync().wait().unwrap();
        assert_eq!(versions(&lab.disk), [Some(1); 2]);
        let begun = lab.disk.op_count();
        match copies {
            true => _ = copy_whole(&primary.snapshot_source().unwrap().unwrap(), &replica),
            false => ship(&mut primary.read_log(position).unwrap(), &replica, 1000),
        }
        replica.sync().wait().unwrap();
        assert_eq!(len(&replica, "list"), 1);
        assert!(check_power_cuts(&lab, begun, |lab| lab.open_replica().unwrap()) > 0);
    }
}

#[test]
fn an_archive_and_what_is_restored_from_it_have_the_version_that_their_content_needs() {
    let primary = upgraded(&Lab::new(short_segments()));
    put(&primary, "string", b"1");
    let early = (PointInTime::Frame(primary.stats().appended), state(&primary), 1);
    push(&primary, "list", b"1", 200);
    pop(&primary, "list");
    let (frames, last) = (log(&primary, Default::default()), (PointInTime::Last, state(&primary), 2));
    primary.checkpoint().unwrap();
    for copies in [false, true] {
        let lab = Lab::new(short_segments());
        let archive = Archive::open(Path::new(DIR), lab.components(1), primary.data_set().ok()).unwrap();
        if copies {
            let source = primary.snapshot_source().unwrap().unwrap();
            let mut copy = archive.copy_snapshot(&source.description()).unwrap();
            crate::copy::write_all(&source, &mut copy);
            copy.finish(&|_| {}).unwrap();
        } else {
            archive.follow(&frames).unwrap();
        }
        assert_eq!(versions(&lab.disk), [Some(2); 2]);
        archive.close().unwrap();
        let archive = Archive::open(Path::new(DIR), lab.components(2), None).unwrap();
        for (moment, wanted, version) in [&early, &last].into_iter().skip(copies.into()) {
            let restored = Lab::new(short_segments());
            archive.restore(*moment, Path::new(DIR), restored.components(3), &|_| {}).unwrap();
            assert_eq!(versions(&restored.disk), [Some(*version); 2]);
            assert_holds(&restored.open().unwrap(), wanted);
        }
    }
}

#[test]
fn new_data_gets_the_wanted_version_after_any_power_cut_and_existing_data_keeps_its_own() {
    let version_after_open = |lab: &Lab, wanted| {
        let (options, components) = (OpenOptions::default().new_format(wanted), lab.components(7));
        let engine =
            options.primary(lab.settings.clone(), Scope::Standard, components, &|_| {}, &|_, _, _| {
                Duration::ZERO
            });
        engine.unwrap().format_version()
    };
    let lab = Lab::new(settings());
    assert_eq!(version_after_open(&lab, Some(4)), 4);
    for point in lab.disk.crash_points() {
        for choice in [Choice::None, Choice::All, Choice::Seeded(point.k())] {
            let image =
                Lab { disk: point.image(&choice), clock: lab.clock.clone(), settings: lab.settings.clone() };
            assert_eq!(version_after_open(&image, Some(4)), 4, "cut at {} {choice}", point.k());
        }
    }
    let existing = Lab::new(settings());
    assert_eq!([None, Some(4)].map(|wanted| version_after_open(&existing, wanted)), [1, 1]);
}
