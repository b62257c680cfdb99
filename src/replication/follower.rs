//! Decides what a replica does next.
//!
//! A [`Follower`] returns the next request to the primary ([`Follower::what_next`]), and handles the reply. It has no socket and
//! no clock, so a test can cut, repeat and reorder everything between two nodes.
//!
//! ```text
//! meet      is it the same data set, and can this node hold it?
//!   follow  the frames after the last one that is here       <-+
//!     too old: the primary has pruned the next frames          |
//!   copy    its last snapshot, and the log up to its end     --+
//! ```
//!
//! It never discards frames that are on this node's disk. If the histories differ, it reports that and keeps asking, because
//! only an operator can know which one is right.

mod copy;

use std::time::Duration;

use emberkeep_storage::{
    Engine, Error, ErrorKind, Lsn, UnixMillis,
    internal::{DataSet, Position, SnapshotCopy},
};

use super::record::Record;
pub(crate) use super::{
    limits::Limits,
    status::{Status, last_in_common},
};
use crate::node::replication::{Link, NOT_TRIED, show_id};

/// Pause after the first failure in a row; it doubles with each …
const PAUSE_MIN: Duration = Duration::from_millis(100);
/// … up to this.
const PAUSE_MAX: Duration = Duration::from_secs(5);
/// An upper bound on clock drift between two reports of the primary.
const DRIFT_MAX: Duration = Duration::from_millis(1);
/// A source with older data may have heard no primary, and then reports its own clock. If that is fast, its data look old.
const SOURCE_AGE_MAX: Duration = Duration::from_secs(1);
/// After this many damaged deliveries in a row, the frames must be damaged on the primary.
const DAMAGED_MAX: u32 = 3;
/// The primary verifies its whole snapshot for each description. So one that did not fit is tried this often before the next.
const ROOM_CHECKS_MAX: u32 = 60;

/// A request to the primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Request {
    /// Its [`Status`].
    Status,
    /// Frames after this position, until the connection ends.
    Log(Position),
    /// The description of a snapshot that is newer than this.
    Snapshot(Lsn),
    /// A file of that snapshot, from this byte on.
    File(Lsn, usize, u64),
}

/// The next step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Next {
    /// Ask the primary.
    Ask(Request),
    /// Wait, then call [`Follower::what_next`] again.
    Pause(Duration),
    /// Only an operator can help: see [`Follower::link`].
    Stop,
}

/// Why the primary refused a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The position is not in its history.
    Fork(String),
    /// It has pruned the log after the position, or the snapshot.
    TooOld,
    /// It has another data set.
    OtherData(String),
    /// Something else, such as a wrong peer key.
    Other(String),
}

/// Decides for a replica.
#[derive(Debug)]
pub(crate) struct Follower {
    engine: Engine,
    step: Phase,
    /// Failures in a row.
    failures: u32,
    damaged: u32,
    /// This node's engine has refused the last delivery.
    has_failed_here: bool,
    /// The last delivery did not fit on the disk, for this reason.
    no_room: Option<String>,
    /// The description of a snapshot that did not fit, and how often it was tried since.
    too_large: Option<(Vec<u8>, u32)>,
    link: Link,
    /// The runs of the primary: see [`Status::runs`].
    runs: Vec<(String, u64)>,
    /// Bytes of frames that were applied on this connection.
    taken_bytes: u64,
    /// The last time that the primary has reported on this connection.
    reported: Option<UnixMillis>,
}

#[derive(Debug)]
enum Phase {
    Meet,
    Follow,
    Describe,
    Copy(Box<SnapshotCopy>),
    Stopped,
}

/// What a record means for the connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Taken {
    /// Frames were applied. The LSN and the byte count are to be confirmed to the primary.
    Frames(Lsn, u64),
    /// This node has all data that the sender had. The data of the sender was this old.
    Current(Duration),
    /// There is nothing to report.
    Nothing,
    /// The primary accepts no more writes, and this node has everything.
    Released,
}

impl Follower {
    /// For a replica.
    pub(crate) fn new(engine: Engine) -> Follower {
        Follower {
            engine,
            step: Phase::Meet,
            failures: 0,
            damaged: 0,
            has_failed_here: false,
            no_room: None,
            too_large: None,
            link: Link::Connecting(NOT_TRIED.to_owned()),
            runs: Vec::new(),
            taken_bytes: 0,
            reported: None,
        }
    }

    /// The state of the connection, for status reports.
    pub(crate) fn link(&self) -> &Link {
        &self.link
    }

    /// Why the last step has found no room on the disk.
    pub(super) fn no_room(&self) -> Option<&str> {
        self.no_room.as_deref()
    }

