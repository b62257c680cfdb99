//! What packages rely on: reports to systemd, manual pages and completions. The packages themselves are tested by
//! `.ci/packages`.

#![expect(clippy::disallowed_methods, reason = "these tests look at written pages from outside")]

use std::{
    fs,
    os::{
        linux::net::SocketAddrExt,
        unix::net::{SocketAddr, UnixDatagram},
    },
    process::Command,
};

use crate::support::{
    Node, Run, Site,
    ports::free_address,
    process::binary,
    wait::{TIMEOUT, rounds},
};

/// Takes the place of systemd: the socket to which a service reports.
struct Manager(UnixDatagram);

impl Manager {
    fn at(address: &SocketAddr) -> Manager {
        let socket = UnixDatagram::bind_addr(address).unwrap();
        socket.set_read_timeout(Some(TIMEOUT)).unwrap();
        Manager(socket)
    }

    /// The next report.
    #[track_caller]
    fn next(&self) -> String {
        let mut report = [0; 4096];
        let len = self.0.recv(&mut report).expect("the server reports");
        String::from_utf8(report[..len].to_vec()).unwrap()
    }
}

/// Starts a node as systemd does, optionally with a watchdog.
fn spawn(node: &mut Node, socket: &str, watchdog_micros: Option<&str>) {
    let mut command = node.command();
    command.env("NOTIFY_SOCKET", socket).env_remove("WATCHDOG_PID").env_remove("WATCHDOG_USEC");
    node.spawn_by(command.envs(watchdog_micros.map(|micros| ("WATCHDOG_USEC", micros))));
}

#[test]
fn systemd_learns_of_the_load_the_start_and_the_stop_and_is_shown_that_the_process_runs() {
    let mut server = Node::new(&[]);
    // The path of a socket is short. That of the build directory may not be.
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("notify");
    let manager = Manager::at(&SocketAddr::from_pathname(&path).unwrap());
    spawn(&mut server, path.to_str().unwrap(), Some("20000"));
    let loading = manager.next();
    assert!(loading.starts_with("STATUS=") && loading.contains("\nEXTEND_TIMEOUT_USEC="), "{loading}");
    let ready =
        rounds("a report").map(|_| manager.next()).find(|report| !report.starts_with("STATUS=")).unwrap();
    assert!(ready.starts_with("READY=1\n"), "{ready}");
    assert_eq!(server.request("GET", "/health", b"").status, 200);
    assert_eq!([manager.next(), manager.next()], ["WATCHDOG=1", "WATCHDOG=1"]);
    server.signal("TERM");
    let stopping = rounds("a report").map(|_| manager.next()).find(|report| report != "WATCHDOG=1").unwrap();
    assert!(stopping.starts_with("STOPPING=1\n"), "{stopping}");
    server.end().is(0, &[]);
}

#[test]
fn the_socket_of_systemd_may_have_a_name_that_is_in_no_file_system() {
    let mut server = Node::new(&[]);
    let name = format!("emberkeep-test-{}", std::process::id());
    let manager = Manager::at(&SocketAddr::from_abstract_name(&name).unwrap());
    spawn(&mut server, &format!("@{name}"), None);
    assert!(manager.next().starts_with("STATUS="));
    server.kill();
}

#[test]
fn a_server_that_refuses_its_data_directory_never_reports_that_it_is_ready() {
    let mut server = Node::new(&[]);
    fs::create_dir(&server.data_dir).unwrap();
    fs::write(server.data_dir.join("holiday.jpg"), "not a cache").unwrap();
    let name = format!("emberkeep-refused-{}", std::process::id());
    let manager = Manager::at(&SocketAddr::from_abstract_name(&name).unwrap());
    spawn(&mut server, &format!("@{name}"), None);
    assert_ne!(server.end().code, Some(0));
    manager.0.set_nonblocking(true).unwrap();
    let mut report = [0; 4096];
    while let Ok(len) = manager.0.recv(&mut report) {
        assert!(!report[..len].starts_with(b"READY"), "{}", server.output());
    }
}

#[test]
fn completions_know_commands_and_flags_and_bash_accepts_them() {
    for shell in ["bash", "zsh", "fish", "powershell", "elvish"] {
        let run = Site::new().run(&format!("completions {shell}"));
        let script = &run.is(0, &[]).out;
        assert!(script.contains("max-memory") && script.contains("crash-test"), "{shell}: {script}");
    }
    // The words that bash offers after `emberkeep --max-m`.
    let complete = r#"source <("$0" completions bash)
        COMP_WORDS=(emberkeep --max-m) COMP_CWORD=1
        _emberkeep emberkeep --max-m emberkeep; echo "${COMPREPLY[@]}""#;
    let run = Run::of(Command::new("bash").args(["-c", complete]).arg(binary()));
    assert_eq!(run.out, "--max-memory\n", "{run:?}");
}

#[test]
fn each_command_has_a_manual_page() {
    let site = Site::new();
    let main = site.run("man").is(0, &[]).out.clone();
    assert!(main.contains(".TH emberkeep 1") && main.contains("max\\-memory"), "{main}");
    site.run("man .").is(0, &[]);
    // A page refers to the pages of its subcommands.
    let (mut todo, mut seen) = (vec!["emberkeep".to_owned()], Vec::new());
    while let Some(command) = todo.pop() {
        let page =
            fs::read_to_string(site.path(&format!("{command}.1"))).expect(&command).replace("\\-", "-");
        assert!(page.contains(".SH OPTIONS"), "{command}");
        let references = page.lines().filter_map(|line| line.strip_suffix("(1)"));
        todo.extend(references.filter(|name| name.starts_with(&format!("{command}-"))).map(String::from));
        seen.push(command);
    }
    assert!(
        seen.contains(&"emberkeep-serve".into()) && seen.contains(&"emberkeep-wal-repair".into()),
        "{seen:?}"
    );
}

/// Regression: it reported nothing, so systemd killed it after 90 s, again and again.
#[test]
fn a_node_that_waits_for_others_counts_as_started_and_is_shown_to_run() {
    let name = format!("emberkeep-waiting-{}", std::process::id());
    let manager = Manager::at(&SocketAddr::from_abstract_name(&name).unwrap());
    let mut server = Node::new(&["--peers", &format!("{},{}", free_address(), free_address())]);
    spawn(&mut server, &format!("@{name}"), Some("20000"));
    let ready = manager.next();
    assert!(ready.starts_with("READY=1\nSTATUS=waits for the other members"), "{ready}");
    assert_eq!(manager.next(), "WATCHDOG=1");
    let mode = std::os::unix::fs::MetadataExt::mode(&fs::metadata(&server.data_dir).unwrap());
    assert_eq!(mode & 0o777, 0o700, "only the server reads the data of a member");
}
