//! Upgrades from the binary of a release, node by node, under load, with TLS and keys. No acknowledged write is lost.
//!
//! ```sh
//! EMBERKEEP_RELEASE_BINARY=path/to/emberkeep cargo test --test main releases::rolling -- --ignored
//! ```

mod deployment;
mod https;
mod load;

use std::{
    env, fs,
    path::{Path, PathBuf},
};

use self::deployment::{Deployment, members};
use crate::support::process::binary;

#[test]
#[ignore = "needs EMBERKEEP_RELEASE_BINARY"]
fn a_set_upgrades_node_by_node() {
    let old = release();
    let mut nodes = Deployment::start(1, &old);
    upgrade_set(&mut nodes, 0, &old);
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
    upgrade_set(&mut nodes, 1, &old);
    nodes.verify();
}

fn upgrade_set(nodes: &mut Deployment, set: usize, old: &Path) {
    let ([a, b, c], new) = (members(set), binary());

    // A new leader with two old followers.
    nodes.transfer_to(a);
    nodes.restart(b, new);
    nodes.transfer_to(b);
    nodes.catch_up_by_snapshot(c, old, b);
    nodes.kill_leader(b, new);

    // An old leader with two new followers.
    nodes.restart(c, new);
    nodes.transfer_to(b);
    nodes.transfer_to(a);
    nodes.catch_up_by_snapshot(c, new, a);
    nodes.kill_leader(a, old);

    // A rollback: the release reads the ledger and the data that this version wrote.
    nodes.restart(c, old);
    nodes.restart(c, new);

    // The primary goes last, and hands over when it stops.
    nodes.transfer_to(a);
    nodes.restart(a, new);
}

fn release() -> PathBuf {
    let path = env::var_os("EMBERKEEP_RELEASE_BINARY")
        .expect("set EMBERKEEP_RELEASE_BINARY to the binary of a release");
    let path = fs::canonicalize(path).expect("EMBERKEEP_RELEASE_BINARY must name a file");
    assert_ne!(path, fs::canonicalize(binary()).unwrap(), "that is the binary under test");
    path
}
