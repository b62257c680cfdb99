//! One connection: reads all requests that have arrived, runs them, waits once for the disk, and sends all replies.
//!
//! Memory grows with received bytes, and with replies up to a limit. Backpressure: while a client reads its replies slowly,
//! the server reads no more requests from it. One that reads nothing gets a `backlog`, and a deadline. A large request first takes its
//! share of the memory for requests, which both ports use. An idle connection holds no buffers.
//!
//! This file has the state and the loop. Its steps are `receive`, `batch`, `cold`, `offload`, `waits` and `send`.

mod batch;
mod cold;
mod offload;
mod receive;
mod refusals;
mod send;
mod waits;

use std::{
    io,
    rc::Rc,
    sync::{Arc, atomic::Ordering},
};

use tokio::time::Instant;

pub(super) use self::refusals::{refuse_broken, turn_away};
use self::{batch::Pause, receive::Event};
use super::{
    backlog::{Backlog, Until},
    blocked::Blocked,
    buffers::{KEPT_LEN_MAX, release_long},
    early::EarlyState,
    outbox::Outbox,
    run::Runner,
};
use crate::{
    net::{budget::Share, discard::finish, stream::Stream},
    node::group_commit::GroupCommit,
    resp::{
        client::Client,
        fail::{Fail, NO_MEMORY},
        session::Session,
        shared::Shared,
        wire::request::Parser,
    },
};

/// Arguments may exceed the longest value by this many bytes, so that the command refuses them with an error that names the
/// limit.
const ARG_SLACK: usize = 64 << 10;

/// Why a connection ends.
#[derive(Debug)]
enum End {
    /// The client or the server has closed the connection in order.
    Done,
    Io(io::Error),
    /// The client did not read its replies or did not complete a request in time.
    Stalled,
    /// The client got its last reply, an error, and may still be sending.
    StillSending,
}

impl From<io::Error> for End {
    fn from(error: io::Error) -> End {
        End::Io(error)
    }
}

/// How a client has reached this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Via {
    RedisPort,
    PrimaryPort,
    /// The primary port of the member with this id.
    Member(u64),
    /// The primary port of a plain replica.
    Replica,
}

/// The state of a connection.
struct Connection {
    stream: Stream,
    via: Via,
    shared: Arc<Shared>,
    session: Session,
    parser: Parser,
    /// Received bytes that have not run yet.
    pending: Vec<u8>,
    /// The share that the first pending request has of the memory for requests.
    share: Share,
    /// Since when the first pending request is incomplete. Further bytes of it do not reset this.
    begun: Option<Instant>,
    /// Since when the client has needed to authenticate and has not.
    keyless_since: Option<Instant>,
    runner: Runner,
    outbox: Outbox,
    group_commit: Rc<GroupCommit>,
    /// Since when the current command has waited for room, or for the owner of its key.
    no_room_since: Option<Instant>,
    /// The first pending request waits for elements.
    blocked: Option<Blocked>,
    /// The values of the tier that the first pending requests need.
    loaded: Option<Box<cold::Loaded>>,
    /// If it has replies, it also has requests to run next.
    backlog: Option<Box<Backlog>>,
    /// When the reply with the last of its tickets was sent.
    popped_at: Option<Instant>,
}

/// Serves a client until either side closes the connection, or the server stops. The client must have registered this task.
pub(super) async fn run(
    stream: Stream,
    shared: Arc<Shared>,
    client: Arc<Client>,
    group_commit: Rc<GroupCommit>,
    via: Via,
    early: Option<Box<EarlyState>>,
) {
    let is_primary = !shared.is_sentinel && shared.node.log().replication().leader_lease().is_running();
    client.expects_primary.store(is_primary, Ordering::Relaxed);
    let arg_len_max = shared.node.storage().settings().max_value_bytes + ARG_SLACK;
    let mut connection = Connection {
        stream,
        via,
        session: Session::new(client.clone()),
        parser: Parser::new(arg_len_max),
        pending: Vec::new(),
        share: Share::default(),
        begun: None,
        keyless_since: None,
        runner: Runner::default(),
        outbox: Outbox::default(),
        group_commit,
        no_room_since: None,
        blocked: None,
        loaded: None,
        backlog: None,
        popped_at: None,
        shared: shared.clone(),
    };
    if let Some(early) = early {
        connection.pending = early.resume(&mut connection.session);
    }
    let end = connection.serve().await;
    (connection.blocked, connection.backlog, connection.loaded) = (None, None, None);
    // The elements of the remaining tickets return to their lists.
    connection.session.tickets.clear();
    match end {
        Err(End::StillSending) => {
            // Releases the memory for requests before the wait.
            (connection.pending, connection.share) = Default::default();
            (connection.session.queue, connection.session.watched) = (None, None);
            tokio::select! {
                () = client.stopping() => {}
                () = finish(&mut connection.stream, shared.settings.stall_deadline) => {}
            }
        }
        Err(End::Stalled) => {
            shared.counters.slow_readers.fetch_add(1, Ordering::Relaxed);
            tracing::debug!(peer = %client.peer, "a client took too long, its connection is closed");
        }
        Err(End::Io(error)) => tracing::debug!(peer = %client.peer, %error, "a connection has ended"),
        Ok(()) | Err(End::Done) => {}
    }
    connection.session.leave(&shared);
}

