//! Sets of three nodes under load, and what an operator does to them. Each step ends when all nodes replicate again.

use std::{collections::BTreeSet, ffi::OsString, fs, path::Path, time::Duration};

use serde_json::Value;

use super::elements::{self, Added};
use crate::support::{
    Book, Cluster, Endpoint, Load, Node, ReplyExt, Security, Site, Writer,
    book::Ack,
    endpoint::{ALL, Header, ONE, QUORUM, key_target},
    lanes::in_parts,
    wait::{wait_for, wait_up_to},
    wire::Client,
    writer::PAUSE,
};

pub const SLOTS: u64 = 16_384;
/// The timeout of a step that may copy all data.
pub const PATIENCE: Duration = Duration::from_secs(300);
/// With `BULK_LEN`, well above the 40 MiB of entries that a leader keeps for a follower until it notices that one's death.
const BULK_WRITES_PER_SET: usize = 200;
const BULK_LEN: usize = 256 << 10;
/// The default of `--election-timeout`.
const ELECTION_TIMEOUT: Duration = Duration::from_millis(1500);

/// The loads are dropped before the nodes.
pub struct Deployment {
    /// The writer of strings, whose book also has the writes of the steps.
    strings: Writer,
    collections: Load<Added>,
    /// The acknowledged elements of a load that has ended.
    added: Vec<Added>,
    /// The number of writes that the steps have sent.
    attempts: usize,
    pub nodes: Cluster,
}

/// The nodes of a set, which is counted from 0.
pub fn members(set: usize) -> [usize; 3] {
    [0, 1, 2].map(|member| 3 * set + member)
}

/// Overrides the longer timeout of the fixture.
pub fn keep_default_election_timeout(node: &mut Node) {
    node.variables.push(("EMBERKEEP_ELECTION_TIMEOUT".into(), format!("{}ms", ELECTION_TIMEOUT.as_millis())));
}

