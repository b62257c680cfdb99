//! The command `doctor`, beside a running server. The unit tests of `tool::doctor` test its verdicts.

use emberkeep_storage::vfs::{Vfs, os::OsVfs};
use serde_json::Value;

use super::run;
use crate::support::{place::Place, process::Process};

#[test]
fn it_measures_the_disk_of_a_running_server_and_leaves_nothing_there() {
    let place = Place::new();
    let mut server = Process::serve(&place.data_dir(), &[]);
    let port = server.address().unwrap().port().to_string();
    let data_dir = place.data_dir();
    let flags = ["--data-dir", data_dir.to_str().unwrap(), "--port", &port, "--resp-port", "0"];
    let (code, out, err) = run(&[&["doctor", "--json"], &flags[..]].concat(), &[]);
    let found: Value = serde_json::from_str(&out).unwrap_or_else(|e| panic!("{e}: {out}{err}"));
    let expected = match found["verdict"].as_str().unwrap() {
        "ok" => 0,
        "warn" => 1,
        _ => 5,
    };
    assert_eq!(code, expected, "{out}");
    let checks = found["checks"].as_array().unwrap();
    let reason = |name: &str| {
        let check = checks.iter().find(|check| check["name"] == name).unwrap();
        check["reason"].as_str().unwrap().to_owned()
    };
    assert!(reason("sync").contains("p99") && reason("sync").contains(flags[1]), "{out}");
    assert!(reason("HTTP port").contains(&format!("served by emberkeep, process {}", server.id())), "{out}");
    assert!(reason("data").contains("wal verify"), "{out}");
    assert!(OsVfs.list(&data_dir).unwrap().iter().all(|entry| !entry.name.ends_with(".tmp")));
    assert_eq!(server.request(hyper::Method::PUT, "/v1/keys/k", b"v").status, 201);
}

#[test]
fn it_prints_a_line_for_people() {
    let place = Place::new();
    let missing = place.dir.path().join("not/there/yet");
    let (_, out, err) = run(&["doctor", "--port", "0", "--data-dir", missing.to_str().unwrap()], &[]);
    assert!(out.contains("  sync         p50 ") && out.contains("HTTP port"), "{out}{err}");
    assert!(!missing.exists());
}

#[test]
fn with_a_tier_it_checks_that_disk_and_the_resident_limit() {
    let place = Place::new();
    let data_dir = place.dir.path().to_str().unwrap();
    let flags =
        ["doctor", "--port", "0", "--resp-port", "0", "--data-dir", data_dir, "--max-resident", "8MiB"];
    let (_, out, err) = run(&[&flags[..], &["--max-memory", "900TiB"]].concat(), &[]);
    assert!(out.contains("warn  tier ") && out.contains("ok    memory "), "{out}{err}");
    let (code, out, err) = run(&[&flags[..], &["--tier-dir", "/dev/null/tier"]].concat(), &[]);
    assert!(code == 5 && out.contains("fail  tier         cannot write to /dev/null"), "{out}{err}");
}
