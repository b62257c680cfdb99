//! A node that is copied: its status, its snapshot and its log.

use std::{task::Poll, time::Duration};

use bytes::Bytes;
use emberkeep_client::internal::{Address, PeerKey};
use emberkeep_storage::{
    Clock, Lsn, UnixMillis,
    internal::{DataSet, Position, SnapshotCopy, SystemClock},
};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use tokio::{
    io::AsyncReadExt,
    time::{Instant, sleep, timeout},
};

use super::progress::Progress;
use crate::{
    error::{Code, Error, Result},
    node::clock_lag::ClockLag,
    replication::{
        follower::{Refusal, Status, last_in_common},
        peer::{NoReply, Peer, Records},
        record::{self, Record},
        source::ForBackup,
    },
};

/// A node that is silent for this long is lost: it sends something every 100 ms.
const SILENCE_MAX: Duration = Duration::from_secs(10);
/// The polling interval while a snapshot is being taken.
const SNAPSHOT_POLL: Duration = Duration::from_millis(500);

/// A node, with its status at the time of the request.
pub(super) struct Source {
    pub peer: Peer,
    pub status: Status,
    pub more: ForBackup,
    /// The last frame of the node.
    pub until: Lsn,
    /// The node had every write up to this time.
    pub current_at: UnixMillis,
    /// The clock lag of the node, as far as this machine's clock confirms it.
    pub clock_lag: ClockLag,
}

/// A client for a node, authenticated with the peer key or else with the API key.
pub(super) fn peer(node: Address, key: Option<&PeerKey>) -> Peer {
    // A node that accepts the API key skips the proof of the peer key, on which this side then insists.
    Peer::new(node, key.cloned()).with_api_key(crate::tool::api_key().filter(|_| key.is_none()))
}

impl Source {
    pub(super) async fn find(node: &Address, key: Option<&PeerKey>) -> Result<Source> {
        let (peer, asked_at) = (peer(node.clone(), key), SystemClock.wall());
        let (status, more) =
            peer.status_for_backup::<ForBackup>().await.map_err(|no_reply| error(node, no_reply))?;
        let (until, current_at) =
            (position(&status)?.lsn, UnixMillis(asked_at.0.saturating_sub(more.staleness_ms)));
        let clock_lag = more.clock_lag.confirmed_by(SystemClock.wall().since(UnixMillis(more.now_ms)));
        Ok(Source { peer, status, more, until, current_at, clock_lag })
    }

    pub(super) fn address(&self) -> &Address {
        self.peer.address()
    }

    pub(super) fn data_set(&self) -> Result<DataSet> {
        self.status.data_set().map_err(Error::invalid)
    }

    /// The other nodes with the same data, as far as this node knows them.
    pub(super) fn relatives(&self) -> Vec<Address> {
        let primary =
            self.status.primary.iter().filter_map(|name| Address::named(name, self.address().host()).ok());
        self.status.members.iter().filter_map(|member| member.parse().ok()).chain(primary).collect()
    }

    /// Refuses a node that lacks writes of a backup, which ends at `has`. A node that has more checks the position itself.
    pub(super) fn check_history(&self, has: Position, runs: &[([u8; 16], Lsn)]) -> Result<()> {
        let (its, node) = (position(&self.status)?, self.address());
        if has.lsn < its.lsn || has == its {
            return Ok(());
        }
        if has.lsn > its.lsn && last_in_common(runs, &self.status.runs) == Some(its.lsn.0) {
            let what = "does not have all writes of the backup yet: try again later, or back up its primary";
            return Err(Error::new(
                Code::Behind,
                format!("{node} {what}, seq={} backup={}", its.lsn, has.lsn),
            ));
        }
        let what = "the backup has writes that are not in the history of the server. Keep it, and use another directory from now on";
        Err(Error::new(Code::Fork, format!("{what}, server={node} seq={} backup={}", its.lsn, has.lsn)))
    }

    /// The description of a snapshot that is newer than `after`, and the last frame of the log that a restore needs with it: a
    /// snapshot contains some of the writes that were made while it was taken. Waits as long as the node is taking one.
    pub(super) async fn snapshot(
        &self,
        after: Lsn,
        progress: &Progress<'_>,
    ) -> Result<Option<(Vec<u8>, Lsn)>> {
        progress.stage(&format!("waiting for a snapshot of {}", self.address()), None);
        let mut steps = self.more.snapshot_steps;
        loop {
            let described = self.peer.verified_snapshot(after).await;
            let (status, more) =
                self.peer.status_for_backup::<ForBackup>().await.map_err(|e| self.failed(e))?;
            let no_reply = match described {
                Ok(Poll::Ready(None)) => return Ok(None),
                Ok(Poll::Ready(Some(description))) => {
                    let (snapshot, _) = SnapshotCopy::describe(&description).map_err(Error::from_engine)?;
                    progress.leases.keep_snapshot(self.address(), snapshot.begin);
                    return Ok(Some((description, position(&status)?.lsn)));
                }
                Ok(Poll::Pending) => None,
                Err(no_reply) => Some(no_reply),
            };
            if let Some(why) =
                more.snapshot_failure.filter(|_| more.snapshot_failures > self.more.snapshot_failures)
            {
                return Err(Error::new(
                    Code::StorageFull,
                    format!("{} cannot take a snapshot: {why}", self.address()),
                ));
            }
            if let Some(no_reply) = no_reply {
                return Err(self.failed(no_reply));
            }
            if std::mem::replace(&mut steps, more.snapshot_steps) != steps {
                progress.leases.step();
            }
            progress.reach(more.snapshot_written);
            sleep(SNAPSHOT_POLL).await;
        }
    }