    /// The next step to take. A complete copy is loaded first, which calls `on_step` often.
    pub(super) fn what_next(&mut self, on_step: &(dyn Fn() + Sync)) -> Next {
        self.no_room = None;
        let position = self.engine.position().wait();
        match &self.step {
            Phase::Stopped => Next::Stop,
            Phase::Meet => Next::Ask(Request::Status),
            Phase::Describe => match self.too_large.take().filter(|(_, checks)| *checks < ROOM_CHECKS_MAX) {
                Some((description, checks)) => {
                    self.described(Some(&description));
                    self.too_large.iter_mut().for_each(|(_, again)| *again = checks + 1);
                    Next::Pause(Duration::ZERO)
                }
                None => Next::Ask(Request::Snapshot(self.engine.stats().appended)),
            },
            Phase::Follow => match position {
                Ok(position) => self.ask_for_log(position),
                Err(error) => self.stop(&error),
            },
            Phase::Copy(copy) => match (copy.missing(), copy.missing_log()) {
                (Some((file, from, _)), _) => Next::Ask(Request::File(copy.begin(), file, from)),
                (None, Some(after)) => self.ask_for_log(after),
                (None, None) => self.finish_copy(on_step),
            },
        }
    }

    /// Begins a new connection.
    fn ask_for_log(&mut self, position: Position) -> Next {
        (self.taken_bytes, self.reported) = (0, None);
        Next::Ask(Request::Log(position))
    }

    /// How long to wait after a failure before [`what_next`](Self::what_next) is asked again.
    pub(crate) fn pause(&self) -> Duration {
        match &self.link {
            Link::Refused(_) | Link::OtherData(_) => PAUSE_MAX,
            _ => PAUSE_MIN.saturating_mul(1 << self.failures.clamp(1, 16).saturating_sub(1)).min(PAUSE_MAX),
        }
    }

    /// Handles the status of the primary. `limits` are those of this node.
    ///
    /// # Errors
    /// Why this node cannot follow it.
    pub(crate) fn met(&mut self, status: &Status, limits: Limits) -> Result<(), Refusal> {
        let own = self.engine.data_set();
        let refusal = match (status.data_set(), own) {
            (Err(what), _) => Some(what),
            (_, Err(error)) => Some(error.to_string()),
            (Ok(its), Ok(own)) if its != own => {
                return Err(Refusal::OtherData(self.other_data_set(status, its, own)));
            }
            // A member gets the limit of its set with the data.
            _ if self.engine.is_member() => None,
            _ => limits.refusal(status.limits),
        };
        self.runs.clone_from(&status.runs);
        match refusal {
            Some(what) => Err(Refusal::Other(what)),
            None => {
                self.step = Phase::Follow;
                Ok(())
            }
        }
    }

    fn last_in_common(&self) -> Option<u64> {
        last_in_common(&self.engine.runs(), &self.runs)
    }

    /// Whether the primary has every write of this node, and lacks only the first frame of a run. This happens if an old
    /// primary restarts before it knows its successor. Copying a snapshot of the successor then loses nothing.
    fn has_only_begun(&self) -> bool {
        let (lsn, run) = self.engine.last_change();
        self.runs.iter().any(|(id, last)| *id == show_id(run) && lsn.0 <= *last)
    }

    fn other_data_set(&self, status: &Status, its: DataSet, own: DataSet) -> String {
        let here =
            self.engine.position().wait().map_or_else(|e| e.to_string(), |position| position.to_string());
        let there = &status.position;
        format!(
            "the primary has another data set, so this replica keeps and serves its own data: the disk of the \
             primary was lost or replaced. To continue with the data of this node, promote it. To follow the primary, \
             start this node with an empty directory. here={own:?} at {here}, there={its:?} at {there}"
        )
    }

    /// Notes that frames have arrived. Readers see them before [`take`](Self::take) returns, so the link must be up by then.
    pub(crate) fn frames_arrive(&mut self) {
        if !self.has_failed_here && self.copy().is_none() {
            self.link = Link::Following;
        }
    }

