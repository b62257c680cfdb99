//! The flags of `serve`, and how they become settings.

use std::{
    net::{IpAddr, Ipv4Addr, SocketAddr},
    path::PathBuf,
    time::Duration,
};

use clap::{Args as ClapArgs, ValueEnum};
use emberkeep_client::Address;

use super::{
    autoscale_flags::AutoscaleFlags,
    flag_values::{
        Limit, ListedPeer, RespPort, SpanOrNone, parse_count, parse_election_timeout, parse_fsync_interval,
        parse_idle_timeout, parse_interval, parse_origin, parse_port, parse_resp_port, parse_segment,
        parse_span_or_none,
    },
    log_flags::LogFlags,
    settings::{Bind, MoreSettings},
    tier_flags::TierFlags,
};
use crate::{
    cli::redis_flags::RedisFlags,
    config::{
        AccessSettings, PeerSettings, RespSettings, ServerSettings, TlsFiles, memory::MemoryLimit, units,
    },
    node::{
        Codec, Fsync, Policy, Settings,
        error::{Error, Result},
        upgrade::FORMAT_MAX,
    },
    placement::zone_policy::parse_zone,
    replica_set::timing::Timing,
    resp,
};

const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(3600);
/// A snapshot reads and writes all cold values.
const CHECKPOINT_INTERVAL_WITH_TIER: Duration = Duration::from_secs(24 * 3600);
/// Above the 60 s of common load balancers.
const IDLE_TIMEOUT: Duration = Duration::from_secs(75);

