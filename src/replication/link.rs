//! The thread of a replica: moves bytes between its primary and the [`Follower`], which decides.
//!
//! It has a runtime of its own, and calls the blocking engine in it. While the disk is busy, the next frames wait in the
//! buffers of the connection. This backpressure keeps the primary from sending faster than this node can store.

use std::{future::poll_fn, io, pin::pin, sync::Arc, task::Poll, time::Duration};

use emberkeep_client::internal::{Address, PeerKey};
use emberkeep_storage::{Lsn, internal::SnapshotCopy};
use futures_util::FutureExt;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    sync::watch,
    time::{Instant, sleep, timeout},
};

use super::{
    copying::Copying,
    follower::{Follower, Next, Refusal, Request, Taken},
    lease::{Lease, Terms},
    limits::{self, Limits},
    peer::{
        NoReply::{self, Lost, NotReady, Refused},
        Peer, Records,
    },
    record::{self, Record},
    sources,
    status::Status,
};
use crate::{
    error::{Error, Result},
    node::{
        Node,
        replication::{HandOver, Link, NOT_TRIED, Order},
        upgrade::UPGRADE_PATH,
    },
};

/// The primary sends something every 100 ms.
const SILENCE_MAX: Duration = Duration::from_secs(5);
/// A replica that cannot reach its member of a replica set for this time follows another member.
const LOST_MAX: Duration = Duration::from_secs(3);
/// Bytes that are read from the connection at once.
const READ_LEN: usize = 256 << 10;
/// Frames are collected up to this length before they are appended, so that many share one sync.
const GATHER_LEN: usize = 8 << 20;
/// Connections that may be lost while the primary hands over. It is asked again after each, if it can be reached.
const HAND_OVER_RETRIES: u32 = 3;
/// A hand-over has failed if the primary sends no frame for this time.
const HAND_OVER_MAX: Duration = Duration::from_secs(10);
/// Pause between two attempts to reach a primary for the first time.
const AGAIN: Duration = Duration::from_secs(2);
/// A failed copy stays listed this long, because its next attempt may have another source.
const NEXT_ATTEMPT_WITHIN: Duration = Duration::from_secs(5);

/// Starts the thread. It follows [`Order`]s until the process ends.
///
/// # Errors
/// `Io` if the system refuses a thread.
pub(crate) fn start(node: Arc<Node>, key: Option<PeerKey>) -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let run = move || node.clone().run_thread(|| runtime.block_on(run(&node, key.as_ref()).boxed_local()));
    std::thread::Builder::new().name("replica".to_owned()).spawn(run).map(drop)
}

/// Asks a primary for its status until it answers: a new directory becomes a copy of its data. If several nodes have the same
/// data, the first answer counts. `waiting` is called with each failure of the first node.
///
/// # Errors
/// If a node refuses, for example because it does not know this one.
pub(crate) async fn first_contact(
    primaries: &[Address],
    key: Option<&PeerKey>,
    waiting: impl Fn(&str),
) -> Result<Status> {
    loop {
        for (at, primary) in primaries.iter().enumerate() {
            match Peer::new(primary.clone(), key.cloned()).status().await {
                Ok(answer) => return Ok(answer),
                Err(Refused(Refusal::Fork(what) | Refusal::Other(what) | Refusal::OtherData(what))) => {
                    return Err(Error::invalid(what));
                }
                Err(Refused(Refusal::TooOld)) => return Err(Error::invalid("the primary has no log")),
                // The other nodes may still be waiting too.
                Err(Lost(why) | NotReady(why)) if at == 0 => waiting(&why),
                Err(Lost(_) | NotReady(_)) => {}
            }
        }
        sleep(AGAIN).await;
    }
}

