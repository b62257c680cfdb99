//! What a backup script finds in `dump.rdb`. `tests/e2e/switch` loads these files into real servers, and fills the disk.

use std::{fs, io::Write as _, time::Instant};

use emberkeep::internal::rdb::{Reader, Value};

use super::{commands, refused, site, start, write_dump};
use crate::support::{
    Node, Site,
    wait::{TIMEOUT, eventually},
};

/// The value of `k` in a dump file.
fn saved(site: &Site, name: &str) -> String {
    let bytes = fs::read(site.path(name)).unwrap();
    let mut reader = Reader::new(&bytes[..]).unwrap();
    let entries = Vec::from_iter(std::iter::from_fn(|| reader.next_entry().unwrap()));
    match entries.into_iter().find(|entry| entry.key == b"k").unwrap().value {
        Value::Text(text) => String::from_utf8(text).unwrap(),
        other => panic!("{other:?}"),
    }
}

/// The value of `k` in each file that a save has kept, sorted.
fn kept(site: &Site) -> Vec<String> {
    let names =
        fs::read_dir(site.dir()).unwrap().map(|file| file.unwrap().file_name().into_string().unwrap());
    let mut kept =
        Vec::from_iter(names.filter(|name| name.starts_with("dump.rdb.")).map(|name| saved(site, &name)));
    kept.sort();
    kept
}

fn old_site() -> Site {
    let site = site(&[]);
    write_dump(&site, [("k", "old", None)]);
    site
}

fn shut_down(node: &mut Node, option: &str) {
    let mut connection = std::net::TcpStream::connect(node.resp).unwrap();
    connection.write_all(commands(&format!("SHUTDOWN {option}")).as_bytes()).unwrap();
    node.end().is(0, &[]);
}

#[test]
fn with_save_rdb_no_each_requested_save_is_an_error() {
    let site = old_site();
    let mut node = start(&site, "--emberkeep-save-rdb no");
    node.put("k", b"new");
    for line in ["SAVE", "BGSAVE", "SHUTDOWN SAVE"] {
        let reply = node.say(line);
        assert!(reply.starts_with("-ERR") && reply.contains("emberkeep-save-rdb"), "{line}: {reply}");
    }
    shut_down(&mut node, "");
    assert_eq!(saved(&site, "dump.rdb"), "old");
    assert_eq!(start(&site, "").get("k").unwrap(), b"new");
}

#[test]
fn bgrewriteaof_is_an_error_beside_the_outdated_file_of_redis() {
    let site = site(&[("appendonly.aof", &commands("SET k old"))]);
    let node = start(&site, "--appendonly yes");
    assert!(node.say("BGREWRITEAOF").contains("no backup"));
    site.remove("appendonly.aof");
    assert!(node.say("BGREWRITEAOF").starts_with('+'));
}

#[test]
fn without_save_points_only_a_request_writes_the_file() {
    for flags in ["--save", "--save --appendonly yes"] {
        let site = old_site();
        let mut node = start(&site, flags);
        node.put("k", b"saved");
        assert_eq!(node.say("SAVE"), "+OK");
        node.put("k", b"stop");
        node.stop();
        assert_eq!(saved(&site, "dump.rdb"), "saved", "{flags}");
    }
}

#[test]
fn a_kill_during_saves_never_makes_our_own_file_unknown() {
    let site = old_site();
    for round in 0..10 {
        let mut node = start(&site, "");
        node.put("k", b"new");
        let written = || site.path("dump.rdb").metadata().unwrap().modified().unwrap();
        let before = written();
        assert!(node.say("BGSAVE").starts_with('+'), "round {round}");
        // The kill must closely follow the rename, so this loop does not sleep.
        let began = Instant::now();
        while written() == before {
            assert!(began.elapsed() < TIMEOUT, "{}", node.output());
        }
        node.kill();
    }
    assert_eq!(start(&site, "").get("k").unwrap(), b"new");
}

#[test]
fn each_kind_of_save_writes_the_file_that_config_get_names() {
    let site = old_site();
    let mut node = start(&site, "");
    assert!(
        node.say("CONFIG GET dir").contains(&format!("{}\"", site.dir().canonicalize().unwrap().display()))
    );
    assert!(node.say("CONFIG GET dbfilename").contains("dump.rdb"));
    for line in ["SAVE", "BGSAVE"] {
        node.put("k", line.as_bytes());
        assert_eq!(node.info("rdb_changes_since_last_save"), "1");
        assert!(node.say(line).starts_with('+'));
        eventually(|| node.info("rdb_bgsave_in_progress") == "0");
        assert_eq!(
            (saved(&site, "dump.rdb"), node.info("rdb_changes_since_last_save")),
            (line.into(), "0".into())
        );
    }
    node.put("k", b"stop");
    node.stop();
    assert_eq!(saved(&site, "dump.rdb"), "stop");
    for (option, value) in [("NOSAVE", "stop"), ("SAVE", "SAVE")] {
        let mut node = start(&site, "");
        node.put("k", option.as_bytes());
        shut_down(&mut node, option);
        assert_eq!(saved(&site, "dump.rdb"), value);
    }
    let node = start(&site, "--save 1 1");
    node.put("k", b"timed");
    eventually(|| saved(&site, "dump.rdb") == "timed");
}

