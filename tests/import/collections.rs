//! Collections that take several parts, from a real server and from files, through connections that fail.

use std::{
    fs,
    io::{self, Read, Write},
    net::{Shutdown, SocketAddr, TcpListener, TcpStream},
    process::Stdio,
    sync::{
        Arc,
        atomic::{AtomicI64, Ordering::SeqCst},
    },
    thread,
};

use crate::support::{
    Node, Site, budget,
    wait::eventually,
    wire::{Client, Value, ValueExt},
};

const END: i64 = 4_102_444_800_123;
/// The number of elements. At 1,000 bytes each, they take three parts.
const LEN: usize = 1200;

/// A server with a large list. Its exports are in its site.
fn with_list() -> Node {
    let source = Node::start(&["--memory-only"]);
    let elements = (0..LEN).map(|n| format!("{n:01000}"));
    source.connect().run(&Vec::from_iter(["RPUSH".into(), "jobs".into()].into_iter().chain(elements))).int();
    for file in ["all.rdb", "all.ndjson"] {
        source.site.run(&format!("export {file} --from {}", source.resp)).is(0, &["exported 1 keys"]);
    }
    source
}

#[track_caller]
fn assert_copied(source: &Node, target: &Node) {
    let [ours, theirs] = [source, target].map(|server| server.connect().say("LRANGE jobs 0 -1"));
    assert!(ours == theirs, "the list has {} elements", target.say("LLEN jobs"));
}

/// Passes requests on to a server. Withholds the replies from some byte of the requests on, and ends that connection.
struct Relay {
    address: SocketAddr,
    /// The bytes until the failure. Below 0, new connections are closed.
    bytes_left: Arc<AtomicI64>,
}

impl Relay {
    /// Starts the relay. With `recovers`, only one connection fails.
    fn start(server: SocketAddr, bytes: i64, recovers: bool) -> Relay {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let relay = Relay { address: listener.local_addr().unwrap(), bytes_left: Arc::new(bytes.into()) };
        let left = relay.bytes_left.clone();
        // The thread ends with the test binary.
        thread::spawn(move || {
            for client in listener.incoming().map_while(Result::ok).filter(|_| left.load(SeqCst) >= 0) {
                let (server, left) = (TcpStream::connect(server).unwrap(), left.clone());
                thread::spawn(move || Relay::serve(&client, &server, &left, recovers));
            }
        });
        relay
    }

    fn serve(mut client: &TcpStream, mut server: &TcpStream, left: &AtomicI64, recovers: bool) {
        let (mut from, mut to) = (server, client);
        client.set_nodelay(true).and(server.set_nodelay(true)).unwrap();
        thread::scope(|scope| {
            scope.spawn(move || io::copy(&mut from, &mut to));
            let mut buffer = vec![0; 64 << 10];
            while let Ok(len @ 1..) = client.read(&mut buffer) {
                let is_last =
                    left.fetch_sub(len as i64, SeqCst) < len as i64 && buffer[..len].ends_with(b"EXEC\r\n");
                if is_last {
                    left.store(if recovers { i64::MAX } else { -1 }, SeqCst);
                    client.shutdown(Shutdown::Both).unwrap();
                }
                if server.write_all(&buffer[..len]).is_err() || is_last {
                    break;
                }
            }
            server.shutdown(Shutdown::Write).ok();
        });
    }
}

#[test]
fn a_part_whose_reply_is_lost_is_not_added_twice() {
    let source = with_list();
    for flags in [&["--memory-only"][..], &["--memory-only", "--max-age=1h"]] {
        let target = Node::start(flags);
        for from in [&*format!("redis://{}", source.resp), "all.rdb"] {
            // Cut the connection within each of the three parts.
            for bytes in [100_000, 700_000, 1_100_000] {
                let relay = Relay::start(target.resp, bytes, true);
                source.site.run(&format!("import {from} --to {}", relay.address)).is(0, &["trying again"]);
                assert_copied(&source, &target);
                assert!(target.connect().say("TTL jobs").int() <= 3600);
                target.connect().say("FLUSHALL");
            }
        }
    }
}

