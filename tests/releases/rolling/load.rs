//! Clients that write all the time. Each key is written once, so no later write can hide a loss.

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
const PAUSE: Duration = Duration::from_millis(20);

/// An acknowledged write.
pub struct Written {
    pub target: String,
    pub value: Vec<u8>,
    pub version: u64,
}

#[derive(Default)]
pub struct Load {
    written: Arc<Mutex<Vec<Written>>>,
    stops: Arc<AtomicBool>,
    writers: Vec<JoinHandle<()>>,
}

impl Load {
    /// Starts a client of this node.
    pub fn add_writer(&mut self, mut client: Https, node: SocketAddr) {
        let (written, stops, writer) = (self.written.clone(), self.stops.clone(), self.writers.len());
        self.writers.push(thread::spawn(move || {
            for number in (0_u64..).take_while(|_| !stops.load(Relaxed)) {
                let target = format!("/v1/keys/load-{writer}-{number}");
                let value = target.repeat(4).into_bytes();
                if let Ok(reply) = client.request(node, "PUT", &target, "QUORUM", &value) {
                    written.lock().unwrap().push(Written {
                        target,
                        value,
                        version: reply.version().unwrap(),
                    });
                }
                thread::sleep(PAUSE);
            }
        }));
    }

    /// Waits for many more acknowledgements than can be in flight.
    pub fn wait_for_progress(&self) {
        let count = || self.written.lock().unwrap().len();
        let goal = count() + 10 * self.writers.len();
        wait_for("the load", || (count() >= goal).then_some(()).ok_or("too few writes are acknowledged"));
    }

    /// Stops the clients, and returns their acknowledged writes.
    pub fn finish(&mut self) -> Vec<Written> {
        self.stops.store(true, Relaxed);
        self.writers.drain(..).for_each(|writer| writer.join().unwrap());
        std::mem::take(&mut self.written.lock().unwrap())
    }
}

impl Drop for Load {
    /// After a failure, no client may outlive the reservation of its port.
    fn drop(&mut self) {
        self.stops.store(true, Relaxed);
        self.writers.drain(..).for_each(|writer| drop(writer.join()));
    }
}
