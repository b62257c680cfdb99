//! The commands that Redisson sends for a lock in its Sentinel and cluster modes.

use crate::support::{
    Cluster,
    wait::eventually,
    wire::{Client, ValueExt, request},
};

const LOCK: &str = "redis.call('hincrby', KEYS[1], ARGV[1], 1) return redis.call('pexpire', KEYS[1], 30000)";
const UNLOCK: &str = "redis.call('publish', 'unlocked', 0) return redis.call('del', KEYS[1])";

fn replicas(client: &mut Client) -> i64 {
    let info = client.say("INFO replication").text();
    info.lines().find_map(|line| line.strip_prefix("connected_slaves:")).unwrap().parse().unwrap()
}

/// Each script is pipelined with a `WAIT` for all replicas that `INFO` lists.
fn lock_and_unlock(client: &mut Client) {
    for probe in ["WAIT 0 0", "WAITAOF 0 0 0"] {
        assert!(!client.say(probe).is_error(), "{probe}");
    }
    let count = replicas(client);
    for script in [LOCK, UNLOCK] {
        client.send(
            [
                request(&["EVAL", script, "1", "lock", "owner"]),
                request(&["WAIT", &count.to_string(), "20000"]),
            ]
            .concat(),
        );
        assert_eq!([client.next().int(), client.next().int()], [1, count]);
    }
}

#[test]
fn a_lock_waits_for_the_members_that_answer() {
    for flags in [&["--memory-only"][..], &[]] {
        let mut set = Cluster::set(flags);
        let primary = set.primary();
        let mut client = set[primary].connect();
        eventually(|| replicas(&mut client) == 2);
        (0..20).for_each(|_| lock_and_unlock(&mut client));
        set[(primary + 1) % 3].kill();
        eventually(|| replicas(&mut client) == 1);
        assert_eq!(client.say("ROLE").items()[2].items().len(), 1);
        lock_and_unlock(&mut client);
    }
}
