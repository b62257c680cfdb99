//! Clients of the Redis port that increment and read one counter, and the check that their replies are linearizable.
//!
//! The counter only grows. So they are if no two increments return the same value, an increment returns more than any reply
//! that came before it was sent, and a read returns no less.

use std::{
    collections::HashSet,
    net::SocketAddr,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering::SeqCst},
    },
    thread::{self, JoinHandle},
    time::Duration,
};

use emberkeep_client::{Connection, resp::Value};

/// Readers outwait every fault: the reply of a primary that was frozen is the one that matters.
const READER_PATIENCE: Duration = Duration::from_secs(15);
const WRITER_PATIENCE: Duration = Duration::from_secs(1);
const PAUSE: Duration = Duration::from_millis(10);

#[derive(Default)]
pub struct Counter {
    /// The Redis ports.
    pub nodes: Mutex<Vec<SocketAddr>>,
    /// The highest value in a reply.
    highest: AtomicI64,
    increments: Mutex<HashSet<i64>>,
    reads: AtomicU64,
    /// Writes that were acknowledged at the level ONE.
    pub early: AtomicU64,
    is_over: AtomicBool,
    broken: Mutex<Option<String>>,
}

impl Counter {
    /// Starts a writer and a reader for each node.
    pub fn start(self: &Arc<Self>) -> Vec<JoinHandle<()>> {
        let client = |number: usize| {
            let counter = self.clone();
            thread::spawn(move || {
                while !counter.is_over.load(SeqCst) {
                    counter.work(number / 2, number.is_multiple_of(2));
                    thread::sleep(5 * PAUSE);
                }
            })
        };
        (0..2 * self.nodes.lock().unwrap().len()).map(client).collect()
    }

    /// Starts a client that writes another key at the level ONE, so that the increments share their log with such writes.
    pub fn disturb(self: &Arc<Self>, http: SocketAddr) -> JoinHandle<()> {
        let (counter, headers) =
            (self.clone(), [("x-consistency-level", "ONE"), ("emberkeep-no-forward", "1")]);
        thread::spawn(move || {
            while !counter.is_over.load(SeqCst) {
                let put = |mut node: Connection| node.request("PUT", "/v1/keys/probe", &headers, b"");
                let reply = Connection::open(http, WRITER_PATIENCE).and_then(put);
                let is_early = reply.is_ok_and(|reply| reply.header("emberkeep-acks") == Some("1/3"));
                counter.early.fetch_add(u64::from(is_early), SeqCst);
                thread::sleep(PAUSE);
            }
        })
    }

    /// Works with a node as long as it answers as the primary.
    fn work(&self, node: usize, writes: bool) -> Option<()> {
        let address = self.nodes.lock().unwrap()[node];
        let mut connection =
            Connection::open(address, if writes { WRITER_PATIENCE } else { READER_PATIENCE }).ok()?;
        connection.command(&["ROLE"]).ok()?.to_string().starts_with("[\"master\"").then_some(())?;
        while !self.is_over.load(SeqCst) {
            let before = self.highest.load(SeqCst);
            let value = match connection.command(&[if writes { "INCR" } else { "GET" }, "counter"]).ok()? {
                Value::Int(value) => value,
                Value::Bulk(digits) => String::from_utf8(digits).unwrap().parse().unwrap(),
                Value::Nil => 0,
                _ => return None,
            };
            if value < before + i64::from(writes) || writes && !self.increments.lock().unwrap().insert(value)
            {
                *self.broken.lock().unwrap() =
                    Some(format!("node{node} answered {value} after {before}, writes={writes}"));
            }
            self.highest.fetch_max(value, SeqCst);
            self.reads.fetch_add(u64::from(!writes), SeqCst);
            thread::sleep(PAUSE);
        }
        Some(())
    }

    pub fn stop(&self) {
        self.is_over.store(true, SeqCst);
    }

    /// Fails if a reply was wrong. Returns the numbers of increments and of reads.
    pub fn check(&self) -> (usize, u64) {
        assert_eq!(*self.broken.lock().unwrap(), None);
        (self.increments.lock().unwrap().len(), self.reads.load(SeqCst))
    }
}
