//! Starting and stopping as an operator sees it: exit codes, messages, and what is left untouched.

use std::{
    fs,
    io::{Read, Write},
    net::{TcpListener, TcpStream},
    os::unix::{fs::PermissionsExt, process::CommandExt},
    path::{Path, PathBuf},
    process::Command,
};

use crate::support::{
    place::Place,
    process::{Process, binary},
    wait::Deadline,
};

impl Place {
    /// Starts a server that must end by itself. Returns its exit code and its output.
    #[track_caller]
    fn refused(&self) -> Refused {
        Refused::by(Process::serve(&self.data_dir(), &[]))
    }
}

/// The exit code and the output of a server that did not serve.
struct Refused {
    code: Option<i32>,
    output: String,
}

impl Refused {
    fn by(mut server: Process) -> Refused {
        Refused { code: server.wait().code(), output: server.output() }
    }

    #[track_caller]
    fn is(&self, code: i32, words: &[&str]) {
        let Refused { code: got, output } = self;
        assert_eq!(*got, Some(code), "{output}");
        for word in words {
            assert!(output.contains(word), "{word:?} is not in: {output}");
        }
        assert!(!output.contains("panicked") && !output.contains("listening on"), "{output}");
    }
}

/// Sends one request on a connection of its own. Returns the status and the body.
#[track_caller]
fn request(server: &mut Process, method: &str, target: &str, body: &[u8]) -> (u16, Vec<u8>) {
    let reply = server.request(method.parse().unwrap(), target, body);
    (reply.status, reply.body.to_vec())
}

#[track_caller]
fn stop(server: &mut Process, signal: &str) {
    server.signal(signal);
    let status = server.wait();
    assert_eq!(status.code(), Some(0), "{}", server.output());
}

/// Names and bytes of everything in a directory.
fn contents(dir: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let mut files: Vec<_> = fs::read_dir(dir)
        .unwrap()
        .flat_map(|entry| {
            let path = entry.unwrap().path();
            if path.is_dir() { contents(&path) } else { vec![(path.clone(), fs::read(&path).unwrap())] }
        })
        .collect();
    files.sort();
    files
}

/// The offset of `text` in a file.
#[track_caller]
fn place_of(path: &Path, text: &[u8]) -> usize {
    let bytes = fs::read(path).unwrap();
    bytes.windows(text.len()).position(|window| window == text).expect("the text is in the file")
}

/// Flips one bit. A second call restores it.
fn flip_a_bit(path: &Path, at: usize) {
    let mut bytes = fs::read(path).unwrap();
    bytes[at] ^= 1;
    fs::write(path, bytes).unwrap();
}

/// The log files with frames in them, the oldest first.
fn segments(data_dir: &Path) -> Vec<PathBuf> {
    let files = fs::read_dir(data_dir.join("wal")).unwrap().map(|entry| entry.unwrap().path());
    let mut segments: Vec<_> = files.filter(|path| path.extension().is_some_and(|e| e == "wal")).collect();
    segments.sort();
    segments
}

#[test]
fn sigterm_and_sigint_stop_cleanly_and_the_next_start_says_so() {
    let place = Place::new();
    for (n, signal) in ["TERM", "INT"].into_iter().enumerate() {
        let mut server = place.serve();
        assert_eq!(request(&mut server, "PUT", &format!("/v1/keys/{n}"), b"value").0, 201);
        stop(&mut server, signal);
        let mut again = place.serve();
        assert!(
            again.output().contains(&format!("{} items after a clean stop", n + 1)),
            "{}",
            again.output()
        );
        assert_eq!(request(&mut again, "GET", &format!("/v1/keys/{n}"), b""), (200, b"value".to_vec()));
        stop(&mut again, signal);
    }
}

/// Regression: they took 256 MiB.
#[test]
fn ten_keys_in_a_new_directory_take_less_than_20_mib() {
    let place = Place::new();
    let mut server = place.serve();
    for n in 0..10 {
        assert_eq!(request(&mut server, "PUT", &format!("/v1/keys/{n}"), b"value").0, 201);
    }
    let files = || fs::read_dir(place.data_dir().join("wal")).unwrap().map(|file| file.unwrap().path());
    let deadline = Deadline::start();
    while files().filter(|path| path.extension().is_some_and(|e| e == "spare")).count() < 3 {
        deadline.check();
        std::thread::sleep(std::time::Duration::from_millis(10));
    }
    stop(&mut server, "TERM");
    let used: usize = contents(&place.data_dir()).iter().map(|(_, bytes)| bytes.len()).sum();
    assert!(used < 20 << 20, "used={used}");
}

