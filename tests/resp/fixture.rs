//! Servers of the Redis protocol: the real binary, and one in this process for settings without a flag.

use std::{
    io::{Read, Write},
    net::{SocketAddr, TcpListener, TcpStream},
    sync::Arc,
    time::Duration,
};

use emberkeep::{
    config::RespSettings,
    net::{budget::Budget, port::Port},
    node::{Node, Opening},
    resp,
};
use emberkeep_storage::{Components, Fsync, Settings, sim::clock::SimClock};
use tempfile::TempDir;

use super::wire::{Client, ValueExt};
use crate::support::{place::Place, process::Process};

/// The real binary.
pub struct Server {
    pub process: Process,
    pub address: SocketAddr,
    pub place: Place,
    flags: Vec<String>,
}

impl Server {
    /// The whole response to a `GET` on the HTTP port.
    pub fn get(&mut self, path: &str) -> String {
        said(
            self.process.address().unwrap(),
            &format!("GET {path} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n"),
        )
    }

    /// With the defaults: every acknowledged write is durable.
    #[track_caller]
    pub fn start() -> Server {
        Server::with(&[])
    }

    #[track_caller]
    pub fn with(flags: &[&str]) -> Server {
        let place = Place::new();
        let (process, address) = served(&place, flags);
        Server { process, address, place, flags: flags.iter().map(|flag| (*flag).to_owned()).collect() }
    }

    pub fn connect(&self) -> Client {
        Client::connect(self.address)
    }

    /// Kills the server with SIGKILL and starts it again over the same directory.
    #[track_caller]
    pub fn kill_and_restart(&mut self) {
        self.process.kill();
        let flags: Vec<&str> = self.flags.iter().map(String::as_str).collect();
        (self.process, self.address) = served(&self.place, &flags);
    }

    /// A field of `INFO`.
    #[track_caller]
    pub fn info(&self, field: &str) -> String {
        field_of(&self.connect().say("INFO").text(), field)
    }
}

#[track_caller]
fn served(place: &Place, flags: &[&str]) -> (Process, SocketAddr) {
    let mut process = Process::serve(&place.data_dir(), flags);
    let address = redis_address(&mut process);
    (process, address)
}

/// The address of the Redis protocol. Waits until the process serves it.
#[track_caller]
pub fn redis_address(process: &mut Process) -> SocketAddr {
    let line = redis_line(process);
    let address = line.strip_prefix("on ").and_then(|address| address.parse().ok());
    address.expect("it is served")
}

/// Resident memory of a process in bytes.
pub fn resident(process: &Process) -> u64 {
    status(process, "VmRSS:")
}

/// The most resident memory that a process has had, in bytes.
pub fn peak(process: &Process) -> u64 {
    status(process, "VmHWM:")
}

/// Memory that a process has reserved, touched or not, in bytes.
pub fn reserved(process: &Process) -> u64 {
    status(process, "VmData:")
}

fn status(process: &Process, field: &str) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{}/status", process.id())).unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix(field)).expect("a field of every process");
    line.trim().trim_end_matches(" kB").parse::<u64>().unwrap() * 1024
}

/// What the start-up block reports about the Redis protocol.
#[track_caller]
pub fn redis_line(process: &mut Process) -> String {
    // The address of HTTP is the last line of the block.
    process.address().unwrap();
    let said = process.output();
    let line = said.lines().find_map(|line| line.trim().strip_prefix("redis "));
    line.unwrap_or_else(|| panic!("no redis line in:\n{said}")).trim().to_owned()
}

/// A field of a text of `INFO`.
#[track_caller]
pub fn field_of(text: &str, field: &str) -> String {
    let line = text.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':'));
    line.unwrap_or_else(|| panic!("no field {field} in:\n{text}")).to_owned()
}

/// Memory for large requests, as by default.
const REQUEST_BYTES: u64 = 512 << 20;

/// Polls until `holds` is true, for a generous time.
#[track_caller]
pub fn in_time(what: &str, mut holds: impl FnMut() -> bool) {
    for _ in 0..3000 {
        if holds() {
            return;
        }
        std::thread::sleep(Duration::from_millis(10));
    }
    panic!("{what}");
}

/// A server in this process. Dropping it stops it cleanly.
pub struct Local {
    pub address: SocketAddr,
    port: Option<Port>,
    _dir: Option<TempDir>,
}

impl Local {
    /// With other settings of the port.
    pub fn with(change: impl FnOnce(&mut RespSettings)) -> Local {
        Local::within(REQUEST_BYTES, change)
    }

    /// With this much memory for large requests.
    pub fn within(request_bytes: u64, change: impl FnOnce(&mut RespSettings)) -> Local {
        let dir = tempfile::tempdir().unwrap();
        let settings = Settings::new(dir.path().join("data"));
        let mut resp = RespSettings::default();
        change(&mut resp);
        let mut local = Local::serve(settings, Components::os().unwrap(), request_bytes, resp);
        local._dir = Some(dir);
        local
    }

    /// In memory, and with a clock that stands still, so that a TTL is exact however slow the machine is.
    pub fn with_frozen_clock() -> Local {
        let mut settings = Settings::new("unused");
        settings.fsync = Fsync::Off;
        Local::on(settings, Components { clock: Arc::new(SimClock::new()), ..Components::os().unwrap() })
    }

    /// On another disk, or with another clock.
    pub fn on(settings: Settings, components: Components) -> Local {
        Local::serve(settings, components, REQUEST_BYTES, RespSettings::default())
    }

    fn serve(settings: Settings, components: Components, request_bytes: u64, resp: RespSettings) -> Local {
        let node = Arc::new(Node::open(settings, components, Opening::Primary, &|_| ()).unwrap());
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let port = resp::serve(listener, node, Arc::new(Budget::new(request_bytes)), resp, None).unwrap();
        Local { address, port: Some(port), _dir: None }
    }

    pub fn connect(&self) -> Client {
        Client::connect(self.address)
    }
}

impl Drop for Local {
    fn drop(&mut self) {
        if let Some(port) = self.port.take() {
            port.stop();
        }
    }
}

/// Sends a request, and returns all that the server says until it closes the connection.
pub fn said(address: SocketAddr, request: &str) -> String {
    let (mut stream, mut text) = (TcpStream::connect(address).unwrap(), String::new());
    stream.write_all(request.as_bytes()).unwrap();
    stream.read_to_string(&mut text).unwrap();
    text
}
