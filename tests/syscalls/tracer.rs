//! Running the server under the tracer, and attaching the tracer to one of its threads.
//!
//! The tracer counts the calls of each thread separately, so "the n-th" refers to one thread: the committer's third sync is not
//! the checkpointer's third.

use std::{
    ffi::OsStr,
    fs,
    io::{BufRead, BufReader},
    path::PathBuf,
    process::{Child, Command, Stdio},
    thread::JoinHandle,
};

use crate::support::Node;

/// Which call fails, and how.
#[derive(Clone, Copy, Debug)]
pub struct Fault {
    /// Name of the call.
    pub call: &'static str,
    /// The error, by its name in C.
    pub error: &'static str,
    /// The number of the call in its thread.
    pub n: usize,
    /// Whether all later calls fail too.
    pub and_later: bool,
}

impl Fault {
    /// The options of the tracer that inject it.
    pub fn options(self) -> [String; 4] {
        let Fault { call, error, n, and_later } = self;
        let later = if and_later { "+" } else { "" };
        [
            "-e".into(),
            format!("trace={call}"),
            "-e".into(),
            format!("inject={call}:error={error}:when={n}{later}"),
        ]
    }
}

/// Flags for small log files and snapshots, and no log behind a snapshot, so that a short load reaches everything. Values are
/// not compressed, because a trace is searched for their bytes.
pub const SMALL: [&str; 6] = ["--segment-size", "64KiB", "--compress", "none", "--replica-log", "0"];

/// The file that the tracer writes.
pub fn trace_of(node: &Node) -> PathBuf {
    node.site.path("trace")
}

/// Starts the server under the tracer, with all its threads. The process is the server itself;
/// the tracer ends with it, and before its output does.
pub fn spawn_traced(node: &mut Node, more_flags: &[&str], options: &[impl AsRef<OsStr>]) {
    let mut command = Command::new("strace");
    // With the path that cargo sets, the loader tries some fifty files. A fault in each would cost a run.
    command.env_remove("LD_LIBRARY_PATH");
    command.args(["-D", "-f", "-y", "-o"]).arg(trace_of(node)).args(options);
    command.arg(&node.site.binary).args(["--port", &node.http.port().to_string(), "--resp-port", "off"]);
    command.arg("--data-dir").arg(&node.data_dir).args(&node.flags).args(more_flags);
    node.spawn_by(&mut command);
}

/// A tracer that was attached to a running process. It ends with that process.
pub struct Attached {
    tracer: Child,
    words: Option<JoinHandle<()>>,
}

impl Attached {
    /// Attaches to one thread; `None` for all of them. From here on its calls are counted.
    pub fn to(node: &Node, thread: Option<&str>, fault: Fault) -> Attached {
        let mut command = Command::new("strace");
        command.args(["-y", "-o"]).arg(trace_of(node)).args(fault.options());
        match thread {
            Some(name) => command.args(["-p", &thread_id(node.process().id(), name).to_string()]),
            None => command.args(["-f", "-p", &node.process().id().to_string()]),
        };
        let spawned = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped()).spawn();
        let mut tracer = spawned.expect("strace runs");
        let mut words = BufReader::new(tracer.stderr.take().expect("piped"));
        let mut said = String::new();
        while !said.contains("attached") {
            let read = words.read_line(&mut said).expect("what the tracer says can be read");
            assert!(read > 0, "the tracer cannot attach, is that permitted here? It said: {said}");
        }
        // The tracer may also report new threads. These messages must not fill the pipe.
        let words = std::thread::spawn(move || words.lines().for_each(drop));
        Attached { tracer, words: Some(words) }
    }
}

impl Drop for Attached {
    fn drop(&mut self) {
        // It has ended if the server has.
        self.tracer.kill().ok();
        self.tracer.wait().ok();
        if let Some(words) = self.words.take() {
            words.join().ok();
        }
    }
}

/// The lines of the calls with an injected error.
pub fn injected(node: &Node) -> Vec<String> {
    let text = fs::read(trace_of(node)).unwrap_or_default();
    let lines = String::from_utf8_lossy(&text).lines().map(str::to_owned).collect::<Vec<_>>();
    lines.into_iter().filter(|line| line.contains("(INJECTED)")).collect()
}

fn thread_id(process: u32, name: &str) -> u32 {
    for entry in fs::read_dir(format!("/proc/{process}/task")).expect("the server runs") {
        let path = entry.expect("a thread").path();
        // A thread may end between the two looks.
        let comm = fs::read_to_string(path.join("comm")).unwrap_or_default();
        if comm.trim_end() == name {
            let id = path.file_name().and_then(|id| id.to_str()).and_then(|id| id.parse().ok());
            return id.expect("threads have numbers");
        }
    }
    panic!("the server has no thread of that name: {name}");
}
