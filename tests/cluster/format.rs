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

use super::{
    Process, Set,
    version::{NOW, UNKNOWN, read_head, read_message, write_message},
};
use crate::{
    resp::wire::ValueExt,
    support::wait::{eventually, wait_for},
};

/// The last kind of request between members that release 84258ad knows.
const KIND_MAX: u8 = 5;

/// Relays connections to a node, which looks like one of release 84258ad while `is_old` is set. Returns where it listens.
fn disguise(port: u16, is_old: &Arc<AtomicBool>) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let (own, is_old) = (listener.local_addr().unwrap().port(), is_old.clone());
    thread::spawn(move || {
        for client in listener.incoming() {
            let (client, is_old) = (client.unwrap(), is_old.clone());
            // It ends with an error when one side is gone.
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

impl Set {
    /// Lets the others reach this node as one of release 84258ad, until the result is cleared.
    fn disguise(&mut self, node: usize) -> Arc<AtomicBool> {
        let is_old = Arc::new(AtomicBool::new(true));
        self.peers[node] = disguise(self.ports[node].0, &is_old);
        is_old
    }

    fn formats(&self) -> Vec<u64> {
        self.running().map(|node| self.status(node)["format_version"].as_u64().unwrap_or(0)).collect()
    }

    /// Runs `cluster upgrade`. Returns its output.
    fn upgrade(&self, through: usize, flags: &[&str]) -> Result<String, String> {
        let url = format!("http://localhost:{}", self.ports[through].0);
        let mut command = Process::run(&[&["cluster", "upgrade", "--url", &url], flags].concat());
        if command.wait().success() { Ok(command.output()) } else { Err(command.output()) }
    }
}

#[test]
fn collections_wait_for_old_and_silent_members_and_then_no_old_node_joins() {
    let mut set = Set::of_three(&[]);
    let is_old = set.disguise(2);
    (0..3).for_each(|node| set.begin(node));
    set.settle();
    set.transfer(0);
    let refusal = |set: &Set, named: &str| {
        wait_for("the refusal", || {
            let reply = set.redis(0).say("HSET hash field value");
            assert!(reply.is_error(), "{reply}");
            reply.text().contains(named).then_some(()).ok_or(reply)
        });
    };
    refusal(&set, "node2 runs an earlier release");
    wait_for("the refusal of the command", || {
        let said = set.upgrade(1, &[]).unwrap_err();
        said.contains("node2 runs an earlier release").then_some(()).ok_or(said)
    });
    assert_eq!(set.redis(0).say("SETBIT bits 1000000 1").int(), 0);
    assert_eq!(set.redis(0).say("SETBIT bits 7 1").int(), 0);

    set.kill(2);
    is_old.store(false, SeqCst);
    refusal(&set, "node2 does not answer");
    assert_eq!((set.formats(), set.redis(0).say("EXISTS hash").int()), (vec![1, 1], 0));

    set.begin(2);
    eventually(|| !set.redis(set.primary()).say("HSET hash field value").is_error());
    assert_eq!(set.formats(), [2, 2, 2]);

    let new = set.begin_another();
    let is_old = set.disguise(new);
    set.says(new, "does not know this node");
    let add = format!("/cluster/nodes?url=http://localhost:{}", set.peers[new]);
    let refused = set.ask(0, "POST", &add, &[], b"").unwrap();
    let why = String::from_utf8_lossy(&refused.body);
    assert!(refused.status == 400 && why.contains("runs an earlier release"), "{why}");
    is_old.store(false, SeqCst);
    assert_eq!(set.ask(0, "POST", &add, &[], b"").unwrap().status, 200);
    set.transfer(new);
    assert_eq!(set.redis(new).say("HGET hash field").text(), "value");
}

#[test]
fn a_new_set_takes_its_first_collection_while_a_member_is_dead() {
    let mut set = Set::start();
    eventually(|| set.formats() == [3, 3, 3]);
    set.kill(set.primary());
    assert_eq!(set.redis(set.primary()).say("LPUSH queue job").int(), 1);
}

#[test]
fn a_set_that_began_with_data_keeps_its_format_until_the_command() {
    let mut set = Set::of_three(&[]);
    let mut alone = Process::serve(&set.dir.path().join("0"), &["--format-version", "1"]);
    assert_eq!(alone.request(hyper::Method::PUT, "/v1/keys/old", b"1").status, 201);
    alone.kill();
    (0..3).for_each(|node| set.begin(node));
    let primary = set.settle();
    assert_eq!(set.formats(), [1, 1, 1]);
    let said = wait_for("the upgrade", || set.upgrade((primary + 1) % 3, &[]));
    assert!(said.contains("format version 2"), "{said}");
    assert_eq!(set.formats(), [2, 2, 2]);
}

#[test]
fn a_set_grown_from_a_new_node_takes_its_first_collection_while_a_member_is_dead() {
    let mut set = Set::of_three(&[]);
    let mut alone = Process::serve(&set.dir.path().join("0"), &[]);
    assert_eq!(alone.request(hyper::Method::PUT, "/v1/keys/first", b"1").status, 201);
    alone.kill();
    (0..3).for_each(|node| set.begin(node));
    let primary = set.settle();
    eventually(|| set.json(primary, "/stats")["acks"] == "2/3");
    set.kill((primary + 1) % 3);
    assert_eq!(set.redis(primary).say("LPUSH queue job").int(), 1);
}

#[test]
fn only_the_command_raises_a_cluster_to_version_3_and_it_needs_every_member() {
    let mut first = Set::start_with(&["--format-version", "2"]);
    first.flags = &[];
    let new = first.begin_another();
    assert_eq!(first.add(new, 0).status, 200);
    let mut second = first.join(&[]);
    first.upgrade(0, &[]).unwrap();
    assert_eq!((first.formats(), second.formats()), (vec![2; 4], vec![2; 3]));
    assert!(first.upgrade(0, &["--to", "4"]).unwrap_err().contains("from 2 to 3"));

    let follower = (second.primary() + 1) % 3;
    second.kill(follower);
    assert!(first.upgrade(0, &["--to", "3"]).unwrap_err().contains("set 2 was not upgraded"));
    assert_eq!(second.formats(), [2, 2]);
    second.begin(follower);
    second.says(follower, "cluster upgrade --to 3");
    wait_for("the upgrade", || first.upgrade(0, &["--to", "3"]));
    assert_eq!((first.formats(), second.formats()), (vec![3; 4], vec![3; 3]));
}
