//! The table of settings: one row for each flag of `serve`, in the order of `--help` and of `config show`.
//!
//! A row has these parts:
//!
//! 1. The help text, which ends with the default.
//! 2. The [`Section`], the name of the flag, and the name of its value. A flag without a value is a switch.
//! 3. Any methods of [`Row`], such as `.directive(…)` for the name in a `redis.conf`.
//! 4. The parser of the value.
//! 5. Where the value goes. `field` declares a field of [`Config`] with its default, and stores the value there. `set` stores the
//!    value with a function instead, and runs once for each item of a list. `input` declares a field of [`Inputs`], for a value whose
//!    effect depends on other settings.

use std::{
    net::{IpAddr, SocketAddr},
    path::PathBuf,
    str::FromStr,
    sync::LazyLock,
    time::Duration,
};

use clap::{ArgMatches, builder::PossibleValuesParser, value_parser};
use emberkeep_client::internal::Address;

use super::{
    parts::{Bind, RedisServer, UserSettings},
    redis::{from_loglevel, from_maxmemory, from_maxmemory_policy, published_letters, unchanged},
    row::{Row, Section, settings, store},
    values::*,
};
use crate::{
    name,
    node::{
        Fsync, Policy, Settings, TierSettings, key_rules::parse_prefix, replication::read_index::ReadLevel,
        set_settings::Values, traffic::unread::UNREAD_MAX, upgrade::FORMAT_MAX, users::hex_hash,
    },
    placement::autoscale::{Autoscale, parse_sets},
    replica_set::timing::Timing,
    settings::{
        AccessSettings, HttpSettings, PeerSettings, RespSettings, TlsFiles,
        log::LogSettings,
        memory::MemoryLimit,
        units::{parse_bytes, parse_span},
    },
};

/// Longer than a restart of a machine takes.
const REPLACE_AFTER: Duration = Duration::from_secs(300);
/// A disk that damages files twice a day needs an operator.
const HEAL_INTERVAL: Duration = Duration::from_secs(24 * 3600);
/// The workers of Celery and of BullMQ keep their own records in these keys.
const CONSUMER_KEYS: [&str; 5] = ["unacked*", "_kombu.*", "bull:*:lock", "bull:*:stalled*", "bull:*:meta"];
/// These flags have no meaning without a log.
const LOG_FLAGS: [&str; 8] = [
    "fsync",
    "fsync-interval",
    "segment-size",
    "checkpoint-size",
    "checkpoint-interval",
    "max-replay",
    "checkpoint-rate",
    "scrub-rate",
];
const IN_BYTES: &str = " in bytes";
const AT_LEAST_A_SEGMENT: &str = ", never less than --segment-size, in bytes";

