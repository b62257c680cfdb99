//! `backup` and `restore`.
//!
//! A backup is a replica that stops: it copies what is new since the last backup, and ends. A backup in a directory
//! also keeps the history (`emberkeep_storage::Archive`). A backup in one file (`backup::file`) has only the current
//! data.

pub mod file;

use std::{
    ffi::OsString,
    fs, io,
    path::{Path, PathBuf},
    time::Duration,
};

use emberkeep_client::{Address, PeerKey};
use emberkeep_storage::{
    Archive, Clock, Components, ErrorKind, Lsn, PointInTime, Position, Span, SystemClock, UnixMillis,
    offline::LOST_AND_FOUND, vfs::os::OsVfs,
};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use tokio::{io::AsyncReadExt, time::timeout};

use super::dir_of;
use crate::{
    node::{
        error::{Code, Error, Result},
        role::origin::Origin,
    },
    repl::{
        follower::{Refusal, Status, last_in_common},
        peer::{NoReply, Peer, Records},
        record::{self, Record},
    },
};

/// A node that is silent for this long is lost: it sends something every 100 ms.
const SILENCE_MAX: Duration = Duration::from_secs(10);
/// Frames are gathered up to this many bytes, so that one sync covers many.
const GATHER_LEN: usize = 8 << 20;

/// A newer snapshot is copied when a restore would read more log than this, and more than the snapshot.
const SNAPSHOT_AFTER: u64 = 64 << 20;

/// Where a restore works inside an existing directory. A server refuses a directory with this entry and no MANIFEST.
pub(crate) const UNFINISHED: &str = "restore.unfinished";

/// What a backup has done.
#[derive(Clone, Debug)]
pub struct BackUp {
    /// Bytes of log and snapshots that were copied.
    pub copied_bytes: u64,
    /// What can be restored now.
    pub spans: Vec<Span>,
    /// The node had pruned log that was not copied yet, so there is a new gap before the last span.
    pub has_gap: bool,
}

/// A node that is copied.
struct Source {
    peer: Peer,
    status: Status,
    /// Its last frame when the backup began.
    until: Lsn,
}

/// Copies what is new on a node into the archive in `dir`, and prunes there what no restore of the last `keep` needs.
///
/// # Errors
/// `Io` if the node does not answer; `Fork` if the directory has another history; errors of the archive. Everything
/// that was copied before the error is kept, and the next backup continues there.
#[expect(clippy::disallowed_methods, reason = "the parent directory is not part of the backup")]
pub async fn back_up(
    node: &Address,
    key: Option<PeerKey>,
    dir: &Path,
    keep: Duration,
    progress: &dyn Fn(u64),
) -> Result<BackUp> {
    let source = Source::find(node, key).await?;
    let of = source.status.data_set().map_err(Error::invalid)?;
    let components = Components::os().map_err(Error::from_engine)?;
    fs::create_dir_all(dir_of(dir)).map_err(|e| {
        Error::invalid(format!("cannot create the directory of the backup dir={}: {e}", dir.display()))
    })?;
    let archive = Archive::open(dir, components, Some(of)).map_err(|error| match error.kind() {
        ErrorKind::Conflict => {
            let what = "this backup is of another data set than that of the server, whose disk was lost or replaced. \
                        Keep the backup, and use another directory for this server";
            Error::new(Code::Fork, format!("{what}, dir={} server={node}", dir.display()))
        }
        _ => Error::from_engine(error),
    })?;
    source.check_history(&archive)?;
    let spans_before = archive.spans().map_err(Error::from_engine)?.len();
    let mut copied_bytes = 0;
    let copied = copy(&source, &archive, &mut |bytes| {
        copied_bytes += bytes;
        progress(copied_bytes);
    })
    .await;
    let now = SystemClock.wall();
    let forget_before = UnixMillis(now.0.saturating_sub(keep.as_millis() as u64));
    // After an error the archive is still closed cleanly: everything that was copied is valid.
    let spans = copied.and_then(|()| {
        archive.note_time().map_err(Error::from_engine)?;
        archive.forget_before(forget_before).map_err(Error::from_engine)?;
        archive.spans().map_err(Error::from_engine)
    });
    archive.close().map_err(Error::from_engine)?;
    let spans = spans?;
    let has_gap = spans_before > 0 && spans.len() > spans_before;
    Ok(BackUp { copied_bytes, spans, has_gap })
}

