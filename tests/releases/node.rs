//! A node that keeps its directory, ports and flags while its binary changes, as in an upgrade.

use std::{
    path::{Path, PathBuf},
    process::Command,
    thread,
};

use crate::support::{client::Reply, ports::Port, process::Process};

/// As in `record_data.py`.
pub const ADMIN_KEY: &str = "admin-key-of-the-release-tests";
const PEER_KEY: &str = "peer-key-of-the-release-tests";
/// The certificate that nodes trust if they use TLS, in their working directory.
pub const CERTIFICATE: &str = "cert.pem";

pub struct Node {
    /// Also the name of its data directory.
    pub name: String,
    pub flags: Vec<String>,
    /// Dropped before the ports.
    process: Option<Process>,
    pub http: Port,
    pub redis: Port,
    working_dir: PathBuf,
}

impl Node {
    pub fn new(working_dir: &Path, name: String, ports: [u16; 2], flags: Vec<String>) -> Node {
        let [http, redis] = ports.map(Port::reserve);
        Node { name, flags, process: None, http, redis, working_dir: working_dir.into() }
    }

    /// Does not wait: a member may need the others before it serves.
    pub fn start(&mut self, binary: &Path) {
        let mut command = command(binary, &self.working_dir);
        command
            .arg(format!("--data-dir={}", self.name))
            .arg(format!("--port={}", self.http.address.port()))
            .arg(format!("--resp-port={}", self.redis.address.port()))
            .args(&self.flags);
        self.process = Some(Process::start(&mut command));
    }

    /// Waits until this very process listens on the node's port.
    #[track_caller]
    pub fn wait_listening(&mut self) {
        assert_eq!(self.process().address(), Ok(self.http.address));
    }

    /// Waits until it has failed to start.
    #[track_caller]
    pub fn wait_refused(&mut self) {
        assert_eq!(self.process().address_or_end(), None, "{} has started", self.name);
        assert!(!self.process().wait().success());
    }

    #[track_caller]
    pub fn stop(&mut self) {
        self.process().signal("TERM");
        assert!(self.process().wait().success(), "{} did not stop cleanly", self.name);
    }

    pub fn kill(&mut self) {
        assert_eq!(self.process().kill().code(), None, "{} had exited already", self.name);
    }

    /// The output since the last start.
    pub fn output(&self) -> String {
        self.process.as_ref().map(Process::output).unwrap_or_default()
    }

    pub fn process(&mut self) -> &mut Process {
        self.process.as_mut().expect("the node was started")
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if thread::panicking() {
            eprintln!("--- {}\n{}", self.name, self.output());
        }
    }
}

/// A node or a tool, with the keys and the certificate of these tests.
pub fn command(binary: &Path, working_dir: &Path) -> Command {
    let mut command = Command::new(binary);
    command
        .current_dir(working_dir)
        .env_clear()
        .env("EMBERKEEP_ADMIN_KEY", ADMIN_KEY)
        .env("EMBERKEEP_PEER_KEY", PEER_KEY)
        .env("SSL_CERT_FILE", CERTIFICATE);
    command
}

/// Turns any status but 2xx into an error.
pub fn successful(reply: Reply) -> Result<Reply, String> {
    match reply.status {
        200..300 => Ok(reply),
        status => Err(format!("{status} {}", String::from_utf8_lossy(&reply.body))),
    }
}
