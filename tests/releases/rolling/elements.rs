//! A load on collections of all types. Each element is added once, so no later write can hide a loss.

use crate::support::{
    Endpoint,
    wait::wait_for,
    wire::{Client, words},
};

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

/// An acknowledged element.
pub struct Added {
    /// A command that finds the element.
    read: String,
    /// A part of the reply that is missing without the element.
    proof: String,
}

/// The step of a load that adds elements through this node, whenever it is their primary.
pub fn adder(at: Endpoint, api_key: String) -> impl FnMut(usize, usize) -> Option<Added> {
    let mut open = None;
    move |writer, number| {
        let key = format!("collection-{writer}-{}", number % COLLECTIONS_PER_WRITER);
        let [add, read, proof] = ADDITIONS[number % ADDITIONS.len()]
            .map(|text| text.replace("KEY", &key).replace('#', &number.to_string()));
        let mut connection = open.take().or_else(|| at.connect_with(Some(&api_key)).ok())?;
        let reply = connection.command(&words(&add)).ok()?;
        open = Some(connection);
        (!reply.is_error()).then_some(Added { read, proof })
    }
}

impl Added {
    /// Waits until all three members of one set have the element. Other sets redirect.
    pub fn wait_on_one_set(&self, nodes: &mut [Client]) {
        wait_for(&self.read, || {
            let replies = Vec::from_iter(nodes.iter_mut().map(|node| node.say(&self.read).to_string()));
            let copies =
                replies.iter().filter(|reply| !reply.starts_with('-') && reply.contains(&self.proof));
            (copies.count() == 3).then_some(()).ok_or_else(|| format!("{replies:?}"))
        });
    }
}
