//! What clients of Redis Cluster ask about the nodes.

use super::Set;
use crate::resp::wire::ValueExt;

#[test]
fn one_set_calls_itself_a_cluster_and_lists_its_replicas() {
    let set = Set::start_with(&["--redis-cluster"]);
    let primary = set.primary();
    let mut client = set.redis(primary);
    assert!(client.say("HELLO").to_string().contains(r#""mode", "cluster""#));
    let [own, follower] = [primary, (primary + 1) % 3].map(|node| set.redis(node).say("CLUSTER MYID").text());
    for word in ["REPLICAS", "SLAVES"] {
        let listed = client.run(&["CLUSTER", word, &own]);
        assert!(listed.items().len() == 2 && listed.to_string().contains(&follower), "{listed}");
        assert!(client.run(&["CLUSTER", word, &follower]).text().contains("not a master"));
        assert!(client.run(&["CLUSTER", word, "nobody"]).text().contains("Unknown node"));
    }
}

#[test]
fn memory_usage_of_another_sets_key_is_redirected() {
    let first = Set::start();
    let _second = first.join(&[]);
    let (key, mut client) = (first.key_of_set(2), first.redis(first.primary()));
    let reply = client.run(&["MEMORY", "USAGE", &key]).text();
    assert!(reply.starts_with("MOVED"), "{reply}");
}
