//! The flags of `doctor`: those of `serve`, and the output format.

use std::{
    io::{self, Write},
    process::ExitCode,
};

use clap::Args;

use super::{exit::Failed, files, serve_flags::ServeFlags};
use crate::{
    node::Fsync,
    tool::doctor::{self, Verdict},
};

pub(super) const ABOUT: &str = "\
Check whether this machine suits a server: sync latency of the disk, free space, limits, memory, clock, ports.

Pass the flags of your server, such as --data-dir and --max-memory. The server may be running: the check only writes one
small file into the data directory and deletes it.";

pub(super) const EXIT_CODES: &str = "\
Exit codes:
  0 all is well   1 there are warnings   2 wrong usage   5 a server would not start, or would fail
";

/// The settings of the server that is to run here.
#[derive(Debug, Args)]
pub(super) struct DoctorFlags {
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    server: ServeFlags,
}

pub(super) fn run(flags: DoctorFlags) -> Result<ExitCode, Failed> {
    let config = flags.server.config().map_err(Failed::usage)?;
    let files = files::allowed_and_needed(&config);
    let is_without_disks = config.engine.fsync == Fsync::Off && !config.peers.members.is_empty();
    let judge = if is_without_disks { doctor::judge_without_disks } else { doctor::judge };
    let facts = doctor::facts(&config, files);
    let mut checks =
        config.tier.as_ref().map_or_else(|| judge(&facts), |tier| doctor::judge_with_tier(&facts, tier));
    checks.extend(doctor::data_check(&config.engine.data_dir));
    let text = if flags.json { format!("{:#}\n", doctor::json(&checks)) } else { doctor::text(&checks) };
    // If stdout is closed, the exit code still reports the worst verdict.
    io::stdout().write_all(text.as_bytes()).ok();
    Ok(ExitCode::from(match doctor::worst(&checks) {
        Verdict::Ok => 0,
        Verdict::Warn => 1,
        Verdict::Fail => 5,
    }))
}