async fn copy(source: &Source, archive: &Archive, copied: &mut dyn FnMut(u64)) -> Result<()> {
    if follow(source, archive, source.until, copied).await? {
        // A restore replays the log after the last snapshot.
        let (snapshot, log) = archive.restore_bytes();
        if log <= snapshot.max(SNAPSHOT_AFTER) {
            return Ok(());
        }
    }
    let position = archive.position().map_err(Error::from_engine)?;
    let Some((description, until)) = source.snapshot(position.lsn).await? else { return Ok(()) };
    let mut copy = archive.copy_snapshot(&description).map_err(Error::from_engine)?;
    let known = archive.snapshots().map_err(Error::from_engine)?;
    if known.iter().any(|snapshot| snapshot.begin == copy.begin()) {
        return Ok(());
    }
    while let Some((file, from, _)) = copy.missing() {
        let body = source.peer.file(copy.begin(), file, from).await.map_err(|e| source.failed(e))?;
        take_file(body, &mut |bytes| {
            copied(bytes.len() as u64);
            copy.write(bytes).map_err(Error::from_engine)
        })
        .await?;
    }
    // If the node still has the next frames, the log continues without a gap. Otherwise it continues at the snapshot.
    let continues = follow(source, archive, until, copied).await?;
    copy.finish(&|_| {}).map_err(Error::from_engine)?;
    match continues || follow(source, archive, until, copied).await? {
        true => Ok(()),
        false => Err(source.failed(NoReply::Refused(Refusal::TooOld))),
    }
}

/// Copies the log up to `until` into the archive. Returns false if the node has pruned the next frames.
async fn follow(source: &Source, archive: &Archive, until: Lsn, copied: &mut dyn FnMut(u64)) -> Result<bool> {
    let position = archive.position().map_err(Error::from_engine)?;
    if position.lsn >= until {
        return Ok(true);
    }
    let records = match source.peer.log(position, None).await {
        Err(NoReply::Refused(Refusal::TooOld)) => return Ok(false),
        records => records.map_err(|e| source.failed(e))?,
    };
    let mut take = |frames: &[u8]| {
        copied(frames.len() as u64);
        archive.follow(frames).map(|position| position.lsn).map_err(Error::from_engine)
    };
    take_frames(records, until, position.lsn, &mut take).await.map(|()| true)
}

impl Source {
    async fn find(node: &Address, key: Option<PeerKey>) -> Result<Source> {
        // A node that accepts the API key skips the proof of the peer key, on which this side then insists.
        let api_key = super::api_key().filter(|_| key.is_none());
        let peer = Peer::new(node.clone(), key).with_api_key(api_key);
        let status = peer.status().await.map_err(|no_reply| error(node, no_reply))?;
        let until = last_frame(&status)?;
        Ok(Source { peer, status, until })
    }

    /// Refuses a node that lacks writes of the backup. A node that has more checks the position itself.
    fn check_history(&self, archive: &Archive) -> Result<()> {
        let (has, node) = (archive.position().map_err(Error::from_engine)?, self.peer.address());
        let its: Position = self.status.position.parse().map_err(Error::from_engine)?;
        if has.lsn < its.lsn || has == its {
            return Ok(());
        }
        if last_in_common(&archive.runs(), &self.status.runs) == Some(its.lsn.0) {
            let what = "does not have all writes of the backup yet: try again later, or back up its primary";
            return Err(Error::new(
                Code::Behind,
                format!("{node} {what}, seq={} backup={}", its.lsn, has.lsn),
            ));
        }
        let what = "the backup has writes that are not in the history of the server. Keep it, and use another directory from now on";
        Err(Error::new(Code::Fork, format!("{what}, server={node} seq={} backup={}", its.lsn, has.lsn)))
    }

