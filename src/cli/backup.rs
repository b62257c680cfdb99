//! The flags of `backup` and `restore`.

use std::{
    cell::Cell,
    io::{self, Write},
    path::PathBuf,
    process::ExitCode,
    time::Duration,
};

use clap::Args;
use emberkeep_client::Address;
use emberkeep_storage::{Clock, Lsn, PointInTime, SystemClock, UnixMillis};

use super::{exit::Failed, node::print, peers};
use crate::{
    config::{
        PeerSettings,
        units::{self, show_bytes, show_span},
    },
    name,
    node::{
        date::{parse_time, time},
        error::{Error, Result},
    },
    tool::{
        self,
        backup::{self, Restore},
    },
};

pub(super) const BACKUP: &str = "\
A backup in a directory is incremental: each run copies only what is new. Any moment of the last --keep can be
restored from it. With --file the current data is written into one compressed file.

Examples:
  emberkeep backup http://localhost:8080 /backups/shop
  emberkeep backup http://localhost:8080 --file shop.ekb

Exit codes:
  0 done   2 wrong usage, or the node refuses   3 the node does not answer
  5 the backup is of another data set, or cannot be written   6 damage found
";

pub(super) const RESTORE: &str = "\
The original server may still be running. A server that starts in the new directory begins a new term, so the two
never use one LSN for two different writes. A backup of a set in a cluster starts detached: it serves its own keys,
and talks to no other node until you run `emberkeep cluster attach --data-dir DIR`.

Examples:
  emberkeep restore /backups/shop --to restored                       the latest state
  emberkeep restore /backups/shop --to restored --at 2026-12-17T14:03:07Z
  emberkeep restore shop.ekb --to restored && emberkeep --data-dir restored

Exit codes:
  0 done   2 wrong usage   5 the backup does not cover that moment   6 damage found
";

/// Time between two progress lines.
const PROGRESS_EVERY: Duration = Duration::from_secs(1);

/// What to copy, and where to.
#[derive(Debug, Args)]
pub(super) struct BackupFlags {
    /// Address of the node, such as http://localhost:8080
    #[arg(value_name = "URL")]
    node: Address,
    /// Directory of the backup; created if it does not exist
    #[arg(value_name = "DIR", required_unless_present = "file", conflicts_with = "file")]
    dir: Option<PathBuf>,
    /// Write the current data into this compressed file, instead of a directory
    #[arg(long, value_name = "FILE")]
    file: Option<PathBuf>,
    /// How far back any moment can be restored, such as 12h; older data is deleted from the backup
    #[arg(long, value_name = "SPAN", default_value = "7d", value_parser = units::parse_span)]
    keep: Duration,
    /// File with the peer key, which all nodes share; or set EMBERKEEP_PEER_KEY
    #[arg(long, value_name = "FILE")]
    peer_key_file: Option<PathBuf>,
    /// Print only warnings and errors, such as for a cron job
    #[arg(long, short)]
    quiet: bool,
}

/// What to restore, and where to.
#[derive(Debug, Args)]
pub(super) struct RestoreFlags {
    /// Directory or file that `backup` wrote
    #[arg(value_name = "BACKUP")]
    from: PathBuf,
    /// Data directory to create; it must be missing or empty
    #[arg(long, value_name = "DIR")]
    to: PathBuf,
    /// Moment to restore: a time in UTC such as 2026-12-17T14:03:07Z, or an LSN, the Emberkeep-Seq of a reply
    /// [default: the latest]
    #[arg(long, value_name = "TIME|LSN", value_parser = parse_moment)]
    at: Option<PointInTime>,
}

fn parse_moment(text: &str) -> Result<PointInTime> {
    let frame = text.parse().map(|lsn| PointInTime::Frame(Lsn(lsn))).ok();
    let moment = frame.or_else(|| parse_time(text).map(PointInTime::Time));
    moment.ok_or_else(|| {
        Error::invalid(
            "a moment is a time in UTC such as 2026-12-17T14:03:07Z, or an LSN (the \
                                       Emberkeep-Seq of a reply)",
        )
    })
}

pub(super) fn backup(flags: BackupFlags) -> Result<ExitCode, Failed> {
    let peers = PeerSettings { key_file: flags.peer_key_file, ..PeerSettings::default() };
    let key = peers::key(&peers)?;
    let begun = SystemClock.monotonic();
    let progress = progress("copied");
    let shown = |bytes| {
        if !flags.quiet {
            progress(bytes);
        }
    };
    let text = tool::runtime()?.block_on(async {
        match (&flags.file, &flags.dir) {
            (Some(file), _) => {
                let len = backup::file::pack(&flags.node, key, file, &shown).await?;
                Ok(format!(
                    "{} written in {}: {}\n",
                    show_bytes(len),
                    show_span(since(begun)),
                    file.display()
                ))
            }
            (None, Some(dir)) => {
                let done = backup::back_up(&flags.node, key, dir, flags.keep, &shown).await?;
                if done.has_gap {
                    // Also with --quiet.
                    let what = "the server pruned a part of its log that was not copied yet, so the backup has a \
                                gap: back up more often, or start the server with a larger --replica-log";
                    writeln!(io::stderr(), "{}: {what}", name::PRODUCT).ok();
                }
                let mut text =
                    format!("{} copied in {}\n", show_bytes(done.copied_bytes), show_span(since(begun)));
                for span in &done.spans {
                    text += &format!("any moment can be restored from {}\n", backup::show_span(span));
                }
                Ok(text)
            }
            (None, None) => Err(Error::invalid("name a directory for the backup, or a file with --file")),
        }
    });
    print(if flags.quiet { text.map(|_| String::new()) } else { text })
}

pub(super) fn restore(flags: RestoreFlags) -> Result<ExitCode, Failed> {
    let RestoreFlags { from, to, at } = flags;
    let restore = Restore { from, to, at: at.unwrap_or(PointInTime::Last) };
    let begun = SystemClock.monotonic();
    let (position, last_at) = backup::restore(&restore, &progress("written"))?;
    let of = if last_at == UnixMillis::default() { String::new() } else { format!(" of {}", time(last_at)) };
    print(Ok(format!(
        "restored in {}: the state after lsn {}{of}\nstart it with: {} --data-dir {}\n\
         a set of a cluster starts detached; to replace a lost one, run `cluster attach` first\n",
        show_span(since(begun)),
        position.lsn,
        name::PRODUCT,
        restore.to.display()
    )))
}

fn since(instant: Duration) -> Duration {
    SystemClock.monotonic().saturating_sub(instant)
}

fn progress(done: &'static str) -> impl Fn(u64) {
    let shown_at = Cell::new(SystemClock.monotonic());
    move |bytes| {
        if since(shown_at.get()) >= PROGRESS_EVERY {
            shown_at.set(SystemClock.monotonic());
            // A closed stderr must not stop the copy.
            writeln!(io::stderr(), "{} {done}", show_bytes(bytes)).ok();
        }
    }
}
