//! Several read replicas of the same data: only one of them is promoted.

use std::{fs, thread};

use super::{
    announce, has_stored, promote_at_once, replica_of, role_file, run_trusting, unverifiable_replica_of,
};
use crate::support::{
    Cluster, Node, Security, Site, budget,
    wait::{eventually, wait_for},
};

#[test]
fn a_replica_needs_force_while_its_promoted_sibling_is_starting() {
    budget::reserve(4);
    let mut primary = Node::start(&[]);
    let [mut first, second] = [(); 2].map(|()| replica_of(&primary));
    primary.kill();
    first.run("promote").is(0, &[]);
    // The startup of `first` waits 10 s for the answer of a frozen replica.
    let frozen = replica_of(&first);
    frozen.signal("STOP");
    first.kill();
    first.spawn();
    eventually(|| first.ask("GET", "/livez", &[], b"").is_ok());
    second.run("promote").is(2, &["is running", "promote --force"]);
}

#[test]
fn a_sibling_without_data_that_waits_for_its_primary_does_not_object_to_a_promotion() {
    let mut primary = Node::start(&[]);
    let [mut first, second] = [(); 2].map(|()| replica_of(&primary));
    eventually(|| has_stored(&second, &first));
    primary.kill();
    first.kill();
    first.lose_disk();
    first.spawn();
    first.says("waiting for the primary");
    second.run("promote").is(0, &[]);
}

#[test]
fn a_replica_warns_of_an_unverifiable_sibling_and_keeps_the_nodes_that_may_follow_that() {
    budget::reserve(4);
    let primary = Site::with(Security::TlsAndKeys).start("primary", &[]);
    let replica = replica_of(&primary);
    let unverifiable = unverifiable_replica_of(&primary, "unverifiable");
    eventually(|| has_stored(&replica, &unverifiable));
    assert_eq!(announce(&replica, ":1"), 200);
    let sign_of_a_survey = replica_of(&primary);
    eventually(|| has_stored(&replica, &sign_of_a_survey));
    assert!(role_file(&replica).contains(":1\""));
    assert_eq!(replica.output().matches("a promotion of this replica needs --force").count(), 1);
}

#[test]
fn a_replica_whose_sibling_has_an_unverifiable_certificate_needs_force() {
    let mut primary = Site::with(Security::TlsAndKeys).start("primary", &[]);
    let [first, mut second] = ["first", "second"].map(|name| unverifiable_replica_of(&primary, name));
    eventually(|| has_stored(&first, &second) && has_stored(&second, &first));
    primary.kill();
    run_trusting(&second, "promote").is(2, &["certificate", "promote --force"]);
    run_trusting(&second, "promote --force").is(0, &[]);
    run_trusting(&first, "promote").is(2, &["certificate", "promote --force"]);
    // The read replicas of `second` could still run.
    second.kill();
    run_trusting(&first, "promote").is(2, &["could not verify", "promote --force"]);
}

#[test]
fn a_replica_with_an_unverifiable_certificate_needs_no_force_once_its_sibling_has_left() {
    let mut primary = Site::with(Security::TlsAndKeys).start("primary", &[]);
    let [first, mut second] = ["first", "second"].map(|name| unverifiable_replica_of(&primary, name));
    eventually(|| has_stored(&first, &second));
    second.kill();
    eventually(|| !has_stored(&first, &second));
    primary.kill();
    run_trusting(&first, "promote").is(0, &[]);
}

#[test]
fn a_replica_needs_force_while_a_sibling_with_another_peer_key_runs() {
    let mut primary = Site::with(Security::Keys).start("primary", &[]);
    let [mut first, second] = [(); 2].map(|()| replica_of(&primary));
    eventually(|| has_stored(&second, &first));
    primary.kill();
    first.variables.push(("EMBERKEEP_PEER_KEY".into(), "another-key-of-the-peers".into()));
    first.restart();
    second.run("promote").is(2, &["is running", "promote --force"]);
}

#[test]
fn after_the_loss_of_a_primary_only_one_of_its_replicas_is_promoted() {
    let mut primary = Node::start(&[]);
    let [first, second] = [(); 2].map(|()| replica_of(&primary));
    primary.kill();
    first.run("promote").is(0, &[]);
    second.run("promote").is(2, &["takes writes for this data"]);
}