/// `docker stop` kills after 10 s. Regression: with one client on each port that never finished, a stop took 20 s.
#[test]
fn clients_that_never_finish_do_not_delay_a_stop_past_what_docker_grants() {
    let place = Place::new();
    let mut server = place.serve();
    assert_eq!(request(&mut server, "PUT", "/v1/keys/k", &vec![b'v'; 1 << 20]).0, 201);
    let mut http = TcpStream::connect(server.address().unwrap()).unwrap();
    http.write_all(b"PUT /v1/keys/k HTTP/1.1\r\nHost: localhost\r\nContent-Length: 9\r\n\r\nhalf").unwrap();
    let said = server.output();
    let redis = said.lines().find_map(|line| line.trim().strip_prefix("redis ")?.trim().strip_prefix("on "));
    let mut redis = TcpStream::connect(redis.expect("it is served")).unwrap();
    // More replies than the system buffers, and the client reads none.
    redis.write_all(&b"GET k\r\n".repeat(64)).unwrap();
    redis.read_exact(&mut [0]).unwrap();
    let begun = std::time::Instant::now();
    stop(&mut server, "TERM");
    assert!(begun.elapsed() < std::time::Duration::from_secs(10), "{:?}", begun.elapsed());
    assert!(server.output().contains("everything is on the disk"), "{}", server.output());
    assert_eq!(request(&mut place.serve(), "GET", "/v1/keys/k", b"").0, 200);
}

#[test]
fn a_kill_is_told_as_an_unclean_stop() {
    let place = Place::new();
    let mut server = place.serve();
    assert_eq!(request(&mut server, "PUT", "/v1/keys/k", b"value").0, 201);
    server.kill();
    let mut again = place.serve();
    assert!(again.output().contains("1 items after an unclean stop"), "{}", again.output());
    assert_eq!(request(&mut again, "GET", "/v1/keys/k", b""), (200, b"value".to_vec()));
}

#[test]
fn a_directory_in_use_is_refused_and_the_first_server_goes_on() {
    let place = Place::new();
    let mut first = place.serve();
    place.refused().is(5, &["another process", "--data-dir"]);
    assert_eq!(request(&mut first, "PUT", "/v1/keys/k", b"value").0, 201);
    first.kill();
    // The lock ends with the process, however that ends.
    place.serve();
}

/// Regression: a LOCK file looks stale. Once an operator had removed it, a second server started on
/// the live directory, and acknowledged writes were lost.
#[test]
fn a_directory_in_use_is_refused_also_without_its_lock_file_or_with_a_new_one() {
    let place = Place::new();
    let mut first = place.serve();
    let lock = place.data_dir().join("LOCK");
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
        place.refused().is(5, &["another process", "LOCK"]);
        let target = format!("/v1/keys/{n}");
        assert_eq!(request(&mut first, "PUT", &target, b"value").0, 201);
        assert_eq!(request(&mut first, "GET", &target, b""), (200, b"value".to_vec()));
    }
    first.kill();
    place.serve();
}

#[test]
fn a_directory_of_something_else_is_refused_and_not_touched() {
    let place = Place::new();
    fs::create_dir(place.data_dir()).unwrap();
    fs::write(place.data_dir().join("thesis.tex"), b"do not touch").unwrap();
    let before = contents(&place.data_dir());
    place.refused().is(5, &["not empty", "thesis.tex"]);
    assert_eq!(contents(&place.data_dir()), before);
    assert_eq!(fs::read_dir(place.data_dir()).unwrap().count(), 1);
}

#[test]
fn a_file_in_the_place_of_the_directory_is_refused_and_not_touched() {
    let place = Place::new();
    fs::write(place.data_dir(), b"do not touch").unwrap();
    place.refused().is(5, &["data directory", "data"]);
    assert_eq!(fs::read(place.data_dir()).unwrap(), b"do not touch");
}

#[test]
fn a_directory_without_a_parent_is_refused() {
    let place = Place::new();
    let data_dir = place.dir.path().join("no").join("data");
    Refused::by(Process::serve(&data_dir, &[])).is(5, &["cannot create", "no/data"]);
}

#[test]
fn a_directory_that_cannot_be_written_is_refused() {
    // Not in the build directory, which another user may be unable to enter.
    let place = Place { dir: tempfile::tempdir().unwrap() };
    fs::set_permissions(place.dir.path(), fs::Permissions::from_mode(0o755)).unwrap();
    fs::create_dir(place.data_dir()).unwrap();
    fs::set_permissions(place.data_dir(), fs::Permissions::from_mode(0o555)).unwrap();
    let mut server = unprivileged(place.dir.path());
    server.args(["--port", "0", "--resp-port", "0", "--data-dir"]).arg(place.data_dir());
    Refused::by(Process::start(&mut server)).is(5, &["data", "denied"]);
}

