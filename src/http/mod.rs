//! HTTP: translates requests into calls of [`Node`], and results into replies. Makes no decisions about data.
//!
//! | file | holds |
//! |---|---|
//! | `server`, `connection`, `http2`, `guarded` | connections and their deadlines |
//! | `grpc` | calls of gRPC, translated to requests of this API |
//! | `access_log` | the log of requests |
//! | `recovering` | replies while the data is loaded |
//! | `routes` | all endpoints, one row each |
//! | `service` | the steps that all requests share: id, checks of host and origin, deadline, error bodies |
//! | `origin` | refuses requests that pages of other sites send through a browser |
//! | `values` | `/v1/keys`, `/v1/keys64`: raw bytes in, raw bytes out |
//! | `compat` | the endpoints of the wire-compatible API: `/set`, `/get`, `/delete`, `/save`, `/load` |
//! | `batch` | `/v1/batch`: many keys at once |
//! | `listing` | `GET /v1/keys`: lists the keys |
//! | `explain` | `/v1/explain`: why a key is gone |
//! | `watch` | `/v1/watch`: changes as they happen |
//! | `hot_keys` | `/v1/hotkeys` |
//! | `history` | `/v1/history`, `/v1/slow`: recent load and slow requests |
//! | `status` | `/`, `/health`, `/stats` |
//! | `ui` | `/ui`: the dashboard |
//! | `probes` | `/livez`, `/readyz` |
//! | `stats` | `/v1/stats`: the counters in groups, and the use of memory |
//! | `metrics` | `/metrics` |
//! | `config` | `/v1/config` |
//! | `api_keys` | `/v1/api-keys` |
//! | `caller` | authenticates the client of a connection |
//! | `representation` | which form of a value a client gets: Accept-Encoding, ETags |
//! | `forward` | forwards requests to the primary, or to another replica set |
//! | `log` | `/v1/log`: for replicas and backups |
//! | `replica_set` | `/cluster`, and `/v1/set` for other members of a replica set |
//! | `find_set` | finds the replica set of a cluster that has the key of a request |
//! | `cluster` | `/cluster/sets`, and connections between replica sets |
//! | `levels` | holds back replies until their consistency level is reached |
//! | `cors` | pages of other sites that the operator has allowed |
//! | `upgrade` | connections that change their protocol, for `log`, `replica_set` and `cluster` |
//! | `replication` | `/v1/replication`, `/v1/promote` |
//! | `durability`, `snapshots` | `/v1/durability`, `/v1/snapshots` |
//! | `key`, `query`, `conditional`, `headers`, `body` | pure translation of one part of a request |
//! | `error` | the only place that maps a [`Code`](crate::node::error::Code) to a status |

mod access_log;
mod api_keys;
mod batch;
mod body;
mod caller;
mod cluster;
mod compat;
mod conditional;
mod config;
mod connection;
mod cors;
mod durability;
mod error;
mod explain;
mod find_set;
mod forward;
mod grpc;
mod guarded;
mod headers;
mod history;
mod hot_keys;
mod http2;
pub mod key;
mod levels;
mod listing;
mod log;
mod metrics;
mod origin;
mod probes;
mod query;
mod recovering;
mod replica_set;
mod replication;
mod representation;
mod routes;
mod server;
mod service;
mod snapshots;
mod stats;
mod status;
mod ui;
mod upgrade;
mod values;
mod watch;

use std::sync::{Arc, atomic::AtomicUsize};

use tokio::sync::Semaphore;

use self::{body::Bodies, forward::Forward, headers::RequestIds, representation::Inflating};
pub use self::{probes::Loading, recovering::serve_recovering, server::serve};
use crate::{
    cluster::Cluster, config::HttpSettings, net::budget::Budget, node::Node, replica_set::members::Members,
    replication::source::Source,
};

/// The state that all requests share.
pub(crate) struct App {
    node: Arc<Node>,
    settings: HttpSettings,
    bodies: Bodies,
    inflating: Inflating,
    ids: RequestIds,
    source: Arc<Source>,
    forward: Forward,
    /// `None`: this node is not in a replica set.
    members: Option<Arc<Members>>,
    cluster: Option<Arc<Cluster>>,
    /// Limits the number of watching clients.
    watches: Arc<Semaphore>,
    /// Counts up, to spread the reads of a hot key over the nodes of another replica set.
    next_node: AtomicUsize,
}

/// The parts that answer other nodes.
#[derive(Clone, Debug, Default)]
pub struct Others {
    /// Answers members of the same replica set, if this node is in one.
    pub members: Option<Arc<Members>>,
    /// Answers nodes of other sets.
    pub cluster: Option<Arc<Cluster>>,
}

type Shared = axum::extract::State<Arc<App>>;

impl App {
    fn new(
        node: Arc<Node>,
        requests: Arc<Budget>,
        settings: HttpSettings,
        Others { members, cluster }: Others,
    ) -> Arc<App> {
        let inflating = Inflating(Budget::new(settings.inflated_bytes_max));
        let source = Arc::new(Source::new(node.clone()));
        Arc::new(App {
            node,
            settings,
            bodies: Bodies(requests),
            inflating,
            ids: RequestIds::new(),
            source,
            forward: Forward::default(),
            members,
            cluster,
            watches: Arc::new(Semaphore::new(watch::WATCHES_MAX)),
            next_node: AtomicUsize::new(0),
        })
    }
}
