//! The port of `--primary-port`, on which every node connects its clients to the current primary.
//!
//! The primary serves them like other clients. Any other node opens one tunnel for each, so the whole state of a connection is on
//! the primary. A connection never moves to another primary, and no request is sent twice: it closes, and the client reconnects.
//!
//! A frozen node closes nothing, so each end of a tunnel watches the other. These checks read states, not events, so a client that
//! arrives during a failover cannot miss it.
//!
//! Not here: opening a tunnel (`net::tunnel`), and copying its bytes (`relay`).

use std::{sync::Arc, time::Duration};

use emberkeep_client::internal::{Address, PeerKey};
use futures_util::FutureExt;
use tokio::{
    sync::Semaphore,
    task::JoinSet,
    time::{Instant, sleep, timeout},
};

use super::relay;
use crate::{
    net::{
        discard::finish,
        stream::{Stream, send_all},
        tunnel::{NotOpened, OPENING_MAX, Origin, Tunnel},
    },
    node::{
        Node, Role,
        replication::{Link, show_id},
    },
    resp::{client::Client, shared::Shared},
};

/// How long a new client waits for a primary.
const PRIMARY_WAIT: Duration = Duration::from_secs(5);
/// A client that has closed its side may have given up after this time. Before, it has only finished sending.
const GIVES_UP_AFTER: Duration = Duration::from_millis(500);
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// The interval between two checks of a connection. A failover in a replica set starts one at once.
const LOOK_EVERY: Duration = Duration::from_secs(1);

// The client has not logged in, so these errors name no address. Clients retry after `LOADING`.
const NO_PRIMARY: &str = "LOADING this node reaches no primary at the moment, try again";
const UNENCRYPTED: &str = "ERR this node reaches its primary without TLS, so it relays no encrypted client";
const NO_MEMBER: &str = "ERR this node only follows a replica set: connect to the --primary-port of a member";
const CUT_OFF: &str =
    "ERR this node does not follow its primary, so it relays no client: see /health of this node";
const REFUSED: &str = "ERR the primary refuses the clients of this node: see /health of this node";

pub(super) struct PrimaryPort {
    shared: Arc<Shared>,
    key: Option<PeerKey>,
    opening: Semaphore,
}

/// Where a client is served.
enum Route {
    Here,
    Through(Tunnel, Address),
}

struct Failure {
    reply: &'static str,
    /// The cause for the operator, unless the health checks have it already.
    cause: Option<String>,
}

impl PrimaryPort {
    pub(super) fn new(shared: Arc<Shared>, key: Option<PeerKey>) -> PrimaryPort {
        PrimaryPort { shared, key, opening: Semaphore::new(OPENING_MAX) }
    }

    /// Returns the stream if this node is the primary. Otherwise relays the client until its connection ends.
    pub(super) async fn relay_unless_primary(
        &self,
        mut stream: Stream,
        client: &Arc<Client>,
    ) -> Option<Stream> {
        let stall_deadline = self.shared.settings.stall_deadline;
        // Only the primary knows whether a silent client is idle, blocked or subscribed.
        client.set_idle(false);
        let route = tokio::select! {
            biased;
            () = client.stopping() => return None,
            // Boxed: otherwise each relayed client would keep the memory of a handshake.
            route = Box::pin(self.find_route(&stream, client)) => route,
        };
        let relay = async {
            let end = match route {
                Ok(Route::Here) => return Some(stream),
                Ok(Route::Through(tunnel, primary)) => {
                    let _watch = kill_after(until_lost(self.shared.clone(), primary), client);
                    relay::run(&mut stream, tunnel, client, stall_deadline).await
                }
                Err(reply) => send_all(&mut stream, format!("-{reply}\r\n").as_bytes(), stall_deadline).await,
            };
            match end {
                Ok(()) => finish(&mut stream, stall_deadline).await,
                Err(error) => tracing::debug!(peer = %client.peer, %error, "a relayed connection has ended"),
            }
            None
        };
        tokio::select! {
            biased;
            () = client.killed() => None,
            stream = relay => stream,
        }
    }

