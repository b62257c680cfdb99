//! A directory that holds only `lost+found`, as the root of a fresh ext4 volume does, counts as empty.

use std::path::Path;

use emberkeep_storage::{
    Fsync, Write,
    internal::{Archive, PointInTime, Position, ledger::Ledger},
};

use crate::lab::{DIR, Lab, small, values};

const ORPHAN: &str = "/data/lost+found/#12";

fn volume() -> Lab {
    let lab = Lab::new(small(Fsync::Always));
    lab.disk.write_file(ORPHAN, b"orphan");
    lab
}

#[test]
fn a_primary_a_replica_an_archive_and_a_restore_accept_a_fresh_volume() {
    let labs = [(); 4].map(|()| volume());
    let primary = labs[0].open().unwrap();
    assert!(primary.recovery().created);
    primary.put("key", Write::new(b"value")).unwrap().wait().unwrap();
    let (of, mut frames) = (primary.data_set().unwrap(), Vec::new());
    primary.read_log(Position::default()).unwrap().read(&mut frames, 1 << 20).unwrap();

    let replica = labs[1].open_copy(of, 1).unwrap();
    replica.follow(&frames).unwrap();
    assert_eq!(values(&replica), values(&primary));

    let archive = Archive::open(Path::new(DIR), labs[2].components(2), Some(of)).unwrap();
    archive.follow(&frames).unwrap();
    archive.restore(PointInTime::Last, Path::new(DIR), labs[3].components(3), &|_| {}).unwrap();
    assert_eq!(values(&labs[3].open().unwrap()), values(&primary));

    archive.set_aside().unwrap();
    for lab in &labs {
        assert_eq!(lab.disk.read_file(ORPHAN).unwrap(), b"orphan");
    }
}

#[test]
fn a_fresh_volume_does_not_count_as_an_existing_ledger() {
    let (disk, orphan) = (volume().disk, "/data/set/lost+found/#12");
    disk.write_file(orphan, b"orphan");
    assert!(!Ledger::exists(&disk, Path::new(DIR)).unwrap());
    Ledger::discard(&disk, Path::new(DIR)).unwrap();
    assert_eq!(disk.read_file(orphan).unwrap(), b"orphan");
}