    /// Handles a record of the primary.
    ///
    /// # Errors
    /// Why the connection must be closed. Frames that were applied before stay.
    pub(crate) fn take(&mut self, record: Record<'_>) -> Result<Taken, String> {
        match record {
            _ if self.has_copied_log() => Err("the copy is complete, and is loaded next".to_owned()),
            Record::Frames(frames) if self.copy().is_some() => self.take_for_copy(frames),
            Record::Position(..) if self.copy().is_some() => Ok(Taken::Nothing),
            Record::Frames(frames) => match self.engine.follow(frames) {
                Ok(position) => {
                    (self.failures, self.damaged, self.link) = (0, 0, Link::Following);
                    self.has_failed_here = false;
                    self.taken_bytes += frames.len() as u64;
                    Ok(Taken::Frames(position.lsn, self.taken_bytes))
                }
                Err(error) => {
                    self.failed_here(&error);
                    Err(error.to_string())
                }
            },
            Record::Position(lsn, now, age) => {
                (self.failures, self.link) = (0, Link::Following);
                self.set_time(now, age);
                Ok(if self.has(lsn) { Taken::Current(age) } else { Taken::Nothing })
            }
            Record::End(why) => Err(format!("the primary has ended the connection: {why}")),
            Record::Released => Ok(Taken::Released),
            Record::Applied(..) | Record::TakeOver => {
                Err("the primary sent a record that only replicas send".to_owned())
            }
        }
    }

    fn has(&self, lsn: Lsn) -> bool {
        self.engine.stats().appended >= lsn
    }

    fn set_time(&mut self, reported: UnixMillis, source_age: Duration) {
        // A member gets the time through Raft. The source of its copy may be a new leader that has only its own clock so far.
        if self.engine.is_member() {
            return;
        }
        if source_age > SOURCE_AGE_MAX && reported > self.engine.now() {
            return;
        }
        let age_max = match self.reported.replace(reported) {
            // The report may have waited behind frames, or while this process was frozen. So it corrects only drift.
            Some(last) if last <= reported => self.engine.now().since(reported).saturating_sub(DRIFT_MAX),
            // It is the first report, or the sender is a replica that has corrected its own time.
            _ => Duration::ZERO,
        };
        if let Err(error) = self.engine.set_time(reported, age_max) {
            tracing::debug!("the time of the primary is not used: {error}");
        }
    }

    /// Handles a refusal of the primary.
    pub(crate) fn refused(&mut self, refusal: Refusal) {
        match refusal {
            Refusal::TooOld => {
                self.step = Phase::Describe;
                self.failures += 1;
            }
            // The position was that of the copy, so it says nothing about the frames of this node.
            Refusal::Fork(_) if self.copy().is_some() => {
                self.step = Phase::Meet;
                self.failures += 1;
            }
            Refusal::Fork(_) if self.has_only_begun() => {
                self.step = Phase::Describe;
                self.failures += 1;
            }
            Refusal::Fork(what) => {
                let way_out = self.last_in_common().map_or_else(String::new, |lsn| {
                    format!(
                        " To set them aside and follow, start it with --replica-of and --discard-after {lsn}."
                    )
                });
                self.refuse(format!(
                    "this node has writes that its primary does not have.{way_out} The primary says: {what}"
                ));
            }
            Refusal::Other(what) => self.refuse(what),
            Refusal::OtherData(what) => {
                self.refuse(String::new());
                self.link = Link::OtherData(what);
            }
        }
    }

    /// Handles a connection that has failed or ended.
    pub(crate) fn lost(&mut self, why: &str) {
        self.failures += 1;
        if !matches!(self.step, Phase::Copy(_) | Phase::Stopped) {
            self.step = Phase::Meet;
        }
        if !matches!(self.link, Link::Refused(_) | Link::OtherData(_)) && self.no_room.is_none() {
            self.link = Link::Connecting(why.to_owned());
        }
    }

    fn refuse(&mut self, what: String) {
        self.step = Phase::Meet;
        self.failures += 1;
        self.link = Link::Refused(what);
    }

    /// Handles an error of this node's engine.
    fn failed_here(&mut self, error: &Error) {
        self.failures += 1;
        self.has_failed_here = true;
        self.no_room = (error.kind() == ErrorKind::DiskFull).then(|| error.to_string());
        self.step = Phase::Meet;
        match error.kind() {
            ErrorKind::Corrupt => {
                self.damaged += 1;
                if self.damaged >= DAMAGED_MAX {
                    self.step = Phase::Stopped;
                    self.link = Link::Refused(format!(
                        "the primary sends damaged data again and again: check its disk with `wal \
                         verify`, then restart this node: {error}"
                    ));
                }
            }
            // May be temporary: the same data is requested again.
            ErrorKind::Io | ErrorKind::DiskFull | ErrorKind::Overloaded | ErrorKind::Busy => {
                self.link = Link::Connecting(error.to_string());
            }
            ErrorKind::Conflict => self.link = Link::Refused(error.to_string()),
            _ => drop(self.stop(error)),
        }
    }

    fn stop(&mut self, error: &Error) -> Next {
        self.step = Phase::Stopped;
        self.link = Link::Refused(error.to_string());
        Next::Stop
    }
}