#[derive(Clone, Copy, Debug, ValueEnum)]
pub(super) enum FsyncFlag {
    /// Acknowledge a write when it is on the disk.
    Always,
    /// Acknowledge a write when the operating system has it; sync every --fsync-interval (Redis: everysec).
    #[value(alias = "everysec")]
    Interval,
    /// Acknowledge a write when the operating system has it, which decides when to sync (Redis: no).
    #[value(alias = "no")]
    Never,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum ReadLevelFlag {
    /// It first catches up with its primary, so the read sees every acknowledged write.
    Latest,
    /// It answers from its own copy at once, which may be stale.
    One,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum WriteLevelFlag {
    /// A write that asks for ONE is acknowledged when the primary has it; a failover can lose a second's worth of them.
    One,
    /// Every write is acknowledged when a majority has it.
    Quorum,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
pub(super) enum CompressFlag {
    /// Zstandard, fast.
    Zstd,
    /// gzip, which every client understands.
    Gzip,
    /// No compression.
    None,
}

/// The flags of `serve`.
#[derive(Debug, ClapArgs)]
#[command(mut_args = super::sections::arrange)]
pub(super) struct ServeFlags {
    /// File with settings, in TOML or JSON; `emberkeep config default` prints one
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Port of HTTP, such as 8080 or :8080; 0 lets the system choose [default: 8080]
    #[arg(long, value_parser = parse_port)]
    port: Option<u16>,
    /// Threads that serve HTTP and gRPC, 1 to 256 [default: one per core; 1 in a replica set on two cores]
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u16).range(1..=256))]
    http_threads: Option<u16>,
    /// Port of the Redis protocol, on the same address; 0 lets the system choose, off disables it. Without this flag,
    /// if 6379 is in use, the server starts with HTTP only [default: 6379]
    #[arg(long, value_name = "PORT", value_parser = parse_resp_port)]
    resp_port: Option<RespPort>,
    /// Threads that serve the Redis protocol, 1 to 256 [default: 1 on one or two cores, else one per core]
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u16).range(1..=256))]
    resp_threads: Option<u16>,
    /// IP addresses that all ports listen on, separated by commas [default: 127.0.0.1]
    #[arg(long, value_name = "ADDRESS", value_delimiter = ',')]
    bind: Vec<IpAddr>,
    #[command(flatten)]
    lifetimes: LifetimeFlags,
    #[command(flatten)]
    access: AccessFlags,
    #[command(flatten)]
    redis: RedisFlags,
    #[command(flatten)]
    tls: TlsFlags,
    /// Origin whose web pages may use the cache from a browser, such as https://app.example. Repeat the flag, or
    /// separate origins by commas [default: no origin]
    #[arg(long, value_name = "ORIGIN", value_delimiter = ',', value_parser = parse_origin)]
    cors_origin: Vec<String>,
    /// Host name under which clients reach HTTP, such as cache.example.com. Repeat the flag, or separate names by
    /// commas. Always accepted are localhost and IP addresses; with a --bind beyond this machine also names without a
    /// dot (cachehost) and under .local, .internal, .home.arpa and .svc. Other names get 403, because a web page
    /// could otherwise read the cache by DNS rebinding
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    allow_host: Vec<String>,
    /// How long an HTTP or gRPC connection may be idle. Keep it above the idle timeout of a load balancer in front of
    /// the server [default: 75s]
    #[arg(long, value_name = "SPAN", value_parser = parse_idle_timeout)]
    idle_timeout: Option<Duration>,
    /// Directory of the log and the snapshots [default: ./emberkeep-data]
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// When a write is acknowledged [default: always]
    #[arg(long, value_enum, ignore_case = true)]
    fsync: Option<FsyncFlag>,
    /// Keep no log and no snapshots: all data is lost when the process ends, or with --peers when most nodes do. /save still
    /// writes to --data-dir
    #[arg(long, conflicts_with_all = ["fsync", "fsync_interval", "segment_size", "checkpoint_size", "checkpoint_interval", "max_replay", "checkpoint_rate", "scrub_rate"])]
    memory_only: bool,
    /// Time between syncs with --fsync interval, such as 100ms; a bare number is seconds [default: 100ms]
    #[arg(long, value_name = "SPAN", value_parser = parse_fsync_interval)]
    fsync_interval: Option<Duration>,
    /// How long reads are still served after the log has stopped (usually because the disk failed), before the process
    /// exits with code 7; 0 exits at once, none waits for a signal [default: 5s]
    #[arg(long, value_name = "SPAN", value_parser = parse_span_or_none)]
    halt_grace: Option<SpanOrNone>,
    /// Maximum size of a log file. Four are allocated at a time; the first ones have 4MiB, later ones grow with the
    /// log. With --max-resident below 512MiB the default is 16MiB [default: 64MiB]
    #[arg(long, value_name = "SIZE", value_parser = parse_segment)]
    segment_size: Option<u64>,
    #[command(flatten)]
    peers: PeerFlags,
    /// Take a snapshot after this many bytes of log, or after as many as the last snapshot has, if that is more; at
    /// least --segment-size [default: 256MiB]
    #[arg(long, value_name = "SIZE", value_parser = units::parse_bytes)]
    checkpoint_size: Option<u64>,
    /// Also take a snapshot this long after the last one, if anything has changed; none disables it. With
    /// --max-resident the default is 24h [default: 1h]
    #[arg(long, value_name = "SPAN", value_parser = parse_interval)]
    checkpoint_interval: Option<SpanOrNone>,
    /// Take a snapshot after this many bytes of log at the latest, even if the last one is larger. Bounds the time of
    /// a restart. With --max-resident the default is --max-memory, if that is more [default: 2GiB]
    #[arg(long, value_name = "SIZE", value_parser = units::parse_bytes)]
    max_replay: Option<u64>,
    /// Maximum number of bytes per second that a snapshot writes [default: 64MiB]
    #[arg(long, value_name = "SIZE", value_parser = units::parse_bytes)]
    checkpoint_rate: Option<u64>,
    /// Bytes per second of the daily scrub, which reads all files again to find and repair damage before a restart
    /// needs them; 0 disables it [default: 8MiB]
    #[arg(long, value_name = "SIZE", value_parser = units::parse_bytes)]
    scrub_rate: Option<u64>,
    #[command(flatten)]
    limits: LimitFlags,

    #[command(flatten)]
    tier: TierFlags,
    #[command(flatten)]
    autoscale: AutoscaleFlags,
    #[command(flatten)]
    compression: CompressionFlags,
    #[command(flatten)]
    log: LogFlags,
}

