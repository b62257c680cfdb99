//! A server that keeps its ports, directory and flags while it is killed, restarted or upgraded.

use std::{
    net::SocketAddr,
    ops::Deref,
    os::unix::process::ExitStatusExt,
    path::{Path, PathBuf},
    process::Command,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    thread,
};

use super::{
    Endpoint, Run, Security, Site, budget,
    disk::Disk,
    lan::Host,
    ports::free_address,
    process::{Process, isolated},
    security::PEER_KEY,
    size::sized,
    wait::wait_for,
};

/// For tests that depend on the election timeout.
pub const DEFAULT_ELECTION_TIMEOUT: &str = "--election-timeout=1500ms";

thread_local! {
    /// Each process of this test holds a clone, which counts them.
    static RUNNING: Arc<()> = Arc::default();
}

/// Changes of the public fields apply at the next start. Dropping a node kills it. That fails the test if the node has ended
/// unnoticed, and prints its output if the test has failed.
pub struct Node {
    /// The current process, or the last one. Dropped before the disk and the site.
    process: Option<Process>,
    running: Option<Arc<()>>,
    is_frozen: AtomicBool,
    /// The output of the node's earlier processes.
    earlier_output: String,
    disk: Option<Disk>,
    host: Option<Host>,
    pub site: Site,
    pub at: Endpoint,
    /// The id of a member of a set.
    pub name: String,
    pub data_dir: PathBuf,
    /// The URLs of the node's set. Empty for a single node.
    pub peers: Vec<String>,
    pub flags: Vec<String>,
    pub variables: Vec<(String, String)>,
    /// The words before the binary, such as a tracer.
    pub launcher: Vec<String>,
}

impl Deref for Node {
    type Target = Endpoint;

    fn deref(&self) -> &Endpoint {
        &self.at
    }
}

impl Node {
    /// A node on a site of its own, which does not run yet.
    pub fn new(flags: &[&str]) -> Node {
        Site::new().node("data", flags)
    }

    /// Starts a node on a site of its own, and waits until it serves.
    #[track_caller]
    pub fn start(flags: &[&str]) -> Node {
        Site::new().start("data", flags)
    }

    pub(super) fn on_site(site: Site, name: &Path, flags: &[&str]) -> Node {
        budget::reserve(1);
        let (host, dir) = (site.lan.as_ref().map(|lan| lan.host()), site.dir().join(name));
        let disk = site.disk_megabytes.map(|megabytes| Disk::mount(&dir, megabytes));
        Node {
            process: None,
            running: None,
            is_frozen: AtomicBool::new(false),
            earlier_output: String::new(),
            at: new_endpoint(host.as_ref(), site.security),
            name: name.file_name().unwrap().to_str().unwrap().to_owned(),
            data_dir: disk.as_ref().map_or(dir, Disk::data_dir),
            peers: vec![],
            flags: owned(flags),
            variables: vec![],
            launcher: host.as_ref().map(|host| owned(&host.launcher())).unwrap_or_default(),
            disk,
            host,
            site,
        }
    }

    /// Starts a replica of this node under the same conditions, and waits until it serves.
    #[track_caller]
    pub fn start_replica(&self, flags: &[&str]) -> Node {
        let dir = tempfile::Builder::new().prefix("replica-").tempdir_in(self.site.dir()).unwrap().keep();
        self.site.start(dir, &[&["--replica-of", &self.url()], flags].concat())
    }

    pub fn with_variables(mut self, variables: &[(&str, &str)]) -> Node {
        self.variables.extend(variables.iter().map(|(name, value)| (name.to_string(), value.to_string())));
        self
    }

    pub fn set_flags(&mut self, flags: &[&str]) -> &mut Node {
        self.flags = owned(flags);
        self
    }

    /// Gives a stopped node other ports, or its host another address.
    pub fn renumber(&mut self) {
        self.host.iter_mut().for_each(Host::renumber);
        self.at = new_endpoint(self.host.as_ref(), self.site.security);
    }

    pub fn host(&self) -> &Host {
        self.host.as_ref().expect("the site is on a LAN")
    }

    pub fn disk(&self) -> &Disk {
        self.disk.as_ref().expect("the site has disks")
    }

    /// The command that starts the node.
    pub fn command(&self) -> Command {
        let mut words = self.launcher.iter().map(Path::new).chain([&*self.site.binary]);
        let mut command = isolated(words.next().unwrap());
        command.args(words).current_dir(self.site.dir()).envs(self.site.security.node_variables());
        command.args([format!("--port={}", self.http.port()), format!("--resp-port={}", self.resp.port())]);
        command.arg("--data-dir").arg(&self.data_dir).args(&self.site.flags).args(&self.flags);
        if self.host.is_some() {
            command.arg("--bind=0.0.0.0").env("EMBERKEEP_PEER_KEY", PEER_KEY);
            command.args((self.site.security == Security::Plain).then_some("--insecure-no-auth"));
        }
        if !self.peers.is_empty() {
            command.args(["--peers", &self.peers.join(","), "--node-id", &self.name]);
            // With the default, a debug build on a busy machine holds unplanned elections. A flag overrides this.
            command.envs(sized(Some(("EMBERKEEP_ELECTION_TIMEOUT", "4s")), None));
        }
        command.envs(self.variables.iter().cloned());
        command
    }

