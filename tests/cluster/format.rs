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

use emberkeep_storage::internal::format::FORMAT_VERSION_LATEST;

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
/// The request between members that asks whether one reads a format version.
const CAN_UPGRADE_TO: u8 = 12;

/// Relays connections to a node, which looks like a node of release 0.3.0 while `is_old` is set. Returns where it listens.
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
    let is_hello = head.starts_with("GET /v1/set/hello") && is_old.load(SeqCst);
    thread::spawn(move || {
        let mut buffer = vec![0; 64 << 10];
        while let Ok(len @ 1..) = answers.read(&mut buffer) {
            let part = &mut buffer[..len];
            let field = br#""format_max":"#;
            if is_hello && let Some(at) = part.windows(field.len()).position(|name| name == field) {
                part[at + field.len()] = b'4';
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
        let kind = if kind == CAN_UPGRADE_TO && is_old.load(SeqCst) { UNKNOWN.0 } else { kind };
        write_message(&mut node, kind, number, &body)?;
    }
}

/// Lets the others reach this node as a node of release 0.3.0, until the result is cleared.
fn disguise(set: &mut Cluster, node: usize) -> Arc<AtomicBool> {
    let is_old = Arc::new(AtomicBool::new(true));
    let url = format!("http://localhost:{}", start_relay(set[node].http.port(), &is_old));
    set.iter_mut().for_each(|member| member.peers[node] = url.clone());
    is_old
}

fn formats(set: &Cluster) -> Vec<u64> {
    set.running().map(|node| set[node].status()["format_version"].as_u64().unwrap_or(0)).collect()
}

#[test]
fn an_upgrade_waits_for_old_and_silent_members_and_then_no_old_node_joins() {
    let mut set = Cluster::plan(&Site::new(), &[3], &[]);
    let is_old = disguise(&mut set, 2);
    set.iter_mut().for_each(Node::spawn);
    set.settle();
    set.transfer(0);
    assert_eq!(set[0].connect().say("HSET hash field value").int(), 1);
    let refusal = |set: &Cluster, named: &str| {
        wait_for("the refusal", || {
            let said = set[1].run("cluster upgrade").ok().unwrap_err();
            said.contains(named).then_some(()).ok_or(said)
        });
    };
    refusal(&set, "node2 runs an earlier release");

    set[2].kill();
    is_old.store(false, SeqCst);
    refusal(&set, "node2 does not answer");
    assert_eq!(formats(&set), [4, 4]);

    set[2].spawn();
    wait_for("the upgrade", || set[1].run("cluster upgrade").ok());
    assert_eq!(formats(&set), [LATEST; 3]);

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
fn a_set_that_began_with_data_keeps_its_format_until_the_command() {
    let mut set = Cluster::plan(&Site::new(), &[3], &[]);
    assert_eq!(set.site.start(&set[0].data_dir, &["--format-version", "4"]).put("old", b"1").status, 201);
    set.iter_mut().for_each(Node::spawn);
    let primary = set.settle();
    assert_eq!(formats(&set), [4; 3]);
    let said = wait_for("the upgrade", || set[(primary + 1) % 3].run("cluster upgrade").ok());
    assert!(said.contains(&format!("format version {LATEST}")), "{said}");
    assert_eq!(formats(&set), [LATEST; 3]);
}

#[test]
fn only_the_command_raises_a_cluster_and_it_needs_every_member() {
    budget::reserve(7);
    let mut cluster = Cluster::set(&["--format-version", "4"]);
    cluster[0].flags.clear();
    let new = start_spare(&mut cluster);
    assert_eq!(add(&cluster, new, 0).status, 200);
    let mut second = cluster.join(3, &[]);
    cluster.wait_for_slots(&[8192, 8192]);
    // The slots can move before the last founder has the first records of its set.
    eventually(|| formats(&cluster) == [4; 7]);
    cluster[0].run("cluster upgrade --to 4").is(0, &[]);
    assert_eq!(formats(&cluster), [4; 7]);
    let refused = cluster[0].run(&format!("cluster upgrade --to {}", LATEST + 1)).ok().unwrap_err();
    assert!(refused.contains(&format!("from 2 to {LATEST}")), "{refused}");

    let primary = cluster.primary_of(cluster.members(1));
    let follower = second.find(|node| *node != primary).unwrap();
    cluster[follower].kill();
    assert!(cluster[0].run("cluster upgrade").ok().unwrap_err().contains("Nothing was changed"));
    assert_eq!(formats(&cluster), [4; 6]);
    cluster[follower].spawn();
    cluster[follower].says(&format!("cluster upgrade --to {LATEST}"));
    wait_for("the upgrade", || cluster[0].run("cluster upgrade").ok());
    assert_eq!(formats(&cluster), [LATEST; 7]);
    cluster[follower].wait_status("good health", |status| status["verdict"]["level"] == "ok");
}
