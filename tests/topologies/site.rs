//! Real processes in one directory, plain or with TLS, client certificates and keys, and the tools that are run against them.

use std::{
    cell::RefCell,
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    process::Command,
    sync::OnceLock,
    thread,
    time::{Duration, Instant},
};

use emberkeep_client::{resp::Value as Reply, transport::present_certificate};
use serde_json::Value;
use tempfile::TempDir;

use crate::support::{
    client::{Connection, connect},
    ports::free_ports,
    process::{Process, binary, election_timeout},
    wait::wait_for,
};

const ADMIN_KEY: &str = "admin-key-0123456789abcdef";
const PEER_KEY: &str = "peer-key-0123456789abcdef";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Security {
    Plain,
    TlsAndKeys,
}

pub struct Site {
    dir: TempDir,
    pub security: Security,
    pub binary: PathBuf,
    /// Flags of every server.
    pub flags: Vec<&'static str>,
}

/// Where a node listens.
#[derive(Clone, Copy, Debug)]
pub struct At {
    http: u16,
    resp: u16,
    security: Security,
}

pub struct Node {
    pub at: At,
    pub process: Process,
    arguments: Vec<String>,
}

/// A tool that has ended.
pub struct Run {
    pub code: Option<i32>,
    pub output: String,
    pub took: Duration,
    /// Its largest resident memory.
    pub peak_kib: u64,
}

/// A certificate and its key for all nodes and clients: a process can present only one.
fn certificate() -> &'static [String; 2] {
    static PEM: OnceLock<[String; 2]> = OnceLock::new();
    PEM.get_or_init(|| {
        let made =
            rcgen::generate_simple_self_signed(["localhost".to_owned(), "127.0.0.1".to_owned()]).unwrap();
        let pem = [made.cert.pem(), made.signing_key.serialize_pem()];
        let [cert, key] = write_pem(&tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap().keep(), &pem);
        present_certificate(cert, key);
        pem
    })
}

fn write_pem(dir: &Path, pem: &[String; 2]) -> [PathBuf; 2] {
    let paths = [dir.join("cert.pem"), dir.join("key.pem")];
    paths.iter().zip(pem).for_each(|(path, text)| fs::write(path, text).unwrap());
    paths
}

impl Site {
    pub fn new(security: Security) -> Site {
        let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        write_pem(dir.path(), certificate());
        fs::create_dir(dir.path().join("out")).unwrap();
        Site { dir, security, binary: binary().to_owned(), flags: Vec::new() }
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn command(&self, secrets: &[(&str, &str)]) -> Command {
        let mut command = Command::new(&self.binary);
        command.current_dir(self.dir.path());
        if self.security == Security::TlsAndKeys {
            command.env("SSL_CERT_FILE", "cert.pem").envs(secrets.iter().copied());
        }
        command
    }

    pub fn reserve(&self) -> At {
        let ports = free_ports(2);
        At { http: ports[0], resp: ports[1], security: self.security }
    }

    /// Starts a node on the directory `name`, and does not wait.
    pub fn begin(&self, at: At, name: &str, flags: &[&str]) -> Node {
        let own = format!("--port {} --resp-port {} --data-dir {name}", at.http, at.resp);
        let flags = own.split(' ').chain(flags.iter().chain(&self.flags).copied());
        let arguments: Vec<_> = flags.map(str::to_owned).collect();
        Node { at, process: self.serve(&arguments), arguments }
    }

    fn serve(&self, arguments: &[String]) -> Process {
        let secrets = [
            ("EMBERKEEP_ADMIN_KEY", ADMIN_KEY),
            ("EMBERKEEP_PEER_KEY", PEER_KEY),
            ("EMBERKEEP_TLS_CERT", "cert.pem"),
            ("EMBERKEEP_TLS_KEY", "key.pem"),
            ("EMBERKEEP_TLS_CLIENT_CA", "cert.pem"),
        ];
        Process::start(self.command(&secrets).args(arguments))
    }

    /// Starts a node at new ports, and waits until it is ready.
    pub fn start(&self, name: &str, flags: &[&str]) -> Node {
        let node = self.begin(self.reserve(), name, flags);
        node.wait_ready();
        node
    }

    /// Starts three nodes, of which the first one has the directory `name`.
    pub fn start_set(&self, name: &str, flags: &[&str]) -> Vec<Node> {
        let places = [(); 3].map(|()| self.reserve());
        let peers = places.map(At::url).join(",");
        let begin = |(number, at): (usize, At)| {
            let dir = if number == 0 { name.to_owned() } else { format!("{name}-{number}") };
            self.begin(
                at,
                &dir,
                &[&["--peers", &peers, "--node-id", &format!("n{}", at.http), election_timeout()], flags]
                    .concat(),
            )
        };
        let nodes: Vec<_> = places.into_iter().enumerate().map(begin).collect();
        nodes.iter().for_each(Node::wait_ready);
        nodes
    }

    /// Kills a node if it runs, and starts it as before.
    pub fn restart(&self, node: &mut Node) {
        node.process.kill();
        node.process = self.serve(&node.arguments);
        node.wait_ready();
    }

    /// A tool with an admin's key, but without the peer key. The line has no quotes.
    pub fn tool(&self, line: &str) -> Command {
        let mut command = self.command(&[
            ("EMBERKEEP_KEY", ADMIN_KEY),
            ("REDISCLI_AUTH", ADMIN_KEY),
            ("EMBERKEEP_CLIENT_CERT", "cert.pem"),
            ("EMBERKEEP_CLIENT_KEY", "key.pem"),
        ]);
        command.args(line.split(' '));
        command
    }

    pub fn run(&self, line: &str) -> Run {
        let (begun, mut tool, mut peak_kib) = (Instant::now(), Process::start(&mut self.tool(line)), 0);
        // A process that has ended has no such line.
        while let Some(kib) = peak_of(tool.id()) {
            peak_kib = kib;
            thread::sleep(Duration::from_millis(10));
        }
        let code = tool.wait().code();
        Run { code, output: format!("{line}\n{}", tool.output()), took: begun.elapsed(), peak_kib }
    }

    /// Deletes a file or a directory.
    pub fn remove(&self, name: &str) {
        fs::remove_dir_all(self.path(name)).or_else(|_| fs::remove_file(self.path(name))).unwrap();
    }
}

fn peak_of(process: u32) -> Option<u64> {
    let status = fs::read_to_string(format!("/proc/{process}/status")).ok()?;
    status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.split_whitespace().next()?.parse().ok())
}