    /// Starts the node, and does not wait: a member may need the others before it serves.
    #[track_caller]
    pub fn spawn(&mut self) {
        self.spawn_by(&mut self.command());
    }

    /// As [`spawn`](Self::spawn), with other flags for this one start.
    #[track_caller]
    pub fn spawn_with(&mut self, flags: &[&str]) {
        let usual = std::mem::replace(&mut self.flags, owned(flags));
        self.spawn();
        self.flags = usual;
    }

    /// As [`spawn`](Self::spawn), by a command such as a line of the manual.
    #[track_caller]
    pub fn spawn_by(&mut self, command: &mut Command) {
        assert!(!self.is_running(), "{} runs already", self.name);
        self.running = Some(RUNNING.with(Arc::clone));
        budget::reserve(RUNNING.with(Arc::strong_count) - 1);
        self.earlier_output += &self.output();
        self.is_frozen.store(false, Relaxed);
        self.process = Some(Process::start(command));
    }

    /// Starts the node, and waits until it serves.
    #[track_caller]
    pub fn serve(&mut self) {
        self.spawn();
        self.wait_serving();
    }

    /// Kills the node if it runs, and serves again.
    #[track_caller]
    pub fn restart(&mut self) {
        if self.is_running() {
            self.kill();
        }
        self.serve();
    }

    /// Starts the node, and requires that it ends without having served.
    #[track_caller]
    pub fn refused(&mut self) -> Run {
        self.spawn();
        assert!(!self.serves(), "{} has started", self.name);
        self.end()
    }

    /// Waits until this very process has loaded its data and listens, or has ended.
    pub fn serves(&mut self) -> bool {
        self.process_mut().address().is_ok()
    }

    #[track_caller]
    pub fn wait_serving(&mut self) {
        assert!(self.serves(), "{} did not start", self.name);
    }

    /// Waits until the node has printed this text since its last start.
    #[track_caller]
    pub fn says(&self, text: &str) {
        let what = format!("{} to say {text:?}", self.name);
        wait_for(&what, || self.output().contains(text).then_some(()).ok_or("it has not"));
    }

    /// The node's output since its last start, on both streams.
    pub fn output(&self) -> String {
        self.process.as_ref().map(Process::output).unwrap_or_default()
    }

    /// Whether the test has started the node, and neither caused nor awaited its end.
    pub fn is_running(&self) -> bool {
        self.running.is_some()
    }

    /// Whether the node runs, and is not stopped by SIGSTOP.
    pub fn is_awake(&self) -> bool {
        self.is_running() && !self.is_frozen.load(Relaxed)
    }

    /// See [`Process::signal`].
    pub fn signal(&self, name: &str) {
        self.process().signal(name);
        if matches!(name, "STOP" | "CONT") {
            self.is_frozen.store(name == "STOP", Relaxed);
        }
    }

    /// Sends SIGKILL, and requires that the node was alive until then.
    #[track_caller]
    pub fn kill(&mut self) {
        self.running = None;
        let status = self.process_mut().kill();
        assert_eq!(status.signal(), Some(9), "{} had ended already: {status}\n{}", self.name, self.output());
    }

    /// Sends SIGTERM, and requires a clean stop.
    #[track_caller]
    pub fn stop(&mut self) {
        self.signal("TERM");
        self.end().is(0, &[]);
    }

    /// Waits until the node ends by itself.
    pub fn end(&mut self) -> Run {
        self.running = None;
        self.process_mut().end()
    }

    /// Deletes the data directory.
    pub fn lose_disk(&self) {
        std::fs::remove_dir_all(&self.data_dir).unwrap();
    }

    /// Runs a tool against this node's URL.
    pub fn run(&self, line: &str) -> Run {
        self.site.run(&format!("{line} --url {}", self.url()))
    }

    /// Runs a tool on this node's directory.
    pub fn run_offline(&self, line: &str) -> Run {
        Run::of(self.site.tool(line).arg("--data-dir").arg(&self.data_dir))
    }

    /// Asks this member to become the primary of its set.
    #[track_caller]
    pub fn take_lead(&self) {
        self.insist("POST", &format!("/cluster/primary?name={}", self.name), b"");
    }

    pub fn process(&self) -> &Process {
        self.process.as_ref().expect("the node was started")
    }

    fn process_mut(&mut self) -> &mut Process {
        self.process.as_mut().expect("the node was started")
    }

    /// Adds a primary port at the next start. Returns this node with that port in place of its Redis port.
    pub fn add_primary_port(&mut self) -> Endpoint {
        let resp = free_address();
        self.flags.push(format!("--primary-port={}", resp.port()));
        Endpoint { resp, ..self.at }
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if thread::panicking() {
            eprintln!("--- {} at {}\n{}{}", self.name, self.url(), self.earlier_output, self.output());
        } else if self.is_running() {
            self.kill();
        }
    }
}

fn new_endpoint(host: Option<&Host>, security: Security) -> Endpoint {
    let [http, resp] = match host.map(Host::address) {
        Some(http) => [http, SocketAddr::new(http.ip(), 6379)],
        None => [free_address(), free_address()],
    };
    Endpoint { http, resp, security }
}

fn owned(words: &[&str]) -> Vec<String> {
    words.iter().map(|word| (*word).to_owned()).collect()
}
