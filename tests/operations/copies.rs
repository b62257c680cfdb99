//! Copies, backups and restores.

mod backups;

use std::fs;

use emberkeep_storage::{Components, Engine, Settings};

use crate::support::{
    Book, Cluster, Node, Site, Writer,
    book::noise,
    gate::Gate,
    wait::{eventually, wait_for},
};

/// A snapshot prunes nearly all of the log, and takes about a second.
const SHORT_LOG: &[&str] =
    &["--replica-log=0", "--segment-size=1MiB", "--checkpoint-rate=1MiB", "--compress=none"];

fn fill(node: &Node, prefix: &str) -> Book {
    Book::filled(node.at, (0..40).map(|n| (format!("{prefix}{n}"), noise(n, 10_000))))
}

/// Adds this many MiB to the log, and little to the data.
fn overwrite(node: &Node, mebibytes: usize) {
    let value = vec![1; 256 << 10];
    (0..4 * mebibytes).for_each(|_| drop(node.insist("PUT", "/v1/keys/ballast", &value)));
}

fn snapshot(node: &Node) {
    node.insist("POST", "/v1/snapshots?wait=true", b"");
}

fn names_in(node: &Node, dir: &str) -> Vec<String> {
    let entries = fs::read_dir(node.data_dir.join(dir)).unwrap();
    let mut names = Vec::from_iter(entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()));
    names.sort();
    names
}

/// The bytes that a running operation of this kind has done.
fn operation(node: &Node, kind: &str) -> Option<u64> {
    let metrics = String::from_utf8(node.insist("GET", "/metrics", b"").body).unwrap();
    let line =
        metrics.lines().find(|line| line.contains(&format!("operation_done_bytes{{kind=\"{kind}\"")))?;
    Some(line.rsplit(' ').next().unwrap().parse().unwrap())
}

#[track_caller]
fn wait_for_finding(node: &Node, text: &str) {
    wait_for(text, || {
        let verdict = node.json("/health")["verdict"].to_string();
        verdict.contains(text).then_some(()).ok_or(verdict)
    });
}

/// Takes a snapshot under writes, and withholds the log that it needs. Returns those writes.
fn withhold_log_of_snapshot(source: &Node, gate: &Gate) -> Book {
    let writer = Writer::start("new", [source.client()], &[], 100);
    writer.load.wait_for_progress();
    snapshot(source);
    let begin: u64 = names_in(source, "snap")[0].parse().unwrap();
    gate.close_for(&format!("GET /v1/log?after={begin},"));
    writer.finish()
}

/// A replica that has the snapshot of its primary and waits for the log, with its old and its missing writes.
fn amid_a_copy(gate: &Gate) -> (Node, Node, [Book; 2]) {
    let primary = Node::start(SHORT_LOG);
    let mut replica = primary.site.start("replica", &["--replica-of", &gate.before(&primary)]);
    let old = fill(&primary, "old");
    old.wait_on(replica.at);
    replica.kill();
    overwrite(&primary, 3);
    // The lease of the replica's first copy may outlive it.
    let oldest = names_in(&primary, "wal").into_iter().find(|name| name.contains(".wal")).unwrap();
    let new = withhold_log_of_snapshot(&primary, gate);
    eventually(|| !names_in(&primary, "wal").contains(&oldest));
    replica.serve();
    gate.wait_until_reached();
    (primary, replica, [old, new])
}

#[test]
fn a_replica_that_loses_its_primary_during_a_copy_is_promoted_with_its_old_data() {
    let (mut primary, mut replica, [old, _]) = amid_a_copy(&Gate::default());
    primary.kill();
    old.verify(replica.at, &[]);
    replica.restart();
    replica.run("promote --force").is(0, &[]);
    old.verify(replica.at, &[]);
}

#[test]
fn a_stalled_copy_is_reported_and_finishes_when_its_source_answers_again() {
    let gate = Gate::default();
    let (_primary, mut replica, [old, new]) = amid_a_copy(&gate);
    wait_for_finding(&replica, "stalled: copying");
    assert!(operation(&replica, "copy") > Some(400_000));
    gate.open();
    eventually(|| operation(&replica, "copy").is_none());
    replica.stop();
    replica.serve();
    [old, new].iter().for_each(|book| book.verify(replica.at, &[]));
}

