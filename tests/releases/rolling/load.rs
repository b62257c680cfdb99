//! Clients that write all the time. Each string and each element is written once, so no later write can hide a loss.

use std::{
    net::SocketAddr,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    thread::{self, JoinHandle},
    time::Duration,
};

use super::https::Https;
use crate::support::wait::wait_for;

/// Keeps the number of keys small enough to read all of them from every node.
pub const PAUSE: Duration = Duration::from_millis(20);

/// An acknowledged write.
pub struct Written {
    pub target: String,
    pub value: Vec<u8>,
    pub version: u64,
}

/// An acknowledged element of a collection.
#[derive(Clone)]
pub struct Added {
    /// A command that finds it.
    pub read: String,
    /// A part of the reply that is missing without the element.
    pub proof: String,
}

/// For each type: a command that adds element number `#`, one that finds it, and the proof.
const ADDITIONS: [[&str; 3]; 5] = [
    ["RPUSH KEY e#", "LPOS KEY e#", ":"],
    ["HSET KEY e# v#", "HGET KEY e#", "\"v#\""],
    ["SADD KEY e#", "SISMEMBER KEY e#", ":1"],
    ["ZADD KEY # e#", "ZSCORE KEY e#", "\"#\""],
    ["XADD KEY #-1 f v#", "XRANGE KEY #-1 #-1", "\"v#\""],
];
/// Enough for each set of a cluster to have some of every writer's collections.
const COLLECTIONS_PER_WRITER: usize = 2 * ADDITIONS.len();

/// Clients that record each acknowledged write as a `T`.
pub struct Load<T> {
    written: Arc<Mutex<Vec<T>>>,
    stops: Arc<AtomicBool>,
    pause: Arc<Mutex<Duration>>,
    writers: Vec<JoinHandle<()>>,
}

impl Load<Written> {
    /// Starts a client that writes strings to this HTTP port.
    pub fn add_writer(&mut self, mut client: Https, node: SocketAddr) {
        self.spawn(move |writer, number| {
            let target = format!("/v1/keys/load-{writer}-{number}");
            let value = target.repeat(4).into_bytes();
            let reply = client.request(node, "PUT", &target, "QUORUM", &value).ok()?;
            Some(Written { target, value, version: reply.version().unwrap() })
        });
    }
}

impl Load<Added> {
    /// Starts a client that adds elements through this Redis port, whenever its node is their primary.
    pub fn add_writer(&mut self, mut client: Https, node: SocketAddr) {
        self.spawn(move |writer, number| {
            let key = format!("collection-{writer}-{}", number % COLLECTIONS_PER_WRITER);
            let [add, read, proof] = ADDITIONS[number % ADDITIONS.len()]
                .map(|text| text.replace("KEY", &key).replace('#', &number.to_string()));
            client.redis(node, &add).is_ok_and(|reply| !reply.is_error()).then_some(Added { read, proof })
        });
    }
}

impl<T: Send + 'static> Load<T> {
    pub fn new() -> Self {
        Load {
            written: Arc::default(),
            stops: Arc::default(),
            pause: Mutex::new(PAUSE).into(),
            writers: Vec::new(),
        }
    }

    /// Repeats `write` with the numbers of the writer and of the attempt.
    pub fn spawn(&mut self, mut write: impl FnMut(usize, usize) -> Option<T> + Send + 'static) {
        let (written, stops, writer) = (self.written.clone(), self.stops.clone(), self.writers.len());
        let pause = self.pause.clone();
        self.writers.push(thread::spawn(move || {
            for number in (0..).take_while(|_| !stops.load(Relaxed)) {
                let acknowledged = write(writer, number);
                written.lock().unwrap().extend(acknowledged);
                let pause = *pause.lock().unwrap();
                thread::sleep(pause);
            }
        }));
    }

    pub fn set_pause(&self, pause: Duration) {
        *self.pause.lock().unwrap() = pause;
    }

    /// Waits for many more acknowledgements than can be in flight.
    pub fn wait_for_progress(&self) {
        let count = || self.written.lock().unwrap().len();
        let goal = count() + 10 * self.writers.len();
        wait_for("the load", || (count() >= goal).then_some(()).ok_or("too few writes are acknowledged"));
    }

    /// Stops the clients, and returns their acknowledged writes.
    pub fn finish(&mut self) -> Vec<T> {
        self.stops.store(true, Relaxed);
        self.writers.drain(..).for_each(|writer| writer.join().unwrap());
        std::mem::take(&mut self.written.lock().unwrap())
    }
}

impl<T> Drop for Load<T> {
    /// After a failure, no client may outlive the reservation of its port.
    fn drop(&mut self) {
        self.stops.store(true, Relaxed);
        self.writers.drain(..).for_each(|writer| drop(writer.join()));
    }
}
