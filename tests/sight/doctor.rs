//! The command `doctor`, beside a running server. The unit tests of `tool::doctor` test its verdicts.

use emberkeep_storage::internal::vfs::{Vfs, os::OsVfs};

use crate::support::{Node, Run, Site};

#[test]
fn it_measures_the_disk_of_a_running_server_and_leaves_nothing_there() {
    let server = Node::start(&[]);
    let run = server.run_offline(&format!("doctor --json --port {} --resp-port 0", server.http.port()));
    let found = run.json();
    let expected = match found["verdict"].as_str().unwrap() {
        "ok" => 0,
        "warn" => 1,
        _ => 5,
    };
    run.is(expected, &[]);
    let checks = found["checks"].as_array().unwrap();
    let reason = |name: &str| {
        let check = checks.iter().find(|check| check["name"] == name).unwrap();
        check["reason"].as_str().unwrap().to_owned()
    };
    assert!(
        reason("sync").contains("p99") && reason("sync").contains(server.data_dir.to_str().unwrap()),
        "{found}"
    );
    assert!(
        reason("HTTP port").contains(&format!("served by emberkeep, process {}", server.process().id())),
        "{found}"
    );
    assert!(reason("data").contains("wal verify"), "{found}");
    assert!(OsVfs.list(&server.data_dir).unwrap().iter().all(|entry| !entry.name.ends_with(".tmp")));
    assert_eq!(server.request("PUT", "/v1/keys/k", b"v").status, 201);
}

#[test]
fn it_prints_a_line_for_people() {
    let node = Site::new().node("not/there/yet", &[]);
    let Run { out, err, .. } = node.run_offline("doctor --port 0 --resp-port 0");
    assert!(out.contains("  sync         p50 ") && out.contains("HTTP port"), "{out}{err}");
    assert!(!node.data_dir.exists());
}

#[test]
fn with_a_tier_it_checks_that_disk_and_the_resident_limit() {
    let (site, doctor) = (Site::new(), "doctor --port 0 --resp-port 0 --data-dir . --max-resident 8MiB");
    let Run { out, err, .. } = site.run(&format!("{doctor} --max-memory 900TiB"));
    assert!(out.contains("warn  tier ") && out.contains("ok    memory "), "{out}{err}");
    let Run { code, out, err } = site.run(&format!("{doctor} --tier-dir /dev/null/tier"));
    assert!(code == Some(5) && out.contains("fail  tier         cannot write to /dev/null"), "{out}{err}");
}
