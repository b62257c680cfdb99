//! Backups release their source, survive interruptions, and lose no key in a restore.

use std::time::Duration;

use super::{SHORT_LOG, fill, names_in, operation, overwrite, snapshot, wait_for_finding};
use crate::support::{
    Book, Cluster, Node, Security, Site, Writer, gate::Gate, old_data, process::Process, wait::eventually,
};

/// A lease that is not renewed has ended after this time.
const BEYOND_A_LEASE: Duration = Duration::from_secs(21);

/// Writes several segments, and a snapshot that replaces them. Returns a check whether the oldest one still exists.
fn outdate_log(node: &Node) -> impl Fn() -> bool + use<> {
    let oldest = names_in(node, "wal").into_iter().find(|name| name.contains(".wal")).unwrap();
    overwrite(node, 3);
    snapshot(node);
    let oldest = node.data_dir.join("wal").join(oldest);
    move || oldest.exists()
}

fn check_restore(site: &Site, backup: &str, book: &Book) {
    site.run(&format!("restore {backup} --to restored")).is(0, &[]);
    book.verify(site.start("restored", &[]).at, &[]);
    site.remove("restored");
}

/// Regression: the source kept the log for 15 minutes.
#[test]
fn a_finished_backup_or_copy_releases_the_log() {
    let node = Site::with(Security::TlsAndKeys).start("data", SHORT_LOG);
    let book = fill(&node, "key");
    assert!(!outdate_log(&node)());
    for to in ["shop", "--file shop.ekb"] {
        node.run(&format!("backup {to}")).is(0, &[]);
        assert_eq!(operation(&node, "backup"), None);
        assert!(!outdate_log(&node)(), "{to}");
    }
    let replica = node.start_replica(&[]);
    book.wait_on(replica.at);
    eventually(|| operation(&replica, "copy").is_none());
    let is_kept = outdate_log(&node);
    eventually(|| {
        snapshot(&node);
        !is_kept()
    });
}

#[test]
fn a_waiting_backup_keeps_the_log_and_a_killed_one_releases_it() {
    let (node, gate) = (Node::start(SHORT_LOG), Gate::default());
    let (book, line) = (fill(&node, "key"), format!("backup {} shop", gate.before(&node)));
    gate.close_for("GET /v1/log?");
    let mut tool = Process::start(&mut node.site.tool(&line));
    wait_for_finding(&node, "stop it to release the log");
    let idle = r#"operation_idle_seconds{kind="backup",description="backing up node local"}"#;
    eventually(|| node.metric(idle).expect("the lease is renewed") > BEYOND_A_LEASE.as_secs_f64());
    let is_kept = outdate_log(&node);
    assert!(is_kept());
    tool.kill();
    eventually(|| !is_kept() && operation(&node, "backup").is_none());
    gate.open();
    node.site.run(&line).is(0, &[]);
    check_restore(&node.site, "shop", &book);
}

#[test]
fn a_backup_whose_source_is_killed_fails_and_succeeds_when_run_again() {
    let (mut node, gate) = (Node::start(SHORT_LOG), Gate::default());
    let (book, url) = (fill(&node, "key"), gate.before(&node));
    overwrite(&node, 3);
    snapshot(&node);
    for (flag, to) in [("", "shop"), ("--file ", "shop.ekb")] {
        let line = format!("backup {url} {flag}{to}");
        gate.close_for("GET /v1/log/snapshot/");
        let mut tool = Process::start(&mut node.site.tool(&line));
        gate.wait_until_reached();
        node.kill();
        tool.end().is(3, &["cannot back up"]);
        gate.open();
        node.serve();
        node.site.run(&line).is(0, &[]);
        check_restore(&node.site, to, &book);
    }
}

/// Regression: the restored server had the default policy, evicted most keys, and only warned. The data of an earlier release has
/// no stored policy.
#[test]
fn restored_data_that_exceeds_the_limit_is_evicted_only_with_an_explicit_policy() {
    const TOO_LOW: &str = "--max-memory=128KiB";
    let site = &Site::new();
    old_data::write_backup(&site.path("shop"));
    let restore = |node: &Node| {
        site.run(&format!("restore shop --to {}", node.data_dir.display())).is(0, &[]);
    };
    let (mut alone, mut set) = (site.node("alone", &[TOO_LOW]), Cluster::plan(site, &[3], &[TOO_LOW]));
    for node in [&mut alone, &mut set[0]] {
        restore(node);
        // A supervisor would restart the node.
        for _ in 0..2 {
            node.refused().is(2, &["no key was evicted", "--eviction noeviction"]);
        }
    }
    alone.set_flags(&[TOO_LOW, "--eviction=noeviction"]).serve();
    old_data::entries().for_each(|(key, value)| assert!(alone.get(&key) == Some(value), "{key}"));
    let mut cache = site.node("cache", &[TOO_LOW, "--eviction=s3fifo"]);
    restore(&cache);
    cache.serve();
}

#[test]
fn a_full_cache_is_restored_with_its_own_limit() {
    let flags = [SHORT_LOG, &["--max-memory=256KiB"]].concat();
    let node = Node::start(&flags);
    let writer = Writer::start("key", [node.client()], &[], 10_000);
    // The snapshot is taken while writes evict, and replaces the first segment.
    writer.load.wait_for_more(150);
    snapshot(&node);
    writer.finish();
    for (flag, to) in [("", "shop"), ("--file ", "shop.ekb")] {
        node.run(&format!("backup {flag}{to}")).is(0, &[]);
        node.site.run(&format!("restore {to} --to from-{to}")).is(0, &[]);
        assert_eq!(node.site.start(format!("from-{to}"), &flags).versions(), node.versions());
    }
}

mod network {
    use super::*;
    use crate::support::disk::Disk;

    #[test]
    #[ignore = "needs root for a disk"]
    fn a_backup_onto_a_full_disk_fails_and_succeeds_when_there_is_room() {
        let node = Node::start(SHORT_LOG);
        let (book, disk) = (fill(&node, "key"), Disk::mount(&node.site.path("disk"), 200));
        // The second run adds to an existing backup.
        for (flag, to) in [("", "disk/shop"), ("", "disk/shop"), ("--file ", "disk/shop.ekb")] {
            overwrite(&node, 3);
            snapshot(&node);
            disk.fill();
            node.run(&format!("backup {flag}{to}")).is(5, &["space"]);
            assert_eq!(operation(&node, "backup"), None);
            disk.free();
            node.run(&format!("backup {flag}{to}")).is(0, &[]);
            check_restore(&node.site, to, &book);
        }
    }
}

/// The operator gives only the target to the user of the service, who must be able to reach it.
#[test]
fn the_missing_parents_of_a_backup_and_of_a_restore_get_the_default_permissions() {
    let cluster = Cluster::of(&[1, 1], &[]);
    let (site, alone) = (&cluster.site, cluster.site.start("alone", &[]));
    site.run(&format!("backup {} of-one/backup", alone.url())).is(0, &[]);
    site.run(&format!("backup {} of-all/backup", cluster[0].url())).is(0, &[]);
    site.run("restore of-one/backup --to srv/emberkeep/data").is(0, &[]);
    std::fs::create_dir(site.path("usual")).unwrap();
    let permissions = |dir| site.path(dir).metadata().unwrap().permissions();
    for parent in ["of-one", "of-all", "srv", "srv/emberkeep"] {
        assert_eq!(permissions(parent), permissions("usual"), "{parent}");
    }
}