    /// Waits for a primary, and reports the outcome to the health checks. An error is the reply to the client.
    async fn find_route(&self, stream: &Stream, client: &Client) -> Result<Route, &'static str> {
        let (mut failure, mut has_waited) = (Failure { reply: NO_PRIMARY, cause: None }, false);
        let begun = Instant::now();
        let attempts = async {
            while failure.reply == NO_PRIMARY {
                match self.try_route(stream, client).await {
                    Ok(route) => return Some(route),
                    Err(last) => (failure, has_waited) = (last, true),
                }
                sleep(RETRY_PAUSE).await;
            }
            None
        };
        let (route, monitor) =
            (timeout(PRIMARY_WAIT, attempts).await.ok().flatten(), self.shared.node.monitor());
        match route {
            // The write of a client that has given up must not overtake its retry.
            Some(_) if (has_waited || begun.elapsed() > GIVES_UP_AFTER) && stream.is_read_closed() => {
                Err(NO_PRIMARY)
            }
            Some(route) => {
                monitor.note_primary_port(None);
                Ok(route)
            }
            None => {
                let silence = (!has_waited).then(|| "the primary does not answer".to_owned());
                monitor.note_primary_port(failure.cause.or(silence));
                Err(failure.reply)
            }
        }
    }

    async fn try_route(&self, stream: &Stream, client: &Client) -> Result<Route, Failure> {
        let (node, no_primary) = (&self.shared.node, || Failure { reply: NO_PRIMARY, cause: None });
        if node.log().role() == Role::Primary {
            return Ok(Route::Here);
        }
        if let Some(why) = why_cut_off(node) {
            return Err(Failure { reply: CUT_OFF, cause: Some(why) });
        }
        let (primary, data_set) =
            primary_of(node).zip(node.engine().data_set().ok()).ok_or_else(no_primary)?;
        let failed = |reply, why: &str| Failure { reply, cause: Some(format!("{primary}: {why}")) };
        // A plain replica learns of no election, so it would keep its clients on a frozen primary.
        if !node.log().is_member() && node.log().replication().follows_a_set() {
            return Err(failed(NO_MEMBER, "only the members of its replica set can relay clients"));
        }
        if matches!(stream, Stream::Tls(_)) && !primary.is_encrypted() {
            return Err(failed(UNENCRYPTED, "the clients use TLS, and the primary does not"));
        }
        let origin = Origin {
            client: client.peer,
            member: node.log().is_member().then(|| node.log().replica_set().own),
        };
        let open = async {
            let _turn = self.opening.acquire().await;
            Tunnel::open(&primary, self.key.clone(), &show_id(data_set.id), origin).await
        };
        let opened = tokio::select! {
            opened = open => opened,
            () = until_lost(self.shared.clone(), primary.clone()) => return Err(no_primary()),
        };
        match opened {
            Ok(tunnel) => Ok(Route::Through(tunnel, primary)),
            Err(NotOpened::Unavailable(why)) => Err(failed(NO_PRIMARY, &why)),
            Err(NotOpened::Refused(why)) => Err(failed(REFUSED, &why)),
        }
    }
}

/// The node that this one follows, while the two are in touch.
fn primary_of(node: &Node) -> Option<Address> {
    let upstream = node.log().upstream().filter(|_| why_cut_off(node).is_none())?;
    matches!(upstream.link, Link::Following | Link::Copying(..)).then_some(upstream.primary)
}

/// Why this node follows no primary until an operator acts.
fn why_cut_off(node: &Node) -> Option<String> {
    match node.log().upstream().map(|upstream| upstream.link) {
        _ if node.log().was_removed() => Some("this node was removed from its replica set".to_owned()),
        _ if node.topology().is_detached() => Some("this node is a detached copy".to_owned()),
        // A member repeats a refused copy by itself.
        Some(Link::Refused(why) | Link::OtherData(why)) if !node.log().is_member() => Some(why),
        _ => None,
    }
}

/// Kills a client when `end` comes, unless the result is dropped before. A task of its own is not polled at each request.
pub(super) fn kill_after(end: impl Future<Output = ()> + 'static, client: &Arc<Client>) -> JoinSet<()> {
    let (mut task, client) = (JoinSet::new(), client.clone());
    task.spawn_local(end.map(move |()| client.kill()));
    task
}

/// Waits until another node is the primary, or none has been for an election timeout. A shorter silence is often only load.
async fn until_lost(shared: Arc<Shared>, primary: Address) {
    let (node, mut missing_since) = (&shared.node, None);
    until(node, || {
        let current = primary_of(node);
        missing_since = current.is_none().then(|| missing_since.unwrap_or_else(Instant::now));
        node.log().role() == Role::Primary
            || current.is_some_and(|current| current != primary)
            || missing_since.is_some_and(|since| since.elapsed() >= shared.config.timing.election)
    })
    .await;
}

/// Waits until this node is not the primary, or the `member` that relays the client is down.
pub(super) async fn until_unservable(shared: Arc<Shared>, member: Option<u64>) {
    let (node, opened) = (&shared.node, Instant::now());
    // One report may take an election timeout.
    let is_down = |id| {
        let alive_at = node.log().set_view().alive_at.get(&id).map_or(opened, |at| opened.max(*at));
        alive_at.elapsed() > 2 * shared.config.timing.election
    };
    until(node, || node.log().role() != Role::Primary || member.is_some_and(is_down)).await;
}

async fn until(node: &Node, mut holds: impl FnMut() -> bool) {
    let mut failovers = node.log().replication().failovers.subscribe();
    while !holds() {
        timeout(LOOK_EVERY, failovers.changed()).await.ok();
    }
}
