//! Writes resume after a death: that of a primary is noticed before the election timeout.

use std::{
    thread,
    time::{Duration, Instant},
};

use emberkeep::tool::crash_test::random::Random;

use super::{Set, ask, nemesis::noise};
use crate::support::wait::eventually;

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

/// Regression: the copy began with a request that waited for the write, which waited for the copy.
#[test]
fn a_write_waits_for_a_member_that_has_to_copy_the_data_first() {
    // The primary does not step down meanwhile.
    let mut set = Set::start_with(&["--election-timeout", "12s"]);
    let primary = set.primary();
    let (away, other) = ((primary + 1) % 3, (primary + 2) % 3);
    set.kill(away);
    // More than the members keep for each other.
    (0..40)
        .for_each(|n| assert!(set.put(primary, &format!("large{n}"), &noise(&mut Random::new(n), 1 << 20))));
    set.kill(other);
    let port = set.ports[primary].0;
    let waiting = thread::spawn(move || ask(port, "PUT", "/v1/keys/waiting", &[], b"1"));
    set.begin(away);
    eventually(|| set.get(away, "waiting").is_some());
    waiting.join().unwrap();
}
