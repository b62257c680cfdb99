//! The primary's side: answers other nodes, and sends them the log.
//!
//! For each replica there is one thread with one buffer. It reads the log from the files, so a slow or stalled replica uses no
//! more memory and delays no client. A snapshot is kept while a replica copies it.
//!
//! A replica answers too: others may follow it.

mod for_backup;
mod retention;

use std::{io, sync::Arc, time::Duration};

use emberkeep_client::internal::Address;
use emberkeep_storage::{
    Engine, Fsync, Lsn,
    internal::{LogReader, Position, Role, SnapshotSource},
};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    sync::{OwnedSemaphorePermit, Semaphore, watch},
    time::{MissedTickBehavior, interval, timeout},
};

pub(crate) use self::for_backup::ForBackup;
use super::{
    limits::Limits,
    record::{self, Record},
    status::Status,
};
use crate::{
    error::{Code, Error, Result},
    node::{
        Node,
        access::Pass,
        operations::UNDO_AFTER,
        replication::{Advertised, Order, REMOVED},
        run_blocking,
        upgrade::too_new,
    },
    sync::Mutex,
};

/// Approximate length of the frames that are sent at once. A longer frame is sent whole.
const FRAMES_LEN: usize = 1 << 20;
/// Interval of the records with the position and the time of the primary.
const POSITION_EVERY: Duration = Duration::from_millis(100);
/// How long the status of a member waits for its last writes.
const COMMIT_WAIT: Duration = Duration::from_millis(500);
/// Each replica takes a thread and some open files.
const REPLICAS_MAX: usize = 16;

/// Answers other nodes that ask for the log or a snapshot of this one.
#[derive(Debug)]
pub(crate) struct Source {
    node: Arc<Node>,
    retained: Mutex<retention::Retained>,
    preparing: for_backup::Preparing,
    /// Places for replicas.
    places: Arc<Semaphore>,
}

/// The receiver of the log.
#[derive(Debug)]
pub(crate) struct Reader {
    /// The addresses of a replica; `None` for a tool.
    pub replica: Option<Advertised>,
    /// The memory limit of a read replica, to which a derived limit of this node yields.
    pub max_memory: u64,
    /// The proof of its API key, if it is no peer. The connection ends when the key is revoked.
    pub pass: Option<Pass>,
}

impl Source {
    /// Answers for this node.
    pub(crate) fn new(node: Arc<Node>) -> Source {
        Source {
            node,
            retained: Mutex::default(),
            preparing: Default::default(),
            places: Arc::new(Semaphore::new(REPLICAS_MAX)),
        }
    }

    fn engine(&self) -> &Engine {
        self.node.engine()
    }

    /// The [`Status`] of this node.
    ///
    /// # Errors
    /// `InvalidArgument` if it keeps no log; `WalWriteFailed`.
    pub(crate) async fn status(&self) -> Result<Status> {
        let position = tokio::select! {
            position = self.engine().position() => position.map_err(Error::from_engine)?,
            // The quorum may need the very member that asks, because it has to copy the data.
            () = tokio::time::sleep(COMMIT_WAIT), if self.node.log().is_member() => self.engine().agreed_position(),
        };
        let status = Status {
            // A replica that takes over will be the primary itself, so it names none.
            primary: match &*self.node.log().replication().orders().borrow() {
                Order::Follow(primary) => Some(primary.to_name()),
                _ => None,
            },
            resp: self.node.log().names().resp.clone(),
            members: self
                .node
                .log()
                .replica_set()
                .members
                .values()
                .map(|member| member.http.to_string())
                .collect(),
            limits: Limits::to_hold(&self.node),
            ..Status::of(self.engine(), position).map_err(Error::from_engine)?
        };
        let node = self.node.clone();
        let is_promoted = run_blocking(move || node.topology().decision()).await?.left.is_some();
        let was_promoted = is_promoted && self.node.topology().authority().may_announce();
        Ok(Status { was_promoted, ..status }.with_topology(&self.node))
    }

    /// The description of the last snapshot, which is kept from now on until no node has fetched from it for a while. If it
    /// is not newer than `after`, a new one is taken first. `None` if there is still none.
    ///
    /// # Errors
    /// `Recovering` on a replica that is not complete itself; `Io`; the errors of taking a snapshot.
    pub(crate) fn snapshot(&self, after: Lsn) -> Result<Option<Vec<u8>>> {
        let snapshot = newer_snapshot(self.engine(), after).map_err(Error::from_engine)?;
        Ok(snapshot.map(|snapshot| self.keep(snapshot)))
    }