/// The server as a user to whom permissions apply. For root that is another user, with a copy of the binary in `dir`.
fn unprivileged(dir: &Path) -> Command {
    const OTHER_USER: u32 = 65534;
    if !rustix::process::geteuid().is_root() {
        return Command::new(binary());
    }
    let copy = dir.join("emberkeep");
    // Not `fs::copy`: a child of another test could inherit the open file, and the start would fail with ETXTBSY.
    assert!(Command::new("install").arg(binary()).arg(&copy).status().unwrap().success());
    let mut command = Command::new(copy);
    command.uid(OTHER_USER).gid(OTHER_USER);
    command
}

#[test]
fn damage_in_the_log_is_told_by_file_and_changes_nothing() {
    let place = Place::new();
    let mut server = place.serve();
    assert_eq!(request(&mut server, "PUT", "/v1/keys/k", b"a value to be damaged").0, 201);
    assert_eq!(request(&mut server, "PUT", "/v1/keys/l", b"a value behind it").0, 201);
    stop(&mut server, "TERM");
    let segment = segments(&place.data_dir()).pop().unwrap();
    let at = place_of(&segment, b"a value to be damaged");
    flip_a_bit(&segment, at);
    let before = contents(&place.data_dir());
    for _ in 0..2 {
        let name = segment.file_name().unwrap().to_str().unwrap();
        place.refused().is(6, &[name, "no data was changed"]);
    }
    assert_eq!(contents(&place.data_dir()), before);
    // Nothing was deleted: when the bit is restored, all data is there.
    flip_a_bit(&segment, at);
    let mut again = place.serve();
    assert_eq!(request(&mut again, "GET", "/v1/keys/k", b""), (200, b"a value to be damaged".to_vec()));
    assert_eq!(request(&mut again, "GET", "/v1/keys/l", b""), (200, b"a value behind it".to_vec()));
}

#[test]
fn a_log_without_its_manifest_is_damage_and_not_an_empty_directory() {
    let place = Place::new();
    let mut server = place.serve();
    assert_eq!(request(&mut server, "PUT", "/v1/keys/k", b"value").0, 201);
    stop(&mut server, "TERM");
    for manifest in ["MANIFEST-0", "MANIFEST-1"] {
        fs::remove_file(place.data_dir().join(manifest)).unwrap();
    }
    place.refused().is(6, &["MANIFEST"]);
    assert!(!segments(&place.data_dir()).is_empty());
    assert!(!place.data_dir().join("MANIFEST-0").exists());
}

#[test]
fn a_missing_log_file_is_damage() {
    let place = Place::new();
    for n in 0..2 {
        let mut server = place.serve();
        assert_eq!(request(&mut server, "PUT", &format!("/v1/keys/{n}"), b"value").0, 201);
        stop(&mut server, "TERM");
    }
    let first = segments(&place.data_dir()).remove(0);
    fs::remove_file(&first).unwrap();
    place.refused().is(6, &[first.file_name().unwrap().to_str().unwrap()]);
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
    let place = Place::new();
    let data_dir = place.data_dir();
    for (flags, right) in table {
        // Flags are checked before anything is opened.
        let flags = [&["--data-dir", data_dir.to_str().unwrap()], flags].concat();
        Refused::by(Process::run(&flags)).is(2, &[right]);
        assert!(!data_dir.exists(), "{flags:?} has created the directory");
    }
}

#[test]
fn a_taken_port_ends_with_3_before_any_data_is_opened() {
    let place = Place::new();
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = taken.local_addr().unwrap().port().to_string();
    let data_dir = place.data_dir();
    let flags = ["--port", &port, "--data-dir", data_dir.to_str().unwrap()];
    Refused::by(Process::run(&flags)).is(3, &["cannot listen", &port, "--port"]);
    assert!(!data_dir.exists());
}

#[test]
fn help_names_every_exit_code() {
    for ask in ["--help", "help"] {
        let mut help = Process::run(&[ask]);
        assert_eq!(help.wait().code(), Some(0), "{ask}");
        for word in ["--data-dir", "--fsync", "Exit codes", "0 ", "2 ", "3 ", "5 ", "6 ", "7 "] {
            assert!(help.output().contains(word), "{ask}: {word:?} is not in: {}", help.output());
        }
    }
}
