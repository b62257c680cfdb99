//! Changes of the members that are interrupted, or must not happen.

use std::{thread, time::Duration};

use serde_json::Value;

use crate::support::{
    Book, Cluster, Security, Site, Writer,
    book::noise,
    budget, damage,
    endpoint::QUORUM,
    ports::free_address,
    process::Process,
    wait::{eventually, rounds, wait_for},
};

fn start_spare(set: &mut Cluster) -> usize {
    let spare = set.plan_spare();
    set[spare].spawn();
    set[spare].says("does not know this node");
    spare
}

/// Whether each member votes, by its number.
fn votes(status: &Value) -> Vec<(usize, bool)> {
    let vote = |node: &Value| (node["id"].as_str().unwrap()[4..].parse().unwrap(), node["votes"] == true);
    status["nodes"].as_array().into_iter().flatten().map(vote).collect()
}

/// Waits until exactly the other nodes are members, all vote, and no operation runs.
#[track_caller]
fn expect_all_but(set: &Cluster, absent: &[usize]) {
    let expected =
        Vec::from_iter((0..set.len()).filter(|node| !absent.contains(node)).map(|node| (node, true)));
    let (asked, _) = expected.iter().find(|(node, _)| set[*node].is_awake()).unwrap();
    set[*asked]
        .wait_status("the members", |status| votes(status) == expected && status["operations"][0].is_null());
}

/// A set of three with more data than its Raft log keeps, so that a new member needs a while. Returns its primary first.
fn filled(security: Security, flags: &[&str]) -> (Cluster, Book, [usize; 3]) {
    budget::reserve(5);
    let set = Cluster::plan(&Site::with(security), &[3], &[flags, &["--compress=none"]].concat()).start();
    let value = noise(1, 1 << 20);
    let book = Book::filled(set[set.primary()].at, (0..20).map(|n| (format!("long{n}"), &value)));
    let primary = set.primary();
    (set, book, [0, 1, 2].map(|after| (primary + after) % 3))
}

/// Freezes a new member as soon as it copies the data.
fn freeze_in_copy(set: &Cluster, new: usize) {
    for _ in rounds("the copy") {
        if set[new].output().contains("copies the data") {
            return set[new].signal("STOP");
        }
        thread::sleep(Duration::from_millis(2));
    }
}

/// Regression: a few long entries counted as a short lag.
#[test]
fn a_spare_votes_only_when_it_has_the_writes_that_were_made_during_its_copy() {
    let (mut set, mut book, [primary, dead, _]) = filled(Security::Plain, &["--replace-after=1s"]);
    let (spare, value) = (start_spare(&mut set), noise(2, 1 << 20));
    set[dead].kill();
    freeze_in_copy(&set, spare);
    book.fill(set[primary].at, (0..20).map(|n| (format!("later{n}"), &value)));
    set[spare].signal("CONT");
    let status = set[primary].wait_status("its vote", |status| votes(status).contains(&(spare, true)));
    let lag = &status["nodes"].as_array().unwrap().last().unwrap()["lag"]["bytes"];
    assert!(lag.as_u64().is_some_and(|bytes| bytes < 1 << 20), "{status}");
    set.expect(&book);
}

#[test]
fn a_spare_that_the_primary_cannot_reach_is_a_finding_before_any_member_dies() {
    let mut set = Cluster::set(&[]);
    let (_, spare, wrong) = (start_spare(&mut set), set.plan_spare(), free_address());
    set[spare].peers.truncate(3);
    set[spare].spawn_with(&[&format!("--advertise={wrong}")]);
    let status =
        set[0].wait_status("the finding", |status| status["verdict"].to_string().contains("--advertise"));
    let [listed] = &status["operations"].as_array().unwrap()[..] else { panic!("{status}") };
    assert!(listed["description"].as_str().unwrap().ends_with(&wrong.to_string()), "{listed}");
    set[spare].kill();
    set[0].wait_status("good health", |status| status["verdict"]["level"] == "ok");
}