#[test]
fn the_next_run_replaces_an_unfinished_list_even_without_its_state() {
    let (source, target) = (with_list(), Node::start(&["--memory-only"]));
    for (from, keeps_state) in [("all.ndjson", true), ("all.rdb", false)] {
        let relay = Relay::start(target.resp, 700_000, false);
        let import = format!("import {from} --retries=0 --to {}", relay.address);
        source.site.run(&import).is(5, &["db0 \"jobs\" may be incomplete"]);
        assert!((1..LEN as i64).contains(&target.connect().say("LLEN jobs").int()));
        if !keeps_state {
            source.site.remove("emberkeep-import.state");
        }
        relay.bytes_left.store(i64::MAX, SeqCst);
        source.site.run(&import).is(0, &["copied         1 keys"]);
        assert_copied(&source, &target);
        assert_eq!(target.connect().say("TTL jobs").int(), -1);
        target.connect().say("FLUSHALL");
    }
}

#[test]
fn a_list_that_a_client_changes_during_its_copy_is_reported_and_not_deleted() {
    let (source, target) = (with_list(), Node::start(&["--memory-only"]));
    let relay = Relay::start(target.resp, 700_000, false);
    let import = format!("import all.rdb --to {}", relay.address);
    let (address, bytes_left) = (target.resp, &relay.bytes_left);
    thread::scope(|scope| {
        scope.spawn(|| {
            let mut client = Client::connect(address);
            eventually(|| bytes_left.load(SeqCst) < 0 && client.say("LLEN jobs").int() > 0);
            client.say("RPUSH jobs theirs");
            bytes_left.store(i64::MAX, SeqCst);
        });
        source.site.run(&import).is(1, &["changed in the target"]);
    });
    assert_eq!(target.connect().say("LINDEX jobs -1").text(), "theirs");
}

#[test]
fn a_collection_that_is_there_stays_unless_it_is_to_be_overwritten() {
    let (source, target) = (with_list(), Node::start(&["--memory-only"]));
    source.connect().say("SADD small new");
    target.connect().say("SADD small old");
    target.connect().say("RPUSH jobs old");
    target.connect().say("EXPIRE jobs 1000");
    let import = format!("import redis://{} --to {}", source.resp, target.resp);
    source.site.run(&import).is(1, &["already there  2", "db0 \"jobs\"", "db0 \"small\""]);
    assert_eq!(["LLEN jobs", "SISMEMBER small old"].map(|line| target.connect().say(line).int()), [1, 1]);
    source.site.run(&format!("{import} --overwrite")).is(0, &["copied         2 keys"]);
    assert_copied(&source, &target);
    assert_eq!(["TTL jobs", "SISMEMBER small old"].map(|line| target.connect().say(line).int()), [-1, 0]);
}

#[test]
fn an_element_that_is_too_long_leaves_nothing_of_its_key() {
    let (site, target) = (Site::new(), Node::start(&["--memory-only"]));
    // A list of 1 byte, 1 MiB and 17 MiB, and a set. The checksum is left out.
    let mut file = b"REDIS0009\x01\x04jobs\x03".to_vec();
    for len in [1u32, 1 << 20, 17 << 20] {
        file.extend([&[0x80][..], &len.to_be_bytes(), &vec![b'x'; len as usize]].concat());
    }
    file.extend(b"\x02\x05small\x01\x01a\xff\0\0\0\0\0\0\0\0");
    fs::write(site.path("all.rdb"), file).unwrap();
    let said = site.run(&format!("import all.rdb --to {}", target.resp));
    said.is(1, &["copied         1 keys", "refused        1", "len=17825792 max=16777216"]);
    assert_eq!(["EXISTS jobs", "EXISTS small"].map(|line| target.connect().say(line).int()), [0, 1]);
}