// Other nodes.
#[derive(Debug, ClapArgs)]
struct PeerFlags {
    /// Run as a replica of this node, such as http://localhost:8080: serve reads from a copy of its data, and forward
    /// writes to it
    #[arg(long, value_name = "URL", conflicts_with = "memory_only")]
    replica_of: Option<Address>,
    /// Addresses of the other nodes of a replica set of three or more, separated by commas. The nodes elect a
    /// primary. A write is acknowledged when a majority has it on disk. Any node accepts any request
    #[arg(long, value_name = "URL", value_delimiter = ',', conflicts_with = "replica_of")]
    peers: Vec<ListedPeer>,
    /// Address of any node of the cluster that this replica set joins, such as http://localhost:8080. The keys are
    /// then spread over all sets of the cluster. Without --peers this node is a set of its own, and its keys have no
    /// copies
    #[arg(long, value_name = "URL", conflicts_with_all = ["memory_only", "replica_of"])]
    join: Option<Address>,
    /// How long a node of the replica set may be silent before a spare replaces it, such as 10m; none disables it. A
    /// spare is a node that was started with --peers and belongs to no set yet [default: 5m]
    #[arg(long, value_name = "SPAN", value_parser = parse_span_or_none)]
    replace_after: Option<SpanOrNone>,
    /// A member with damaged files copies the data of the others at most once in this time, and otherwise exits; none disables
    /// it [default: 24h]
    #[arg(long, value_name = "SPAN", value_parser = parse_span_or_none)]
    heal_interval: Option<SpanOrNone>,
    /// Format version of a new data set: release 0.2.0 reads up to 3, preview 3 up to 2, and preview 2 only 1. Existing data and
    /// copies ignore it [default: the newest that all founders read]
    #[arg(long, value_name = "VERSION", value_parser = clap::value_parser!(u16).range(1..=i64::from(FORMAT_MAX)))]
    format_version: Option<u16>,
    /// Name of this node in its replica set [default: its host and port]
    #[arg(long, value_name = "NAME")]
    node_id: Option<String>,
    /// Data centre or availability zone of this node; `cluster zones` chooses those that vote and lead. Empty means none
    #[arg(long, value_name = "NAME", value_parser = |name: &str| if name.is_empty() { Ok(String::new()) } else { parse_zone(name) })]
    zone: Option<String>,
    /// Name by which Redis Sentinel clients ask for the primary of the replica set; use the same on all nodes
    /// [default: mymaster]
    #[arg(long, value_name = "NAME")]
    sentinel_name: Option<String>,
    /// A port that answers only as Redis Sentinel, usually 26379. StackExchange.Redis needs it; other clients also take
    /// the Redis port as a sentinel
    #[arg(long, value_name = "PORT")]
    sentinel_port: Option<u16>,
    /// How long the nodes of a replica set wait for a silent primary before they elect another one, from 500ms to 60s.
    /// At least twice the round trip between them, and three times a sync of their disks [default: 1500ms]
    #[arg(long, value_name = "SPAN", value_parser = parse_election_timeout)]
    election_timeout: Option<Duration>,
    /// Lowest consistency level that a write to a replica set may ask for; use the same on all nodes [default: quorum]
    #[arg(long, value_enum, value_name = "LEVEL", ignore_case = true)]
    min_write_level: Option<WriteLevelFlag>,
    /// What a member of a replica set does for an HTTP or gRPC read without a consistency level [default: latest]
    #[arg(long, value_enum, value_name = "LEVEL", ignore_case = true)]
    default_read_level: Option<ReadLevelFlag>,

