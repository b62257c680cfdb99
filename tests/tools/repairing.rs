//! `wal repair`: it reports first, repairs on request, and a server can start afterwards.

use std::fs;

use super::{Place, contents, flip_a_bit, request};
use crate::support::process::Process;

#[test]
fn a_flipped_bit_is_found_refused_repaired_and_served_without_what_stood_behind_it() {
    let place = Place::stopped();
    let (segment, at) = place.find("secret-0-5");
    flip_a_bit(&segment, at);
    let damaged = contents(&place.data_dir());

    let mut refused = Process::serve(&place.data_dir(), &[]);
    assert_eq!(refused.wait().code(), Some(6), "{}", refused.output());
    let told = place.tool(&["wal", "repair"]);
    told.is(6, &["kept: the state after lsn", "key-0-6", "key-1-9", "nothing was changed", "--yes"]);
    assert!(!told.out.contains("key-0-4"), "what is kept is not lost: {}", told.out);
    assert!(contents(&place.data_dir()) == damaged, "without --yes nothing is changed");

    place
        .tool(&["wal", "repair", "--yes"])
        .is(0, &["repaired; the data that was given up is in", "a server can start", "sound"]);
    place.tool(&["wal", "verify"]).is(0, &["sound"]);
    let lost: Vec<_> = contents(&place.data_dir().join("lost")).into_iter().map(|(_, bytes)| bytes).collect();
    let whole = damaged.iter().find(|(path, _)| *path == segment).unwrap();
    assert!(lost.contains(&whole.1), "the damaged file is kept whole");

    let mut server = place.serve();
    for n in 0..10 {
        let status = request(&mut server, "GET", &format!("/v1/keys/key-0-{n}"), b"").0;
        assert_eq!(status, if n < 5 { 200 } else { 404 }, "key-0-{n}");
    }
    assert_eq!(request(&mut server, "GET", "/v1/keys/key-1-0", b"").0, 404);
    assert_eq!(request(&mut server, "PUT", "/v1/keys/new", b"value").0, 201);
    server.kill();
    let mut again = place.serve();
    assert_eq!(request(&mut again, "GET", "/v1/keys/new", b""), (200, b"value".to_vec()));
    again.kill();
}

/// Ten small keys, more log than one segment of this size, a snapshot, a kill, and one bit of the snapshot
/// flipped.
fn with_a_damaged_snapshot(segment_size: &str) -> Place {
    let place = Place::new();
    let mut server =
        Process::serve(&place.data_dir(), &["--segment-size", segment_size, "--replica-log", "0"]);
    for n in 0..10 {
        assert_eq!(request(&mut server, "PUT", &format!("/v1/keys/key-{n}"), b"value").0, 201);
    }
    let mut random = 1u32;
    let noise: Vec<u8> = std::iter::repeat_with(|| {
        random = random.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
        (random >> 24) as u8
    })
    .take(700 << 10)
    .collect();
    for _ in 0..4 {
        assert!(request(&mut server, "PUT", "/v1/keys/large", &noise).0 < 300);
    }
    assert_eq!(request(&mut server, "POST", "/v1/snapshots?wait=true", b"").0, 201);
    server.kill();
    let files = contents(&place.data_dir().join("snap"));
    // One with entries, but not the one with the large value.
    let (path, _) = files.iter().find(|(_, bytes)| (160..10_000).contains(&bytes.len())).unwrap();
    flip_a_bit(path, 90);
    place
}

#[test]
fn a_damaged_snapshot_is_no_matter_while_the_log_holds_everything() {
    let place = with_a_damaged_snapshot("64MiB");
    place.tool(&["wal", "verify"]).is(0, &["snapshot: damaged", "a start ignores it and loses nothing"]);
    place.tool(&["wal", "repair"]).is(0, &["nothing to repair"]);
    let mut server = place.serve();
    assert!(server.output().contains("the snapshot is damaged"), "{}", server.output());
    for n in 0..10 {
        assert_eq!(request(&mut server, "GET", &format!("/v1/keys/key-{n}"), b""), (200, b"value".to_vec()));
    }
}

#[test]
fn of_a_damaged_snapshot_that_is_needed_the_sound_entries_are_repaired_and_served() {
    let place = with_a_damaged_snapshot("1MiB");
    place.tool(&["wal", "verify"]).is(6, &["snap", "would refuse to start", "wal repair"]);
    let told = place.tool(&["wal", "repair"]);
    told.is(6, &["kept: ", "of the snapshot", "lost: ", "written by lsn 1 to", "nothing was changed"]);
    let plan = place.tool(&["wal", "repair", "--json"]).json()[0].clone();
    place
        .tool(&["wal", "repair", "--yes"])
        .is(0, &["repaired; the data that was given up is in", "a server can start"]);
    let mut server = place.serve();
    let there = (0..10).filter(|n| request(&mut server, "GET", &format!("/v1/keys/key-{n}"), b"").0 == 200);
    assert_eq!(there.count() as u64 + 1, plan["kept_entries"].as_u64().unwrap(), "{plan}");
    assert_eq!(plan["kept_entries"].as_u64().unwrap() + plan["lost_entries"].as_u64().unwrap(), 11);
}

