//! Clients of the Redis port that increment and read one counter, and the check that their replies are linearizable.
//!
//! The counter only grows. So the replies are linearizable if no two increments return the same value, an increment returns more
//! than any reply that came before it was sent, and a read returns no less.

use std::{
    collections::HashSet,
    sync::{
        Arc,
        atomic::{AtomicI64, Ordering::SeqCst},
    },
    thread,
    time::Duration,
};

use crate::support::{
    Endpoint, Load,
    client::Connection,
    endpoint::{NO_FORWARD, ONE},
    wire::Value,
};

/// Readers outwait every fault: the reply of a primary that was frozen is the one that matters.
const READER_PATIENCE: Duration = Duration::from_secs(15);
const WRITER_PATIENCE: Duration = Duration::from_secs(1);
const PAUSE: Duration = Duration::from_millis(10);

pub struct Counter {
    increments: Load<i64>,
    reads: Load<i64>,
}

impl Counter {
    /// Starts a writer and a reader for each node. `nodes` return their current addresses.
    pub fn start(nodes: &[impl Fn() -> Endpoint + Clone + Send + 'static]) -> Counter {
        let highest = Arc::default();
        let [increments, reads] = [true, false].map(|writes| {
            let mut load = Load::new(PAUSE);
            nodes.iter().for_each(|locate| load.spawn(client(locate.clone(), writes, Arc::clone(&highest))));
            load
        });
        Counter { increments, reads }
    }

    /// Stops the clients, and fails if a reply was wrong.
    pub fn finish(&mut self) {
        let (increments, reads, mut seen) = (self.increments.finish(), self.reads.finish(), HashSet::new());
        assert_eq!(increments.iter().find(|value| !seen.insert(**value)), None, "two increments returned it");
        assert!(!increments.is_empty() && !reads.is_empty());
        println!("{} increments and {} reads are linearizable", increments.len(), reads.len());
    }
}

/// Works with a node as long as it answers as the primary. `highest` is the highest value in any reply.
fn client(
    locate: impl Fn() -> Endpoint,
    writes: bool,
    highest: Arc<AtomicI64>,
) -> impl FnMut(usize, usize) -> Option<i64> {
    let (command, patience) = if writes { ("INCR", WRITER_PATIENCE) } else { ("GET", READER_PATIENCE) };
    let mut kept = None;
    move |node, _| {
        let mut connection = kept.take().or_else(|| connect_if_primary(locate(), patience))?;
        let before = highest.load(SeqCst);
        let value = match connection.command(&[command, "counter"]).ok()? {
            Value::Int(value) => value,
            Value::Bulk(digits) => String::from_utf8(digits).unwrap().parse().unwrap(),
            Value::Nil => 0,
            _ => return None,
        };
        assert!(
            value >= before + i64::from(writes),
            "node{node} answered {command} with {value} after {before}"
        );
        highest.fetch_max(value, SeqCst);
        kept = Some(connection);
        Some(value)
    }
}

fn connect_if_primary(at: Endpoint, patience: Duration) -> Option<Connection> {
    // Most nodes are followers, which would otherwise get a new connection at every step.
    thread::sleep(4 * PAUSE);
    let mut connection = at.open(at.resp, patience).ok()?;
    connection.command(&["ROLE"]).ok()?.to_string().starts_with("[\"master\"").then_some(connection)
}

/// Writes another key at the level ONE, so that the increments share their log with such writes. Counts the early acknowledgements.
pub fn disturb(nodes: impl Iterator<Item = Endpoint>) -> Load<()> {
    let mut load = Load::new(PAUSE);
    for at in nodes {
        let mut client = at.client().with_timeout(WRITER_PATIENCE);
        load.spawn(move |_, _| {
            let reply = client.ask("PUT", "/v1/keys/probe", &[ONE, NO_FORWARD], b"").ok()?;
            (reply.header("emberkeep-acks") == Some("1/3")).then_some(())
        });
    }
    load
}
