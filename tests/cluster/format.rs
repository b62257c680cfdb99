//! The gate of the format version in replica sets and clusters. `releases::rolling` does the same with the real earlier release.

use std::{
    io::{self, Read, Write},
    net::{Shutdown, TcpListener, TcpStream},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    thread,
};

use emberkeep_storage::format::FORMAT_VERSION_LATEST;

use super::{
    members::{add, start_spare},
    version::{NOW, UNKNOWN, read_head, read_message, write_message},
};
use crate::support::{
    Cluster, Node, ReplyExt, Site, budget,
    wait::{eventually, wait_for},
    wire::ValueExt,
};

const LATEST: u64 = FORMAT_VERSION_LATEST as u64;
/// The last kind of request between members that preview 2 knows.
const KIND_MAX: u8 = 5;

/// Relays connections to a node, which looks like a node of preview 2 while `is_old` is set. Returns where it listens.
fn start_relay(port: u16, is_old: &Arc<AtomicBool>) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let (own, is_old) = (listener.local_addr().unwrap().port(), is_old.clone());
    thread::spawn(move || {
        for client in listener.incoming() {
            let (client, is_old) = (client.unwrap(), is_old.clone());
            // The relay ends with an error when one side is gone.
            thread::spawn(move || relay(client, port, &is_old).ok());
        }
    });
    own
}

fn relay(mut client: TcpStream, port: u16, is_old: &Arc<AtomicBool>) -> io::Result<()> {
    let mut node = TcpStream::connect(("127.0.0.1", port))?;
    [&client, &node].into_iter().try_for_each(|stream| stream.set_nodelay(true))?;
    let head = read_head(&mut client)?;
    node.write_all(head.as_bytes())?;
    let (mut answers, mut back) = (node.try_clone()?, client.try_clone()?);
    let hides_format = head.starts_with("GET /v1/set/hello") && is_old.load(SeqCst);
    thread::spawn(move || {
        let mut buffer = vec![0; 64 << 10];
        while let Ok(len @ 1..) = answers.read(&mut buffer) {
            let part = &mut buffer[..len];
            if hides_format && let Some(at) = part.windows(10).position(|name| name == b"format_max") {
                part[at] = b'_';
            }
            if back.write_all(part).is_err() {
                break;
            }
        }
        back.shutdown(Shutdown::Both).ok();
    });
    if !head.contains(NOW) {
        io::copy(&mut client, &mut node)?;
        return node.shutdown(Shutdown::Both);
    }
    loop {
        let (kind, number, body) = read_message(&mut client)?;
        let kind = if kind > KIND_MAX && is_old.load(SeqCst) { UNKNOWN.0 } else { kind };
        write_message(&mut node, kind, number, &body)?;
    }
}

/// Lets the others reach this node as a node of preview 2, until the result is cleared.
fn disguise(set: &mut Cluster, node: usize) -> Arc<AtomicBool> {
    let is_old = Arc::new(AtomicBool::new(true));
    let url = format!("http://localhost:{}", start_relay(set[node].http.port(), &is_old));
    set.iter_mut().for_each(|member| member.peers[node] = url.clone());
    is_old
}

pub(super) fn formats(set: &Cluster) -> Vec<u64> {
    set.running().map(|node| set[node].status()["format_version"].as_u64().unwrap_or(0)).collect()
}

#[test]
fn collections_wait_for_old_and_silent_members_and_then_no_old_node_joins() {
    let mut set = Cluster::plan(&Site::new(), &[3], &[]);
    let is_old = disguise(&mut set, 2);
    set.iter_mut().for_each(Node::spawn);
    set.settle();
    set.transfer(0);
    let refusal = |set: &Cluster, named: &str| {
        wait_for("the refusal", || {
            let reply = set[0].connect().say("HSET hash field value");
            assert!(reply.is_error(), "{reply}");
            reply.text().contains(named).then_some(()).ok_or(reply)
        });
    };
    refusal(&set, "node2 runs an earlier release");
    wait_for("the refusal of the command", || {
        let said = set[1].run("cluster upgrade").ok().unwrap_err();
        said.contains("node2 runs an earlier release").then_some(()).ok_or(said)
    });
    assert_eq!(set[0].connect().say("SETBIT bits 1000000 1").int(), 0);
    assert_eq!(set[0].connect().say("SETBIT bits 7 1").int(), 0);

    set[2].kill();
    is_old.store(false, SeqCst);
    refusal(&set, "node2 does not answer");
    assert_eq!((formats(&set,), set[0].connect().say("EXISTS hash").int()), (vec![1, 1], 0));

    set[2].spawn();
    eventually(|| !set[set.primary()].connect().say("HSET hash field value").is_error());
    assert_eq!(formats(&set,), [2, 2, 2]);

    let new = start_spare(&mut set);
    let is_old = disguise(&mut set, new);
    let add = format!("/cluster/nodes?url={}", set[0].peers[new]);
    let refused = set[0].request("POST", &add, b"");
    let why = refused.text();
    assert!(refused.status == 400 && why.contains("runs an earlier release"), "{why}");
    is_old.store(false, SeqCst);
    assert_eq!(set[0].request("POST", &add, b"").status, 200);
    set.transfer(new);
    assert_eq!(set[new].connect().say("HGET hash field").text(), "value");
}

