//! A read without a level sees every acknowledged write, or fails.

use crate::{
    grpc,
    support::{
        Cluster, Node, ReplyExt, Site,
        client::connect,
        endpoint::{ONE, key_target},
        faults::others,
        relays::{Cut, Relays},
        wait::{eventually, rounds, wait_for},
    },
};

const STALE: &str = "emberkeep-possibly-stale";

/// Reads a key without a level. Returns the error code, or `found`. No such reply may be marked as stale.
async fn read(node: &Node, key: &'static str, over_grpc: bool) -> String {
    if !over_grpc {
        let reply = node.request("GET", &key_target(key), b"");
        assert_eq!(reply.header(STALE), None, "{} {}", reply.status, reply.text());
        return if reply.status == 200 {
            "found".into()
        } else {
            reply.json()["code"].as_str().unwrap().into()
        };
    }
    let metadata = match grpc::client(node.http).await.get(grpc::get(key)).await {
        Ok(reply) => reply.metadata().clone(),
        Err(status) => status.metadata().clone(),
    };
    assert_eq!(metadata.get(STALE), None);
    metadata.get("emberkeep-code").map_or("found", |code| code.to_str().unwrap()).into()
}

/// As [`read`], but repeats a refusal, which a stall of the machine can cause.
async fn served_read(node: &Node, key: &'static str, over_grpc: bool) -> String {
    for _ in rounds("a read that is served") {
        let outcome = read(node, key, over_grpc).await;
        if outcome == "found" || outcome == "key-not-found" {
            return outcome;
        }
    }
    unreachable!()
}

#[tokio::test]
async fn a_follower_shows_each_write_and_delete_at_once() {
    let set = Cluster::set(&[]);
    let primary = set.settle();
    let mut writer = connect(set[primary].http).unwrap();
    for round in 0..100 {
        let (method, expected) = if round % 2 == 0 { ("PUT", "found") } else { ("DELETE", "key-not-found") };
        assert!(writer.request(method, "/v1/keys/key", &[], b"").unwrap().status < 300);
        assert_eq!(
            served_read(&set[(primary + 1) % 3], "key", round % 4 > 1).await,
            expected,
            "round={round}"
        );
    }
}

/// Regression: both answered 200 with the deleted value, and only a header warned of it.
#[tokio::test]
async fn neither_a_cut_off_follower_nor_a_replaced_primary_returns_a_deleted_key() {
    let (mut set, mut relays) = (Cluster::plan(&Site::new(), &[3], &[]), Relays::default());
    relays.add(&mut set);
    let mut set = set.start();
    for after_primary in [1, 0] {
        let alone = (set.settle() + after_primary) % 3;
        set[alone].insist("PUT", "/v1/keys/login", b"old");
        relays.cut(&mut set[alone], Cut::Both);
        let primary = set.primary_of(&others(alone));
        set[primary].request("DELETE", "/v1/keys/login", b"").ok().unwrap();
        for over_grpc in [false, true] {
            assert_eq!(read(&set[alone], "login", over_grpc).await, "behind");
        }
        for target in ["/get?key=login", "/v1/keys", "/v1/explain/login"] {
            assert_eq!(set[alone].request("GET", target, b"").status, 503, "{target}");
        }
        relays.reconnect();
        set.settle();
        assert_eq!(served_read(&set[alone], "login", false).await, "key-not-found");
    }
}

#[tokio::test]
async fn a_read_waits_for_an_election() {
    let mut set = Cluster::set(&[]);
    // On a busy machine an election can outlast the wait.
    for _ in rounds("a read during an election") {
        let primary = set.settle();
        set[primary].kill();
        match &*read(&set[(primary + 1) % 3], "probe", false).await {
            "found" => break,
            code => assert_eq!(code, "behind"),
        }
        set[primary].spawn();
    }
}

#[test]
fn the_level_one_stays_local_and_a_flag_makes_it_the_default() {
    let mut set = Cluster::set(&[]);
    let (primary, follower) = (set.primary(), (set.primary() + 1) % 3);
    let is_marked = |set: &Cluster, node: usize, level: &[_]| {
        set[node].ask("GET", "/v1/keys/probe", level, b"").unwrap().header(STALE).is_some()
    };
    assert!(is_marked(&set, follower, &[ONE]));
    eventually(|| !is_marked(&set, follower, &[]) && !is_marked(&set, primary, &[]));
    set[follower].kill();
    set[follower].spawn_with(&["--default-read-level", "one"]);
    set.settle();
    assert!(is_marked(&set, follower, &[]));
}

#[test]
fn with_prefer_latest_a_member_without_a_primary_serves_its_own_copy_and_marks_it() {
    let mut set = Cluster::set(&["--default-read-level", "prefer-latest"]);
    let follower = (set.settle() + 1) % 3;
    eventually(|| set[follower].insist("GET", "/v1/keys/probe", b"").header(STALE).is_none());
    others(follower).into_iter().for_each(|node| set[node].kill());
    for (target, status) in [("/v1/keys/probe", 200), ("/v1/keys/absent", 404)] {
        let reply = set[follower].request("GET", target, b"");
        assert_eq!((reply.status, reply.header(STALE)), (status, Some("1")));
    }
}

/// The node that copies a hot key fetches it without a level.
#[test]
fn a_hot_key_is_served_at_the_level_one_while_its_set_has_no_primary() {
    let mut cluster = Cluster::of(&[1, 3], &[]);
    let key = cluster.key_of_set(2);
    eventually(|| cluster[1].get(&key).is_some());
    [2, 3].into_iter().for_each(|node| cluster[node].kill());
    let mut client = cluster[0].client();
    wait_for("a copy", || {
        for _ in 0..100 {
            client.ok("GET", &key_target(&key), &[ONE], b"")?;
        }
        let hot = cluster[0].json("/v1/hotkeys");
        (hot["keys"][0]["copied"] == true).then_some(()).ok_or_else(|| hot.to_string())
    });
}