    /// The description of a snapshot that is newer than `after`, and the last frame of the log that a restore needs
    /// with it: a snapshot contains some of the writes that were made while it was taken.
    async fn snapshot(&self, after: Lsn) -> Result<Option<(Vec<u8>, Lsn)>> {
        let Some(description) = self.peer.snapshot(after).await.map_err(|e| self.failed(e))? else {
            return Ok(None);
        };
        let status = self.peer.status().await.map_err(|e| self.failed(e))?;
        Ok(Some((description, last_frame(&status)?)))
    }

    fn failed(&self, no_reply: NoReply) -> Error {
        error(self.peer.address(), no_reply)
    }
}

fn last_frame(status: &Status) -> Result<Lsn> {
    status.position.parse().map(|position: Position| position.lsn).map_err(Error::from_engine)
}

fn error(node: &Address, no_reply: NoReply) -> Error {
    match no_reply {
        NoReply::Lost(why) | NoReply::NotReady(why) => {
            Error::new(Code::Io, format!("cannot back up {node}: {why}"))
        }
        NoReply::Refused(Refusal::TooOld) => Error::new(
            Code::Io,
            format!("{node} took a newer snapshot during the backup: run the backup again"),
        ),
        NoReply::Refused(Refusal::Fork(why)) => Error::new(
            Code::Fork,
            format!("the backup has another history than {node}, use another directory for it: {why}"),
        ),
        NoReply::Refused(Refusal::Other(why) | Refusal::OtherData(why)) => Error::invalid(why),
    }
}

async fn take_file(mut body: Incoming, take: &mut dyn FnMut(&[u8]) -> Result<()>) -> Result<()> {
    let failed = |why: String| Error::new(Code::Io, format!("a file of the snapshot did not arrive: {why}"));
    loop {
        let part = timeout(SILENCE_MAX, body.frame())
            .await
            .map_err(|_| failed("the node stopped sending".to_owned()))?;
        let Some(part) = part else { return Ok(()) };
        if let Ok(bytes) = part.map_err(|e| failed(e.to_string()))?.into_data() {
            take(&bytes)?;
        }
    }
}

/// Passes frames to `take`, which returns the last LSN that it has, until that is `until`.
async fn take_frames(
    mut records: Records,
    until: Lsn,
    mut last: Lsn,
    take: &mut dyn FnMut(&[u8]) -> Result<Lsn>,
) -> Result<()> {
    let failed = |why: String| Error::new(Code::Io, format!("the log did not arrive: {why}"));
    let (mut buffer, mut frames) = (Vec::new(), Vec::new());
    while last < until {
        buffer.reserve(256 << 10);
        let read = timeout(SILENCE_MAX, records.read_buf(&mut buffer)).await;
        let read = read.map_err(|_| failed("the node stopped sending".to_owned()))?;
        if read.map_err(|e| failed(e.to_string()))? == 0 {
            return Err(failed("the connection was closed".to_owned()));
        }
        let (mut at, mut is_idle) = (0, false);
        while let Some((record, len)) =
            record::decode(&buffer[at..]).map_err(|_| failed("a record is malformed".to_owned()))?
        {
            match record {
                Record::Frames(more) => frames.extend_from_slice(more),
                Record::End(why) => return Err(failed(why.to_owned())),
                _ => is_idle = true,
            }
            at += len;
        }
        buffer.drain(..at);
        // The node sends its position every 100 ms, so frames do not wait long.
        if !frames.is_empty() && (is_idle || frames.len() >= GATHER_LEN || buffer.is_empty()) {
            last = take(&frames)?;
            frames.clear();
        }
    }
    Ok(())
}

/// The source, the target and the moment of a restore.
#[derive(Clone, Debug)]
pub struct Restore {
    /// A directory or a file that `backup` wrote.
    pub from: PathBuf,
    /// The new data directory.
    pub to: PathBuf,
    /// The moment to restore.
    pub at: PointInTime,
}

