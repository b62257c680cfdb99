//! Snapshots by time, and what a failed one shows.

use std::{fs, thread, time::Duration};

use super::{Deployment, Topology};
use crate::support::{ReplyExt, Site, wait::eventually};

#[test]
fn every_node_takes_a_snapshot_after_the_interval_if_something_has_changed() {
    for topology in [Topology::Node, Topology::Set] {
        let mut site = Site::new();
        site.flags = vec!["--checkpoint-interval=200ms".into()];
        let live = Deployment::start(&site, topology);
        let counts =
            || live.nodes.iter().map(|node| node.metric("snapshots_total").unwrap()).collect::<Vec<_>>();
        // Ends when none is taken for five intervals.
        let rest = || {
            eventually(|| {
                let before = counts();
                thread::sleep(Duration::from_secs(1));
                counts() == before
            });
        };
        rest();
        let before = counts();
        live.entry().put("a", b"1");
        eventually(|| counts().iter().zip(&before).all(|(now, before)| now > before));
        rest();
    }
}

#[test]
fn the_interval_is_read_again_on_sighup() {
    let site = Site::new();
    fs::write(site.path("e.toml"), "checkpoint-interval = 'none'").unwrap();
    let node = site.start("a", &["--config", "e.toml"]);
    node.put("a", b"1");
    assert_eq!(node.metric("snapshots_total"), Some(0.0));
    fs::write(site.path("e.toml"), "checkpoint-interval = '1ms'").unwrap();
    node.signal("HUP");
    eventually(|| node.metric("snapshots_total") == Some(1.0));
}

#[test]
fn a_failed_snapshot_shows_and_is_retried_although_none_is_due() {
    let site = Site::new();
    let node = site.start("a", &["--checkpoint-interval", "none"]);
    let shown = || {
        let info = node.say("INFO persistence");
        [
            node.request("GET", "/health", b"").ok().unwrap().text().contains("the last one failed"),
            info.contains("rdb_last_bgsave_status:err"),
            node.metric("snapshot_last_failed") == Some(1.0),
        ]
    };
    assert_eq!(shown(), [false; 3]);
    fs::rename(site.path("a/snap"), site.path("snap")).unwrap();
    fs::write(site.path("a/snap"), "not a directory").unwrap();
    node.put("a", b"1");
    node.request("POST", "/v1/snapshots?wait=true", b"").ok().unwrap_err();
    assert_eq!(shown(), [true; 3]);
    site.remove("a/snap");
    fs::rename(site.path("snap"), site.path("a/snap")).unwrap();
    eventually(|| shown() == [false; 3]);
    assert!(node.metric("snapshot_failures_total") >= Some(1.0));
}
