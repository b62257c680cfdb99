//! Backups when something is slow, interrupted, cut off or lost.

use std::{
    fs, thread,
    time::{Duration, Instant},
};

use super::{
    Deployment, Topology, Trial,
    contents::{self, Contents, compare},
    deployment::start_together,
};
use crate::support::{
    Cluster, ReplyExt, Run, Security, Site, budget, damage,
    ports::free_address,
    process::Process,
    wait::{eventually, rounds},
};

const AGE: &str = "backup_last_success_timestamp_seconds";

/// The bytes of all files below a directory.
fn size_of(path: &std::path::Path) -> u64 {
    let below = fs::read_dir(path).into_iter().flatten().flatten().map(|entry| size_of(&entry.path()));
    if path.is_dir() { below.sum() } else { fs::metadata(path).map_or(0, |file| file.len()) }
}

/// Starts a tool, and kills it as soon as `dir` has `bytes`. The growing pauses of a wait would miss that moment.
fn kill_after(site: &Site, line: &str, dir: &str, bytes: u64) -> Run {
    let mut tool = Process::start(&mut site.tool(line));
    rounds(line)
        .take_while(|_| size_of(&site.path(dir)) < bytes && tool.output().is_empty())
        .for_each(|_| thread::sleep(Duration::from_millis(1)));
    tool.kill();
    tool.end()
}

#[test]
fn a_backup_waits_for_a_snapshot_that_takes_longer_than_a_request() {
    let site = Site::new();
    let node = site.start("a", &["--checkpoint-rate", "1MiB"]);
    let filled = contents::fill(&mut node.connect(), 1600);
    site.run(&format!("backup {} --file all", node.url())).is(0, &["waiting for a snapshot"]);
    site.run("restore all --to copy").is(0, &[]);
    compare("restore", Deployment::restored(&site, "copy").contents(), &filled);
}

#[test]
fn a_killed_backup_is_continued_and_only_a_complete_one_is_counted() {
    budget::reserve(4);
    let site = Site::new();
    let mut node = site.start("a", &["--replica-log", "0", "--segment-size", "1MiB"]);
    let filled = contents::fill(&mut node.connect(), 4000);
    let line = format!("backup {} backups", node.url());
    let first = kill_after(&site, &line, "backups", 4 << 20);
    let has_ended = first.code == Some(0) || first.out.contains("copied");
    if !has_ended && node.metric(AGE).is_none() {
        site.run("restore backups --to copy").is(5, &["no backup was completed"]);
    }
    site.run(&line).is(0, &[]);
    let at = node.metric(AGE).unwrap();
    node.restart();
    assert_eq!(node.metric(AGE), Some(at));
    site.run("restore backups --to copy").is(0, &[]);
    compare("restore", Deployment::restored(&site, "copy").contents(), &filled);
}

#[test]
fn no_server_starts_where_a_restore_was_killed() {
    budget::reserve(4);
    let site = Site::new();
    let node = site.start("a", &[]);
    let filled = contents::fill(&mut node.connect(), 4000);
    site.run(&format!("backup {} --file all", node.url())).is(0, &[]);
    eventually(|| {
        fs::remove_dir_all(site.path("copy")).ok();
        kill_after(&site, "restore all --to copy", "copy", 1);
        !["copy/MANIFEST-0", "copy/MANIFEST-1"].iter().any(|name| site.path(name).exists())
    });
    for dir in ["copy", "copy/set-2"] {
        site.node(dir, &[]).refused().is(5, &["was interrupted"]);
    }
    site.run("restore all --to copy").is(0, &[]);
    compare("restore", Deployment::restored(&site, "copy").contents(), &filled);
}

#[test]
fn a_copy_of_a_replica_without_its_primary_is_no_success() {
    let Trial { site, mut live, .. } = Trial::begin(Site::new(), Topology::Replica, 0);
    let replica = live.entry();
    site.run(&format!("import {} --to {}", live.nodes[0].redis_url(), replica.redis_url()))
        .is(5, &["the same server"]);
    live.nodes[0].kill();
    eventually(|| replica.metric("replica_staleness_seconds") > Some(11.0));
    for place in ["backups", "--file all"] {
        site.run(&format!("backup {} {place} --quiet", replica.url())).is(1, &["may lack the latest writes"]);
    }
    site.run(&format!("export all.rdb --from {}", replica.redis_url()))
        .is(1, &["may lack the latest writes"]);
    site.run(&format!("export all.rdb --from {}", replica.redis_url())).is(5, &["all.rdb is kept"]);
    let other = site.start("other", &[]);
    site.run(&format!("import {} --to {}", replica.redis_url(), other.redis_url()))
        .is(1, &["may lack the latest writes"]);
    assert_eq!(replica.metric(AGE), None);
}

