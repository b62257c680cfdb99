//! The shared state of all connections of this port: the node, the list of clients, and counters.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{
        Arc, Weak,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use super::{
    acl::{cache::PermissionCache, log::AclLog},
    client::Client,
    dump_file::Saves,
    events::{
        activity::Activity, changes::Changes, hub::Hub, latency::Latency, refusals::Refusals,
        sentinel::Followers, tracking::Tracking,
    },
    fail::Fail,
    pause::Pause,
    redelivery::Redelivery,
    redis_conf::RedisConf,
    scripts::Scripts,
    wire::reply::Reply,
};
use crate::{
    glob,
    net::budget::Budget,
    node::{
        Fsync, Node,
        traffic::{Counters, SlowLog},
    },
    settings::{Config, RespSettings},
    sync::{Mutex, MutexGuard},
};

const REVOCATIONS_POLL: Duration = Duration::from_millis(250);

/// The shared state of all connections.
#[derive(Debug)]
pub(crate) struct Shared {
    pub node: Arc<Node>,
    /// The memory that large requests may take.
    pub requests: Arc<Budget>,
    pub config: Config,
    /// A copy of `config.resp`, which is optional there.
    pub settings: RespSettings,
    pub redis_conf: RedisConf,
    pub scripts: Scripts,
    /// The start of the node in seconds since 1970. It is computed once, because scripts wait for any change of `LASTSAVE`.
    pub started_at: u64,

    pub pause: Pause,
    /// Held during `MIGRATE`.
    pub migrating: Arc<tokio::sync::Mutex<()>>,
    /// The counters of the engine at the last `CONFIG RESETSTAT`.
    reset_at: Mutex<[u64; 4]>,
    pub address: SocketAddr,
    /// This is the port of `--sentinel-port`.
    pub is_sentinel: bool,
    pub hub: Arc<Hub>,
    pub followers: tokio::sync::watch::Sender<Followers>,
    pub refusals: Refusals,
    pub changes: Arc<Changes>,
    pub redelivery: Arc<Redelivery>,
    pub latency: Latency,
    pub acl_log: AclLog,
    pub permissions: PermissionCache,
    /// `COMMANDLOG`: large requests, and large replies.
    pub large_logs: [SlowLog; 2],
    activity: Mutex<Activity>,
    /// The time limit of scripts, and of idle connections. 0 is none.
    pub script_millis: AtomicU64,
    pub idle_seconds: AtomicU64,
    pub counters: Arc<Counters>,
    /// Clients that wait for elements.
    pub blocked: Arc<AtomicU64>,
    /// Notified when one of them has had its turn.
    pub turn_ended: Arc<tokio::sync::Notify>,
    clients: Mutex<BTreeMap<u64, Arc<Client>>>,
    next_id: AtomicU64,
}

impl Shared {
    pub(crate) fn new(
        node: Arc<Node>,
        requests: Arc<Budget>,
        (config, redis_conf): (Config, RedisConf),
        (address, is_sentinel): (SocketAddr, bool),
        counters: Arc<Counters>,
    ) -> Shared {
        let hub = Arc::new(Hub::new(node.log().is_member()));
        if !is_sentinel {
            node.messages.deliver_to(Arc::<Hub>::downgrade(&hub));
            let patterns = config.consumer_keys.clone();
            node.set_consumer_keys(Arc::new(move |key| {
                patterns.iter().any(|pattern| glob::matches(pattern.as_bytes(), key))
            }));
        }
        Shared {
            changes: Changes::new(
                if is_sentinel { Weak::new() } else { Arc::downgrade(&node) },
                Tracking::new(hub.clone()),
            ),
            started_at: (node.storage().now().0 / 1000).saturating_sub(node.uptime().as_secs()),
            redelivery: Arc::new(Redelivery::new(&config.redeliver, config.redelivers_jobs)),
            script_millis: AtomicU64::new(config.script_time.as_millis().try_into().unwrap_or(0)),

            node,
            requests,
            settings: config.resp.clone().unwrap_or_default(),
            config,
            redis_conf,
            scripts: Scripts::default(),
            pause: Pause::default(),
            migrating: Arc::default(),
            reset_at: Mutex::default(),
            address,
            is_sentinel,
            hub,
            followers: Default::default(),
            refusals: Refusals::default(),
            latency: Latency::default(),
            acl_log: AclLog::default(),
            permissions: PermissionCache::default(),
            large_logs: [SlowLog::of_large(), SlowLog::of_large()],
            activity: Mutex::default(),
            idle_seconds: AtomicU64::new(0),
            counters,
            blocked: Arc::default(),
            turn_ended: Arc::default(),
            clients: Mutex::default(),
            next_id: AtomicU64::new(1),
        }
    }

    /// Replaces everything after the first `begin` bytes of the replies with an error, and counts the error.
    pub(crate) fn refuse(&self, fail: &Fail, client: &Client, begin: usize, reply: &mut Reply<'_>) {
        self.counters.errors.fetch_add(1, Ordering::Relaxed);
        if matches!(fail, Fail::UnknownScript) {
            self.counters.unknown_scripts.fetch_add(1, Ordering::Relaxed);
        }
        self.refusals.note(fail, client);
        reply.truncate(begin);
        let text = fail.to_string();
        self.activity().count_error(&text);
        reply.error(&text);
    }

