//! The flags for users, scripts, notifications, job queues, and replies that clients do not read.

use std::{path::PathBuf, time::Duration};

use clap::{Args as ClapArgs, ValueEnum};

use crate::{
    config::units,
    node::{
        error::{Error, Result},
        users::hex_hash,
    },
    resp::{Options, UserSettings, are_letters},
};

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Switch {
    On,
    Off,
}

// (A doc comment would become the text of the command.)
#[derive(Debug, ClapArgs)]
pub(super) struct RedisFlags {
    /// Whether clients may run Lua scripts and functions [default: on]
    #[arg(long, value_enum, ignore_case = true)]
    scripts: Option<Switch>,
    /// A script that runs for longer fails, and writes nothing. Other clients may have to wait for it [default: 5s]
    #[arg(long, value_name = "SPAN", value_parser = parse_time)]
    script_time: Option<Duration>,
    /// A script that needs more memory fails, and writes nothing. Each thread of the Redis port may run one [default: 256MiB]
    #[arg(long, value_name = "SIZE", value_parser = parse_size)]
    script_memory: Option<usize>,
    /// Memory for all clients that do not read their replies, as in a long pipeline. Beyond it the largest is
    /// disconnected [default: 512MiB]
    #[arg(long, value_name = "SIZE", value_parser = parse_size)]
    max_unread: Option<usize>,
    /// The keyspace notifications to publish, in the letters of Redis, such as Ex [default: no events]
    #[arg(long, value_name = "LETTERS", value_parser = parse_letters)]
    notify_keyspace_events: Option<String>,
    /// Push an element back to a list whose key has this prefix, if the reply to its pop may be lost. It can then be delivered twice.
    /// Repeat the flag, or separate prefixes with commas
    #[arg(long, value_name = "PREFIX", value_delimiter = ',')]
    redeliver: Vec<String>,
    /// Keys in which workers keep their own records, so that a full store still accepts them. Those of Celery and BullMQ with their
    /// default names always count. Repeat the flag, or separate patterns with commas
    #[arg(long, value_name = "PATTERN", value_delimiter = ',')]
    consumer_keys: Vec<String>,
    /// Password of the Redis user default. HTTP and gRPC then need an API key. Other users of this machine can see a flag, so
    /// prefer EMBERKEEP_REQUIREPASS or the settings file
    #[arg(long, value_name = "PASSWORD", allow_hyphen_values = true)]
    requirepass: Option<String>,
    /// ACL file of Redis, with the users of the Redis port
    #[arg(long, value_name = "FILE")]
    aclfile: Option<PathBuf>,
    /// Also serve the Redis protocol on this Unix socket, without TLS; with --resp-port off only there
    #[arg(long, value_name = "PATH")]
    pub(super) unixsocket: Option<PathBuf>,
    /// Permissions of --unixsocket in octal, such as 770 [default: by the umask]
    #[arg(long, value_name = "MODE", value_parser = parse_mode)]
    pub(super) unixsocketperm: Option<u32>,
}

impl RedisFlags {
    pub(super) fn options(&self) -> Options {
        let usual = Options::default();
        Options {
            runs_scripts: self.scripts != Some(Switch::Off),
            script_time: self.script_time.unwrap_or(usual.script_time),
            script_memory: self.script_memory.unwrap_or(usual.script_memory),
            unread_max: self.max_unread.unwrap_or(usual.unread_max),
            notifications: self.notify_keyspace_events.clone(),
            redeliver: self.redeliver.clone(),
            unix_socket: self.unixsocket.clone(),
            users: UserSettings {
                password_hash: self
                    .requirepass
                    .as_ref()
                    .filter(|password| !password.is_empty())
                    .map(|password| hex_hash(password.as_bytes())),
                file: self.aclfile.clone(),
                ..usual.users
            },
            consumer_keys: [usual.consumer_keys, self.consumer_keys.clone()].concat(),
            ..usual
        }
    }
}

fn parse_mode(text: &str) -> Result<u32> {
    u32::from_str_radix(text, 8)
        .ok()
        .filter(|mode| *mode <= 0o777)
        .ok_or_else(|| Error::invalid(format!("permissions are octal, up to 777, got={text:?}")))
}

fn parse_time(text: &str) -> Result<Duration> {
    let span = Some(units::parse_span(text)?).filter(|span| !span.is_zero());
    span.ok_or_else(|| Error::invalid(format!("this limit is at least 1ms, got={text:?}")))
}

fn parse_size(text: &str) -> Result<usize> {
    let size =
        usize::try_from(units::parse_bytes(text)?).ok().filter(|size| (1 << 20..=1 << 40).contains(size));
    size.ok_or_else(|| Error::invalid(format!("this limit is from 1MiB to 1TiB, got={text:?}")))
}

fn parse_letters(text: &str) -> Result<String> {
    let wrong = || Error::invalid(format!("the letters of notifications are KEg$lshzxetdmnA, got={text:?}"));
    are_letters(text).then(|| text.to_owned()).ok_or_else(wrong)
}
