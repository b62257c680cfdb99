//! Replicas as an operator and a client see them: real processes. At the end of each test the primary is gone, and the replica
//! is read.

#![expect(clippy::disallowed_methods, reason = "these tests look at real files from outside, in real time")]

mod backup;
pub mod fixture;
mod format;
mod network;
mod scopes;

use hyper::Method;

use self::fixture::{Node, eventually};
use crate::{
    resp::wire::Client,
    support::{ports::free_address, process::Process, wait::Deadline},
};

#[test]
fn a_replica_serves_what_its_primary_has_and_forwards_writes() {
    let mut primary = Node::start(&[]);
    primary.put("greeting", b"hello");
    let mut replica = Node::replica_of(&mut primary, &[]);
    eventually(|| replica.get("greeting") == Some(b"hello".to_vec()));

    let reply = replica.request(Method::PUT, "/v1/keys/other", &[], b"by the replica");
    assert_eq!(reply.status, 201);
    let seq = reply.header("emberkeep-seq").unwrap().to_owned();
    // Read your own write, wherever it went.
    let own = replica.request(Method::GET, "/v1/keys/other", &[("emberkeep-min-seq", &seq)], b"");
    assert_eq!((own.status, &own.body[..]), (200, &b"by the replica"[..]));
    assert!(own.header("emberkeep-staleness-ms").unwrap().parse::<u64>().unwrap() < 60_000);
    assert_eq!(primary.get("other"), Some(b"by the replica".to_vec()));

    let refused = replica.request(Method::DELETE, "/v1/keys/other", &[("emberkeep-no-forward", "1")], b"");
    let there = format!("{}/v1/keys/other", primary.url());
    assert_eq!((refused.status, refused.header("location")), (421, Some(&*there)));
    let quorum = replica.request(Method::PUT, "/v1/keys/q", &[("x-consistency-level", "QUORUM")], b"1");
    assert_eq!((quorum.status, quorum.header("emberkeep-acks")), (201, Some("1/1")));

    primary.kill();
    assert_eq!(replica.get("greeting"), Some(b"hello".to_vec()));
    assert_eq!(replica.request(Method::PUT, "/v1/keys/x", &[], b"1").status, 503, "nothing was written");
}

#[test]
fn a_replica_that_shows_a_write_of_its_primary_reports_its_link_as_up() {
    let mut primary = Node::start(&[]);
    let mut replica = Node::replica_of(&mut primary, &[]);
    replica.kill();
    // Applying these takes a while, after the first is visible.
    primary.redis(&(0..5000).map(|i| format!("SET k{i} v\r\n")).collect::<String>());
    primary.signal("STOP");
    replica.restart(&[]);
    let mut client = Client::connect(([127, 0, 0, 1], replica.redis_port()).into());
    let (absent, deadline) = (client.say("GET k0"), Deadline::start());
    std::thread::scope(|scope| {
        scope.spawn(move || {
            while client.say("GET k0") == absent {
                deadline.check();
            }
            let info = client.say("INFO replication").to_string();
            assert!(info.contains("master_link_status:up"), "{info}");
        });
        primary.signal("CONT");
    });
}

#[test]
fn a_new_replica_of_an_old_primary_copies_its_snapshot() {
    let mut primary =
        Node::start(&["--replica-log", "0", "--segment-size", "4MiB", "--checkpoint-size", "4MiB"]);
    for i in 0..40 {
        primary.put(&format!("k{i}"), &vec![i; 300_000]);
    }
    assert_eq!(primary.request(Method::POST, "/v1/snapshots?wait=true", &[], b"").status, 201);
    primary.put("last", b"x");
    let mut replica = Node::replica_of(&mut primary, &[]);
    eventually(|| replica.get("last") == Some(b"x".to_vec()));
    primary.kill();
    for i in 0..40 {
        assert_eq!(replica.get(&format!("k{i}")), Some(vec![i; 300_000]));
    }
    // It is durable on the replica.
    replica.kill();
    replica.restart(&[]);
    assert_eq!(replica.get("k39"), Some(vec![39; 300_000]));
}

