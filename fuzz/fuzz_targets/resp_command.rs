//! Commands to the Redis port, over an engine in memory: nothing panics, and each command gets one well-formed reply.
//!
//! A command is a byte for its name, one for the number of arguments, and the arguments: a byte selects a word of [`WORDS`] or
//! the number of bytes that follow. Commands go over TCP, like those of a client. One server in this process serves all inputs
//! and is emptied before each.
#![no_main]

use std::{cell::RefCell, io::ErrorKind, iter, net::SocketAddr, sync::OnceLock};

use emberkeep_client::internal::{
    Connection,
    resp::{Value, write_command},
};
use emberkeep_fuzz::{
    replies::{Found, read},
    server::{connect, serve},
};
use libfuzzer_sys::fuzz_target;

/// Words for arguments: options, subcommands, keys, numbers.
const WORDS: &str = "k0 k1 k2 k3 {k}4 * k? 0 1 2 -1 3 10 100 1.5 -0.5 9223372036854775807 \
    -9223372036854775808 99999999999 1e308 inf nan (1 c0 c1 c* value EX PX EXAT PXAT KEEPTTL NX XX GT LT GET \
    IFEQ PERSIST COUNT MATCH TYPE string hash LEN IDX MINMATCHLEN WITHMATCHLEN BYTE BIT AND OR XOR NOT DB \
    REPLACE ABSTTL IDLETIME FREQ ASYNC SYNC LIST INFO SETNAME GETNAME ID KILL SKIPME TRACKING ON OFF REPLY \
    SKIP NO-EVICT NO-TOUCH SETINFO LIB-NAME LIB-VER DOCS GETKEYS COUNT FILTERBY PATTERN SET RESETSTAT \
    maxmemory slowlog-log-slower-than notify-keyspace-events KEA AKE all server memory stats ENCODING \
    REFCOUNT USAGE DOCTOR CHANNELS NUMSUB NUMPAT LOAD EXISTS FLUSH WHOAMI MYID KEYSLOT NODES SLOTS SHARDS \
    RESET LATEST HISTORY HELP AUTH default yes no 16 appendonly save *";
/// Commands that have several replies or none, or that receive events of other clients.
const ODD: [&[u8]; 10] = [
    b"client",
    b"monitor",
    b"subscribe",
    b"psubscribe",
    b"ssubscribe",
    b"unsubscribe",
    b"punsubscribe",
    b"sunsubscribe",
    b"hello",
    b"reset",
];
/// Commands that only close the connection, stop the server, or connect to another host.
const LEFT_OUT: [&[u8]; 5] = [b"quit", b"shutdown", b"migrate", b"replicaof", b"slaveof"];
/// The beginning of a dump file of unknown length.
const DUMP: &[u8] = b"$EOF:";

struct Server {
    address: SocketAddr,
    /// Names of all commands except [`LEFT_OUT`].
    names: Vec<Vec<u8>>,
}

type Request = Vec<Vec<u8>>;

static SERVER: OnceLock<Server> = OnceLock::new();

thread_local! {
    static CLIENT: RefCell<Option<Connection>> = const { RefCell::new(None) };
}

fuzz_target!(|data: &[u8]| {
    let server = SERVER.get_or_init(start);
    let requests = requests(&server.names, data);
    CLIENT.with_borrow_mut(|kept| {
        let mut client = kept.take().unwrap_or_else(|| connect(server.address));
        if is_answered(&mut client, &requests) {
            *kept = Some(client);
        }
    });
});