#[test]
fn a_replica_that_has_lost_keys_in_a_repair_stays_away_from_other_nodes() {
    let place = Place::stopped();
    let (segment, at) = place.find("secret-0-5");
    flip_a_bit(&segment, at);
    [place, with_a_damaged_snapshot("1MiB")].into_iter().for_each(is_detached_by_its_repair);
}

fn is_detached_by_its_repair(place: Place) {
    let mut primary = Process::serve(&place.data_dir().with_file_name("primary"), &[]);
    let role = place.data_dir().join("ROLE");
    fs::write(&role, format!(r#"{{"follows":"http://{}"}}"#, primary.address().unwrap())).unwrap();
    place.tool(&["wal", "repair"]).is(6, &["start it with an empty directory instead"]);
    place.tool(&["wal", "repair", "--yes"]).is(0, &["detaches it"]);
    for command in ["attach", "detach"] {
        place.tool(&["cluster", command]).is(2, &["stays detached"]);
    }
    let mut replica = Process::serve(&place.data_dir(), &[]);
    assert_eq!(request(&mut replica, "GET", "/readyz", b"").0, 503);
    let health = String::from_utf8(request(&mut replica, "GET", "/health", b"").1).unwrap();
    assert!(health.contains("a repair has given up some of its keys"), "{health}");
    replica.kill();

    // It is the last copy.
    fs::remove_file(role).unwrap();
    place.tool(&["cluster", "attach"]).is(0, &["attached"]);
    assert_eq!(request(&mut place.serve(), "PUT", "/v1/keys/new", b"value").0, 201);
}

#[test]
fn what_a_repair_does_is_there_as_json() {
    let place = Place::stopped();
    let (segment, at) = place.find("secret-0-5");
    flip_a_bit(&segment, at);
    let plan = &place.tool(&["wal", "repair", "--json"]).is(6, &[]).json()[0].clone();
    assert_eq!(plan["repaired"], false);
    assert_eq!(plan["first_lost_lsn"], plan["last_kept_lsn"].as_u64().unwrap() + 1);
    assert_eq!(plan["lost_changes_total"], 14, "four of the first run and ten of the second");
    let done = &place.tool(&["wal", "repair", "--json", "--yes"]).is(0, &[]).json()[0].clone();
    assert_eq!(done["repaired"], true);
    assert_eq!(done["lost_changes"], plan["lost_changes"]);
    assert!(fs::exists(done["quarantine"].as_str().unwrap()).unwrap());
}

#[test]
fn without_a_manifest_nothing_is_repaired_and_nothing_is_changed() {
    let place = Place::stopped();
    for name in ["MANIFEST-0", "MANIFEST-1"] {
        fs::remove_file(place.data_dir().join(name)).unwrap();
    }
    let before = contents(&place.data_dir());
    // The message must not recommend `wal repair`, which prints the same message.
    let helps = ["the MANIFEST is missing and there is data", "restore a backup"];
    for arguments in [&["wal", "verify"][..], &["wal", "ls"], &["wal", "repair", "--yes"]] {
        let said = place.tool(arguments);
        said.is(6, &helps);
        assert!(!said.err.contains("wal repair"), "{}", said.err);
    }
    let json = place.tool(&["wal", "verify", "--json"]).json();
    assert!(json[0]["problem"]["message"].as_str().unwrap().contains("MANIFEST"), "{json:?}");
    assert!(contents(&place.data_dir()) == before);
}

/// Found by an outsider: the first bytes of a file were damaged, and every entry in it was given up.
#[test]
fn a_damaged_header_is_restored_and_every_entry_is_served() {
    let place = Place::stopped();
    let (segment, _) = place.find("secret-0-5");
    flip_a_bit(&segment, 100);
    place
        .tool(&["wal", "repair"])
        .is(6, &["can be restored without a loss: the header of", "nothing was changed"]);
    place
        .tool(&["wal", "repair", "--yes"])
        .is(0, &["repaired; copies of the damaged headers are in", "a server can start"]);
    let mut server = place.serve();
    for n in 0..10 {
        assert_eq!(request(&mut server, "GET", &format!("/v1/keys/key-0-{n}"), b"").0, 200, "key-0-{n}");
    }
}
