//! HTTP and gRPC: translates requests into calls of the service and of [`Node`], and results into replies.
//!
//! A request passes `server`, then the `router`, then the `layers`, and reaches the handler that its row in `routes` names.
//!
//! | folder | holds |
//! |---|---|
//! | `api` | the handlers of the cache API |
//! | `admin`, `ui` | the handlers for operators and monitoring; the dashboard |
//! | `peer` | the handlers for other nodes |
//! | `grpc` | the calls of gRPC, behind the same layers |
//! | `layers` | the checks and steps that all routes share |
//! | `message` | headers, queries, bodies and errors |
//! | `server` | connections |
//!
//! `openapi` describes the rows of `routes`.

mod admin;
mod api;
mod endpoint;
mod grpc;
mod layers;
mod message;
mod openapi;
mod peer;
mod router;
mod routes;
mod server;
mod ui;

use std::sync::Arc;

use emberkeep_client::internal::PeerKey;
use futures_util::FutureExt;
use tokio::sync::Semaphore;
use tower::{ServiceBuilder, service_fn};

pub(crate) use self::api::key;
#[doc(hidden)]
pub use self::grpc::read_calls;
pub use self::{admin::probes::Loading, server::recovering::serve_recovering};
use self::{
    endpoint::{Endpoint, Handler},
    layers::{
        Next, admit, dispatch,
        envelope::{self, Edge},
        layer, observe,
        origin::Hosts,
    },
    message::body::Bodies,
    router::Shortcut,
    server::{Http, Routers},
};
use crate::{
    cluster::Cluster,
    error::{Code, Error, Result},
    net::{budget::Budget, listeners::Listeners, port::Port, tls::Tls, tunnel::Acceptor},
    node::Node,
    replica_set::{OwnSet, peer_server::Members},
    replication::source::Source,
    service::Service,
    settings::HttpSettings,
};

/// The state that all requests share.
pub(crate) struct App {
    node: Arc<Node>,
    service: Service,
    settings: HttpSettings,
    edge: Arc<Edge>,
    hosts: Hosts,
    bodies: Bodies,
    source: Arc<Source>,
    set: Arc<OwnSet>,
    cluster: Option<Arc<Cluster>>,
    /// `None`: this node does not serve the Redis protocol.
    tunnels: Option<Acceptor>,
    /// Limits the streams of gRPC that need no key, to a share of all requests.
    open_streams: Arc<Semaphore>,
}

type Shared = axum::extract::State<Arc<App>>;

impl App {
    fn members(&self) -> Result<Arc<Members>> {
        self.set
            .members()
            .cloned()
            .ok_or_else(|| Error::new(Code::NoMember, "this node is not a member of a replica set"))
    }
}

/// The parts that answer other nodes.
#[derive(Default)]
pub struct Others {
    /// Answers members of the same replica set, if this node is in one.
    pub(crate) set: Arc<OwnSet>,
    /// Answers nodes of other sets.
    pub cluster: Option<Arc<Cluster>>,
    /// Takes the Redis clients that other members pass on.
    pub tunnels: Option<Acceptor>,
}

/// Serves HTTP on `listener` until [`Port::stop`]. `requests` is the memory budget for large requests. Other nodes prove that
/// they have `peer_key`, and `others` answers them.
///
/// # Errors
/// `Io` if no thread can be started.
pub fn serve(
    listener: Listeners,
    node: Arc<Node>,
    requests: Arc<Budget>,
    settings: HttpSettings,
    peer_key: Option<PeerKey>,
    tls: Option<Arc<Tls>>,
    Others { set, cluster, tunnels }: Others,
) -> Result<Port> {
    let failed = |e| Error::new(Code::Io, format!("cannot serve HTTP: {e}"));
    let budgets = (requests.clone(), Budget::new(settings.inflated_bytes_max));
    let app = Arc::new(App {
        service: Service::new(node.clone(), set.clone(), budgets, settings.request_deadline),
        edge: Edge::new(
            &settings,
            peer_key,
            Some((node.clone(), node.traffic().serve_http(routes::endpoints))),
        ),
        hosts: Hosts::new(&settings.allow_hosts, listener.local_addr().map_err(failed)?.ip()),
        bodies: Bodies(requests),
        source: Arc::new(Source::new(node.clone())),
        open_streams: Arc::new(Semaphore::new(settings.connections_max.div_ceil(4))),
        settings: settings.clone(),
        node,
        set,
        cluster,
        tunnels,
    });
    Http { edge: app.edge.clone(), routers: Box::new(move || routers(&app)), settings, tls }
        .serve(listener)
        .map_err(failed)
}

fn routers(app: &Arc<App>) -> Routers {
    let handler = |run: Handler| {
        // The router clones this for each request: a count of this thread, not the shared one.
        let app = Arc::new(app.clone());
        service_fn(move |request| run(request, Arc::clone(&*app)).map(Ok))
    };
    let stack = |endpoint, run| {
        let dispatched = ServiceBuilder::new().layer(layer(app, endpoint, dispatch::dispatch));
        checked(app, endpoint, dispatched.service(handler(run)))
    };
    Routers {
        http: router::of(stack),
        shortcut: Shortcut::of(stack),
        // Its handlers call the service themselves.
        grpc: grpc::router(|endpoint, run| checked(app, endpoint, handler(run))),
    }
}

/// The layers that HTTP and gRPC share.
fn checked<S: Next>(app: &Arc<App>, endpoint: Endpoint, inner: S) -> impl Next + use<S> {
    ServiceBuilder::new()
        .layer(layer(&app.edge, endpoint, observe::observe))
        .layer(layer(&app.edge, endpoint, envelope::complete))
        .layer(layer(app, endpoint, admit::admit))
        .service(inner)
}