#[test]
fn the_file_of_redis_is_kept_once_and_our_own_is_not_loaded_over_newer_data() {
    let site = old_site();
    let mut node = start(&site, "");
    node.say("SAVE");
    node.stop();
    let mut node = start(&site, "");
    assert!(!node.output().contains("was loaded"));
    node.say("SAVE");
    node.put("k", b"new");
    node.kill();
    assert_eq!(start(&site, "").get("k").unwrap(), b"new");
    assert_eq!(kept(&site), ["old"]);
}

#[test]
fn a_restored_backup_stops_the_startup_until_one_side_is_moved_away() {
    for (moved, value) in [("emberkeep", "precious"), ("dump.rdb", "mistake")] {
        let site = old_site();
        let mut node = start(&site, "");
        node.put("k", b"precious");
        assert_eq!(node.say("SAVE"), "+OK");
        fs::rename(site.path("dump.rdb"), site.path("backup")).unwrap();
        node.put("k", b"mistake");
        node.stop();
        fs::rename(site.path("backup"), site.path("dump.rdb")).unwrap();
        refused(&site, "").is(2, &["Redis would load", "emberkeep away", "dump.rdb away"]);
        fs::rename(site.path(moved), site.path("away")).unwrap();
        assert_eq!(start(&site, "").get("k").unwrap(), value.as_bytes());
    }
}

#[test]
fn the_file_of_the_first_load_counts_as_restored_once_a_save_has_replaced_it() {
    let site = old_site();
    fs::hard_link(site.path("dump.rdb"), site.path("backup")).unwrap();
    let mut node = start(&site, "");
    node.put("k", b"mistake");
    node.stop();
    fs::rename(site.path("backup"), site.path("dump.rdb")).unwrap();
    refused(&site, "").is(2, &["Redis would load"]);
}

#[test]
fn only_a_requested_save_replaces_a_file_that_arrives_while_it_runs_and_keeps_it() {
    let site = site(&[]);
    let mut node = start(&site, "");
    node.put("k", b"mistake");
    write_dump(&site, [("k", "precious", None)]);
    assert!(node.say("SHUTDOWN").starts_with("-ERR Errors trying to SHUTDOWN"));
    node.signal("TERM");
    node.end().is(5, &["has not loaded that file"]);
    fs::rename(site.path("dump.rdb"), site.path("backup")).unwrap();
    let node = start(&site, "");
    fs::rename(site.path("backup"), site.path("dump.rdb")).unwrap();
    assert_eq!(node.say("SAVE"), "+OK");
    assert_eq!((saved(&site, "dump.rdb"), kept(&site)), ("mistake".into(), vec!["precious".into()]));
}

#[test]
fn a_failed_save_keeps_the_file_and_lastsave_and_refuses_the_shutdown() {
    let site = old_site();
    let mut node = start(&site, "");
    fs::create_dir(site.path("dump.rdb.emberkeep-tmp")).unwrap();
    let before = node.say("LASTSAVE");
    node.put("k", b"new");
    eventually(|| node.info("uptime_in_seconds").parse::<u64>().unwrap() > 2);
    assert!(node.say("SAVE").contains("cannot write"));
    assert!(node.health().contains("dump.rdb, so it is out of date"));
    assert!(node.say("SHUTDOWN SAVE").starts_with("-ERR Errors trying to SHUTDOWN"));
    assert_eq!((node.say("LASTSAVE"), node.info("rdb_last_bgsave_status")), (before, "err".into()));
    node.signal("TERM");
    node.end().is(5, &["cannot write"]);
    assert_eq!(saved(&site, "dump.rdb"), "old");
    assert_eq!(start(&site, "").get("k").unwrap(), b"new");
}

#[test]
fn with_save_rdb_yes_and_no_persistence_the_file_is_all_that_a_restart_has() {
    let (site, flags) = (old_site(), "--emberkeep-save-rdb yes --save");
    let mut node = start(&site, flags);
    node.put("k", b"saved");
    assert_eq!(node.say("SAVE"), "+OK");
    node.put("k", b"stop");
    node.stop();
    assert_eq!(start(&site, flags).get("k").unwrap(), b"stop");
}
