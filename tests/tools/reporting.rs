//! `wal ls|dump|stat|verify`, `snapshot`, `inspect`.

use std::{fs, path::Path};

use serde_json::Value;

use super::{contents, find, segments, stopped};
use crate::support::{Node, Run, damage::flip, wire::ValueExt};

/// The frames that `wal dump --json` prints with these flags, where it ends with this exit code.
#[track_caller]
fn dump(node: &Node, flags: &str, code: i32) -> Vec<Value> {
    let parse = |line| serde_json::from_str(line).unwrap_or_else(|e| panic!("{e}: {line}"));
    node.run_offline(&format!("wal dump --json {flags}")).is(code, &[]).out.lines().map(parse).collect()
}

fn inspect(node: &Node, file: &Path) -> Run {
    Run::of(node.site.tool("inspect").arg(file))
}

#[test]
fn after_a_kill_every_tool_reads_the_log_and_changes_nothing() {
    let mut node = Node::start(&[]);
    assert_eq!(node.request("PUT", "/v1/keys/alpha?ttl=1h", b"the secret value").status, 201);
    assert_eq!(node.request("PUT", "/v1/keys/beta", b"another").status, 201);
    assert_eq!(node.request("DELETE", "/v1/keys/beta", b"").status, 204);
    node.kill();
    let before = contents(&node.data_dir);

    node.run_offline("wal verify").is(0, &["sound", "not clean"]);
    node.run_offline("wal ls").is(0, &["FIRST LSN", "last", "set aside", "ok"]);
    node.run_offline("wal stat").is(0, &["run-start", "mark", "3 changes to 2 keys"]);
    node.run_offline("snapshot ls").is(0, &["there is no snapshot"]);
    node.run_offline("snapshot verify").is(0, &["there is no snapshot"]);
    node.run_offline("wal repair").is(0, &["nothing to repair"]);
    let dump = node.run_offline("wal dump");
    dump.is(0, &["alpha value_bytes=16 deadline=", "delete"]);
    assert!(!dump.out.contains("secret"), "{}", dump.out);
    node.run_offline("wal dump --values").is(0, &["value=the secret value"]);
    assert!(contents(&node.data_dir) == before, "looking changes nothing");
}

#[test]
fn a_compressed_value_is_shown_with_codec_and_both_lengths_and_as_it_was_put() {
    let mut node = Node::start(&[]);
    let value = "a sentence that is said again and again, ".repeat(50);
    assert_eq!(node.request("PUT", "/v1/keys/k", value.as_bytes()).status, 201);
    node.kill();
    let raw = format!("codec=zstd raw_bytes={}", value.len());
    node.run_offline("wal dump").is(0, &[&raw]);
    node.run_offline("wal stat").is(0, &["1 value compressed"]);
    let lines = dump(&node, "--values --key k", 0);
    let change = &lines[0]["changes"][0];
    assert_eq!((&change["codec"], &change["raw_bytes"]), (&"zstd".into(), &value.len().into()));
    assert!(change["value_bytes"].as_u64().unwrap() < 200, "{change}");
    assert_eq!(change["value"], value);
}

#[test]
fn a_dump_is_narrowed_by_lsn_and_by_key() {
    let node = stopped();
    let all = dump(&node, "", 0);
    let lsns: Vec<u64> = all.iter().filter_map(|line| line["lsn"].as_u64()).collect();
    assert!(lsns.is_sorted() && lsns.len() >= 22, "two term starts and twenty puts: {lsns:?}");
    let some = dump(&node, &format!("--from {} --to {}", lsns[3], lsns[7]), 0);
    let some: Vec<u64> = some.iter().filter_map(|line| line["lsn"].as_u64()).collect();
    assert_eq!(some, lsns[3..=7]);
    let one = dump(&node, "--key key-1-4", 0);
    assert_eq!(one.len(), 1, "{one:?}");
    assert_eq!(one[0]["changes"][0]["key"], "key-1-4");
    assert_eq!(one[0]["changes"][0]["value_bytes"], "secret-1-4".len());
    assert!(one[0]["changes"][0].get("value").is_none());
    // "key-1-4" in base64url.
    assert_eq!(dump(&node, "--key64 a2V5LTEtNA", 0), one);
}

