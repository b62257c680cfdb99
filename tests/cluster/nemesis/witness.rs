//! Writes to every set through every node, all the time, and compares the outcome with the verdict of that node.

use std::{
    net::SocketAddr,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering::SeqCst},
    },
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use emberkeep_client::Connection;
use serde_json::Value;

use super::TELL_MAX;

/// A slower write counts as failed.
const PATIENCE: Duration = Duration::from_secs(3);
const PAUSE: Duration = Duration::from_millis(250);

#[derive(Default)]
pub struct Witness {
    /// The HTTP ports.
    pub nodes: Mutex<Vec<SocketAddr>>,
    /// How often a verdict was right that writes fail, and that they work.
    agreed: [AtomicU64; 2],
    is_over: AtomicBool,
    broken: Mutex<Option<String>>,
}

impl Witness {
    /// `keys` has one key of each set.
    pub fn start(self: &Arc<Self>, keys: &[String]) -> Vec<JoinHandle<()>> {
        let watch = |node| {
            let (witness, keys) = (self.clone(), keys.to_vec());
            thread::spawn(move || witness.watch(node, &keys))
        };
        (0..self.nodes.lock().unwrap().len()).map(watch).collect()
    }

    fn watch(&self, node: usize, keys: &[String]) {
        let mut wrong: Option<(bool, Instant)> = None;
        while !self.is_over.load(SeqCst) {
            thread::sleep(PAUSE);
            let (address, begun) = (self.nodes.lock().unwrap()[node], Instant::now());
            let ask = |method, target: &str| {
                Connection::open(address, PATIENCE).ok()?.request(method, target, &[], b"").ok()
            };
            let works = keys
                .iter()
                .all(|key| ask("PUT", &format!("/v1/keys/{key}")).is_some_and(|reply| reply.status < 300));
            let health: Value = ask("GET", "/health")
                .and_then(|reply| serde_json::from_slice(&reply.body).ok())
                .unwrap_or_default();
            // A node that is down, or still starts, claims nothing.
            let claim = health["verdict"]["writes"].as_bool();
            self.agreed[usize::from(works)].fetch_add(u64::from(claim == Some(works)), SeqCst);
            wrong = (claim == Some(!works))
                .then(|| wrong.filter(|(before, _)| *before == works).unwrap_or((works, begun)));
            if wrong.is_some_and(|(_, since)| since.elapsed() > TELL_MAX) {
                self.broken
                    .lock()
                    .unwrap()
                    .get_or_insert(format!("node {node} is wrong, works={works}: {}", health["verdict"]));
            }
        }
    }

    pub fn stop(&self) {
        self.is_over.store(true, SeqCst);
    }

    /// Fails if a verdict was wrong for too long. Returns how often one was right that writes fail, and that they work.
    pub fn check(&self) -> [u64; 2] {
        assert_eq!(*self.broken.lock().unwrap(), None);
        self.agreed.each_ref().map(|count| count.load(SeqCst))
    }
}