/// Creates a data directory from a backup. Returns the position of its last frame, and the time of that frame.
///
/// # Errors
/// `InvalidArgument` if the target is not empty; `TooOld` if the backup does not cover the moment, with the moments
/// that it covers; `CorruptRecord` if it is damaged.
#[expect(clippy::disallowed_methods, reason = "a directory that this function has made")]
pub fn restore(restore: &Restore, progress: &dyn Fn(u64)) -> Result<(Position, UnixMillis)> {
    let failed =
        |e: io::Error| Error::new(Code::Io, format!("cannot write dir={}: {e}", restore.to.display()));
    let exists = restore.to.is_dir();
    if exists
        && names_in(&restore.to)
            .map_err(failed)?
            .iter()
            .any(|name| name != LOST_AND_FOUND && name != UNFINISHED)
    {
        return Err(Error::invalid(format!(
            "the target of a restore must be a new or empty directory, dir={}",
            restore.to.display()
        )));
    }
    // The directory gets its name when it is complete: a start would accept a partial log.
    let mut sibling = restore.to.components().as_path().as_os_str().to_owned();
    sibling.push(".unfinished");
    // An existing directory may be a mount point, which no rename can replace or cross.
    let unfinished = if exists { restore.to.join(UNFINISHED) } else { PathBuf::from(sibling) };
    let remove = || match fs::remove_dir_all(&unfinished) {
        Err(e) if e.kind() != io::ErrorKind::NotFound => Err(failed(e)),
        _ => Ok(()),
    };
    remove()?;
    let beside = Restore { to: unfinished.clone(), ..restore.clone() };
    let restored = match restore.from.is_file() {
        true if restore.at != PointInTime::Last => {
            Err(Error::invalid("a backup in one file has only one moment: leave out --at"))
        }
        true => file::unpack(&beside, progress),
        false => restore_archive(&beside, progress),
    };
    let restored = restored.and_then(|end| Origin::restored().save(&OsVfs, &unfinished, None).map(|()| end));
    if restored.is_err() {
        remove()?;
        return restored;
    }
    let publish = || {
        if exists {
            return move_up(&unfinished, &restore.to);
        }
        fs::rename(&unfinished, &restore.to)?;
        fs::File::open(dir_of(&restore.to))?.sync_all()
    };
    publish().map_err(failed)?;
    restored
}

/// Moves a complete data directory into its parent. The MANIFEST is a file and the data is in folders, so folders go first: after a
/// power cut there is all data, or no MANIFEST.
#[expect(clippy::disallowed_methods, reason = "a directory that the restore has made")]
fn move_up(from: &Path, to: &Path) -> io::Result<()> {
    let (folders, files): (Vec<_>, Vec<_>) =
        names_in(from)?.into_iter().partition(|name| from.join(name).is_dir());
    for names in [folders, files] {
        names.iter().try_for_each(|name| fs::rename(from.join(name), to.join(name)))?;
        fs::File::open(to)?.sync_all()?;
    }
    fs::remove_dir(from)
}

#[expect(clippy::disallowed_methods, reason = "a directory of the operator, not of the engine")]
fn names_in(dir: &Path) -> io::Result<Vec<OsString>> {
    fs::read_dir(dir)?.map(|entry| entry.map(|entry| entry.file_name())).collect()
}

fn restore_archive(restore: &Restore, progress: &dyn Fn(u64)) -> Result<(Position, UnixMillis)> {
    let components = || Components::os().map_err(Error::from_engine);
    let archive = Archive::open(&restore.from, components()?, None).map_err(Error::from_engine)?;
    let restored =
        archive.restore(restore.at, &restore.to, components()?, progress).map_err(Error::from_engine);
    let restored = restored.map_err(|error| match (error.code(), archive.spans()) {
        (Code::TooOld, Ok(spans)) => {
            let held: Vec<_> = spans.iter().map(show_span).collect();
            Error::new(
                Code::TooOld,
                format!("the backup does not cover that moment; it covers {}", held.join(", ")),
            )
        }
        _ => error,
    });
    archive.close().map_err(Error::from_engine)?;
    restored
}

/// A span for people.
pub fn show_span(span: &Span) -> String {
    let time = crate::node::date::time;
    format!("{} to {} (lsn {} to {})", time(span.from), time(span.to), span.first, span.last)
}