impl Connection {
    async fn serve(&mut self) -> Result<(), End> {
        // These requests have waited for the end of the load.
        if !self.pending.is_empty() {
            Box::pin(self.work()).await?;
        }
        loop {
            self.session.client.set_idle(
                self.blocked.is_none() && !self.session.monitors && self.session.subscriptions() == 0,
            );
            let event = self.next().await;
            self.session.client.set_idle(false);
            match event {
                Event::Read(end @ (Ok(0) | Err(_))) => {
                    if self.is_closed_by_client(&end) {
                        self.settle_at_close();
                    }
                    return end.map(drop).map_err(End::Io);
                }
                Event::Stop => return self.send(Until::Sent).await,
                // A goodbye confirms nothing, and a blocked request must not run for a client that has left.
                Event::Read(Ok(1)) if self.has_goodbye() => {}
                Event::Read(Ok(len)) => {
                    self.shared.counters.read_bytes.fetch_add(len as u64, Ordering::Relaxed);
                    if !self.session.tickets.is_empty() {
                        self.settle();
                    }
                    self.work().await?;
                }
                Event::Woken(blocking) => {
                    self.session.blocking = blocking;
                    let tickets = self.session.tickets.len();
                    self.work().await?;
                    if self.session.tickets.len() > tickets {
                        // A later pop of a pipeline gets the whole time to arrive.
                        self.popped_at = None;
                    }
                }
                Event::NoMemory => {
                    self.refuse(&Fail::text(NO_MEMORY));
                    self.flush(Until::Sent).await?;
                    return Err(End::StillSending);
                }
                Event::NoKey => {
                    self.refuse(&Fail::NO_AUTH);
                    self.flush(Until::Sent).await?;
                    return Err(End::StillSending);
                }
                Event::Push(push) => {
                    self.take_pushes(push)?;
                    self.flush(Until::Sent).await?;
                }
                Event::Delivered => self.settle(),
                Event::Killed => return Err(End::Done),
                Event::TooLate => return Err(End::Stalled),
            }
        }
    }

    /// Runs all complete requests, and sends the replies.
    async fn work(&mut self) -> Result<(), End> {
        self.check_lease().await?;
        loop {
            // This node may have become the primary during a pause, even by the previous command.
            if self.shared.node.access().holds_requests() {
                self.check_lease().await?;
            }
            let pause = self.batch();
            let needs_loaded = match pause {
                Pause::Again(Fail::Cold(_) | Fail::NoRoom(_) | Fail::Behind(_)) => true,
                Pause::Compress(_) | Pause::LongReply(_) => !self.pending.is_empty(),
                _ => false,
            };
            if !needs_loaded {
                self.loaded = None;
            }
            match pause {
                Pause::NeedsMore => {
                    let Outbox { replies, barrier } = &mut self.outbox;
                    release_long(replies);
                    self.group_commit.gather_replies(&self.shared.node, *barrier, replies.len()).await;
                    // A client must not find the old value of its own write in its cache.
                    if self.session.tracked.is_some() {
                        self.take_pushes(None)?;
                    }
                    self.flush(Until::SentOrAhead).await?;
                    // A long buffer stays only while its request has a share of the budget. The copy frees it whole, for reuse.
                    if self.pending.capacity() > KEPT_LEN_MAX && self.share.is_empty() {
                        self.pending = self.pending.clone();
                    }
                    return Ok(());
                }
                Pause::Full => self.flush(Until::SentOrAhead).await?,
                Pause::Slow => {
                    self.flush(Until::SentOrAhead).await?;
                    tokio::task::yield_now().await;
                    self.resume().await?;
                }
                Pause::Compress(values) => {
                    Box::pin(self.compress(values)).await?;
                    self.resume().await?;
                }
                Pause::LongReply(reply) => {
                    Box::pin(self.write_long(reply)).await?;
                    self.resume().await?;
                }
                // The replies so far stay, so that the pipeline still shares one sync.
                Pause::Again(Fail::Behind(key)) => {
                    self.let_others_go_first(key.as_deref()).await;
                    self.check_lease().await?;
                }
                Pause::Again(Fail::Cold(entries)) => {
                    if let Err(fail) = Box::pin(self.load(entries)).await {
                        self.refuse_next(fail);
                        self.flush(Until::SentOrAhead).await?;
                    }
                    self.resume().await?;
                }
                Pause::Again(fail) => {
                    self.charge_prepared();
                    self.flush(Until::Sent).await?;
                    match fail {
                        Fail::Blocked(_) if self.blocked.is_some() => {
                            self.no_room_since = None;
                            return Ok(());
                        }
                        Fail::Blocked(block) => self.block(*block),
                        fail => self.wait_out(fail).await?,
                    }
                }
                Pause::Wait(waits, args) => {
                    self.flush(Until::Sent).await?;
                    self.wait_for(waits, args).await?;
                }
                Pause::Close => {
                    self.flush(Until::Sent).await?;
                    self.settle_at_close();
                    if self.session.dump.is_due {
                        Box::pin(self.send_dump()).await?;
                    }
                    return Err(End::Done);
                }
                Pause::Broken => {
                    self.flush(Until::Sent).await?;
                    return Err(End::StillSending);
                }
            }
        }
    }
}
