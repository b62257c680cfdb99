//! The typed service under HTTP and gRPC: which node answers a request, and when its reply may leave.
//!
//! Every request takes two steps. [`Service::route`] decides whether another node must answer; then [`Service::forward`] sends it
//! there, or [`Service::run_local`] runs it and waits for its durability and its consistency level.
//!
//! | file | holds |
//! |---|---|
//! | `call` | the types of requests and replies |
//! | `routing` | finds the replica set of a key, and its primary |
//! | `forward` | sends a request to that node |
//! | `hot_copies` | keeps its replies for hot keys for a moment |
//! | `local`, `consistency` | runs a request here, and holds back its reply |
//! | `keys`, `batch`, `watch` | the operations, with both steps |
//! | `event` | the types of the change stream |
//! | `remote`, `reply` | the operations as nodes send them to each other: in the HTTP API, which every release speaks |

pub(crate) mod batch;
pub(crate) mod call;
mod consistency;
pub(crate) mod event;
pub(crate) mod forward;
mod hot_copies;
mod keys;
pub(crate) mod local;
mod remote;
mod reply;
pub(crate) mod routing;
mod watch;

use std::{
    sync::{Arc, atomic::AtomicUsize},
    time::Duration,
};

use tokio::sync::Semaphore;

use crate::{net::budget::Budget, node::Node, replica_set::OwnSet};

/// The state that the requests of all protocols share.
pub(crate) struct Service {
    node: Arc<Node>,
    set: Arc<OwnSet>,
    /// Memory for large requests.
    requests: Arc<Budget>,
    /// Memory for decompressed values and pages: they are not shared with the cache, and a client may read one many times at once.
    inflated: Budget,
    /// The time for one operation.
    timeout: Duration,
    clients: forward::Clients,
    /// Limits the number of watching clients.
    watches: Arc<Semaphore>,
    /// Counts up, to spread the reads of a hot key over the nodes of another replica set.
    next_node: AtomicUsize,
    pub(crate) hot_copies: hot_copies::HotCopies,
}

impl Service {
    pub(crate) fn new(
        node: Arc<Node>,
        set: Arc<OwnSet>,
        (requests, inflated): (Arc<Budget>, Budget),
        timeout: Duration,
    ) -> Service {
        let watches = Arc::new(Semaphore::new(watch::WATCHES_MAX));
        let (clients, next_node, hot_copies) = Default::default();
        Service { node, set, requests, inflated, timeout, clients, watches, next_node, hot_copies }
    }
}