#[test]
fn every_result_is_there_as_json() {
    let node = stopped();
    let verify = node.run_offline("wal verify --json").json();
    assert_eq!((&verify["verdict"], &verify["clean_stop"]), (&"sound".into(), &true.into()));
    let files = node.run_offline("wal ls --json").json();
    let files = files["files"].as_array().unwrap().clone();
    assert_eq!(files[0]["first_lsn"], 1);
    assert!(files.iter().filter(|f| f["state"] == "sealed").count() >= 1, "{files:?}");
    let stat = node.run_offline("wal stat --json").json();
    assert_eq!((&stat["kinds"]["put"]["frames"], &stat["keys"]), (&20.into(), &20.into()));
    let snapshots = node.run_offline("snapshot ls --json").json();
    assert_eq!(snapshots["snapshots"].as_array().unwrap().len(), 0);
}

#[test]
fn a_torn_tail_is_told_apart_from_damage() {
    let mut node = Node::start(&[]);
    assert_eq!(node.request("PUT", "/v1/keys/k", b"value").status, 201);
    node.kill();
    let segment = segments(&node).pop().unwrap();
    let mut bytes = fs::read(&segment).unwrap();
    let at = bytes.len() - 3000;
    bytes[at..at + 100].fill(0xab);
    fs::write(&segment, bytes).unwrap();
    node.run_offline("wal verify").is(1, &["unfinished write at the end"]);
    node.run_offline("wal dump").is(1, &["put"]);
    node.run_offline("wal repair --yes").is(1, &["nothing to repair"]);
    node.serve();
    assert_eq!(node.get("k").unwrap(), b"value");
    node.kill();
}

#[test]
fn damage_is_named_with_file_offset_and_lsns() {
    let node = stopped();
    let (segment, at) = find(&node, "secret-0-5");
    flip(&segment, at);
    let name = segment.file_name().unwrap().to_str().unwrap();
    let said = node.run_offline("wal verify --json");
    let problem = &said.is(6, &[name]).json()["problem"];
    let offset = problem["offset"].as_u64().unwrap();
    assert!(offset < at && at < offset + 200, "{problem}");
    let before = dump(&node, "--key key-0-4", 6)[0]["lsn"].as_u64().unwrap();
    assert_eq!(problem["first_lsn"], before + 1);
    node.run_offline("wal verify").is(6, &["damaged", name, "refuse", "wal repair"]);
    node.run_offline("wal stat").is(6, &["put"]);
    node.run_offline("wal ls").is(0, &["sealed"]);
}

#[test]
fn a_segment_that_is_gone_is_listed_and_no_tool_ends_with_0() {
    let node = stopped();
    fs::remove_file(segments(&node).pop().unwrap()).unwrap();
    node.run_offline("wal ls").is(6, &["missing", "the file is missing"]);
    for line in ["wal stat", "wal dump", "wal verify"] {
        node.run_offline(line).is(6, &["log segment is missing"]);
    }
}

#[test]
fn a_running_server_is_told_and_not_disturbed() {
    let mut node = stopped();
    node.serve();
    assert_eq!(node.request("PUT", "/v1/keys/live", b"value").status, 201);
    node.run_offline("wal verify").is(0, &["up to the segment that a server is writing"]);
    node.run_offline("wal ls").is(0, &["active", "a server has this directory open"]);
    node.run_offline("wal dump").is(0, &["live", "a server has this directory open"]);
    node.run_offline("wal stat").is(0, &["a server has this directory open"]);
    node.run_offline("snapshot ls").is(0, &["a server has this directory open"]);
    for line in ["wal repair", "wal repair --yes"] {
        node.run_offline(line).is(5, &["another process is using"]);
    }
    assert_eq!(node.get("live").unwrap(), b"value");
    node.kill();
}

