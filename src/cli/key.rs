//! `key`: the API keys of a running server.

use std::process::ExitCode;

use clap::{Args, Subcommand};

use super::{exit::Failed, node::print, url::UrlFlag};
use crate::tool::keys;

const ABOUT: &str = "\
Set EMBERKEEP_KEY to a key with the role admin. The first one is the key in --admin-key-file of the server.

Examples:
  emberkeep key add --name shop --role write --prefix app:
  emberkeep key list
  emberkeep key revoke shop
";

/// The API keys of clients.
#[derive(Debug, Args)]
#[command(arg_required_else_help = true, after_help = ABOUT)]
pub(super) struct KeyFlags {
    #[command(subcommand)]
    command: Key,
    #[command(flatten)]
    url: UrlFlag,
}

#[derive(Debug, Subcommand)]
enum Key {
    /// Create a key and print it. It is not shown again.
    Add {
        /// Name of the key, such as that of its user
        #[arg(long)]
        name: String,
        /// What the key allows: read, write (and read), or admin (everything)
        #[arg(long)]
        role: String,
        /// Allow only cache keys and channels that begin with this prefix
        #[arg(long, default_value = "")]
        prefix: String,
        /// Allow only these databases, such as 0,3 [default: all]
        #[arg(long, value_delimiter = ',')]
        databases: Vec<u16>,
    },
    /// List the keys, without their secrets.
    List {
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Revoke a key, by its name or id. It is refused from the next request on.
    Revoke {
        /// Name or id of the key
        name: String,
    },
}

pub(super) fn run(flags: KeyFlags) -> Result<ExitCode, Failed> {
    let KeyFlags { command, url } = flags;
    let url = url.address()?;
    print(match command {
        Key::Add { name, role, prefix, databases } => keys::add(&url, &name, &role, &prefix, &databases),
        Key::List { json } => keys::list(&url, json),
        Key::Revoke { name } => keys::revoke(&url, &name),
    })
}
