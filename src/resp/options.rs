//! The settings of this port that [`RespSettings`](crate::config::RespSettings) lacks: programs of earlier releases name all its
//! fields.

use std::{path::PathBuf, sync::Arc, time::Duration};

use super::{dump_file::DumpFile, renames::Renames};
use crate::node::{traffic::unread::UNREAD_MAX, users::UserMap};

/// Where the workers of Celery and of BullMQ keep their own records.
const CONSUMER_KEYS: [&str; 5] = ["unacked*", "_kombu.*", "bull:*:lock", "bull:*:stalled*", "bull:*:meta"];

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Options {
    pub runs_scripts: bool,
    /// The limits of one run of a script.
    pub script_time: Duration,
    pub script_memory: usize,
    /// Bytes that all clients which do not read may hold together.
    pub unread_max: usize,
    /// The letters of `notify-keyspace-events` at startup.
    pub notifications: Option<String>,
    /// The prefixes of the lists whose elements are pushed back if a reply is lost.
    pub redeliver: Vec<String>,
    /// Patterns of the keys whose writes may use the reserve of consumers.
    pub consumer_keys: Vec<String>,
    pub users: UserSettings,
    pub unix_socket: Option<PathBuf>,
    /// Numeric parameters of `CONFIG SET`, at startup.
    pub numbers: Vec<(String, i64)>,
    pub renames: Renames,
    /// Only a server that was started as `redis-server` has one.
    pub dump_file: Option<Arc<DumpFile>>,
    /// The parameters of `CONFIG GET` that say where Redis has its files.
    pub file_names: Vec<(&'static str, String)>,
}

/// The settings that define users.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct UserSettings {
    /// Of `requirepass`.
    pub password_hash: Option<String>,
    pub file: Option<PathBuf>,
    /// The `user` lines of a configuration file of Redis.
    pub inline: UserMap,
    /// `acl-pubsub-default allchannels`.
    pub has_channels: bool,
    /// As in Redis, the passwords of a defined user `default` replace `requirepass`. Otherwise a difference is an error.
    pub prefers_user: bool,
}

impl Default for Options {
    fn default() -> Options {
        Options {
            runs_scripts: true,
            script_time: Duration::from_secs(5),
            script_memory: 256 << 20,
            unread_max: UNREAD_MAX,
            notifications: None,
            redeliver: Vec::new(),
            unix_socket: None,
            numbers: Vec::new(),
            renames: Renames::default(),
            dump_file: None,
            file_names: Vec::new(),
            users: UserSettings::default(),
            consumer_keys: CONSUMER_KEYS.map(str::to_owned).into(),
        }
    }
}
