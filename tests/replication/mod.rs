//! Replicas as an operator and a client see them: real processes. At the end of each test the primary is gone, and the replica
//! is read.

#![expect(clippy::disallowed_methods, reason = "these tests look at real files from outside, in real time")]

mod backup;
mod format;
mod network;
mod scopes;

use std::fs;

use crate::support::{
    Node, ReplyExt, Site,
    endpoint::{NO_FORWARD, QUORUM},
    ports::free_address,
    wait::{eventually, rounds},
    wire::{Value, ValueExt},
};

#[test]
fn a_replica_serves_what_its_primary_has_and_forwards_writes() {
    let mut primary = Node::start(&[]);
    primary.put("greeting", b"hello");
    let replica = primary.start_replica(&[]);
    eventually(|| replica.get("greeting") == Some(b"hello".to_vec()));

    let reply = replica.request("PUT", "/v1/keys/other", b"by the replica");
    assert_eq!(reply.status, 201);
    let seq = reply.header("emberkeep-seq").unwrap().to_owned();
    // Read your own write, wherever it went.
    let own = replica.ask("GET", "/v1/keys/other", &[("emberkeep-min-seq", &seq)], b"").unwrap();
    assert_eq!((own.status, &own.body[..]), (200, &b"by the replica"[..]));
    assert!(own.header("emberkeep-staleness-ms").unwrap().parse::<u64>().unwrap() < 60_000);
    assert_eq!(primary.get("other"), Some(b"by the replica".to_vec()));

    for (sent, named) in [("other", "other"), ("café", "caf%C3%A9"), ("caf%C3%A9", "caf%C3%A9")] {
        let refused = replica.ask("DELETE", &format!("/v1/keys/{sent}"), &[NO_FORWARD], b"").unwrap();
        let there = format!("{}/v1/keys/{named}", primary.url());
        assert_eq!((refused.status, refused.header("location")), (421, Some(&*there)));
    }
    let quorum = replica.ask("PUT", "/v1/keys/q", &[QUORUM], b"1").unwrap();
    assert_eq!((quorum.status, quorum.header("emberkeep-acks")), (201, Some("1/1")));

    primary.kill();
    assert_eq!(replica.get("greeting"), Some(b"hello".to_vec()));
    assert_eq!(replica.request("PUT", "/v1/keys/x", b"1").status, 503, "nothing was written");
}

#[test]
fn a_replica_that_shows_a_write_of_its_primary_reports_its_link_as_up() {
    let primary = Node::start(&[]);
    let mut replica = primary.start_replica(&[]);
    replica.kill();
    // Applying these takes a while, after the first is visible.
    let mut writer = primary.connect();
    writer.send((0..5000).map(|i| format!("SET k{i} v\r\n")).collect::<String>());
    (0..5000).for_each(|_| assert!(!writer.next().is_error()));
    primary.signal("STOP");
    replica.set_flags(&[]).serve();
    let mut client = replica.connect();
    let absent = client.say("GET k0");
    primary.signal("CONT");
    rounds("the first write").find(|_| client.say("GET k0") != absent);
    let info = client.say("INFO replication").to_string();
    assert!(info.contains("master_link_status:up"), "{info}");
}

#[test]
fn a_new_replica_of_an_old_primary_copies_its_snapshot() {
    let mut primary =
        Node::start(&["--replica-log", "0", "--segment-size", "4MiB", "--checkpoint-size", "4MiB"]);
    for i in 0..40 {
        primary.put(&format!("k{i}"), &vec![i; 300_000]);
    }
    assert_eq!(primary.request("POST", "/v1/snapshots?wait=true", b"").status, 201);
    primary.put("last", b"x");
    let mut replica = primary.start_replica(&[]);
    eventually(|| replica.get("last") == Some(b"x".to_vec()));
    primary.kill();
    for i in 0..40 {
        assert_eq!(replica.get(&format!("k{i}")), Some(vec![i; 300_000]));
    }
    // It is durable on the replica.
    replica.kill();
    replica.set_flags(&[]).serve();
    assert_eq!(replica.get("k39"), Some(vec![39; 300_000]));
}

#[test]
fn when_the_disk_of_the_primary_is_lost_the_replica_survives_and_says_so() {
    let mut primary = Node::start(&[]);
    primary.put("session", b"precious");
    let mut replica = primary.start_replica(&[]);
    eventually(|| replica.get("session").is_some());
    primary.kill();
    primary.lose_disk();
    primary.serve();
    assert_eq!(primary.get("session"), None);
    eventually(|| replica.health().contains("the disk of the primary was lost or replaced"));
    assert_eq!(replica.get("session"), Some(b"precious".to_vec()));
    replica.kill();
    replica.set_flags(&[]).serve();
    assert_eq!(replica.get("session"), Some(b"precious".to_vec()));
    // The replica takes over.
    primary.kill();
    assert_eq!(replica.request("POST", "/v1/promote/force", b"").status, 200);
    replica.put("session", b"again");
    assert_eq!(replica.get("session"), Some(b"again".to_vec()));
}