/// Sends all requests at once and checks the replies. Returns whether the connection is still open.
fn is_answered(client: &mut Connection, requests: &[Request]) -> bool {
    let last = b"that is all of this input".to_vec();
    let before = [vec![b"RESET".to_vec()], vec![b"FLUSHALL".to_vec()]];
    let behind = [vec![b"RESET".to_vec()], vec![b"ECHO".to_vec(), last.clone()]];
    let all: Vec<&Request> = before.iter().chain(requests).chain(&behind).collect();
    let is_odd = |request: &Request| ODD.iter().any(|odd| request[0].eq_ignore_ascii_case(odd));
    let is_new = requests.iter().any(|request| request[0].eq_ignore_ascii_case(b"hello"));
    let mut wire = Vec::new();
    all.iter().for_each(|request| write_command(&mut wire, request));
    let mut replies = 1;
    let mut found = client.send(&wire).and_then(|()| read(client, is_new));
    while !matches!(&found, Ok(Found::Bulk(bytes)) if *bytes == last) {
        match found {
            Ok(_) => (replies, found) = (replies + 1, read(client, is_new)),
            Err(_) if client.received().starts_with(DUMP) => {
                assert!(requests.iter().any(|request| request[0] == b"sync"), "{}", wire.escape_ascii());
                assert_whole_dump(client);
                return false;
            }
            // A command has closed its own connection.
            Err(e) if e.kind() != ErrorKind::InvalidData && requests.iter().any(is_odd) => return false,
            Err(e) => panic!("{e} after {replies} replies to {}", wire.escape_ascii()),
        }
    }
    if !requests.iter().any(is_odd) {
        assert_eq!(replies, all.len(), "{}", wire.escape_ascii());
    }
    true
}

/// Reads the reply to `SYNC`, which ends with the mark of its first line. The server then closes the connection.
fn assert_whole_dump(client: &mut Connection) {
    let closed =
        iter::repeat_with(|| client.receive()).find_map(Result::err).expect("it repeats until an error");
    assert_eq!(closed.kind(), ErrorKind::UnexpectedEof, "{closed}");
    let (mark, file) = client.received()[DUMP.len()..].split_at(40);
    assert!(file.starts_with(b"\r\nREDIS") && file.ends_with(mark), "{}", file.escape_ascii());
}

fn requests(names: &[Vec<u8>], data: &[u8]) -> Vec<Request> {
    let words: Vec<&str> = WORDS.split_whitespace().collect();
    let mut bytes = data.iter().copied();
    let mut requests = Vec::new();
    while let Some(name) = bytes.next() {
        let mut request = vec![names[usize::from(name) % names.len()].clone()];
        for _ in 0..bytes.next().unwrap_or(0) % 8 {
            let Some(what) = bytes.next() else { break };
            request.push(match words.get(usize::from(what)) {
                Some(word) => word.as_bytes().to_vec(),
                None => bytes.by_ref().take(usize::from(what) - words.len()).collect(),
            });
        }
        shorten_timeouts(&mut request);
        requests.push(request);
    }
    requests
}

/// Sets each timeout that may be valid to a millisecond, so that only a hang makes the client give up.
fn shorten_timeouts(request: &mut Request) {
    for at in 1..request.len() {
        let is_last = at + 1 == request.len();
        let follows = |word: &[u8]| request[at - 1].eq_ignore_ascii_case(word);
        let short = match &request[0][..] {
            b"blpop" | b"brpop" | b"blmove" | b"brpoplpush" | b"bzpopmin" | b"bzpopmax" if is_last => "0.001",
            b"blmpop" | b"bzmpop" if at == 1 => "0.001",
            b"wait" | b"waitaof" if is_last => "1",
            b"xread" | b"xreadgroup" if follows(b"BLOCK") => "1",
            b"client" if follows(b"PAUSE") => "1",
            _ => continue,
        };
        if request[at].iter().any(u8::is_ascii_digit) && request[at] != b"-1" {
            request[at] = short.into();
        }
    }
}

fn start() -> Server {
    let address = serve();
    Server { address, names: names(address) }
}

/// Returns the names of the commands that the server lists.
fn names(address: SocketAddr) -> Vec<Vec<u8>> {
    let Value::Array(known) = connect(address).command(&["COMMAND", "LIST"]).expect("it answers") else {
        panic!("no list of commands");
    };
    let name = |value| if let Value::Bulk(name) = value { name } else { panic!("no name: {value}") };
    let mut names: Vec<Vec<u8>> =
        known.into_iter().map(name).filter(|name| !LEFT_OUT.contains(&&name[..])).collect();
    // Sorted, so that an input means the same in each process.
    names.sort();
    assert!((50..256).contains(&names.len()), "{} names", names.len());
    names
}
