//! One client that writes, deletes and reads, and keeps a [`Book`].
//!
//! In `always` mode a read decides between the possible values: the value that was read must still be there after a restart.

use std::{io, time::Duration};

use serde_json::Value;

use crate::support::{
    Book, Node, ReplyExt,
    client::{self, Connection, Reply},
    wait::wait_up_to,
};

/// Long enough that a handful of them fill a log file of 64 KiB.
const VALUE_LEN: usize = 11_000;
const KEYS: usize = 7;
/// Keys that are written before anything fails, and never again.
const SEEDS: usize = 3;
/// Longer than any thread needs for the work of a load.
const PATIENCE: Duration = Duration::from_secs(20);

pub struct Workload {
    /// Whether a read decides between the possible values.
    pub reads_settle: bool,
    book: Book,
    next: usize,
    /// A reply has reported that the log has stopped.
    pub halted: bool,
    /// The connection is never reopened, so a server that drops it fails the next check.
    client: Option<Connection>,
}

impl Workload {
    pub fn new(reads_settle: bool) -> Workload {
        Workload { reads_settle, book: Book::default(), next: 0, halted: false, client: None }
    }

    /// A load that expects the same keys, for a copy of the directory.
    pub fn copied(&self) -> Workload {
        Workload { book: self.book.clone(), client: None, ..*self }
    }

    /// Sends all later requests to this node.
    pub fn connect(&mut self, node: &Node) {
        self.client = client::connect(node.http).ok();
        self.halted = false;
    }

    /// Closes the connection: a server that stops waits a moment for clients that do not.
    pub fn hang_up(&mut self) {
        self.client = None;
    }

    /// Writes the seeds. The seeds are durable, so they must be there, and readable, whatever happens later.
    pub fn seed(&mut self) {
        for n in 0..SEEDS {
            assert!(self.put(&format!("seed-{n}")), "nothing fails yet");
        }
    }

    /// Sends `rounds` writes, with some deletes and reads between them, whatever the answers are.
    pub fn run(&mut self, rounds: usize) {
        for n in 0..rounds {
            self.put(&format!("key-{}", n % KEYS));
            if n % 4 == 3 {
                self.delete(&format!("key-{}", (n + 2) % KEYS));
            }
            if n % 5 == 4 {
                self.read(&format!("key-{}", n % KEYS));
            }
        }
    }

    /// Writes a unique value to this key. The ID of the request is the beginning of the value, so that a trace shows which
    /// reply belongs to which bytes of the log. Returns whether the write is acknowledged.
    pub fn put(&mut self, key: &str) -> bool {
        self.next += 1;
        let token = format!("token-{:06}", self.next);
        let repeated = token.repeat(VALUE_LEN.div_ceil(token.len()));
        let value = &repeated.as_bytes()[..VALUE_LEN];
        let reply = self.request("PUT", key, &token, value);
        self.check_status(key, &reply, &[201, 204, 503, 504, 507]);
        self.book.record(key, Some(value), &reply)
    }

    fn delete(&mut self, key: &str) {
        let reply = self.request("DELETE", key, "delete", b"");
        self.check_status(key, &reply, &[204, 404, 503, 504, 507]);
        self.book.record(key, None, &reply);
    }

    fn read(&mut self, key: &str) {
        let reply = self.request("GET", key, "read", b"");
        self.check_status(key, &reply, &[200, 404, 503]);
        match reply {
            // The value may depend on a frame that is not durable.
            Ok(Reply { status: 503, .. }) | Err(_) => {}
            Ok(reply) if self.reads_settle => self.book.settle(key, &reply),
            Ok(reply) => self.book.judge(key, &reply).unwrap(),
        }
    }

    /// Requires a documented status, and notes whether the log has stopped.
    fn check_status(&mut self, key: &str, reply: &io::Result<Reply>, documented: &[u16]) {
        let Ok(reply) = reply else { return };
        let (status, body) = (reply.status, reply.text());
        assert!(documented.contains(&status), "{key}: an undocumented answer: {status} {body}");
        assert!(status != 504 || body.contains("outcome-unknown"), "{key}: {body}");
        self.halted |= status == 504 || status >= 500 && body.contains("wal-write-failed");
    }

    /// Checks that the seeds can be read.
    pub fn check_seeds(&mut self) {
        for n in 0..SEEDS {
            let key = format!("seed-{n}");
            let reply = self.request("GET", &key, "read", b"").expect("reads go on");
            self.book.judge(&key, &reply).unwrap();
        }
    }

    /// Starts the node on a disk that works: everything is there, it takes writes, and it stops cleanly.
    pub fn check_restart(mut self, node: &mut Node) {
        node.serve();
        self.connect(node);
        assert!(self.put("after"));
        self.book.verify(node.at, &[]);
        self.hang_up();
        node.stop();
    }

    /// Waits until the numbers of `/stats` meet a condition. The server must answer all the time.
    #[track_caller]
    pub fn wait_for_stats(&mut self, holds: impl Fn(&Value) -> bool) {
        wait_up_to(PATIENCE, "the statistics", || {
            let stats = self.request("GET", "/stats", "stats", b"").expect("it answers").json();
            if holds(&stats) { Ok(()) } else { Err(stats) }
        });
    }

    /// Sends one request. After an error, all further ones fail.
    pub fn request(&mut self, method: &str, key: &str, id: &str, body: &[u8]) -> io::Result<Reply> {
        let target = if key.starts_with('/') { key.to_owned() } else { format!("/v1/keys/{key}") };
        let mut headers = vec![("Request-Id", id)];
        if key.starts_with("seed") && method == "PUT" {
            headers.push(("Emberkeep-Durability", "disk"));
        }
        let client = self.client.as_mut().ok_or(io::ErrorKind::NotConnected)?;
        client.request(method, &target, &headers, body).inspect_err(|_| self.hang_up())
    }
}