#[test]
fn the_verdict_of_a_replica_names_the_sibling_that_has_announced_its_promotion() {
    let mut primary = Node::start(&[]);
    let [first, second] = [(); 2].map(|()| replica_of(&primary));
    eventually(|| has_stored(&first, &second));
    primary.kill();
    second.says("cannot reach");
    first.run("promote").is(0, &[]);
    // The host has another name if the replica's own search finds the sibling too.
    let advice = ["127.0.0.1", "localhost"].map(|host| {
        format!("restart this replica with --replica-of http://{host}:{}. Only if", first.http.port())
    });
    let status = second.run("status");
    status.is(1, &[]);
    assert!(advice.iter().any(|advice| status.out.contains(advice)), "{}", status.out);
}

#[test]
fn health_warns_when_the_old_primary_follows_another_promoted_replica() {
    let mut primary = Node::start(&[]);
    let [mut first, mut second] = [(); 2].map(|()| replica_of(&primary));
    eventually(|| first.json("/v1/log/status")["position"] == primary.json("/v1/log/status")["position"]);
    second.kill();
    primary.kill();
    first.run("promote").is(0, &[]);
    // Neither of the two knows the address of the other.
    first.kill();
    second.renumber();
    second.serve();
    second.run("promote").is(0, &[]);
    second.kill();
    first.renumber();
    first.serve();
    primary.set_flags(&["--replica-of", &first.url()]).serve();
    primary.says("this replica follows");
    second.renumber();
    second.serve();
    eventually(|| second.health().contains("another server takes writes"));
}

#[test]
fn a_replica_is_not_promoted_beside_a_sibling_that_joined_after_its_last_survey() {
    for security in [Security::TlsAndKeys, Security::Plain] {
        let mut primary = Site::with(security).start("primary", &[]);
        let mut old = replica_of(&primary);
        let without_sibling = wait_for("the first survey", || {
            let role = role_file(&old);
            role.contains("sources").then_some(role).ok_or("no sources")
        });
        let young = replica_of(&primary);
        eventually(|| has_stored(&young, &old));
        primary.kill();
        // The next survey of `old` may have found `young` already, so that is undone.
        old.kill();
        fs::write(old.data_dir.join("ROLE"), without_sibling).unwrap();
        old.serve();
        young.run("promote").is(0, &[]);
        old.run("promote --force").is(2, &["takes writes for this data"]);
        old.restart();
        old.run("promote --force").is(2, &["takes writes for this data"]);
    }
}

#[test]
fn a_read_replica_stores_another_candidate_with_its_data_until_its_next_survey() {
    let mut primary = Node::start(&[]);
    let replica = replica_of(&primary);
    eventually(|| role_file(&replica).contains("sources"));
    let status = replica.json("/v1/log/status");
    let [data_set, run_id] = ["data_set", "run_id"].map(|field| status[field].as_str().unwrap());
    let is_stored_by = |node: &Node, data_set: &str, run_id: &str| {
        node.json(&format!("/v1/log/status?candidate=:1&data_set={data_set}&run_id={run_id}"));
        role_file(node).contains(":1\"")
    };
    assert!(!is_stored_by(&primary, data_set, "other"));
    primary.kill();
    assert!(!is_stored_by(&replica, "other", "other"));
    assert!(!is_stored_by(&replica, data_set, run_id));
    assert!(is_stored_by(&replica, data_set, "other"));
    assert_eq!(replica.request("GET", "/v1/log/status?candidate=:port", b"").status, 400);
    // A candidate that has not become a primary must not burden later promotions.
    primary.serve();
    eventually(|| !role_file(&replica).contains(":1\""));
}

#[test]
fn an_overlong_address_of_a_candidate_is_refused_and_the_replica_restarts() {
    let mut primary = Node::start(&[]);
    let mut replica = replica_of(&primary);
    eventually(|| role_file(&replica).contains("sources"));
    primary.kill();
    let status = announce(&replica, &format!("{}:1", "a".repeat(17_000)));
    replica.restart();
    assert_eq!(status, 400);
}

