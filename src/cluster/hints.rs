//! What the nodes of a cluster report about themselves, and which of them answer. These are only hints: they may be outdated, and
//! no data depends on them. `gossip` spreads them.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use emberkeep_client::internal::Address;
use serde::{Deserialize, Serialize};
use tokio::{
    sync::mpsc::{self, error::TrySendError},
    time::Instant,
};

use crate::sync::Mutex;

/// Older hints are ignored.
pub(super) const HINT_MAX: Duration = Duration::from_secs(20);
/// Messages that wait to be read; further ones are dropped, as in any network.
const WAITING_MAX: usize = 256;

/// What a node reports about itself.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Hint {
    /// Its address.
    pub node: String,
    /// By its clock, in milliseconds since 1970. Of two hints the later one counts.
    pub at: u64,
    /// The epoch of its map.
    pub epoch: u64,
    /// Reads per second.
    pub reads: u64,
    /// Bytes of its entries.
    pub bytes: u64,
    /// Spares that have contacted it.
    pub spares: Vec<Address>,
}

/// What this node has heard.
#[derive(Debug, Default)]
pub(super) struct Heard {
    pub hints: BTreeMap<String, (Hint, Instant)>,
    /// Nodes that answer, this one included.
    pub up: BTreeSet<String>,
    /// Another node has answered since the start.
    pub knows_others: bool,
}

/// Queues incoming gossip, and keeps the latest hints.
pub(super) struct Hints {
    pub heard: Arc<Mutex<Heard>>,
    messages: mpsc::Sender<Bytes>,
}

impl Hints {
    /// Also returns the receiver of the queued messages.
    pub(super) fn new() -> (Hints, mpsc::Receiver<Bytes>) {
        let (messages, received) = mpsc::channel(WAITING_MAX);
        (Hints { heard: Arc::default(), messages }, received)
    }

    /// Queues a message of another node.
    ///
    /// # Errors
    /// A text, if this node does not take part in gossip.
    pub(super) fn receive(&self, message: Bytes) -> Result<(), String> {
        match self.messages.try_send(message) {
            Err(TrySendError::Closed(_)) => Err("this node does not take part in gossip".to_owned()),
            Ok(()) | Err(TrySendError::Full(_)) => Ok(()),
        }
    }

    /// The hints that are not outdated.
    pub(super) fn list(&self) -> Vec<Hint> {
        let mut heard = self.heard.lock();
        heard.hints.retain(|_, (_, at)| at.elapsed() < HINT_MAX);
        heard.hints.values().map(|(hint, _)| hint.clone()).collect()
    }

    /// Whether a node answers. `None`: this one has not heard from any other node yet.
    pub(super) fn is_up(&self, node: &Address) -> Option<bool> {
        let heard = self.heard.lock();
        heard.knows_others.then(|| heard.up.contains(&node.to_string()))
    }
}
