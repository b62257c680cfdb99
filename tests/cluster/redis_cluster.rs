//! What clients of Redis Cluster ask about the nodes.

use crate::support::{Cluster, wire::ValueExt};

#[test]
fn one_set_calls_itself_a_cluster_and_lists_its_replicas() {
    let set = Cluster::set(&["--redis-cluster"]);
    let primary = set.primary();
    let mut client = set[primary].connect();
    assert!(client.say("HELLO").to_string().contains(r#""mode", "cluster""#));
    let [own, follower] =
        [primary, (primary + 1) % 3].map(|node| set[node].connect().say("CLUSTER MYID").text());
    for word in ["REPLICAS", "SLAVES"] {
        let listed = client.run(&["CLUSTER", word, &own]);
        assert!(listed.items().len() == 2 && listed.to_string().contains(&follower), "{listed}");
        assert!(client.run(&["CLUSTER", word, &follower]).text().contains("not a master"));
        assert!(client.run(&["CLUSTER", word, "nobody"]).text().contains("Unknown node"));
    }
}

#[test]
fn memory_usage_of_another_sets_key_is_redirected() {
    let cluster = Cluster::of(&[3, 1], &[]);
    let (key, mut client) = (cluster.key_of_set(2), cluster[cluster.primary()].connect());
    let reply = client.run(&["MEMORY", "USAGE", &key]).text();
    assert!(reply.starts_with("MOVED"), "{reply}");
}