async fn run(node: &Node, key: Option<&PeerKey>) {
    let (mut orders, mut copying) = (node.log().replication().orders(), None);
    loop {
        let order = orders.borrow_and_update().clone();
        match &order {
            Order::Follow(primary) | Order::TakeOver(primary) => {
                let connection = Connection::new(node, primary.clone(), key.cloned(), orders.clone());
                copying = tokio::select! {
                    last = Connection { copying, ..connection }.follow() => last.filter(Copying::has_failed),
                    never = sources::refresh(node, primary, key) => match never {},
                };
            }
            Order::Idle if copying.is_some() => {
                if timeout(NEXT_ATTEMPT_WITHIN, orders.changed()).await.is_err() {
                    copying = None;
                }
                continue;
            }
            Order::Idle => copying = None,
        }
        // Waits for the event, not for a different order: it may have been changed and changed back meanwhile.
        if orders.changed().await.is_err() {
            return;
        }
    }
}

/// The connection to one primary, for as long as this node is to follow it.
struct Connection<'a> {
    node: &'a Node,
    primary: Address,
    peer: Peer,
    orders: watch::Receiver<Order>,
    follower: Follower,
    key: Option<PeerKey>,
    /// The lineage of the primary, which this node joins when their histories match.
    lineage: String,
    /// The copy that is running, and its lease on the primary.
    copying: Option<Copying>,
    lease: Option<Lease>,
    /// Frames of consecutive records, appended together. Reused, because allocating costs more than copying.
    frames: Vec<u8>,
}

impl<'a> Connection<'a> {
    fn new(node: &'a Node, primary: Address, key: Option<PeerKey>, orders: watch::Receiver<Order>) -> Self {
        let peer = Peer::new(primary.clone(), key.clone());
        let follower = Follower::new(node.engine().clone());
        Connection {
            node,
            primary,
            peer,
            orders,
            follower,
            key,
            lineage: String::new(),
            copying: None,
            lease: None,
            frames: Vec::new(),
        }
    }

    fn is_wanted(&self) -> bool {
        matches!(&*self.orders.borrow(), Order::Follow(a) | Order::TakeOver(a) if *a == self.primary)
    }

    /// Whether an operator promotes this node.
    fn takes_over(&self) -> bool {
        matches!(&*self.orders.borrow(), Order::TakeOver(_))
    }

    /// The next step of the follower. Begins to report a copy if this is one.
    fn what_next(&mut self) -> Next {
        let (node, copying) = (self.node, &self.copying);
        let next = self.follower.what_next(&|| {
            node.log().replication().note_received();
            copying.iter().for_each(Copying::step);
        });
        let is_copy = match next {
            Next::Ask(Request::Snapshot(_)) => true,
            Next::Ask(Request::Log(after)) if after.lsn == Lsn::ZERO => true,
            _ => node.log().is_member(),
        };
        if is_copy {
            self.copying.get_or_insert_with(|| Copying::begin(node));
        }
        self.update_lease();
        next
    }

    /// Keeps on the primary what the copy needs next, unless only an operator can make it continue.
    fn update_lease(&mut self) {
        let is_refused = matches!(self.follower.link(), Link::Refused(_) | Link::OtherData(_));
        if is_refused || self.copying.as_ref().is_none_or(Copying::lacks_room) {
            self.lease = None;
            return;
        }
        let snapshot = self.follower.copy().map(SnapshotCopy::begin);
        let after = snapshot.unwrap_or_else(|| self.node.storage().stats().durable);
        let terms = Terms { after, snapshot, ..Terms::default() };
        let begin = || Lease::begin(Peer::new(self.primary.clone(), self.key.clone()), terms);
        self.lease.get_or_insert_with(begin).change(|old| *old = terms);
    }

    /// Reports what has kept the last step from advancing the copy.
    fn note_obstacle(&mut self) {
        match (&mut self.copying, self.follower.no_room(), self.follower.link()) {
            (Some(copying), Some(why), _) => {
                // The source answers, so a member gains nothing from a new attempt.
                self.node.log().replication().note_received();
                copying.found_no_room(why);
            }
            (Some(copying), _, Link::Refused(why) | Link::OtherData(why)) => copying.failed(why, false),
            _ => {}
        }
    }