#[test]
fn a_replica_that_has_stored_no_sources_yet_is_not_promoted_beside_a_candidate() {
    let mut primary = Node::start(&[]);
    let [mut old, young] = [(); 2].map(|()| replica_of(&primary));
    eventually(|| has_stored(&young, &old));
    primary.kill();
    // As at the first startup on older data.
    old.kill();
    let mut role: serde_json::Value = serde_json::from_str(&role_file(&old)).unwrap();
    role.as_object_mut().unwrap().remove("sources");
    fs::write(old.data_dir.join("ROLE"), role.to_string()).unwrap();
    old.serve();
    young.run("promote").is(0, &[]);
    old.run("promote --force").is(2, &["takes writes for this data"]);
}

#[test]
fn after_the_loss_of_a_set_only_one_of_the_replicas_of_its_members_is_promoted() {
    budget::reserve(5);
    let mut set = Cluster::plan(&Site::with(Security::TlsAndKeys), &[3], &[]).start();
    let [first, second] = [0, 1].map(|member| replica_of(&set[member]));
    eventually(|| has_stored(&first, &second));
    set.iter_mut().for_each(Node::kill);
    second.insist("POST", "/v1/promote", b"");
    first.run("promote --force").is(2, &["takes writes for this data"]);
}

#[test]
fn the_end_of_one_chain_is_not_promoted_beside_that_of_another() {
    budget::reserve(5);
    let mut primary = Node::start(&[]);
    let mut middles = [(); 2].map(|()| replica_of(&primary));
    let [first, second] = middles.each_ref().map(replica_of);
    eventually(|| has_stored(&first, &second));
    primary.kill();
    middles.iter_mut().for_each(Node::kill);
    second.run("promote").is(0, &[]);
    first.run("promote").is(2, &["takes writes for this data"]);
}

#[test]
fn a_replica_is_not_promoted_while_the_promotion_of_its_sibling_runs() {
    let primary = Node::start(&[]);
    let replicas = [(); 2].map(|()| replica_of(&primary));
    eventually(|| has_stored(&replicas[0], &replicas[1]));
    // Both promotions then wait for seconds, so they overlap.
    primary.signal("STOP");
    let statuses = promote_at_once(&replicas[0], &replicas[1]);
    assert!(statuses.contains(&400), "{statuses:?}");
}

#[test]
fn a_primary_hands_over_to_only_one_of_two_replicas_that_ask_at_once() {
    for _ in 0..5 {
        let primary = Node::start(&[]);
        let replicas = [(); 2].map(|()| replica_of(&primary));
        // Both requests wait in the sockets of the frozen primary.
        primary.signal("STOP");
        let promotions = [replicas[0].at, replicas[1].at]
            .map(|at| thread::spawn(move || at.request("POST", "/v1/promote", b"").status));
        for (replica, promotion) in replicas.iter().zip(&promotions) {
            eventually(|| replica.json("/v1/log/status")["primary"].is_null() || promotion.is_finished());
        }
        primary.signal("CONT");
        let statuses = promotions.map(|promotion| promotion.join().unwrap());
        assert!(statuses.contains(&400), "{statuses:?}");
    }
}

#[test]
fn health_warns_on_both_sides_when_a_replica_was_promoted_while_its_promoted_sibling_was_down() {
    let mut primary = Node::start(&[]);
    let [mut first, mut second] = [(); 2].map(|()| replica_of(&primary));
    eventually(|| has_stored(&first, &second));
    assert!(!has_stored(&first, &first), "a replica is not its own sibling");
    primary.kill();
    first.run("promote").is(0, &[]);
    first.kill();
    second.run("promote").is(0, &[]);
    first.serve();
    for node in [&first, &second] {
        eventually(|| node.health().contains("another server takes writes"));
    }
    // The warning outlasts the search for the old primary, and a restart.
    primary.set_flags(&["--replica-of", &first.url()]).serve();
    first.says("knows that this node is its successor");
    first.restart();
    eventually(|| first.health().contains("another server takes writes"));

    // Without its role, the sibling is an independent copy.
    second.kill();
    fs::remove_file(second.data_dir.join("ROLE")).unwrap();
    second.set_flags(&[]).serve();
    eventually(|| !first.health().contains("another server takes writes"));
}
