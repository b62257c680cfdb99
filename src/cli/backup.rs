//! The flags of `backup` and `restore`.

use std::{
    io::{self, Write},
    path::PathBuf,
    process::ExitCode,
    time::Duration,
};

use clap::Args;
use emberkeep_client::internal::Address;
use emberkeep_storage::{
    Clock, Lsn, UnixMillis,
    internal::{PointInTime, SystemClock},
};
use futures_util::FutureExt;

use super::{
    exit::Failed,
    node::{print, show},
    peers,
    url::UrlFlag,
};
use crate::{
    date::{parse_time, time},
    error::{Error, Result},
    name,
    settings::{
        PeerSettings,
        units::{self, show_bytes, show_span},
    },
    tool::{
        self,
        backup::{self, Event, Job, Location, Outcome, Progress, Restored, restore_from},
        progress::{Bar, Unit},
    },
};

pub(super) const BACKUP: &str = "\
A backup in a directory or in S3 is incremental: each run copies only what is new, and continues an interrupted one. Any moment
of the last --keep can be restored from it, and of a cluster the moment of each run. With --file the current data is written into
one compressed file. From any node of a cluster the whole cluster is copied.

S3 takes AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and AWS_REGION, and for other stores AWS_ENDPOINT_URL.

Examples:
  emberkeep backup http://localhost:8080 /backups/shop
  emberkeep backup http://localhost:8080 s3://backups/shop
  emberkeep backup http://localhost:8080 --file shop.ekb

Exit codes:
  0 done   1 copied, but not current, or only a part of a cluster
  2 wrong usage, key or directory   3 a node, the store or the disk has failed
  5 the backup is of other data, ahead of the node or in use, or a disk is full   6 damage found
";

pub(super) const RESTORE: &str = "\
The original server may still be running. A server that starts in the new directory begins a new term, so the two
never use one LSN for two different writes. A whole cluster is restored as a new one, with a directory for each set.
One set of a cluster starts detached: it serves its own keys, and talks to no other node until you run
`emberkeep cluster attach --data-dir DIR`.

Examples:
  emberkeep restore /backups/shop --to restored                       the latest state
  emberkeep restore /backups/shop --to restored --at 2026-12-17T14:03:07Z
  emberkeep restore shop.ekb --to restored && emberkeep --data-dir restored

Exit codes:
  0 done   2 wrong usage   5 the backup does not cover that moment, or input or output has failed   6 damage found
";

/// What to copy, and where to.
#[derive(Debug, Args)]
pub(super) struct BackupFlags {
    #[command(flatten)]
    url: UrlFlag,
    /// Address of the node, unless --url or EMBERKEEP_URL names it
    #[arg(value_name = "URL", required_unless_present = "file")]
    first: Option<String>,
    /// Directory of the backup, which is created if it does not exist; or s3://BUCKET/PREFIX
    #[arg(value_name = "DIR", conflicts_with = "file")]
    place: Option<Location>,
    /// Write the current data into this compressed file, instead of a directory
    #[arg(long, value_name = "FILE")]
    file: Option<Location>,
    /// In a cluster, copy only the replica set of this node
    #[arg(long)]
    one_set: bool,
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
    /// Directory, file or s3://BUCKET/PREFIX that `backup` wrote
    #[arg(value_name = "BACKUP")]
    from: Location,
    /// Data directory to create; it must be missing or empty
    #[arg(long, value_name = "DIR")]
    to: PathBuf,
    /// Moment to restore: a time such as 2026-12-17T14:03:07Z or 2026-12-17T15:03:07+01:00, or an LSN, the Emberkeep-Seq of a reply
    /// [default: the latest]
    #[arg(long, value_name = "TIME|LSN", value_parser = parse_moment)]
    at: Option<PointInTime>,
    /// From the backup of a cluster, restore only the set with this number, to replace a lost one
    #[arg(long, value_name = "NUMBER")]
    set: Option<u16>,
}

fn parse_moment(text: &str) -> Result<PointInTime> {
    let frame = text.parse().map(|lsn| PointInTime::Frame(Lsn(lsn))).ok();
    let moment = frame.or_else(|| parse_time(text).map(PointInTime::Time));
    moment.ok_or_else(|| {
        Error::invalid(
            "a moment is a time with its offset such as 2026-12-17T14:03:07Z, or an LSN (the \
                                       Emberkeep-Seq of a reply)",
        )
    })
}

