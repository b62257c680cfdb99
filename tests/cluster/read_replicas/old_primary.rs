//! A replaced primary that starts with its old flags: it takes no write while any node can tell it of the promotion.

use std::{fs, net::TcpListener};

use super::{has_stored, replica_of, restart_without, role_file, run_trusting, unverifiable_replica_of};
use crate::support::{Node, Security, Site, budget, wait::eventually};

/// Starts a node, and checks that it follows `successor` before it serves.
fn starts_as_replica_of(node: &mut Node, successor: &Node) {
    node.serve();
    let decision = format!(":{} has replaced this server", successor.http.port());
    assert!(node.output().contains(&decision), "{}", node.output());
    assert_eq!(node.info("role"), "slave");
}

/// The path of a notice that the node at `port` has replaced `primary`.
fn notice_to(primary: &Node, port: u16) -> String {
    let status = primary.json("/v1/log/status");
    format!("/v1/log/status?successor=:{port}&data_set={}&term=1", status["data_set"].as_str().unwrap())
}

fn make_independent(node: &mut Node) {
    node.kill();
    fs::remove_file(node.data_dir.join("ROLE")).unwrap();
    node.set_flags(&[]).serve();
}

/// Announces a replica that never reads the log. Only the `primary` knows its address.
fn announce_replica(primary: &Node) -> TcpListener {
    let replica = TcpListener::bind("127.0.0.1:0").unwrap();
    let data_set = primary.json("/v1/log/status")["data_set"].clone();
    let (port, data_set) = (replica.local_addr().unwrap().port(), data_set.as_str().unwrap());
    primary.json(&format!("/v1/log/status?replica=:{port}&data_set={data_set}"));
    replica.set_nonblocking(true).unwrap();
    replica
}

/// Keeps the startup of the primary of `replica` waiting for 10 s, or until the listener is dropped.
fn silence(replica: &mut Node) -> TcpListener {
    replica.kill();
    TcpListener::bind(replica.http).unwrap()
}

#[test]
fn an_old_primary_follows_a_dead_successor_that_a_restarted_replica_names() {
    let mut old = Site::with(Security::TlsAndKeys).start("old", &[]);
    let [mut new, mut witness] = [(); 2].map(|()| replica_of(&old));
    eventually(|| has_stored(&new, &witness) && new.say("EXISTS before") == ":1");
    old.kill();
    new.run("promote").is(0, &[]);
    new.put("after", b"1");
    new.kill();
    witness.restart();
    starts_as_replica_of(&mut old, &new);
    assert!(old.say("SET lost 1").starts_with("-READONLY"));
    new.serve();
    old.insist("PUT", "/v1/keys/forwarded", b"1");
    assert!(new.get("after").is_some() && new.get("forwarded").is_some());
}

#[test]
fn an_old_primary_follows_a_dead_successor_until_it_is_promoted() {
    let mut old = Node::start(&[]);
    let [mut new, mut witness] = [(); 2].map(|()| replica_of(&old));
    eventually(|| has_stored(&new, &witness));
    restart_without(&mut witness, &mut old);
    new.run("promote").is(0, &[]);
    new.kill();
    starts_as_replica_of(&mut old, &new);
    old.run("promote --force").is(0, &[]);
    old.restart();
    assert_eq!(old.say("INCR before"), ":2");
}

#[test]
fn a_replica_still_names_the_successor_after_an_outdated_flag_has_returned_it_to_the_old_primary() {
    let mut old = Node::start(&[]);
    let [mut new, mut witness] = [(); 2].map(|()| replica_of(&old));
    eventually(|| has_stored(&new, &witness));
    eventually(|| new.json("/v1/log/status")["position"] == old.json("/v1/log/status")["position"]);
    old.kill();
    new.run("promote").is(0, &[]);
    new.put("after", b"1");
    assert_eq!(witness.say(&format!("REPLICAOF 127.0.0.1 {}", new.resp.port())), "+OK");
    eventually(|| witness.get("after").is_some());
    new.restart();
    assert_eq!(new.info("role"), "master", "its replica names it as the successor");
    restart_without(&mut witness, &mut new);
    starts_as_replica_of(&mut old, &new);
}

#[test]
fn a_replica_whose_promotion_was_refused_does_not_replace_the_primary() {
    budget::reserve(4);
    let mut primary = Node::start(&[]);
    let mut middle = replica_of(&primary);
    let [mut refused, witness] = [(); 2].map(|()| replica_of(&middle));
    eventually(|| has_stored(&refused, &witness) && has_stored(&primary, &witness));
    middle.kill();
    refused.run("promote --force").is(2, &["first"]);
    refused.kill();
    primary.restart();
    assert_eq!(primary.info("role"), "master");
}

