//! Upgrades from the binary of the last release, node by node, under load, with TLS and keys. No acknowledged write is lost.
//!
//! ```sh
//! EMBERKEEP_RELEASE_BINARY=path/to/emberkeep cargo test --workspace --test scenarios releases::rolling -- --ignored --skip together
//! ```

mod deployment;
mod elements;
mod format4;
mod jobs;
mod together;

use std::{ops::Range, path::Path};

use emberkeep_storage::internal::format::FORMAT_VERSION_LATEST;

use self::deployment::{Deployment, members};
use crate::support::{
    process::{binary, release},
    wait::wait_for,
};

#[test]
#[ignore = "needs EMBERKEEP_RELEASE_BINARY"]
fn a_set_upgrades_node_by_node() {
    let old = release();
    let mut live = Deployment::start(1, &old, &[]);
    upgrade_set(&mut live, 0, &old);
    raise_format(&mut live, &old);
    // No flag has asked for a cache.
    live.expect_eviction(false);
    live.verify();
}

#[test]
#[ignore = "needs EMBERKEEP_RELEASE_BINARY"]
fn a_cluster_of_two_sets_upgrades_node_by_node() {
    upgrade_cluster(4);
}

#[test]
#[ignore = "needs EMBERKEEP_RELEASE_BINARY"]
fn a_cluster_of_format_3_upgrades_node_by_node() {
    upgrade_cluster(3);
}

#[test]
#[ignore = "needs EMBERKEEP_RELEASE_BINARY"]
fn an_upgraded_cluster_survives_the_forced_replacement_of_a_set() {
    let mut live = Deployment::start(2, &release(), &[]);
    (3..6).chain(1..3).for_each(|node| live.restart(node, binary()));
    let refusal = live.recover_second_set();
    assert!(refusal.contains("runs an earlier release"), "{refusal}");
    live.nodes[0].stop();
    live.nodes[0].site.binary = binary().into();
    live.nodes[0].spawn();
    live.attach_second_set();
    expect_format(&live, 0..6, FORMAT_VERSION_LATEST);
    live.verify();
}

/// The nodes keep the flag with which the release has created data of this format version.
fn upgrade_cluster(format: u16) {
    let old = release();
    let mut live = Deployment::start(2, &old, &["--max-memory=1GiB", &format!("--format-version={format}")]);
    expect_format(&live, 0..6, format);
    // The other members of its set follow the first upgraded node.
    live.restart(1, binary());
    expect_format(&live, 0..3, 4);
    upgrade_set(&mut live, 0, &old);
    // Slots move from the upgraded set to the old one, and back.
    live.weigh_second_set(2);
    live.weigh_second_set(1);
    let refused = live.nodes[0].run("cluster upgrade").ok().unwrap_err();
    assert!(
        refused.contains("set 2 was not upgraded") && refused.contains("Nothing was changed"),
        "{refused}"
    );
    upgrade_set(&mut live, 1, &old);
    expect_format(&live, 0..6, 4);
    live.nodes[0].insist("POST", "/cluster/upgrade", b"");
    expect_format(&live, 0..6, FORMAT_VERSION_LATEST);
    live.expect_eviction(true);
    live.verify();
}

fn expect_format(live: &Deployment, nodes: Range<usize>, version: u16) {
    for node in nodes {
        live.wait_for_status(node, "the format version", |status| status["format_version"] == version);
    }
}

fn upgrade_set(live: &mut Deployment, set: usize, old: &Path) {
    let ([a, b, c], new) = (members(set), binary());

    // A new leader with two old followers.
    live.transfer_to(a);
    live.restart(b, new);
    live.hand_over(a, b);
    live.catch_up_by_snapshot(c, old, b);
    live.kill_leader(b, new);

    // A new leader hands over to an old node, on request and when it stops. Then two old nodes do it beside a new one.
    live.hand_over(b, c);
    live.transfer_to(b);
    live.restart(b, new);
    live.hand_over(c, a);

    // An old leader with two new followers.
    live.restart(c, new);
    live.hand_over(a, c);
    live.hand_over(c, b);
    live.hand_over(b, a);
    live.catch_up_by_snapshot(c, new, a);
    live.kill_leader(a, old);

    // A rollback: the release reads the ledger and the data that this version wrote.
    live.restart(c, old);
    live.restart(c, new);

    // The primary goes last, and hands over when it stops.
    live.transfer_to(a);
    live.restart(a, new);
}

/// The command waits for the last node of the release, and locks that release out.
fn raise_format(live: &mut Deployment, old: &Path) {
    let [a, _, c] = members(0);
    live.restart(c, old);
    live.transfer_to(a);
    wait_for("the refusal", || {
        let said = live.nodes[a].run("cluster upgrade").ok().unwrap_err();
        said.contains("node2 runs an earlier release").then_some(()).ok_or(said)
    });
    live.restart(c, binary());
    wait_for("the upgrade", || live.nodes[a].run("cluster upgrade").ok());
    let mut joiner = live.nodes.site.node("joiner", &["--join", &live.nodes[a].url()]);
    joiner.site.binary = old.into();
    joiner.spawn();
    joiner.says(&format!("has format version {FORMAT_VERSION_LATEST}"));
    live.expect_refusal(c, old, binary());
}
