//! A set that joins takes the settings and the functions of its cluster, and one that leaves needs room for its keys.

use crate::support::{Cluster, ReplyExt, budget, ports::free_ports, wait::eventually, wire::Client};

const LIBRARY: &str = "#!lua name=mine\nredis.register_function('one', function() return 1 end)";

fn configure(client: &mut Client) {
    assert_eq!(
        client.say("CONFIG SET maxmemory-policy noeviction notify-keyspace-events Ex").to_string(),
        "+OK"
    );
    assert_eq!(client.run(&["FUNCTION", "LOAD", LIBRARY]).to_string(), "\"mine\"");
}

fn settings(client: &mut Client) -> [String; 3] {
    ["CONFIG GET maxmemory-policy", "CONFIG GET notify-keyspace-events", "FUNCTION LIST"]
        .map(|line| client.say(line).to_string())
}

#[test]
fn a_node_that_joins_inherits_for_good_and_warns_of_its_own_flag() {
    let mut cluster = Cluster::of(&[1], &[]);
    configure(&mut cluster[0].connect());
    cluster.plan_set(1, &["--eviction", "lru"]);
    let warns = |cluster: &Cluster| cluster[1].health().contains("has --eviction");
    for _ in 0..2 {
        cluster[1].restart();
        cluster[1].wait_ready();
        assert_eq!(settings(&mut cluster[1].connect()), settings(&mut cluster[0].connect()));
        assert!(warns(&cluster));
    }
    let flag = Vec::from_iter(cluster[1].flags.drain(..2));
    cluster[1].restart();
    cluster[1].wait_ready();
    assert_eq!(settings(&mut cluster[1].connect()), settings(&mut cluster[0].connect()), "without the flag");
    cluster[1].flags.extend(flag);
    assert_eq!(cluster[1].say("CONFIG SET maxmemory-policy lru"), "+OK");
    cluster[1].restart();
    cluster[1].wait_ready();
    assert!(!warns(&cluster));
}

#[test]
fn every_member_of_a_set_that_joins_inherits() {
    budget::reserve(6);
    let mut cluster = Cluster::set(&[]);
    let mut client = cluster[cluster.primary()].connect();
    configure(&mut client);
    cluster.join(3, &["--eviction", "lru"]);
    cluster.wait_for_slots(&[8192, 8192]);
    eventually(|| (3..6).all(|node| settings(&mut cluster[node].connect()) == settings(&mut client)));
    for node in 3..6 {
        cluster[node].kill();
        cluster[node].spawn_with(&[]);
        cluster[node].wait_ready();
        cluster.primary_of(&[3, 4, 5]);
    }
    eventually(|| (3..6).all(|node| cluster[node].json("/health")["status"] == "ok"));
    assert_eq!(
        settings(&mut cluster[cluster.primary_of(&[3, 4, 5])].connect()),
        settings(&mut client),
        "without the flag"
    );
}

#[test]
fn a_removal_that_cannot_fit_is_refused_and_a_limit_below_the_data_is_accepted() {
    let mut cluster = Cluster::of(&[1], &[]);
    configure(&mut cluster[0].connect());
    cluster.join(1, &[]);
    cluster.wait_for_slots(&[8192, 8192]);
    let request = |method, target: &str, body: &[u8]| cluster[0].request(method, target, body);
    (0..200).for_each(|n| assert_eq!(request("PUT", &format!("/v1/keys/{n}"), &[0; 900]).status, 201));
    let limit = |bytes: u32| assert_eq!(cluster[0].say(&format!("CONFIG SET maxmemory {bytes}")), "+OK");
    limit(66_000);
    assert_eq!(cluster[0].status()["verdict"]["writes"], false);
    limit(160_000);
    let refused = request("POST", "/cluster/sets/2?weight=0", b"");
    assert!(refused.status == 507 && refused.text().contains("needed_bytes="));
    limit(1_000_000);
    assert_eq!(request("POST", "/cluster/sets/2?weight=0", b"").status, 200);
    eventually(|| cluster[0].status()["cluster"]["sets"][0]["slots"] == 16384);
}

#[test]
fn a_set_that_the_cluster_cannot_reach_takes_no_slots() {
    let (mut cluster, nowhere) = (Cluster::of(&[1], &[]), format!("localhost:{}", free_ports(1)[0]));
    cluster.plan_set(1, &["--advertise", &nowhere]);
    cluster[1].spawn();
    cluster[1].says("check its --advertise");
    assert!(cluster[0].status()["cluster"].is_null());
}