#[test]
fn a_second_spare_takes_over_from_one_that_dies_during_its_copy() {
    let (mut set, book, [_, dead, _]) = filled(Security::Plain, &["--replace-after=1s"]);
    let first = start_spare(&mut set);
    set[dead].kill();
    freeze_in_copy(&set, first);
    set[first].kill();
    start_spare(&mut set);
    expect_all_but(&set, &[dead, first]);
    set.expect(&book);
}

#[test]
fn the_next_primary_finishes_a_takeover() {
    let (mut set, book, [primary, dead, other]) = filled(Security::Plain, &["--replace-after=3s"]);
    let spare = start_spare(&mut set);
    set[dead].kill();
    freeze_in_copy(&set, spare);
    set[primary].restart();
    set[spare].signal("CONT");
    expect_all_but(&set, &[dead]);
    set[other].kill();
    set.primary();
    set.expect(&book);
}

#[test]
fn cluster_add_fails_if_the_new_node_dies_and_works_again_without_emptying_it() {
    let (mut set, book, [primary, ..]) = filled(Security::Plain, &[]);
    let new = start_spare(&mut set);
    let (site, add) =
        (set.site.clone(), format!("cluster add {} --url {}", set[new].url(), set[primary].url()));
    let mut tool = Process::start(&mut site.tool(&add));
    freeze_in_copy(&set, new);
    set[new].kill();
    tool.end().is(2, &["STALLED adding node3", "no progress"]);
    expect_all_but(&set, &[new]);
    set[new].serve();
    site.run(&add).is(0, &["votes"]);
    expect_all_but(&set, &[]);
    set.expect(&book);
}

#[test]
fn cluster_replace_survives_the_death_of_the_primary_that_it_has_asked() {
    let (mut set, _, [primary, old, other]) = filled(Security::TlsAndKeys, &[]);
    let (new, site) = (start_spare(&mut set), set.site.clone());
    let writer = Writer::start("key", [set[other].client()], &[QUORUM], 100);
    let replace = format!("cluster replace node{old} {} --url {}", set[new].url(), set[primary].url());
    let mut tool = Process::start(&mut site.tool(&replace));
    freeze_in_copy(&set, new);
    set[primary].kill();
    set[new].signal("CONT");
    tool.end().is(0, &["has replaced"]);
    set[old].kill();
    expect_all_but(&set, &[old]);
    writer.load.wait_for_progress();
    writer.finish().verify(set[new].at, &[QUORUM]);
}

#[test]
fn a_replaced_member_can_be_added_again_with_its_data() {
    budget::reserve(4);
    let mut set = Cluster::set(&[]);
    let primary = set.primary();
    let (old, new) = ((primary + 1) % 3, start_spare(&mut set));
    set[old].run(&format!("cluster replace node{old} {}", set[new].url())).is(0, &[]);
    set[old].says("was removed from its replica set");
    let book = Book::filled(set[primary].at, [("meanwhile", "1")]);
    set[primary].run(&format!("cluster add {}", set[old].url())).is(0, &["votes"]);
    set.expect(&book);
    set[old].run(&format!("cluster remove node{new}")).is(0, &[]);
    expect_all_but(&set, &[new]);
}

#[test]
fn a_removed_member_forwards_no_request_to_another_set() {
    let cluster = Cluster::of(&[4, 1], &[]);
    let (key, primary) = (cluster.key_of_set(2), cluster.primary());
    let old = (primary + 1) % 4;
    cluster[primary].run(&format!("cluster remove node{old}")).is(0, &[]);
    cluster[old].wait_status("its removal", |status| status["removed"] == true);
    for method in ["GET", "PUT"] {
        assert_eq!(cluster[old].request(method, &format!("/v1/keys/{key}"), b"").status, 503);
    }
}