#[test]
fn when_the_disk_of_the_primary_is_lost_the_replica_survives_and_says_so() {
    let mut primary = Node::start(&[]);
    primary.put("session", b"precious");
    let mut replica = Node::replica_of(&mut primary, &[]);
    eventually(|| replica.get("session").is_some());
    primary.kill();
    primary.lose_disk();
    primary.restart(&[]);
    assert_eq!(primary.get("session"), None);
    eventually(|| replica.health().contains("the disk of the primary was lost or replaced"));
    assert_eq!(replica.get("session"), Some(b"precious".to_vec()));
    replica.kill();
    replica.restart(&[]);
    assert_eq!(replica.get("session"), Some(b"precious".to_vec()));
    // The replica takes over.
    primary.kill();
    assert_eq!(replica.request(Method::POST, "/v1/promote", &[], b"").status, 200);
    replica.put("session", b"again");
    assert_eq!(replica.get("session"), Some(b"again".to_vec()));
}

#[test]
fn a_promotion_while_the_primary_answers_loses_nothing_and_turns_the_two_around() {
    let mut old = Node::start(&[]);
    let mut new = Node::replica_of(&mut old, &[]);
    for i in 0..50 {
        old.put(&format!("k{i}"), b"v");
    }
    let reply = new.request(Method::POST, "/v1/promote", &[], b"");
    let text = String::from_utf8(reply.body.to_vec()).unwrap();
    assert!(reply.status == 200 && text.contains("\"handed_over\":true"), "{text}");
    assert_eq!(new.get("k49"), Some(b"v".to_vec()));
    new.put("next", b"1");
    // The old primary follows now, and forwards.
    eventually(|| old.get("next") == Some(b"1".to_vec()));
    old.put("through", b"2");
    assert_eq!(new.get("through"), Some(b"2".to_vec()));
    // Without a flag, and with the flag that it was started with, both keep their roles.
    old.kill();
    old.restart(&[]);
    new.kill();
    let flag = format!("--replica-of={}", old.url());
    new.restart(&[&flag]);
    new.put("after", b"3");
    eventually(|| old.get("after") == Some(b"3".to_vec()));
    new.kill();
    assert_eq!(old.get("through"), Some(b"2".to_vec()));
}

/// Found by an attack: both promotions reported that nothing is lost, and both nodes took writes.
#[test]
fn of_two_replicas_that_are_promoted_one_after_the_other_only_one_takes_writes() {
    let mut primary = Node::start(&[]);
    primary.put("k", b"1");
    let (mut first, mut second) = (Node::replica_of(&mut primary, &[]), Node::replica_of(&mut primary, &[]));
    eventually(|| first.get("k").is_some() && second.get("k").is_some());
    assert_eq!(first.request(Method::POST, "/v1/promote", &[], b"").status, 200);
    let refused = second.request(Method::POST, "/v1/promote", &[], b"");
    let text = String::from_utf8(refused.body.to_vec()).unwrap();
    assert!(refused.status == 400 && text.contains(&first.url()), "{text}");
    second.put("k", b"2");
    assert_eq!(first.get("k"), Some(b"2".to_vec()), "writes still go to the one primary");
    eventually(|| second.get("k") == Some(b"2".to_vec()));
    first.kill();
    assert_eq!(second.get("k"), Some(b"2".to_vec()));
}

/// Regression: both followed each other, and neither could be promoted.
#[test]
fn a_successor_that_crashed_before_its_promotion_is_promoted_after_it_has_come_back() {
    let mut old = Node::start(&[]);
    let mut new = Node::replica_of(&mut old, &[]);
    old.put("before", b"1");
    eventually(|| new.get("before").is_some());
    new.kill();
    old.put("last", b"2");
    old.kill();
    old.has_handed_over_to(&new);
    old.restart(&[]);
    let flag = format!("--replica-of={}", old.url());
    new.restart(&[&flag]);
    eventually(|| {
        let reply = new.request(Method::POST, "/v1/promote", &[], b"");
        String::from_utf8(reply.body.to_vec()).unwrap().contains("\"handed_over\":true")
    });
    assert_eq!(new.get("last"), Some(b"2".to_vec()), "it has received the missing writes first");
    new.put("next", b"3");
    eventually(|| old.get("next") == Some(b"3".to_vec()));
}

/// Regression: it became a replica of an unrelated cache.
#[test]
fn a_new_cache_at_the_address_of_an_old_primary_stays_a_primary() {
    let mut old = Node::start(&[]);
    old.put("k", b"1");
    let mut new = Node::replica_of(&mut old, &[]);
    eventually(|| new.get("k").is_some());
    old.kill();
    assert_eq!(new.request(Method::POST, "/v1/promote", &[], b"").status, 200);
    old.lose_disk();
    old.restart(&[]);
    eventually(|| new.said().contains("has other data than the one that calls itself its successor"));
    old.put("own", b"2");
    assert_eq!((old.get("own"), new.get("own")), (Some(b"2".to_vec()), None));
}