impl Deployment {
    /// Starts one or two sets of a release. Tools and later nodes are of this version.
    pub fn start(sets: usize, release: &Path, flags: &[&str]) -> Deployment {
        let mut site = Site::with(Security::TlsAndKeys);
        // The log grows quickly, and snapshots prune it.
        site.flags.extend(["--compress=none", "--segment-size=4MiB", "--replica-log=0"].map(String::from));
        let mut nodes = Cluster::plan(&site, &vec![3; sets], flags);
        for node in nodes.iter_mut() {
            node.site.binary = release.into();
            keep_default_election_timeout(node);
        }
        let nodes = nodes.start();
        let created = nodes[0].insist("POST", "/v1/api-keys", br#"{"name":"load","role":"write"}"#).json();
        let key = created["key"].as_str().unwrap();
        let clients = nodes.iter().map(|node| {
            let mut client = node.client().with_key(Some(key));
            wait_for("the API key", || client.ok("PUT", "/v1/keys/probe", &[], b""));
            client
        });
        let (strings, mut collections) = (Writer::start("load", clients, &[QUORUM], 80), Load::new(PAUSE));
        nodes.iter().for_each(|node| collections.spawn(elements::adder(node.at, key.to_owned())));
        let mut new = Deployment { strings, collections, added: vec![], attempts: 0, nodes };
        new.settle();
        new
    }

    pub fn fill(&mut self, megabytes: u64) {
        self.write(0, QUORUM, (megabytes << 20) as usize / BULK_LEN, BULK_LEN);
    }

    pub fn pause_between_writes(&self, pause: Duration) {
        self.strings.load.set_pause(pause);
        self.collections.set_pause(pause);
    }

    /// Stops a node cleanly, and starts it with this binary.
    pub fn restart(&mut self, node: usize, binary: &Path) {
        println!("node{node} restarts as {}", binary.display());
        self.nodes[node].stop();
        self.wait_for_load();
        self.rejoin(node, binary);
    }

    /// Stops a node, sees that the binary `old` refuses its directory, and starts it with `new`.
    pub fn expect_refusal(&mut self, node: usize, old: &Path, new: &Path) {
        self.nodes[node].stop();
        self.nodes[node].site.binary = old.into();
        let output = self.nodes[node].refused().ok().unwrap_err();
        println!("the release says: {output}");
        assert!(output.contains("newer version"), "{output}");
        self.rejoin(node, new);
    }

    pub fn transfer_to(&mut self, node: usize) {
        self.make_leader(node);
        self.settle();
    }

    /// Requires a true handover, not an election after a failed one.
    pub fn hand_over(&mut self, from: usize, to: usize) {
        self.transfer_to(from);
        let mut new = self.nodes[to].client();
        let before = self.nodes[from].insist("GET", "/cluster/status", b"").json();
        self.nodes[from].insist("POST", &format!("/cluster/primary?name=node{to}"), b"");
        let after = wait_up_to(PATIENCE, "the next term", || {
            let status = new.json("/cluster/status");
            let has_begun = status["term"] != before["term"] && status["primary"].is_string();
            if has_begun { Ok(status) } else { Err(status) }
        });
        println!("node{from} hands over to node{to}");
        let is_direct = before["primary"] == format!("node{from}")
            && after["primary"] == format!("node{to}")
            && after["term"] == before["term"].as_u64().unwrap() + 1;
        assert!(is_direct, "from {before} to {after}");
        self.settle();
    }

    /// Kills this node as the leader, and starts it again when another one has taken over.
    pub fn kill_leader(&mut self, node: usize, binary: &Path) {
        self.make_leader(node);
        println!("node{node} is killed");
        self.nodes[node].kill();
        self.wait_for_status(members(node / 3)[(node + 1) % 3], "an election", |status| {
            status["primary"].as_str().is_some_and(|name| name != self.nodes[node].name)
        });
        self.wait_for_load();
        self.rejoin(node, binary);
    }

    /// Loses the followers of the second set, and recovers its leader. Returns the health of that node after its startup.
    pub fn recover_second_set(&mut self) -> String {
        self.make_leader(3);
        // The leader goes last, so it has every acknowledged write.
        members(1).into_iter().rev().for_each(|node| self.nodes[node].kill());
        self.nodes[4..6].iter().for_each(Node::lose_disk);
        self.nodes[3].run_offline("cluster recover --accept-data-loss").is(0, &[]);
        self.nodes[3].serve();
        self.nodes[3].health()
    }

    /// Repeats the forced command, and founds the second set again.
    pub fn attach_second_set(&mut self) {
        self.nodes[3].kill();
        self.nodes[3].run_offline("cluster attach").is(0, &[]);
        self.nodes[3..6].iter_mut().for_each(Node::spawn);
        self.nodes.iter_mut().for_each(|node| node.wait_serving());
        self.settle();
    }

    /// Keeps a node down until neither the leader's ledger nor its log reaches back far enough.
    pub fn catch_up_by_snapshot(&mut self, node: usize, binary: &Path, leader: usize) {
        println!("node{node} falls behind node{leader}");
        self.nodes[node].kill();
        self.write(leader, QUORUM, BULK_WRITES_PER_SET * self.nodes.len() / 3, BULK_LEN);
        // The log is kept from the older of two snapshots on.
        for _ in 0..2 {
            self.wait_for_load();
            self.nodes[leader].insist("POST", "/v1/snapshots?wait=true", b"");
        }
        self.make_leader(leader);
        let before = self.snapshots(node);
        self.rejoin(node, binary);
        let output = self.nodes[node].output();
        assert!(
            output.contains(&format!("copies the data of {}", self.nodes[leader].url())),
            "it used the ledger"
        );
        assert!(!(&self.snapshots(node) - &before).is_disjoint(&self.snapshots(leader)), "it used the log");
    }

    /// The names of a node's snapshots. A copied snapshot keeps its name.
    fn snapshots(&self, node: usize) -> BTreeSet<OsString> {
        let dir = self.nodes[node].data_dir.join("snap");
        fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().file_name()).collect()
    }

    pub fn weigh_second_set(&mut self, weight: u64) {
        println!("the second set gets weight {weight}");
        self.nodes[0].insist("POST", &format!("/cluster/sets/2?weight={weight}"), b"");
        self.wait_for_share(1, SLOTS * weight / (weight + 1));
        self.settle();
    }

    /// Ends the load, and reads every acknowledged write from all members of its set, and through the other nodes in turn.
    pub fn verify(&mut self) {
        self.strings.load.finish();
        self.added.extend(self.collections.finish());
        self.settle();
        let book = self.strings.book();
        println!("verifying {} strings and {} elements", book.acknowledged.len(), self.added.len());
        let (book, nodes) = (&*book, self.endpoints());
        in_parts(&self.added, |added| {
            let mut redis = readers(&nodes);
            added.iter().for_each(|added| added.wait_on_one_set(&mut redis));
        });
        in_parts(&book.acknowledged, |acks| verify_strings(book, acks, &nodes));
        // Also checks the refused writes, which must be absent.
        book.wait_on(self.nodes[0].at);
    }

