//! A single node becomes a replica set, and keeps its data.

use std::{fs, os::unix::fs::symlink, process::Command};

use emberkeep_client::internal::resp::Value;

use crate::support::{
    Cluster, Node, ReplyExt, Run, Security, Site, Writer, budget,
    endpoint::{ONE, QUORUM, key_target},
    wait::{eventually, wait_for},
};

/// The command of a node without its `--data-dir`.
fn in_default_directory(node: &Node) -> Command {
    let usual = node.command();
    let is_kept = |word: &&std::ffi::OsStr| *word != "--data-dir" && *word != node.data_dir.as_os_str();
    node.site.command(usual.get_args().filter(is_kept))
}

fn spawn_in_default_directory(node: &mut Node) {
    let mut command = in_default_directory(node);
    node.spawn_by(&mut command);
}

fn wait_for_copy(node: &Node) {
    assert_eq!(wait_for("the copy", || node.client().ok("GET", "/v1/keys/old", &[ONE], b"")).text(), "kept");
}

/// Regression: it began empty in a subdirectory.
#[test]
fn a_single_node_that_gets_peers_does_not_leave_the_data_in_its_default_directory_behind() {
    let mut set = Cluster::plan(&Site::new(), &[3], &[]);
    assert_eq!(set.site.start("emberkeep-data", &[]).put("old", b"kept").status, 201);
    let mut joiner = set.site.node("joiner", &["--join", &set[1].url()]);
    for node in [&mut joiner, &mut set[0]] {
        spawn_in_default_directory(node);
        assert!(!node.serves(), "{} has started", node.name);
        node.end().is(2, &["--data-dir ./emberkeep-data"]);
    }

    set[0].data_dir = set.site.path("emberkeep-data");
    set[0].spawn();
    set[0].says("waiting for the other members");
    set[1..].iter_mut().for_each(spawn_in_default_directory);
    set.iter_mut().for_each(Node::wait_serving);
    set.iter().for_each(wait_for_copy);
}

#[test]
fn a_node_joins_a_single_one_that_runs_in_the_same_working_directory() {
    let first = Site::new().start("emberkeep-data", &[]);
    let mut second = first.site.node("second", &["--join", &first.url()]);
    spawn_in_default_directory(&mut second);
    second.says("this replica set is in the cluster");
}

/// Regression: the founder stayed alone, and its verdict was only a note.
#[test]
fn a_founder_gives_a_copy_to_the_second_node_and_names_the_third_if_that_dies_at_once() {
    let mut set = Cluster::plan(&Site::new(), &[3], &[]);
    assert_eq!(set.site.start(&set[0].data_dir, &[]).put("old", b"kept").status, 201);
    set[1..].iter_mut().for_each(Node::spawn);
    // This startup fails after the greeting, so the founder has invited no node yet.
    let ledger = set[0].data_dir.join("set");
    symlink("nowhere", &ledger).unwrap();
    set[0].refused().is(5, &["cannot open the ledger"]);
    fs::remove_file(ledger).unwrap();
    set[2].kill();

    set[0].serve();
    wait_for_copy(&set[1]);
    set[0].wait_status("the warning", |status| {
        status["verdict"]["level"] == "warn" && status["verdict"]["findings"].to_string().contains("node2")
    });
    set[2].serve();
    wait_for_copy(&set[2]);
    set[0].wait_status("a whole set", |status| status["verdict"]["survives_failures"] == 1);
}

/// Starts a node that waits for `single` to found a set.
fn waiting_for(single: &Node, mut node: Node) -> Node {
    if node.is_running() {
        node.kill();
    }
    let name = node.name.clone();
    node.set_flags(&["--peers", &single.url(), "--node-id", &name]).spawn();
    node.says("waiting for the other members");
    node
}

fn acks_of_a_write(node: &Node) -> String {
    node.ask("PUT", &key_target("new"), &[QUORUM], b"1").unwrap().header("emberkeep-acks").unwrap().to_owned()
}