#[test]
fn a_list_that_exceeds_a_reply_and_a_transaction_is_copied() {
    budget::reserve(4);
    let flags = ["--memory-only"];
    let (source, target, site) = (Node::start(&flags), Node::start(&flags), Site::new());
    let element = |n: u8| vec![n; 14 << 20];
    for n in 0..6 {
        source.connect().run(&[&b"RPUSH"[..], b"jobs", &element(n)]).int();
    }
    source.connect().say(&format!("PEXPIREAT jobs {END}"));
    site.run(&format!("export all.rdb --from {}", source.resp)).is(0, &["84 MiB"]);
    site.run(&format!("import all.rdb --to {}", target.resp)).is(0, &["84 MiB"]);
    let mut client = target.connect();
    assert_eq!(["LLEN jobs", "PEXPIRETIME jobs"].map(|line| client.say(line).int()), [6, END]);
    assert!((0..6).all(|n| client.say(&format!("LINDEX jobs {n}")) == Value::Bulk(element(n))));
}

#[test]
fn a_file_that_lacks_a_part_changes_nothing() {
    let (source, target) = (with_list(), Node::start(&["--memory-only"]));
    let whole = fs::read_to_string(source.site.path("all.ndjson")).unwrap();
    let lines: Vec<_> = whole.lines().collect();
    assert_eq!(lines.len(), 3);
    for order in [&[0, 1][..], &[1, 2], &[0, 2], &[0, 1, 1, 2]] {
        let text = order.iter().map(|at| lines[*at]).collect::<Vec<_>>().join("\n");
        fs::write(source.site.path("cut.ndjson"), text).unwrap();
        let said = source.site.run(&format!("import cut.ndjson --to {}", target.resp));
        said.is(6, &["missing or out of order", "nothing was copied"]);
    }
    assert_eq!(target.connect().say("DBSIZE").int(), 0);
}

#[test]
fn a_signal_deletes_the_collection_that_is_half_written() {
    let (source, target) = (with_list(), Node::start(&["--memory-only"]));
    let mut import = target.site.tool(&format!("import - --rate 4 --to {}", target.resp));
    let mut import = import.stdin(Stdio::piped()).spawn().unwrap();
    let (mut pipe, file) = (import.stdin.take().unwrap(), fs::read(source.site.path("all.ndjson")).unwrap());
    pipe.write_all(&file[..file.len() - 100]).unwrap();
    eventually(|| target.connect().say("EXISTS jobs").int() == 1);
    rustix::process::kill_process(rustix::process::Pid::from_child(&import), rustix::process::Signal::TERM)
        .unwrap();
    let code = import.wait().unwrap().code();
    assert_eq!((target.connect().say("LLEN jobs").int(), code), (0, Some(143)));
}

#[test]
fn a_collection_that_contradicts_itself_is_named_and_not_written() {
    let target = Node::start(&["--memory-only"]);
    let entry = |id| format!(r#"{{"id":"{id}","fields":[{{"field":"f","value":"v"}}]}}"#);
    let long = |id| entry(id).replace("\"v\"", &format!("{:?}", "v".repeat(1 << 20)));
    let header = |id| format!(r#"{{"last_id":"{id}","max_deleted_id":"0-0","removed":0}}"#);
    let consumer = r#"{"group":"g","consumer":"c","seen_at":1}"#.to_owned();
    for (kind, elements, why) in [
        ("stream", vec![entry("5-0"), entry("4-0"), header("5-0")], "4-0 follows 5-0, line=1"),
        ("stream", vec![entry("5-0"), header("5-0"), consumer], "\"g\" is not declared"),
        // Too long for one command, so only the target finds the contradiction.
        ("stream", vec![long("5-0"), long("6-0"), header("4-0")], "refused        1"),
        ("set", vec![r#"{"member":"a"}"#.to_owned(); 2], "\"a\" is repeated, line=1"),
    ] {
        let line = format!(r#"{{"key":"k","type":"{kind}","elements":[{}]}}"#, elements.join(","));
        fs::write(target.site.path("bad.ndjson"), line).unwrap();
        let said = target.site.run(&format!("import bad.ndjson --to {}", target.resp));
        assert!(said.code != Some(0) && said.text().contains(why), "{why}: {}", said.text());
        assert_eq!(target.connect().say("EXISTS k").int(), 0, "{why}");
    }
}