settings! {
    /// All settings of a server. The rows below declare the other fields.
    struct Config {
        /// Where HTTP listens.
        pub listen: SocketAddr = SocketAddr::from(([127, 0, 0, 1], 8080)),
        /// How long the server still answers reads after the log has failed. `None`: until it is stopped.
        pub halt_grace: Option<Duration> = Some(Duration::from_secs(5)),
        /// Memory for arriving requests over 64 KiB, in bytes, on both ports together. When it is full, further requests wait, and
        /// are refused after a while. A request longer than this is read when there is no other.
        pub request_bytes_max: u64 = 512 << 20,
        /// Deadlines and limits of HTTP.
        pub http: HttpSettings = HttpSettings::default(),
        /// The Redis-compatible port. `None`: off.
        pub resp: Option<RespSettings> = Some(RespSettings::default()),
        /// The engine's own settings.
        pub engine: Settings = Settings::new(name::DATA_DIR),
        pub(crate) access: AccessSettings = AccessSettings::default(),
        /// Encryption of both ports.
        pub(crate) tls: Option<TlsFiles> = None,
        /// `engine.max_bytes` in per cent of the memory that this process may use, unless it was given in bytes.
        pub(crate) memory_percent: Option<u8> = None,
        /// No memory limit was given, so `engine.max_bytes` applies only unless the data has one.
        pub(crate) has_derived_limit: bool = false,
        pub(crate) peers: PeerSettings = PeerSettings { replace_after: Some(REPLACE_AFTER), ..PeerSettings::default() },
        pub(crate) log: LogSettings = LogSettings::default(),
        pub(crate) users: UserSettings = UserSettings::default(),
        pub(crate) tier: Option<TierSettings> = None,
        pub(crate) checkpoint_interval: Option<Duration> = None,
        /// False if the Redis protocol has only a Unix socket.
        pub(crate) has_resp_port: bool = true,
        /// Whether clients on other machines always need a password or a key.
        pub(crate) is_protected: bool = false,
        pub(crate) redis_server: Option<RedisServer> = None,
        /// The limits and the eviction policy that were given. The data has the others.
        pub(crate) limits: Values = Values::default(),
    }

    /// File with settings, in TOML or JSON; `emberkeep config default` prints one
    File "config" "FILE" .common(), path(), set |_, _| {};
    /// Port of HTTP, such as 8080 or :8080; 0 lets the system choose [default: 8080]
    Network "port" "PORT" .common(), parse_port, set |c, port| c.listen.set_port(port);
    /// Threads that serve HTTP and gRPC, 1 to 256 [default: one per core; 1 in a replica set on two cores]
    Network "http-threads" "COUNT", value_parser!(u16).range(1..=256), field has_http_threads: bool = false,
        set |c, count| (c.http.threads, c.has_http_threads) = (count.into(), true);
    /// Port of the Redis protocol, on the same address; 0 lets the system choose, off disables it. A port that is in use stops the
    /// startup. With --port alone, the server then serves only HTTP [default: 6379]
    Network "resp-port" "PORT" .parameter("port"), parse_resp_port, input resp_port: Option<u16>;
    /// A second port of the Redis protocol, on which every member of a replica set connects its clients to the current primary
    Network "primary-port" "PORT", value_parser!(u16), field primary_port: Option<u16> = None;
    /// Threads that serve the Redis protocol, 1 to 256 [default: 1 on one or two cores, else one per core]
    Network "resp-threads" "COUNT" .directive("io-threads", unchanged) .parameter("io-threads"),
        value_parser!(u16).range(1..=256), input resp_threads: u16;
    /// IP addresses that all ports listen on, separated by commas [default: 127.0.0.1]
    Network "bind" "ADDRESS" .list() .common() .parameter("bind"), IpAddr::from_str, field binds: Vec<Bind> = Vec::new(),
        set |c, address| c.binds.push(Bind { address, is_optional: false });
    /// TTL of a string that is written without one, such as 1h. Collections get none [default: for ever]
    Memory "default-ttl" "SPAN", parse_span, set |c, ttl| c.engine.default_ttl = Some(ttl);
    /// Maximum TTL of any value, such as 7d; a longer TTL in a request is shortened. A collection, also a queue, expires this long
    /// after its creation [default: no limit]
    Memory "max-age" "SPAN", parse_span, set |c, age| c.engine.max_age = Some(age);
    /// File with the admin key, at least 16 characters; or set EMBERKEEP_ADMIN_KEY. Every client then needs a key;
    /// `emberkeep key add` creates more keys
    Security "admin-key-file" "FILE", path(), set |c, file| c.access.admin_key_file = Some(file);
    /// Allow --bind to an address that other machines can reach, without any key: each of them can read and write
    Security "insecure-no-auth", switch(), set |c, is_on| c.access.insecure_no_auth = is_on;
    /// Maximum number of requests per second for each API key, and for each client address without a key; more are
    /// refused [default: none]
    Security "rate-limit" "COUNT", parse_count,
        set |c, Limit(rate)| c.access.rate_limit = rate.map(|rate| u32::try_from(rate).unwrap_or(u32::MAX).max(1));
    /// Whether clients may run Lua scripts and functions [default: on]
    Scripts "scripts" "SCRIPTS", choice::<OnOff>(), field runs_scripts: bool = true, set |c, mode| c.runs_scripts = mode == OnOff::On;
    /// A script that runs for longer fails, and writes nothing. Other clients may have to wait for it [default: 5s]
    Scripts "script-time" "SPAN", parse_time_limit, field script_time: Duration = Duration::from_secs(5);
    /// A script that needs more memory fails, and writes nothing. Each thread of the Redis port may run one [default: 256MiB]
    Scripts "script-memory" "SIZE", parse_memory_limit, field script_memory: usize = 256 << 20;
    /// Memory for all clients that do not read their replies, as in a long pipeline. Beyond it the largest is
    /// disconnected [default: 512MiB]
    Network "max-unread" "SIZE", parse_memory_limit, field unread_max: usize = UNREAD_MAX,
        set |c, bytes| (c.unread_max, c.http.inflated_bytes_max) = (bytes, inflated_budget(bytes));
    /// The keyspace notifications to publish, in the letters of Redis, such as Ex [default: no events]
    Network "notify-keyspace-events" "LETTERS" .directive("notify-keyspace-events", published_letters), parse_letters,
        field notifications: Option<String> = None;
    /// Push an element back to a list whose key has this prefix, if the reply to its pop may be lost. It can then be delivered twice.
    /// Repeat the flag, or separate prefixes with commas
    Network "redeliver" "PREFIX" .list(), text(), field redeliver: Vec<String> = Vec::new(), set |c, prefix| c.redeliver.push(prefix);
    /// Whether a job that Celery, Sidekiq or RQ has popped returns to its queue if the server fails before the worker has it. The
    /// job can then run twice [default: on]
    Network "redeliver-jobs" "MODE", choice::<OnOff>(), field redelivers_jobs: bool = true, set |c, mode| c.redelivers_jobs = mode == OnOff::On;
    /// Keys in which workers keep their own records, so that a full store still accepts them. Those of Celery and BullMQ with their
    /// default names always count. Repeat the flag, or separate patterns with commas
    Network "consumer-keys" "PATTERN" .list(), text(), field consumer_keys: Vec<String> = CONSUMER_KEYS.map(str::to_owned).into(),
        set |c, pattern| c.consumer_keys.push(pattern);
    /// Password of the Redis user default. HTTP and gRPC then need an API key. Other users of this machine can see a flag, so
    /// prefer EMBERKEEP_REQUIREPASS or the settings file
    Security "requirepass" "PASSWORD" .with(|arg| arg.allow_hyphen_values(true)), text(),
        set |c, password| c.users.password_hash = (!password.is_empty()).then(|| hex_hash(password.as_bytes()));
    /// ACL file of Redis, with the users of the Redis port
    Security "aclfile" "FILE", path(), set |c, file| c.users.file = Some(file);
    /// Also serve the Redis protocol on this Unix socket, without TLS; with --resp-port off only there
    Network "unixsocket" "PATH", path(), field unix_socket: Option<PathBuf> = None;
    /// Permissions of --unixsocket in octal, such as 770 [default: by the umask]
    Network "unixsocketperm" "MODE" .directive("unixsocketperm", unchanged), parse_mode, field unix_mode: Option<u32> = None,
        set |c, mode| c.unix_mode = (mode > 0).then_some(mode);
    /// File with the certificate chain of this server, in PEM. Both ports then use TLS. A changed file is loaded
    /// within seconds
    Security "tls-cert" "FILE", path(), input tls_cert: PathBuf;
    /// File with the private key of --tls-cert, in PEM
    Security "tls-key" "FILE", path(), input tls_key: PathBuf;
    /// File with CA certificates, in PEM. Every client must then present a certificate that one of them has signed.
    /// Nodes present their --tls-cert, and tools EMBERKEEP_CLIENT_CERT with EMBERKEEP_CLIENT_KEY
    Security "tls-client-ca" "FILE", path(), input tls_client_ca: PathBuf;
    /// Origin whose web pages may use the cache from a browser, such as https://app.example. Repeat the flag, or
    /// separate origins by commas [default: no origin]
    Network "cors-origin" "ORIGIN" .list(), parse_origin, set |c, origin| c.http.cors_origins.push(origin);
    /// Host name under which clients reach HTTP, such as cache.example.com. Repeat the flag, or separate names by
    /// commas. Always accepted are localhost and IP addresses; with a --bind beyond this machine also names without a
    /// dot (cachehost) and under .local, .internal, .home.arpa and .svc. Other names get 403, because a web page
    /// could otherwise read the cache by DNS rebinding
    Network "allow-host" "NAME" .list() .validated_as("allow_hosts", ""), text(), set |c, name| c.http.allow_hosts.push(name);
    /// How long an HTTP or gRPC connection may be idle. Keep it above the idle timeout of a load balancer in front of
    /// the server [default: 75s]
    Network "idle-timeout" "SPAN", parse_idle_timeout, set |c, span| c.http.idle_timeout = span;
    /// Directory of the log and the snapshots [default: ./emberkeep-data]
    Durability "data-dir" "DIR" .common() .parameter("dir"), path(), input data_dir: PathBuf;
    /// When a write is acknowledged [default: always]
    Durability "fsync" "FSYNC" .common() .parameter("appendfsync"), choice::<FsyncFlag>(),
        set |c, mode| c.engine.fsync = mode.into();
    /// Keep no log and no snapshots: all data is lost when the process ends, or with --peers when most nodes do. /save still
    /// writes to --data-dir
    Durability "memory-only" .conflicts(&LOG_FLAGS), switch(), set |c, _| c.engine.fsync = Fsync::Off;
    /// Time between syncs with --fsync interval, such as 100ms; a bare number is seconds [default: 100ms]
    Durability "fsync-interval" "SPAN" .validated_as("fsync_interval_ms", " in milliseconds"), parse_fsync_interval,
        set |c, span| c.engine.fsync_interval = span;
    /// How long reads are still served after the log has stopped (usually because the disk failed), before the process
    /// exits with code 7; 0 exits at once, none waits for a signal [default: 5s]
    Durability "halt-grace" "SPAN", parse_span_or_none, set |c, span| c.halt_grace = span;
    /// Maximum size of a log file. Four are allocated at a time; the first ones have 4MiB, later ones grow with the
    /// log. With --max-resident below 512MiB the default is 16MiB [default: 64MiB]
    Durability "segment-size" "SIZE" .validated_as("segment_bytes", IN_BYTES), parse_segment, input segment_size: u64;
    /// Run as a replica of this node, such as http://localhost:8080: serve reads from a copy of its data, and forward
    /// writes to it
    Replication "replica-of" "URL" .conflicts(&["memory-only"]), Address::from_str,
        set |c, primary| c.peers.replica_of = Some(primary);
    /// Addresses of the other nodes of a replica set of three or more, separated by commas. The nodes elect a
    /// primary. A write is acknowledged when a majority has it on disk. Any node accepts any HTTP request, and Redis writes
    /// on --primary-port
    Replication "peers" "URL" .list() .conflicts(&["replica-of"]), parse_peer, set |c, peer| c.peers.members.extend(peer);
    /// Address of any node of the cluster that this replica set joins, such as http://localhost:8080. The keys are
    /// then spread over all sets of the cluster. Without --peers this node is a set of its own, and its keys have no
    /// copies
    Replication "join" "URL" .conflicts(&["memory-only", "replica-of"]), Address::from_str,
        set |c, node| c.peers.join = Some(node);
    /// How long a node of the replica set may be silent before a spare replaces it, such as 10m; none disables it. A
    /// spare is a node that was started with --peers and belongs to no set yet [default: 5m]
    Replication "replace-after" "SPAN", parse_span_or_none, set |c, span| c.peers.replace_after = span;
    /// A member with damaged files copies the data of the others at most once in this time, and otherwise exits; none disables
    /// it [default: 24h]
    Replication "heal-interval" "SPAN", parse_span_or_none, field heal_interval: Option<Duration> = Some(HEAL_INTERVAL);
    /// Format of a new data set, for nodes or tools of the last release: see docs/upgrading.md. Existing data and
    /// copies ignore it [default: the newest that all founders read]
    Durability "format-version" "VERSION", value_parser!(u16).range(1..=i64::from(FORMAT_MAX)), field new_format: u16 = FORMAT_MAX;
    /// Name of this node in its replica set [default: its host and port]
    Replication "node-id" "NAME", text(), set |c, name| c.peers.node_id = Some(name);
    /// Data centre or availability zone of this node; `cluster zones` chooses those that vote and lead. Empty means none
    Replication "zone" "NAME" .directive("availability-zone", unchanged), parse_zone_or_none, field zone: Option<String> = None;
    /// Name by which Redis Sentinel clients ask for the primary of the replica set; use the same on all nodes
    /// [default: mymaster]
    Replication "sentinel-name" "NAME", text(), set |c, name| c.resp.get_or_insert_default().sentinel_name = name;
    /// A port that answers only as Redis Sentinel, usually 26379. StackExchange.Redis and Ray need it; most clients also take
    /// the Redis port as a sentinel
    Replication "sentinel-port" "PORT", value_parser!(u16), field sentinel_port: Option<u16> = None;
    /// Let --sentinel-port tell any client the addresses of the nodes, without a password. All data still needs one
    Security "sentinel-no-auth", switch(), field sentinel_no_auth: bool = false;
    /// How long the nodes of a replica set wait for a silent primary before they elect another one, from 500ms to 60s.
    /// At least twice the round trip between them, and three times a sync of their disks [default: 1500ms]
    Replication "election-timeout" "SPAN", parse_election_timeout, field timing: Timing = Timing::default();
    /// Lowest consistency level that a write to a replica set may ask for; use the same on all nodes [default: quorum]
    Replication "min-write-level" "LEVEL", choice::<WriteLevel>(), field allows_one: bool = false,
        set |c, level| c.allows_one = level == WriteLevel::One;
    /// What a member of a replica set does for an HTTP or gRPC read without a consistency level [default: latest]
    Replication "default-read-level" "LEVEL", choice::<ReadLevelFlag>(), field read_level: ReadLevel = ReadLevel::Latest;
    /// Answer Redis Cluster clients even while there is a single replica set. Use it to switch clients to that mode
    /// before another set joins
    Replication "redis-cluster", switch(), set |c, is_on| c.resp.get_or_insert_default().redis_cluster = is_on;
    /// Let this node --join without --peers although the cluster replicates its keys. The keys that move here are on one disk only
    Replication "allow-unreplicated", switch(), field allows_unreplicated: bool = false;
    /// Give up the writes after this LSN, which only this node has, so that it can follow another one. Needed when an
    /// old primary comes back; the error message of the refusal names the LSN. The data is moved to lost/, not
    /// deleted
    Replication "discard-after" "LSN", value_parser!(u64), set |c, lsn| c.peers.discard_after = Some(lsn);
    /// File with the peer key, which all nodes share, at least 16 characters; or set EMBERKEEP_PEER_KEY. Without a
    /// peer key only nodes on the same machine can follow each other
    Security "peer-key-file" "FILE", path(), set |c, file| c.peers.key_file = Some(file);
    /// File with another peer key that this node accepts and uses during a rotation; or set EMBERKEEP_SECOND_PEER_KEY
    Security "second-peer-key-file" "FILE", path(), field second_peer_key_file: Option<PathBuf> = None;
    /// Address at which clients and other nodes reach HTTP of this node, such as cache1.internal:8080 [default: the
    /// address by which other nodes reach it]
    Replication "advertise" "ADDRESS", Address::from_str, set |c, address| c.peers.advertise = Some(address);
    /// Address at which clients reach the Redis port of this node, such as cache1.internal:6379 [default: the address
    /// by which other nodes reach it]
    Replication "advertise-resp" "ADDRESS", Address::from_str, set |c, address| c.peers.advertise_resp = Some(address);
    /// Bytes of old log to keep on disk, so that replicas and backups can continue after an interruption [default:
    /// 1GiB]
    Replication "replica-log" "SIZE", parse_bytes, set |c, bytes| c.engine.replica_log_bytes = bytes;
    /// Take a snapshot after this many bytes of log, or after as many as the last snapshot has, if that is more; at
    /// least --segment-size [default: 256MiB]
    Durability "checkpoint-size" "SIZE" .validated_as("checkpoint_bytes", AT_LEAST_A_SEGMENT), parse_bytes, input checkpoint_size: u64;
    /// Also take a snapshot this long after the last one, if anything has changed; none disables it. With
    /// --max-resident the default is 24h [default: 1h]
    Durability "checkpoint-interval" "SPAN", parse_interval, input checkpoint_interval: Option<Duration>;
    /// Take a snapshot after this many bytes of log at the latest, even if the last one is larger. Bounds the time of
    /// a restart. With --max-resident the default is --max-memory, if that is more [default: 2GiB]
    Durability "max-replay" "SIZE" .validated_as("max_replay_bytes", AT_LEAST_A_SEGMENT), parse_bytes, input max_replay: u64;
    /// Maximum number of bytes per second that a snapshot writes [default: 64MiB]
    Durability "checkpoint-rate" "SIZE" .validated_as("checkpoint_bytes_per_sec", IN_BYTES), parse_bytes,
        set |c, rate| c.engine.checkpoint_bytes_per_sec = rate;
    /// Bytes per second of the daily scrub, which reads all files again to find and repair damage before a restart
    /// needs them; 0 disables it [default: 8MiB]
    Durability "scrub-rate" "SIZE", parse_bytes, set |c, rate| c.engine.scrub_bytes_per_sec = rate;
    /// Memory for entries: a size such as 4GiB, a share such as 60% of the cgroup's limit or of the machine, or none. New data with a
    /// limit is a cache, which evicts [default: as stored, or 60%]
    Memory "max-memory" "SIZE" .common() .directive("maxmemory", from_maxmemory) .validated_as("max_bytes", IN_BYTES),
        MemoryLimit::parse, input max_memory: MemoryLimit;
    /// Maximum number of entries, or none for no limit [default: as stored, or none]
    Memory "max-items" "COUNT" .with(|arg| arg.visible_alias("capacity").allow_negative_numbers(true)) .validated_as("max_items", ""),
        parse_count, input max_items: Limit;
    /// Which entries a full cache evicts: s3fifo, lru, lfu, ttl, random, sieve, wtinylfu or fifo; with
    /// noeviction it refuses writes instead. They spare collections without a TTL. The names of Redis work too:
    /// allkeys-lru and the like evict any key, volatile-lru and the like only keys with a TTL [default: as stored; for new data
    /// s3fifo with a limit, and noeviction without]
    Memory "eviction" "POLICY" .directive("maxmemory-policy", from_maxmemory_policy), Policy::parse, input eviction: Policy;
    /// Keys with this prefix expire, but are never evicted. The flag adds to a list in the data. Repeat the flag, or separate prefixes
    /// with commas
    Memory "never-evict" "PREFIX" .list(), parse_prefix, field never_evict: Option<Vec<String>> = None,
        set |c, prefix| c.never_evict.get_or_insert_default().push(prefix);
    /// Maximum size of a value, from 16MiB to 64MiB. It is stored with the data, and never falls [default: 16MiB]
    Memory "max-value-size" "SIZE", parse_value_size, field max_value_size: Option<u64> = None;
    /// Maximum size of a key, from 4KiB to 16KiB. It is stored with the data, and never falls [default: 4KiB]
    Memory "max-key-size" "SIZE", parse_key_size, field max_key_size: Option<u64> = None;
    /// Keep at most this much of the data in memory, such as 1GiB or 60%, and the other values on an SSD. --max-memory still
    /// limits all data [default: none]
    Memory "max-resident" "SIZE" .validated_as("max_resident", IN_BYTES), MemoryLimit::parse, input max_resident: MemoryLimit;
    /// Where the values beyond --max-resident are kept, in the subdirectory emberkeep-tier. It need not survive a restart
    /// [default: the data directory]
    Memory "tier-dir" "DIR", path(), input tier_dir: PathBuf;
    /// Keep between this many replica sets, such as 1..3, on a platform that follows the metric emberkeep_cluster_wanted_nodes. Use
    /// the same on all nodes [default: only advise]
    Autoscaling "autoscale" "MIN..MAX" .conflicts(&["memory-only", "replica-of"]), parse_sets,
        field autoscale: Autoscale = Autoscale::default(), set |c, sets| c.autoscale.sets = Some(sets);
    /// The hit ratio, in percent, from which on no set is added for more hits [default: 95]
    Autoscaling "autoscale-hit-ratio" "PERCENT", parse_percent, set |c, percent| c.autoscale.hit_percent = percent;
    /// How long a low hit ratio must last before a set is added. Memory pressure needs a tenth of it [default: 5m]
    Autoscaling "autoscale-grow-after" "SPAN", parse_span, set |c, span| c.autoscale.grow_after = span;
    /// How long the keys must fit into fewer sets before one is drained [default: 30m]
    Autoscaling "autoscale-shrink-after" "SPAN", parse_span, set |c, span| c.autoscale.shrink_after = span;
    /// Derive --peers and --join from the number in the host of --advertise. With 3, cache-0 to cache-2 are the first set, and
    /// cache-3 to cache-5 the second
    Autoscaling "set-size" "NODES" .conflicts(&["peers", "join", "memory-only", "replica-of"]), value_parser!(u32).range(3..=9),
        input set_size: u32;
    /// Compression of new values; stored values stay readable [default: zstd]
    Memory "compress" "COMPRESS", choice::<Compression>(), set |c, mode| c.engine.compress = mode.codec();
    /// Compression level: zstd 1 to 19, gzip 1 to 9 [default: 1 for zstd, 6 for gzip]
    Memory "compress-level" "LEVEL" .validated_as("compress_level", ""), value_parser!(u32),
        set |c, level| c.engine.compress_level = Some(level);
    /// Values shorter than this are not compressed [default: 1KiB]
    Memory "compress-threshold" "SIZE" .validated_as("compress_threshold", IN_BYTES), parse_bytes,
        set |c, bytes| c.engine.compress_threshold = usize::try_from(bytes).unwrap_or(usize::MAX);
    /// A value is stored compressed only if that saves this percentage of its size [default: 30]
    Memory "compress-min-gain" "PERCENT", parse_gain,
        field compress_min_gain: Option<u8> = None, set |c, percent| c.compress_min_gain = Some(percent);
    /// Format of the log on stderr [default: auto]
    Logging "log-format" "FORMAT", choice::<LogFormatFlag>(), set |c, format| c.log.format = format.into();
    /// Log messages of this level and of more severe ones [default: info, or the level in EMBERKEEP_LOG]
    Logging "log-level" "LEVEL" .directive("loglevel", from_loglevel),
        PossibleValuesParser::new(["off", "error", "warn", "info", "debug", "trace"]), set |c, level| c.log.level = Some(level);
    /// Log one line for each HTTP request, without keys and values
    Logging "log-requests", switch(), set |c, is_on| c.http.log_requests = is_on;
    /// Log HTTP requests that take this long even without --log-requests; 0 disables it [default: 1s]
    Logging "log-slow" "SPAN", parse_slow, set |c, span| c.http.log_slow = span;
}