    /// Returns the copy that was running at the end.
    async fn follow(mut self) -> Option<Copying> {
        let (mut connections_lost, mut lost_at) = (0, None::<Instant>);
        while self.is_wanted() {
            // Whether the primary can still hand over, if this node takes over; if not, why.
            let (mut can_hand_over, mut outcome) = (false, HandOver::NoAnswer);
            let next = self.what_next();
            let has_copy = self.follower.copy().is_some();
            let pause = match next {
                Next::Ask(request) => match self.ask(request).await {
                    Ok(()) => {
                        // A member may answer with its status, and yet lack the log that this node needs.
                        lost_at.take_if(|_| !matches!(request, Request::Status));
                        can_hand_over = matches!(request, Request::Status | Request::Log(_)) && !has_copy;
                        // The primary has answered, so it still takes writes.
                        outcome = HandOver::Refused;
                        Duration::ZERO
                    }
                    Err(no_reply) => {
                        if self.takes_over()
                            && matches!((request, &no_reply), (Request::Log(_), Lost(_) | NotReady(_)))
                        {
                            // It may have handed over already, and the rest of its log was lost with the connection.
                            connections_lost += 1;
                            can_hand_over = connections_lost <= HAND_OVER_RETRIES;
                        }
                        if matches!(no_reply, Refused(Refusal::Fork(_) | Refusal::TooOld)) {
                            outcome = HandOver::Refused;
                        }
                        match no_reply {
                            Lost(why) | NotReady(why) => {
                                if let Some(copying) = &mut self.copying {
                                    copying.failed(&why, matches!(request, Request::Snapshot(_)));
                                }
                                lost_at.take_if(|_| *self.follower.link() == Link::Following);
                                self.follower.lost(&why);
                                if lost_at.get_or_insert_with(Instant::now).elapsed() > LOST_MAX {
                                    self.try_another_member();
                                }
                            }
                            Refused(refusal) => self.follower.refused(refusal),
                        }
                        self.follower.pause()
                    }
                },
                Next::Pause(pause) => {
                    // Only the next request shows whether the primary answers.
                    can_hand_over = true;
                    pause
                }
                Next::Stop => Duration::MAX,
            };
            self.note_obstacle();
            self.report();
            if self.takes_over() && !can_hand_over {
                self.node.log().replication().released(outcome);
                // After a refusal, the next promotion has all its retries.
                connections_lost = 0;
            }
            if !pause.is_zero() {
                tokio::select! {
                    () = sleep(pause) => {}
                    _ = self.orders.changed() => {}
                }
            }
        }
        self.copying
    }

    /// A replica of a replica set may follow any member, so it survives the failure of the one that it follows.
    fn try_another_member(&self) {
        if self.takes_over() || self.node.log().is_member() {
            return;
        }
        if let Some(next) = sources::next_member(self.node, &self.primary) {
            tracing::warn!("this replica cannot reach {}, and follows {next} now", self.primary);
            if let Err(error) = self.node.topology().follow_another(next) {
                tracing::warn!("this replica keeps its old primary: {error}");
            }
        }
    }

    fn report(&self) {
        let link = self.follower.link().clone();
        self.node.log().replication().report(&self.primary, |upstream| {
            if upstream.link != link && !matches!(link, Link::Copying(..)) {
                match &link {
                    Link::Refused(why) | Link::OtherData(why) => {
                        tracing::error!("this replica does not follow {}: {why}", self.primary)
                    }
                    Link::Connecting(why) if why == NOT_TRIED => {}
                    Link::Connecting(why) => {
                        tracing::warn!("this replica cannot reach {}: {why}", self.primary)
                    }
                    _ => tracing::info!("this replica follows {}", self.primary),
                }
            }
            upstream.link = link;
        });
    }

