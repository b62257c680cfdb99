//! Older data gets format version 4 when it is opened, and version 5 before it holds anything that needs that.

use std::path::Path;

use emberkeep_storage::internal::{
    Archive, PointInTime,
    format::manifest::Manifest,
    sim::{choice::Choice, disk::SimDisk},
};

use super::*;
use crate::{
    copy::copy_whole,
    follow::{log, ship},
    golden::load_dir,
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

/// The disks that a power cut may leave from operation `begun` on, each with a label.
fn power_cuts(lab: &Lab, begun: u64) -> Vec<(Lab, String)> {
    let mut images = Vec::new();
    for point in lab.disk.crash_points().filter(|point| point.k() >= begun) {
        for choice in [Choice::None, Choice::All, Choice::Seeded(point.k())] {
            let image =
                Lab { disk: point.image(&choice), clock: lab.clock.clone(), settings: lab.settings.clone() };
            images.push((image, format!("cut at {} {choice}", point.k())));
        }
    }
    images
}

/// Asserts that no power cut from operation `begun` on leaves an entry where an older release would start. Returns the number of
/// images that have one.
fn check_power_cuts(lab: &Lab, begun: u64, open: fn(&Lab) -> Engine) -> usize {
    let mut with_entry = 0;
    for (image, label) in power_cuts(lab, begun) {
        let opens_in_version_4 = versions(&image.disk).contains(&Some(4));
        let engine = open(&image);
        let is_there = engine.stats().items > 0;
        assert!(!is_there || !opens_in_version_4 && engine.format_version() == 5, "{label}");
        // Otherwise the next frame would be written without another upgrade.
        assert!(engine.format_version() == 4 || versions(&image.disk) == [Some(5); 2], "{label}");
        with_entry += usize::from(is_there);
    }
    with_entry
}

fn short_segments() -> Settings {
    small(Fsync::Always)
}

/// Writes a frame that needs version 5.
fn flush_and_put(engine: &Engine) {
    run(engine, |tx| {
        tx.flush(None);
        tx.put("string".into(), &Write::new(b"1"));
        Ok(())
    });
}

#[test]
fn new_data_gets_the_newest_version() {
    assert_eq!(Lab::new(settings()).open().unwrap().format_version(), 5);
}

#[test]
fn new_data_gets_the_wanted_version_after_any_power_cut() {
    for (wanted, version) in [(1, 4), (4, 4), (5, 5)] {
        let lab = Lab::new(settings());
        assert_eq!(open_at(&lab, wanted).format_version(), version);
        for (image, label) in power_cuts(&lab, 0) {
            assert_eq!(open_at(&image, wanted).format_version(), version, "{label}");
        }
    }
}

#[test]
fn data_of_version_4_keeps_it() {
    let lab = Lab::new(settings());
    open_at(&lab, 4).close().unwrap();
    assert_eq!((lab.open().unwrap().format_version(), versions(&lab.disk)), (4, [Some(4); 2]));
}

#[test]
fn older_data_gets_version_4_when_it_is_opened_also_after_a_power_cut() {
    let roles: [fn(&Lab) -> Engine; 2] = [|lab| lab.open().unwrap(), |lab| lab.open_replica().unwrap()];
    for (dir, version) in [("v1", 1), ("v2", 2)] {
        for open in roles {
            let lab = load_dir(dir);
            assert_eq!(versions(&lab.disk), [Some(version); 2]);
            let begun = lab.disk.op_count();
            let engine = open(&lab);
            assert_eq!((engine.format_version(), versions(&lab.disk)), (4, [Some(4); 2]));
            for (image, label) in power_cuts(&lab, begun) {
                let reopened = open(&image);
                assert_eq!(reopened.stats().items, engine.stats().items, "{dir} {label}");
                assert!(!versions(&image.disk).contains(&Some(version)), "{dir} {label}");
            }
        }
    }
}

#[test]
fn opening_older_data_as_an_archive_keeps_its_version() {
    let lab = load_dir("v1");
    Archive::open(Path::new(DIR), lab.components(1), None).unwrap().close().unwrap();
    assert_eq!(versions(&lab.disk), [Some(1); 2]);
}

#[test]
fn both_generations_of_the_manifest_are_marked_before_the_first_frame_of_version_5() {
    let lab = Lab::new(short_segments());
    let engine = open_at(&lab, 4);
    let begun = lab.disk.op_count();
    engine.upgrade_format().unwrap();
    flush_and_put(&engine);
    engine.checkpoint().unwrap();
    assert!(check_power_cuts(&lab, begun, |lab| lab.open().unwrap()) > 0);
}

#[test]
fn a_replica_takes_the_version_that_the_configuration_needs() {
    for (config, version) in [(r#"{"keys":[]}"#, 4), (r#"{"format":5,"keys":[]}"#, 5)] {
        let primary = unrecorded(&Lab::new(short_segments()));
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
fn a_replica_marks_its_manifest_before_it_follows_a_frame_of_version_5() {
    let primary = unrecorded(&Lab::new(short_segments()));
    let lab = Lab::new(short_segments());
    let replica = lab.open_copy(primary.data_set().unwrap(), 100).unwrap();
    let mut frames = primary.read_log(Default::default()).unwrap();
    put(&primary, "string", b"1");
    delete(&primary, "string");
    ship(&mut frames, &replica, 1000);
    replica.sync().wait().unwrap();
    assert_eq!(versions(&lab.disk), [Some(4); 2]);
    let begun = lab.disk.op_count();
    flush_and_put(&primary);
    ship(&mut frames, &replica, 1000);
    replica.sync().wait().unwrap();
    assert!(check_power_cuts(&lab, begun, |lab| lab.open_replica().unwrap()) > 0);
}

#[test]
fn an_archive_and_what_is_restored_from_it_have_the_version_that_their_content_needs() {
    let primary = unrecorded(&Lab::new(short_segments()));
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