    /// A place for one more replica.
    ///
    /// # Errors
    /// `Overloaded` if there is none.
    pub(crate) fn place(&self) -> Result<OwnedSemaphorePermit> {
        let place = self.places.clone().try_acquire_owned();
        place.map_err(|_| {
            Error::new(Code::Overloaded, format!("{REPLICAS_MAX} replicas follow this node already"))
        })
    }

    /// The log after a position.
    ///
    /// # Errors
    /// `Fork` if the position is not in the history of this node; `TooOld`; `InvalidArgument` without a log.
    pub(crate) fn log(&self, after: Position) -> Result<LogReader> {
        self.engine().read_log(after).map_err(|error| {
            let error = Error::from_engine(error);
            if error.code() != Code::Fork {
                return error;
            }
            if self.node.log().role() == Role::Replica && after.lsn > self.engine().stats().durable {
                // For example after a promotion, before the new primary has begun its term.
                return Error::new(Code::Recovering, "this replica does not have the log up to there yet");
            }
            let own = self.engine().position().wait().map_or_else(|e| e.to_string(), |own| own.to_string());
            let what = "the other node has frames that are not in the history of this one";
            Error::new(Code::Fork, format!("{what}, position={after} here={own}"))
        })
    }

    /// Sends the log until either side ends the connection, or an upgrade exceeds the `format_max` of the reader. One frame may take
    /// minutes, so only a reader that takes no bytes for 20 s is disconnected.
    async fn ship(&self, io: impl AsyncRead + AsyncWrite, log: LogReader, reader: Reader, format_max: u16) {
        let Reader { replica, max_memory, pass } = reader;
        let address = replica.as_ref().map(|replica| replica.http.clone());
        let name = address.as_ref().map_or_else(|| "none, a copy or a backup".to_owned(), Address::to_string);
        tracing::info!("the log is sent to another node, replica={name} after={}", log.position().lsn);
        // Before it receives a frame, because it could be promoted from then on.
        let is_member =
            |at: &&Address| self.node.log().replica_set().members.values().any(|it| it.http == **at);
        let read_replica = address.as_ref().filter(|at| !is_member(at));
        if let Some(Err(error)) = read_replica.map(|address| self.node.topology().remember_replica(address)) {
            tracing::warn!("after a restart this node will not ask {name} whether it was promoted: {error}");
        }
        let join = |replica| {
            self.node.log().replica_joined(
                replica,
                log.position().lsn,
                log.bytes_behind().unwrap_or(0),
                (format_max, max_memory),
            )
        };
        let id = replica.map(join);
        let (from, to) = tokio::io::split(io);
        // Where this node's log ends, if it hands over its role.
        let end = watch::Sender::new(None);
        let why = tokio::select! {
            why = self.send(to, log, (id, format_max), end.subscribe(), pass.as_ref()) => why,
            why = self.listen(from, id, address.as_ref(), &end) => why,
        };
        if let Some(id) = id {
            self.node.log().replication().leave(id);
        }
        tracing::info!("the log is not sent any more, replica={name} because={why}");
    }

    async fn send(
        &self,
        mut to: impl AsyncWrite + Unpin,
        mut log: LogReader,
        (id, format_max): (Option<u64>, u16),
        end: watch::Receiver<Option<Lsn>>,
        pass: Option<&Pass>,
    ) -> String {
        let mut positions = interval(POSITION_EVERY);
        positions.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let (mut frames, mut small, mut is_released) = (Vec::new(), Vec::new(), false);
        let role = self.node.log().role();
        // A replica learns of a new version from the status.
        let format = self.node.config().format_version();
        loop {
            small.clear();
            frames.clear();
            if !is_released && end.borrow().is_some_and(|end| log.position().lsn >= end) {
                // The replica closes the connection when it has read this. If this node closed it, the records that are still
                // in flight would be lost as soon as the replica confirms anything.
                is_released = true;
                Record::Released.encode(&mut small);
            } else {
                tokio::select! {
                    ready = log.ready(), if !is_released => {
                        match ready.and_then(|()| log.read(&mut frames, FRAMES_LEN)) {
                            Ok(()) if frames.is_empty() => continue,
                            Ok(()) => small.extend_from_slice(&record::head_of_frames(frames.len())),
                            Err(error) => Record::End(&error.to_string()).encode(&mut small),
                        }
                    }
                    _ = positions.tick() => if self.node.log().was_removed() {
                        Record::End(REMOVED).encode(&mut small);
                    } else if self.node.log().role() != role && end.borrow().is_none() {
                        // Makes the other node ask again which one is the primary.
                        Record::End("the role of this node has changed").encode(&mut small);
                    } else if id.is_some() && self.node.config().format_version() > format {
                        Record::End("the format of the data set was upgraded").encode(&mut small);
                    } else {
                        if self.node.storage().settings().fsync == Fsync::Never {
                            // Else nothing would be durable before a log file is full.
                            self.node.log().request(self.node.log().barrier_now());
                        }
                        let durable = self.engine().stats().durable;
                        if let Some(id) = id {
                            self.node.log().announced_to_replica(id, durable);
                        }
                        let age = self.node.log().staleness().unwrap_or_default();
                        Record::Position(durable, self.engine().now(), age).encode(&mut small);
                    }
                }
            }
            // After the read, because these frames may be newer than a revocation.
            if let Err(revoked) = self.node.access().check_log_reader(pass).await {
                return revoked.detail().to_owned();
            }
            // After the read: the mark precedes the first frame that needs it.
            if self.node.config().format_version() > format_max {
                small.clear();
                frames.clear();
                Record::End(&too_new(self.node.config().format_version(), format_max)).encode(&mut small);
            }
            let ends = small[4] == 3;
            let write = async {
                write_patiently(&mut to, &small).await?;
                write_patiently(&mut to, &frames).await?;
                timeout(UNDO_AFTER, to.flush()).await?
            };
            match write.await {
                Err(error) => return error.to_string(),
                Ok(()) if ends => {
                    // Lets the other node read the last record.
                    to.shutdown().await.ok();
                    return "this node has ended the connection".to_owned();
                }
                Ok(()) => {}
            }
            // Releases the memory of a very long frame.
            frames.shrink_to(2 * FRAMES_LEN);
        }
    }