/// Found by an attack: a server without the key took the place of the primary.
#[test]
fn a_node_with_a_peer_key_follows_none_that_does_not_have_it() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("key");
    std::fs::write(&path, "0123456789abcdef").unwrap();
    let mut stranger = Node::start(&[]);
    let mut node = Node::unready_replica_of(&mut stranger, &[&format!("--peer-key-file={}", path.display())]);
    eventually(|| node.said().contains("does not ask for the peer key"));
    node.kill();
}

#[test]
fn an_old_primary_that_comes_back_after_a_promotion_takes_no_writes_and_keeps_what_it_has() {
    let mut old = Node::start(&[]);
    old.put("shared", b"1");
    let mut new = Node::replica_of(&mut old, &[]);
    eventually(|| new.get("shared").is_some());
    new.kill();
    old.put("only here", b"2");
    old.kill();
    new.restart(&[]);
    let reply = new.request(Method::POST, "/v1/promote", &[], b"");
    assert!(String::from_utf8(reply.body.to_vec()).unwrap().contains("\"handed_over\":false"));
    new.put("new", b"3");
    // It still remembers that it has to notify the old primary.
    new.kill();
    new.restart(&[]);
    old.restart(&[]);
    eventually(|| old.health().contains("frames that are not in the history"));
    assert_eq!(old.get("only here"), Some(b"2".to_vec()), "nothing is given up");
    assert_eq!(old.request(Method::PUT, "/v1/keys/x", &[], b"4").status, 201, "forwarded to its successor");
    assert_eq!(new.get("x"), Some(b"4".to_vec()));

    // Its successor takes writes: promoting this one too would make two primaries.
    let refused = old.request(Method::POST, "/v1/promote", &[], b"");
    let text = String::from_utf8(refused.body.to_vec()).unwrap();
    assert!(refused.status == 400 && text.contains("stop that server first"), "{text}");
    assert_eq!(old.request(Method::PUT, "/v1/keys/x", &[], b"5").status, 204, "still forwarded");

    // The operator discards the write that only this node has. A copy of it is set aside.
    let health = old.health();
    let seq = health
        .split("--discard-after ")
        .nth(1)
        .map(|rest| rest.chars().take_while(char::is_ascii_digit).collect::<String>());
    let seq = seq.expect("the way out is named");
    old.kill();
    let flags = [format!("--replica-of={}", new.url()), format!("--discard-after={seq}")];
    for _ in 0..2 {
        old.restart(&[&flags[0], &flags[1]]);
        eventually(|| old.get("new") == Some(b"3".to_vec()));
        assert_eq!(old.get("only here"), None);
        old.kill();
    }
    let aside = old.set_aside();
    assert_eq!(Node::on(&aside, &[]).get("only here"), Some(b"2".to_vec()));
    assert_eq!(new.get("shared"), Some(b"1".to_vec()));
}

/// Found by an outsider: for up to two seconds it confirmed writes that were lost when the new primary reached it.
#[test]
fn an_old_primary_asks_its_replicas_before_it_takes_a_write() {
    let mut old = Node::start(&[]);
    old.put("k", b"1");
    let (mut new, mut other) = (Node::replica_of(&mut old, &[]), Node::replica_of(&mut old, &[]));
    eventually(|| new.get("k").is_some() && other.get("k").is_some());
    old.kill();
    assert_eq!(new.request(Method::POST, "/v1/promote", &[], b"").status, 200);
    new.put("k", b"2");
    other.kill();
    other.restart(&[&format!("--replica-of={}", new.url())]);
    eventually(|| other.get("k") == Some(b"2".to_vec()));

    // So the old primary can learn of its successor only from the other replica.
    new.signal("STOP");
    old.restart(&[]);
    let role = old.request(Method::GET, "/v1/replication", &[], b"");
    new.signal("CONT");
    let role = String::from_utf8(role.body.to_vec()).unwrap();
    assert!(role.contains("\"role\":\"replica\"") && role.contains(&new.url()), "{role}");
    old.put("k", b"3");
    assert_eq!(new.get("k"), Some(b"3".to_vec()), "the write was forwarded");
    eventually(|| old.get("k") == Some(b"3".to_vec()));
}

