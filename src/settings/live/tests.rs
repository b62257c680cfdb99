use std::time::Duration;

use clap::Command;
use emberkeep_storage::{Components, internal::OpenOptions};
use serde_json::json;
use tempfile::TempDir;

use super::{Change, http_example, needs_restart, reload};
use crate::{
    node::{Eviction, Node, NodeOptions, Opening},
    settings::{Config, ROWS, redis::save_rule},
};

/// A node, and the flags that it has read last.
struct Server {
    node: Node,
    started: Config,
    last: Config,
    dir: TempDir,
}

fn config(dir: &TempDir, flags: &str) -> Config {
    let command = Command::new("emberkeep").no_binary_name(true).args(ROWS.iter().map(|row| row.arg.clone()));
    let own = ["--data-dir", dir.path().to_str().unwrap(), "--segment-size=1MiB", "--max-replay=1GiB"];
    let matches = command.try_get_matches_from(own.into_iter().chain(flags.split_whitespace()));
    Config::from_flags(&matches.unwrap()).unwrap()
}

impl Server {
    fn start(flags: &str) -> Server {
        let dir = tempfile::tempdir().unwrap();
        let started = config(&dir, flags);
        let engine = OpenOptions::default().tier(started.tier.clone());
        let options = NodeOptions { flags: Some(started.limits.clone()), engine, progress: None };
        let (settings, components) = (started.engine.clone(), Components::os().unwrap());
        let node = Node::open(settings, components, Opening::Primary, options).unwrap();
        node.engine().set_checkpoint_interval(started.checkpoint_interval);
        Server { node, last: started.clone(), started, dir }
    }

    /// Returns whether a restart is needed.
    async fn reload(&mut self, flags: &str) -> bool {
        let next = config(&self.dir, flags);
        reload(&self.node, &self.last, &next).await.unwrap();
        self.last = next;
        needs_restart(&self.node, &self.started, &self.last)
    }

    async fn config_set(&self, name: &str, value: &str) {
        let mut change = Change::default();
        change.add_parameter(&self.node, name.as_bytes(), value).unwrap().unwrap();
        change.apply(&self.node, "a test", None).await.unwrap();
    }
}

#[tokio::test]
async fn a_reload_keeps_a_live_change_until_its_flag_changes() {
    let mut server = Server::start("");
    server.config_set("save", "").await;
    server.reload("--rate-limit=7").await;
    assert_eq!((save_rule(&server.node).as_str(), server.node.access().rate_limit()), ("", Some(7)));
    server.config_set("rate-limit", "9").await;
    server.reload("--rate-limit=7 --checkpoint-interval=1m").await;
    assert_eq!((save_rule(&server.node).as_str(), server.node.access().rate_limit()), ("60 1", Some(9)));
}

#[tokio::test]
async fn an_interval_for_the_next_sync_mode_does_not_block_reloads() {
    let mut server = Server::start("--fsync=always");
    assert!(server.reload("--fsync=interval").await);
    assert!(server.reload("--fsync=interval --fsync-interval=20ms --rate-limit=7").await);
    assert_eq!((server.node.fsync_interval(), server.node.access().rate_limit()), (None, Some(7)));
}

#[tokio::test]
async fn the_interval_applies_while_another_sync_mode_waits_for_a_restart() {
    let mut server = Server::start("--fsync=interval");
    assert!(server.reload("--fsync=never").await);
    assert!(server.reload("--fsync=never --fsync-interval=20ms").await);
    assert_eq!(server.node.fsync_interval(), Some(Duration::from_millis(20)));
}

#[tokio::test]
async fn a_refused_reload_changes_nothing() {
    let server = Server::start("--max-resident=8MiB");
    let mut next = config(&server.dir, "--max-resident=8MiB --rate-limit=7 --eviction=lru");
    next.tier.as_mut().unwrap().max_resident = 1;
    reload(&server.node, &server.last, &next).await.unwrap_err();
    assert_eq!(
        (server.node.access().rate_limit(), server.node.storage().eviction()),
        (None, Eviction::NoEviction)
    );
}

#[tokio::test]
async fn live_flags_need_no_restart() {
    let mut server = Server::start("--fsync=interval --max-resident=8MiB");
    let live = "--fsync=interval --max-resident=9MiB --max-memory=64MiB --max-items=7 --eviction=lru \
                --fsync-interval=20ms --checkpoint-interval=none --rate-limit=7 --log-level=warn --never-evict=a: \
                --max-key-size=8KiB --max-value-size=32MiB";
    assert!(!server.reload(live).await);
    let (stats, tier) = (server.node.storage().stats(), server.node.storage().tier_stats().unwrap());
    assert_eq!((stats.max_bytes, stats.max_items, tier.max_resident), (Some(64 << 20), Some(7), 9 << 20));
    assert!(server.reload(&format!("{live} --notify-keyspace-events=Ex")).await);
}

#[test]
fn every_example_is_valid() {
    let server = Server::start("--fsync=interval");
    for (name, value) in http_example() {
        assert!(matches!(Change::default().add_field(&server.node, &name, &value), Some(Ok(()))), "{name}");
    }
}

#[test]
fn invalid_values_are_refused_before_anything_is_applied() {
    let node = Node::simulated();
    for (name, value) in
        [("max_memory", "1B"), ("log_level", "loud"), ("eviction", "custom"), ("fsync_interval", "50ms")]
    {
        assert!(matches!(Change::default().add_field(&node, name, &json!(value)), Some(Err(_))), "{name}");
    }
}