    /// Answer Redis Cluster clients even while there is a single replica set. Use it to switch clients to that mode
    /// before another set joins
    #[arg(long)]
    redis_cluster: bool,
    /// Give up the writes after this LSN, which only this node has, so that it can follow another one. Needed when an
    /// old primary comes back; the error message of the refusal names the LSN. The data is moved to lost/, not
    /// deleted
    #[arg(long, value_name = "LSN")]
    discard_after: Option<u64>,
    /// File with the peer key, which all nodes share, at least 16 characters; or set EMBERKEEP_PEER_KEY. Without a
    /// peer key only nodes on the same machine can follow each other
    #[arg(long, value_name = "FILE")]
    peer_key_file: Option<PathBuf>,
    /// File with another peer key that this node accepts and uses during a rotation; or set EMBERKEEP_SECOND_PEER_KEY
    #[arg(long, value_name = "FILE")]
    second_peer_key_file: Option<PathBuf>,
    /// Address at which clients and other nodes reach HTTP of this node, such as cache1.internal:8080 [default: the
    /// address by which other nodes reach it]
    #[arg(long, value_name = "ADDRESS")]
    advertise: Option<Address>,
    /// Address at which clients reach the Redis port of this node, such as cache1.internal:6379 [default: the address
    /// by which other nodes reach it]
    #[arg(long, value_name = "ADDRESS")]
    advertise_resp: Option<Address>,
    /// Bytes of old log to keep on disk, so that replicas and backups can continue after an interruption [default:
    /// 1GiB]
    #[arg(long, value_name = "SIZE", value_parser = units::parse_bytes)]
    replica_log: Option<u64>,
}

// How long entries live.
#[derive(Debug, ClapArgs)]
struct LifetimeFlags {
    /// TTL of a string that is written without one, such as 1h. Collections get none [default: for ever]
    #[arg(long, value_name = "SPAN", value_parser = units::parse_span)]
    default_ttl: Option<Duration>,
    /// Maximum TTL of any value, such as 7d; a longer TTL in a request is shortened. A collection, also a queue, expires this long
    /// after its creation [default: no limit]
    #[arg(long, value_name = "SPAN", value_parser = units::parse_span)]
    max_age: Option<Duration>,
}

// Access control.
#[derive(Debug, ClapArgs)]
struct AccessFlags {
    /// File with the admin key, at least 16 characters; or set EMBERKEEP_ADMIN_KEY. Every client then needs a key;
    /// `emberkeep key add` creates more keys
    #[arg(long, value_name = "FILE")]
    admin_key_file: Option<PathBuf>,
    /// Allow --bind to an address that other machines can reach, without any key: each of them can read and write
    #[arg(long)]
    insecure_no_auth: bool,
    /// Maximum number of requests per second for each API key, and for each client address without a key; more are
    /// refused [default: none]
    #[arg(long, value_name = "COUNT", value_parser = parse_count)]
    rate_limit: Option<Limit>,
}

// Encryption.
#[derive(Debug, ClapArgs)]
struct TlsFlags {
    /// File with the certificate chain of this server, in PEM. Both ports then use TLS. A changed file is loaded
    /// within seconds
    #[arg(long, value_name = "FILE")]
    tls_cert: Option<PathBuf>,
    /// File with the private key of --tls-cert, in PEM
    #[arg(long, value_name = "FILE")]
    tls_key: Option<PathBuf>,
    /// File with CA certificates, in PEM. Every client must then present a certificate that one of them has signed.
    /// Nodes present their --tls-cert, and tools EMBERKEEP_CLIENT_CERT with EMBERKEEP_CLIENT_KEY
    #[arg(long, value_name = "FILE")]
    tls_client_ca: Option<PathBuf>,
}

// How values are stored.
#[derive(Debug, ClapArgs)]
struct CompressionFlags {
    /// Compression of new values; stored values stay readable [default: zstd]
    #[arg(long, value_enum, ignore_case = true)]
    compress: Option<CompressFlag>,
    /// Compression level: zstd 1 to 19, gzip 1 to 9 [default: 1 for zstd, 6 for gzip]
    #[arg(long, value_name = "LEVEL")]
    compress_level: Option<u32>,
    /// Values shorter than this are not compressed [default: 1KiB]
    #[arg(long, value_name = "SIZE", value_parser = units::parse_bytes)]
    compress_threshold: Option<u64>,
}

