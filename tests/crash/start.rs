//! Starting and stopping as an operator sees it: exit codes, messages, and what is left untouched.

use std::{
    fs,
    io::{Read, Write},
    net::{TcpListener, TcpStream},
    os::unix::{fs::PermissionsExt, process::CommandExt},
    path::Path,
    process::Command,
};

use crate::{
    support::{
        Node, Run, Site,
        damage::{files, flip},
        process::{binary, isolated},
        wait::eventually,
    },
    tools::{contents, find, segments},
};

/// As [`Node::refused`], by another command.
#[track_caller]
fn refused_by(node: &mut Node, command: &mut Command) -> Run {
    node.spawn_by(command);
    assert!(!node.serves(), "{command:?} has started");
    node.end()
}

#[test]
fn sigterm_and_sigint_stop_cleanly_and_the_next_start_says_so() {
    let mut node = Node::new(&[]);
    for (n, signal) in ["TERM", "INT"].into_iter().enumerate() {
        node.serve();
        assert_eq!(node.request("PUT", &format!("/v1/keys/{n}"), b"value").status, 201);
        node.signal(signal);
        node.end().is(0, &[]);
        node.serve();
        assert!(node.output().contains(&format!("{} items after a clean stop", n + 1)), "{}", node.output());
        assert_eq!(node.get(&n.to_string()).unwrap(), b"value");
        node.signal(signal);
        node.end().is(0, &[]);
    }
}

/// Regression: they took 256 MiB.
#[test]
fn ten_keys_in_a_new_directory_take_less_than_20_mib() {
    let mut node = Node::start(&[]);
    for n in 0..10 {
        assert_eq!(node.request("PUT", &format!("/v1/keys/{n}"), b"value").status, 201);
    }
    let is_spare = |path: &Path| path.extension().is_some_and(|e| e == "spare");
    eventually(|| files(&node.data_dir, "wal/").iter().filter(|path| is_spare(path)).count() >= 3);
    node.stop();
    let used: usize = contents(&node.data_dir).iter().map(|(_, bytes)| bytes.len()).sum();
    assert!(used < 20 << 20, "used={used}");
}

/// `docker stop` kills after 10 s. Regression: with one client on each port that never finished, a stop took 20 s.
#[test]
fn clients_that_never_finish_do_not_delay_a_stop_past_what_docker_grants() {
    let mut node = Node::start(&[]);
    assert_eq!(node.request("PUT", "/v1/keys/k", &vec![b'v'; 1 << 20]).status, 201);
    let mut http = TcpStream::connect(node.http).unwrap();
    http.write_all(b"PUT /v1/keys/k HTTP/1.1\r\nHost: localhost\r\nContent-Length: 9\r\n\r\nhalf").unwrap();
    let mut redis = TcpStream::connect(node.resp).unwrap();
    // More replies than the system buffers, and the client reads none.
    redis.write_all(&b"GET k\r\n".repeat(64)).unwrap();
    redis.read_exact(&mut [0]).unwrap();
    let begun = std::time::Instant::now();
    node.stop();
    assert!(begun.elapsed() < std::time::Duration::from_secs(10), "{:?}", begun.elapsed());
    assert!(node.output().contains("everything is on the disk"), "{}", node.output());
    node.serve();
    assert_eq!(node.request("GET", "/v1/keys/k", b"").status, 200);
}

#[test]
fn a_kill_is_told_as_an_unclean_stop() {
    let mut node = Node::start(&[]);
    assert_eq!(node.request("PUT", "/v1/keys/k", b"value").status, 201);
    node.restart();
    assert!(node.output().contains("1 items after an unclean stop"), "{}", node.output());
    assert_eq!(node.get("k").unwrap(), b"value");
}

#[test]
fn a_directory_in_use_is_refused_and_the_first_server_goes_on() {
    let mut node = Node::start(&[]);
    node.site.node(&node.data_dir, &[]).refused().is(5, &["another process", "--data-dir"]);
    assert_eq!(node.request("PUT", "/v1/keys/k", b"value").status, 201);
    node.kill();
    // The lock ends with the process, however that ends.
    node.serve();
}

/// Regression: a LOCK file looks stale. Once an operator had removed it, a second server started on
/// the live directory, and acknowledged writes were lost.
#[test]
fn a_directory_in_use_is_refused_also_without_its_lock_file_or_with_a_new_one() {
    let mut node = Node::start(&[]);
    let lock = node.data_dir.join("LOCK");
    let meddlings: [fn(&Path); 3] = [
        |lock| fs::remove_file(lock).unwrap(),
        |lock| fs::rename(lock, lock.with_extension("old")).unwrap(),
        |lock| {
            fs::remove_file(lock).unwrap();
            fs::write(lock, b"").unwrap();
        },
    ];
    for (n, meddle) in meddlings.into_iter().enumerate() {
        meddle(&lock);
        node.site.node(&node.data_dir, &[]).refused().is(5, &["another process", "LOCK"]);
        assert_eq!(node.put(&n.to_string(), b"value").status, 201);
        assert_eq!(node.get(&n.to_string()).unwrap(), b"value");
    }
    node.restart();
}

#[test]
fn a_directory_of_something_else_is_refused_and_not_touched() {
    let mut node = Node::new(&[]);
    fs::create_dir(&node.data_dir).unwrap();
    fs::write(node.data_dir.join("thesis.tex"), b"do not touch").unwrap();
    let before = contents(&node.data_dir);
    node.refused().is(5, &["not empty", "thesis.tex"]);
    assert_eq!(contents(&node.data_dir), before);
    assert_eq!(fs::read_dir(&node.data_dir).unwrap().count(), 1);
}