#[test]
fn a_promotion_during_a_copy_from_a_live_primary_leaves_one_primary() {
    let gate = Gate::default();
    let (primary, replica, [_, new]) = amid_a_copy(&gate);
    // The replica repeats the lost request only after seconds, so the promotion comes first.
    gate.open();
    replica.run("promote");
    assert_ne!(primary.info("role"), replica.info("role"));
    new.wait_on(replica.at);
}

/// Regression: the export wrote a file without keys.
#[test]
fn a_node_that_is_loading_is_not_exported() {
    let (mut primary, mut replica, _) = amid_a_copy(&Gate::default());
    let [source, target] = [&mut primary, &mut replica].map(|node| {
        node.kill();
        Engine::open_replica(Settings::new(&node.data_dir), Components::os().unwrap(), None, &|_| {}).unwrap()
    });
    // A copy that is finished without its log keeps loading.
    let description = source.snapshot_source().unwrap().unwrap().description();
    if target.count(0).is_ok() {
        target.copy_snapshot(&description).unwrap().finish(&|_| {}).unwrap();
    }
    target.close().unwrap();
    replica.serve();
    replica.site.run(&format!("export all.rdb --from {}", replica.redis_url())).is(5, &["loading"]);
    assert!(!replica.site.path("all.rdb").exists());
}

/// Regression: the member had replaced its data with a snapshot that was unusable without the log of the lost site.
#[test]
fn a_lone_remote_member_that_loses_the_other_site_during_a_copy_is_recovered_with_its_old_data() {
    const WEST: usize = 3;
    let gate = Gate::default();
    let mut set = Cluster::plan(&Site::new(), &[4], SHORT_LOG).in_zones(&["east", "east", "east", "west"]);
    let urls = Vec::from_iter(set.iter().map(|node| gate.before(node)));
    for (node, url) in set.iter_mut().zip(&urls) {
        node.flags.push(format!("--advertise={url}"));
        node.peers.clone_from(&urls);
    }
    let mut set = set.start();
    wait_for("the zones", || set[0].run("cluster zones --primary east --voting east").ok());
    set.transfer(0);
    let old = fill(&set[0], "old");
    old.wait_on(set[WEST].at);
    set[WEST].kill();
    // More than the ledger keeps.
    overwrite(&set[0], 44);
    withhold_log_of_snapshot(&set[0], &gate);
    set[WEST].spawn();
    gate.wait_until_reached();
    (0..WEST).for_each(|node| set[node].kill());
    let west = &set[WEST];
    // The export exits with 1, because the member has no primary.
    west.site.run(&format!("export old.ndjson --from {}", west.redis_url()));
    assert_eq!(fs::read_to_string(west.site.path("old.ndjson")).unwrap().matches("\"old").count(), 40);
    wait_for("the recovery", || west.run("cluster recover --zone west --accept-data-loss").ok());
    west.wait_ready();
    old.verify(west.at, &[]);
}

mod network {
    use super::*;

    #[test]
    #[ignore = "needs root for a disk"]
    fn a_replica_without_room_for_a_copy_keeps_its_data_and_names_the_remedy() {
        let primary = Node::start(SHORT_LOG);
        let gate = Gate::default();
        let flags = ["--replica-of", &gate.before(&primary)];
        let mut replica = Site::new().with_disks(100).start("replica", &flags);
        let old = fill(&primary, "old");
        old.wait_on(replica.at);
        eventually(|| operation(&replica, "copy").is_none());
        replica.stop();
        overwrite(&primary, 3);
        let new = fill(&primary, "new");
        snapshot(&primary);
        gate.close_for("GET /v1/log/snapshot");
        replica.serve();
        replica.disk().fill();
        gate.open();
        wait_for_finding(&replica, "Free or add space");
        assert_eq!(replica.json("/health")["verdict"]["writes"], true);
        assert!(replica.try_put("forwarded", b"1"));
        old.verify(replica.at, &[]);
        replica.disk().free();
        new.wait_on(replica.at);
        eventually(|| operation(&replica, "copy").is_none());
    }
}