pub(super) fn backup(mut flags: BackupFlags) -> Result<ExitCode, Failed> {
    if let Some(only) = flags.first.take_if(|_| flags.place.is_none() && flags.file.is_none()) {
        if !flags.url.is_given() && only.parse::<Address>().is_ok() {
            return Err(Error::invalid("a backup needs a directory <DIR>, or --file").into());
        }
        flags.place = Some(only.parse()?);
    }
    let node =
        flags.url.or_argument(flags.first.map(|text| text.parse()).transpose().map_err(Error::invalid)?)?;
    let key = peers::key(&PeerSettings { key_file: flags.peer_key_file, ..PeerSettings::default() })?;
    let (job, begun) = (Job { node, key, keep: flags.keep, one_set: flags.one_set }, SystemClock.monotonic());
    let bar = Bar::new(Unit::Bytes, flags.quiet);
    let copy = async {
        let show = |event: Event<'_>| show_on(&bar, event);
        let progress = Progress::new(&show);
        match (&flags.file, &flags.place) {
            (Some(Location::Path(file)), _) => {
                let (outcome, len) = job.to_file(file, &progress).await?;
                Ok((
                    format!(
                        "{} written in {}: {}\n",
                        show_bytes(len),
                        show_span(since(begun)),
                        file.display()
                    ),
                    outcome,
                ))
            }
            (None, Some(place)) => {
                let outcome = job.to(place, &progress).await?;
                Ok((
                    format!("{} copied in {}\n", show_bytes(progress.bytes()), show_span(since(begun))),
                    outcome,
                ))
            }
            _ => Err(Error::invalid("--file needs a path; a backup in s3:// takes no --file")),
        }
    };
    let done = tool::runtime()?.block_on(copy.boxed_local());
    drop(bar);
    let (mut text, Outcome { spans, points, sets, part, has_gap, doubt }) = match done {
        Ok(done) => done,
        Err(error) => return print(Err(error)).map_err(Failed::of_tool),
    };
    if let Some((own, of)) = part {
        text += &format!("this is only set {own} of {of} of its cluster\n");
    }
    for span in &spans {
        text += &format!("any moment can be restored from {}\n", backup::show_span(span));
    }
    if sets > 0 {
        text += &format!("all {sets} sets of the cluster are in it\n");
    }
    if let (Some(first), Some(last)) = (points.first(), points.last()) {
        text +=
            &format!("{} backups can be restored, from {} to {}\n", points.len(), time(*first), time(*last));
    }
    if !flags.quiet {
        show(&text);
    }
    let gap = "the server pruned a part of its log that was not copied yet, so the backup has a gap: back up more often, or start \
               the server with a larger --replica-log";
    // Also with --quiet.
    for warning in [has_gap.then_some(gap), doubt.as_deref()].into_iter().flatten() {
        writeln!(io::stderr(), "{}: {warning}", name::PRODUCT).ok();
    }
    Ok(if doubt.is_some() { ExitCode::FAILURE } else { ExitCode::SUCCESS })
}

pub(super) fn restore(flags: RestoreFlags) -> Result<ExitCode, Failed> {
    let RestoreFlags { from, to, at, set } = flags;
    let (begun, bar, program) = (SystemClock.monotonic(), Bar::new(Unit::Bytes, false), name::PRODUCT);
    let restored = restore_from(
        &from,
        &to,
        at.unwrap_or(PointInTime::Last),
        set,
        &Progress::new(&|event| show_on(&bar, event)),
    );
    drop(bar);
    let Restored { position, at, sets } = restored?;
    let took = show_span(since(begun));
    let Some((first, others)) = sets.split_first() else {
        let of = if at == UnixMillis::default() { String::new() } else { format!(" of {}", time(at)) };
        return print(Ok(format!(
            "restored in {took}: the state after lsn {}{of}\nstart it with: {program} --data-dir {}\n\
             if this is one set of a cluster, it starts detached; to replace a lost one, run `cluster attach` first\n",
            position.lsn,
            to.display()
        )));
    };
    let mut text = format!("restored in {took}: a new cluster with the state of {}\n", time(at));
    text +=
        &format!("start each set on its own machine or ports:\n  {program} --data-dir {}\n", first.display());
    others.iter().for_each(|dir| {
        text += &format!("  {program} --data-dir {} --join URL-OF-THE-FIRST-SET\n", dir.display())
    });
    print(Ok(text))
}

fn since(instant: Duration) -> Duration {
    SystemClock.monotonic().saturating_sub(instant)
}

fn show_on(bar: &Bar, event: Event<'_>) {
    match event {
        Event::Stage(what, bytes) => bar.stage(what, 0, bytes),
        Event::At(stage) => bar.at(stage),
        Event::Retry(why) => bar.say(&format!("{why}; trying again")),
    }
}
