//! Upgrades from the binary of a release, node by node, under load, with TLS and keys. No acknowledged write is lost.
//!
//! If the release has collections, the load writes them too. Otherwise they must be refused until its last node is upgraded.
//!
//! ```sh
//! EMBERKEEP_RELEASE_BINARY=path/to/emberkeep cargo test --test main releases::rolling -- --ignored --skip together
//! ```

mod deployment;
pub mod https;
mod jobs;
pub mod load;
mod together;

use std::{
    env, fs,
    path::{Path, PathBuf},
};

use self::deployment::{Deployment, members};
use crate::support::{process::binary, wait::wait_for};

#[test]
#[ignore = "needs EMBERKEEP_RELEASE_BINARY"]
fn a_set_upgrades_node_by_node() {
    let old = release();
    let mut nodes = Deployment::start(1, &old);
    upgrade_set(&mut nodes, 0, &old);
    if !nodes.has_collections {
        open_gate(&mut nodes, &old);
    }
    nodes.verify();
}

#[test]
#[ignore = "needs EMBERKEEP_RELEASE_BINARY"]
fn a_cluster_of_two_sets_upgrades_node_by_node() {
    let old = release();
    let mut nodes = Deployment::start(2, &old);
    upgrade_set(&mut nodes, 0, &old);
    // Slots move from the upgraded set to the old one, and back.
    nodes.weigh_second_set(2);
    nodes.weigh_second_set(1);
    if !nodes.has_collections {
        let refused = nodes.ask(0, "POST", "/cluster/upgrade", b"").unwrap_err();
        assert!(refused.contains("set 2 was not upgraded"), "{refused}");
        // Strings still move from a set with the new format to an old one.
        nodes.weigh_second_set(2);
    }
    upgrade_set(&mut nodes, 1, &old);
    wait_for("the upgrade", || nodes.ask(0, "POST", "/cluster/upgrade", b""));
    nodes.verify();
}

fn upgrade_set(nodes: &mut Deployment, set: usize, old: &Path) {
    let ([a, b, c], new) = (members(set), binary());

    // A new leader with two old followers.
    nodes.transfer_to(a);
    nodes.restart(b, new);
    nodes.hand_over(a, b);
    nodes.catch_up_by_snapshot(c, old, b);
    nodes.kill_leader(b, new);

    // A new leader hands over to an old node, on request and when it stops. Then two old nodes do it beside a new one.
    nodes.hand_over(b, c);
    nodes.transfer_to(b);
    nodes.restart(b, new);
    nodes.hand_over(c, a);

    // An old leader with two new followers.
    nodes.restart(c, new);
    nodes.hand_over(a, c);
    nodes.hand_over(c, b);
    nodes.hand_over(b, a);
    nodes.catch_up_by_snapshot(c, new, a);
    nodes.kill_leader(a, old);

    // A rollback: the release reads the ledger and the data that this version wrote.
    nodes.restart(c, old);
    nodes.restart(c, new);

    // The primary goes last, and hands over when it stops.
    nodes.transfer_to(a);
    nodes.restart(a, new);
}

/// Begins with a set whose nodes all run this version, and have taken no collection.
fn open_gate(nodes: &mut Deployment, old: &Path) {
    let [a, _, c] = members(0);
    nodes.restart(c, old);
    nodes.transfer_to(a);
    wait_for("the refusal", || {
        let reply = nodes.redis(a, "HSET hash field value");
        assert!(reply.starts_with('-'), "{reply}");
        reply.contains("node2 runs an earlier release").then_some(()).ok_or(reply)
    });
    // Partial writes of a long string keep the old format: the release follows them, and starts with them.
    for line in ["SETBIT bits 1000000 1", "SETBIT bits 7 1", "SETBIT bits 500000 1"] {
        assert_eq!(nodes.redis(a, line), ":0");
    }
    nodes.restart(a, old);
    for node in [a, c] {
        nodes.transfer_to(node);
        assert_eq!(nodes.redis(node, "BITCOUNT bits"), ":3");
    }

    nodes.restart(a, binary());
    nodes.restart(c, binary());
    nodes.transfer_to(a);
    wait_for("the first collection", || {
        let reply = nodes.redis(a, "HSET hash field value");
        reply.starts_with(':').then_some(()).ok_or(reply)
    });
    nodes.expect_refusal(c, old, binary());
    nodes.transfer_to(c);
    assert_eq!(nodes.redis(c, "HLEN hash"), ":1");
}

fn release() -> PathBuf {
    let path = env::var_os("EMBERKEEP_RELEASE_BINARY")
        .expect("set EMBERKEEP_RELEASE_BINARY to the binary of a release");
    let path = fs::canonicalize(path).expect("EMBERKEEP_RELEASE_BINARY must name a file");
    assert_ne!(path, fs::canonicalize(binary()).unwrap(), "that is the binary under test");
    path
}
