//! A node as a process that can be killed, lose its disk, and start again at the same addresses.

use std::{
    net::SocketAddr,
    path::{Path, PathBuf},
    thread,
};

use hyper::Method;
use tempfile::TempDir;

pub use crate::support::wait::eventually;
use crate::support::{
    client::{Reply, connect, rest},
    ports::free_ports,
    process::Process,
};

pub struct Node {
    process: Process,
    /// `None` if the directory belongs to the caller.
    dir: Option<TempDir>,
    http: Option<SocketAddr>,
    resp: Option<u16>,
}

impl Drop for Node {
    fn drop(&mut self) {
        if thread::panicking() {
            eprintln!("{:?} said:\n{}", self.http, self.process.output());
        }
    }
}

impl Node {
    pub fn start(flags: &[&str]) -> Node {
        let mut node = Node::unready(flags);
        node.learn();
        node
    }

    pub fn replica_of(primary: &mut Node, flags: &[&str]) -> Node {
        let mut node = Node::unready_replica_of(primary, flags);
        node.learn();
        node
    }

    /// A replica that may never become ready.
    pub fn unready_replica_of(primary: &mut Node, flags: &[&str]) -> Node {
        Node::unready(&[&[&*format!("--replica-of={}", primary.url())], flags].concat())
    }

    fn unready(flags: &[&str]) -> Node {
        let dir = tempfile::tempdir().unwrap();
        let ports = free_ports(2);
        let process = Process::serve_at((ports[0], ports[1]), &dir.path().join("data"), flags);
        Node { process, dir: Some(dir), http: None, resp: None }
    }

    /// A node over an existing directory.
    pub fn on(data_dir: &Path, flags: &[&str]) -> Node {
        let mut node = Node { process: Process::serve(data_dir, flags), dir: None, http: None, resp: None };
        node.learn();
        node
    }

    /// A node on another host, which serves at this address.
    pub fn elsewhere(mut process: Process, address: SocketAddr) -> Node {
        process.address().unwrap_or_else(|e| panic!("{e}"));
        Node { process, dir: None, http: Some(address), resp: None }
    }

    fn data_dir(&self) -> PathBuf {
        self.dir.as_ref().unwrap().path().join("data")
    }

    fn learn(&mut self) {
        let address = self.process.address().unwrap_or_else(|e| panic!("{e}: {}", self.process.output()));
        self.http = Some(address);
        let output = self.process.output();
        let redis = output.lines().find_map(|line| line.trim().strip_prefix("redis       on 127.0.0.1:"));
        self.resp = redis.map(|port| port.parse().unwrap());
    }

    /// Restarts the node at the same addresses, with the same data.
    pub fn restart(&mut self, flags: &[&str]) {
        let ports = (self.http.unwrap().port(), self.resp.unwrap());
        self.process = Process::serve_at(ports, &self.data_dir(), flags);
        self.learn();
    }

    pub fn kill(&mut self) {
        self.process.kill();
    }

    /// Sends SIGSTOP or SIGCONT.
    pub fn signal(&self, name: &str) {
        self.process.signal(name);
    }

    pub fn lose_disk(&mut self) {
        std::fs::remove_dir_all(self.data_dir()).unwrap();
    }

    /// Writes what a primary remembers after it has handed over to `successor`, for its next start.
    pub fn has_handed_over_to(&self, successor: &Node) {
        let role = format!("{{\"follows\":\"{}\"}}", successor.url());
        std::fs::write(self.data_dir().join("ROLE"), role).unwrap();
    }

    /// The only directory of data that was set aside.
    pub fn set_aside(&self) -> PathBuf {
        let lost = std::fs::read_dir(self.data_dir().join("lost")).unwrap();
        let aside = lost.map(|entry| entry.unwrap().path()).filter(|path| path.is_dir()).collect::<Vec<_>>();
        assert_eq!(aside.len(), 1, "{aside:?}");
        aside[0].clone()
    }

    /// Its output until now.
    pub fn said(&self) -> String {
        self.process.output()
    }

    /// Waits until it ends by itself. Returns its output.
    pub fn end(&mut self) -> String {
        self.process.wait();
        self.process.output()
    }

    pub fn url(&self) -> String {
        format!("http://{}", self.http.unwrap())
    }

    pub fn redis_port(&self) -> u16 {
        self.resp.unwrap()
    }

    #[track_caller]
    pub fn request(&mut self, method: Method, target: &str, headers: &[(&str, &str)], body: &[u8]) -> Reply {
        let target = target.replace(' ', "%20");
        let reply = connect(self.http.unwrap())
            .and_then(|mut connection| connection.request(method.as_str(), &target, headers, body));
        reply.unwrap_or_else(|e| panic!("{e:?}: {}", self.process.output()))
    }

    #[track_caller]
    pub fn put(&mut self, key: &str, value: &[u8]) {
        let reply = self.request(Method::PUT, &format!("/v1/keys/{key}"), &[], value);
        assert!(reply.status < 300, "{} {}", reply.status, String::from_utf8_lossy(&reply.body));
    }

    /// `None` if it is not there, or the node is not ready.
    pub fn get(&mut self, key: &str) -> Option<Vec<u8>> {
        let reply = self.request(Method::GET, &format!("/v1/keys/{key}"), &[], b"");
        (reply.status == 200).then(|| reply.body.to_vec())
    }

    pub fn health(&mut self) -> String {
        String::from_utf8(self.request(Method::GET, "/health", &[], b"").body.to_vec()).unwrap()
    }

    /// Runs one command in its inline form. Returns the reply without its last line end.
    pub fn redis(&mut self, command: &str) -> String {
        let mut connection = connect(([127, 0, 0, 1], self.resp.unwrap()).into()).unwrap();
        connection.send(format!("{command}\r\nQUIT\r\n").as_bytes()).unwrap();
        let reply = String::from_utf8(rest(&mut connection).unwrap()).unwrap();
        reply.strip_suffix("+OK\r\n").unwrap_or(&reply).trim_end().to_owned()
    }
}
