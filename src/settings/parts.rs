//! The structured values among the settings: users, addresses, and what a start as `redis-server` adds.

use std::{net::IpAddr, path::PathBuf};

use crate::node::users::UserMap;

/// The settings that define users.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct UserSettings {
    /// The hash of the `requirepass` password.
    pub password_hash: Option<String>,
    pub file: Option<PathBuf>,
    /// The `user` lines of a configuration file of Redis.
    pub inline: UserMap,
    /// Whether `acl-pubsub-default` is `allchannels`.
    pub has_channels: bool,
    /// As in Redis, the passwords of a defined user `default` replace `requirepass`. Otherwise a difference is an error.
    pub prefers_user: bool,
}

/// An address to listen on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Bind {
    pub address: IpAddr,
    /// Whether the server also starts on a machine that lacks the address.
    pub is_optional: bool,
}

impl Bind {
    /// Removes duplicates. An address that other machines reach comes first, so that checks need only the first one.
    pub(crate) fn ordered(mut binds: Vec<Bind>) -> Vec<Bind> {
        binds.sort_by_key(|bind| (bind.address.is_loopback(), bind.address, bind.is_optional));
        binds.dedup_by_key(|bind| bind.address);
        binds
    }
}

/// The settings that only a start as `redis-server` has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RedisServer {
    pub has_http: bool,
    /// The port without TLS, if there is also one with it.
    pub plain_port: Option<u16>,
    pub pidfile: Option<PathBuf>,
    pub files: RedisFiles,
    /// `proto-max-bulk-len`, brought into the range of `--max-value-size`.
    pub bulk_len: Option<u64>,
}

/// Where a Redis with these settings keeps its data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RedisFiles {
    pub dump: PathBuf,
    pub manifest: PathBuf,
    /// The single append-only file of versions before 7.
    pub old_aof: PathBuf,
    pub has_aof: bool,
    /// The value of `aof-load-truncated`.
    pub allows_cut: bool,
    /// The value of `aof-load-corrupt-tail-max-size`.
    pub damage_len_max: u64,
}
