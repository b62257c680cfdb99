//! The files of Redis are loaded again only with proof that no client has written.

use std::{
    fs::{self, File},
    io::Write,
    process::Command,
    thread,
    time::{Duration, UNIX_EPOCH},
};

use super::{commands, refused, site, spawn, start, write_dump};
use crate::support::{Site, process::Run, wait::eventually};

fn dump(site: &Site, value: &str) {
    write_dump(site, [("k", value, None), (value, "1", None)]);
}

#[test]
fn a_dump_that_arrives_after_an_idle_start_is_loaded() {
    let site = site(&[]);
    start(&site, "").stop();
    start(&site, "").kill();
    dump(&site, "first");
    assert_eq!(start(&site, "").get("k").unwrap(), b"first");
}

#[test]
fn a_forgotten_append_only_file_replaces_the_dump_despite_reads_expiry_and_users() {
    let site = site(&[("appendonly.aof", &commands("SET k new"))]);
    write_dump(&site, [("k", "old", None), ("gone", "1", None), ("expired", "1", Some(1000))]);
    let mut node = start(&site, "");
    assert_eq!(
        (node.get("k").unwrap(), node.say("ACL SETUSER shop on")),
        (b"old".to_vec(), "+OK".to_owned())
    );
    eventually(|| node.info("expired_keys") == "1");
    node.kill();
    let node = start(&site, "--appendonly yes");
    assert_eq!((node.get("k").unwrap(), node.get("gone")), (b"new".to_vec(), None));
    assert!(node.say("ACL USERS").contains("shop"));
}

#[test]
fn after_any_write_a_new_file_is_refused_even_by_an_empty_store() {
    let library = "FUNCTION|LOAD|#!lua name=a\nredis.register_function('f', function() end)";
    for write in ["FLUSHALL", "DEL|k|old", "EXPIRE|k|1000", "MOVE|k|9", library] {
        let site = site(&[]);
        dump(&site, "old");
        let mut node = start(&site, "");
        assert!(
            !node.connect().run(&Vec::from_iter(write.split('|'))).to_string().starts_with('-'),
            "{write}"
        );
        node.kill();
        dump(&site, "newer");
        for _ in 0..2 {
            refused(&site, "").is(2, &["clients may have written"]);
        }
        site.remove("dump.rdb");
        assert_eq!(start(&site, "").get("newer"), None, "{write}");
    }
}

#[test]
fn a_restored_append_only_file_is_refused_by_the_name_of_its_directory() {
    let part = "appendonlydir/appendonly.aof.1.incr.aof";
    let manifest = ("appendonlydir/appendonly.aof.manifest", "file appendonly.aof.1.incr.aof seq 1 type i\n");
    let site = site(&[manifest, (part, &commands("SET k old"))]);
    let mut node = start(&site, "--appendonly yes");
    node.put("k", b"new");
    node.stop();
    fs::write(site.path(part), commands("SET k restored")).unwrap();
    refused(&site, "--appendonly yes").is(2, &["Redis would load", "appendonlydir away"]);
}

#[test]
fn a_dump_is_not_loaded_into_a_store_emptied_under_another_command_line() {
    let site = site(&[]);
    let mut node = site.start("emberkeep", &[]);
    node.put("k", b"1");
    assert_eq!(node.say("DEL k"), ":1");
    node.stop();
    dump(&site, "old");
    refused(&site, "").is(2, &["clients may have written"]);
}

#[test]
fn a_damaged_missing_or_older_file_does_not_cost_the_loaded_data() {
    let site = site(&[("appendonly.aof", &commands("SET k kept"))]);
    start(&site, "--appendonly yes").stop();
    site.remove("dump.rdb");
    fs::write(site.path("appendonly.aof"), commands("SET k other") + "damage\r\n").unwrap();
    refused(&site, "--appendonly yes").is(6, &["nothing was loaded"]);
    for lines in ["SET '' 1", "SET k other; EVAL error() 0"] {
        fs::write(site.path("appendonly.aof"), commands(lines)).unwrap();
        assert!(!refused(&site, "--appendonly yes").err.contains("aof was loaded"));
    }
    site.remove("appendonly.aof");
    assert_eq!(start(&site, "--appendonly yes").get("k").unwrap(), b"kept");
    dump(&site, "old");
    File::open(site.path("dump.rdb")).unwrap().set_modified(UNIX_EPOCH + Duration::from_secs(1)).unwrap();
    refused(&site, "--appendonly yes").is(2, &["older than the files that were loaded"]);
    site.remove("dump.rdb");
    assert_eq!(start(&site, "--appendonly yes").get("k").unwrap(), b"kept");
}

