//! Waits for the next event of a connection, and reads requests within the limits of memory and time.

use std::{future::poll_fn, io, time::Duration};

use tokio::time::{Instant, timeout};

use super::{Connection, Via};
use crate::{
    net::{
        budget::{Budget, Share},
        tunnel::GOODBYE,
    },
    node::READY_WAIT,
    resp::{client::Blocking, conn::buffers, events::hub::Push},
};

/// The longest request of a client that has not authenticated.
const KEYLESS_LEN_MAX: u64 = 4 << 10;
/// A popped element counts as delivered this long after its reply, if the connection has not failed.
const DELIVERY: Duration = Duration::from_secs(1);

/// The event that wakes an idle connection.
pub(super) enum Event {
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

impl Connection {
    /// Waits for the next event. Received bytes are then in `pending`.
    pub(super) async fn next(&mut self) -> Event {
        let Connection {
            stream,
            via,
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
        // On the primary port, silence proves no delivery. The reply may be stuck in a frozen node, and so may another connection
        // on which the worker records its job.
        *popped_at = (!session.tickets.is_empty() && *via == Via::RedisPort)
            .then(|| popped_at.unwrap_or_else(Instant::now));
        let is_keyless = !session.has_pass(shared);
        let must_log_in = is_keyless && !session.is_admitted(shared);
        *keyless_since = must_log_in.then(|| keyless_since.unwrap_or_else(Instant::now));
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
        let missing = parser.missing_len(pending.len());
        let read = async {
            if !take_memory(&shared.requests, share, needed, may_wait).await {
                return Event::NoMemory;
            }
            if let Some(len) = backlog.as_mut().and_then(|backlog| backlog.take_requests(pending)) {
                return Event::Read(Ok(len));
            }
            if missing >= buffers::DIRECT_MIN && !share.is_empty() {
                return Event::Read(buffers::read_long(stream, pending, missing).await);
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
            () = session.client.stopping() => Event::Stop,
            () = session.client.killed() => Event::Killed,
            event = read => event,
            blocking = woken => Event::Woken(blocking),
            push = push => Event::Push(push),
            event = too_late => event,
        }
    }

    /// Whether this last read means that the client itself has closed the connection. Some do that with a reset, or without ending TLS.
    pub(super) fn is_closed_by_client(&self, end: &io::Result<usize>) -> bool {
        let is_close = |kind| matches!(kind, io::ErrorKind::ConnectionReset | io::ErrorKind::UnexpectedEof);
        match self.via {
            Via::RedisPort | Via::PrimaryPort => {
                end.as_ref().err().is_none_or(|error| is_close(error.kind()))
            }
            Via::Member(_) | Via::Replica => self.has_goodbye(),
        }
    }

    /// Whether the last byte is the one by which a relaying node reports that its client has closed. More bytes would disprove that.
    pub(super) fn has_goodbye(&self) -> bool {
        matches!(self.via, Via::Member(_) | Via::Replica) && self.pending.last() == Some(&GOODBYE)
    }
}

/// Extends the share of a request to `needed` bytes. Waits only if the request holds nothing yet, so that requests cannot
/// deadlock. Returns false if there was no room.
pub(super) async fn take_memory(requests: &Budget, share: &mut Share, needed: u64, may_wait: bool) -> bool {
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
