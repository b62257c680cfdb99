//! What a backup script finds in `dump.rdb`. `tests/e2e/switch` loads these files into real servers, and fills the disk.

use std::{fs, io::Write as _};

use emberkeep::rdb::{Reader, Value};

use super::{commands, site, start, write_dump};
use crate::support::{Node, Site, wait::eventually};

const SAVES: &str = "--emberkeep-save-rdb yes";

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
fn without_save_rdb_each_save_warns_with_the_name_of_the_file() {
    let site = old_site();
    let mut node = start(&site, "");
    let warnings = |node: &Node| node.output().matches("dump.rdb is not written").count();
    for (line, count) in [("SAVE", 1), ("BGSAVE", 2)] {
        assert!(node.say(line).starts_with('+'));
        eventually(|| warnings(&node) == count);
    }
    node.put("k", b"new");
    assert_eq!(node.connect().run(&["CONFIG", "SET", "save", "1 1"]).to_string(), "+OK");
    eventually(|| warnings(&node) > 2);
    fs::write(site.path("appendonly.aof"), "").unwrap();
    node.say("BGREWRITEAOF");
    node.says("appendonly.aof is never written");
    node.stop();
    assert_eq!(saved(&site, "dump.rdb"), "old");
}

#[test]
fn with_save_rdb_each_kind_of_save_writes_the_file_that_config_get_names() {
    let site = old_site();
    let mut node = start(&site, SAVES);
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
        let mut node = start(&site, SAVES);
        node.put("k", option.as_bytes());
        shut_down(&mut node, option);
        assert_eq!(saved(&site, "dump.rdb"), value);
    }
    let node = start(&site, &format!("{SAVES} --save 1 1"));
    node.put("k", b"timed");
    eventually(|| saved(&site, "dump.rdb") == "timed");
}

#[test]
fn the_file_of_redis_is_kept_once_and_our_own_is_not_loaded_over_newer_data() {
    let site = old_site();
    let mut node = start(&site, SAVES);
    node.say("SAVE");
    node.stop();
    let mut node = start(&site, SAVES);
    assert!(!node.output().contains("was loaded"));
    node.say("SAVE");
    node.put("k", b"new");
    node.kill();
    assert_eq!(start(&site, SAVES).get("k").unwrap(), b"new");
    assert_eq!(kept(&site), ["old"]);
}

#[test]
fn only_a_requested_save_replaces_a_restored_backup_and_keeps_it() {
    let site = old_site();
    let mut node = start(&site, SAVES);
    node.put("k", b"precious");
    node.say("SAVE");
    fs::rename(site.path("dump.rdb"), site.path("backup")).unwrap();
    node.put("k", b"mistake");
    node.stop();
    let mut node = start(&site, SAVES);
    assert!(!node.output().contains("is not loaded"), "its own last save needs no warning");
    node.stop();
    fs::rename(site.path("backup"), site.path("dump.rdb")).unwrap();
    let mut node = start(&site, SAVES);
    node.says("is not loaded");
    assert!(node.say("SHUTDOWN").starts_with("-ERR Errors trying to SHUTDOWN"));
    node.signal("TERM");
    node.end().is(5, &["has not loaded that file"]);
    assert_eq!(saved(&site, "dump.rdb"), "precious");
    assert_eq!(start(&site, SAVES).say("SAVE"), "+OK");
    assert_eq!(
        (saved(&site, "dump.rdb"), kept(&site)),
        ("mistake".into(), vec!["old".into(), "precious".into()])
    );
}

#[test]
fn a_failed_save_keeps_the_file_and_lastsave_and_refuses_the_shutdown() {
    let site = old_site();
    let mut node = start(&site, SAVES);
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
fn without_persistence_the_file_is_all_that_a_restart_has() {
    let (site, flags) = (old_site(), format!("{SAVES} --save"));
    let mut node = start(&site, &flags);
    node.put("k", b"saved");
    assert_eq!(node.say("SAVE"), "+OK");
    node.put("k", b"stop");
    node.stop();
    assert_eq!(start(&site, &flags).get("k").unwrap(), b"stop");
}
