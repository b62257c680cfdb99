//! A set that joins takes the settings and the functions of its cluster, and one that leaves needs room for its keys.

use super::{Cluster, ask, free_ports};
use crate::{cluster::Set, resp::wire::Client, support::wait::eventually};

const LIBRARY: &str = "#!lua name=mine\nredis.register_function('one', function() return 1 end)";

impl Cluster {
    fn client(&self, node: usize) -> Client {
        Client::connect(([127, 0, 0, 1], self.ports[node].1).into())
    }
}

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
    let mut cluster = Cluster::of_one();
    configure(&mut cluster.client(0));
    cluster.add(free_ports(2), &["--join", &cluster.url(0), "--eviction", "lru"]);
    let warns = |cluster: &Cluster| {
        String::from_utf8(ask(cluster.ports[1].0, "GET", "/health", &[], b"").unwrap().body)
            .unwrap()
            .contains("has --eviction")
    };
    for _ in 0..2 {
        cluster.nodes[1] = None;
        cluster.begin(1);
        assert_eq!(settings(&mut cluster.client(1)), settings(&mut cluster.client(0)));
        assert!(warns(&cluster));
    }
    let flag = cluster.flags[1].split_off(2);
    cluster.nodes[1] = None;
    cluster.begin(1);
    assert_eq!(settings(&mut cluster.client(1)), settings(&mut cluster.client(0)), "without the flag");
    cluster.flags[1].extend(flag);
    assert_eq!(cluster.client(1).say("CONFIG SET maxmemory-policy lru").to_string(), "+OK");
    cluster.nodes[1] = None;
    cluster.begin(1);
    assert!(!warns(&cluster));
}

#[test]
fn every_member_of_a_set_that_joins_inherits() {
    let first = Set::start();
    let mut client = first.redis(first.primary());
    configure(&mut client);
    let mut second = first.join(&["--eviction", "lru"]);
    eventually(|| (0..3).all(|node| settings(&mut second.redis(node)) == settings(&mut client)));
    for node in 0..3 {
        second.kill(node);
        second.begin_with(node, &[]);
        second.settle();
    }
    eventually(|| (0..3).all(|node| second.json(node, "/health")["status"] == "ok"));
    assert_eq!(settings(&mut second.redis(second.primary())), settings(&mut client), "without the flag");
}

#[test]
fn a_removal_that_cannot_fit_is_refused_and_a_limit_below_the_data_is_accepted() {
    let mut cluster = Cluster::of_one();
    configure(&mut cluster.client(0));
    cluster.join();
    cluster.settle(&[8192, 8192]);
    let request =
        |method, target: &str, body: &[u8]| ask(cluster.ports[0].0, method, target, &[], body).unwrap();
    (0..200).for_each(|n| assert_eq!(request("PUT", &format!("/v1/keys/{n}"), &[0; 900]).status, 201));
    let limit = |bytes: u32| {
        assert_eq!(cluster.client(0).say(&format!("CONFIG SET maxmemory {bytes}")).to_string(), "+OK")
    };
    limit(66_000);
    assert_eq!(cluster.status(0)["verdict"]["writes"], false);
    limit(160_000);
    let refused = request("POST", "/cluster/sets/2?weight=0", b"");
    assert!(refused.status == 507 && String::from_utf8(refused.body).unwrap().contains("needed_bytes="));
    limit(1_000_000);
    assert_eq!(request("POST", "/cluster/sets/2?weight=0", b"").status, 200);
    eventually(|| cluster.status(0)["cluster"]["sets"][0]["slots"] == 16384);
}

#[test]
fn a_set_that_the_cluster_cannot_reach_takes_no_slots() {
    let (mut cluster, nowhere) = (Cluster::of_one(), format!("localhost:{}", free_ports(1)[0]));
    cluster.add(free_ports(2), &["--join", &cluster.url(0), "--advertise", &nowhere]);
    cluster.start(1);
    eventually(|| cluster.said().contains("check its --advertise"));
    assert!(cluster.status(0)["cluster"].is_null());
}