    async fn ask(&mut self, request: Request) -> Result<(), NoReply> {
        match request {
            Request::Status => {
                let status = self.peer.status().await;
                if status.is_err() {
                    self.node.log().replication().report(&self.primary, |upstream| upstream.follows = None);
                }
                let status = status?;
                // Its own log would make this replica appear current.
                if status.run_id == self.node.run_id() {
                    return Err(Lost("this node has that address itself".to_owned()));
                }
                if status.is_before_0_3() {
                    return Err(Refused(Refusal::Other(format!(
                        "it runs an earlier release; {UPGRADE_PATH}"
                    ))));
                }
                let met = self.follower.met(&status, Limits::of_flags(self.node));
                if met.is_ok() && status.format_version > self.node.config().format_version() {
                    self.node
                        .config()
                        .mark_format(status.format_version)
                        .await
                        .map_err(|e| Refused(Refusal::Other(e.to_string())))?;
                }
                sources::learn(self.node, &self.primary, &status);
                self.lineage = status.lineage;
                met.map_err(Refused)?;
            }
            Request::Snapshot(after) => match self.peer.verified_snapshot(after).await? {
                Poll::Ready(description) => self.follower.described(description.as_deref()),
                Poll::Pending => {
                    self.node.log().replication().note_received();
                    if let Some(copying) = &mut self.copying {
                        copying.waited_for_snapshot(self.lease.as_ref().and_then(Lease::snapshot_steps));
                    }
                }
            },
            Request::File(snapshot, file, from) => {
                let body = self.peer.file(snapshot, file, from).await?;
                self.copy(body).await?;
            }
            Request::Log(after) => {
                // The primary would count a named replica as having everything up to that position.
                let replica = self
                    .follower
                    .copy()
                    .is_none()
                    .then(|| (self.node.log().names(), limits::announced(self.node)));
                let records = self.peer.log(after, replica).await?;
                self.node.topology().set_lineage(self.lineage.clone()).map_err(|e| Lost(e.to_string()))?;
                self.stream(records).await?;
            }
        }
        Ok(())
    }

    /// Receives the rest of a file.
    async fn copy(&mut self, mut body: Incoming) -> Result<(), NoReply> {
        let mut is_empty = true;
        loop {
            let next = timeout(SILENCE_MAX, body.frame())
                .await
                .map_err(|_| Lost("the file transfer has stalled".to_owned()))?;
            let Some(part) = next else {
                // An empty reply is an error: else the same request would be repeated without a pause.
                return if is_empty {
                    Err(Lost("the file is shorter than announced".to_owned()))
                } else {
                    Ok(())
                };
            };
            let part = part.map_err(|e| Lost(format!("the file is not whole: {e}")))?;
            is_empty = false;
            self.node.log().replication().note_received();
            if let Ok(bytes) = part.into_data()
                && !self.follower.received(&bytes)
            {
                return Ok(());
            }
            if let (Some(copying), Link::Copying(done, total)) = (&mut self.copying, self.follower.link()) {
                copying.stored_snapshot(*done, *total);
            }
            self.update_lease();
            self.report();
            if !self.is_wanted() || self.takes_over() {
                return Ok(());
            }
        }
    }

    /// Receives records until the connection ends.
    async fn stream(&mut self, mut io: Records) -> Result<(), NoReply> {
        let (mut buffer, mut out) = (Vec::new(), Vec::new());
        // When the hand-over last made progress (the request, or frames after it), and the last frame then.
        let mut hand_over: Option<(Instant, Lsn)> = None;
        loop {
            if self.follower.has_copied_log() || self.takes_over() && self.follower.copy().is_some() {
                return Ok(());
            }
            if self.takes_over() {
                let last = self.node.storage().stats().appended;
                match hand_over {
                    None => Record::TakeOver.encode(&mut out),
                    Some((at, before)) if before == last && at.elapsed() > HAND_OVER_MAX => {
                        return Err(Lost("the primary does not hand over".to_owned()));
                    }
                    _ => {}
                }
                if hand_over.is_none_or(|(_, before)| before != last) {
                    hand_over = Some((Instant::now(), last));
                }
            }
            if !out.is_empty() {
                let written = timeout(SILENCE_MAX, io.write_all(&out)).await;
                written.map_err(|_| Lost("it reads nothing".to_owned()))?.map_err(|e| Lost(e.to_string()))?;
                out.clear();
            }
            buffer.reserve(READ_LEN);
            tokio::select! {
                read = timeout(SILENCE_MAX, io.read_buf(&mut buffer)) => match read {
                    Err(_) => return Err(Lost("the primary has sent nothing for some seconds".to_owned())),
                    Ok(Err(e)) => return Err(Lost(e.to_string())),
                    Ok(Ok(0)) => return Err(Lost("the primary has closed the connection".to_owned())),
                    Ok(Ok(_)) => self.node.log().replication().note_received(),
                },
                _ = self.orders.changed() => {
                    if !self.is_wanted() { return Ok(()) }
                    continue;
                }
            }
            // More has arrived while the disk was busy: one sync covers all of it.
            while buffer.len() < GATHER_LEN
                && let Some(Ok(read)) = now(io.read_buf(&mut buffer)).await
                && read > 0
            {
                buffer.reserve(READ_LEN);
            }
            let taken = self.take(&buffer, &mut out)?;
            buffer.drain(..taken);
            if taken == 0 {
                self.copying.iter().for_each(Copying::step);
            }
            self.update_lease();
            if buffer.is_empty() && buffer.capacity() > 2 * READ_LEN && taken < READ_LEN {
                // This node has caught up, and releases the memory.
                (buffer, self.frames) = Default::default();
            }
        }
    }

