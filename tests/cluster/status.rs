//! Every protocol and probe reports the same, correct state of the set.

use crate::support::{
    Cluster, Node, ReplyExt, Site,
    client::connect,
    ports::free_ports,
    wait::eventually,
    wire::{Client, ValueExt},
};

#[test]
fn a_dead_member_and_a_lost_majority_show_everywhere() {
    let mut set = Cluster::set(&["--redis-cluster"]);
    let primary = set.primary();
    let (dead, last) = ((primary + 1) % 3, (primary + 2) % 3);
    assert_eq!(set[last].json("/health")["node_id"], format!("node{last}"));
    let refusal = set[last].connect().say("SET a 1").text();
    assert_eq!(
        refusal,
        format!("MOVED 15495 localhost:{}", set[primary].resp.port()),
        "it makes cluster clients look again"
    );
    let script = set[last].connect().run(&["EVAL", "return redis.call('incr', KEYS[1])", "1", "a"]);
    assert_eq!(script.text(), refusal);

    set[dead].kill();
    let port = set[dead].resp.port();
    for node in [primary, last] {
        let mut client = set[node].connect();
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
        assert!(set[node].status()["writable"] == true && set[node].is_ready());
    }
    set[last].kill();
    set[last].spawn();
    let primary = set.settle();
    let last = 3 - dead - primary;
    assert_eq!(
        set[primary].status()["spares"],
        serde_json::json!([]),
        "a member that looks for another is no spare"
    );
    let mut watcher = connect(set[last].http).unwrap();
    watcher.send(b"GET /v1/watch HTTP/1.1\r\nhost: localhost\r\n\r\n").unwrap();
    // Without a primary, the stream would not begin.
    watcher.receive().unwrap();

    set[primary].kill();
    eventually(|| !set[last].is_ready());
    let (health, status) = (set[last].json("/health"), set[last].status());
    let why = health["checks"]["writes"]["output"].as_str().unwrap();
    assert!(health["status"] == "warn" && why.contains("1 of its 3 nodes answer"), "{health}");
    assert!(
        status["writable"] == false && status["problem"].as_str().unwrap().contains("1 of its 3"),
        "{status}"
    );
    assert!(set[last].connect().say("CLUSTER INFO").text().contains("cluster_state:fail"));
    assert!(
        set[last]
            .connect()
            .say("SENTINEL CKQUORUM mymaster")
            .text()
            .starts_with("NOQUORUM nothing can be written")
    );
    assert_eq!(set[last].metric("replica_set_writable"), Some(0.0));
    while !String::from_utf8_lossy(watcher.received()).contains("event: end\ndata: {\"code\":\"behind\"") {
        watcher.receive().unwrap();
    }
}

/// The replies from which StackExchange.Redis concludes that a server is a sentinel.
#[test]
fn the_sentinel_port_is_a_sentinel_and_nothing_else_and_announces_each_new_primary() {
    let (mut set, ports) = (Cluster::plan(&Site::new(), &[3], &[]), free_ports(3));
    (0..3).for_each(|node| set[node].spawn_with(&["--sentinel-port", &ports[node].to_string()]));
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
    let mut reader = set[old].connect();
    for line in ["HELLO 3", "CLIENT TRACKING ON", "GET k"] {
        reader.say(line);
    }
    ["CLIENT TRACKING ON", "CLIENT TRACKING OFF"].into_iter().for_each(|line| drop(client.say(line)));
    set[old].connect().say("SET k v");
    assert_eq!(reader.next().items()[0].text(), "invalidate", "this port does not disturb the other one");
    assert_eq!(listener.say("SUBSCRIBE __Booksleeve_MasterChanged").items()[2].int(), 1);
    assert_eq!(listener.say("SUBSCRIBE +switch-master").items()[2].int(), 2);
    let new = (old + 1) % 3;
    set.transfer(new);
    assert!(listener.next().items()[2].text().ends_with(&format!("localhost {}", set[new].resp.port())));
}

#[test]
fn a_single_node_has_a_status_its_name_and_its_advertised_redis_port() {
    let flags = ["--node-id", "solo", "--redis-cluster", "--advertise-resp", "[::1]:7000"];
    let server = Node::start(&flags);
    let status = server.ask("GET", "/cluster/status", &[("accept", "*/*")], b"").unwrap().json();
    assert!(
        status["primary"] == "solo" && status["nodes"][0]["id"] == "solo" && status["writable"] == true,
        "{status}"
    );
    let nodes = server.connect().say("CLUSTER NODES").text();
    assert!(nodes.contains(" ::1:7000@7000 myself,master"), "{nodes}");
}

/// Python's `http.client` and Node's `http.get` send neither `Accept` nor `User-Agent`, and were taken for the Rust client.
#[test]
fn a_single_node_refuses_its_status_only_to_a_request_for_the_map() {
    let server = Node::start(&["--node-id", "solo"]);
    let plain = server.request("GET", "/cluster/status", b"");
    assert_eq!(plain.status, 200);
    assert_eq!(plain.json()["primary"], "solo");
    let for_map = server.ask("GET", "/cluster/status", &[("emberkeep-map-only", "1")], b"").unwrap();
    assert_eq!(for_map.status, 409, "the Rust client relies on it");
}
