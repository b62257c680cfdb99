//! All features on one cluster, with TLS and keys, under writes and BullMQ. Nothing that was acknowledged is lost.
//!
//! `EMBERKEEP_TOGETHER_MEGABYTES` is the data of the cluster, and `EMBERKEEP_TOGETHER_SECONDS` the duration of the faults.
//! `EMBERKEEP_SEED` chooses the faults.

use std::{
    path::Path,
    time::{Duration, Instant},
};

use emberkeep::internal::tool::crash_test::random::Random;
use serde_json::Value;

use super::{
    deployment::{Deployment, PATIENCE, SLOTS, keep_default_election_timeout, members},
    format4::{self, Guest},
    jobs::Jobs,
    release,
};
use crate::support::{
    Cluster, Node, budget,
    endpoint::ALL,
    faults::{DamagedPaths, FAULTS},
    process::binary,
    security::ADMIN_KEY,
    size::{number, seed},
    wait::wait_for,
    writer::PAUSE,
};

const USER: [&str; 2] = ["worker", "s3cret"];
/// Limits the writes of the long phases, because all are read back.
const LONG_PAUSE: Duration = Duration::from_millis(800);

#[test]
#[ignore = "needs the last release and BullMQ: .ci/deep together"]
fn a_cluster_upgrades_heals_grows_and_restores_with_every_feature() {
    budget::reserve(9);
    let begun = Instant::now();
    let announce = |phase| println!("== {phase}, after {:.0?}", begun.elapsed());
    let mut cluster = Deployment::start(2, &release(), &[]);
    cluster.pause_between_writes(LONG_PAUSE);
    let megabytes = number("EMBERKEEP_TOGETHER_MEGABYTES").unwrap_or(160);
    // Nothing is protected from eviction yet.
    format4::limit_memory(&cluster.endpoints(), 2 * megabytes + 100);
    cluster.fill(megabytes);

    announce("the upgrade, users, the tier and zones");
    cluster.pause_between_writes(PAUSE);
    let jobs = Jobs::start(&cluster.nodes, "upgrade", ["default", ADMIN_KEY]);
    // The release has these features, so they must survive the upgrade.
    cluster.turn_on_features(&release());
    cluster.upgrade();
    cluster.check_features();
    cluster.pause_between_writes(LONG_PAUSE);
    format4::turn_on(&cluster.endpoints(), megabytes);
    let mut parked = jobs.parked();
    jobs.finish([].into());

    announce("the faults");
    let jobs = Jobs::start(&cluster.nodes, "faults", USER);
    let (guests, damaged) = cluster.suffer(&jobs);

    announce("a third set");
    cluster.pause_between_writes(PAUSE);
    cluster.add_set(&damaged);
    jobs.wait_for_progress();
    cluster.check_features();
    cluster.check_format4(&guests);
    cluster.verify();

    announce("the backup");
    parked.extend(jobs.parked());
    assert!(!parked.is_empty());
    cluster.tool(&format!("backup {} backup", cluster.nodes[0].url()));
    jobs.finish([].into());

    announce("the restore");
    cluster.restore();
    Jobs::start(&cluster.nodes, "restored", USER).finish(parked);
    cluster.check_features();
    cluster.check_format4(&guests);
    cluster.verify();
    announce("done");
}

fn feature_flags(node: usize) -> [String; 3] {
    [format!("--zone=zone{}", node % 3), "--max-resident=32MiB".into(), "--heal-interval=1ms".into()]
}

impl Deployment {
    fn upgrade(&mut self) {
        (0..6).for_each(|node| self.restart(node, binary()));
        self.operate("upgrade");
    }

    fn turn_on_features(&mut self, binary: &Path) {
        let rules = format!("ACL SETUSER {} on >{} ~bull:* +@all -@admin", USER[0], USER[1]);
        wait_for("a user", || {
            let reply = self.nodes[5].say(&rules);
            (reply == "+OK").then_some(()).ok_or(reply)
        });
        for node in 0..6 {
            self.nodes[node].flags.extend(feature_flags(node));
            self.restart(node, binary);
        }
        self.operate("zones --primary zone1");
        self.check_features();
    }

