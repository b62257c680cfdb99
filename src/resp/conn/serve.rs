//! The port of the Redis protocol: the shared state of a thread's connections, and the limit of connections.

use std::{
    io,
    net::{SocketAddr, TcpListener},
    rc::Rc,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::Duration,
};

use emberkeep_client::slot_of;

use super::connection;
use crate::{
    config::RespSettings,
    net::{
        budget::Budget,
        listeners::Listeners,
        port::{Limits, Port, Protocol, Stop},
        stream::Stream,
        tls::Tls,
    },
    node::{
        Node,
        error::{Code, Error, Result},
        group_commit::{self, GroupCommit},
    },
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
pub const WANTS_TLS: &[u8] = b"-ERR this port is encrypted: connect with rediss://, or redis-cli --tls\r\n";
const PROTECTED: &[u8] = b"-DENIED this server is in protected mode and has no password, so it serves only clients on its own machine: \
    set requirepass, or protected-mode no\r\n";
/// The interval of looking for slots that have moved.
const SLOTS_POLL: Duration = Duration::from_millis(100);
/// Connections beyond the limit that can get their error at the same time.
const TURNED_AWAY_MAX: usize = 32;

/// Serves the Redis protocol on `listener` until [`Port::stop`]. Large requests take their memory from
/// `requests`.
///
/// # Errors
/// `Io` if no thread can be started.
pub fn serve(
    listener: TcpListener,
    node: Arc<Node>,
    requests: Arc<Budget>,
    settings: RespSettings,
    tls: Option<Arc<Tls>>,
) -> Result<Port> {
    serve_with(listener.into(), node, requests, (Config::with_resp(settings), RedisConf::default()), tls)
}

/// Serves the Redis protocol like [`serve`], with all settings of the server.
///
/// # Errors
/// `Io` if no thread can be started.
pub(crate) fn serve_with(
    listener: Listeners,
    node: Arc<Node>,
    requests: Arc<Budget>,
    settings: (Config, RedisConf),
    tls: Option<Arc<Tls>>,
) -> Result<Port> {
    manual::publish(&node);
    serve_as(false, listener, node, requests, settings, tls)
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
    config.server.resp.get_or_insert_default().threads = 1;
    serve_as(true, listener, node, requests, (config, RedisConf::default()), tls)
}

fn serve_as(
    is_sentinel: bool,
    listener: Listeners,
    node: Arc<Node>,
    requests: Arc<Budget>,
    settings: (Config, RedisConf),
    tls: Option<Arc<Tls>>,
) -> Result<Port> {
    let failed = |e: io::Error| Error::new(Code::Io, format!("cannot serve the Redis protocol: {e}"));
    let address = listener.local_addr().map_err(failed)?;
    let counters = node.traffic().serve_redis(|| TABLE.iter().map(|command| command.name).collect());
    let shared = Arc::new(Shared::new(node, requests, settings, (address, is_sentinel), counters));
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
    let redis = Redis { shared, has_first: AtomicBool::new(false), tls };
    Port::serve_on("resp", listener, &Arc::new(redis), limits).map_err(failed)
}

struct Redis {
    shared: Arc<Shared>,
    /// A thread has taken the work that only one does.
    has_first: AtomicBool,
    tls: Option<Arc<Tls>>,
}

/// The shared state of the connections of a thread.
struct Thread {
    redis: Arc<Redis>,
    group_commit: Rc<GroupCommit>,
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
        if thread.redis.shared.node.access().is_protected_from(client.ip()) {
            return connection::turn_away(stream, PROTECTED).await;
        }
        let local = stream.socket().local_addr().unwrap_or(thread.redis.shared.address);
        let Some(client) = thread.redis.shared.connect(client, local) else {
            return connection::turn_away(stream, b"-ERR max number of clients reached\r\n").await;
        };
        let _counted = thread.group_commit.connect();
        let _connected = Connected { thread: thread.clone(), client: client.clone(), _counted };
        connection::run(stream, thread.redis.shared.clone(), client, thread.group_commit.clone(), stop).await;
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
        let placement = node.placement();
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
    _counted: group_commit::Connected,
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