    /// Waits until all nodes have a policy that evicts, or all have one that does not.
    pub fn expect_eviction(&self, evicts: bool) {
        for node in self.nodes.iter() {
            wait_for("the eviction policy", || {
                let policy = node.info("maxmemory_policy");
                ((policy != "noeviction") == evicts).then_some(()).ok_or(policy)
            });
        }
    }

    pub fn endpoints(&self) -> Vec<Endpoint> {
        self.nodes.iter().map(|node| node.at).collect()
    }

    fn wait_for_load(&self) {
        self.strings.load.wait_for_progress();
        self.collections.wait_for_progress();
    }

    /// Makes this node the leader, unless it leads already. A loaded machine can cause an election at any time.
    fn make_leader(&self, node: usize) {
        println!("node{node} leads");
        self.nodes[node].insist("POST", &format!("/cluster/primary?name=node{node}"), b"");
        self.wait_for_status(node, "the new leader", |status| status["primary"] == format!("node{node}"));
    }

    fn rejoin(&mut self, node: usize, binary: &Path) {
        self.nodes[node].site.binary = binary.into();
        self.nodes[node].serve();
        self.settle();
    }

    fn settle(&mut self) {
        for node in 0..self.nodes.len() {
            self.wait_for_status(node, "all members", |status| {
                let is_up = |member: &&Value| member["state"] == "ready" || member["state"] == "following";
                status["nodes"].as_array().into_iter().flatten().filter(is_up).count() == 3
            });
            self.write(node, ALL, 1, 100);
        }
        self.wait_for_load();
    }

    /// Waits until a set has about this many slots, and no slot moves.
    pub fn wait_for_share(&self, set: usize, share: u64) {
        for node in 0..self.nodes.len() {
            self.wait_for_status(node, "the slots", |status| {
                let cluster = &status["cluster"];
                cluster["sets"][set]["slots"].as_u64().is_some_and(|slots| slots.abs_diff(share) < share / 10)
                    && cluster["moves"].as_array().is_some_and(Vec::is_empty)
            });
        }
    }

    #[track_caller]
    pub fn wait_for_status(&self, node: usize, what: &str, is_reached: impl Fn(&Value) -> bool) {
        self.nodes[node].wait_json(PATIENCE, "/cluster/status", what, is_reached);
    }

    /// Writes `count` values. Retries with a new key each time: a failed attempt may still take effect.
    pub fn write(&mut self, node: usize, level: Header, count: usize, len: usize) {
        let mut client = self.nodes[node].client();
        for _ in 0..count {
            wait_up_to(PATIENCE, "a write", || {
                self.attempts += 1;
                let (key, value) = (format!("step-{}", self.attempts), vec![self.attempts as u8; len]);
                let reply = client.ok("PUT", &key_target(&key), &[level], &value);
                reply.map(|reply| self.strings.book().record(&key, Some(&value), &Ok(reply)))
            });
        }
    }
}

/// One Redis connection to each node, on which a follower serves reads itself.
fn readers(nodes: &[Endpoint]) -> Vec<Client> {
    let mut redis = Vec::from_iter(nodes.iter().map(|node| node.connect()));
    redis.iter_mut().for_each(|connection| drop(connection.say("READONLY")));
    redis
}

fn verify_strings(book: &Book, acks: &[Ack], nodes: &[Endpoint]) {
    let (mut redis, mut http) = (readers(nodes), Vec::from_iter(nodes.iter().map(|node| node.client())));
    for (number, ack) in acks.iter().enumerate() {
        let set = wait_for(&ack.key, || {
            let mut replies = redis.iter_mut().step_by(3).map(|first| first.run(&["EXISTS", &ack.key]));
            replies.position(|reply| !reply.is_error()).ok_or("all sets redirect")
        });
        for node in members(set).into_iter().chain([number % http.len()]) {
            let what = format!("{} on node{node}", ack.key);
            let read = wait_for(&what, || http[node].ok("GET", &key_target(&ack.key), &[ONE], b""));
            assert!(ack.version.is_some(), "{what}");
            book.judge(&ack.key, &read).expect(&what);
        }
    }
}