#[test]
fn no_spare_replaces_a_member_that_refuses_the_peer_key() {
    budget::reserve(4);
    let mut set = Cluster::plan(&Site::with(Security::Keys), &[3], &["--replace-after=1s"]).start();
    let primary = set.primary();
    let other = (primary + 1) % 3;
    set[other].variables.push(("EMBERKEEP_PEER_KEY".to_owned(), "another key".repeat(4)));
    set[other].restart();
    let spare = set.plan_spare();
    set[spare].spawn();
    eventually(|| set.iter().any(|node| node.output().contains("taken the place")));
    assert_eq!(votes(&set[primary].status()), [0, 1, 2].map(|node| (node, true)));
    set[primary].says("refuses the peer key");
}

#[test]
fn a_remote_member_replaces_no_voter() {
    let set = Cluster::plan(&Site::new(), &[4], &[]).in_zones(&["east", "east", "east", "west"]).start();
    wait_for("the policy", || set[0].run("cluster zones --primary east --voting east").ok());
    set[0].wait_status("the votes", |status| votes(status).contains(&(3, false)));
    let old = (set.primary() + 1) % 3;
    set[0].run(&format!("cluster replace node{old} {}", set[3].url())).is(2, &["in the set already"]);
    set[0].run(&format!("cluster add {}", set[3].url())).is(0, &["without a vote"]);
    assert_eq!(votes(&set[0].status()), [0, 1, 2, 3].map(|node| (node, node < 3)));
}

#[test]
fn a_node_of_another_set_is_not_added() {
    budget::reserve(6);
    let (set, mut other) = (Cluster::set(&[]), Cluster::plan(&Site::new(), &[3], &[]));
    other[0].name = "stranger".to_owned();
    other[0].spawn();
    other[0].says("waiting for the other members");
    set[0].run(&format!("cluster add {}", other[0].url())).is(2, &["--peers"]);
    assert!(set[set.primary()].status()["spares"][0].is_null());
    other[1..].iter_mut().for_each(|node| node.spawn());
    other[0].wait_ready();
}

/// Regression: it reported a panic, and asked for a bug report.
#[test]
fn a_member_that_cannot_write_its_raft_log_exits_with_that_cause() {
    let mut set = Cluster::set(&["--halt-grace=0"]);
    let primary = set.primary();
    let member = (primary + 1) % 3;
    std::fs::rename(set[member].data_dir.join("set"), set[member].data_dir.join("moved")).unwrap();
    // More than the open segment holds.
    let book = Book::filled(set[primary].at, (0..20).map(|n| (format!("key{n}"), noise(n, 1 << 20))));
    set[member].end().is(7, &["/set/", "No such file", "check the disk"]);
    book.verify(set[primary].at, &[QUORUM]);
}

#[test]
fn a_primary_whose_tier_is_damaged_hands_over() {
    let set = Cluster::set(&["--max-resident=1MiB", "--halt-grace=none"]);
    let primary = set.primary();
    let book = Book::filled(set[primary].at, (0..40).map(|n| (format!("cold{n}"), noise(n, 64 << 10))));
    let values = set[primary].data_dir.join("emberkeep-tier/values");
    eventually(|| {
        (0..values.metadata().unwrap().len()).step_by(200_000).for_each(|at| damage::flip(&values, at));
        (0..40).for_each(|n| drop(set[primary].request("GET", &format!("/v1/keys/cold{n}"), b"")));
        set[primary].metric("wal_halted") == Some(1.0)
    });
    let next = set.primary_of(&[1, 2].map(|after| (primary + after) % 3));
    book.verify(set[next].at, &[QUORUM]);
    set[next]
        .wait_status("the cause", |status| status["verdict"].to_string().contains("its log has stopped"));
    // Clients ask any node for the primary.
    let own_port = set[primary].resp.port().to_string();
    eventually(|| !set[primary].say("SENTINEL GET-MASTER-ADDR-BY-NAME mymaster").contains(&own_port));
}
