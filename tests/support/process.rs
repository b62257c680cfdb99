//! A server or a tool as a process, and how it has ended. An error of the operating system fails the test.

use std::{
    env, fs,
    net::SocketAddr,
    path::{Path, PathBuf},
    process::{Command, ExitStatus, Stdio},
    sync::mpsc,
    thread,
    time::Duration,
};

use emberkeep::internal::tool::crash_test::server::Server;
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};
use serde_json::Value;

use super::{size::number, wait::TIMEOUT};

/// Dropping it kills the process.
pub struct Process(Server);

impl Process {
    /// Does not wait. Servers are started by [`Node`](super::Node).
    pub fn start(command: &mut Command) -> Process {
        Process(Server::spawn(command).expect("the command starts"))
    }

    /// Its process ID.
    pub fn id(&self) -> u32 {
        self.0.id()
    }

    /// Waits until it serves, and returns its address. If it ends first, the error has its output.
    pub fn address(&mut self) -> Result<SocketAddr, String> {
        self.0.address()
    }

    /// Sends SIGKILL, and waits until it is gone.
    pub fn kill(&mut self) -> ExitStatus {
        self.0.kill().expect("it can be killed")
    }

    /// Sends a signal. Waits only for SIGSTOP to take effect: on a busy machine some threads run on for milliseconds.
    pub fn signal(&self, name: &str) {
        let signal = match name {
            "TERM" => Signal::TERM,
            "INT" => Signal::INT,
            "HUP" => Signal::HUP,
            "STOP" => Signal::STOP,
            "CONT" => Signal::CONT,
            _ => panic!("no such signal here: {name}; for SIGKILL call kill()"),
        };
        let process = Pid::from_raw(self.id().try_into().unwrap()).unwrap();
        kill_process(process, signal).expect("the signal can be sent");
        if name == "STOP" {
            let events = WaitIdOptions::STOPPED | WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
            assert!(waitid(WaitId::Pid(process), events).unwrap().unwrap().stopped());
        }
    }

    /// Waits for its end, and until all its output has been read.
    pub fn wait(&mut self) -> ExitStatus {
        self.0.wait().expect("it ends")
    }

    /// As [`wait`](Self::wait). Both streams are in [`Run::out`].
    pub fn end(&mut self) -> Run {
        Run { code: self.wait().code(), out: self.output(), err: String::new() }
    }

    /// Its output so far, on both streams.
    pub fn output(&self) -> String {
        self.0.output()
    }

    /// The bytes of a field of `/proc/PID/status`, such as `VmRSS`. `None` once it has ended.
    pub fn memory(&self, field: &str) -> Option<u64> {
        let status = fs::read_to_string(format!("/proc/{}/status", self.id())).ok()?;
        let line = status.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':'))?;
        Some(line.trim().trim_end_matches(" kB").parse::<u64>().unwrap() << 10)
    }
}

/// A process that has ended.
#[derive(Debug)]
pub struct Run {
    pub code: Option<i32>,
    pub out: String,
    pub err: String,
}

impl Run {
    /// Runs a command to its end. It is killed after two minutes, or `EMBERKEEP_TOOL_SECONDS`, and the test fails.
    pub fn of(command: &mut Command) -> Run {
        Run::with_input(command, Stdio::null())
    }

    pub fn with_input(command: &mut Command, input: impl Into<Stdio>) -> Run {
        let child =
            command.stdin(input).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("it starts");
        let (process, (ended, end)) = (Pid::from_child(&child), mpsc::channel());
        thread::spawn(move || ended.send(child.wait_with_output().unwrap()));
        let done = end.recv_timeout(tool_timeout()).unwrap_or_else(|_| {
            kill_process(process, Signal::KILL).unwrap();
            panic!("{command:?} did not end: {:?}", end.recv_timeout(TIMEOUT))
        });
        let text = |bytes| String::from_utf8(bytes).expect("tools print text");
        Run { code: done.status.code(), out: text(done.stdout), err: text(done.stderr) }
    }

    /// Both streams.
    pub fn text(&self) -> String {
        format!("{}{}", self.out, self.err)
    }

    /// Requires this exit code, these words on either stream, and no panic.
    #[track_caller]
    pub fn is(&self, code: i32, words: &[&str]) -> &Run {
        let text = self.text();
        assert_eq!(self.code, Some(code), "{text}");
        for word in words {
            assert!(text.contains(word), "{word:?} is not in: {text}");
        }
        assert!(!text.contains("panicked"), "{text}");
        self
    }

    /// Its [text](Self::text), as an error unless it has succeeded.
    pub fn ok(&self) -> Result<String, String> {
        if self.code == Some(0) { Ok(self.text()) } else { Err(self.text()) }
    }

    #[track_caller]
    pub fn json(&self) -> Value {
        serde_json::from_str(&self.out).unwrap_or_else(|e| panic!("{e}: {self:?}"))
    }
}

pub fn tool_timeout() -> Duration {
    Duration::from_secs(number("EMBERKEEP_TOOL_SECONDS").unwrap_or(120))
}

/// A command without the developer's own settings, which could point it at a real server.
pub fn isolated(program: &Path) -> Command {
    let mut command = Command::new(program);
    for name in env::vars_os().filter_map(|(name, _)| name.into_string().ok()) {
        if name.starts_with("EMBERKEEP_") && !name.starts_with("EMBERKEEP_TEST_") || name == "REDISCLI_AUTH" {
            command.env_remove(name);
        }
    }
    command
}

pub fn binary() -> &'static Path {
    Path::new(env!("CARGO_BIN_EXE_emberkeep"))
}

/// The binary of an earlier release.
pub fn release() -> PathBuf {
    let path = env::var_os("EMBERKEEP_RELEASE_BINARY")
        .expect("set EMBERKEEP_RELEASE_BINARY to the binary of a release");
    let path = fs::canonicalize(path).expect("EMBERKEEP_RELEASE_BINARY must name a file");
    assert_ne!(path, fs::canonicalize(binary()).unwrap(), "that is the binary under test");
    path
}
