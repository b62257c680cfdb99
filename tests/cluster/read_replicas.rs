//! Read replicas of a set or in a chain: none is promoted beside a node that takes writes.

mod old_primary;
mod siblings;

use std::{fs, net::TcpListener, thread};

use super::members::start_spare;
use crate::support::{Cluster, Node, Run, Security, Site, budget, wait::eventually};

/// A read replica that has received a write.
fn replica_of(node: &Node) -> Node {
    node.insist("PUT", "/v1/keys/before", b"1");
    let replica = node.start_replica(&[]);
    replica.insist("GET", "/v1/keys/before", b"");
    replica
}

/// A read replica with a self-signed certificate. No node accepts it, not even the replica, as if it lacked the IP address.
fn unverifiable_replica_of(primary: &Node, name: &str) -> Node {
    let made = rcgen::generate_simple_self_signed(["localhost".to_owned(), "127.0.0.1".to_owned()]).unwrap();
    let [certificate, key] = ["pem", "key"].map(|kind| format!("{name}.{kind}"));
    fs::write(primary.site.path(&certificate), made.cert.pem()).unwrap();
    fs::write(primary.site.path(&key), made.signing_key.serialize_pem()).unwrap();
    let flags = ["--replica-of", &primary.url(), "--tls-cert", &certificate, "--tls-key", &key];
    let mut replica = primary.site.node(name, &flags);
    replica.spawn();
    replica.says("this replica follows");
    replica
}

/// Runs a tool that trusts the certificate of an [`unverifiable_replica_of`].
fn run_trusting(replica: &Node, line: &str) -> Run {
    let mut tool = replica.site.tool(&format!("{line} --url {}", replica.url()));
    Run::of(tool.env("SSL_CERT_FILE", format!("{}.pem", replica.name)))
}

fn restart_without(replica: &mut Node, followed: &mut Node) {
    replica.kill();
    followed.kill();
    replica.spawn();
    replica.says("cannot reach");
    replica.wait_serving();
}

fn role_file(node: &Node) -> String {
    fs::read_to_string(node.data_dir.join("ROLE")).unwrap()
}

/// As [`restart_without`], with the file `ROLE` of older data, which has no sources. It lists a `third` node with
/// the same data among the replicas.
fn restart_without_sources(replica: &mut Node, followed: &mut Node, third: Option<&Node>) {
    replica.kill();
    let mut role: serde_json::Value = serde_json::from_str(&role_file(replica)).unwrap();
    role.as_object_mut().unwrap().remove("sources");
    if let Some(third) = third {
        role["replicas"] = serde_json::json!([third.url()]);
    }
    fs::write(replica.data_dir.join("ROLE"), role.to_string()).unwrap();
    restart_without(replica, followed);
}

/// Returns the HTTP statuses of both promotions.
fn promote_at_once(first: &Node, second: &Node) -> [u16; 2] {
    thread::scope(|scope| {
        let promotions = [first.at, second.at]
            .map(|at| scope.spawn(move || at.request("POST", "/v1/promote", b"").status));
        promotions.map(|promotion| promotion.join().unwrap())
    })
}

fn has_stored(replica: &Node, other: &Node) -> bool {
    role_file(replica).contains(&format!(":{}\"", other.http.port()))
}

/// Sends the announcement of a sibling at `address`.
fn announce(replica: &Node, address: &str) -> u16 {
    let status = replica.json("/v1/log/status");
    let path =
        format!("/v1/log/status?candidate={address}&data_set={}", status["data_set"].as_str().unwrap());
    replica.request("GET", &path, b"").status
}

#[test]
fn a_replica_outside_of_the_set_follows_it_whichever_node_dies() {
    let mut set = Cluster::set(&[]);
    let primary = set.primary();
    let followed = (primary + 1) % 3;
    let replica = set[followed].start_replica(&[]);
    let write = |key: &str| {
        replica.insist("PUT", &format!("/v1/keys/{key}"), b"1");
        replica.insist("GET", &format!("/v1/keys/{key}"), b"");
    };
    write("before");
    // There would be two primaries.
    assert_eq!(replica.request("POST", "/v1/promote", b"").status, 400);
    set[followed].kill();
    // The replica waits some seconds before it follows another member.
    assert_eq!(replica.request("POST", "/v1/promote", b"").status, 400);
    write("after");
}

#[test]
fn a_read_replica_that_restarts_while_its_member_is_down_is_not_promoted_beside_the_set() {
    let mut set = Cluster::set(&[]);
    let followed = set.primary();
    let mut replica = replica_of(&set[followed]);
    restart_without(&mut replica, &mut set[followed]);
    for line in ["promote", "promote --force"] {
        replica.run(line).is(2, &["while a member answers"]);
    }
    replica.insist("PUT", "/v1/keys/after", b"1");
}