#[test]
#[ignore = "would starve the tests beside it: .ci/run clusters"]
fn a_cluster_whose_first_set_is_lost_comes_back_as_replica_sets_elsewhere() {
    budget::reserve(10);
    let Trial { site, mut live, filled, .. } =
        Trial::begin(Site::with(Security::MutualTls), Topology::TwoSets, 0);
    let entry = live.entry();
    entry.request("POST", "/v1/api-keys", br#"{"name":"shop","role":"read"}"#).ok().unwrap();
    site.run(&format!("backup {} backups", entry.url())).is(0, &["all 2 sets"]);
    assert!(live.nodes.iter().all(|node| node.metric(AGE).is_some()));
    site.run(&format!("backup {} part --one-set", entry.url())).is(0, &["only set 2 of 2"]);
    live.nodes[0].kill();
    site.run(&format!("backup {} backups", entry.url())).is(3, &["set 1", "was not backed up"]);
    site.run(&format!("export rescue.rdb --one-set --from {}", entry.redis_url())).is(0, &[]);
    let rescued = site.start("rescued", &["--memory-only"]);
    site.run(&format!("import rescue.rdb --to {}", rescued.redis_url())).is(0, &[]);
    let of_second_set = live.contents();
    assert!(of_second_set.len() > 200 && contents::read([rescued.connect()]).keys().eq(of_second_set.keys()));
    site.run("restore backups --to copy").is(0, &["a new cluster"]);
    // What is left of the old cluster still runs.
    let begun = Instant::now();
    let mut nodes = Cluster::plan(&site, &[3, 3], &[]);
    let join = format!("--join={}", nodes[1].url());
    nodes[3..].iter_mut().for_each(|node| node.flags = vec![join.clone()]);
    for (node, name) in nodes.iter_mut().zip(["set-1", "a", "b", "set-2", "c", "d"]) {
        (node.name, node.data_dir) = (name.into(), site.path("copy").join(name));
    }
    nodes.chunks_mut(3).for_each(start_together);
    let restored = Deployment { nodes, topology: Topology::TwoSets, delay: begun.elapsed() };
    restored.settle();
    compare(
        "restore",
        contents::without_drift(restored.contents(), &filled, live.delay + restored.delay),
        &filled,
    );
    for node in restored.nodes.iter() {
        (0..20).for_each(|n| assert_eq!(node.get(&format!("key:{n}")), Some(format!("0 {n}").into())));
        node.run("key list").is(0, &["shop"]);
    }
    site.run(&format!("backup {} backups", restored.entry().url())).is(5, &["another cluster"]);
}

#[test]
fn a_backup_that_ends_on_a_snapshot_is_restored_and_one_without_it_is_no_success() {
    let site = Site::new();
    let mut node = site.start("a", &["--replica-log", "0", "--segment-size", "64KiB"]);
    let line = format!("backup {} backups", node.url());
    // The first backup, and one after a gap.
    for bulk in [20, 40] {
        let mut filled = Contents::new();
        // The log is kept from the older of two snapshots on.
        for _ in 0..3 {
            filled = contents::fill(&mut node.connect(), bulk);
            node.request("POST", "/v1/snapshots?wait=true", b"").ok().unwrap();
        }
        site.run(&line).is(0, &["any moment"]);
        site.run("restore backups --to copy").is(0, &[]);
        compare("restore", Deployment::restored(&site, "copy").contents(), &filled);
        site.remove("copy");
        // Ends the hold of the backup on the log.
        node.restart();
    }
    site.remove("backups/snap");
    fs::create_dir(site.path("backups/snap")).unwrap();
    site.run(&line).is(6, &[]);
}

#[test]
fn a_second_run_does_not_touch_the_file_of_the_first() {
    let site = Site::new();
    let node = site.start("a", &["--checkpoint-rate", "1MiB"]);
    let filled = contents::fill(&mut node.connect(), 300);
    let line = format!("backup {} --file all", node.url());
    let mut runs = [(); 2].map(|()| Process::start(&mut site.tool(&line)));
    runs.iter_mut().for_each(|run| assert!(run.wait().success(), "{}", run.output()));
    site.run("restore all --to copy").is(0, &[]);
    compare("restore", Deployment::restored(&site, "copy").contents(), &filled);
}

#[test]
fn a_damaged_snapshot_is_replaced_before_it_is_copied() {
    let site = Site::new();
    let node = site.start("a", &["--scrub-rate", "0"]);
    let filled = contents::fill(&mut node.connect(), 50);
    node.request("POST", "/v1/snapshots?wait=true", b"").ok().unwrap();
    let files = damage::files(&node.data_dir, "snap/");
    damage::flip(files.iter().max_by_key(|file| size_of(file)).unwrap(), 1000);
    site.run(&format!("backup {} --file all", node.url())).is(0, &[]);
    site.run("restore all --to copy").is(0, &[]);
    compare("restore", Deployment::restored(&site, "copy").contents(), &filled);
}

#[test]
fn the_backup_of_a_server_grows_into_that_of_its_cluster() {
    let Trial { site, mut live, filled, .. } = Trial::begin(Site::new(), Topology::Node, 0);
    let line = format!("backup {} backups", live.entry().url());
    site.run(&line).is(0, &[]);
    live.nodes.join(1, &[]);
    live.topology = Topology::TwoSets;
    live.settle();
    live.nodes[1].kill();
    site.run(&line).is(3, &["set 2"]);
    site.run("restore backups --to copy").is(5, &["no backup of the whole cluster"]);
    live.nodes[1].serve();
    live.nodes[1].wait_ready();
    site.run(&line).is(0, &["all 2 sets"]);
    site.run("restore backups --to copy --at 2100-01-01T00:00:00Z").is(0, &["a new cluster"]);
    let restored = Deployment::restored(&site, "copy");
    compare("restore", restored.contents(), &filled);
    site.run(&format!("backup {} backups", restored.entry().url())).is(5, &["another cluster"]);
}

#[test]
fn a_url_is_never_a_folder() {
    let site = Site::new();
    let unused = free_address();
    for line in
        [format!("backup http://{unused} gs://{unused}/x"), format!("restore ftp://{unused}/x --to copy")]
    {
        site.run(&line).is(2, &["s3://BUCKET/PREFIX"]);
    }
    assert!(!site.path("gs:").exists() && !site.path("copy").exists());
}
