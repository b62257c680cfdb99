//! The Redis-compatible port: RESP2 and RESP3 with the commands on strings, collections and keys.
//!
//! Commands parse their arguments and compute new values. `node` reads and writes them atomically, and decides when a reply
//! may leave. The commands of a pipeline share one sync.
//!
//! | folder | what it knows |
//! |---|---|
//! | `wire` | requests and replies as bytes |
//! | `events` | messages, notifications and logs about the commands of other clients |
//! | `acl` | the rules of users and API keys |
//! | `lua` | the sandbox for scripts |
//! | `command` | the table of commands, and what each does; **a new command goes here** |
//! | `conn` | connections: reading, running in order; `conn/outbox` decides when a reply may leave |
//!
//! They share `shared` (the state of the port), `session` (the state of a connection), `client` (a connection as others see
//! it) and `fail` (why a command was refused).
//!
//! `COMPAT.md` lists what is supported.

mod acl;
mod client;
mod command;
#[cfg(test)]
mod compat;
mod conn;
mod dump;
mod dump_file;
mod events;
mod fail;
mod loader;
mod long_values;
mod lua;
pub(crate) mod manual;
mod pause;
mod redelivery;
mod redis_conf;
mod renames;
mod scripts;
mod sentinel_port;
mod session;
mod shared;

mod wire;

pub use self::conn::serve;
pub(crate) use self::wire::request;
pub(crate) use self::{
    acl::user_rules::define_user,
    command::{admin::numbers::Number, renaming::rename_command},
    conn::{EarlyClient, LoadState, PortOptions, serve_loading, serve_sentinel},
    dump::ReadBy,
    dump_file::DumpFile,
    loader::Loader,
    redis_conf::RedisConf,
    renames::Renames,
};
