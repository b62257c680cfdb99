//! The groups of settings in [`Config`](crate::settings::Config).
//!
//! They are validated once, before anything is opened, and an error names the valid values. Components (disk, clock) are
//! not settings.

use std::{path::PathBuf, thread, time::Duration};

use emberkeep_client::internal::Address;

use crate::{
    error::{Error, Result},
    name,
    node::access::operator_key,
};

/// Keys and limits of clients.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct AccessSettings {
    /// The file with the operator's key. `None` (the default): the environment may have one.
    pub admin_key_file: Option<PathBuf>,
    /// Allows listening on an address that other machines reach without authentication. Default no.
    pub insecure_no_auth: bool,
    /// Requests per second of each key, and of each address without a key. `None` (the default): no limit.
    pub rate_limit: Option<u32>,
}

impl AccessSettings {
    /// The operator's key: from the file, else from the environment.
    ///
    /// # Errors
    /// `InvalidArgument` if it cannot be read, or can be guessed.
    pub(crate) fn operator_key(&self) -> Result<Option<String>> {
        let key = match &self.admin_key_file {
            Some(path) => Some(emberkeep_client::internal::input::read_text(path).map_err(|e| {
                Error::invalid(format!("cannot read --admin-key-file {}: {e}", path.display()))
            })?),
            // A key that is not UTF-8 must not count as absent: the server would be open.
            None => emberkeep_client::internal::input::variable(name::ENV_ADMIN_KEY)
                .map(|key| key.into_string())
                .transpose()
                .map_err(|_| Error::invalid(format!("{} is not UTF-8", name::ENV_ADMIN_KEY)))?,
        };
        key.map(|key| operator_key(&key).map(str::to_owned)).transpose()
    }
}

/// The certificates and the key of the server, in PEM.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TlsFiles {
    /// The certificate, followed by its intermediate certificates.
    pub cert: PathBuf,
    /// Its private key.
    pub key: PathBuf,
    /// The authorities that sign the certificates of clients. `None`: clients need no certificate.
    pub client_ca: Option<PathBuf>,
}

/// Other nodes with the same data.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct PeerSettings {
    /// The primary to follow. `None` (the default): this node takes writes, unless its directory is that of a replica.
    pub replica_of: Option<Address>,
    /// The nodes of the replica set that this node forms or joins, with or without its own address. Empty (the default): none,
    /// unless its data directory belongs to one.
    pub members: Vec<Address>,
    /// Any node of the cluster that the replica set joins. `None` (the default): the set has all keys, or joined earlier.
    pub join: Option<Address>,
    /// How long a node of the set may be silent before a spare replaces it. `None`: a spare never does. Default 5 minutes.
    pub replace_after: Option<Duration>,
    /// The name of this node in the set. `None`: its host and port.
    pub node_id: Option<String>,
    /// Sets aside the writes after this LSN, which only this node has, so that it can follow `replica_of`. `None` (the
    /// default): sets none aside.
    pub discard_after: Option<u64>,
    /// The file with the key that nodes share. `None` (the default): only nodes on the same machine can follow each
    /// other.
    pub key_file: Option<PathBuf>,
    /// Where clients and nodes reach HTTP: `host:port`. `None`: the address by which other nodes reach this one.
    pub advertise: Option<Address>,
    /// Where clients reach the Redis port: `host:port`.
    pub advertise_resp: Option<Address>,
}

/// The Redis-compatible port: where it listens, and what a slow or hostile client can hold.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RespSettings {
    /// The port, on the address of HTTP. Default 6379; 0 lets the system choose.
    pub port: u16,
    /// Whether the operator has set this port. If so, the server does not start without it. Default no.
    pub required: bool,
    /// Threads that serve connections, at least 1. Default: 1 on one or two cores, where a second thread was slower; else one
    /// per core.
    pub threads: usize,
    /// Connections at a time; further ones get an error and are closed. Default 10,000.
    pub connections_max: usize,
    /// From the first byte of a request until it is complete; then the connection is closed.
    /// Default 60 s.
    pub request_deadline: Duration,
    /// How long a client may read nothing while a reply waits; then the connection is closed. Default 30 s.
    pub stall_deadline: Duration,
    /// Bytes of messages that may wait for a subscriber; beyond that its connection is closed. Default 16 MiB.
    pub output_bytes_max: usize,
    /// The name by which clients of Redis Sentinel ask for the primary of the replica set. Default `mymaster`, as in the
    /// documentation of Sentinel.
    pub sentinel_name: String,
    /// Whether `CLUSTER` works even with a single replica set. Default no: some clients take every server that answers it for a
    /// cluster.
    pub redis_cluster: bool,
    /// How long running commands may take when the server stops. Default 5 s: `docker stop` grants 10 s for the
    /// whole server.
    pub drain_deadline: Duration,
}