#[test]
fn a_new_set_takes_its_first_collection_while_a_member_is_dead() {
    let mut set = Cluster::set(&[]);
    eventually(|| formats(&set) == [LATEST; 3]);
    set.kill_primary();
    assert_eq!(set[set.primary()].connect().say("LPUSH queue job").int(), 1);
}

#[test]
fn a_set_that_began_with_data_keeps_its_format_until_the_command() {
    let mut set = Cluster::plan(&Site::new(), &[3], &[]);
    assert_eq!(set.site.start(&set[0].data_dir, &["--format-version", "1"]).put("old", b"1").status, 201);
    set.iter_mut().for_each(Node::spawn);
    let primary = set.settle();
    assert_eq!(formats(&set,), [1, 1, 1]);
    let said = wait_for("the upgrade", || set[(primary + 1) % 3].run("cluster upgrade --to 2").ok());
    assert!(said.contains("format version 2"), "{said}");
    assert_eq!(formats(&set,), [2, 2, 2]);
}

#[test]
fn a_set_grown_from_a_new_node_takes_its_first_collection_while_a_member_is_dead() {
    let mut set = Cluster::plan(&Site::new(), &[3], &[]);
    assert_eq!(set.site.start(&set[0].data_dir, &[]).put("first", b"1").status, 201);
    set.iter_mut().for_each(Node::spawn);
    let primary = set.settle();
    eventually(|| set[primary].json("/stats")["acks"] == "2/3");
    set[(primary + 1) % 3].kill();
    assert_eq!(set[primary].connect().say("LPUSH queue job").int(), 1);
}

#[test]
fn only_the_command_raises_a_cluster_beyond_version_2_and_it_needs_every_member() {
    budget::reserve(7);
    let mut cluster = Cluster::set(&["--format-version", "2"]);
    cluster[0].flags.clear();
    let new = start_spare(&mut cluster);
    assert_eq!(add(&cluster, new, 0).status, 200);
    let mut second = cluster.join(3, &[]);
    cluster.wait_for_slots(&[8192, 8192]);
    // The slots can move before the last founder has the first records of its set.
    eventually(|| formats(&cluster) == [2; 7]);
    cluster[0].run("cluster upgrade --to 2").is(0, &[]);
    assert_eq!(formats(&cluster), [2; 7]);
    let refused = cluster[0].run(&format!("cluster upgrade --to {}", LATEST + 1)).ok().unwrap_err();
    assert!(refused.contains(&format!("from 2 to {LATEST}")), "{refused}");

    let primary = cluster.primary_of(cluster.members(1));
    let follower = second.find(|node| *node != primary).unwrap();
    cluster[follower].kill();
    assert!(cluster[0].run("cluster upgrade").ok().unwrap_err().contains("Nothing was changed"));
    assert_eq!(formats(&cluster), [2; 6]);
    assert!(cluster[0].run("cluster upgrade --to 3").ok().unwrap_err().contains("set 2 was not upgraded"));
    assert_eq!(formats(&cluster)[4..], [2, 2]);
    cluster[follower].spawn();
    cluster[follower].says(&format!("cluster upgrade --to {LATEST}"));
    cluster[follower].wait_status("the remedy", |status| {
        status["verdict"]["findings"][0]["run"] == "emberkeep cluster upgrade --to 3 --url THIS-NODE"
    });
    wait_for("the upgrade", || cluster[0].run("cluster upgrade --to 3").ok());
    assert_eq!(formats(&cluster), [3; 7]);
    wait_for("the next upgrade", || cluster[0].run("cluster upgrade").ok());
    assert_eq!(formats(&cluster), [LATEST; 7]);
    cluster[follower].wait_status("good health", |status| status["verdict"]["level"] == "ok");
}
