//! The memory limit, the eviction policy and the notifications belong to the set.

use std::{thread, time::Duration};

use hyper::Method;

use super::{Process, Set, ask, connect};
use crate::{
    replication::fixture::Node,
    resp::wire::{Client, ValueExt},
    support::wait::{eventually, wait_for},
};

const MIB: u64 = 1 << 20;

impl Set {
    /// Waits until all running nodes have this limit.
    fn all_have(&self, max_bytes: u64) {
        wait_for("the limit", || {
            let limits: Vec<_> =
                self.running().map(|node| self.json(node, "/v1/config")["max_bytes"].as_u64()).collect();
            limits.iter().all(|limit| *limit == Some(max_bytes)).then_some(()).ok_or(format!("{limits:?}"))
        });
    }

    fn restart_all(&mut self, flags: &[&str]) -> usize {
        (0..3).for_each(|node| self.kill(node));
        (0..3).for_each(|node| self.begin_with(node, flags));
        self.settle()
    }

    fn bytes(&self, node: usize) -> u64 {
        self.json(node, "/stats")["bytes"].as_u64().unwrap()
    }
}

/// Regression: only the primary changed, and with the old flags no node started again.
#[test]
fn a_live_change_outlasts_a_failover_and_old_flags_and_new_flags_on_all_nodes_replace_it() {
    const FLAGS: &[&str] = &["--max-memory", "2MiB", "--compress", "none"];
    let mut set = Set::start_with(FLAGS);
    let follower = (set.primary() + 1) % 3;
    let raised = set.ask(follower, "PATCH", "/v1/config", &[], br#"{"max_memory":"32MiB"}"#).unwrap();
    assert_eq!(raised.status, 200);
    assert_eq!(set.json(follower, "/v1/config")["max_bytes"], 32 * MIB, "at once on the node that was asked");
    assert_eq!(
        set.redis(follower).say("CONFIG SET maxmemory-policy allkeys-lru notify-keyspace-events Eg").text(),
        "OK"
    );
    set.all_have(32 * MIB);
    (0..20).for_each(|n| assert!(set.put(follower, &format!("key{n}"), &[n; MIB as usize])));

    let primary = set.restart_all(FLAGS);
    set.all_have(32 * MIB);
    for node in 0..3 {
        assert!(set.bytes(node) > 20 * MIB);
        let said = set.redis(node).say("CONFIG GET maxmemory-policy notify-keyspace-events").to_string();
        assert!(said.contains("allkeys-lru") && said.contains("\"Eg\""), "{said}");
    }
    let mut listener = set.redis(primary);
    listener.say("SUBSCRIBE __keyevent@0__:del");
    assert_eq!(set.redis(primary).say("DEL key0").int(), 1);
    assert_eq!(listener.next().items()[2].text(), "key0");

    set.restart_all(&["--max-memory", "8MiB"]);
    set.all_have(8 * MIB);
    eventually(|| (0..3).all(|node| set.bytes(node) <= 8 * MIB));
}

/// Regression: the limits had to be equal to the byte, and a later difference was not reported.
#[test]
fn machines_with_slightly_different_memory_form_a_set_and_a_large_difference_is_named() {
    let mut set = Set::of_three(&[]);
    for (node, max) in ["9922304400", "9922301940", "9999999999"].into_iter().enumerate() {
        set.begin_with(node, &["--max-memory", max]);
    }
    let odd = (set.settle() + 1) % 3;
    set.all_have(9_922_301_940);
    assert_eq!(set.json(odd, "/health")["checks"]["settings"]["status"], "ok");
    set.kill(odd);
    set.begin_with(odd, &["--max-memory", "1MiB", "--eviction", "noeviction"]);
    set.settle();
    eventually(|| (0..3).all(|node| set.json(node, "/health")["checks"]["settings"]["status"] == "warn"));
    set.transfer(odd);
    set.all_have(9_922_301_940);
    assert_eq!(set.json(odd, "/v1/config")["eviction"], "s3fifo");
}

/// Regression: its flags evicted what the set had kept under a raised limit.
#[test]
fn the_last_member_keeps_the_limit_of_its_set() {
    const FLAGS: &[&str] = &["--max-memory", "2MiB", "--compress", "none"];
    let mut set = Set::start_with(FLAGS);
    let last = set.primary();
    assert_eq!(set.redis(last).say("CONFIG SET maxmemory 32mb").text(), "OK");
    (0..8).for_each(|n| assert!(set.put(last, &format!("key{n}"), &[n; MIB as usize])));
    (0..3).for_each(|node| set.kill(node));
    let dir = set.dir.path().join(last.to_string());
    let recover = ["cluster", "recover", "--accept-data-loss", "--data-dir", dir.to_str().unwrap()];
    assert!(Process::run(&recover).wait().success());
    let mut alone = Process::serve(&dir, FLAGS);
    let stats = connect(alone.address().unwrap()).unwrap().request("GET", "/stats", &[], b"").unwrap();
    let stats: serde_json::Value = serde_json::from_slice(&stats.body).unwrap();
    assert!(stats["bytes"].as_u64() > Some(8 * MIB) && stats["evictions"] == 0, "{stats}");
}

#[test]
fn the_scope_of_eviction_outlasts_a_failover_a_restart_and_the_set() {
    const FLAGS: &[&str] = &["--max-memory", "1MiB", "--compress", "none"];
    let mut set = Set::start_with(FLAGS);
    let first = set.primary();
    assert_eq!(set.redis((first + 1) % 3).say("CONFIG SET maxmemory-policy volatile-lru").text(), "OK");
    let all_are_volatile = |set: &Set| {
        eventually(|| set.running().all(|node| set.json(node, "/v1/config")["eviction_scope"] == "volatile"));
    };
    let is_refused_when_full = |mut redis: Client, name: &str| {
        let value = "v".repeat(50_000);
        let full = (0..100).find(|n| redis.run(&["SET", &format!("{name}{n}"), &value]).is_error());
        assert!(full.is_some() && redis.say("EXISTS probe").int() == 1, "{name}");
    };
    all_are_volatile(&set);
    set.kill(first);
    is_refused_when_full(set.redis(set.primary()), "after a failover");

    set.running().collect::<Vec<_>>().into_iter().for_each(|node| set.kill(node));
    (0..3).for_each(|node| set.begin(node));
    eventually(|| (0..3).all(|node| set.is_ready(node)));
    all_are_volatile(&set);

    // A replica of the set has flags of its own, until it replaces the set.
    let url = format!("--replica-of=http://localhost:{}", set.ports[first].0);
    let mut replica = Node::start(&[FLAGS, &[&url]].concat());
    let keys = set.redis(first).say("DBSIZE").to_string();
    eventually(|| replica.redis("DBSIZE").trim_start_matches(':') == keys.trim_start_matches(':'));
    (0..3).for_each(|node| set.kill(node));
    eventually(|| replica.request(Method::POST, "/v1/promote", &[], b"").status == 200);
    is_refused_when_full(Client::connect(([127, 0, 0, 1], replica.redis_port()).into()), "after a promotion");
    replica.kill();
    replica.restart(FLAGS);
    assert!(replica.redis("CONFIG GET maxmemory-policy").ends_with("volatile-lru"));
}

#[test]
fn the_first_change_after_a_restart_waits_for_a_member_that_has_not_answered_yet() {
    let mut set = Set::start_with(&["--max-memory", "2MiB"]);
    set.nodes[2].as_ref().unwrap().signal("STOP");
    (0..2).for_each(|node| set.kill(node));
    (0..2).for_each(|node| set.begin(node));
    let port = set.ports[1 - set.primary_of(&[0, 1])].0;
    let change = thread::spawn(move || ask(port, "PATCH", "/v1/config", &[], br#"{"max_memory":"32MiB"}"#));
    thread::sleep(Duration::from_millis(300));
    set.nodes[2].as_ref().unwrap().signal("CONT");
    let reply = change.join().unwrap().unwrap();
    assert_eq!(reply.status, 200, "{}", String::from_utf8_lossy(&reply.body));
    set.all_have(32 * MIB);
}
