//! The port of the Redis protocol: the shared state of a thread's connections, and the limit of connections.

use std::{
    io,
    net::SocketAddr,
    rc::Rc,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::Duration,
};

use emberkeep_client::internal::{PeerKey, slot_of};

use super::{
    connection::{self, Via},
    early::{EarlyClient, EarlyState},
    primary_port::{PrimaryPort, kill_after, until_unservable},
};
use crate::{
    error::{Code, Error, Result},
    net::{
        budget::Budget,
        listeners::Listeners,
        port::{Limits, Port, Protocol, Stop},
        stream::Stream,
        tls::Tls,
        tunnel::{self, Acceptor, Origin},
    },
    node::{Node, Role, group_commit::GroupCommit},
    placement::Owner,
    resp::{
        client::Client,
        command::{admin::numbers::Number, table::TABLE},
        events::{failover::publish_primaries, hub::Kind},
        manual,
        redis_conf::RedisConf,
        shared::Shared,
    },
    settings::Config,
};

/// The reply to a client that does not use TLS on a port that has it.
pub(super) const WANTS_TLS: &[u8] =
    b"-ERR this port is encrypted: connect with rediss://, or redis-cli --tls\r\n";
const PROTECTED: &[u8] = b"-DENIED this server is in protected mode and has no password, so it serves only clients on its own machine: \
    set requirepass, or protected-mode no\r\n";
/// The interval of looking for slots that have moved.
const SLOTS_POLL: Duration = Duration::from_millis(100);
/// Connections beyond the limit that can get their error at the same time.
const TURNED_AWAY_MAX: usize = 32;

/// The startup passes these resources to the Redis port, besides its settings.
#[derive(Default)]
pub struct PortOptions {
    pub(crate) redis_conf: RedisConf,
    /// The clients that have connected during the load.
    pub(crate) early: Vec<EarlyClient>,
    pub(crate) tls: Option<Arc<Tls>>,
    pub(crate) peer_key: Option<PeerKey>,
}

/// Serves the Redis protocol until [`Port::stop`]. Large requests take their memory from `requests`. `listener` includes the sockets
/// of `--primary-port`, so that both ports share their subscriptions, tracking and limits.
///
/// # Errors
/// `Io` if no thread can be started.
pub fn serve(
    listener: Listeners,
    node: Arc<Node>,
    requests: Arc<Budget>,
    config: Config,
    options: PortOptions,
) -> Result<(Port, Acceptor)> {
    manual::publish(&node);
    serve_as(false, listener, node, requests, config, options)
}

/// Serves the port of `--sentinel-port` until [`Port::stop`].
///
/// # Errors
/// `Io` if no thread can be started.
pub(crate) fn serve_sentinel(
    listener: Listeners,
    node: Arc<Node>,
    requests: Arc<Budget>,
    mut config: Config,
    tls: Option<Arc<Tls>>,
) -> Result<Port> {
    if !node.log().is_member() {
        tracing::warn!("--sentinel-port names no primary, because this node is in no replica set");
    }
    config.resp.get_or_insert_default().threads = 1;
    serve_as(true, listener, node, requests, config, PortOptions { tls, ..PortOptions::default() })
        .map(|(port, _)| port)
}