/// Found by an attack: it followed the old primary, and its confirmed writes were gone.
#[test]
fn a_promoted_node_stays_the_primary_although_the_old_one_has_started_before_it() {
    let mut old = Node::start(&[]);
    old.put("k", b"1");
    let mut new = Node::replica_of(&mut old, &[]);
    eventually(|| new.get("k").is_some());
    old.kill();
    assert_eq!(new.request(Method::POST, "/v1/promote", &[], b"").status, 200);
    new.put("k", b"2");
    new.kill();
    old.restart(&[]);
    new.restart(&[&format!("--replica-of={}", old.url())]);
    assert_eq!(new.get("k"), Some(b"2".to_vec()));
    eventually(|| old.health().contains("follows") || old.health().contains("not in the history"));
    new.put("k", b"3");
    assert_eq!(new.get("k"), Some(b"3".to_vec()));
}

#[test]
fn nodes_with_a_peer_key_follow_each_other_and_nobody_else_reads_the_log() {
    let dir = tempfile::tempdir().unwrap();
    let key = |name: &str, text: &str| {
        let path = dir.path().join(name);
        std::fs::write(&path, text).unwrap();
        format!("--peer-key-file={}", path.display())
    };
    let (right, wrong) = (key("a", "0123456789abcdef\n"), key("b", "fedcba9876543210"));
    let mut primary = Node::start(&[&right]);
    primary.put("k", b"v");
    assert_eq!(primary.request(Method::GET, "/v1/log/status", &[], b"").status, 401);
    let mut replica = Node::replica_of(&mut primary, &[&right]);
    eventually(|| replica.get("k") == Some(b"v".to_vec()));
    let mut stranger = Node::unready_replica_of(&mut primary, &[&wrong]);
    let said = stranger.end();
    assert!(said.contains("peer-key-file"), "{said}");
    primary.kill();
    assert_eq!(replica.get("k"), Some(b"v".to_vec()));
}

#[test]
fn redis_clients_see_roles_and_can_wait_for_replicas() {
    let mut primary = Node::start(&[]);
    let mut replica = Node::replica_of(&mut primary, &[]);
    assert_eq!(primary.redis("SET k v"), "+OK");
    assert_eq!(primary.redis("WAIT 1 5000"), ":1");
    assert_eq!(primary.redis("WAIT 2 10"), ":1", "there is only one");
    assert_eq!(replica.redis("GET k"), "$1\r\nv");
    assert_eq!(replica.redis("SET k w"), "-READONLY You can't write against a read only replica.");
    assert!(replica.redis("DEL absent").starts_with("-READONLY"));
    let mut listener = crate::resp::wire::Client::connect(([127, 0, 0, 1], replica.redis_port()).into());
    listener.say("SUBSCRIBE news");
    assert_eq!(primary.redis("PUBLISH news hello"), ":0");
    assert_eq!(listener.next().to_string(), r#"["message", "news", "hello"]"#);
    assert!(replica.redis("ROLE").starts_with("*5\r\n$5\r\nslave\r\n"));
    assert!(primary.redis("ROLE").starts_with("*3\r\n$6\r\nmaster\r\n"));
    let info = replica.redis("INFO replication");
    assert!(info.contains("role:slave") && info.contains("master_link_status:up"), "{info}");
    let info = primary.redis("INFO replication");
    assert!(
        info.contains("connected_slaves:1") && info.contains(&format!("port={}", replica.redis_port())),
        "{info}"
    );

    // To another node and back, by its Redis port.
    let mut second = Node::replica_of(&mut primary, &[]);
    let host_and_port = format!("127.0.0.1 {}", replica.redis_port());
    assert_eq!(second.redis(&format!("REPLICAOF {host_and_port}")), "+OK");
    primary.redis("SET through chain");
    eventually(|| second.redis("GET through") == "$5\r\nchain");
    primary.kill();
    assert_eq!(replica.redis("REPLICAOF NO ONE"), "+OK");
    assert_eq!(replica.redis("SET k new"), "+OK");
    eventually(|| second.redis("GET k") == "$3\r\nnew");
}

/// Regression: as the first process of a container it ignored SIGTERM. The system passes the signal on only to a handler there.
#[test]
fn a_server_that_still_waits_for_its_primary_stops_in_order() {
    let dir = tempfile::tempdir().unwrap();
    let unused = free_address();
    let mut process = Process::serve(&dir.path().join("data"), &[&format!("--replica-of={unused}")]);
    eventually(|| process.output().contains("waiting for the primary"));
    process.signal("TERM");
    assert_eq!(process.wait().code(), Some(0));
}