    pub(crate) fn activity(&self) -> MutexGuard<'_, Activity> {
        self.activity.lock()
    }

    /// `None` unless this server writes a dump file.
    pub(crate) fn dump_saves(&self) -> Option<Saves> {
        self.redis_conf.dump_file.as_ref()?.saves()
    }

    pub(crate) fn script_time(&self) -> Duration {
        match self.script_millis.load(Ordering::Relaxed) {
            0 => Duration::MAX,
            millis => Duration::from_millis(millis),
        }
    }

    /// Once a second, samples the activity and closes idle connections.
    pub(crate) async fn housekeeping(&self) {
        loop {
            let (now, Counters { commands, read_bytes, written_bytes, .. }) =
                (self.node.uptime(), &*self.counters);
            let bytes = self.node.storage().stats().bytes;
            self.activity().sample(
                now,
                [commands, read_bytes, written_bytes].map(|total| total.load(Ordering::Relaxed)),
            );
            self.activity().peak(bytes);
            self.node.engine().advance_idle_clock(now);
            if let seconds @ 1.. = self.idle_seconds.load(Ordering::Relaxed) {
                self.clients()
                    .iter()
                    .filter(|client| client.count_idle_second() > seconds)
                    .for_each(|client| client.kill());
            }
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    }

    /// Publishes the keyspace notifications that the node is set to.
    pub(crate) fn take_notifications(&self) {
        // The letters cannot change meanwhile, so of two threads the later one sets the later letters.
        let letters = self.node.live().notifications();
        let letters = letters.borrow();
        self.changes.notifications.set_letters(&letters);
        self.changes.adjust();
    }

    /// Does that whenever they change, also through another member of the replica set.
    pub(crate) async fn follow_notifications(&self) {
        let mut letters = self.node.live().notifications();
        self.take_notifications();
        while letters.changed().await.is_ok() {
            self.take_notifications();
        }
    }

    /// Reports to `LATENCY` that replies have waited for the disk since `began`.
    pub(crate) fn note_sync(&self, began: Duration) {
        if self.node.storage().settings().fsync == Fsync::Always {
            let took = self.node.uptime().saturating_sub(began);
            self.latency.note("aof-fsync-always", took, self.node.storage().now());
        }
    }

    /// Keys that have expired and that were evicted, hits and misses, since the last reset. `resets`: the next call counts from now.
    pub(crate) fn key_counts(&self, resets: bool) -> [u64; 4] {
        let mut reset_at = self.reset_at.lock();
        let stats = self.node.storage().stats();
        let (now, before) = ([stats.expired, stats.evictions, stats.hits, stats.misses], *reset_at);
        if resets {
            *reset_at = now;
        }
        std::array::from_fn(|n| now[n].saturating_sub(before[n]))
    }

    /// Forty hexadecimal digits that stay the same while this process runs.
    pub(crate) fn run_id(&self) -> String {
        self.node.run_id().to_owned()
    }

    /// The longest request and the longest reply in bytes: as much as a transaction may write, and one usual value.
    pub(crate) fn message_len_max(&self) -> usize {
        let usual = self.node.storage().settings().max_value_bytes.max(1 << 20);
        self.node.engine().max_transaction_bytes().max(4 * usual) + usual
    }

    /// Registers a connection; `None` if the limit is reached.
    pub(crate) fn connect(&self, peer: SocketAddr, local: SocketAddr) -> Option<Arc<Client>> {
        let mut clients = self.clients.lock();
        if clients.len() >= self.settings.connections_max {
            self.counters.refused.fetch_add(1, Ordering::Relaxed);
            return None;
        }
        self.counters.connections.fetch_add(1, Ordering::Relaxed);
        self.counters.connected.fetch_add(1, Ordering::Relaxed);
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        let client = Arc::new(Client::new(id, peer, local, self.node.uptime()));
        clients.insert(id, client.clone());
        Some(client)
    }

    pub(crate) fn disconnect(&self, client: &Client) {
        self.clients.lock().remove(&client.id);
        self.counters.connected.fetch_sub(1, Ordering::Relaxed);
    }

    /// Closes the connections whose login has ended.
    pub(crate) fn disconnect_revoked(&self) {
        for client in self.clients() {
            let pass = client.about().pass.clone();
            if pass.is_some_and(|pass| self.node.access().check_pass(&pass).is_err() && pass.has_key()) {
                client.kill();
            }
        }
        self.permissions.prune();
    }

    /// Closes them whenever the users or keys may have changed. An active connection notices that by itself.
    pub(crate) async fn follow_revocations(&self) {
        let mut seen = self.node.access().access_version();
        loop {
            tokio::time::sleep(REVOCATIONS_POLL).await;
            if std::mem::replace(&mut seen, self.node.access().access_version()) != seen {
                self.disconnect_revoked();
            }
        }
    }

    /// All connections, the oldest first.
    pub(crate) fn clients(&self) -> Vec<Arc<Client>> {
        self.clients.lock().values().cloned().collect()
    }

    pub(crate) fn client_count(&self) -> usize {
        self.clients.lock().len()
    }
}