// Limits and eviction. (A doc comment would become the text of the command.)
#[derive(Debug, ClapArgs)]
pub(super) struct LimitFlags {
    /// Memory for entries: a size such as 4GiB, a share such as 60% of the cgroup's limit or of the
    /// machine, or none [default: 1GiB]
    #[arg(long, value_name = "SIZE", value_parser = MemoryLimit::parse)]
    pub(super) max_memory: Option<MemoryLimit>,
    /// Maximum number of entries, or none for no limit [default: none]
    #[arg(long, visible_alias = "capacity", value_name = "COUNT", allow_negative_numbers = true, value_parser = parse_count)]
    pub(super) max_items: Option<Limit>,
    /// Which entries a full cache evicts: s3fifo, lru, lfu, ttl, random, sieve, wtinylfu or fifo; with
    /// noeviction it refuses writes instead. They spare collections without a TTL. The names of Redis work too:
    /// allkeys-lru and the like evict any key, volatile-lru and the like only keys with a TTL [default: s3fifo]
    #[arg(long, value_name = "POLICY", value_parser = Policy::parse)]
    pub(super) eviction: Option<Policy>,
}

/// A disk that damages files twice a day needs an operator.
const HEAL_INTERVAL: Duration = Duration::from_secs(24 * 3600);

impl ServeFlags {
    /// As [`into_settings`](Self::into_settings), with those that [`ServerSettings`] lacks.
    pub(super) fn into_all_settings(self) -> Result<(ServerSettings, MoreSettings)> {
        let (more, tier) = (self.more_settings(), self.tier.clone());
        let settings = self.into_settings()?;
        more.resp.users.read()?;
        let tier = tier.settings(&settings.engine).map_err(by_flag)?;
        Ok((settings, MoreSettings { tier, ..more }))
    }

    /// A password can be removed while the server runs, which must not open it to the network.
    fn is_protected(&self) -> bool {
        self.redis.options().users != resp::UserSettings::default() && !self.access.insecure_no_auth
    }

    fn binds(&self) -> Vec<Bind> {
        let usual = self.bind.is_empty().then_some(Ipv4Addr::LOCALHOST.into());
        Bind::ordered(
            self.bind
                .iter()
                .copied()
                .chain(usual)
                .map(|address| Bind { address, is_optional: false })
                .collect(),
        )
    }

    fn more_settings(&self) -> MoreSettings {
        let timing = self.peers.election_timeout.map_or_else(Timing::default, |election| Timing { election });
        let usual = if self.tier.is_on() { CHECKPOINT_INTERVAL_WITH_TIER } else { CHECKPOINT_INTERVAL };
        let checkpoint_interval = self.checkpoint_interval.map_or(Some(usual), |SpanOrNone(span)| span);
        let idle_timeout = self.idle_timeout.unwrap_or(IDLE_TIMEOUT);
        let scope = self.limits.eviction.map(|policy| policy.scope).unwrap_or_default();
        MoreSettings {
            timing,
            heal_interval: self.peers.heal_interval.map_or(Some(HEAL_INTERVAL), |SpanOrNone(span)| span),
            zone: self.peers.zone.clone().filter(|zone| !zone.is_empty()),
            second_peer_key_file: self.peers.second_peer_key_file.clone(),
            new_format: self.peers.format_version.unwrap_or(FORMAT_MAX),
            allows_one: self.peers.min_write_level == Some(WriteLevelFlag::One),
            reads_locally: self.peers.default_read_level == Some(ReadLevelFlag::One),
            has_http_threads: self.http_threads.is_some(),
            sentinel_port: self.peers.sentinel_port,
            checkpoint_interval,
            idle_timeout,
            scope,
            has_eviction: self.limits.eviction.is_some(),
            resp: self.redis.options(),
            tier: None,
            binds: self.binds(),
            has_resp_port: !matches!(self.resp_port, Some(RespPort(None))),
            unix_mode: self.redis.unixsocketperm.filter(|mode| *mode > 0),
            redis_server: None,
            is_protected: self.is_protected(),
            autoscale: self.autoscale.settings(),
        }
    }