#[test]
fn a_file_in_the_place_of_the_directory_is_refused_and_not_touched() {
    let mut node = Node::new(&[]);
    fs::write(&node.data_dir, b"do not touch").unwrap();
    node.refused().is(5, &["data directory", "data"]);
    assert_eq!(fs::read(&node.data_dir).unwrap(), b"do not touch");
}

#[test]
fn an_absolute_directory_without_a_parent_is_refused() {
    Site::new().node("no/data", &[]).refused().is(5, &["cannot create", "no/data"]);
}

#[test]
fn a_directory_that_cannot_be_written_is_refused() {
    // Not in the build directory, which another user may be unable to enter.
    let dir = tempfile::tempdir().unwrap();
    let mut node = Site::new().node(dir.path().join("data"), &[]);
    fs::set_permissions(dir.path(), fs::Permissions::from_mode(0o755)).unwrap();
    fs::create_dir(&node.data_dir).unwrap();
    fs::set_permissions(&node.data_dir, fs::Permissions::from_mode(0o555)).unwrap();
    let mut server = unprivileged(dir.path());
    server.args(node.command().get_args());
    refused_by(&mut node, &mut server).is(5, &["data", "denied"]);
}

/// The server as a user to whom permissions apply. For root that is another user, with a copy of the binary in `dir`.
fn unprivileged(dir: &Path) -> Command {
    const OTHER_USER: u32 = 65534;
    if !rustix::process::geteuid().is_root() {
        return isolated(binary());
    }
    let copy = dir.join("emberkeep");
    // Not `fs::copy`: a child of another test could inherit the open file, and the start would fail with ETXTBSY.
    assert!(Command::new("install").arg(binary()).arg(&copy).status().unwrap().success());
    let mut command = isolated(&copy);
    command.uid(OTHER_USER).gid(OTHER_USER);
    command
}

#[test]
fn damage_in_the_log_is_told_by_file_and_changes_nothing() {
    let mut node = Node::start(&[]);
    assert_eq!(node.request("PUT", "/v1/keys/k", b"a value to be damaged").status, 201);
    assert_eq!(node.request("PUT", "/v1/keys/l", b"a value behind it").status, 201);
    node.stop();
    let (segment, at) = find(&node, "a value to be damaged");
    flip(&segment, at);
    let before = contents(&node.data_dir);
    for _ in 0..2 {
        let name = segment.file_name().unwrap().to_str().unwrap();
        node.refused().is(6, &[name, "no data was changed"]);
    }
    assert_eq!(contents(&node.data_dir), before);
    // Nothing was deleted: when the bit is restored, all data is there.
    flip(&segment, at);
    node.serve();
    assert_eq!(node.get("k").unwrap(), b"a value to be damaged");
    assert_eq!(node.get("l").unwrap(), b"a value behind it");
}

#[test]
fn a_log_without_its_manifest_is_damage_and_not_an_empty_directory() {
    let mut node = Node::start(&[]);
    assert_eq!(node.request("PUT", "/v1/keys/k", b"value").status, 201);
    node.stop();
    for manifest in ["MANIFEST-0", "MANIFEST-1"] {
        fs::remove_file(node.data_dir.join(manifest)).unwrap();
    }
    node.refused().is(6, &["MANIFEST"]);
    assert!(!segments(&node).is_empty());
    assert!(!node.data_dir.join("MANIFEST-0").exists());
}

#[test]
fn a_missing_log_file_is_damage() {
    let mut node = Node::new(&[]);
    for n in 0..2 {
        node.serve();
        assert_eq!(node.request("PUT", &format!("/v1/keys/{n}"), b"value").status, 201);
        node.stop();
    }
    let first = segments(&node).remove(0);
    fs::remove_file(&first).unwrap();
    node.refused().is(6, &[first.file_name().unwrap().to_str().unwrap()]);
}

#[test]
fn wrong_flags_end_with_2_and_say_what_would_be_right() {
    let table: [(&[&str], &str); 12] = [
        (&["--port", "70000"], "0 to 65535"),
        (&["--port", "http"], "0 to 65535"),
        (&["--fsync", "sometimes"], "always, interval, never"),
        (&["--fsync-interval", "soon"], "100ms"),
        (&["--fsync-interval", "2h"], "60s"),
        (&["--max-memory", "lots"], "512MiB"),
        (&["--max-memory", "1KiB"], "at least 65536"),
        (&["--max-items", "0"], "at least 1"),
        (&["--capacity", "many"], "a whole number"),
        (&["--eviction", "arc"], "s3fifo lru"),
        (&["--bind", "0.0.0.0"], "--insecure-no-auth"),
        (&["--prot", "8080"], "--port"),
    ];
    let mut node = Node::new(&[]);
    for (flags, right) in table {
        // The ports are variables, because a flag cannot be given twice.
        let mut command = node.site.command(flags);
        command
            .envs([("EMBERKEEP_PORT", "0"), ("EMBERKEEP_RESP_PORT", "0")])
            .arg("--data-dir")
            .arg(&node.data_dir);
        refused_by(&mut node, &mut command).is(2, &[right]);
        // Flags are checked before anything is opened.
        assert!(!node.data_dir.exists(), "{flags:?} has created the directory");
    }
}

#[test]
fn a_taken_port_ends_with_3_before_any_data_is_opened() {
    let mut node = Node::new(&[]);
    let _taken = TcpListener::bind(node.http).unwrap();
    node.refused().is(3, &["cannot listen", &node.http.port().to_string(), "--port"]);
    assert!(!node.data_dir.exists());
}

#[test]
fn help_names_every_exit_code() {
    for ask in ["--help", "help"] {
        Site::new()
            .run(ask)
            .is(0, &["--data-dir", "--fsync", "Exit codes", "0 ", "2 ", "3 ", "5 ", "6 ", "7 "]);
    }
}
