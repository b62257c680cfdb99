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
//! A copy replaces the data of this node only when it needs nothing more from the primary.
//!
//! It never discards frames that are on this node's disk. If the histories differ, it reports that and keeps asking, because
//! only an operator can know which one is right.

use std::{str, time::Duration};

use emberkeep_storage::{
    DataSet, Engine, Error, ErrorKind, Lsn, Position, Role, Settings, SnapshotCopy, UnixMillis,
};
use serde::{Deserialize, Serialize};

use super::record::Record;
use crate::node::{
    replication::{Link, NOT_TRIED, show_id},
    role_name,
    set_settings::is_nearly,
};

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

/// Runs that a node reports, so that another one can find where their histories diverge.
const RUNS_MAX: usize = 100;

/// A request to the primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Request {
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
pub enum Next {
    /// Ask the primary.
    Ask(Request),
    /// Wait, then call [`Follower::what_next`] again.
    Pause(Duration),
    /// Only an operator can help: see [`Follower::link`].
    Stop,
}

/// What a node reports about its data set and its role.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Status {
    /// The id of the data set, in hexadecimal.
    pub data_set: String,
    /// Its salt, in hexadecimal. Secret, so only peers get it.
    pub salt: String,
    /// `primary` or `replica`.
    pub role: String,
    /// The position of its last durable frame.
    pub position: String,
    /// The node that it follows.
    pub primary: Option<String>,
    /// Where clients reach its Redis port.
    pub resp: Option<String>,
    /// The limits of its entries.
    pub limits: Limits,
    /// The addresses of the replica set that it is in: each member has the same log.
    #[serde(default)]
    pub members: Vec<String>,
    /// The last runs that have written its history, newest first: the id of each, and its last frame there.
    pub runs: Vec<(String, u64)>,
    /// An operator has promoted this node, so it replaces another one.
    #[serde(default)]
    pub was_promoted: bool,
}

/// The last frame that two histories have in common, according to their runs. `own` is as [`Engine::runs`], `its` as
/// [`Status::runs`].
pub fn last_in_common(own: &[([u8; 16], Lsn)], its: &[(String, u64)]) -> Option<u64> {
    own.iter().rev().find_map(|(id, last)| {
        let (_, its_last) = its.iter().find(|(its, _)| *its == show_id(*id))?;
        Some(last.0.min(*its_last))
    })
}

/// Limits that a replica must allow too, because it has to hold what its primary holds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Limits {
    /// Bytes of all entries.
    pub max_memory: Option<u64>,
    /// Number of entries.
    pub max_items: Option<u64>,
    /// Longest key in bytes.
    pub max_key: u64,
    /// Longest value in bytes.
    pub max_value: u64,
}

impl Limits {
    /// The limits of a node.
    pub fn of(settings: &Settings) -> Limits {
        Limits {
            max_memory: settings.max_bytes,
            max_items: settings.max_items,
            max_key: settings.max_key_bytes as u64,
            max_value: settings.max_value_bytes as u64,
        }
    }

    /// The current limits of an engine, whose memory limit may have changed since the start.
    fn in_force(engine: &Engine) -> Limits {
        Limits { max_memory: engine.stats().max_bytes, ..Limits::of(engine.settings()) }
    }

    /// Why a replica with these limits cannot follow a primary with those. `None` if it can.
    pub fn refusal(self, primary: Limits) -> Option<String> {
        let is_lower =
            |own: Option<u64>, its: Option<u64>| own.is_some_and(|own| its.is_none_or(|its| its > own));
        // A share of the memory varies by some pages even between equal machines. A start tolerates an excess of a 32nd.
        let max_memory = self.max_memory.map(|own| own.saturating_add(own / 50));
        let is_enough = !is_lower(max_memory, primary.max_memory);
        let own = if is_enough { Limits { max_memory: primary.max_memory, ..self } } else { self };
        let lower = own.first(primary, is_lower)?;
        Some(format!(
            "a replica must be able to hold what its primary holds: {lower}; start this node with at least the limit of its \
             primary"
        ))
    }