impl Run {
    #[track_caller]
    pub fn is(self, code: i32, words: &[&str]) -> Run {
        assert_eq!(self.code, Some(code), "{}", self.output);
        words
            .iter()
            .for_each(|word| assert!(self.output.contains(word), "{word:?} is not in: {}", self.output));
        self
    }
}

impl At {
    fn scheme_suffix(self) -> &'static str {
        if self.security == Security::Plain { "" } else { "s" }
    }

    pub fn url(self) -> String {
        format!("http{}://localhost:{}", self.scheme_suffix(), self.http)
    }

    pub fn redis_url(self) -> String {
        format!("redis{}://localhost:{}", self.scheme_suffix(), self.resp)
    }

    fn connect(self, port: u16) -> std::io::Result<Connection> {
        match self.security {
            Security::Plain => connect(([127, 0, 0, 1], port).into()),
            Security::TlsAndKeys => Connection::to_own_machine(port, Duration::from_secs(60)),
        }
    }

    pub fn redis(self) -> Connection {
        let mut connection = self.connect(self.resp).unwrap();
        if self.security == Security::TlsAndKeys {
            assert_eq!(connection.command(&["AUTH", ADMIN_KEY]).unwrap(), Reply::Simple("OK".to_owned()));
        }
        connection
    }

    /// A function that sends requests over one connection, and returns the body of a 2xx reply.
    pub fn http(self) -> impl FnMut(&str, &str, &[u8]) -> Result<String, String> {
        let mut open = None;
        move |method, target, body| {
            let key = [("x-api-key", ADMIN_KEY)];
            let headers = if self.security == Security::Plain { &[][..] } else { &key };
            let mut connection =
                open.take().map_or_else(|| self.connect(self.http), Ok).map_err(|e| e.to_string())?;
            let reply = connection.request(method, target, headers, body).map_err(|e| e.to_string())?;
            let text = String::from_utf8_lossy(&reply.body).into_owned();
            open = Some(connection);
            if reply.status < 300 { Ok(text) } else { Err(format!("{} {text}", reply.status)) }
        }
    }

    /// Keeps its connection, because tests poll, and handshakes are slow.
    pub fn get(self, target: &str) -> Result<String, String> {
        type Http = Box<dyn FnMut(&str, &str, &[u8]) -> Result<String, String>>;
        thread_local!(static OPEN: RefCell<BTreeMap<u16, Http>> = RefCell::default());
        OPEN.with_borrow_mut(|open| {
            let http = open.entry(self.http).or_insert_with(|| Box::new(self.http()));
            // The node may have restarted.
            http("GET", target, b"").or_else(|_| http("GET", target, b""))
        })
    }

    pub fn status(self) -> Value {
        self.get("/cluster/status").map(|text| serde_json::from_str(&text).unwrap()).unwrap_or_default()
    }

    pub fn is_primary(self) -> bool {
        self.redis().command(&["ROLE"]).unwrap().to_string().contains("master")
    }

    /// The value of a metric without labels.
    pub fn metric(self, name: &str) -> Option<f64> {
        let prefix = format!("emberkeep_{name} ");
        self.get("/metrics").unwrap().lines().find_map(|line| line.strip_prefix(&prefix)?.parse().ok())
    }

    /// Whether it knows of two sets with about the shares of these weights, and of no move.
    pub fn is_settled(self, [first, second]: [u64; 2]) -> bool {
        let (cluster, share) = (&self.status()["cluster"], 16_384 * second / (first + second));
        cluster["sets"][1]["slots"].as_u64().is_some_and(|slots| slots.abs_diff(share) < 200)
            && cluster["moves"].as_array().is_some_and(Vec::is_empty)
    }
}

impl Node {
    /// Waits as long as it loads its data.
    pub fn wait_ready(&self) {
        while self.at.get("/v1/stats").is_err_and(|why| why.contains("\"recovering\"")) {
            thread::sleep(Duration::from_millis(100));
        }
        wait_for("a node", || {
            self.at.get("/readyz").map_err(|why| format!("{why}\n{}", self.process.output()))
        });
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if thread::panicking() {
            eprintln!("{} said:\n{}", self.at.url(), self.process.output());
        }
    }
}