impl Default for RespSettings {
    fn default() -> Self {
        RespSettings {
            port: 6379,
            required: false,
            threads: threads_on(thread::available_parallelism().map_or(1, usize::from)),
            connections_max: 10_000,
            request_deadline: Duration::from_secs(60),
            stall_deadline: Duration::from_secs(30),
            output_bytes_max: 16 << 20,
            sentinel_name: "mymaster".to_owned(),
            redis_cluster: false,
            drain_deadline: Duration::from_secs(5),
        }
    }
}

/// How many threads serve a port: one per core, but only one on two cores, because the log needs the other.
pub(crate) fn threads_on(cores: usize) -> usize {
    if cores <= 2 { 1 } else { cores }
}

/// Deadlines and limits of HTTP: what a slow or hostile client can hold, and for how long.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HttpSettings {
    /// Threads that serve connections, at least 1. Default: one per core.
    pub threads: usize,
    /// From a connection's start until the headers of its first request are complete; then it is closed. Default 10 s.
    pub header_deadline: Duration,
    /// From the end of a reply until the next request's headers are complete; then the connection is closed. Default 75 s:
    /// common load balancers close a connection after 60 s, and must do so before the server does.
    pub idle_timeout: Duration,
    /// Until a request's body is complete; then 408. Default 30 s.
    pub body_deadline: Duration,
    /// Until the reply begins; then 504 for a write, 503 for a read. Default 60 s.
    pub request_deadline: Duration,
    /// The time until the reply to `/save`, `/load` or `/v1/snapshots` begins. Their work continues after it. Default 10 min.
    pub export_deadline: Duration,
    /// How long a client may read nothing while a reply waits; then the connection is closed. Default 30 s.
    pub stall_deadline: Duration,
    /// How long running requests may take when the server stops; the Redis port stops at the same time.
    /// Default 5 s.
    pub drain_deadline: Duration,
    /// Host names that requests may be addressed to, beside `localhost` and addresses. Default none.
    pub allow_hosts: Vec<String>,
    /// Origins whose pages may use the cache, such as `https://app.example`. Default none.
    pub cors_origins: Vec<String>,
    /// Connections at a time; more wait to be accepted. Default 4,096.
    pub connections_max: usize,
    /// Bytes of large values that may be inflated in memory for replies; more wait. Default 512 MiB.
    pub inflated_bytes_max: u64,
    /// Logs each request. Default no.
    pub log_requests: bool,
    /// Always logs requests that take at least this long. `None`: does not. Default 1 s.
    pub log_slow: Option<Duration>,
}

impl Default for HttpSettings {
    fn default() -> Self {
        HttpSettings {
            threads: thread::available_parallelism().map_or(1, usize::from),
            header_deadline: Duration::from_secs(10),
            idle_timeout: Duration::from_secs(75),
            body_deadline: Duration::from_secs(30),
            request_deadline: Duration::from_secs(60),
            export_deadline: Duration::from_secs(600),
            stall_deadline: Duration::from_secs(30),
            drain_deadline: Duration::from_secs(5),
            allow_hosts: Vec::new(),
            cors_origins: Vec::new(),
            connections_max: 4096,
            inflated_bytes_max: 512 << 20,
            log_requests: false,
            log_slow: Some(Duration::from_secs(1)),
        }
    }
}

impl HttpSettings {
    pub(crate) fn validate(&self) -> Result<()> {
        let deadlines = [
            ("header_deadline", self.header_deadline),
            ("body_deadline", self.body_deadline),
            ("request_deadline", self.request_deadline),
            ("export_deadline", self.export_deadline),
            ("stall_deadline", self.stall_deadline),
        ];
        for (field, deadline) in deadlines {
            if deadline.is_zero() {
                return Err(Error::invalid(format!("{field} must be longer than zero")));
            }
        }
        let is_name = |name: &String| {
            !name.is_empty() && name.bytes().all(|b| b.is_ascii_alphanumeric() || b"-._".contains(&b))
        };
        if let Some(name) = self.allow_hosts.iter().find(|name| !is_name(name)) {
            return Err(Error::invalid(format!(
                "allow_hosts takes names without scheme and port, such as cache.example.com, got={name:?}"
            )));
        }
        if self.threads == 0 {
            return Err(Error::invalid("threads must be at least 1"));
        }
        match self.connections_max {
            1..=1_000_000 => Ok(()),
            got => Err(Error::invalid(format!("connections_max must be from 1 to 1000000, got={got}"))),
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::settings::*;

    #[test]
    fn one_thread_serves_redis_on_two_cores_and_one_per_core_on_more() {
        assert_eq!([1, 2, 3, 16].map(threads_on), [1, 1, 3, 16]);
    }
}