    /// The defaults, overridden by what was given, and validated.
    fn into_settings(self) -> Result<ServerSettings> {
        let mut settings = ServerSettings::default();
        let has_data_dir = self.data_dir.is_some();
        let is_protected = self.is_protected();
        let bind = self.binds()[0].address;
        settings.listen = SocketAddr::new(bind, self.port.unwrap_or(settings.listen.port()));
        settings.access = self.access.into_settings();
        settings.tls = self.tls.into_settings()?;
        settings.http.cors_origins = self.cors_origin;
        settings.http.allow_hosts = self.allow_host;
        if let Some(RespPort(port)) = self.resp_port {
            let resp = |port| RespSettings { port, required: true, ..RespSettings::default() };
            settings.resp = port.or(self.redis.unixsocket.as_ref().map(|_| 0)).map(resp);
        }
        if let Some(threads) = self.resp_threads {
            let off = || Error::invalid("--resp-threads has no meaning with --resp-port off: leave out one");
            settings.resp.as_mut().ok_or_else(off)?.threads = threads.into();
        }
        if self.peers.discard_after.is_some() && self.peers.replica_of.is_none() {
            return Err(Error::invalid("--discard-after needs --replica-of"));
        }
        if self.peers.sentinel_port.is_some() && settings.resp.is_none() {
            return Err(Error::invalid("--sentinel-port has no meaning with --resp-port off: leave out one"));
        }
        if let (Some(resp), Some(name)) = (&mut settings.resp, self.peers.sentinel_name) {
            resp.sentinel_name = name;
        }
        if let Some(resp) = &mut settings.resp {
            resp.redis_cluster = self.peers.redis_cluster;
        }
        replace(&mut settings.halt_grace, self.halt_grace.map(|grace| grace.0));
        settings.memory_percent = self.limits.max_memory.and_then(MemoryLimit::percent);
        let engine = &mut settings.engine;
        replace(&mut engine.data_dir, self.data_dir);
        replace(&mut engine.fsync, self.fsync.map(Fsync::from));
        if self.memory_only {
            engine.fsync = Fsync::Off;
        }
        replace(&mut engine.fsync_interval, self.fsync_interval);
        replace(&mut engine.max_bytes, self.limits.max_memory.map(MemoryLimit::bytes).transpose()?);
        replace(&mut engine.max_items, self.limits.max_items.map(|limit| limit.0));
        (engine.default_ttl, engine.max_age) = (self.lifetimes.default_ttl, self.lifetimes.max_age);
        self.tier.change_defaults(engine)?;
        replace(&mut engine.segment_bytes, self.segment_size);
        // The engine requires at least one segment for both.
        let usual = engine.checkpoint_bytes.max(engine.segment_bytes);
        engine.checkpoint_bytes = self.checkpoint_size.unwrap_or(usual);
        let usual = engine.max_replay_bytes.max(engine.checkpoint_bytes);

        engine.max_replay_bytes = self.max_replay.unwrap_or(usual);
        replace(&mut engine.checkpoint_bytes_per_sec, self.checkpoint_rate);
        replace(&mut engine.scrub_bytes_per_sec, self.scrub_rate);
        replace(&mut engine.eviction, self.limits.eviction.map(|policy| policy.eviction));
        replace(&mut engine.replica_log_bytes, self.peers.replica_log);
        self.compression.apply(engine);
        self.log.apply(&mut settings);
        let PeerFlags {
            replica_of,
            peers: members,
            join,
            replace_after,
            node_id,
            discard_after,
            peer_key_file: key_file,
            advertise,
            advertise_resp,
            ..
        } = self.peers;
        let members: Vec<_> = members.into_iter().filter_map(|ListedPeer(peer)| peer).collect();
        let (members, join) = self.autoscale.peers(advertise.as_ref())?.unwrap_or((members, join));
        if !has_data_dir && (!members.is_empty() || join.is_some()) {
            // Nodes that start in the same working directory need data directories of their own.
            let own = node_id.clone().unwrap_or_else(|| settings.listen.port().to_string());
            settings.engine.data_dir = settings.engine.data_dir.join(own);
        }
        replace(&mut settings.http.threads, self.http_threads.map(usize::from));
        settings.peers = PeerSettings {
            replica_of,
            members,
            join,
            replace_after: replace_after.map_or(settings.peers.replace_after, |SpanOrNone(span)| span),
            node_id,
            discard_after,
            key_file,
            advertise,
            advertise_resp,
        };
        settings
            .validate_for(if is_protected { Ipv4Addr::LOCALHOST.into() } else { bind })
            .map_err(by_flag)?;
        Ok(settings)
    }
}

