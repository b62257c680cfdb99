//! One connection: reads all requests that have arrived, runs them, waits once for the disk, and sends all replies.
//!
//! Memory grows with received bytes, and with replies up to a limit. Backpressure: while a client reads its replies slowly,
//! the server reads no more requests from it. One that reads nothing gets a `backlog`, and a deadline. A large request first takes its
//! share of the memory for requests, which both ports use. An idle connection holds no buffers.

mod waits;

use std::{
    future::poll_fn,
    io,
    rc::Rc,
    sync::{Arc, atomic::Ordering},
    task::Poll,
    time::Duration,
};

use tokio::time::{Instant, timeout};

use super::{
    backlog::{Backlog, Until, poll_send},
    blocked::Blocked,
    buffers::{self, KEPT_LEN_MAX},
    dump,
    outbox::Outbox,
    prefetch,
    run::{Next, Runner},
    transaction,
};
use crate::{
    net::{
        budget::{Budget, Share},
        discard::finish,
        port::Stop,
        stream::{Stream, send_all},
    },
    node::{READY_WAIT, group_commit::GroupCommit},
    resp::{
        client::{Blocking, Client},
        command::{admin::client::wrong_door, pubsub::write_push, row::Waits},
        events::hub::Push,
        fail::{Block, Fail, NO_MEMORY},
        redelivery::Redelivery,
        session::{Replies, Session},
        shared::Shared,
        wire::{
            reply::{Proto, Reply},
            request::{Broken, OwnedArgs, Parser},
        },
    },
};

/// Replies are sent when they reach this number of bytes, even in the middle of a batch.
const SEND_FROM: usize = 1 << 20;
/// The longest request of a client that has not authenticated.
const KEYLESS_LEN_MAX: u64 = 4 << 10;
/// A popped element counts as delivered this long after its reply, if the connection has not failed.
const DELIVERY: Duration = Duration::from_secs(1);
/// A batch ends after this time, so that other connections run, and the lease is checked again.
const BATCH_MAX: Duration = Duration::from_millis(20);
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

/// The state of a connection.
struct Connection {
    stream: Stream,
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
    /// If it has replies, it also has requests to run next.
    backlog: Option<Box<Backlog>>,
    /// When the reply with the first of its tickets was sent.
    popped_at: Option<Instant>,
}

/// What a connection waits for.
enum Event {
    /// The number of received bytes. 0: the client has closed the connection.
    Read(io::Result<usize>),
    /// Other large requests hold the memory that the next one needs.
    NoMemory,
    /// A large request arrives, and the client has not authenticated.
    NoKey,
    Push(Option<Push>),
    /// The blocked request runs again.
    Woken(Blocking),
    /// The client has had [`DELIVERY`] to read the elements that it has popped.
    Delivered,
    Killed,
    Stop,
    TooLate,
}

/// Why a batch has stopped.
enum Pause {
    /// The next request is incomplete, or there is none.
    NeedsMore,
    /// The replies have reached [`SEND_FROM`].
    Full,
    /// The batch has taken [`BATCH_MAX`].
    Slow,
    /// The next request runs again when the cause of this failure has ended.
    Again(Fail),
    Wait(Waits, OwnedArgs),
    /// The connection ends.
    Close,
    /// The next bytes are not a request.
    Broken,
}