    /// The first limit that differs, with both values.
    pub fn difference(self, other: Limits) -> Option<String> {
        self.first(other, |own, its| own != its)
    }

    /// The first limit that differs between two members of a replica set. Their memory may differ slightly: the
    /// set uses the lowest limit.
    pub(crate) fn mismatch(self, other: Limits) -> Option<String> {
        let is_close = self.max_memory.zip(other.max_memory).is_some_and(|(own, its)| is_nearly(own, its));
        if is_close { Limits { max_memory: other.max_memory, ..self } } else { self }.difference(other)
    }

    fn first(self, other: Limits, is_meant: impl Fn(Option<u64>, Option<u64>) -> bool) -> Option<String> {
        let text = |max: Option<u64>| max.map_or_else(|| "none".to_owned(), |max| max.to_string());
        let table = [
            ("--max-memory", self.max_memory, other.max_memory),
            ("--max-items", self.max_items, other.max_items),
            ("the longest key", Some(self.max_key), Some(other.max_key)),
            ("the longest value", Some(self.max_value), Some(other.max_value)),
        ];
        let (name, own, its) = table.into_iter().find(|(_, own, its)| is_meant(*own, *its))?;
        Some(format!("{name} is {} here and {} there", text(own), text(its)))
    }
}

impl Status {
    /// The node of this engine, whose last durable frame is at `position`. `primary`, `resp` and `members` are left out: the
    /// engine does not know them.
    ///
    /// # Errors
    /// `Invalid` if it keeps no log.
    pub fn of(engine: &Engine, position: Position) -> Result<Status, Error> {
        let DataSet { id, salt } = engine.data_set()?;
        let runs = engine.runs();
        Ok(Status {
            data_set: show_id(id),
            salt: format!("{salt:016x}"),
            role: role_name(engine.role()).to_owned(),
            position: position.to_string(),
            primary: None,
            resp: None,
            limits: Limits::in_force(engine),
            members: Vec::new(),
            runs: runs.iter().rev().take(RUNS_MAX).map(|(id, last)| (show_id(*id), last.0)).collect(),
            was_promoted: false,
        })
    }

    /// Whether the node takes writes.
    pub(crate) fn is_primary(&self) -> bool {
        self.role == role_name(Role::Primary)
    }

