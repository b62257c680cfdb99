//! The flags of `health`.

use std::{
    io::{self, Write},
    process::ExitCode,
};

use clap::Args;

use super::{exit::Failed, url::UrlFlag};
use crate::{error::Result, tool::health};

pub(super) const EXIT_CODES: &str = "\
With EMBERKEEP_BIND, EMBERKEEP_PORT or CACHE_PORT it ignores EMBERKEEP_URL, so that a container checks its own server.

For a Dockerfile:
  HEALTHCHECK CMD [\"emberkeep\", \"health\"]

Exit codes:
  0 healthy (with --ready: ready)   1 not healthy (not ready)   2 wrong usage   3 cannot connect
";

/// Which server to check, and for what.
#[derive(Debug, Args)]
pub(super) struct HealthFlags {
    /// Check whether the server is ready for clients. Without this flag, a server that still loads its data is
    /// healthy
    #[arg(long)]
    ready: bool,
    #[command(flatten)]
    url: UrlFlag,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

pub(super) fn run(flags: HealthFlags) -> Result<ExitCode, Failed> {
    let server = flags.url.or_own_server()?;
    let answer = health::ask(&server, flags.ready).map_err(Failed::unreachable)?;
    let text = if flags.json { format!("{}\n", answer.json()) } else { answer.text() };
    // If stdout is closed, the exit code still reports the result.
    io::stdout().write_all(text.as_bytes()).ok();
    Ok(if answer.is_healthy { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