/// Serves a client until either side closes the connection, or the server stops.
pub async fn run(
    stream: Stream,
    shared: Arc<Shared>,
    client: Arc<Client>,
    group_commit: Rc<GroupCommit>,
    mut stop: Stop,
) {
    let is_primary = !shared.is_sentinel && shared.node.replication().tenure().is_running();
    client.expects_primary.store(is_primary, Ordering::Relaxed);
    let arg_len_max = shared.node.settings().max_value_bytes + ARG_SLACK;
    let mut connection = Connection {
        stream,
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
        backlog: None,
        popped_at: None,
        shared: shared.clone(),
    };
    let end = connection.serve(&mut stop).await;
    (connection.blocked, connection.backlog) = (None, None);
    // A close proves no delivery: a proxy that drops a reply closes in order too.
    connection.session.tickets.clear();
    match end {
        Err(End::StillSending) => {
            // Releases the memory for requests before the wait.
            (connection.pending, connection.share) = Default::default();
            (connection.session.queue, connection.session.watched) = (None, None);
            tokio::select! {
                () = stop.begun() => {}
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
    async fn serve(&mut self, stop: &mut Stop) -> Result<(), End> {
        loop {
            match self.next(stop).await {
                Event::Read(Ok(0)) => return Ok(()),
                Event::Stop => return self.send(Until::Sent).await,
                Event::Read(len) => {
                    self.shared.counters.read_bytes.fetch_add(len? as u64, Ordering::Relaxed);
                    if !self.session.tickets.is_empty() {
                        self.settle();
                    }
                    self.work().await?;
                }
                Event::Woken(blocking) => {
                    self.session.blocking = blocking;
                    self.work().await?;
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
                // Subscriptions end when the key of the client is revoked.
                Event::Push(_) if !self.session.has_pass(&self.shared) => return Err(End::Done),
                Event::Push(push) => {
                    self.take_pushes(push);
                    self.flush(Until::Sent).await?;
                }
                Event::Delivered => self.settle(),
                Event::Killed if self.session.client.is_killed() => return Err(End::Done),
                Event::Killed => {}
                Event::TooLate => return Err(End::Stalled),
            }
        }
    }

    /// Waits for the next event. Received bytes are then in `pending`.
    async fn next(&mut self, stop: &mut Stop) -> Event {
        let Connection {
            stream,
            session,
            parser,
            pending,
            share,
            begun,
            keyless_since,
            shared,
            blocked,
            backlog,
            popped_at,
            ..
        } = self;
        // One deadline covers the completion of a request and the authentication.
        *begun = (!pending.is_empty() && blocked.is_none()).then(|| begun.unwrap_or_else(Instant::now));
        *popped_at = (!session.tickets.is_empty()).then(|| popped_at.unwrap_or_else(Instant::now));
        let is_keyless = !session.has_pass(shared);
        *keyless_since = is_keyless.then(|| keyless_since.unwrap_or_else(Instant::now));
        let since = begun.iter().chain(keyless_since.iter()).min();
        let deadline = since.map(|since| *since + shared.settings.request_deadline);
        let needed =
            if blocked.is_some() { pending.len() } else { parser.memory_needed(pending.len()) } as u64;
        if blocked.is_some() && pending.len() > 2 * shared.message_len_max() {
            return Event::NoMemory;
        }
        if needed > KEYLESS_LEN_MAX && is_keyless {
            return Event::NoKey;
        }
        // Queued commands and watched keys hold memory. If this request waited for more, it could deadlock.
        let may_wait = blocked.is_none()
            && session.queue.as_ref().is_none_or(|queue| queue.share.is_empty())
            && session.watched.as_ref().is_none_or(|watched| watched.share.is_empty());
        let read = async {
            if !take_memory(&shared.requests, share, needed, may_wait).await {
                return Event::NoMemory;
            }
            if let Some(len) = backlog.as_mut().and_then(|backlog| backlog.take_requests(pending)) {
                return Event::Read(Ok(len));
            }
            let mut keep = |bytes: &[u8]| {
                buffers::lend(pending);
                pending.extend_from_slice(bytes);
            };
            Event::Read(poll_fn(|cx| buffers::poll_read(stream, cx, &mut keep)).await)
        };
        let inbox = &mut session.inbox;
        let push = async {
            match inbox {
                Some(inbox) => inbox.next().await,
                None => std::future::pending().await,
            }
        };
        let woken = async {
            match blocked {
                Some(blocked) => blocked.woken(shared).await,
                None => std::future::pending().await,
            }
        };
        let too_late = async {
            let events = [
                deadline.map(|at| (at, Event::TooLate)),
                popped_at.map(|at| (at + DELIVERY, Event::Delivered)),
            ];
            let Some((at, event)) = events.into_iter().flatten().min_by_key(|(at, _)| *at) else {
                return std::future::pending().await;
            };
            tokio::time::sleep_until(at).await;
            event
        };
        tokio::select! {
            biased;
            () = stop.begun() => Event::Stop,
            () = session.client.killed.notified() => Event::Killed,
            event = read => event,
            blocking = woken => Event::Woken(blocking),
            push = push => Event::Push(push),
            event = too_late => event,
        }
    }

    /// Runs all complete requests, and sends the replies.
    async fn work(&mut self) -> Result<(), End> {
        self.check_lease().await?;
        loop {
            match self.batch() {
                Pause::NeedsMore => {
                    // A client must not find the old value of its own write in its cache.
                    if self.session.tracked.is_some() {
                        self.take_pushes(None);
                    }
                    self.flush(Until::SentOrAhead).await?;
                    if self.pending.capacity() > KEPT_LEN_MAX {
                        self.pending.shrink_to(self.pending.len());
                    }
                    return Ok(());
                }
                Pause::Full => self.flush(Until::SentOrAhead).await?,
                Pause::Slow => {
                    self.flush(Until::SentOrAhead).await?;
                    tokio::task::yield_now().await;
                    if self.session.client.is_killed() {
                        return Err(End::Done);
                    }
                    self.check_lease().await?;
                }
                Pause::Again(fail) => {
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
                    self.wait_for(waits, args).await;
                }
                Pause::Close => {
                    self.flush(Until::Sent).await?;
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

    /// Holds back the requests that have arrived, while this node may have been replaced as the primary without knowing it.
    async fn check_lease(&mut self) -> Result<(), End> {
        let node = &self.shared.node;
        if !self.shared.is_sentinel && node.replication().tenure().is_running() {
            self.session.client.expects_primary.store(true, Ordering::Relaxed);
            if !node.has_lease() {
                tokio::select! {
                    () = node.wait_for_lease() => {}
                    () = self.session.client.killed.notified() => return Err(End::Done),
                }
            }
        }
        Ok(())
    }

    /// Runs commands until there is a reason to stop.
    fn batch(&mut self) -> Pause {
        buffers::lend(&mut self.outbox.replies);
        let mut at = 0;
        let mut commands = 0;
        let (mut ahead, mut ends_at) = (0, Duration::MAX);
        let pause = loop {
            if self.session.closing {
                break Pause::Close;
            }
            if self.outbox.replies.len() >= SEND_FROM {
                break Pause::Full;
            }
            let rest = &self.pending[at..];
            let len = match self.parser.next(rest) {
                Ok(Some(len)) => len,
                Ok(None) if rest.len() > self.shared.message_len_max() => {
                    let what = format!("too big a request, max={}", self.shared.message_len_max());
                    refuse_broken(&Broken::Protocol(what), &mut self.outbox.replies);
                    break Pause::Broken;
                }
                Ok(None) => break Pause::NeedsMore,
                Err(broken) => {
                    refuse_broken(&broken, &mut self.outbox.replies);
                    break Pause::Broken;
                }
            };
            if ahead == 0 {
                let is_alone = len == rest.len();
                ahead = if is_alone {
                    1
                } else {
                    prefetch::fetch(&self.shared.node, self.session.namespace, rest)
                };
                self.read_clock();
                ends_at = ends_at.min(self.session.timed_until + BATCH_MAX);
            }
            ahead -= 1;
            self.session.is_followed = ahead > 0;
            let args = self.parser.args(&self.pending[at..]);
            if args.len() == 0 {
                at += len;
                continue;
            }
            commands += 1;
            match self.runner.run(&self.shared, &mut self.session, args, &mut self.outbox) {
                Next::Go => {
                    at += len;
                    (self.no_room_since, self.blocked, self.session.blocking) = (None, None, Blocking::No);
                    self.session.overtakes = false;
                    if self.session.timed_until > ends_at && at < self.pending.len() {
                        break Pause::Slow;
                    }
                }
                // The request stays in `pending` and is parsed again.
                Next::Again(fail) => {
                    commands -= 1;
                    break Pause::Again(fail);
                }
                Next::Wait(waits) => {
                    let args = OwnedArgs::of(args);
                    at += len;
                    break Pause::Wait(waits, args);
                }
            }
        };
        self.pending.drain(..at);
        if self.pending.is_empty() {
            buffers::take_back(&mut self.pending);
        }
        if at > 0 {
            self.begun = None;
            self.share = Share::default();
        }
        if !self.session.tally.is_empty() {
            // The batch ended before its last commands were timed.
            self.read_clock();
        }
        if commands > 0 {
            self.shared.counters.commands.fetch_add(commands, Ordering::Relaxed);
        }
        if commands > 0 || matches!(pause, Pause::Again(_)) {
            self.session.show(self.runner.last_command());
        }
        pause
    }

    /// Ends the timing of the last commands, and begins that of the next one.
    fn read_clock(&mut self) {
        let now = self.shared.node.uptime();
        let took = now.saturating_sub(self.session.timed_until);
        self.session.timed_until = now;
        self.shared.counters.by_command.add(&mut self.session.tally, took);
    }

    /// Lets the first pending request wait for elements.
    fn block(&mut self, block: Block) {
        let mut parser = Parser::new(usize::MAX >> 1);
        if let Ok(Some(_)) = parser.next(&self.pending) {
            self.blocked =
                Some(Blocked::new(&self.shared, &self.session, parser.args(&self.pending), &block));
            self.session.waits_after = block.after;
            self.session.blocking = Blocking::Waiting;
        }
    }

    /// Replies with an error to the first pending request, without running it.
    fn refuse_next(&mut self, fail: Fail) {
        let mut parser = Parser::new(usize::MAX >> 1);
        if let Ok(Some(len)) = parser.next(&self.pending) {
            let fail = transaction::refused(&mut self.session, parser.args(&self.pending), fail);
            self.pending.drain(..len);
            (self.begun, self.share, self.blocked) = Default::default();
            self.session.blocking = Blocking::No;
            if self.session.replies == Replies::On {
                self.refuse(&fail);
            }
            self.session.replies = self.session.replies.after_one();
        }
    }

    fn refuse(&mut self, fail: &Fail) {
        let begin = self.outbox.replies.len();
        let reply = &mut Reply::new(&mut self.outbox.replies, self.session.proto);
        self.shared.refuse(fail, &self.session.client, begin, reply);
    }

    async fn wait_for(&mut self, waits: Waits, args: OwnedArgs) {
        let begin = self.outbox.replies.len();
        let mut reply = Reply::new(&mut self.outbox.replies, self.session.proto);
        if let Err(fail) = waits(&self.shared, args.args(), &mut reply).await {
            self.runner.count_error(&self.shared);
            self.shared.refuse(&fail, &self.session.client, begin, &mut reply);
        }
        if self.session.is_silent {
            self.outbox.replies.truncate(begin);
        }
    }

    /// Sends the replies when they may leave.
    async fn flush(&mut self, until: Until) -> Result<(), End> {
        let Connection { outbox, shared, group_commit, session, .. } = self;
        let may_go_on = outbox.release(shared, group_commit, session.proto).await;
        if !may_go_on {
            // An error has replaced their replies.
            session.tickets.clear();
        }
        self.send(if may_go_on { until } else { Until::Sent }).await?;
        if may_go_on { Ok(()) } else { Err(End::Done) }
    }

    /// Moves `first`, and the messages that have arrived, to the outbox.
    fn take_pushes(&mut self, mut first: Option<Push>) {
        let Connection { session, outbox, .. } = self;
        while let Some(push) = first
            .take()
            .or_else(|| session.inbox.as_mut().filter(|_| outbox.replies.len() < SEND_FROM)?.try_next())
        {
            outbox.barrier.and(push.barrier());
            write_push(&push, session, &mut outbox.replies);
        }
    }

    async fn send_dump(&mut self) -> Result<(), End> {
        let mut pieces = dump::pieces(self.shared.node.clone());
        while let Some(piece) = pieces.recv().await {
            self.outbox.replies = piece;
            self.send(Until::Sent).await?;
        }
        Ok(())
    }

    /// Notes that the replies with popped elements have left, unless some still wait.
    fn settle(&mut self) {
        self.popped_at = None;
        if self.backlog.is_none() {
            Redelivery::settle(&self.shared.node, &mut self.session.tickets);
        }
    }

    /// Sends the replies, as fast as the client reads them.
    async fn send(&mut self, until: Until) -> Result<(), End> {
        let Connection { stream, shared, session, outbox: Outbox { replies, .. }, .. } = self;
        shared.counters.written_bytes.fetch_add(replies.len() as u64, Ordering::Relaxed);
        let backlog = match &mut self.backlog {
            Some(backlog) => {
                backlog.add(replies);
                backlog
            }
            none => {
                let mut sent = 0;
                if poll_fn(|cx| Poll::Ready(poll_send(stream, replies, &mut sent, cx))).await?.is_ready() {
                    buffers::take_back(replies);
                    return Ok(());
                }
                none.insert(Box::new(Backlog::new(
                    shared.clone(),
                    session.client.clone(),
                    std::mem::take(replies),
                    sent,
                )))
            }
        };
        // Boxed: otherwise the future of every connection has the size of this one.
        let sending = Box::pin(backlog.send(stream, until, session.pass.is_some()));
        tokio::select! {
            biased;
            () = session.client.killed.notified() => return Err(End::Stalled),
            sent = sending => sent.map_err(|e| if e.kind() == io::ErrorKind::TimedOut { End::Stalled } else { End::Io(e) })?,
        }
        self.backlog.take_if(|backlog| backlog.is_empty());
        Ok(())
    }
}

/// Extends the share of a request to `needed` bytes. Waits only if the request holds nothing yet, so that requests cannot
/// deadlock. Returns false if there was no room.
async fn take_memory(requests: &Budget, share: &mut Share, needed: u64, may_wait: bool) -> bool {
    if requests.extend(share, needed) {
        return true;
    }
    if !may_wait || !share.is_empty() {
        return false;
    }
    match timeout(READY_WAIT, requests.share(needed)).await {
        Ok(taken) => {
            *share = taken;
            true
        }
        Err(_) => false,
    }
}

/// Writes the reply to bytes that are not a request.
pub fn refuse_broken(broken: &Broken, out: &mut Vec<u8>) {
    match broken {
        Broken::Http => out.extend_from_slice(wrong_door().as_bytes()),
        broken => Reply::new(out, Proto::Two).error(&format!("ERR {broken}")),
    }
}

/// Refuses a client because the limit of connections is reached.
pub async fn turn_away(mut stream: Stream) {
    let text = b"-ERR max number of clients reached\r\n";
    // The connection ends even if this fails.
    send_all(&mut stream, text, Duration::from_secs(1)).await.ok();
}
