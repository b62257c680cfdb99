//! Writes resume after a node dies. A dead primary is noticed before the election timeout.

use std::{thread, time::Duration};

use crate::support::{Book, Cluster, ReplyExt, book::noise, endpoint::ONE, wait::wait_for};

#[test]
fn a_dead_primary_is_replaced_early_and_a_silent_one_is_not() {
    let mut set = Cluster::set(&["--election-timeout", "12s"]);
    let old = set.primary();
    let term = set[old].status()["term"].clone();
    set[old].signal("STOP");
    thread::sleep(Duration::from_millis(2500));
    set[old].signal("CONT");
    assert_eq!((set.primary(), &set[old].status()["term"]), (old, &term));

    set[old].kill();
    // A follower holds a write for much less than this election timeout, so only an early election lets it succeed.
    // Neither follower has forwarded a request yet, so neither has a connection that could take this one.
    thread::scope(|scope| {
        for node in set.running() {
            let at = set[node].at;
            scope.spawn(move || {
                let reply = at.request("PUT", &format!("/v1/keys/{node}"), b"1");
                assert_eq!(reply.status, 201, "{}", reply.text());
            });
        }
    });
}

/// Regression: the copy began with a request that waited for the write, which waited for the copy.
#[test]
fn a_write_waits_for_a_member_that_has_to_copy_the_data_first() {
    // The primary does not step down meanwhile.
    let mut set = Cluster::set(&["--election-timeout", "12s"]);
    let primary = set.primary();
    let (away, other) = ((primary + 1) % 3, (primary + 2) % 3);
    set[away].kill();
    // More than the members keep for each other.
    Book::filled(set[primary].at, (0..40).map(|n| (format!("large{n}"), noise(n, 1 << 20))));
    set[other].kill();
    let at = set[primary].at;
    let waiting = thread::spawn(move || at.ask("PUT", "/v1/keys/waiting", &[], b"1"));
    set[away].spawn();
    wait_for("the write", || set[away].client().ok("GET", "/v1/keys/waiting", &[ONE], b""));
    waiting.join().unwrap().unwrap();
}