fn serve_as(
    is_sentinel: bool,
    listener: Listeners,
    node: Arc<Node>,
    requests: Arc<Budget>,
    config: Config,
    PortOptions { redis_conf, early, tls, peer_key }: PortOptions,
) -> Result<(Port, Acceptor)> {
    let failed = |e: io::Error| Error::new(Code::Io, format!("cannot serve the Redis protocol: {e}"));
    let address = listener.local_addr().map_err(failed)?;
    let counters = node.traffic().serve_redis(|| TABLE.iter().map(|command| command.name).collect());
    let shared =
        Arc::new(Shared::new(node, requests, (config, redis_conf), (address, is_sentinel), counters));
    let limits = Limits {
        threads: shared.settings.threads,
        connections_max: shared.settings.connections_max + TURNED_AWAY_MAX,
        drain_deadline: shared.settings.drain_deadline,
    };
    if !is_sentinel {
        shared.take_notifications();
        shared.redis_conf.numbers.iter().for_each(|(name, value)| {
            (Number::named(name.as_bytes()).expect("it was checked").set)(&shared, *value)
        });
    }
    let primary_port = PrimaryPort::new(shared.clone(), peer_key);
    let redis = Redis { shared, primary_port, has_first: AtomicBool::new(false), tls };
    let (port, spawner) = Port::serve_spawning("resp", listener, &Arc::new(redis), limits).map_err(failed)?;
    spawner.on_stop(|thread| thread.redis.shared.clients().iter().for_each(|client| client.stop()));
    for client in early {
        spawner.spawn(move |thread: Rc<Thread>, stop| thread.serve_early(client, stop));
    }
    let accept = move |stream, origin| {
        spawner.spawn(move |thread: Rc<Thread>, stop| thread.serve_tunnel(stream, origin, stop))
    };
    Ok((port, Box::new(accept)))
}

struct Redis {
    shared: Arc<Shared>,
    primary_port: PrimaryPort,
    /// A thread has taken the work that only one does.
    has_first: AtomicBool,
    tls: Option<Arc<Tls>>,
}

/// The shared state of the connections of a thread.
struct Thread {
    redis: Arc<Redis>,
    group_commit: Rc<GroupCommit>,
}

impl Thread {
    /// Admits a client by its address and the limit of connections, and serves or relays it.
    async fn serve(
        self: Rc<Self>,
        mut stream: Stream,
        (peer, local): (SocketAddr, SocketAddr),
        via: Via,
        early: Option<Box<EarlyState>>,
        stop: Stop,
    ) {
        let Redis { shared, primary_port, .. } = &*self.redis;
        if shared.node.access().is_protected_from(peer.ip()) {
            return connection::turn_away(stream, PROTECTED).await;
        }
        let Some(client) = shared.connect(peer, local) else {
            return connection::turn_away(stream, b"-ERR max number of clients reached\r\n").await;
        };
        let _connected = Connected { thread: self.clone(), client: client.clone() };
        client.register().await;
        // A later stop finds the client in the list.
        if stop.has_begun() {
            return;
        }
        if via == Via::PrimaryPort && early.is_none() {
            let Some(own) = primary_port.relay_unless_primary(stream, &client).await else { return };
            stream = own;
        }
        let member = if let Via::Member(id) = via { Some(id) } else { None };
        let _watch =
            (via != Via::RedisPort).then(|| kill_after(until_unservable(shared.clone(), member), &client));
        let _counted = self.group_commit.connect();
        connection::run(stream, shared.clone(), client, self.group_commit.clone(), via, early).await;
    }

    /// The address that a client has connected to, and which port that is.
    fn entrance(&self, stream: &Stream) -> (SocketAddr, Via) {
        let shared = &self.redis.shared;
        let local = stream.socket().local_addr().unwrap_or(shared.address);
        let is_primary_port = shared.config.primary_port == Some(local.port());
        (local, if is_primary_port { Via::PrimaryPort } else { Via::RedisPort })
    }

    /// Continues a connection that began during the load. It cannot be relayed, because it has a state already.
    async fn serve_early(self: Rc<Self>, EarlyClient { mut stream, peer, state }: EarlyClient, stop: Stop) {
        if let Err(error) = stream.move_here() {
            return tracing::debug!(%peer, %error, "a connection was not continued after the load");
        }
        let (local, via) = self.entrance(&stream);
        if via == Via::RedisPort || self.redis.shared.node.log().role() == Role::Primary {
            self.serve(stream, (peer, local), via, Some(Box::new(state)), stop).await;
        }
    }

