//! The flags of `promote` and `replication`.

use std::{
    io::{self, Write},
    process::ExitCode,
};

use clap::Args;
use emberkeep_client::internal::Address;

use super::{exit::Failed, url::UrlFlag};
use crate::{
    error::{Code, Error, Result},
    tool::node,
};

pub(super) const EXIT_CODES: &str = "\
Exit codes:
  0 done   2 the node refuses, or wrong usage   3 the node does not answer
";

/// A running node.
#[derive(Debug, Args)]
pub(super) struct NodeFlags {
    /// Address of the node, unless --url or EMBERKEEP_URL names it
    #[arg(value_name = "URL")]
    node: Option<Address>,
    #[command(flatten)]
    url: UrlFlag,
}

impl NodeFlags {
    pub(super) fn address(self) -> Result<Address> {
        self.url.or_argument(self.node)
    }
}

/// A running node, and how to show it.
#[derive(Debug, Args)]
pub(super) struct ReplicationFlags {
    #[command(flatten)]
    node: NodeFlags,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

/// The read replica to promote.
#[derive(Debug, Args)]
pub(super) struct PromoteFlags {
    #[command(flatten)]
    node: NodeFlags,
    /// Promote even if the primary does not hand over, and give up the writes that the replica lacks
    #[arg(long)]
    force: bool,
}

pub(super) fn promote(flags: PromoteFlags) -> Result<ExitCode, Failed> {
    print(node::promote(&flags.node.address()?, flags.force))
}

pub(super) fn replication(flags: ReplicationFlags) -> Result<ExitCode, Failed> {
    print(node::replication(&flags.node.address()?, flags.json))
}

/// Prints the result of a request to a node. An error gets its exit code.
pub(super) fn print(done: Result<String>) -> Result<ExitCode, Failed> {
    let text = done.map_err(|error: Error| match error.code() {
        Code::Io => Failed::unreachable(error),
        _ => error.into(),
    })?;
    show(&text);
    Ok(ExitCode::SUCCESS)
}

/// Writes to stdout. A closed stdout is not an error: the request has succeeded.
pub(super) fn show(text: &str) {
    io::stdout().write_all(text.as_bytes()).ok();
}