#[test]
fn a_read_replica_that_restarts_while_its_member_is_down_follows_another_one() {
    let mut set = Cluster::set(&[]);
    let mut replica = replica_of(&set[0]);
    restart_without(&mut replica, &mut set[0]);
    set[1].insist("PUT", "/v1/keys/after", b"1");
    replica.insist("GET", "/v1/keys/after", b"");
}

/// Regression: it ignored only a flag that named the last member that it had tried, and otherwise stopped taking writes.
#[test]
fn a_promoted_replica_of_a_set_stays_the_primary_with_its_old_flag() {
    let mut set = Cluster::set(&[]);
    let mut replica = replica_of(&set[0]);
    set[0].kill();
    set[1].insist("PUT", "/v1/keys/after", b"1");
    replica.insist("GET", "/v1/keys/after", b"");
    // The replica follows one of these two now.
    set[1..].iter_mut().for_each(Node::kill);
    replica.insist("POST", "/v1/promote", b"");
    for _ in 0..2 {
        replica.restart();
        assert_eq!(replica.info("role"), "master");
    }
}

#[test]
fn a_replica_that_was_pointed_elsewhere_and_promoted_stays_the_primary_with_its_old_flag() {
    budget::reserve(3);
    let mut primary = Site::new().start("primary", &[]);
    let (first, mut second) = (replica_of(&primary), replica_of(&primary));
    primary.kill();
    first.insist("POST", "/v1/promote", b"");
    assert_eq!(second.say(&format!("REPLICAOF 127.0.0.1 {}", first.resp.port())), "+OK");
    first.insist("PUT", "/v1/keys/after", b"1");
    second.insist("GET", "/v1/keys/after", b"");
    second.insist("POST", "/v1/promote", b"");
    second.restart();
    assert_eq!(second.info("role"), "master");

    // The same flag is a new decision once the node has run without it.
    second.set_flags(&[]).restart();
    second.set_flags(&["--replica-of", &primary.url()]).restart();
    assert_eq!(second.info("role"), "slave");
}

#[test]
fn health_warns_on_both_sides_when_a_set_returns_after_its_read_replica_was_promoted() {
    let mut set = Cluster::set(&[]);
    let followed = set.primary();
    let mut replica = replica_of(&set[followed]);
    set.iter_mut().for_each(Node::kill);
    replica.insist("POST", "/v1/promote", b"");
    let others = [1, 2].map(|turn| (followed + turn) % 3);
    others.iter().for_each(|node| set[*node].spawn());
    others.iter().for_each(|node| set[*node].wait_serving());
    for node in [&replica, &set[others[0]], &set[others[1]]] {
        eventually(|| node.health().contains("another server takes writes"));
        node.run("status").is(1, &["two servers take writes"]);
    }

    // Only the primary can tell that the replica has diverged, so the replica must find it.
    replica.put("diverged", b"1");
    let primary = set.primary();
    let follower = others.into_iter().find(|node| *node != primary).unwrap();
    replica.set_flags(&["--replica-of", &set[follower].url()]).restart();
    eventually(|| replica.health().contains("--discard-after"));
    assert!(!replica.health().contains("promote THIS-NODE"), "its primary answers");
}

#[test]
fn a_replica_of_a_set_without_stored_sources_is_promoted_only_by_force() {
    let mut set = Cluster::set(&[]);
    let mut replica = replica_of(&set[0]);
    restart_without_sources(&mut replica, &mut set[0], None);
    replica.run("promote").is(2, &["promote --force"]);
    assert!(replica.say("REPLICAOF NO ONE").contains("promote --force"));
    (1..3).for_each(|node| set[node].kill());
    replica.run("promote --force").is(0, &["accepts writes now"]);
    assert_eq!(replica.say("INCR before"), ":2");
}

#[test]
fn a_replica_with_a_sibling_but_without_stored_sources_needs_force() {
    let mut primary = Node::start(&[]);
    let [mut first, mut second] = [(); 2].map(|()| replica_of(&primary));
    eventually(|| has_stored(&second, &first));
    restart_without_sources(&mut second, &mut primary, Some(&first));
    first.run("promote").is(0, &[]);
    second.run("promote").is(2, &["takes writes for this data"]);
    first.kill();
    second.run("promote").is(2, &["promote --force"]);
}

