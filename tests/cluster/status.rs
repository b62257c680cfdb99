//! Every protocol and probe tells the same truth about the set.

use hyper::Method;

use super::Set;
use crate::{
    resp::wire::{Client, ValueExt},
    support::{client::connect, place::Place, ports::free_ports, process::Process, wait::eventually},
};

#[test]
fn a_dead_member_and_a_lost_majority_show_everywhere() {
    let mut set = Set::start_with(&["--redis-cluster"]);
    let primary = set.primary();
    let (dead, last) = ((primary + 1) % 3, (primary + 2) % 3);
    assert_eq!(set.json(last, "/health")["node_id"], format!("node{last}"));
    let refusal = set.redis(last).say("SET a 1").text();
    assert_eq!(
        refusal,
        format!("MOVED 15495 localhost:{}", set.ports[primary].1),
        "it makes cluster clients look again"
    );
    let script = set.redis(last).run(&["EVAL", "return redis.call('incr', KEYS[1])", "1", "a"]);
    assert_eq!(script.text(), refusal);

    set.kill(dead);
    let port = set.ports[dead].1;
    for node in [primary, last] {
        let mut client = set.redis(node);
        eventually(|| !client.say("CLUSTER SLOTS").to_string().contains(&format!(":{port},")));
        let nodes = client.say("CLUSTER NODES").text();
        let line = nodes.lines().find(|line| line.contains(&format!(":{port}@"))).unwrap();
        assert!(line.contains("slave,fail") && line.ends_with("disconnected"), "{nodes}");
        let replicas = client.say("SENTINEL REPLICAS mymaster").to_string();
        assert!(
            ["ok", "err"]
                .iter()
                .all(|link| replicas.contains(&format!("\"master-link-status\", \"{link}\""))),
            "{replicas}"
        );
        assert!(set.status(node)["writable"] == true && set.is_ready(node));
    }
    set.kill(last);
    set.begin(last);
    let primary = set.settle();
    let last = 3 - dead - primary;
    assert_eq!(
        set.status(primary)["spares"],
        serde_json::json!([]),
        "a member that looks for another is no spare"
    );
    let mut watcher = connect(([127, 0, 0, 1], set.ports[last].0).into()).unwrap();
    watcher.send(b"GET /v1/watch HTTP/1.1\r\nhost: localhost\r\n\r\n").unwrap();

    set.kill(primary);
    eventually(|| !set.is_ready(last));
    let (health, status) = (set.json(last, "/health"), set.status(last));
    let why = health["checks"]["writes"]["output"].as_str().unwrap();
    assert!(health["status"] == "warn" && why.contains("1 of its 3 nodes answer"), "{health}");
    assert!(
        status["writable"] == false && status["problem"].as_str().unwrap().contains("1 of its 3"),
        "{status}"
    );
    assert!(set.redis(last).say("CLUSTER INFO").text().contains("cluster_state:fail"));
    assert!(
        set.redis(last)
            .say("SENTINEL CKQUORUM mymaster")
            .text()
            .starts_with("NOQUORUM nothing can be written")
    );
    let metrics = set.ask(last, "GET", "/metrics", &[], b"").unwrap().body;
    assert!(String::from_utf8_lossy(&metrics).contains("\nemberkeep_replica_set_writable 0\n"));
    while !String::from_utf8_lossy(watcher.received()).contains("event: end\ndata: {\"code\":\"behind\"") {
        watcher.receive().unwrap();
    }
}

/// The replies from which StackExchange.Redis concludes that a server is a sentinel.
#[test]
fn the_sentinel_port_is_a_sentinel_and_nothing_else_and_announces_each_new_primary() {
    let (mut set, ports) = (Set::of_three(&[]), free_ports(3));
    (0..3).for_each(|node| set.begin_with(node, &["--sentinel-port", &ports[node].to_string()]));
    let old = set.settle();
    let sentinel = || Client::connect(([127, 0, 0, 1], ports[old]).into());
    let (mut client, mut listener) = (sentinel(), sentinel());
    let info = client.say("INFO").text();
    assert!(
        info.contains("redis_mode:sentinel") && info.contains("status=ok") && !info.contains("role:"),
        "{info}"
    );
    assert_eq!(client.say("ROLE").to_string(), "[\"sentinel\", [\"mymaster\"]]");
    assert!(client.say("SET a 1").text().contains("this port is a sentinel"));
    let others = || (0..3).filter(|node| *node != old).map(|node| format!("\"port\", \"{}\"", ports[node]));
    eventually(|| {
        let sentinels = client.say("SENTINEL SENTINELS mymaster").to_string();
        others().all(|port| sentinels.contains(&port))
    });
    let mut reader = set.redis(old);
    for line in ["HELLO 3", "CLIENT TRACKING ON", "GET k"] {
        reader.say(line);
    }
    ["CLIENT TRACKING ON", "CLIENT TRACKING OFF"].into_iter().for_each(|line| drop(client.say(line)));
    set.redis(old).say("SET k v");
    assert_eq!(reader.next().items()[0].text(), "invalidate", "this port does not disturb the other one");
    assert_eq!(listener.say("SUBSCRIBE __Booksleeve_MasterChanged").items()[2].int(), 1);
    assert_eq!(listener.say("SUBSCRIBE +switch-master").items()[2].int(), 2);
    let new = (old + 1) % 3;
    set.transfer(new);
    assert!(listener.next().items()[2].text().ends_with(&format!("localhost {}", set.ports[new].1)));
}

#[test]
fn a_single_node_has_a_status_its_name_and_its_advertised_redis_port() {
    let (place, port) = (Place::new(), free_ports(1)[0]);
    let flags = ["--node-id", "solo", "--redis-cluster", "--advertise-resp", "[::1]:7000"];
    let mut server = Process::serve_at((0, port), &place.data_dir(), &flags);
    let reply = connect(server.address().unwrap()).unwrap().request(
        "GET",
        "/cluster/status",
        &[("accept", "*/*")],
        b"",
    );
    let status: serde_json::Value = serde_json::from_slice(&reply.unwrap().body).unwrap();
    assert!(
        status["primary"] == "solo" && status["nodes"][0]["id"] == "solo" && status["writable"] == true,
        "{status}"
    );
    assert_eq!(
        server.request(Method::GET, "/cluster/status", b"").status,
        409,
        "the Rust client relies on it"
    );
    let nodes = Client::connect(([127, 0, 0, 1], port).into()).say("CLUSTER NODES").text();
    assert!(nodes.contains(" ::1:7000@7000 myself,master"), "{nodes}");
}