    /// The data set of the node.
    ///
    /// # Errors
    /// A text, if its id or salt is malformed.
    pub fn data_set(&self) -> Result<DataSet, String> {
        let id = u128::from_str_radix(&self.data_set, 16);
        let salt = u64::from_str_radix(&self.salt, 16);
        match (id, salt) {
            (Ok(id), Ok(salt)) => Ok(DataSet { id: id.to_be_bytes(), salt }),
            _ => Err("the primary sent a malformed data set id".to_owned()),
        }
    }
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
pub struct Follower {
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
pub enum Taken {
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
    pub fn new(engine: Engine) -> Follower {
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
    pub fn link(&self) -> &Link {
        &self.link
    }

    /// The copy that has not replaced the data of this node yet.
    pub(super) fn copy(&self) -> Option<&SnapshotCopy> {
        if let Phase::Copy(copy) = &self.step { Some(copy) } else { None }
    }

    /// Whether that copy has its log, so that the connection for it is to be closed.
    pub(super) fn has_copied_log(&self) -> bool {
        self.copy().is_some_and(|copy| copy.missing_log().is_none())
    }

    /// Why the last step has found no room on the disk.
    pub(super) fn no_room(&self) -> Option<&str> {
        self.no_room.as_deref()
    }

    /// The next step to take.
    pub fn what_next(&mut self) -> Next {
        self.what_next_with(&|| {})
    }

    /// The next step to take. A complete copy is loaded first, which calls `on_step` often.
    pub(super) fn what_next_with(&mut self, on_step: &(dyn Fn() + Sync)) -> Next {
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
    pub fn pause(&self) -> Duration {
        match &self.link {
            Link::Refused(_) | Link::OtherData(_) => PAUSE_MAX,
            _ => PAUSE_MIN.saturating_mul(1 << self.failures.clamp(1, 16).saturating_sub(1)).min(PAUSE_MAX),
        }
    }

    /// Handles the status of the primary.
    ///
    /// # Errors
    /// Why this node cannot follow it.
    pub fn met(&mut self, status: &Status) -> Result<(), Refusal> {
        let own = self.engine.data_set();
        let refusal = match (status.data_set(), own) {
            (Err(what), _) => Some(what),
            (_, Err(error)) => Some(error.to_string()),
            (Ok(its), Ok(own)) if its != own => {
                return Err(Refusal::OtherData(self.other_data_set(status, its, own)));
            }
            // A member gets the limit of its set with the data.
            _ if self.engine.is_member() => None,
            _ => {
                // The pressure of a container may have lowered its limit, but a replica evicts nothing.
                let own = Limits::in_force(&self.engine);
                Limits { max_memory: own.max_memory.max(self.engine.settings().max_bytes), ..own }
                    .refusal(status.limits)
            }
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

    /// Handles the description of the snapshot. `None`: there is no snapshot.
    pub fn described(&mut self, description: Option<&[u8]>) {
        let Some(description) = description else {
            // The log holds everything after all.
            self.step = Phase::Follow;
            return;
        };
        match self.engine.copy_snapshot(description) {
            Ok(copy) => {
                self.link = Link::Copying(copy.progress().0, copy.progress().1);
                self.step = Phase::Copy(Box::new(copy));
            }
            // This node already has everything that is in the snapshot: ask for the log again.
            Err(error) if error.kind() == ErrorKind::Invalid => {
                self.step = Phase::Follow;
                self.failures += 1;
            }
            Err(error) => {
                self.failed_here(&error);
                // The primary answers, so requests can still be forwarded to it.
                if let (Some(_), Ok((snapshot, _))) = (&self.no_room, SnapshotCopy::describe(description)) {
                    self.link = Link::Copying(0, snapshot.bytes);
                    self.too_large = Some((description.to_vec(), 0));
                }
            }
        }
    }

    /// Handles the next bytes of the requested file. Returns whether to read on.
    pub fn received(&mut self, bytes: &[u8]) -> bool {
        let Phase::Copy(copy) = &mut self.step else { return false };
        match copy.write(bytes) {
            Ok(()) => {
                let (done, total) = copy.progress();
                (self.failures, self.link) = (0, Link::Copying(done, total));
                true
            }
            Err(error) => {
                self.failed_here(&error);
                false
            }
        }
    }

    /// Stores frames that the copy needs.
    fn take_for_copy(&mut self, frames: &[u8]) -> Result<Taken, String> {
        let Phase::Copy(copy) = &mut self.step else { unreachable!("the caller has checked the phase") };
        let (written, (done, total)) = (copy.write_log(frames), copy.progress());
        self.link = Link::Copying(done, total);
        match &written {
            Ok(()) => self.failures = 0,
            // The copy continues at this frame when there is room.
            Err(error) if error.kind() == ErrorKind::DiskFull => self.no_room = Some(error.to_string()),
            Err(error) => self.failed_here(error),
        }
        written.map(|()| Taken::Nothing).map_err(|error| error.to_string())
    }

    fn finish_copy(&mut self, on_step: &(dyn Fn() + Sync)) -> Next {
        let Phase::Copy(copy) = std::mem::replace(&mut self.step, Phase::Follow) else { return Next::Stop };
        match copy.finish_with(&|_| {}, on_step) {
            Ok(position) => self.ask_for_log(position),
            Err(error) => {
                self.failed_here(&error);
                if matches!(self.step, Phase::Stopped) { Next::Stop } else { Next::Pause(self.pause()) }
            }
        }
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
    pub fn take(&mut self, record: Record<'_>) -> Result<Taken, String> {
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
    pub fn refused(&mut self, refusal: Refusal) {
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
    pub fn lost(&mut self, why: &str) {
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