#[test]
fn the_end_of_a_broken_chain_without_stored_sources_is_promoted_only_by_force() {
    let mut primary = Node::start(&[]);
    let mut middle = replica_of(&primary);
    let mut end = replica_of(&middle);
    eventually(|| has_stored(&end, &primary));
    restart_without_sources(&mut end, &mut middle, Some(&primary));
    end.run("promote").is(2, &["promote --force"]);
    primary.kill();
    end.run("promote --force").is(0, &[]);
}

#[test]
fn a_promoted_replica_still_warns_of_its_promoted_sibling_after_a_restart() {
    let mut primary = Node::start(&[]);
    let [mut first, second] = [(); 2].map(|()| replica_of(&primary));
    eventually(|| has_stored(&first, &second));
    primary.kill();
    first.run("promote").is(0, &[]);
    first.kill();
    second.run("promote").is(0, &[]);
    first.serve();
    eventually(|| first.health().contains("another server takes writes"));
}

#[test]
fn a_replica_of_a_lone_primary_without_stored_sources_needs_no_force() {
    let mut primary = Node::start(&[]);
    let mut replica = replica_of(&primary);
    restart_without_sources(&mut replica, &mut primary, None);
    replica.run("promote").is(0, &[]);
}

#[test]
fn a_connected_replica_stores_its_members_also_after_a_replacement() {
    budget::reserve(5);
    let mut set = Cluster::set(&[]);
    let primary = set.primary();
    let replica = replica_of(&set[primary]);
    let is_stored = |node: &Node| has_stored(&replica, node);
    eventually(|| set.iter().all(is_stored));
    let (old, new) = ((primary + 1) % 3, start_spare(&mut set));
    set[primary].run(&format!("cluster replace node{old} {}", set[new].url())).is(0, &[]);
    eventually(|| is_stored(&set[new]) && !is_stored(&set[old]));
}

#[test]
fn a_member_that_is_starting_keeps_a_replica_from_being_promoted_without_force() {
    let mut set = Cluster::set(&[]);
    let replica = replica_of(&set[0]);
    set.iter_mut().for_each(Node::kill);
    // Without data and peers its startup does not end.
    set[1].lose_disk();
    set[1].spawn();
    eventually(|| set[1].ask("GET", "/livez", &[], b"").is_ok());
    replica.says("cannot reach");
    replica.run("promote").is(2, &["is running", "promote --force"]);
    replica.run("promote --force").is(0, &[]);
}

#[test]
fn the_end_of_a_broken_chain_is_promoted_only_while_its_primary_is_down() {
    let mut primary = Node::start(&[]);
    let mut middle = replica_of(&primary);
    let mut end = replica_of(&middle);
    restart_without(&mut end, &mut middle);
    assert!(end.health().contains("Other nodes may still take writes"));
    for line in ["promote", "promote --force"] {
        end.run(line).is(2, &["takes writes for this data"]);
    }
    primary.kill();
    end.run("promote").is(0, &[]);
    // The confirmation of another replica does not end the search for the primary.
    middle.serve();
    end.says("knows that this node is its successor");
    end.restart();
    primary.serve();
    end.put("after", b"2");
    eventually(|| primary.get("after").is_some());
}

#[test]
fn the_end_of_a_chain_asks_all_members_of_its_set() {
    budget::reserve(5);
    let mut set = Cluster::set(&[]);
    let mut middle = replica_of(&set[0]);
    let mut end = replica_of(&middle);
    set[0].kill();
    restart_without(&mut end, &mut middle);
    end.run("promote").is(2, &["while a member answers"]);
}

#[test]
fn a_replica_that_its_primary_rejects_is_not_promoted_without_force() {
    let mut primary = Site::with(Security::TlsAndKeys).start("primary", &[]);
    let replica = replica_of(&primary);
    primary.variables.push(("EMBERKEEP_PEER_KEY".into(), "another-key-of-the-peers".into()));
    primary.restart();
    replica.run("promote").is(2, &["is running", "promote --force"]);
    primary.kill();
    replica.run("promote").is(0, &[]);
}

#[test]
fn a_replica_that_refuses_the_limit_of_its_primary_is_promoted_only_while_that_is_down() {
    let mut primary = Node::start(&["--max-memory=16MiB"]);
    primary.put("before", b"1");
    let replica = primary.start_replica(&["--max-memory=16MiB"]);
    replica.insist("GET", "/v1/keys/before", b"");
    primary.set_flags(&["--max-memory=32MiB"]).restart();
    replica.says("this replica does not follow");
    for line in ["promote", "promote --force"] {
        replica.run(line).is(2, &["takes writes", "stop that server first"]);
    }
    primary.put("after", b"1");
    primary.kill();
    replica.run("promote").is(0, &[]);
}