    /// Handles the complete records at the start of `buffer`, and appends the replies to `out`. Returns the handled length.
    fn take(&mut self, buffer: &[u8], out: &mut Vec<u8>) -> Result<usize, NoReply> {
        let mut frames = std::mem::take(&mut self.frames);
        let mut at = 0;
        loop {
            let next = record::decode(&buffer[at..]);
            let next = next.map_err(|_| Lost("the primary sent an invalid record".to_owned()))?;
            if let Some((Record::Frames(more), len)) = next {
                frames.extend_from_slice(more);
                at += len;
                continue;
            }
            if !frames.is_empty() {
                self.take_one(Record::Frames(&frames), out)?;
                frames.clear();
            }
            let Some((record, len)) = next.filter(|_| !self.follower.has_copied_log()) else {
                self.frames = frames;
                return Ok(at);
            };
            self.take_one(record, out)?;
            at += len;
        }
    }

    fn take_one(&mut self, record: Record<'_>, out: &mut Vec<u8>) -> Result<(), NoReply> {
        let replication = self.node.log().replication();
        let now = self.node.storage().monotonic();
        replication.report(&self.primary, |upstream| upstream.heard_at = Some(now));
        if matches!(record, Record::Frames(_)) && *self.follower.link() != Link::Following {
            self.follower.frames_arrive();
            self.report();
        }
        match self.follower.take(record).map_err(Lost)? {
            Taken::Frames(lsn, bytes) => {
                Record::Applied(lsn, bytes).encode(out);
            }
            Taken::Current(age) => replication.report(&self.primary, |upstream| {
                upstream.current_at = Some(now.saturating_sub(age));
            }),
            Taken::Released => replication.released(HandOver::Done),
            Taken::Nothing => {}
        }
        self.note_progress(record);
        // This thread both appends and applies, so all appended frames are applied.
        replication.applied(self.node.storage().stats().appended);
        self.report();
        Ok(())
    }

    /// Reports a record that was taken to the copy. That of a replica ends at the live log, and that of a member with its order.
    fn note_progress(&mut self, record: Record<'_>) {
        let Some(copying) = &mut self.copying else { return };
        match record {
            Record::Frames(frames) => copying.stored_log(frames.len() as u64),
            Record::Position(last, ..) if self.follower.copy().is_none() => {
                let is_live = copying.announced(last, self.node.storage().stats().appended);
                if is_live {
                    self.node.log().replication().set_live(true);
                    self.copying.take_if(|_| !self.node.log().is_member());
                }
            }
            _ => {}
        }
    }
}

/// Polls a future once. `None` if it is not ready.
async fn now<T>(future: impl Future<Output = T>) -> Option<T> {
    let mut future = pin!(future);
    poll_fn(|cx| match future.as_mut().poll(cx) {
        Poll::Ready(output) => Poll::Ready(Some(output)),
        Poll::Pending => Poll::Ready(None),
    })
    .await
}