#[test]
fn an_older_append_only_file_does_not_replace_a_loaded_dump() {
    let site = site(&[("appendonly.aof", &commands("SET k stale"))]);
    File::open(site.path("appendonly.aof"))
        .unwrap()
        .set_modified(UNIX_EPOCH + Duration::from_secs(1))
        .unwrap();
    dump(&site, "new");
    start(&site, "").stop();
    site.remove("dump.rdb");
    refused(&site, "--appendonly yes").is(2, &["older than the files", "appendonly.aof away"]);
    assert_eq!(start(&site, "").get("k").unwrap(), b"new");
}

#[test]
fn an_append_only_file_that_our_dump_has_outdated_is_refused() {
    let (site, flags) = (site(&[("appendonly.aof", &commands("SET k old"))]), "--appendonly yes");
    let mut node = start(&site, flags);
    node.put("k", b"new");
    node.stop();
    start(&site, flags).stop();
    fs::remove_dir_all(site.path("emberkeep")).unwrap();
    refused(&site, flags).is(2, &["appendonly.aof is outdated"]);
    site.remove("appendonly.aof");
    assert_eq!(start(&site, flags).get("k").unwrap(), b"new");
}

#[test]
fn an_instance_with_another_file_name_does_not_get_the_data_of_this_one() {
    let site = site(&[]);
    start(&site, "--dbfilename a.rdb").stop();
    refused(&site, "--dbfilename b.rdb").is(2, &["a dir of its own"]);
    site.remove("emberkeep/exports/.redis-dbfilename");
    start(&site, "--dbfilename b.rdb");
}

#[test]
fn a_kill_at_any_time_of_a_second_load_leaves_all_of_the_new_file() {
    let site = site(&[("r.conf", "maxmemory 100mb")]);
    for round in 0..12u64 {
        write_dump(&site, (0..2000 + round).map(|n| (format!("{round}:{n}"), "v", None)));
        let mut node = spawn(&site, "");
        if round > 0 {
            node.says("they replace the data");
        }
        thread::sleep(Duration::from_millis(round * round));
        node.kill();
        let node = start(&site, "");
        assert_eq!(node.say("DBSIZE"), format!(":{}", 2000 + round), "{}", node.output());
    }
}

/// Regression: after a second load had met a full disk and its file was moved away, the server started empty.
#[test]
fn an_incomplete_second_load_whose_file_is_gone_is_refused() {
    let (site, flags) = (site(&[("appendonly.aof", &commands("SET k old"))]), "--appendonly yes");
    let file = site.path("appendonly.aof");
    start(&site, flags).kill();
    site.remove("appendonly.aof");
    // The pipe feeds the trial in memory, and then holds up the load itself.
    Run::of(Command::new("mkfifo").arg(&file)).is(0, &[]);
    let open_pipe = || {
        let file = file.clone();
        let opening = thread::spawn(|| File::create(file).unwrap());
        eventually(|| opening.is_finished());
        opening.join().unwrap()
    };
    let mut node = spawn(&site, flags);
    open_pipe().write_all(commands("SET k new").as_bytes()).unwrap();
    node.says("they replace the data");
    let _pipe = open_pipe();
    node.kill();
    site.remove("appendonly.aof");
    refused(&site, flags).is(2, &["has removed the earlier data"]);
    fs::write(file, commands("SET k new")).unwrap();
    assert_eq!(start(&site, flags).get("k").unwrap(), b"new");
}

#[test]
fn a_second_load_does_not_upgrade_the_format() {
    let site = site(&[]);
    start(&site, "--emberkeep-format-version 4").stop();
    dump(&site, "first");
    let node = start(&site, "");
    assert_eq!(node.get("k").unwrap(), b"first");
    assert!(node.output().contains("format      version 4"), "{}", node.output());
}