#[test]
fn an_announced_successor_is_forgotten_once_it_answers_as_a_replica() {
    budget::reserve(4);
    let mut primary = Node::start(&[]);
    let [mut interrupted, middle] = [(); 2].map(|()| replica_of(&primary));
    let end = replica_of(&middle);
    let notice = notice_to(&primary, interrupted.http.port());
    primary.kill();
    interrupted.signal("STOP");
    for witness in [&middle, &end] {
        witness.json(&notice);
        assert!(role_file(witness).contains("successor"));
    }
    interrupted.signal("CONT");
    eventually(|| [&middle, &end].iter().all(|witness| !role_file(witness).contains("successor")));
    interrupted.kill();
    primary.serve();
    assert_eq!(primary.info("role"), "master");
}

#[test]
fn an_old_primary_follows_the_head_of_the_chain_that_its_replicas_have_joined() {
    budget::reserve(4);
    let mut old = Node::start(&[]);
    let [mut new, mut middle] = [(); 2].map(|()| replica_of(&old));
    let mut end = replica_of(&middle);
    eventually(|| has_stored(&old, &end));
    eventually(|| new.json("/v1/log/status")["position"] == old.json("/v1/log/status")["position"]);
    [&mut old, &mut middle, &mut end].into_iter().for_each(Node::kill);
    new.run("promote").is(0, &[]);
    new.put("after", b"1");
    middle.set_flags(&["--replica-of", &new.url()]).serve();
    end.serve();
    eventually(|| end.get("after").is_some());
    new.kill();
    // Now only the end of the chain answers with a later history.
    middle.signal("STOP");
    starts_as_replica_of(&mut old, &new);
}

#[test]
fn a_running_old_primary_finds_a_successor_that_does_not_know_its_address() {
    let mut old = Node::start(&[]);
    let mut middle = replica_of(&old);
    let mut end = replica_of(&middle);
    eventually(|| has_stored(&old, &end));
    old.kill();
    middle.kill();
    end.run("promote").is(0, &[]);
    end.kill();
    old.serve();
    assert_eq!(old.info("role"), "master", "no node could inform it");
    end.serve();
    eventually(|| old.info("role") == "slave");
}

#[test]
fn a_running_old_primary_follows_the_successor_that_a_late_replica_names() {
    let mut old = Node::start(&[]);
    let [mut new, mut witness] = [(); 2].map(|()| replica_of(&old));
    eventually(|| has_stored(&new, &witness));
    old.kill();
    new.run("promote").is(0, &[]);
    new.kill();
    witness.kill();
    old.serve();
    witness.serve();
    eventually(|| old.info("role") == "slave");
}

#[test]
fn a_replica_that_was_down_during_a_promotion_finds_the_successor_and_names_it() {
    let mut old = Node::start(&[]);
    let [mut new, mut witness] = [(); 2].map(|()| replica_of(&old));
    eventually(|| has_stored(&witness, &new));
    // This write keeps the old primary, and so the witness, from receiving the new term.
    new.kill();
    old.put("diverged", b"1");
    witness.kill();
    old.kill();
    new.serve();
    new.run("promote").is(0, &[]);
    witness.serve();
    eventually(|| role_file(&witness).contains("successor"));
    new.kill();
    starts_as_replica_of(&mut old, &new);

    // Otherwise the witness would stop an independent copy of the old primary.
    new.serve();
    eventually(|| !role_file(&witness).contains("successor"));
}

#[test]
fn a_successor_warns_while_its_old_primary_has_another_peer_key() {
    let mut old = Site::with(Security::Keys).start("old", &[]);
    let new = replica_of(&old);
    old.kill();
    new.run("promote").is(0, &[]);
    old.variables.push(("EMBERKEEP_PEER_KEY".into(), "another-key-of-the-peers".into()));
    old.serve();
    eventually(|| new.health().contains("the old primary may still take writes"));
    new.run("status").is(4, &["the old primary may still take writes", "401"]);
}

#[test]
fn an_old_primary_is_not_promoted_beside_a_successor_that_has_moved() {
    let mut old = Node::start(&[]);
    let [mut new, witness] = [(); 2].map(|()| replica_of(&old));
    eventually(|| has_stored(&new, &witness));
    old.kill();
    new.run("promote").is(0, &[]);
    new.kill();
    starts_as_replica_of(&mut old, &new);
    new.renumber();
    new.serve();
    new.says("knows that this node is its successor");
    old.run("promote --force").is(2, &["takes writes for this data"]);
}