#[test]
fn a_replica_needs_force_while_its_starting_primary_may_have_asked_it_already() {
    let mut primary = Node::start(&[]);
    let [replica, mut gone] = [(); 2].map(|()| replica_of(&primary));
    primary.kill();
    gone.kill();
    // The startup waits 10 s for a silent replica.
    let silent = TcpListener::bind(gone.http).unwrap();
    primary.spawn();
    let request = silent.accept().unwrap();
    replica.run("promote").is(2, &["is running", "promote --force"]);
    drop((silent, request));
    primary.wait_serving();
    replica.insist("POST", "/v1/promote", b"");
}

#[test]
fn a_primary_that_starts_during_the_promotion_of_its_replica_waits_for_the_result() {
    let mut primary = Node::start(&[]);
    let replica = replica_of(&primary);
    primary.kill();
    // The promotion waits 5 s for a silent sibling.
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    replica.says("cannot reach");
    assert_eq!(announce(&replica, &silent.local_addr().unwrap().to_string()), 200);
    let at = replica.at;
    let promotion = thread::spawn(move || at.request("POST", "/v1/promote", b"").status);
    eventually(|| replica.json("/v1/log/status")["primary"].is_null() || promotion.is_finished());
    primary.serve();
    let role = primary.info("role");
    assert_ne!((promotion.join().unwrap(), &*role), (200, "master"));
}

#[test]
fn the_middle_of_a_chain_is_not_promoted_beside_its_end() {
    let mut primary = Node::start(&[]);
    let mut middle = replica_of(&primary);
    let end = replica_of(&middle);
    middle.kill();
    primary.kill();
    end.run("promote").is(0, &[]);
    middle.serve();
    middle.run("promote").is(2, &["takes writes for this data"]);
}

#[test]
fn a_replica_that_an_outdated_flag_returns_to_a_dead_primary_is_not_promoted_beside_the_new_one() {
    let mut old = Node::start(&[]);
    let [mut replica, new] = [(); 2].map(|()| replica_of(&old));
    eventually(|| has_stored(&replica, &new));
    old.kill();
    new.run("promote").is(0, &[]);
    replica.set_flags(&["--replica-of", &new.url()]).restart();
    // The survey of the new primary ends the list of the old siblings.
    eventually(|| role_file(&replica).contains("\"siblings\":[]"));
    replica.set_flags(&["--replica-of", &old.url()]).restart();
    replica.run("promote --force").is(2, &["takes writes for this data"]);
}

#[test]
fn the_verdict_names_two_nodes_that_follow_each_other_until_one_is_promoted() {
    let mut old = Node::start(&[]);
    let new = replica_of(&old);
    old.set_flags(&["--replica-of", &new.url()]).restart();
    for node in [&old, &new] {
        eventually(|| node.health().contains("none is the primary"));
    }
    new.run("promote").is(0, &["nothing is lost"]);
    eventually(|| !old.health().contains("none is the primary"));
    old.insist("PUT", "/v1/keys/after", b"1");
}

#[test]
fn two_nodes_that_follow_each_other_do_not_both_take_writes_after_promotions_at_once() {
    let mut old = Node::start(&[]);
    let mut new = replica_of(&old);
    // As after a handover, each knows the other by its IP address.
    let [to_old, to_new] = [&old, &new].map(|node| format!("http://{}", node.http));
    new.set_flags(&["--replica-of", &to_old]).restart();
    old.set_flags(&["--replica-of", &to_new]).restart();
    for node in [&old, &new] {
        eventually(|| node.health().contains("follows http"));
    }
    promote_at_once(&old, &new);
    let roles = [&old, &new].map(|node| node.info("role"));
    assert_ne!(roles, ["master", "master"]);
}

#[test]
fn a_promoted_replica_at_the_address_of_its_old_primary_is_not_its_own_rival() {
    let mut primary = Node::start(&[]);
    let mut replica = replica_of(&primary);
    primary.kill();
    replica.run("promote").is(0, &[]);
    replica.kill();
    primary.data_dir = replica.data_dir.clone();
    primary.serve();
    primary.says("knows that this node is its successor");
    primary.run("status").is(0, &[]);
}

#[test]
fn the_third_replica_of_a_chain_forwards_writes() {
    budget::reserve(4);
    let mut chain = vec![Node::start(&[])];
    (0..3).for_each(|last| chain.push(replica_of(&chain[last])));
    assert!(chain[3].try_put("key", b"1"));
    assert!(chain[0].get("key").is_some());
}