#[test]
fn a_running_node_founds_a_set_with_its_read_replica_and_no_request_fails() {
    budget::reserve(3);
    let site = Site::with(Security::TlsAndKeys);
    let mut single = site.start("single", &["--resp-threads=8", "--http-threads=8"]);
    single.put("old", b"kept");
    let replica = single.start_replica(&[]);
    wait_for_copy(&replica);
    let others = [replica, site.node("empty", &[])].map(|node| waiting_for(&single, node));

    let (writer, mut redis) =
        (Writer::start("load", [(); 4].map(|()| single.client()), &[], 80), single.connect());
    writer.load.wait_for_more(20);
    let line = format!("cluster add {} {} --url {}", others[0].url(), others[1].url(), single.url());
    let (mut tool, mut counted) = (site.tool(&line), 0);
    let adding = std::thread::spawn(move || Run::of(&mut tool));
    while !adding.is_finished() {
        counted += 1;
        assert_eq!(redis.say("INCR count"), Value::Int(counted));
        assert_eq!(single.get("old"), Some(b"kept".to_vec()));
    }
    adding.join().unwrap().is(0, &["is in a replica set now"]);
    writer.load.wait_for_more(20);
    let book = writer.finish();
    assert_eq!((book.refused, book.present().len()), (0, book.acknowledged.len()));
    assert_eq!(acks_of_a_write(&single), "2/3");
    assert!(!others[0].output().contains("after=0 "), "the replica has kept its data");

    single.kill();
    eventually(|| others[0].try_put("after", b"1"));
    book.verify(others[1].at, &[]);
    assert_eq!(others[1].get("count"), Some(counted.to_string().into_bytes()));
    single.serve();
    eventually(|| single.get("after").is_some());
}

#[test]
fn a_node_that_cannot_found_a_set_with_these_nodes_stays_single() {
    budget::reserve(4);
    let site = Site::new();
    let (mut single, other) = (site.start("single", &[]), site.start("other", &[]));
    other.put("old", b"kept");
    let foreign = other.start_replica(&[]);
    wait_for_copy(&foreign);
    let [empty, mut foreign] = [site.node("empty", &[]), foreign].map(|node| waiting_for(&single, node));
    for (nodes, why) in [
        (&[&empty][..], "name two nodes"),
        (&[&empty, &empty], "name two nodes"),
        (&[&empty, &other], "must run with --peers"),
        (&[&empty, &foreign], "has followed other data"),
        (&[&empty, &single], "has data"),
    ] {
        let urls = Vec::from_iter(nodes.iter().map(|node| node.url())).join(" ");
        single.run(&format!("cluster add {urls}")).is(2, &[why]);
    }
    single.restart();
    assert_eq!(acks_of_a_write(&single), "1/1");
    foreign.set_flags(&["--replica-of", &other.url()]).restart();
    other.put("later", b"1");
    eventually(|| foreign.get("later").is_some());
}

#[test]
fn a_founding_member_that_is_lost_can_only_be_replaced() {
    budget::reserve(3);
    let site = Site::new();
    let single = site.start("single", &[]);
    single.put("old", b"kept");
    let [other, mut lost] = ["other", "lost"].map(|name| waiting_for(&single, site.node(name, &[])));
    let line = format!("cluster add {} {} --url {}", other.url(), lost.url(), single.url());
    let mut adding = site.tool(&line).spawn().unwrap();
    eventually(|| {
        fs::read_to_string(single.data_dir.join("ROLE")).is_ok_and(|role| role.contains("founder"))
    });
    lost.kill();
    single.wait_status("the lost member", |status| status["nodes"][2].is_object());
    single.run("cluster remove lost").is(2, &["can only be replaced"]);

    let new = waiting_for(&single, site.node("new", &[]));
    single.run(&format!("cluster replace lost {}", new.url())).is(0, &[]);
    adding.wait().unwrap();
    single.wait_status("a whole set", |status| status["verdict"]["survives_failures"] == 1);
}

#[test]
fn a_set_of_a_cluster_that_is_killed_while_it_grows_continues_after_a_restart() {
    budget::reserve(4);
    let mut live = Cluster::of(&[1, 1], &[]);
    let (key, site) = (live.key_of_set(2), live.site.clone());
    let others = ["a", "b"].map(|name| waiting_for(&live[1], site.node(name, &[])));
    let line = format!("cluster add {} {} --url {}", others[0].url(), others[1].url(), live[1].url());
    let mut adding = site.tool(&line).spawn().unwrap();
    eventually(|| {
        fs::read_to_string(live[1].data_dir.join("ROLE")).is_ok_and(|role| role.contains("founder"))
    });
    live[1].kill();
    adding.wait().unwrap();
    live[1].serve();
    live[0].wait_status("three nodes", |status| status["cluster"]["sets"][1]["nodes"][2].is_object());
    eventually(|| live[0].try_put(&key, b"1") && others.iter().all(|node| node.is_ready()));
    eventually(|| others[0].get(&key) == Some(b"1".to_vec()));
}