impl AccessFlags {
    fn into_settings(self) -> AccessSettings {
        let AccessFlags { admin_key_file, insecure_no_auth, rate_limit } = self;
        let rate_limit = rate_limit.and_then(|limit| limit.0);
        let rate_limit = rate_limit.map(|limit| u32::try_from(limit).unwrap_or(u32::MAX).max(1));
        AccessSettings { admin_key_file, insecure_no_auth, rate_limit }
    }
}

impl TlsFlags {
    fn into_settings(self) -> Result<Option<TlsFiles>> {
        // Messages show a path, so it must not be the key.
        let paths = [&self.tls_cert, &self.tls_key, &self.tls_client_ca];
        if paths.into_iter().flatten().any(|path| path.to_string_lossy().contains("-----BEGIN ")) {
            return Err(Error::invalid(
                "--tls-cert, --tls-key and --tls-client-ca take the path of a file, not its content",
            ));
        }
        match (self.tls_cert, self.tls_key) {
            (Some(cert), Some(key)) => Ok(Some(TlsFiles { cert, key, client_ca: self.tls_client_ca })),
            (None, None) if self.tls_client_ca.is_some() => {
                Err(Error::invalid("--tls-client-ca needs --tls-cert and --tls-key"))
            }
            (None, None) => Ok(None),
            _ => Err(Error::invalid("--tls-cert and --tls-key belong together")),
        }
    }
}

impl CompressionFlags {
    fn apply(self, engine: &mut Settings) {
        replace(&mut engine.compress, self.compress.map(CompressFlag::codec));
        replace(&mut engine.compress_level, self.compress_level.map(Some));
        let threshold = self.compress_threshold.map(|bytes| usize::try_from(bytes).unwrap_or(usize::MAX));
        replace(&mut engine.compress_threshold, threshold);
    }
}

impl CompressFlag {
    fn codec(self) -> Option<Codec> {
        match self {
            CompressFlag::Zstd => Some(Codec::Zstd),
            CompressFlag::Gzip => Some(Codec::Gzip),
            CompressFlag::None => None,
        }
    }
}

impl From<FsyncFlag> for Fsync {
    fn from(flag: FsyncFlag) -> Self {
        match flag {
            FsyncFlag::Always => Fsync::Always,
            FsyncFlag::Interval => Fsync::Interval,
            FsyncFlag::Never => Fsync::Never,
        }
    }
}

/// Rewrites `error` to name the flag instead of the setting.
pub(super) fn by_flag(error: Error) -> Error {
    let flags = [
        ("allow_hosts ", "--allow-host "),
        ("fsync_interval_ms ", "--fsync-interval in milliseconds "),
        ("max_bytes ", "--max-memory in bytes "),
        ("max_items ", "--max-items "),
        ("max_resident ", "--max-resident in bytes "),
        ("compress_level ", "--compress-level "),
        ("compress_threshold ", "--compress-threshold in bytes "),
        ("segment_bytes ", "--segment-size in bytes "),
        ("checkpoint_bytes ", "--checkpoint-size, never less than --segment-size, in bytes "),
        ("max_replay_bytes ", "--max-replay, never less than --segment-size, in bytes "),
        ("checkpoint_bytes_per_sec ", "--checkpoint-rate in bytes "),
    ];
    let told = flags.iter().find_map(|(field, flag)| {
        let rest = error.detail().strip_prefix(field)?;
        Some(Error::invalid(format!("{flag}{rest}")))
    });
    told.unwrap_or(error)
}

fn replace<T>(place: &mut T, given: Option<T>) {
    if let Some(value) = given {
        *place = value;
    }
}

#[cfg(test)]
mod tests;