    /// Serves the client of another node's primary port.
    async fn serve_tunnel(self: Rc<Self>, mut stream: Stream, origin: Origin, stop: Stop) {
        let local = match stream.move_here().and_then(|()| stream.socket().local_addr()) {
            Ok(http) => SocketAddr::new(http.ip(), self.redis.shared.address.port()),
            Err(error) => return tracing::debug!(peer = %origin.client, %error, "a tunnel was not served"),
        };
        tunnel::allow_backpressure(stream.socket());
        self.serve(
            stream,
            (origin.client, local),
            origin.member.map_or(Via::Replica, Via::Member),
            None,
            stop,
        )
        .await;
    }
}

impl Protocol for Redis {
    type Thread = Thread;

    const WANTS_TLS: &'static [u8] = WANTS_TLS;

    fn tls(&self) -> Option<&Tls> {
        self.tls.as_deref()
    }

    fn begin_thread(self: Arc<Self>) -> Thread {
        Thread { redis: self, group_commit: Rc::default() }
    }

    async fn serve(thread: Rc<Thread>, stream: Stream, client: SocketAddr, stop: Stop) {
        let (local, via) = thread.entrance(&stream);
        thread.serve(stream, (client, local), via, None, stop).await;
    }

    /// The group commit, without which no reply would leave. One thread also does the work of the whole port.
    async fn background(thread: Rc<Thread>) {
        let (shared, is_first) =
            (&thread.redis.shared, !thread.redis.has_first.swap(true, Ordering::Relaxed));
        let publish = async {
            if is_first && shared.is_sentinel {
                tokio::join!(publish_primaries(shared), shared.follow_revocations());
            } else if is_first {
                let redeliver = shared.redelivery.push_back_leftovers(&shared.node);
                let save = async {
                    if let Some(file) = &shared.redis_conf.dump_file {
                        file.follow_schedule(&shared.node).await;
                    }
                };
                tokio::join!(
                    save,
                    publish_primaries(shared),
                    shared.follow_notifications(),
                    follow_slots(shared),
                    shared.housekeeping(),
                    shared.follow_revocations(),
                    redeliver
                );
            }
            std::future::pending().await
        };
        tokio::select! {
            () = thread.group_commit.run(&thread.redis.shared.node) => {}
            () = publish => {}
            () = shared.node.monitor().feed_watchdog() => {}
        }
    }

    fn run_thread(&self, run: impl FnOnce()) {
        self.shared.node.run_thread(run);
    }
}

/// When slots leave this set, their changes and their sharded messages no longer come here. Tells the clients that count on them.
async fn follow_slots(shared: &Shared) {
    let (node, mut before) = (&shared.node, None);
    loop {
        let placement = node.topology().placement();
        let is_gone = |slot| {
            placement.as_ref().is_some_and(|placement| matches!(placement.owner(slot), Owner::Other(..)))
        };
        let slots = placement
            .as_ref()
            .and_then(|placement| placement.map.sets.get(&placement.own))
            .map(|set| set.slots.clone());
        if before.replace(slots.clone()).is_some_and(|before| before != slots) {
            shared.changes.tracking.invalidate_all(None);
            shared.hub.disconnect_if("the slot of its channel has moved", |kind, name| {
                kind == Kind::Shard && is_gone(slot_of(name))
            });
        }
        tokio::time::sleep(if placement.is_some() { SLOTS_POLL } else { 10 * SLOTS_POLL }).await;
    }
}

impl Drop for Thread {
    fn drop(&mut self) {
        // The port stops, so changes are no longer published.
        if !self.redis.shared.is_sentinel {
            self.redis.shared.node.observe(None);
        }
    }
}

/// Counts a connection until it ends, even if it ends with a panic.
struct Connected {
    thread: Rc<Thread>,
    client: Arc<Client>,
}

impl Drop for Connected {
    fn drop(&mut self) {
        if thread::panicking() {
            self.thread.redis.shared.hub.forget(&self.client);
            self.thread.redis.shared.changes.tracking.end(self.client.id);
        }
        self.thread.redis.shared.disconnect(&self.client);
    }
}
