//! The binary under test as a process. An error of the operating system fails the test.

use std::{
    net::SocketAddr,
    path::Path,
    process::{Command, ExitStatus},
};

use emberkeep::tool::crash_test::server::Server;
use hyper::Method;
use rustix::process::{Pid, WaitId, WaitIdOptions, waitid};

use super::{
    client::{Reply, connect},
    size::sized,
};

/// For tests that depend on the election timeout.
pub const DEFAULT_ELECTION_TIMEOUT: &str = "--election-timeout=1500ms";

/// The election timeout of most sets in tests. With the default, a debug build on a busy machine holds unplanned elections.
pub fn election_timeout() -> &'static str {
    sized("--election-timeout=4s", DEFAULT_ELECTION_TIMEOUT)
}

pub struct Process(Server);

impl Process {
    /// Starts it over `data_dir` on a port that the system chooses, and does not wait.
    pub fn serve(data_dir: &Path, flags: &[&str]) -> Process {
        Process::serve_at((0, 0), data_dir, flags)
    }

    /// Like [`serve`](Self::serve), on these ports of HTTP and of the Redis protocol.
    pub fn serve_at((http, resp): (u16, u16), data_dir: &Path, flags: &[&str]) -> Process {
        let data_dir = data_dir.to_str().expect("temporary directories have plain names");
        let own = ["--port", &http.to_string(), "--resp-port", &resp.to_string(), "--data-dir", data_dir];
        Process::run(&[&own, flags].concat())
    }

    /// Starts it with these arguments and does not wait.
    pub fn run(arguments: &[&str]) -> Process {
        Process(Server::start(binary(), arguments).expect("the binary starts"))
    }

    /// Starts the server by this command, such as a tracer that runs it, and does not wait.
    pub fn start(command: &mut Command) -> Process {
        Process(Server::spawn(command).expect("the command starts"))
    }

    /// Its process ID.
    pub fn id(&self) -> u32 {
        self.0.id()
    }

    /// Waits until it serves, and returns its address.
    pub fn address(&mut self) -> Result<SocketAddr, String> {
        self.0.address()
    }

    /// Waits until it serves or has ended. Returns its address if it serves.
    pub fn address_or_end(&mut self) -> Option<SocketAddr> {
        // The wait ends when the process closes its output.
        self.0.address().ok()
    }

    /// Sends one request on a connection of its own.
    #[track_caller]
    pub fn request(&mut self, method: Method, target: &str, body: &[u8]) -> Reply {
        let mut connection = connect(self.address().unwrap()).unwrap();
        connection.request(method.as_str(), target, &[], body).unwrap()
    }

    /// Sends SIGKILL, and waits until it is gone.
    pub fn kill(&mut self) -> ExitStatus {
        self.0.kill().expect("it can be killed")
    }

    /// Sends SIGTERM, SIGINT, SIGSTOP or SIGCONT. Waits only for SIGSTOP to take effect: on a busy machine some threads run
    /// on for milliseconds.
    pub fn signal(&self, name: &str) {
        let sent = match name {
            "TERM" => self.0.terminate(),
            "INT" => self.0.interrupt(),
            "STOP" => self.0.pause(),
            "CONT" => self.0.resume(),
            _ => panic!("no such signal here: {name}"),
        };
        sent.expect("the signal can be sent");
        if name == "STOP" {
            let process = Pid::from_raw(self.id().try_into().unwrap()).unwrap();
            let events = WaitIdOptions::STOPPED | WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
            assert!(waitid(WaitId::Pid(process), events).unwrap().unwrap().stopped());
        }
    }

    /// Waits for its end, and until all its output has been read.
    pub fn wait(&mut self) -> ExitStatus {
        self.0.wait().expect("it ends")
    }

    /// Its output so far, on both streams.
    pub fn output(&self) -> String {
        self.0.output()
    }
}

pub fn binary() -> &'static Path {
    Path::new(env!("CARGO_BIN_EXE_emberkeep"))
}
