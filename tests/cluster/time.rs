//! The time of a replica set.

use std::{thread, time::Duration};

use super::{DEFAULT_ELECTION_TIMEOUT, Set};

/// Frozen followers took the time from heartbeats that had waited in their sockets, and the next primary continued it. Entries
/// lived longer by the length of the freeze. Those written afterwards expired that much too early once all nodes had restarted.
#[test]
fn late_heartbeats_do_not_move_deadlines() {
    const FROZEN: Duration = Duration::from_secs(4);
    let deadline = |set: &Set, method, target| {
        // An election may interrupt a request.
        let ask = |_| set.ask(set.primary(), method, target, &[], b"")?.number("emberkeep-expires-at");
        Duration::from_millis((0..5).find_map(ask).expect("a reply with a deadline"))
    };
    let mut set = Set::start_with(&[DEFAULT_ELECTION_TIMEOUT]);
    let promised = deadline(&set, "PUT", "/v1/keys/lock?ttl=1h");
    set.expect(&[("lock".to_owned(), vec![])].into());
    let primary = set.primary();
    let mut primary = set.nodes[primary].take().unwrap();
    set.nodes.iter().flatten().for_each(|follower| follower.signal("STOP"));
    // The primary sends a few more heartbeats.
    thread::sleep(Duration::from_millis(500));
    primary.kill();
    thread::sleep(FROZEN);
    set.nodes.iter().flatten().for_each(|follower| follower.signal("CONT"));
    let moved = deadline(&set, "GET", "/v1/keys/lock").abs_diff(promised);
    assert!(moved < FROZEN / 2, "moved={moved:?}");
}
