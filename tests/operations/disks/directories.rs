//! A log segment gets its name by a rename. On a full disk, its directory cannot grow by the block that this may need.

use std::{fs, io::ErrorKind, os::unix::fs::MetadataExt, path::Path};

use crate::support::{Cluster, Node, Site, disk::Disk, wait::eventually};

const KEYS: usize = 1200;

/// Long keys make the deletes fill a segment.
fn key(number: usize) -> String {
    format!("{number:0>500}")
}

/// Fills the disk, and then the directory of the log with names.
fn fill(node: &Node, disk: &Disk) {
    disk.fill();
    let link = |n| fs::hard_link(node.data_dir.join("LOCK"), node.data_dir.join(format!("wal/x{n}")));
    let refused = (0..3000).filter_map(|n| link(n).err()).filter(|e| e.kind() == ErrorKind::StorageFull);
    assert!(refused.count() > 1000);
}

fn newest_segment(node: &Node) -> String {
    let names = fs::read_dir(node.data_dir.join("wal")).unwrap().map(|entry| entry.unwrap().file_name());
    names.map(|name| name.into_string().unwrap()).filter(|name| name.ends_with(".wal")).max().unwrap()
}

/// Leaves the files of a directory as an earlier release does.
fn release_rooms(dir: &Path) {
    for entry in fs::read_dir(dir).unwrap() {
        let file = fs::File::options().write(true).open(entry.unwrap().path()).unwrap();
        file.set_len(file.metadata().unwrap().len()).unwrap();
    }
}

/// Runs a check on ext4 and on XFS, with a node that has all keys.
fn on_both_file_systems(check: fn(&mut Node, &Disk)) {
    let site = Site::new();
    for disk in [Disk::mount(&site.path("ext4"), 32), Disk::mount_xfs(&site.path("xfs"), 4096).unwrap()] {
        let mut node = site.start(disk.data_dir(), &["--segment-size=1MiB"]);
        let mut client = node.connect();
        (0..KEYS).for_each(|n| assert_eq!(client.say(&format!("SET {} 1", key(n))).to_string(), "+OK"));
        check(&mut node, &disk);
    }
}

#[track_caller]
fn starts_on_a_full_disk(node: &mut Node, disk: &Disk, keys: usize) {
    fill(node, disk);
    node.serve();
    assert_eq!(node.say("DBSIZE").to_string(), format!(":{keys}"));
}

#[test]
#[ignore = "needs file systems of its own: .ci/run full"]
fn a_killed_node_starts_although_the_directory_of_its_log_cannot_grow() {
    on_both_file_systems(|node, disk| {
        node.kill();
        starts_on_a_full_disk(node, disk, KEYS);
    });
}

#[test]
#[ignore = "needs file systems of its own: .ci/run full"]
fn spares_without_room_for_a_name_get_it_at_the_next_startup() {
    on_both_file_systems(|node, disk| {
        node.stop();
        release_rooms(&node.data_dir.join("wal"));
        node.serve();
        node.stop();
        let spares = fs::read_dir(node.data_dir.join("wal")).unwrap().map(|entry| entry.unwrap().path());
        let spares = Vec::from_iter(spares.filter(|path| path.extension().unwrap() == "spare"));
        assert!(!spares.is_empty());
        for spare in spares {
            let size = spare.metadata().unwrap();
            assert!(size.blocks() * 512 >= size.len() + (32 << 10), "{}", spare.display());
        }
        starts_on_a_full_disk(node, disk, KEYS);
    });
}

#[test]
#[ignore = "needs file systems of its own: .ci/run full"]
fn spares_without_room_for_a_name_leave_a_member_the_megabyte_that_its_startup_needs() {
    let site = Site::new();
    for disk in [Disk::mount(&site.path("ext4"), 320), Disk::mount_xfs(&site.path("xfs"), 4096).unwrap()] {
        let mut set = Cluster::plan(&Site::new(), &[3], &["--segment-size=1MiB"]);
        set[2].data_dir = disk.data_dir();
        let mut set = set.start();
        for kibibytes in [1024, 1100, 1536, 2100] {
            set[2].stop();
            ["wal", "set"].iter().for_each(|dir| release_rooms(&disk.data_dir().join(dir)));
            disk.leave(kibibytes << 10);
            set[2].serve();
            assert_eq!(set[set.primary()].say(&format!("SET key {kibibytes}")).to_string(), "+OK");
            disk.free();
            eventually(|| set[2].is_ready());
        }
    }
}

#[test]
#[ignore = "needs file systems of its own: .ci/run full"]
fn deletes_begin_a_segment_although_the_directory_of_the_log_cannot_grow() {
    on_both_file_systems(|node, disk| {
        fill(node, disk);
        let (mut client, first) = (node.connect(), newest_segment(node));
        let deletes = |n: &usize| {
            assert_eq!(client.say(&format!("DEL {}", key(*n))).to_string(), ":1");
            newest_segment(node) == first
        };
        let left = KEYS - 1 - (0..KEYS).take_while(deletes).count();
        node.kill();
        starts_on_a_full_disk(node, disk, left);
    });
}
