//! Sets in several sites with TLS and keys, which are operated by the commands of `docs/zones.md`. All sites but the first are behind
//! a slow link. The test reaches every node, also during a cut.

use std::{env, fs, path::PathBuf, process::Command};

use serde_json::Value;

use crate::support::{
    Cluster, Run, Security, Site, Writer,
    book::Ack,
    endpoint::QUORUM,
    lan::{Delay, behind_link, cut},
    security::{ADMIN_KEY, PEM},
};

pub const TWO_SITES: &[&str] = &["east", "east", "east", "west", "west", "west"];

pub struct Sites {
    /// The `data_dir` of a node is the working directory of its commands.
    pub nodes: Cluster,
    links: Vec<Delay>,
    /// The zones of the members of each set.
    zones: &'static [&'static str],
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
        let mut site = Site::with(Security::TlsAndKeys).on_lan();
        site.binary = env::var_os("EMBERKEEP_SCALE_BINARY").map_or(site.binary, PathBuf::from);
        let nodes = Cluster::plan(&site, &vec![zones.len(); sets], &[]);
        for node in nodes.iter() {
            fs::create_dir(&node.data_dir).unwrap();
            for (file, name) in PEM.iter().zip(["cert.pem", "key.pem"]) {
                fs::copy(file, node.data_dir.join(name)).unwrap();
            }
        }
        let mut sites = Sites { nodes, links: vec![], zones };
        sites.link(link);
        (0..zones.len()).for_each(|node| sites.begin(node));
        sites.nodes[0].wait_status("all members", |status| {
            status["nodes"].as_array().is_some_and(|nodes| {
                nodes.iter().all(|node| node["zone"].is_string() && node["lag"].is_object())
            })
        });
        sites
    }

    pub fn link(&mut self, options: &[&str]) {
        self.links.clear();
        for zone in self.zones.chunk_by(PartialEq::eq).skip(1) {
            let hosts: Vec<_> =
                self.in_zone(zone[0]).into_iter().map(|node| self.nodes[node].host()).collect();
            self.links.push(behind_link(&hosts, options));
        }
    }

    pub fn in_zone(&self, zone: &str) -> Vec<usize> {
        (0..self.nodes.len()).filter(|node| self.zones[node % self.zones.len()] == zone).collect()
    }

    pub fn cut_off(&self, zone: &str) {
        let inside = self.in_zone(zone);
        for outside in (0..self.nodes.len()).filter(|node| !inside.contains(node)) {
            inside.iter().for_each(|inside| cut(self.nodes[*inside].host(), self.nodes[outside].host()));
        }
    }

    pub fn heal(&self) {
        self.nodes.iter().for_each(|node| node.host().hears_all());
    }

    pub fn begin(&mut self, node: usize) {
        let join = if node < self.zones.len() { "" } else { " --join $EAST" };
        let mut command = self.shell(node, &format!("exec {}{join}", printed("--peers")));
        self.nodes[node].spawn_by(&mut command);
    }

    /// Runs a command on the host of a node. Returns its output, or its error.
    pub fn run(&self, node: usize, command: &str) -> Result<String, String> {
        let run = Run::of(&mut self.shell(node, command));
        println!("node{node}$ {command}\n{}", run.text());
        run.ok()
    }

    /// Sets only the variables that the runbook assumes.
    fn shell(&self, node: usize, command: &str) -> Command {
        let (own, first) = (&self.nodes[node], node - node % self.zones.len());
        let [ip, arguments @ ..] = own.host().launcher();
        let mut shell = Command::new(ip);
        shell.args(arguments).args(["sh", "-c", command]).current_dir(&own.data_dir);
        shell.envs(Security::Keys.node_variables()).envs([
            ("EMBERKEEP_KEY", ADMIN_KEY),
            ("SSL_CERT_FILE", "cert.pem"),
            (
                "PATH",
                &format!("{}:{}", own.site.binary.parent().unwrap().display(), env::var("PATH").unwrap()),
            ),
            ("ZONE", self.zones[node - first]),
            ("NODE", &own.name),
            ("HOST", &own.http.ip().to_string()),
            ("PEERS", &own.peers.join(",")),
            ("EAST", &self.nodes[0].url()),
            ("WEST", &self.nodes[first + self.in_zone("west")[0]].url()),
        ]);
        shell
    }

    #[track_caller]
    pub fn until_well(&self, node: usize) -> Value {
        self.nodes[node].wait_status("good health", |status| status["verdict"]["level"] == "ok")
    }

    /// Starts writing through each of these nodes.
    pub fn write(&self, prefix: &str, nodes: &[usize]) -> Writer {
        let writer =
            Writer::start(prefix, nodes.iter().map(|node| self.nodes[*node].client()), &[QUORUM], 400);
        writer.load.wait_for_progress();
        writer
    }

    /// The writes that the primaries lack. No key may have another version.
    pub fn lost<'a>(&self, node: usize, acks: &'a [Ack]) -> Vec<&'a Ack> {
        let found = self.nodes[node].versions();
        acks.iter()
            .filter(|ack| {
                found.get(&ack.key).inspect(|version| assert_eq!(Some(**version), ack.version)).is_none()
            })
            .collect()
    }

    #[track_caller]
    pub fn expect_all(&self, node: usize, acks: &[Ack]) {
        let lost = self.lost(node, acks);
        assert!(lost.is_empty(), "{lost:?}");
    }
}
