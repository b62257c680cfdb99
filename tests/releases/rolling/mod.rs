//! Upgrades from the binary of a release, node by node, under load, with TLS and keys. No acknowledged write is lost.
//!
//! The baselines are 0.3.0 (format version 4), 0.2.0 (version 3), preview 3 (version 2) and preview 2 (version 1).
//! If the release has collections, the load writes them too. Otherwise they must be refused until its last node is upgraded.
//!
//! ```sh
//! EMBERKEEP_RELEASE_BINARY=path/to/emberkeep cargo test --test main releases::rolling -- --ignored --skip together
//! ```

mod deployment;
mod elements;
mod format4;
mod jobs;
mod together;

use std::path::Path;

use emberkeep_storage::format::FORMAT_VERSION_LATEST;

use self::deployment::{Deployment, members};
use crate::support::{
    ReplyExt,
    process::{binary, release},
    wait::wait_for,
};

#[test]
#[ignore = "needs EMBERKEEP_RELEASE_BINARY"]
fn a_set_upgrades_node_by_node() {
    let old = release();
    let mut live = Deployment::start(1, &old, &[]);
    upgrade_set(&mut live, 0, &old);
    if live.first_format == 1 {
        open_gate(&mut live, &old);
    } else {
        raise_format(&mut live, &old);
    }
    // No flag has asked for a cache.
    live.expect_eviction(false);
    live.verify();
}

#[test]
#[ignore = "needs EMBERKEEP_RELEASE_BINARY"]
fn a_cluster_of_two_sets_upgrades_node_by_node() {
    let old = release();
    let mut live = Deployment::start(2, &old, &["--max-memory=1GiB"]);
    upgrade_set(&mut live, 0, &old);
    // Slots move from the upgraded set to the old one, and back.
    live.weigh_second_set(2);
    live.weigh_second_set(1);
    let refused = live.nodes[0].run("cluster upgrade").ok().unwrap_err();
    assert!(
        refused.contains("set 2 was not upgraded") && refused.contains("Nothing was changed"),
        "{refused}"
    );
    if live.first_format == 1 {
        let refused = live.nodes[0].request("POST", "/cluster/upgrade?to=2", b"").ok().unwrap_err();
        assert!(refused.contains("set 2 was not upgraded"), "{refused}");
        // Strings still move from a set with the new format to an old one.
        live.weigh_second_set(2);
    }
    upgrade_set(&mut live, 1, &old);
    live.nodes[0].insist("POST", "/cluster/upgrade", b"");
    for node in 0..live.nodes.len() {
        live.wait_for_status(node, "the newest format", |status| {
            status["format_version"] == FORMAT_VERSION_LATEST
        });
    }
    live.expect_eviction(true);
    live.verify();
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

/// Begins with a set whose nodes all run this version, and have taken no collection.
fn open_gate(live: &mut Deployment, old: &Path) {
    let [a, _, c] = members(0);
    live.restart(c, old);
    live.transfer_to(a);
    wait_for("the refusal", || {
        let reply = live.nodes[a].say("HSET hash field value");
        assert!(reply.starts_with('-'), "{reply}");
        reply.contains("node2 runs an earlier release").then_some(()).ok_or(reply)
    });
    // Partial writes of a long string keep the old format: the release follows them, and starts with them.
    for line in ["SETBIT bits 1000000 1", "SETBIT bits 7 1", "SETBIT bits 500000 1"] {
        assert_eq!(live.nodes[a].say(line), ":0");
    }
    live.restart(a, old);
    for node in [a, c] {
        live.transfer_to(node);
        assert_eq!(live.nodes[node].say("BITCOUNT bits"), ":3");
    }

    live.restart(a, binary());
    live.restart(c, binary());
    live.transfer_to(a);
    wait_for("the first collection", || {
        let reply = live.nodes[a].say("HSET hash field value");
        reply.starts_with(':').then_some(()).ok_or(reply)
    });
    live.expect_refusal(c, old, binary());
    live.transfer_to(c);
    assert_eq!(live.nodes[c].say("HLEN hash"), ":1");
}
