//! Backups when something is slow, interrupted, cut off or lost.

use std::{
    fs, thread,
    time::{Duration, Instant},
};

use super::{
    Deployment, Security, Site, Topology, Trial,
    contents::{self, Contents, compare},
};
use crate::support::{
    process::Process,
    wait::{eventually, wait_for},
};

const AGE: &str = "backup_last_success_timestamp_seconds";

/// The bytes of all files below a directory.
fn size_of(path: &std::path::Path) -> u64 {
    let below = fs::read_dir(path).into_iter().flatten().flatten().map(|entry| size_of(&entry.path()));
    if path.is_dir() { below.sum() } else { fs::metadata(path).map_or(0, |file| file.len()) }
}

#[test]
fn a_backup_waits_for_a_snapshot_that_takes_longer_than_a_request() {
    let site = Site::new(Security::Plain);
    let node = site.start("a", &["--checkpoint-rate", "1MiB"]);
    let filled = contents::fill(&mut node.at.redis(), 1600);
    site.run(&format!("backup {} --file all", node.at.url())).is(0, &["waiting for a snapshot"]);
    site.run("restore all --to copy").is(0, &[]);
    compare("restore", Deployment::restored(&site, "copy").contents(), &filled, 0);
}

#[test]
fn a_killed_backup_is_continued_and_only_a_complete_one_is_counted() {
    let site = Site::new(Security::Plain);
    let mut node = site.start("a", &["--replica-log", "0", "--segment-size", "1MiB"]);
    let filled = contents::fill(&mut node.at.redis(), 4000);
    let line = format!("backup {} backups", node.at.url());
    let mut first = Process::start(&mut site.tool(&line));
    while size_of(&site.path("backups")) < 4 << 20 && first.output().is_empty() {
        thread::sleep(Duration::from_millis(1));
    }
    let has_ended = first.kill().success() || first.output().contains("copied");
    if !has_ended && node.at.metric(AGE).is_none() {
        site.run("restore backups --to copy").is(5, &["no backup was completed"]);
    }
    site.run(&line).is(0, &[]);
    let at = node.at.metric(AGE).unwrap();
    site.restart(&mut node);
    assert_eq!(node.at.metric(AGE), Some(at));
    site.run("restore backups --to copy").is(0, &[]);
    compare("restore", Deployment::restored(&site, "copy").contents(), &filled, 0);
}

#[test]
fn no_server_starts_where_a_restore_was_killed() {
    let site = Site::new(Security::Plain);
    let node = site.start("a", &[]);
    let filled = contents::fill(&mut node.at.redis(), 4000);
    site.run(&format!("backup {} --file all", node.at.url())).is(0, &[]);
    eventually(|| {
        fs::remove_dir_all(site.path("copy")).ok();
        let mut restore = Process::start(&mut site.tool("restore all --to copy"));
        while size_of(&site.path("copy")) == 0 && restore.output().is_empty() {
            thread::sleep(Duration::from_millis(1));
        }
        restore.kill();
        !["copy/MANIFEST-0", "copy/MANIFEST-1"].iter().any(|name| site.path(name).exists())
    });
    for dir in ["copy", "copy/set-2"] {
        site.run(&format!("--port 0 --resp-port 0 --data-dir {dir}")).is(5, &["was interrupted"]);
    }
    site.run("restore all --to copy").is(0, &[]);
    compare("restore", Deployment::restored(&site, "copy").contents(), &filled, 0);
}

#[test]
fn a_copy_of_a_replica_without_its_primary_is_no_success() {
    let Trial { site, mut live, .. } = Trial::begin(Site::new(Security::Plain), Topology::Replica, 0);
    let replica = live.entry();
    site.run(&format!("import {} --to {}", live.nodes[0].at.redis_url(), replica.redis_url()))
        .is(5, &["the same server"]);
    live.nodes[0].process.kill();
    eventually(|| replica.metric("replica_staleness_seconds") > Some(11.0));
    for place in ["backups", "--file all"] {
        site.run(&format!("backup {} {place} --quiet", replica.url())).is(1, &["may lack the latest writes"]);
    }
    site.run(&format!("export all.rdb --from {}", replica.redis_url()))
        .is(1, &["may lack the latest writes"]);
    site.run(&format!("export all.rdb --from {}", replica.redis_url())).is(5, &["all.rdb is kept"]);
    let other = site.start("other", &[]);
    site.run(&format!("import {} --to {}", replica.redis_url(), other.at.redis_url()))
        .is(1, &["may lack the latest writes"]);
    assert_eq!(replica.metric(AGE), None);
}

