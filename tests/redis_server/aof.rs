//! Large transactions, commands and manifests in the append-only file.

use std::{fs, process::Command};

use super::{assert_peak_grew_less_than, commands, refused, site, start};
use crate::support::{Run, process::Process};

const AOF: &str = "appendonly.aof";
const MANIFEST: &str = "appendonlydir/appendonly.aof.manifest";
const LOAD: &str = "--appendonly yes";
const MULTI: &str = "*1\r\n$5\r\nMULTI\r\n";
const INCR: &str = "*2\r\n$4\r\nINCR\r\n$1\r\na\r\n";
const EXEC: &str = "*1\r\n$4\r\nEXEC\r\n";

#[test]
fn a_large_transaction_without_its_end_is_left_out_in_bounded_memory() {
    let site = site(&[(AOF, &[INCR, MULTI, &INCR.repeat(500_000)].concat())]);
    refused(&site, "--appendonly yes --aof-load-truncated no").is(6, &["ends in the middle"]);
    let node = start(&site, LOAD);
    assert_eq!(node.get("a").unwrap(), b"1");
    assert_peak_grew_less_than(&node, 70);
}

#[test]
fn a_large_transaction_loads_in_bounded_memory() {
    let node =
        start(&site(&[(AOF, &[MULTI, &INCR.repeat(500_000), "#TS:1\r\n", EXEC, INCR].concat())]), LOAD);
    assert_eq!(node.get("a").unwrap(), b"500001");
    assert_peak_grew_less_than(&node, 70);
}

#[test]
fn a_large_transaction_from_a_pipe_is_refused_with_the_maximum() {
    let site = site(&[("source", &[MULTI, &INCR.repeat(100_001)].concat())]);
    Run::of(Command::new("mkfifo").arg(site.path(AOF))).is(0, &[]);
    let _writer = Process::start(Command::new("cp").current_dir(site.dir()).args(["source", AOF]));
    refused(&site, LOAD).is(5, &["too long for a pipe", "commands_max=100000"]);
}

#[test]
fn a_command_with_too_many_arguments_is_refused_with_the_maximum() {
    let command = "*8388609\r\n$3\r\nDEL\r\n".to_owned() + &"$0\r\n\r\n".repeat(1 << 23);
    refused(&site(&[(AOF, &command)]), LOAD).is(6, &["too many arguments", "max=8388608"]);
}

#[test]
fn a_base_with_too_many_functions_is_refused_with_the_maximum() {
    let site = site(&[]);
    fs::write(site.path(AOF), [&b"REDIS0011"[..], &b"\xf5\0".repeat(300_000)].concat()).unwrap();
    refused(&site, LOAD).is(6, &["too many functions", "max=16777216"]);
}

#[test]
fn a_manifest_with_50_000_missing_files_is_refused_before_its_base_is_loaded() {
    let missing = String::from_iter((0..50_000).map(|n| format!("file missing{n} seq {n} type i\n")));
    let site = site(&[(MANIFEST, &(missing + "file base seq 1 type b\n")), ("appendonlydir/base", INCR)]);
    assert!(!refused(&site, LOAD).is(5, &["missing0"]).text().contains("base was loaded"));
}

#[test]
fn a_read_with_a_huge_reply_is_refused_with_the_maximum() {
    let add = format!("*3\r\n$4\r\nSADD\r\n$1\r\na\r\n$100000\r\n{}\r\n", "x".repeat(100_000));
    let site = site(&[(AOF, &(add + "*3\r\n$11\r\nSRANDMEMBER\r\n$1\r\na\r\n$5\r\n-2000\r\n"))]);
    let refusal = refused(&site, LOAD).text();
    assert!(refusal.contains("fewer values at a time, max="), "{refusal}");
}

#[test]
fn a_key_that_cannot_be_stored_stops_the_load_only_if_it_still_exists() {
    let long = "k".repeat(20_000);
    let gone = format!("SET '' 1; INCR ''; RENAME '' a; MSET {long} 1 b ''; DEL {long}; SET '' 1 PXAT 1000");
    let node = start(&site(&[(AOF, &commands(&gone))]), LOAD);
    assert_eq!((node.get("a").unwrap(), node.get("b").unwrap()), (b"2".to_vec(), vec![]));
    assert_eq!(node.say("KEYS *emberkeep*"), node.say("KEYS none"));
    refused(&site(&[(AOF, &commands("SELECT 3; SET '' 1"))]), LOAD).is(5, &["database 3 has the empty key"]);
    refused(&site(&[(AOF, &commands(&format!("SADD {long} 1")))]), LOAD)
        .is(5, &["len=20000 max=16384 setting=--max-key-size"]);
}

#[test]
fn scripts_are_run_and_one_that_fails_stops_the_load() {
    let digest = sha1_smol::Sha1::from("redis.call('incr','a')").digest();
    let aof =
        format!("EVAL redis.call('set','a',1) 0; SCRIPT LOAD redis.call('incr','a'); EVALSHA {digest} 0");
    assert_eq!(start(&site(&[(AOF, &commands(&aof))]), LOAD).get("a").unwrap(), b"2");
    refused(&site(&[(AOF, &commands("EVAL redis.call('json.set') 0"))]), LOAD).is(5, &["Unknown command"]);
}

#[test]
fn a_damaged_end_is_left_out_up_to_the_configured_length() {
    let open = [MULTI, INCR].concat();
    let site = site(&[(AOF, &[INCR, "#TS:1\r\n", INCR, &open, &"\0".repeat(100)].concat())]);
    let limit = |len| format!("{LOAD} --aof-load-corrupt-tail-max-size {len}");
    refused(&site, LOAD).is(6, &["malformed"]);
    refused(&site, &limit(open.len() + 99)).is(6, &["malformed"]);
    let node = start(&site, &limit(open.len() + 100));
    node.says("has a damaged end");
    assert_eq!(node.get("a").unwrap(), b"2");
}