#[test]
fn a_promotion_while_the_primary_answers_loses_nothing_and_turns_the_two_around() {
    let mut old = Node::start(&[]);
    let mut new = old.start_replica(&[]);
    for i in 0..50 {
        old.put(&format!("k{i}"), b"v");
    }
    let reply = new.request("POST", "/v1/promote", b"");
    let text = reply.text();
    assert!(reply.status == 200 && text.contains("\"handed_over\":true"), "{text}");
    assert_eq!(new.get("k49"), Some(b"v".to_vec()));
    new.put("next", b"1");
    // The old primary follows now, and forwards.
    eventually(|| old.get("next") == Some(b"1".to_vec()));
    old.put("through", b"2");
    assert_eq!(new.get("through"), Some(b"2".to_vec()));
    // Without a flag, and with the flag that it was started with, both keep their roles.
    old.kill();
    old.serve();
    new.kill();
    let flag = format!("--replica-of={}", old.url());
    new.set_flags(&[&flag]).serve();
    new.put("after", b"3");
    eventually(|| old.get("after") == Some(b"3".to_vec()));
    new.kill();
    assert_eq!(old.get("through"), Some(b"2".to_vec()));
}

/// Found by an attack: both promotions reported that nothing is lost, and both nodes took writes.
#[test]
fn of_two_replicas_that_are_promoted_one_after_the_other_only_one_takes_writes() {
    let primary = Node::start(&[]);
    primary.put("k", b"1");
    let (mut first, second) = (primary.start_replica(&[]), primary.start_replica(&[]));
    eventually(|| first.get("k").is_some() && second.get("k").is_some());
    assert_eq!(first.request("POST", "/v1/promote", b"").status, 200);
    let refused = second.request("POST", "/v1/promote", b"");
    let text = refused.text();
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
    let mut new = old.start_replica(&[]);
    old.put("before", b"1");
    eventually(|| new.get("before").is_some());
    new.kill();
    old.put("last", b"2");
    old.kill();
    // After a handover, a primary knows its successor by the IP address.
    old.set_flags(&[&format!("--replica-of=http://{}", new.http)]).serve();
    let flag = format!("--replica-of={}", old.url());
    new.set_flags(&[&flag]).serve();
    eventually(|| {
        let reply = new.request("POST", "/v1/promote", b"");
        reply.text().contains("\"handed_over\":true")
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
    let mut new = old.start_replica(&[]);
    eventually(|| new.get("k").is_some());
    old.kill();
    assert_eq!(new.request("POST", "/v1/promote/force", b"").status, 200);
    old.lose_disk();
    old.serve();
    // A startup calls every node that it knows.
    new.restart();
    old.put("own", b"2");
    assert_eq!((old.get("own"), new.get("own")), (Some(b"2".to_vec()), None));
}

/// Found by an attack: a server without the key took the place of the primary.
#[test]
fn a_node_with_a_peer_key_follows_none_that_does_not_have_it() {
    let stranger = Node::start(&[]);
    let mut node = Node::new(&["--replica-of", &stranger.url(), "--peer-key-file=key"]);
    fs::write(node.site.path("key"), "0123456789abcdef").unwrap();
    node.spawn();
    node.says("does not ask for the peer key");
}

#[test]
fn an_old_primary_that_comes_back_after_a_promotion_takes_no_writes_and_keeps_what_it_has() {
    let mut old = Node::start(&[]);
    old.put("shared", b"1");
    let mut new = old.start_replica(&[]);
    eventually(|| new.get("shared").is_some());
    new.kill();
    old.put("only here", b"2");
    old.kill();
    new.set_flags(&[]).serve();
    let reply = new.request("POST", "/v1/promote/force", b"");
    assert!(reply.text().contains("\"handed_over\":false"));
    new.put("new", b"3");
    // It still remembers that it has to notify the old primary.
    new.kill();
    new.set_flags(&[]).serve();
    old.serve();
    eventually(|| old.health().contains("frames that are not in the history"));
    assert_eq!(old.get("only here"), Some(b"2".to_vec()), "nothing is given up");
    assert_eq!(old.request("PUT", "/v1/keys/x", b"4").status, 201, "forwarded to its successor");
    assert_eq!(new.get("x"), Some(b"4".to_vec()));

    // Its successor takes writes: promoting this one too would make two primaries.
    let refused = old.request("POST", "/v1/promote", b"");
    let text = refused.text();
    assert!(refused.status == 400 && text.contains("stop that server first"), "{text}");
    assert_eq!(old.request("PUT", "/v1/keys/x", b"5").status, 204, "still forwarded");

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
        old.set_flags(&[&flags[0], &flags[1]]).serve();
        eventually(|| old.get("new") == Some(b"3".to_vec()));
        assert_eq!(old.get("only here"), None);
        old.kill();
    }
    let lost = fs::read_dir(old.data_dir.join("lost")).unwrap().map(|entry| entry.unwrap().path());
    let aside = Vec::from_iter(lost.filter(|path| path.is_dir()));
    assert_eq!(aside.len(), 1, "{aside:?}");
    assert_eq!(old.site.start(&aside[0], &[]).get("only here"), Some(b"2".to_vec()));
    assert_eq!(new.get("shared"), Some(b"1".to_vec()));
}

/// Found by an attack: it followed the old primary, and its confirmed writes were gone.
#[test]
fn a_promoted_node_stays_the_primary_although_the_old_one_has_started_before_it() {
    let mut old = Node::start(&[]);
    old.put("k", b"1");
    let mut new = old.start_replica(&[]);
    eventually(|| new.get("k").is_some());
    old.kill();
    assert_eq!(new.request("POST", "/v1/promote/force", b"").status, 200);
    new.put("k", b"2");
    new.kill();
    old.serve();
    new.set_flags(&[&format!("--replica-of={}", old.url())]).serve();
    assert_eq!(new.get("k"), Some(b"2".to_vec()));
    eventually(|| old.health().contains("follows") || old.health().contains("not in the history"));
    new.put("k", b"3");
    assert_eq!(new.get("k"), Some(b"3".to_vec()));
}

#[test]
fn nodes_with_a_peer_key_follow_each_other_and_nobody_else_reads_the_log() {
    let site = Site::new();
    fs::write(site.path("right"), "0123456789abcdef\n").unwrap();
    fs::write(site.path("wrong"), "fedcba9876543210").unwrap();
    let mut primary = site.start("primary", &["--peer-key-file=right"]);
    primary.put("k", b"v");
    assert_eq!(primary.request("GET", "/v1/log/status", b"").status, 401);
    let replica = primary.start_replica(&["--peer-key-file=right"]);
    eventually(|| replica.get("k") == Some(b"v".to_vec()));
    let said =
        site.node("stranger", &["--replica-of", &primary.url(), "--peer-key-file=wrong"]).refused().text();
    assert!(said.contains("peer-key-file"), "{said}");
    primary.kill();
    assert_eq!(replica.get("k"), Some(b"v".to_vec()));
}

#[test]
fn redis_clients_see_roles_and_can_wait_for_replicas() {
    let mut primary = Node::start(&[]);
    let replica = primary.start_replica(&[]);
    assert_eq!(primary.say("SET k v"), "+OK");
    assert_eq!(primary.say("WAIT 1 5000"), ":1");
    assert_eq!(primary.say("WAIT 2 10"), ":1", "there is only one");
    assert_eq!(replica.say("GET k"), "\"v\"");
    assert_eq!(
        replica.say("SET k w"),
        "-READONLY You can't write against a read only replica. Connect to the primary, or start the nodes with --primary-port and use that port."
    );
    assert!(replica.say("DEL absent").starts_with("-READONLY"));
    let mut listener = replica.connect();
    listener.say("SUBSCRIBE news");
    assert_eq!(primary.say("PUBLISH news hello"), ":0");
    assert_eq!(listener.next().to_string(), r#"["message", "news", "hello"]"#);
    for (node, len, name) in [(&replica, 5, "slave"), (&primary, 3, "master")] {
        let role = node.connect().say("ROLE");
        assert_eq!((role.items().len(), &role.items()[0]), (len, &Value::Bulk(name.into())));
    }
    let info = replica.say("INFO replication");
    assert!(info.contains("role:slave") && info.contains("master_link_status:up"), "{info}");
    let info = primary.say("INFO replication");
    assert!(
        info.contains("connected_slaves:1") && info.contains(&format!("port={}", replica.resp.port())),
        "{info}"
    );

    // To another node and back, by its Redis port.
    let second = primary.start_replica(&[]);
    let host_and_port = format!("127.0.0.1 {}", replica.resp.port());
    assert_eq!(second.say(&format!("REPLICAOF {host_and_port}")), "+OK");
    primary.say("SET through chain");
    eventually(|| second.say("GET through") == "\"chain\"");
    primary.kill();
    assert_eq!(replica.say("REPLICAOF NO ONE"), "+OK");
    assert_eq!(replica.say("SET k new"), "+OK");
    eventually(|| second.say("GET k") == "\"new\"");
}

/// Regression: as the first process of a container it ignored SIGTERM. The system passes the signal on only to a handler there.
#[test]
fn a_server_that_still_waits_for_its_primary_stops_in_order() {
    let mut node = Node::new(&[&format!("--replica-of={}", free_address())]);
    node.spawn();
    node.says("waiting for the primary");
    node.stop();
}
