//! Clients that stay connected and send little: ten thousand of them are cheap, and they never take the files that the log
//! needs.

use std::{
    io::{Read, Write},
    net::TcpStream,
};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::support::{
    Node, budget,
    wire::{Client, Value},
};

/// The server wants room for the connections of both its ports; this process needs fewer.
const FILES: u64 = 15_000;

/// Whether this process may have `count` files open. Raises the limit if necessary.
fn may_open(count: u64) -> bool {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    if current.is_none_or(|current| current >= count) {
        return true;
    }
    setrlimit(Resource::Nofile, Rlimit { current: Some(count), maximum }).is_ok()
}

/// Starts the server under limits that a shell sets first.
fn limited(ulimit: &str, flags: &[&str]) -> Node {
    let mut node = Node::new(flags);
    node.launcher = vec!["sh".into(), "-c".into(), format!("{ulimit} && exec \"$0\" \"$@\"")];
    node.serve();
    node
}

/// The limit that the server starts with is far too low: it has to raise it.
#[test]
fn ten_thousand_idle_clients_cost_less_than_200_mebibytes() {
    const COUNT: u64 = 10_000;
    if !may_open(FILES) {
        // Bypasses the capture of test output, so that `.ci/run` sees the skip.
        let notice = format!("\nskipped: ten thousand clients: ulimit -Hn is below {FILES}\n");
        std::io::stdout().write_all(notice.as_bytes()).unwrap();
        return;
    }
    budget::reserve(4);
    let server = limited("ulimit -Sn 1024", &[]);
    let before = server.process().memory("VmRSS").unwrap();
    // Each client is one file here.
    let greeted = |_| {
        let mut client = TcpStream::connect(server.resp).unwrap();
        let mut reply = [0; 7];
        client.write_all(b"PING\r\n").unwrap();
        client.read_exact(&mut reply).unwrap();
        assert_eq!(&reply, b"+PONG\r\n");
        client
    };
    let clients: Vec<TcpStream> = (0..COUNT).map(greeted).collect();
    let grown = server.process().memory("VmRSS").unwrap().saturating_sub(before);
    println!("{} bytes for each of {} clients", grown / COUNT, clients.len());
    assert!(grown < 200 << 20, "{grown}");
}

/// Regression: the server ran out of files, could not open the next segment of the log, and stopped.
#[test]
fn more_clients_than_files_do_not_stop_the_log() {
    let flags = ["--segment-size", "64KiB", "--checkpoint-size", "64KiB", "--compress", "none"];
    let server = limited("ulimit -n 256", &flags);
    let mut client = server.connect();
    // With several threads, a later connection could otherwise take the last place first.
    assert_eq!(client.say("PING").to_string(), "+PONG");
    let _idle: Vec<Client> = (0..300).map(|_| server.connect()).collect();
    let value = vec![b'x'; 8 << 10];
    for n in 0..100 {
        let key = format!("key-{}", n % 10);
        assert_eq!(client.run(&[b"SET", key.as_bytes(), &value]), Value::Simple("OK".into()), "{n}");
    }
    let said = server.output();
    assert!(said.contains("this process may have only 256 open files"), "{said}");
}