    /// Every node has cold values, a primary in the chosen zone, and the rules of the user.
    fn check_features(&self) {
        for node in 0..self.nodes.len() {
            let stats = self.nodes[node].json("/v1/stats");
            assert!(stats["tier"]["cold_bytes"].as_u64() > Some(0), "{stats}");
            self.wait_for_status(node, "the primary zone", |status| {
                status["zones"]["primary"] == "zone1"
                    && status["primary"] == format!("node{}", members(node / 3)[1])
            });
            let [allowed, denied] = ["bull:a", "other"]
                .map(|key| self.nodes[node].say(&format!("ACL DRYRUN {} GET {key}", USER[0])));
            assert!(allowed == "+OK" && denied.contains("no permissions"), "{allowed} {denied}");
        }
    }

    /// There is one guest for each round of faults.
    fn check_format4(&self, guests: &[Guest]) {
        let nodes = self.endpoints();
        format4::check_settings(&nodes);
        format4::expect_large(&nodes, guests.len() - 1);
        guests.iter().for_each(|guest| guest.expect_refusals(&nodes));
    }

    /// Each fault meets full sets, a large write and a revocation. Returns the revoked guests and the damaged paths.
    fn suffer(&mut self, jobs: &Jobs) -> (Vec<Guest>, DamagedPaths) {
        let mut damaged = DamagedPaths::default();
        let (mut random, mut guests, nodes) = (Random::new(seed()), Vec::new(), self.endpoints());
        let end = Instant::now() + Duration::from_secs(number("EMBERKEEP_TOGETHER_SECONDS").unwrap_or(0));
        for round in (0..).take_while(|round| *round < FAULTS.len() || Instant::now() < end) {
            let (fault, node) = (FAULTS[round % FAULTS.len()], random.within(0..6) as usize);
            println!("{round}: {fault:?} on node{node}");
            format4::evict(&nodes, round);
            let guest = Guest::invite(&nodes, round);
            std::thread::scope(|scope| {
                scope.spawn(|| format4::write_large(&nodes, round));
                scope.spawn(|| guest.revoke(&nodes));
                fault.inject(&mut self.nodes, node, &mut random);
            });
            damaged.note(fault, node);
            let begun = Instant::now();
            self.wait_until_whole(&damaged);
            println!("whole after {:.1?}", begun.elapsed());
            jobs.wait_for_progress();
            format4::expect_large(&nodes, round);
            guest.expect_refusals(&nodes);
            guests.push(guest);
        }
        (guests, damaged)
    }

    /// A write at `ALL` comes first, because a verdict may be ten seconds old. The lead returns to its zone only after a minute,
    /// so that may happen during the next fault.
    fn wait_until_whole(&mut self, damaged: &DamagedPaths) {
        for node in 0..self.nodes.len() {
            self.write(node, ALL, 1, 100);
            self.nodes[node].wait_json(PATIENCE, "/health", "a whole cluster", |health| {
                let verdict = &health["verdict"];
                let is_minor = |finding: &Value| {
                    finding["level"] == "ok"
                        || finding["level"] == "note"
                        || finding.to_string().contains("its zone setting")
                        || damaged.is_repair(finding)
                };
                verdict["survives_failures"] == 1
                    && verdict["findings"].as_array().unwrap().iter().all(is_minor)
            });
        }
    }

    fn add_set(&mut self, damaged: &DamagedPaths) {
        self.nodes.plan_set(3, &[]);
        self.start_with_features(members(2));
        self.wait_for_share(2, SLOTS / 3);
        self.wait_until_whole(damaged);
    }

    /// Replaces all nodes. The first member of each new set has the restored data.
    fn restore(&mut self) {
        self.nodes.iter_mut().for_each(Node::kill);
        self.nodes.iter().for_each(Node::lose_disk);
        self.tool("restore backup --to restored");
        self.nodes = Cluster::plan(&self.nodes.site, &[3; 3], &[]);
        for set in 0..3 {
            self.nodes[3 * set].data_dir = self.nodes.site.path(&format!("restored/set-{}", set + 1));
            self.start_with_features(members(set));
        }
        self.wait_until_whole(&DamagedPaths::default());
    }

    fn start_with_features(&mut self, set: [usize; 3]) {
        for node in set {
            keep_default_election_timeout(&mut self.nodes[node]);
            self.nodes[node].flags.extend(feature_flags(node));
            self.nodes[node].spawn();
        }
    }

    #[track_caller]
    fn operate(&self, subcommand: &str) {
        self.tool(&format!("cluster {subcommand} --url {}", self.nodes[0].url()));
    }

    #[track_caller]
    fn tool(&self, line: &str) {
        self.nodes.site.run(line).is(0, &[]);
    }
}
