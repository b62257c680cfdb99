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
    time::Duration,
};

use hyper::Method;

use crate::support::{
    place::Place,
    process::{Process, binary},
};

/// Takes the place of systemd: the socket to which a service reports.
struct Manager(UnixDatagram);

impl Manager {
    fn at(address: &SocketAddr) -> Manager {
        let socket = UnixDatagram::bind_addr(address).unwrap();
        socket.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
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

fn server(place: &Place, socket: &str) -> Command {
    let mut command = Command::new(binary());
    command.args(["--port", "0", "--resp-port", "0", "--data-dir"]).arg(place.data_dir());
    command.env("NOTIFY_SOCKET", socket).env_remove("WATCHDOG_PID").env_remove("WATCHDOG_USEC");
    command
}

#[test]
fn systemd_learns_of_the_load_the_start_and_the_stop_and_is_shown_that_the_process_runs() {
    let place = Place::new();
    // The path of a socket is short. That of the build directory may not be.
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("notify");
    let manager = Manager::at(&SocketAddr::from_pathname(&path).unwrap());
    let mut command = server(&place, path.to_str().unwrap());
    let mut server = Process::start(command.env("WATCHDOG_USEC", "20000"));
    let loading = manager.next();
    assert!(loading.starts_with("STATUS=") && loading.contains("\nEXTEND_TIMEOUT_USEC="), "{loading}");
    let ready =
        std::iter::repeat_with(|| manager.next()).find(|report| !report.starts_with("STATUS=")).unwrap();
    assert!(ready.starts_with("READY=1\n"), "{ready}");
    assert_eq!(server.request(Method::GET, "/health", b"").status, 200);
    assert_eq!([manager.next(), manager.next()], ["WATCHDOG=1", "WATCHDOG=1"]);
    server.signal("TERM");
    let stopping = std::iter::repeat_with(|| manager.next()).find(|report| report != "WATCHDOG=1").unwrap();
    assert!(stopping.starts_with("STOPPING=1\n"), "{stopping}");
    assert_eq!(server.wait().code(), Some(0));
}

#[test]
fn the_socket_of_systemd_may_have_a_name_that_is_in_no_file_system() {
    let place = Place::new();
    let name = format!("emberkeep-test-{}", std::process::id());
    let manager = Manager::at(&SocketAddr::from_abstract_name(&name).unwrap());
    let mut server = Process::start(&mut server(&place, &format!("@{name}")));
    assert!(manager.next().starts_with("STATUS="));
    server.kill();
}

#[test]
fn a_server_that_refuses_its_data_directory_never_reports_that_it_is_ready() {
    let place = Place::new();
    fs::create_dir(place.data_dir()).unwrap();
    fs::write(place.data_dir().join("holiday.jpg"), "not a cache").unwrap();
    let name = format!("emberkeep-refused-{}", std::process::id());
    let manager = Manager::at(&SocketAddr::from_abstract_name(&name).unwrap());
    let mut server = Process::start(&mut server(&place, &format!("@{name}")));
    assert_ne!(server.wait().code(), Some(0));
    manager.0.set_nonblocking(true).unwrap();
    let mut report = [0; 4096];
    while let Ok(len) = manager.0.recv(&mut report) {
        assert!(!report[..len].starts_with(b"READY"), "{}", server.output());
    }
}

/// Runs a command, which must succeed, and returns its output.
#[track_caller]
fn printed(arguments: &[&str]) -> String {
    let output = Command::new(binary()).args(arguments).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn completions_know_commands_and_flags_and_bash_accepts_them() {
    for shell in ["bash", "zsh", "fish", "powershell", "elvish"] {
        let script = printed(&["completions", shell]);
        assert!(script.contains("max-memory") && script.contains("crash-test"), "{shell}: {script}");
    }
    // The words that bash offers after `emberkeep --max-m`.
    let complete = r#"source <("$0" completions bash)
        COMP_WORDS=(emberkeep --max-m) COMP_CWORD=1
        _emberkeep emberkeep --max-m emberkeep; echo "${COMPREPLY[@]}""#;
    let output = Command::new("bash").args(["-c", complete]).arg(binary()).output().unwrap();
    assert_eq!(String::from_utf8_lossy(&output.stdout), "--max-memory\n", "{output:?}");
}

#[test]
fn each_command_has_a_manual_page() {
    let main = printed(&["man"]);
    assert!(main.contains(".TH emberkeep 1") && main.contains("max\\-memory"), "{main}");
    let dir = tempfile::tempdir().unwrap();
    printed(&["man", dir.path().to_str().unwrap()]);
    for page in ["emberkeep.1", "emberkeep-serve.1", "emberkeep-wal-repair.1"] {
        assert!(fs::read_to_string(dir.path().join(page)).unwrap().contains(".SH OPTIONS"), "{page}");
    }
}

/// Regression: it reported nothing, so systemd killed it after 90 s, again and again.
#[test]
fn a_node_that_waits_for_others_counts_as_started_and_is_shown_to_run() {
    let (place, name) = (Place::new(), format!("emberkeep-waiting-{}", std::process::id()));
    let manager = Manager::at(&SocketAddr::from_abstract_name(&name).unwrap());
    let peers = crate::support::ports::free_ports(2)
        .iter()
        .map(|port| format!("localhost:{port}"))
        .collect::<Vec<_>>();
    let mut command = server(&place, &format!("@{name}"));
    let _server = Process::start(command.args(["--peers", &peers.join(",")]).env("WATCHDOG_USEC", "20000"));
    let ready = manager.next();
    assert!(ready.starts_with("READY=1\nSTATUS=waits for the other members"), "{ready}");
    assert_eq!(manager.next(), "WATCHDOG=1");
    let mode = std::os::unix::fs::MetadataExt::mode(&fs::metadata(place.data_dir()).unwrap());
    assert_eq!(mode & 0o777, 0o700, "only the server reads the data of a member");
}
