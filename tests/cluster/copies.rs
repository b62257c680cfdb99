//! Restored and cloned directories next to the live nodes that they name.
//!
//! Regression: a restore drill took the place of its original in the map, acknowledged writes were lost with it, and its deletes
//! reached live keys.

mod detached;
mod fenced;
mod moved;
mod outdated;

use std::{
    fs, io,
    net::{SocketAddr, TcpListener},
    os::unix::fs::{MetadataExt, chown},
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use emberkeep::internal::replica_set::link::Link;
use emberkeep_storage::{Components, Engine, Settings};
use serde_json::{Value, json};

use crate::{
    grpc::{self, messages::GetRequest},
    support::{
        Cluster, Node, ReplyExt, Run, Security, Site, budget,
        client::{Reply, connect},
        endpoint::{JSON, ONE, key_target},
        ports::free_address,
        wait::eventually,
    },
};

const REFUSED: &str = "does not replace a replica set that still answers";
const UNCONFIRMED: &str = "confirms its map";

/// Two sets of one node, and a key of each with the value `live`.
struct Live {
    sets: [Node; 2],
    keys: [String; 2],
    site: Site,
}

impl Live {
    fn start() -> Live {
        Live::with(Security::Plain)
    }

    fn with(security: Security) -> Live {
        budget::reserve(3);
        let site = Site::with(security);
        let (first, mut second) = (site.start("first", &[]), site.node("second", &[]));
        second.spawn_with(&["--join", &url(&first)]);
        second.wait_serving();
        let sets = [first, second];
        for set in &sets {
            set.wait_status("the moves", |status| status["cluster"]["sets"][1]["slots"] == 8192);
        }
        Live { keys: sets.each_ref().map(store_own_key), sets, site }
    }
}

/// The URL by which the map names a single node.
fn url(node: &Node) -> String {
    format!("http://{}", node.http)
}

#[track_caller]
fn map(node: &Node) -> Value {
    node.request("GET", "/cluster/status", b"").json()["cluster"].take()
}

/// Writes a key, and returns the HTTP status.
#[track_caller]
fn put(node: &Node, key: &str, value: &str) -> u16 {
    node.request("PUT", &key_target(key), value.as_bytes()).status
}

#[track_caller]
fn post(node: &Node, target: &str, json: &str) -> Reply {
    node.ask("POST", target, &[JSON], json.as_bytes()).unwrap()
}

/// Reads at the default level.
#[track_caller]
fn has(node: &Node, key: &str, value: &str) -> bool {
    let read = node.request("GET", &key_target(key), b"");
    read.status == 200 && read.text() == value
}

/// Sets a key of this node's own slots to `live`, and returns it.
fn store_own_key(node: &Node) -> String {
    (0..100).map(|n| format!("key{n}")).find(|key| node.say(&format!("SET {key} live")) == "+OK").unwrap()
}

#[track_caller]
fn assert_detached(node: &Node, why: &str) {
    let health = node.health();
    assert!(health.contains(why) && health.contains("cluster attach"), "{health}");
    node.says("cluster attach");
}

/// Attaches the node's directory, and restarts it without flags.
#[track_caller]
fn attach(node: &mut Node) {
    node.run_offline("cluster attach").is(0, &[]);
    node.set_flags(&[]).restart();
}

#[track_caller]
fn promote(node: &Node) {
    node.site.run(&format!("promote {}", url(node))).is(0, &[]);
}

/// Backs a set up with these flags, and restores it.
fn restore(node: &Node, flags: &str) -> PathBuf {
    let Node { site, name, .. } = node;
    site.run(&format!("backup --one-set {} {flags} {name}-backup", node.url())).is(0, &[]);
    site.run(&format!("restore {name}-backup --to {name}-restored")).is(0, &[]);
    site.path(&format!("{name}-restored"))
}

/// Whether the map of `node` lists `listed` for a set.
fn lists(node: &Node, set: usize, listed: &Node) -> bool {
    map(node)["sets"][set].to_string().contains(&listed.http.to_string())
}

/// Listens at the address of a stopped node.
struct Tripwire(TcpListener);

impl Tripwire {
    fn at(address: SocketAddr) -> Tripwire {
        let listener = TcpListener::bind(address).unwrap();
        listener.set_nonblocking(true).unwrap();
        Tripwire(listener)
    }

    fn assert_untouched(self) {
        assert_eq!(self.0.accept().expect_err("a copy has connected").kind(), io::ErrorKind::WouldBlock);
    }
}

fn clone(dir: &Path, name: &str) -> PathBuf {
    let to = dir.with_extension(name);
    Run::of(Command::new("cp").arg("-a").args([dir, &to])).is(0, &[]);
    to
}

/// A clone, and one without `ORIGIN`, as an older release leaves it, if the file system has the times to recognise that.
fn clones(dir: &Path) -> Vec<PathBuf> {
    let mut clones = vec![clone(dir, "clone")];
    if dir.metadata().unwrap().created().is_ok() && cfg!(target_os = "linux") {
        clones.push(clone(dir, "old"));
        fs::remove_file(clones[1].join("ORIGIN")).ok();
    }
    clones
}

fn block_on<T>(future: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(future)
}

/// Changes and returns the configuration in a stopped server's data.
fn configure(dir: &Path, change: impl FnOnce(&mut Value)) -> Value {
    let engine = Engine::open(Settings::new(dir), Components::os().unwrap()).unwrap();
    let mut config = serde_json::from_slice(&engine.config().bytes).unwrap();
    change(&mut config);
    engine.set_config(config.to_string().as_bytes(), None).unwrap().wait().unwrap();
    engine.close().unwrap();
    config
}
