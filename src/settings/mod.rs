//! The settings of a server: one table of flags, and the one struct, [`Config`], that the table fills.
//!
//! The flags, `--help`, the environment variables, the settings file, `config show` and the directives `emberkeep-NAME` all come from
//! the table. A new setting is one row there, and the code that reads it.
//!
//! A setting that can change while the server runs also has a row in `live`.
//!
//! Not here: where values come from (`cli::sources`).

mod groups;
pub(crate) mod live;
pub(crate) mod log;
pub(crate) mod memory;
mod parts;
pub(crate) mod redis;
mod resolve;
mod row;
mod table;
#[cfg(test)]
mod tests;
pub(crate) mod units;
mod values;

pub(crate) use self::groups::{AccessSettings, PeerSettings, TlsFiles};
pub(crate) use self::{
    groups::threads_on,
    parts::{Bind, RedisFiles, RedisServer, UserSettings},
    resolve::by_flag,
    table::ROWS,
    values::{FsyncFlag, Limit, parse_port},
};
pub use self::{
    groups::{HttpSettings, RespSettings},
    table::Config,
};
