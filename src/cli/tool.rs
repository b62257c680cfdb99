//! The flags of the offline tools.

use std::{
    io::{self, BufWriter, Write},
    path::PathBuf,
    process::ExitCode,
};

use clap::{Args, Subcommand};

use super::exit::Failed;
use crate::{
    error::Error,
    name,
    text::decode64,
    tool::offline::{Selection, Tool, nobody_reads},
};

const EXIT_CODES: &str = "\
Exit codes:
  0 sound            1 sound, with an unfinished write at the end, as a crash leaves it
  2 wrong usage      5 refused: not a data directory, in use, of a newer version, not permitted
  6 damage found: a server would refuse to start
";

const REPAIR: &str = "\
Without --yes it changes nothing: it shows what would be kept and what would be lost, and exits with 6
if there is damage to repair. With --yes it keeps every frame before the damage. Nothing is deleted:
later files, and a full copy of the damaged one, are moved to lost/<time>-repair/.

Intact frames after the damage are given up too, because frames between them are missing: if one of
those was a delete, the deleted key would come back. They are listed, and their files are kept.

In a damaged snapshot, every entry that can still be read is kept. If the log is damaged too, run the
repair again. If the log alone has all data, there is nothing to repair: a start ignores the snapshot.

It cannot repair a damaged MANIFEST, or damage in frames that the snapshot contains in part. Stop the
server first.
";

const LIVE: &str = "\
While a server runs, the segment that it writes to is not checked. Stop the server to check that one too.
";

/// The log of a data directory.
#[derive(Debug, Args)]
#[command(arg_required_else_help = true, after_help = EXIT_CODES)]
pub(super) struct WalFlags {
    #[command(subcommand)]
    command: Wal,
}

#[derive(Debug, Subcommand)]
enum Wal {
    /// List the files of the log with their LSNs. Only the headers of sealed files are read.
    #[command(after_help = EXIT_CODES)]
    Ls(ToolFlags),
    /// Print one line for each frame.
    #[command(after_help = EXIT_CODES)]
    Dump(Dump),
    /// Check every byte of the data that a server reads when it starts, by the same rules.
    #[command(after_help = format!("{LIVE}\n{EXIT_CODES}"))]
    Verify(Verify),
    /// Count frames, bytes and keys.
    #[command(after_help = EXIT_CODES)]
    Stat(ToolFlags),
    /// Show what a repair of a damaged log would keep; with --yes, repair it.
    #[command(after_help = format!("{REPAIR}\n{EXIT_CODES}"))]
    Repair(Repair),
}

/// The snapshots of a data directory.
#[derive(Debug, Args)]
#[command(arg_required_else_help = true, after_help = EXIT_CODES)]
pub(super) struct SnapshotFlags {
    #[command(subcommand)]
    command: Snapshot,
}

#[derive(Debug, Subcommand)]
enum Snapshot {
    /// List the snapshots.
    #[command(after_help = EXIT_CODES)]
    Ls(ToolFlags),
    /// Check every byte of the snapshot that a server reads when it starts.
    #[command(after_help = EXIT_CODES)]
    Verify(ToolFlags),
}

#[derive(Debug, Args)]
struct ToolFlags {
    /// Data directory
    #[arg(long, value_name = "DIR", default_value = name::DATA_DIR)]
    data_dir: PathBuf,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

#[derive(Debug, Args)]
struct Dump {
    #[command(flatten)]
    common: ToolFlags,
    /// First LSN to print [default: the first in the log]
    #[arg(long, value_name = "LSN")]
    from: Option<u64>,
    /// Last LSN to print [default: the last in the log]
    #[arg(long, value_name = "LSN")]
    to: Option<u64>,
    /// Print only frames that change this key
    #[arg(long, value_name = "KEY", conflicts_with = "key64")]
    key: Option<String>,
    /// Like --key, for a binary key, in base64url without padding
    #[arg(long, value_name = "KEY64", value_parser = parse_key64)]
    key64: Option<Key64>,
    /// Print the values too
    #[arg(long)]
    values: bool,
}

#[derive(Debug, Args)]
struct Verify {
    #[command(flatten)]
    common: ToolFlags,
    /// Check only the log, not the snapshot
    #[arg(long)]
    log_only: bool,
}

#[derive(Debug, Args)]
struct Repair {
    #[command(flatten)]
    common: ToolFlags,
    /// Repair the data; without this flag nothing is changed
    #[arg(long)]
    yes: bool,
}

/// The flags of `inspect`.
#[derive(Debug, Args)]
#[command(after_help = EXIT_CODES)]
pub(super) struct InspectFlags {
    /// File to inspect: a log segment, a snapshot file, a MANIFEST or an export
    file: PathBuf,
    /// Data directory with the MANIFEST, for a snapshot file that was moved elsewhere
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

/// The bytes of a key.
#[derive(Clone, Debug)]
struct Key64(Vec<u8>);

fn parse_key64(text: &str) -> Result<Key64, String> {
    decode64(text).map(Key64).ok_or_else(|| "a key in base64url without padding, such as _wA".to_owned())
}

pub(super) fn wal(flags: WalFlags) -> Result<ExitCode, Failed> {
    match flags.command {
        Wal::Ls(common) => with(common, |tool| tool.wal_ls()),
        Wal::Stat(common) => with(common, |tool| tool.wal_stat()),
        Wal::Verify(Verify { common, log_only }) => with(common, |tool| tool.wal_verify(!log_only)),
        Wal::Repair(Repair { common, yes }) => with(common, |tool| tool.wal_repair(yes)),
        Wal::Dump(Dump { common, from, to, key, key64, values }) => {
            let key = key.map(String::into_bytes).or(key64.map(|key| key.0));
            with(common, |tool| tool.wal_dump(&Selection { from, to, key, values }))
        }
    }
}

pub(super) fn snapshot(flags: SnapshotFlags) -> Result<ExitCode, Failed> {
    match flags.command {
        Snapshot::Ls(common) => with(common, |tool| tool.snapshot_ls()),
        Snapshot::Verify(common) => with(common, |tool| tool.snapshot_verify()),
    }
}

pub(super) fn inspect(flags: InspectFlags) -> Result<ExitCode, Failed> {
    let InspectFlags { file, data_dir, json } = flags;
    let common = ToolFlags { data_dir: data_dir.clone().unwrap_or_default(), json };
    with(common, |tool| tool.inspect(&file, data_dir.as_deref()))
}

/// Runs a tool and returns its exit code. A closed stdout (`| head`) is not a failure.
fn with(common: ToolFlags, run: impl FnOnce(&mut Tool<'_>) -> Result<u8, Error>) -> Result<ExitCode, Failed> {
    let mut out = BufWriter::new(io::stdout().lock());
    let outcome = Tool::new(common.data_dir, common.json, &mut out).and_then(|mut tool| run(&mut tool));
    // Output from before a failure is printed too.
    let flushed = out.flush();
    match (outcome, flushed) {
        (Err(e), _) if nobody_reads(&e) => Ok(ExitCode::SUCCESS),
        (Err(e), _) => Err(Failed::of_a_tool(e)),
        (Ok(_), Err(e)) if e.kind() == io::ErrorKind::BrokenPipe => Ok(ExitCode::SUCCESS),
        (Ok(_), Err(e)) => {
            Err(Error::new(crate::error::Code::Io, format!("cannot write the output: {e}")).into())
        }
        (Ok(code), Ok(())) => Ok(ExitCode::from(code)),
    }
}