    /// Handles the records of the replica.
    async fn listen(
        &self,
        mut from: impl AsyncRead + Unpin,
        id: Option<u64>,
        replica: Option<&Address>,
        end: &watch::Sender<Option<Lsn>>,
    ) -> String {
        let mut buffer = Vec::new();
        loop {
            match record::decode(&buffer) {
                Ok(Some((Record::Applied(lsn, bytes), len))) => {
                    if let Some(id) = id {
                        self.node.log().replica_confirmed(id, lsn, bytes);
                    }
                    buffer.drain(..len);
                }
                Ok(Some((Record::TakeOver, len))) => {
                    let Some(successor) = replica else {
                        return "it asked to take over, but has not sent its address".to_owned();
                    };
                    match self.node.topology().hand_over(successor.clone()) {
                        Ok(position) => end.send_replace(Some(position.lsn)),
                        Err(error) => return format!("this node cannot hand over: {error}"),
                    };
                    buffer.drain(..len);
                }
                // A replica sends no frames, so all of its records are short.
                Ok(Some(_)) | Err(record::Malformed) => return "it sent an invalid record".to_owned(),
                Ok(None) if buffer.len() > 8192 => return "it sent an invalid record".to_owned(),
                Ok(None) => match from.read_buf(&mut buffer).await {
                    Ok(0) => return "it has closed the connection".to_owned(),
                    Err(error) => return error.to_string(),
                    Ok(_) => {}
                },
            }
        }
    }
}

/// Fails if the reader takes nothing for [`UNDO_AFTER`], because its connection keeps the log from being pruned.
async fn write_patiently(to: &mut (impl AsyncWrite + Unpin), mut bytes: &[u8]) -> io::Result<()> {
    while !bytes.is_empty() {
        match timeout(UNDO_AFTER, to.write(bytes)).await?? {
            0 => return Err(io::ErrorKind::WriteZero.into()),
            len => bytes = &bytes[len..],
        }
    }
    Ok(())
}

/// The last snapshot. If it is not newer than `after`, a new one is taken first.
pub(super) fn newer_snapshot(
    engine: &Engine,
    after: Lsn,
) -> emberkeep_storage::Result<Option<SnapshotSource>> {
    match engine.snapshot_source()? {
        Some(snapshot) if snapshot.begin() > after => Ok(Some(snapshot)),
        _ => engine.checkpoint().and_then(|_| engine.snapshot_source()),
    }
}

/// Sends the log from a thread of its own, so that load on the API cannot delay it. `open` is called in the runtime of that thread, and
/// returns the connection.
pub(crate) fn ship_in_thread<C: AsyncRead + AsyncWrite>(
    source: Arc<Source>,
    open: impl FnOnce() -> io::Result<C> + Send + 'static,
    log: LogReader,
    (reader, format_max): (Reader, u16),
    place: OwnedSemaphorePermit,
) -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let run = move || {
        runtime.block_on(async {
            match open() {
                Ok(io) => source.ship(io, log, reader, format_max).await,
                Err(error) => tracing::warn!("a replica cannot be served: {error}"),
            }
        });
        drop(place);
    };
    std::thread::Builder::new().name("source".to_owned()).spawn(run).map(drop)
}
