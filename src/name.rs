//! Everything that a rename of the product would change, so that a rename is one commit.

/// The product, as it appears in texts and in the name of the binary.
pub const PRODUCT: &str = "emberkeep";
/// The version of this build.
pub(crate) const VERSION: &str = env!("CARGO_PKG_VERSION");
/// The version of redis-server that the Redis port is compatible with.
pub(crate) const REDIS_VERSION: &str = "7.4.0";
/// The value of `WWW-Authenticate`.
pub(crate) const BEARER: &str = "Bearer realm=\"emberkeep\"";
/// The `Server` header.
pub(crate) const SERVER: &str = concat!("emberkeep/", env!("CARGO_PKG_VERSION"));
/// The default data directory.
pub(crate) const DATA_DIR: &str = "./emberkeep-data";
/// Where HTTP serves the manual of the Redis port.
pub(crate) const REDIS_MANUAL_PATH: &str = "/docs/redis";
/// The prefix of the names of metrics.
pub(crate) const METRICS: &str = "emberkeep_";
/// The first eight bytes of a binary export.
pub(crate) const EXPORT_MAGIC: &[u8; 8] = b"EMBKHFS\0";
/// The prefix of environment variables: `EMBERKEEP_MAX_MEMORY` is `--max-memory`.
pub(crate) const ENV: &str = "EMBERKEEP";
/// The environment variable with the path of the settings file.
pub(crate) const ENV_CONFIG: &str = "EMBERKEEP_CONFIG";
/// The environment variable that sets the log level.
pub(crate) const ENV_LOG: &str = "EMBERKEEP_LOG";

/// The environment variable with the operator's key, for the server.
pub(crate) const ENV_ADMIN_KEY: &str = "EMBERKEEP_ADMIN_KEY";
/// The environment variable with the key that tools show to a server.
pub(crate) const ENV_KEY: &str = "EMBERKEEP_KEY";
/// The environment variable with the port of HTTP.
pub(crate) const ENV_PORT: &str = "EMBERKEEP_PORT";
/// The environment variable with the address that the server listens on.
pub(crate) const ENV_BIND: &str = "EMBERKEEP_BIND";

/// The environment variable with the key that nodes share.
pub(crate) const ENV_PEER_KEY: &str = "EMBERKEEP_PEER_KEY";
/// The environment variable with the other key of a rotation.
pub(crate) const ENV_SECOND_PEER_KEY: &str = "EMBERKEEP_SECOND_PEER_KEY";

/// Header names of our own, in the lower case that HTTP libraries want.
pub(crate) mod header {
    /// The LSN of a write.
    pub(crate) const SEQ: &str = "emberkeep-seq";
    /// The durability level that a request asks for, or that its write reached.
    pub(crate) const DURABILITY: &str = "emberkeep-durability";
    /// The consistency level that a request asks for.
    pub(crate) const CONSISTENCY: &str = "x-consistency-level";
    /// The remaining lifetime of an entry in milliseconds.
    pub(crate) const TTL_MS: &str = "emberkeep-ttl-ms";
    /// How old the data of a replica can be.
    pub(crate) const STALENESS_MS: &str = "emberkeep-staleness-ms";
    /// `1`: the reply to a read may lack an acknowledged write.
    pub(crate) const POSSIBLY_STALE: &str = "emberkeep-possibly-stale";
    /// `1`: the client of a forwarded read prefers an old value to an error.
    pub(crate) const ACCEPTS_STALE: &str = "emberkeep-accepts-stale";
    /// `1`: the client of a forwarded change stream is no admin, so it gets no value of the past.
    pub(crate) const NO_PAST_VALUES: &str = "emberkeep-no-past-values";
    /// The LSN of a write that the reply must reflect.
    pub(crate) const MIN_SEQ: &str = "emberkeep-min-seq";
    /// `1`: the request is for this node only.
    pub(crate) const NO_FORWARD: &str = "emberkeep-no-forward";
    /// `1`: the client asks `/cluster/status` only for the map, and expects a refusal from a node outside a replica set.
    pub(crate) const MAP_ONLY: &str = "emberkeep-map-only";
    /// The cluster in which a request was forwarded.
    pub(crate) const CLUSTER: &str = "emberkeep-cluster";
    /// The forwarding node names its kind here. The receiver uses it to decide whether it may forward the request again.
    pub(crate) const FORWARDED_BY: &str = "emberkeep-forwarded-by";
    /// How many nodes have the write, and how many there are.
    pub(crate) const ACKS: &str = "emberkeep-acks";
    /// When an entry expires, in milliseconds since 1970.
    pub(crate) const EXPIRES_AT: &str = "emberkeep-expires-at";
    /// Over gRPC: the name of what went wrong.
    pub(crate) const CODE: &str = "emberkeep-code";
    /// Over gRPC: the version that the key has, where a condition on it failed.
    pub(crate) const VERSION: &str = "emberkeep-version";
}
