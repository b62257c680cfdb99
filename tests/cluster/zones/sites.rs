//! Sets in several sites with TLS and keys, which are operated by the commands of `docs/zones.md`. All sites but the first are behind
//! a slow link. The test reaches every node, also during a cut.

use std::{env, fs, path::PathBuf, process::Command, thread};

use serde_json::Value;

use crate::{
    releases::{
        node::{ADMIN_KEY, CERTIFICATE},
        rolling::{
            https::{Https, PRIVATE_KEY},
            load::Load,
        },
    },
    support::{
        lan::{Delay, Host, Lan, behind_link, cut},
        process::{Process, binary},
        wait::wait_for,
    },
};

pub const TWO_SITES: &[&str] = &["east", "east", "east", "west", "west", "west"];

/// An acknowledged write of a new key.
#[derive(Clone, Debug)]
pub struct Ack {
    pub key: String,
    pub version: u64,
    /// The set that took it; empty outside a cluster.
    pub set: String,
}

pub struct Sites {
    pub nodes: Vec<Option<Process>>,
    links: Vec<Delay>,
    pub hosts: Vec<Host>,
    /// The zones of the members of each set.
    zones: &'static [&'static str],
    pub admin: Https,
}

/// The command of the runbook that has this text.
pub fn printed(text: &str) -> &'static str {
    let blocks = include_str!("../../../docs/zones.md").split("```sh").skip(1);
    blocks
        .map(|rest| rest.split("```").next().unwrap().trim())
        .find(|command| command.contains(text))
        .unwrap()
}

