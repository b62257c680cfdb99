//! The time of a replica set.

use std::{thread, time::Duration};

use crate::support::{Cluster, faults::others, node::DEFAULT_ELECTION_TIMEOUT, wait::eventually};

/// Frozen followers took the time from heartbeats that had waited in their sockets, and the next primary continued it. Entries
/// lived longer by the length of the freeze. Those written afterwards expired that much too early once all nodes had restarted.
#[test]
fn late_heartbeats_do_not_move_deadlines() {
    const FROZEN: Duration = Duration::from_secs(4);
    let deadline = |set: &Cluster, method, target| {
        // An election may interrupt a request.
        let ask = |_| set[set.primary()].ask(method, target, &[], b"").ok()?.number("emberkeep-expires-at");
        Duration::from_millis((0..5).find_map(ask).expect("a reply with a deadline"))
    };
    let mut set = Cluster::set(&[DEFAULT_ELECTION_TIMEOUT]);
    let promised = deadline(&set, "PUT", "/v1/keys/lock?ttl=1h");
    for node in set.iter() {
        eventually(|| node.get("lock") == Some(vec![]));
    }
    let primary = set.primary();
    others(primary).into_iter().for_each(|follower| set[follower].signal("STOP"));
    // The primary sends a few more heartbeats.
    thread::sleep(Duration::from_millis(500));
    set[primary].kill();
    thread::sleep(FROZEN);
    others(primary).into_iter().for_each(|follower| set[follower].signal("CONT"));
    let moved = deadline(&set, "GET", "/v1/keys/lock").abs_diff(promised);
    assert!(moved < FROZEN / 2, "moved={moved:?}");
}