#[test]
fn every_file_of_a_directory_is_recognised() {
    let mut node = stopped();
    node.serve();
    let save = |target: &str| assert_eq!(node.request("POST", target, b"").status, 200);
    save("/save?file=all.json");
    save("/save?file=all.hfs");
    node.kill();
    let mut kinds = std::collections::BTreeSet::new();
    for (path, _) in contents(&node.data_dir) {
        // The scratch file of a tier has no format.
        if path.ends_with("LOCK") || path.ends_with("emberkeep-tier/values") {
            continue;
        }
        let said = Run::of(node.site.tool("inspect --json").arg(&path));
        let found = &said.is(0, &["whole"]).json();
        kinds.insert(found["what"].as_str().unwrap().to_owned());
        inspect(&node, &path).is(0, &["whole"]);
    }
    let kinds: Vec<_> = kinds.iter().map(String::as_str).collect();
    assert_eq!(
        kinds,
        [
            "MANIFEST",
            "ORIGIN",
            "export, JSON",
            "export, binary",
            "log segment",
            "prepared log segment, zeros only"
        ]
    );
    let export = node.data_dir.join("exports/all.hfs");
    flip(&export, 60);
    inspect(&node, &export).is(6, &["damaged"]);
    flip(&segments(&node)[0], 4096 + 60);
    inspect(&node, &segments(&node)[0]).is(6, &["durable once"]);
}

#[test]
fn what_is_not_ours_is_refused_and_wrong_usage_is_told() {
    let node = Node::new(&[]);
    node.run_offline("wal verify").is(5, &["cannot read the data directory"]);
    assert!(!node.data_dir.exists(), "looking creates nothing");
    fs::create_dir(&node.data_dir).unwrap();
    let foreign = node.data_dir.join("notes.txt");
    fs::write(&foreign, "nothing of ours").unwrap();
    for line in ["wal ls", "wal repair --yes", "snapshot verify"] {
        node.run_offline(line).is(5, &["not a data directory"]);
    }
    inspect(&node, &foreign).is(5, &["not an Emberkeep file"]);
    node.site.run("inspect /nowhere").is(5, &["/nowhere"]);
    assert_eq!(contents(&node.data_dir).len(), 1, "looking creates nothing");
    for line in ["wal", "wal mend", "wal dump --from x", "inspect"] {
        node.site.run(line).is(2, &[]);
    }
    node.site.run("wal repair --help").is(0, &["Exit codes", "--yes", "lost/"]);
}

#[test]
fn collections_and_edits_are_shown_by_their_meaning_and_their_elements_only_on_request() {
    let mut node = Node::start(&[]);
    let mut client = node.connect();
    for line in [
        "HSET h secret1 secret2",
        "HSET h secret3 secret4",
        "HDEL h secret1",
        "RPUSH l secret5",
        "LPUSH l secret6",
    ] {
        client.say(line).int();
    }
    node.kill();
    for line in ["wal dump", "wal dump --json"] {
        assert!(!node.run_offline(line).is(0, &["hash", "splice"]).out.contains("secret"));
    }
    let shown = [
        r#"type=hash count=1 ["secret1"="secret2"]"#,
        "(remove secret1)",
        r#"at=0 removed=0 count=1 ["secret6"]"#,
    ];
    node.run_offline("wal dump --values").is(0, &shown);
    let lines = dump(&node, "--values --key h", 0);
    let change = &lines[1]["changes"][0];
    assert_eq!((&change["change"], &change["base"]), (&"edit".into(), &lines[0]["lsn"]));
    assert_eq!(
        change["steps"],
        serde_json::json!([{"step": "insert", "element": {"field": "secret3", "value": "secret4"}}])
    );
}
