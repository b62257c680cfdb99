//! The flags of `status`.

use std::process::ExitCode;

use clap::Args;

use super::{
    exit::Failed,
    node::{NodeFlags, print},
};
use crate::{node::finding::Severity, tool::status::status};

pub(super) const EXIT_CODES: &str = "\
Exit codes:
  0 all is well   1 some keys cannot be written, or data is at risk   4 all keys work, but there is a warning
  2 the node refuses or is starting, or wrong usage   3 the node does not answer
";

/// Any running node, and how to show its overview.
#[derive(Debug, Args)]
pub(super) struct StatusFlags {
    #[command(flatten)]
    node: NodeFlags,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

pub(super) fn run(flags: StatusFlags) -> Result<ExitCode, Failed> {
    let answer = status(&flags.node.address()?, flags.json);
    let code = match &answer {
        Ok((_, Severity::Bad)) => 1,
        Ok((_, Severity::Warn)) => 4,
        _ => 0,
    };
    print(answer.map(|(text, _)| text)).map(|_| ExitCode::from(code))
}