impl Sites {
    /// Starts the first set. `link`: options of `wirefilter`.
    pub fn start(sets: usize, zones: &'static [&'static str], link: &[&str]) -> Sites {
        let mut lan = Lan::new();
        let hosts: Vec<Host> = (0..sets * zones.len()).map(|_| lan.host()).collect();
        let admin = Https::with_new_certificate(
            hosts[0].dir(),
            hosts.iter().map(|host| host.address().ip().to_string()).collect(),
        );
        for (host, file) in hosts[1..].iter().flat_map(|host| [(host, CERTIFICATE), (host, PRIVATE_KEY)]) {
            fs::copy(hosts[0].dir().join(file), host.dir().join(file)).unwrap();
        }
        let mut sites =
            Sites { nodes: hosts.iter().map(|_| None).collect(), links: vec![], hosts, zones, admin };
        sites.link(link);
        (0..zones.len()).for_each(|node| sites.begin(node));
        sites.until(0, "all members", |status| {
            status["nodes"].as_array().is_some_and(|nodes| {
                nodes.iter().all(|node| node["zone"].is_string() && node["lag"].is_object())
            })
        });
        sites
    }

    pub fn link(&mut self, options: &[&str]) {
        self.links.clear();
        for zone in self.zones.chunk_by(PartialEq::eq).skip(1) {
            let hosts: Vec<&Host> = self.in_zone(zone[0]).into_iter().map(|node| &self.hosts[node]).collect();
            self.links.push(behind_link(&hosts, options));
        }
    }

    pub fn in_zone(&self, zone: &str) -> Vec<usize> {
        (0..self.hosts.len()).filter(|node| self.zones[node % self.zones.len()] == zone).collect()
    }

    pub fn cut_off(&self, zone: &str) {
        let inside = self.in_zone(zone);
        for outside in (0..self.hosts.len()).filter(|node| !inside.contains(node)) {
            inside.iter().for_each(|inside| cut(&self.hosts[*inside], &self.hosts[outside]));
        }
    }

    pub fn heal(&self) {
        self.hosts.iter().for_each(Host::hears_all);
    }

    pub fn begin(&mut self, node: usize) {
        let join = if node < self.zones.len() { "" } else { " --join $EAST" };
        self.nodes[node] =
            Some(Process::start(&mut self.shell(node, &format!("exec {}{join}", printed("--peers")))));
    }

    /// Runs a command on the host of a node. Returns its output, or its error.
    pub fn run(&self, node: usize, command: &str) -> Result<String, String> {
        let output = self.shell(node, command).output().unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        println!("node{node}$ {command}\n{text}");
        if output.status.success() { Ok(text) } else { Err(text) }
    }

    fn shell(&self, node: usize, command: &str) -> Command {
        let (host, first) = (&self.hosts[node], node - node % self.zones.len());
        let url = |node: usize| format!("https://{}", self.hosts[node].address());
        let peers: Vec<String> = (first..first + self.zones.len()).map(url).collect();
        let program = env::var_os("EMBERKEEP_SCALE_BINARY").map_or(binary().to_owned(), PathBuf::from);
        let [ip, arguments @ ..] = host.launcher();
        let mut shell = Command::new(ip);
        shell.args(arguments).args(["sh", "-c", command]).current_dir(host.dir());
        shell.env("PATH", format!("{}:{}", program.parent().unwrap().display(), env::var("PATH").unwrap()));
        shell.envs([
            ("EMBERKEEP_ADMIN_KEY", ADMIN_KEY),
            ("EMBERKEEP_KEY", ADMIN_KEY),
            ("EMBERKEEP_PEER_KEY", &"p".repeat(32)),
        ]);
        shell.envs([
            ("SSL_CERT_FILE", CERTIFICATE),
            ("ZONE", self.zones[node - first]),
            ("NODE", &format!("node{node}")),
        ]);
        shell.envs([("HOST", host.address().ip().to_string()), ("PEERS", peers.join(",")), ("EAST", url(0))]);
        shell.env("WEST", url(first + self.in_zone("west")[0]));
        shell
    }

    pub fn json(&mut self, node: usize, target: &str, level: &str) -> Result<Value, String> {
        Ok(serde_json::from_slice(
            &self.admin.request(self.hosts[node].address(), "GET", target, level, b"")?.body,
        )
        .unwrap())
    }

    /// Waits for a status.
    #[track_caller]
    pub fn until(&mut self, node: usize, what: &str, holds: impl Fn(&Value) -> bool) -> Value {
        wait_for(what, || {
            let status = self.json(node, "/cluster/status", "ONE")?;
            if holds(&status) { Ok(status) } else { Err(status.to_string()) }
        })
    }

    #[track_caller]
    pub fn until_well(&mut self, node: usize) -> Value {
        self.until(node, "good health", |status| status["verdict"]["level"] == "ok")
    }

    /// Starts a writer for each of these nodes.
    pub fn load(&self, prefix: &'static str, nodes: &[usize]) -> Load<Ack> {
        let mut load = Load::new();
        for node in nodes {
            let (mut client, at) = (self.admin.with_key(ADMIN_KEY), self.hosts[*node].address());
            load.spawn(move |writer, number| {
                let key = format!("{prefix}-{writer}-{number}");
                let reply = client
                    .request(at, "PUT", &format!("/v1/keys/{key}"), "QUORUM", key.repeat(30).as_bytes())
                    .ok()?;
                let set = reply
                    .header("emberkeep-seq")
                    .unwrap()
                    .split_once('.')
                    .map_or("", |(_, set)| set)
                    .to_owned();
                Some(Ack { key, version: reply.version().unwrap(), set })
            });
        }
        load.wait_for_progress();
        load
    }

    /// The writes that the primaries lack. No key may have another version.
    pub fn lost<'a>(&mut self, node: usize, acks: &'a [Ack]) -> Vec<&'a Ack> {
        let found = self.admin.versions(self.hosts[node].address());
        acks.iter()
            .filter(|ack| found.get(&ack.key).inspect(|version| assert_eq!(**version, ack.version)).is_none())
            .collect()
    }

    #[track_caller]
    pub fn expect_all(&mut self, node: usize, acks: &[Ack]) {
        let lost = self.lost(node, acks);
        assert!(lost.is_empty(), "{lost:?}");
    }
}

impl Drop for Sites {
    fn drop(&mut self) {
        for (node, process) in self.nodes.iter().enumerate().filter(|_| thread::panicking()) {
            eprintln!("--- node{node}\n{}", process.as_ref().map(Process::output).unwrap_or_default());
        }
    }
}
