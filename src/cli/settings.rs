//! The settings of `serve` beside [`ServerSettings`](crate::config::ServerSettings).

use std::{net::IpAddr, path::PathBuf, time::Duration};

use crate::{
    node::{Scope, TierSettings},
    placement::autoscale::Autoscale,
    replica_set::timing::Timing,
    resp,
};

/// The settings that `ServerSettings` lacks: programs of earlier releases name all its fields.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct MoreSettings {
    pub timing: Timing,
    pub heal_interval: Option<Duration>,
    pub zone: Option<String>,
    pub second_peer_key_file: Option<PathBuf>,
    /// The newest format with which a new data set begins.
    pub new_format: u16,
    /// `--min-write-level one`.
    pub allows_one: bool,
    /// `--default-read-level one`.
    pub reads_locally: bool,
    /// `--http-threads` was given.
    pub has_http_threads: bool,
    pub sentinel_port: Option<u16>,
    pub checkpoint_interval: Option<Duration>,
    pub idle_timeout: Duration,
    /// Of the eviction policy.
    pub scope: Scope,
    /// `--eviction` was given.
    pub has_eviction: bool,
    pub resp: resp::Options,
    pub tier: Option<TierSettings>,
    pub autoscale: Autoscale,
    /// Clients on other machines always need a password or a key.
    pub is_protected: bool,
    /// Never empty, and as [`Bind::ordered`] returns them.
    pub binds: Vec<Bind>,
    /// False if the Redis protocol has only a Unix socket.
    pub has_resp_port: bool,
    pub unix_mode: Option<u32>,
    pub redis_server: Option<RedisServer>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Bind {
    pub address: IpAddr,
    /// The machine need not have it.
    pub is_optional: bool,
}

impl Bind {
    /// Each address once. The first is one that other machines reach, if there is any, so that checks need only that one.
    pub fn ordered(mut binds: Vec<Bind>) -> Vec<Bind> {
        binds.sort_by_key(|bind| (bind.address.is_loopback(), bind.address, bind.is_optional));
        binds.dedup_by_key(|bind| bind.address);
        binds
    }
}

/// The settings that only a start as `redis-server` has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct RedisServer {
    pub has_http: bool,
    /// The port without TLS, if there is also one with it.
    pub plain_port: Option<u16>,
    pub pidfile: Option<PathBuf>,
    pub files: RedisFiles,
}

/// Where a Redis with these settings keeps its data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct RedisFiles {
    pub dump: PathBuf,
    pub manifest: PathBuf,
    /// The single append-only file of versions before 7.
    pub old_aof: PathBuf,
    pub has_aof: bool,
    /// `aof-load-truncated`.
    pub allows_cut: bool,
    /// `aof-load-corrupt-tail-max-size`.
    pub damage_len_max: u64,
}
