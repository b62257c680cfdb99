//! Processes under measurement.

use std::{
    fs,
    io::{BufRead, BufReader},
    net::{TcpListener, TcpStream},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    thread,
    time::Duration,
};

use super::Client;
use crate::profile;

/// The program of a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Our binary: `EMBERKEEP_BIN`, or the one beside the running measurement.
    Emberkeep,
    /// `redis-server` of the system.
    Redis,
}

/// A running server. Killed when dropped; its directory stays.
#[derive(Debug)]
pub struct Server {
    kind: Kind,
    child: Child,
    port: u16,
    resp_port: Option<u16>,
}

/// Whether the program of this kind can be started.
pub fn is_there(kind: Kind) -> bool {
    program(kind).is_ok_and(|path| Command::new(path).arg("--version").output().is_ok())
}

impl Server {
    /// Starts a server on a free port of this machine, with its data in `dir` and these additional flags. Returns when it
    /// listens; it may still be loading its data.
    ///
    /// # Panics
    /// If it cannot be started; the message says what is missing.
    pub fn start(kind: Kind, dir: &Path, flags: &[&str]) -> Server {
        let program = program(kind).unwrap_or_else(|missing| panic!("{missing}"));
        let mut command = Command::new(program);
        command.current_dir(dir).stdin(Stdio::null()).stderr(Stdio::null());
        match kind {
            Kind::Emberkeep => start_emberkeep(command, dir, flags),
            Kind::Redis => start_redis(kind, command, dir, flags),
        }
    }

    /// Its port on 127.0.0.1.
    pub fn port(&self) -> u16 {
        self.port
    }

    /// A new connection.
    pub fn client(&self) -> Client {
        Client::connect(self.kind, self.port)
    }

    /// A new connection for Redis commands.
    ///
    /// # Panics
    /// If the server was started without a port for them.
    pub fn redis_client(&self) -> Client {
        Client::connect(Kind::Redis, self.resp_port.expect("it has a port for Redis commands"))
    }

    /// SIGKILL, and waits until it is gone.
    pub fn kill(mut self) {
        self.end();
    }

    /// Its resident memory in bytes, the highest it has had if `peak`.
    pub fn rss(&self, peak: bool) -> u64 {
        field(&format!("/proc/{}/status", self.child.id()), if peak { "VmHWM:" } else { "VmRSS:" })
    }

    /// The memory of it and its children in bytes; a page that they share counts once.
    pub fn pss(&self) -> u64 {
        let own = self.child.id();
        let children = fs::read_to_string(format!("/proc/{own}/task/{own}/children")).unwrap_or_default();
        let pids = children.split_whitespace().filter_map(|pid| pid.parse().ok()).chain([own]);
        pids.map(|pid: u32| field(&format!("/proc/{pid}/smaps_rollup"), "Pss:")).sum()
    }

    fn end(&mut self) {
        self.child.kill().ok();
        self.child.wait().ok();
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.end();
    }
}

fn start_emberkeep(mut command: Command, dir: &Path, flags: &[&str]) -> Server {
    command.args(["--port", "0", "--resp-port", "0"]).args(flags).stdout(Stdio::piped());
    if !flags.contains(&"--memory-only") {
        command.arg("--data-dir").arg(dir.join("data"));
    }
    let mut child = command.spawn().expect("emberkeep starts");
    let mut said = BufReader::new(child.stdout.take().expect("it is piped")).lines();
    let (mut port, mut resp_port) = (None, None);
    // The line about HTTP is the last.
    while port.is_none() {
        let line = said.next().expect("emberkeep says where it listens").expect("it says it in UTF-8");
        port = port_behind(&line, "listening on http://127.0.0.1:");
        resp_port = resp_port.or(port_behind(&line, "  redis       on 127.0.0.1:"));
    }
    // Further output must not fill the pipe.
    thread::spawn(move || said.for_each(drop));
    Server { kind: Kind::Emberkeep, child, port: port.expect("found"), resp_port }
}

fn port_behind(line: &str, words: &str) -> Option<u16> {
    line.strip_prefix(words)?.parse().ok()
}

fn start_redis(kind: Kind, mut command: Command, dir: &Path, flags: &[&str]) -> Server {
    // redis-server cannot choose a port itself. If another process takes this one meanwhile, the start fails.
    let port = TcpListener::bind("127.0.0.1:0").and_then(|l| l.local_addr()).expect("a free port").port();
    command.args(["--bind", "127.0.0.1", "--port", &port.to_string(), "--dir"]).arg(dir).args(flags);
    let mut child = command.stdout(Stdio::null()).spawn().expect("the server starts");
    while TcpStream::connect(("127.0.0.1", port)).is_err() {
        let ended = child.try_wait().expect("its state is known");
        assert!(ended.is_none(), "{kind:?} has ended: {ended:?}");
        thread::sleep(Duration::from_millis(1));
    }
    Server { kind, child, port, resp_port: Some(port) }
}

/// Returns the path of the program of this kind.
///
/// # Errors
/// Which one is missing, and how to get it.
fn program(kind: Kind) -> Result<PathBuf, String> {
    match kind {
        Kind::Redis => return installed("redis-server"),
        Kind::Emberkeep => {}
    }
    let path = profile::server();
    if path.is_file() {
        return Ok(path);
    }
    Err(format!("{} is missing: cargo build {}", path.display(), profile::flag(&profile::chosen())))
}

fn installed(name: &str) -> Result<PathBuf, String> {
    let found = std::env::var_os("PATH").and_then(|paths| {
        std::env::split_paths(&paths).map(|dir| dir.join(name)).find(|path| path.is_file())
    });
    found.ok_or(format!("{name} is missing: apt-get install {name}"))
}

/// The program itself, to call it in another way than as a server.
///
/// # Panics
/// If it has not been built.
pub fn emberkeep() -> PathBuf {
    program(Kind::Emberkeep).unwrap_or_else(|missing| panic!("{missing}"))
}

/// A line `name: 123 kB` of a file in /proc, in bytes; zero if the process is gone.
fn field(path: &str, name: &str) -> u64 {
    let text = fs::read_to_string(path).unwrap_or_default();
    let line = text.lines().find_map(|line| line.strip_prefix(name));
    line.and_then(|rest| rest.split_whitespace().next()?.parse::<u64>().ok()).unwrap_or(0) << 10
}