#[test]
#[ignore = "would starve the tests beside it: .ci/run clusters"]
fn a_cluster_whose_first_set_is_lost_comes_back_as_replica_sets_elsewhere() {
    let Trial { site, mut live, filled, .. } =
        Trial::begin(Site::new(Security::TlsAndKeys), Topology::TwoSets, 0);
    let entry = live.entry();
    let created = entry.http()("POST", "/v1/api-keys", br#"{"name":"shop","role":"read"}"#).unwrap();
    site.run(&format!("backup {} backups", entry.url())).is(0, &["all 2 sets"]);
    assert!(live.nodes.iter().all(|node| node.at.metric(AGE).is_some()), "{created}");
    site.run(&format!("backup {} part --one-set", entry.url())).is(0, &["only set 2 of 2"]);
    live.nodes[0].process.kill();
    site.run(&format!("backup {} backups", entry.url())).is(3, &["set 1", "was not backed up"]);
    site.run(&format!("export rescue.rdb --one-set --from {}", entry.redis_url())).is(0, &[]);
    let rescued = site.start("rescued", &["--memory-only"]);
    site.run(&format!("import rescue.rdb --to {}", rescued.at.redis_url())).is(0, &[]);
    let of_second_set = contents::read(
        live.nodes[1..].iter().filter(|node| node.at.is_primary()).map(|node| node.at.redis()),
    );
    assert!(
        of_second_set.len() > 200 && contents::read([rescued.at.redis()]).keys().eq(of_second_set.keys())
    );
    site.run("restore backups --to copy").is(0, &["a new cluster"]);
    // What is left of the old cluster still runs.
    let begun = Instant::now();
    let mut nodes = site.start_set("copy/set-1", &[]);
    nodes.extend(site.start_set("copy/set-2", &["--join", &nodes[1].at.url()]));
    let restored = Deployment { nodes, topology: Topology::TwoSets, delay: begun.elapsed() };
    let weight = wait_for("a map", || {
        restored.nodes[0].at.status()["cluster"]["sets"][1]["weight"].as_u64().ok_or("none")
    });
    restored.settle([1, weight]);
    compare(
        "restore",
        contents::without_drift(restored.contents(), &filled, live.delay + restored.delay),
        &filled,
        0,
    );
    for node in &restored.nodes {
        (0..20).for_each(|n| assert_eq!(node.at.get(&format!("/v1/keys/key:{n}")), Ok(format!("0 {n}"))));
        site.run(&format!("key list --url {}", node.at.url())).is(0, &["shop"]);
    }
    site.run(&format!("backup {} backups", restored.entry().url())).is(5, &["another cluster"]);
}

#[test]
fn a_backup_that_ends_on_a_snapshot_is_restored_and_one_without_it_is_no_success() {
    let site = Site::new(Security::Plain);
    let mut node = site.start("a", &["--replica-log", "0", "--segment-size", "64KiB"]);
    let line = format!("backup {} backups", node.at.url());
    // The first backup, and one after a gap.
    for bulk in [20, 40] {
        let mut filled = Contents::new();
        // The log is kept from the older of two snapshots on.
        for _ in 0..3 {
            filled = contents::fill(&mut node.at.redis(), bulk);
            node.at.http()("POST", "/v1/snapshots?wait=true", b"").unwrap();
        }
        site.run(&line).is(0, &["any moment"]);
        site.run("restore backups --to copy").is(0, &[]);
        compare("restore", Deployment::restored(&site, "copy").contents(), &filled, 0);
        site.remove("copy");
        // Ends the hold of the backup on the log.
        site.restart(&mut node);
    }
    site.remove("backups/snap");
    fs::create_dir(site.path("backups/snap")).unwrap();
    site.run(&line).is(6, &[]);
}

#[test]
fn a_second_run_does_not_touch_the_file_of_the_first() {
    let site = Site::new(Security::Plain);
    let node = site.start("a", &["--checkpoint-rate", "1MiB"]);
    let filled = contents::fill(&mut node.at.redis(), 300);
    let line = format!("backup {} --file all", node.at.url());
    let mut runs = [(); 2].map(|()| Process::start(&mut site.tool(&line)));
    runs.iter_mut().for_each(|run| assert!(run.wait().success(), "{}", run.output()));
    site.run("restore all --to copy").is(0, &[]);
    compare("restore", Deployment::restored(&site, "copy").contents(), &filled, 0);
}

#[test]
fn a_damaged_snapshot_is_replaced_before_it_is_copied() {
    let site = Site::new(Security::Plain);
    let node = site.start("a", &["--scrub-rate", "0"]);
    let filled = contents::fill(&mut node.at.redis(), 50);
    node.at.http()("POST", "/v1/snapshots?wait=true", b"").unwrap();
    let entries = |dir| fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    let file = entries(site.path("a/snap")).flat_map(entries).max_by_key(|file| size_of(file)).unwrap();
    let mut bytes = fs::read(&file).unwrap();
    bytes[1000] ^= 1;
    fs::write(file, bytes).unwrap();
    site.run(&format!("backup {} --file all", node.at.url())).is(0, &[]);
    site.run("restore all --to copy").is(0, &[]);
    compare("restore", Deployment::restored(&site, "copy").contents(), &filled, 0);
}

#[test]
fn the_backup_of_a_server_grows_into_that_of_its_cluster() {
    let Trial { site, mut live, filled, .. } = Trial::begin(Site::new(Security::Plain), Topology::Node, 0);
    let (first, line) = (live.entry(), format!("backup {} backups", live.entry().url()));
    site.run(&line).is(0, &[]);
    live.nodes.push(site.start("b", &["--join", &first.url()]));
    live.topology = Topology::TwoSets;
    live.settle([1, 1]);
    live.nodes[1].process.kill();
    site.run(&line).is(3, &["set 2"]);
    site.run("restore backups --to copy").is(5, &["no backup of the whole cluster"]);
    site.restart(&mut live.nodes[1]);
    site.run(&line).is(0, &["all 2 sets"]);
    site.run("restore backups --to copy --at 2100-01-01T00:00:00Z").is(0, &["a new cluster"]);
    let restored = Deployment::restored(&site, "copy");
    compare("restore", restored.contents(), &filled, 0);
    site.run(&format!("backup {} backups", restored.entry().url())).is(5, &["another cluster"]);
}

#[test]
fn a_url_is_never_a_folder() {
    let site = Site::new(Security::Plain);
    for line in ["backup http://localhost:1 gs://bucket/x", "restore ftp://host/x --to copy"] {
        site.run(line).is(2, &["s3://BUCKET/PREFIX"]);
    }
    assert!(!site.path("gs:").exists() && !site.path("copy").exists());
}