    /// A file of a snapshot, from this byte on.
    pub(super) async fn file(&self, snapshot: Lsn, file: usize, from: u64) -> Result<FileParts> {
        self.peer.file(snapshot, file, from).await.map(FileParts).map_err(|e| self.failed(e))
    }

    /// The log after a position. `None` if the node has pruned it.
    pub(super) async fn log(&self, after: Position) -> Result<Option<Log>> {
        match self.peer.log(after, None).await {
            Err(NoReply::Refused(Refusal::TooOld)) => Ok(None),
            Err(no_reply) => Err(self.failed(no_reply)),
            Ok(records) => Ok(Some(Log {
                records,
                buffer: Vec::new(),
                frames: Vec::new(),
                of: self.data_set()?,
                at: after,
            })),
        }
    }

    /// Waits while a repair makes progress. With much data it takes longer than all retries.
    pub(super) async fn wait_for_repair(&self) {
        let (mut is_damaged, mut written, mut advanced_at) = (self.more.is_damaged, 0, Instant::now());
        while is_damaged && advanced_at.elapsed() < SILENCE_MAX {
            sleep(SNAPSHOT_POLL).await;
            let Ok((_, more)) = self.peer.status_for_backup::<ForBackup>().await else { return };
            if more.snapshot_written != written {
                advanced_at = Instant::now();
            }
            (is_damaged, written) = (more.is_damaged, more.snapshot_written);
        }
    }

    pub(super) fn failed(&self, no_reply: NoReply) -> Error {
        error(self.address(), no_reply)
    }

    /// The error for log that was pruned while it was needed.
    pub(super) fn too_late(&self) -> Error {
        self.failed(NoReply::Refused(Refusal::TooOld))
    }
}

fn position(status: &Status) -> Result<Position> {
    status.position.parse().map_err(Error::from_engine)
}

fn error(node: &Address, no_reply: NoReply) -> Error {
    match no_reply {
        NoReply::Lost(why) | NoReply::NotReady(why) => {
            Error::new(Code::Io, format!("cannot back up {node}: {why}"))
        }
        NoReply::Refused(Refusal::TooOld) => Error::new(
            Code::TooOld,
            format!("{node} has pruned log that the backup needs: run it again, or raise --replica-log"),
        ),
        NoReply::Refused(Refusal::Fork(why)) => Error::new(
            Code::Fork,
            format!("the backup has another history than {node}, use another directory for it: {why}"),
        ),
        NoReply::Refused(Refusal::Other(why) | Refusal::OtherData(why)) => Error::invalid(why),
    }
}

/// A file of a snapshot that is arriving.
pub(super) struct FileParts(Incoming);

impl FileParts {
    /// The next bytes, or `None` at the end of the file.
    pub(super) async fn next(&mut self) -> Result<Option<Bytes>> {
        let failed =
            |why: String| Error::new(Code::Io, format!("a file of the snapshot did not arrive: {why}"));
        let part = timeout(SILENCE_MAX, self.0.frame())
            .await
            .map_err(|_| failed("the node stopped sending".to_owned()))?;
        part.map(|part| Ok(part.map_err(|e| failed(e.to_string()))?.into_data().unwrap_or_default()))
            .transpose()
    }
}

/// An incoming stream of log frames.
pub(super) struct Log {
    records: Records,
    buffer: Vec<u8>,
    frames: Vec<u8>,
    of: DataSet,
    at: Position,
}

/// Checked frames that continue the ones before.
pub(super) struct Frames<'a> {
    pub bytes: &'a [u8],
    /// The position after the last frame, and the time of that frame.
    pub end: (Position, UnixMillis),
}

impl Log {
    /// About `gather_len` bytes of the next frames, up to exactly `until`, which must be the same in all calls. `None` when it is
    /// reached.
    pub(super) async fn next(
        &mut self,
        until: Lsn,
        gather_len: usize,
        progress: &Progress<'_>,
    ) -> Result<Option<Frames<'_>>> {
        let failed = |why: String| Error::new(Code::Io, format!("the log did not arrive: {why}"));
        let mut time = UnixMillis::default();
        self.frames.clear();
        while self.at.lsn < until && self.frames.len() < gather_len {
            let malformed = |_| failed("a record is malformed".to_owned());
            let Some((record, len)) = record::decode(&self.buffer).map_err(malformed)? else {
                self.buffer.reserve(256 << 10);
                let read = timeout(SILENCE_MAX, self.records.read_buf(&mut self.buffer)).await;
                let read = read.map_err(|_| failed("the node stopped sending".to_owned()))?;
                if read.map_err(|e| failed(e.to_string()))? == 0 {
                    return Err(failed("the connection was closed".to_owned()));
                }
                continue;
            };
            match record {
                Record::Frames(more) => {
                    let (len, at, last_time) =
                        self.of.advance(self.at, more, until).map_err(Error::from_engine)?;
                    if len < more.len() && at.lsn < until {
                        return Err(failed(format!("the node has another history now, seq={until}")));
                    }
                    progress.leases.step();
                    self.frames.extend_from_slice(&more[..len]);
                    (self.at, time) = (at, last_time);
                }
                Record::End(why) => return Err(failed(why.to_owned())),
                _ => {}
            }
            self.buffer.drain(..len);
        }
        Ok((!self.frames.is_empty()).then_some(Frames { bytes: &self.frames, end: (self.at, time) }))
    }
}
