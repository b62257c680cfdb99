//! All features on one cluster, with TLS and keys, under writes and BullMQ. Nothing that was acknowledged is lost.
//!
//! `EMBERKEEP_TOGETHER_MEGABYTES` is the data of the cluster, and `EMBERKEEP_TOGETHER_SECONDS` the duration of the faults.

use std::{
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use emberkeep::tool::crash_test::random::Random;
use serde_json::Value;

use super::{
    deployment::{Deployment, PATIENCE, SLOTS, members},
    jobs::Jobs,
    load::PAUSE,
    release,
};
use crate::{
    releases::node::{ADMIN_KEY, Node, command},
    support::{
        faults::{FAULTS, Target, number},
        process::binary,
        wait::{wait_for, wait_up_to},
    },
};

const USER: [&str; 2] = ["worker", "s3cret"];
/// Limits the writes of the long phases, because all are read back.
const LONG_PAUSE: Duration = Duration::from_millis(800);

#[test]
#[ignore = "needs the last release and BullMQ: .ci/deep together"]
fn a_cluster_upgrades_heals_grows_and_restores_with_every_feature() {
    let begun = Instant::now();
    let announce = |phase| println!("== {phase}, after {:.0?}", begun.elapsed());
    let mut cluster = Deployment::start(2, &release());
    cluster.pause_between_writes(LONG_PAUSE);
    cluster.fill(number("EMBERKEEP_TOGETHER_MEGABYTES").unwrap_or(160));

    announce("the upgrade");
    cluster.pause_between_writes(PAUSE);
    let jobs = Jobs::start(&cluster, "upgrade", ["default", ADMIN_KEY]);
    (0..6).for_each(|node| cluster.restart(node, binary()));
    cluster.operate("upgrade --to 3");

    announce("users, the tier and zones");
    cluster.turn_on_features();
    cluster.pause_between_writes(LONG_PAUSE);
    let mut parked = jobs.parked();
    jobs.finish([].into());

    announce("the faults");
    let jobs = Jobs::start(&cluster, "faults", USER);
    cluster.suffer(&jobs);

    announce("a third set");
    cluster.pause_between_writes(PAUSE);
    cluster.add_set();
    jobs.wait_for_progress();
    cluster.check_features();
    cluster.verify();

    announce("the backup");
    parked.extend(jobs.parked());
    assert!(!parked.is_empty());
    cluster.tool(&format!("backup {} backup", cluster.url(0)));
    jobs.finish([].into());

    announce("the restore");
    cluster.restore();
    Jobs::start(&cluster, "restored", USER).finish(parked);
    cluster.check_features();
    cluster.verify();
    announce("done");
}

fn feature_flags(node: usize) -> [String; 3] {
    [format!("--zone=zone{}", node % 3), "--max-resident=32MiB".into(), "--heal-interval=1ms".into()]
}

impl Deployment {
    fn turn_on_features(&mut self) {
        let rules = format!("ACL SETUSER {} on >{} ~bull:* +@all -@admin", USER[0], USER[1]);
        wait_for("a user", || {
            let reply = self.redis(5, &rules);
            (reply == "+OK").then_some(()).ok_or(reply)
        });
        for node in 0..6 {
            self.nodes[node].flags.extend(feature_flags(node));
            self.restart(node, binary());
        }
        self.operate("zones --primary zone1");
        self.check_features();
    }

    /// Every node has cold values, a primary in the chosen zone, and the rules of the user.
    fn check_features(&mut self) {
        for node in 0..self.nodes.len() {
            self.admin.disconnect(self.nodes[node].redis.address);
            let stats = self.ask(node, "GET", "/v1/stats", b"").unwrap();
            assert!(stats["tier"]["cold_bytes"].as_u64() > Some(0), "{stats}");
            self.wait_for_status(node, "the primary zone", |status| {
                status["zones"]["primary"] == "zone1"
                    && status["primary"] == format!("node{}", members(node / 3)[1])
            });
            let [allowed, denied] =
                ["bull:a", "other"].map(|key| self.redis(node, &format!("ACL DRYRUN {} GET {key}", USER[0])));
            assert!(allowed == "+OK" && denied.contains("no permissions"), "{allowed} {denied}");
        }
    }

    fn suffer(&mut self, jobs: &Jobs) {
        let mut random = Random::new(number("EMBERKEEP_NEMESIS_SEED").unwrap_or(1));
        let end = Instant::now() + Duration::from_secs(number("EMBERKEEP_TOGETHER_SECONDS").unwrap_or(0));
        for round in (0..).take_while(|round| *round < FAULTS.len() || Instant::now() < end) {
            let (fault, node) = (FAULTS[round % FAULTS.len()], random.within(0..6) as usize);
            println!("{round}: {fault:?} on node{node}");
            fault.inject(self, node, &mut random);
            let begun = Instant::now();
            self.wait_until_whole();
            println!("whole after {:.1?}", begun.elapsed());
            jobs.wait_for_progress();
        }
    }

    /// A write at `ALL` comes first, because a verdict may be ten seconds old. The lead returns to its zone only after a minute,
    /// so that may happen during the next fault.
    fn wait_until_whole(&mut self) {
        for node in 0..self.nodes.len() {
            self.write(node, "ALL", 100);
            wait_up_to(PATIENCE, "a whole cluster", || {
                let verdict = &self.ask(node, "GET", "/health", b"")?["verdict"];
                let is_minor = |finding: &Value| {
                    finding["level"] == "ok"
                        || finding["level"] == "note"
                        || finding.to_string().contains("its zone setting")
                };
                let is_whole = verdict["survives_failures"] == 1
                    && verdict["findings"].as_array().unwrap().iter().all(is_minor);
                is_whole.then_some(()).ok_or(format!("node{node} reports {verdict}"))
            });
        }
    }

    fn add_set(&mut self) {
        let new = members(2).map(|node| Node::new(self.dir(), format!("node{node}"), [0, 0], vec![]));
        self.nodes.extend(new);
        self.start_with_features(members(2));
        self.wait_for_share(2, SLOTS / 3);
        self.wait_until_whole();
    }

    /// Replaces all nodes. The first member of each new set has the restored data.
    fn restore(&mut self) {
        self.nodes.iter_mut().for_each(Node::kill);
        self.nodes.iter().for_each(|node| std::fs::remove_dir_all(self.dir().join(&node.name)).unwrap());
        self.tool("restore backup --to restored");
        let name = |node| {
            if node % 3 == 0 { format!("restored/set-{}", node / 3 + 1) } else { format!("empty{node}") }
        };
        self.nodes = (0..9).map(|node| Node::new(self.dir(), name(node), [0, 0], vec![])).collect();
        (0..3).for_each(|set| self.start_with_features(members(set)));
        self.wait_until_whole();
    }

    fn start_with_features(&mut self, set: [usize; 3]) {
        for node in set {
            self.nodes[node].flags = self.flags(node);
            self.nodes[node].flags.extend(feature_flags(node));
            self.nodes[node].start(binary());
        }
    }

    #[track_caller]
    fn operate(&self, subcommand: &str) {
        self.tool(&format!("cluster {subcommand} --url {}", self.url(0)));
    }

    #[track_caller]
    fn tool(&self, line: &str) {
        let done = command(binary(), self.dir())
            .env("EMBERKEEP_KEY", ADMIN_KEY)
            .args(line.split(' '))
            .output()
            .unwrap();
        assert!(done.status.success(), "{line}: {done:?}");
    }
}

impl Target for Deployment {
    fn data_dir(&self, node: usize) -> PathBuf {
        self.dir().join(&self.nodes[node].name)
    }

    fn snapshot(&mut self, node: usize) {
        wait_up_to(PATIENCE, "a snapshot", || self.ask(node, "POST", "/v1/snapshots?wait=true", b""));
    }

    fn back_up(&mut self, node: usize, to: &Path) {
        self.tool(&format!("backup {} {} --one-set", self.url(node), to.display()));
    }

    fn signal(&mut self, node: usize, name: &str) {
        self.nodes[node].process().signal(name);
    }

    fn crash(&mut self, node: usize) {
        self.nodes[node].kill();
    }

    fn revive(&mut self, node: usize) {
        self.nodes[node].start(binary());
    }

    fn wait_for_primary(&mut self, dead: usize) {
        self.wait_for_successor(dead);
    }
}