#[test]
fn an_old_primary_prefers_the_node_that_its_replica_follows_to_a_retired_successor() {
    budget::reserve(4);
    let mut old = Node::start(&[]);
    let [mut retired, witness] = [(); 2].map(|()| replica_of(&old));
    eventually(|| has_stored(&retired, &witness));
    eventually(|| retired.json("/v1/log/status")["position"] == old.json("/v1/log/status")["position"]);
    old.kill();
    retired.run("promote").is(0, &[]);
    let new = replica_of(&retired);
    new.run("promote").is(0, &[]);
    retired.kill();
    new.put("after", b"1");
    assert_eq!(witness.say(&format!("REPLICAOF 127.0.0.1 {}", new.resp.port())), "+OK");
    eventually(|| witness.get("after").is_some());
    starts_as_replica_of(&mut old, &new);
}

#[test]
fn a_successor_that_was_made_an_independent_copy_does_not_replace_the_primary() {
    let mut primary = Node::start(&[]);
    let [mut copy, witness] = [(); 2].map(|()| replica_of(&primary));
    eventually(|| has_stored(&copy, &witness));
    primary.kill();
    copy.run("promote").is(0, &[]);
    make_independent(&mut copy);
    primary.serve();
    assert_eq!(primary.info("role"), "master");
    eventually(|| !role_file(&witness).contains("successor"));
}

#[test]
fn a_running_primary_ignores_a_promotion_among_the_replicas_of_an_independent_copy() {
    let primary = Node::start(&[]);
    let mut moved = replica_of(&primary);
    let mut copy = replica_of(&primary);
    eventually(|| moved.json("/v1/log/status")["position"] == copy.json("/v1/log/status")["position"]);
    make_independent(&mut copy);
    moved.set_flags(&["--replica-of", &copy.url()]).restart();
    // The primary calls it once in each round.
    let clock = announce_replica(&primary);
    let await_whole_round = || {
        for _ in 0..2 {
            eventually(|| clock.accept().is_ok() || primary.info("role") != "master");
        }
    };
    await_whole_round();
    moved.insist("POST", "/v1/promote", b"");
    await_whole_round();
    assert_eq!(primary.info("role"), "master");
}

/// Regression: the search overlooked a first replica that had come and gone between two rounds.
#[test]
fn a_running_primary_asks_a_replica_that_is_not_connected() {
    let primary = Node::start(&[]);
    let replica = announce_replica(&primary);
    eventually(|| replica.accept().is_ok());
}

#[test]
fn an_old_primary_asks_the_end_of_its_chain() {
    for security in [Security::TlsAndKeys, Security::Plain] {
        let mut old = Site::with(security).start("old", &[]);
        let mut middle = replica_of(&old);
        let end = replica_of(&middle);
        eventually(|| has_stored(&old, &end));
        old.kill();
        middle.kill();
        end.run("promote").is(0, &[]);
        // This replica knows nothing of the promotion, and answers at once.
        middle.serve();
        starts_as_replica_of(&mut old, &end);
    }
}

#[test]
fn an_old_primary_waits_for_the_notice_of_a_successor_that_it_cannot_verify() {
    let mut old = Site::with(Security::TlsAndKeys).start("old", &[]);
    let new = unverifiable_replica_of(&old, "new");
    old.kill();
    run_trusting(&new, "promote").is(0, &[]);
    starts_as_replica_of(&mut old, &new);
}

#[test]
fn a_successor_informs_its_old_primary_before_it_has_loaded_its_data() {
    for (security, is_old_first) in
        [(Security::Keys, false), (Security::Plain, false), (Security::Plain, true)]
    {
        let mut old = Site::with(security).start("old", &[]);
        let mut new = replica_of(&old);
        old.kill();
        new.run("promote").is(0, &[]);
        let mut replica = replica_of(&new);
        new.kill();
        let _silent = silence(&mut replica);
        if is_old_first {
            old.serve();
            new.spawn();
            eventually(|| old.info("role") == "slave");
        } else {
            new.spawn();
            eventually(|| new.ask("GET", "/livez", &[], b"").is_ok());
            starts_as_replica_of(&mut old, &new);
        }
        assert_eq!(new.request("GET", "/readyz", b"").status, 503);
    }
}

#[test]
fn a_primary_that_is_starting_ignores_the_notice_of_a_stranger() {
    for (security, refusal) in [(Security::Keys, 401), (Security::Plain, 503)] {
        let mut primary = Site::with(security).start("primary", &[]);
        let mut replica = replica_of(&primary);
        // Without a peer key, only the address of a replica counts. With one, the test lacks it.
        let notice = notice_to(&primary, if security == Security::Plain { 1 } else { replica.http.port() });
        primary.kill();
        let silent = silence(&mut replica);
        primary.spawn();
        let request = silent.accept().unwrap();
        assert_eq!(primary.request("GET", &notice, b"").status, refusal);
        drop((silent, request));
        primary.wait_serving();
        assert_eq!(primary.info("role"), "master");
    }
}
