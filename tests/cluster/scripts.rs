//! Scripts and functions in a replica set.

use crate::{
    resp::scripts::{eval, functions::COUNTER},
    support::{Cluster, wait::eventually, wire::ValueExt},
};

#[test]
fn effects_and_functions_survive_a_failover_and_a_runaway_script_causes_none() {
    let mut set = Cluster::set(&["--script-time", "4s"]);
    let first = set.primary();
    let (mut primary, mut follower) = (set[first].connect(), set[(first + 1) % 3].connect());
    eventually(|| !primary.run(&["FUNCTION", "LOAD", "REPLACE", COUNTER]).is_error());
    let drawn = eval(&mut primary, "return redis.call('incrby', 'n', math.random(1e9))");
    eventually(|| follower.say("FCALL_RO peek 1 n").to_string().trim_matches('"') == &drawn[1..]);
    assert!(follower.say("FCALL count 1 n 1").text().starts_with("READONLY"));
    assert!(eval(&mut follower, "redis.call('del', 'n')").starts_with("-READONLY"));

    // The script holds every lock for longer than an election takes.
    let term = set[first].status()["term"].as_u64().unwrap();
    assert!(eval(&mut primary, "redis.call('flushall') while true do end").contains("has written nothing"));
    assert_eq!(primary.say("FCALL count 1 n 0").to_string(), drawn);
    assert_eq!((set.primary(), set[first].status()["term"].as_u64()), (first, Some(term)));

    set[first].kill();
    eventually(|| set[set.primary()].say("FCALL count 1 n 0") == drawn);
}
