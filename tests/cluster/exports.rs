//! `/load` restores the last `/save`, whichever nodes receive the two requests.

use crate::support::{Cluster, Node, ReplyExt};

fn value(node: &Node) -> String {
    node.insist("GET", "/v1/keys/key", b"").text()
}

/// Regression: the replica saved a file of its own, and the primary loaded its older one.
#[test]
fn a_follower_saves_on_the_primary() {
    let set = Cluster::set(&[]);
    let primary = set.settle();
    let (primary, follower) = (&set[primary], &set[(primary + 1) % 3]);
    save_and_load_through(follower, primary);
}

#[test]
fn a_read_replica_saves_on_the_primary() {
    let primary = Node::start(&[]);
    save_and_load_through(&primary.start_replica(&[]), &primary);
}

fn save_and_load_through(replica: &Node, primary: &Node) {
    for (node, method, saved) in
        [(primary, "POST", "old"), (replica, "POST", "new"), (replica, "GET", "newest")]
    {
        primary.put("key", saved.as_bytes());
        node.insist(method, "/save", b"");
        primary.put("key", b"unsaved");
        node.insist(method, "/load", b"");
        assert_eq!(value(primary), saved);
    }
    assert!(!replica.data_dir.join("exports/cache.json").exists());
}

#[test]
fn a_primary_does_not_load_its_file_if_an_earlier_primary_may_have_a_newer_one() {
    let mut set = Cluster::set(&[]);
    for (node, saved) in [(0, "old"), (1, "new")] {
        set.transfer(node);
        set[node].put("key", saved.as_bytes());
        set[node].insist("POST", "/save", b"");
    }
    set[1].put("key", b"unsaved");
    // One has an older file, and one has none.
    for node in [0, 2] {
        set.transfer(node);
        for target in ["/load", "/load?file=cache.json"] {
            let refusal = set[node].request("POST", target, b"").ok().unwrap_err();
            assert!(refusal.starts_with("404") && refusal.contains("node=node1"), "{refusal}");
        }
        assert_eq!(value(&set[node]), "unsaved");
    }
    set.transfer(1);
    set[0].insist("POST", "/load", b"");
    assert_eq!(value(&set[0]), "new");

    set.transfer(0);
    set[1].kill();
    let refusal = set[0].request("POST", "/load", b"").ok().unwrap_err();
    assert!(refusal.starts_with("503") && refusal.contains("node=node1"), "{refusal}");
    assert_eq!(value(&set[0]), "new");
    set[0].insist("POST", "/load?file=cache.json", b"");
    assert_eq!(value(&set[0]), "old");
}
