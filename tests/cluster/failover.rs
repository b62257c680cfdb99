//! The death of a primary is noticed before the election timeout.

use std::{
    thread,
    time::{Duration, Instant},
};

use super::{Set, ask};

/// The flag of the set.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(12);

#[test]
fn a_dead_primary_is_replaced_early_and_a_silent_one_is_not() {
    let mut set = Set::start_with(&["--election-timeout", "12s"]);
    let old = set.primary();
    let term = set.status(old)["term"].clone();
    set.nodes[old].as_ref().unwrap().signal("STOP");
    thread::sleep(Duration::from_millis(2500));
    set.nodes[old].as_ref().unwrap().signal("CONT");
    assert_eq!((set.primary(), &set.status(old)["term"]), (old, &term));

    let killed = Instant::now();
    set.kill(old);
    // Neither follower has forwarded a request yet, so neither has a connection that could take this one.
    thread::scope(|scope| {
        for node in set.running() {
            let port = set.ports[node].0;
            scope.spawn(move || {
                let reply = ask(port, "PUT", &format!("/v1/keys/{node}"), &[], b"1").unwrap();
                assert_eq!(reply.status, 201, "{}", String::from_utf8_lossy(&reply.body));
            });
        }
    });
    assert!(killed.elapsed() < ELECTION_TIMEOUT);
}
