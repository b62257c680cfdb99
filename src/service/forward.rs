//! Forwards requests that this node cannot answer: to its primary, or to another replica set.
//!
//! A request is forwarded to the primary only once: a node that receives a forwarded request answers or refuses it. Exception:
//! a member of a replica set forwards it once more, because the primary may have changed. Replies are returned unchanged.
//! Bodies are streamed in both directions.

use std::{
    collections::HashMap,
    pin::pin,
    sync::Arc,
    thread::{self, ThreadId},
};

use axum::{
    body::Body,
    http::{HeaderMap, HeaderName, HeaderValue, Request, Response, header},
};
use bytes::Bytes;
use emberkeep_client::internal::{Address, Client};
use http_body_util::BodyExt;
use tokio::time::timeout;

use super::{
    Service,
    call::{Context, Kind},
    hot_copies::{Source, is_plain_read},
};
use crate::{
    error::{Code, Error, Result},
    name,
    node::{
        Lsn, Node, Topology,
        replication::{Advertised, Link},
    },
    sync::Mutex,
};

const NO_FORWARD: HeaderName = HeaderName::from_static(name::header::NO_FORWARD);
pub(super) const FORWARDED_BY: HeaderName = HeaderName::from_static(name::header::FORWARDED_BY);
const CLUSTER: HeaderName = HeaderName::from_static(name::header::CLUSTER);
/// In the reply to a write that a member has forwarded: an LSN that covers everything that the reply rests on.
const COVERED_BY: HeaderName = HeaderName::from_static("emberkeep-covered-by");
/// A member of a replica set has forwarded the request.
const MEMBER: HeaderValue = HeaderValue::from_static("member");
/// A second member has forwarded the request, because it was no longer the primary when the request arrived.
const MEMBER_AGAIN: HeaderValue = HeaderValue::from_static("member-2");
/// A replica that is in no replica set has forwarded the request.
const OUTSIDE: HeaderValue = HeaderValue::from_static("replica");
/// Counts the replica sets that have forwarded the request. Several do if their cluster maps differ.
const SETS: [HeaderValue; 3] =
    [HeaderValue::from_static("set-1"), HeaderValue::from_static("set-2"), HeaderValue::from_static("set-3")];

pub(super) const SET_IS_SILENT: &str = "the replica set that has this key does not answer";

/// Headers of a single connection (RFC 9110, section 7.6.1), and headers that this node has already checked: the primary would
/// take this node's own pages for pages of another site.
static NOT_FORWARDED: [HeaderName; 12] = [
    header::CONNECTION,
    header::TRANSFER_ENCODING,
    header::TE,
    header::TRAILER,
    header::UPGRADE,
    header::EXPECT,
    header::ORIGIN,
    header::REFERER,
    header::USER_AGENT,
    HeaderName::from_static("keep-alive"),
    HeaderName::from_static("sec-fetch-site"),
    HeaderName::from_static("proxy-connection"),
];

/// Connections to other nodes. Each thread has its own, so that a reply wakes no other thread.
pub(super) type Clients = Mutex<HashMap<(ThreadId, Address), Arc<Client>>>;

/// The node that a request is forwarded to.
#[derive(Debug)]
pub(crate) struct Hop {
    pub to: Address,
    /// The kind of node that forwards the request.
    by: HeaderValue,
    /// The only key that the request can change, if that is known.
    pub(super) key: Option<Bytes>,
    /// Set if a hot copy may answer instead.
    pub(super) hot: Option<Source>,
}

impl Hop {
    fn new(to: Address, by: HeaderValue) -> Hop {
        Hop { to, by, key: None, hot: None }
    }

    /// A hop to one of these nodes of another replica set.
    pub(super) fn to_set(topology: &Topology, nodes: &[Advertised], request: &HeaderMap) -> Result<Hop> {
        let by = request.get(FORWARDED_BY);
        let hops = by.and_then(|by| SETS.iter().position(|sets| sets == by)).map_or(0, |at| at + 1);
        let (Some(by), Some(to)) = (SETS.get(hops).cloned(), topology.way_to(nodes)) else {
            let what = "the key is moving to another replica set, and nothing was done: repeat the request";
            return Err(Error::new(Code::Moving, what));
        };
        Ok(Hop::new(to.http.clone(), by))
    }

    pub(super) fn to_primary(node: &Node, request: &HeaderMap) -> Result<Hop> {
        node.topology().refuse_detached("it is read-only, and this request needs a primary")?;
        let Some(upstream) = node.log().upstream() else {
            return Err(node.topology().no_primary());
        };
        if let Link::OtherData(why) = &upstream.link {
            let what = "nothing was written: the primary of this replica has other data";
            return Err(Error::new(Code::ReadOnly, format!("{what}: {why}")));
        }
        let to = upstream.takes_writes().clone();
        if node.log().is_member() && request.get(FORWARDED_BY).is_some_and(|by| by == MEMBER) {
            return Ok(Hop::new(to, MEMBER_AGAIN));
        }
        // A replica outside the replica set does not always know the current primary.
        let may_hop_again = |by: &HeaderValue| node.log().is_member() && (by == OUTSIDE || SETS.contains(by));
        if !request.get(FORWARDED_BY).is_none_or(may_hop_again) {
            let what = "this node is a replica too, and the request was forwarded once already";
            return Err(Error::new(Code::ReadOnly, format!("{what}, primary={to}")));
        }
        Ok(Hop::new(to, if node.log().is_member() { MEMBER } else { OUTSIDE }))
    }
}

/// Refuses a request that was meant for another receiver: another cluster that had this address, or the original
/// of this detached copy. A replica of the copy would receive the map of the live cluster.
pub(crate) fn check_received(topology: &Topology, kind: Kind, request: &HeaderMap) -> Result<()> {
    let is_other =
        |of: &HeaderValue| topology.placement().is_none_or(|placement| *of != *placement.map.cluster);
    let what = if topology.is_detached() && (kind == Kind::Peer || request.contains_key(FORWARDED_BY)) {
        "the server at this address is a detached copy, which serves no other node and no backup: see its /health"
    } else if request.get(CLUSTER).is_some_and(is_other) {
        "the request was forwarded by another cluster than that of this node, and nothing was done"
    } else {
        return Ok(());
    };
    Err(Error::new(Code::Behind, what))
}

/// Removes the headers that are not forwarded. Most messages have one or none, and a search by name would hash each.
fn strip(headers: &mut HeaderMap) {
    while let Some(name) = headers.keys().find_map(|name| NOT_FORWARDED.iter().find(|known| *known == name)) {
        headers.remove(name);
    }
}

fn forbids_forwarding(request: &HeaderMap) -> bool {
    request.get(NO_FORWARD).is_some_and(|value| value == "1")
}

/// Whether another member has forwarded this request.
pub(crate) fn is_from_member(request: &HeaderMap) -> bool {
    request.get(FORWARDED_BY).is_some_and(|by| by == MEMBER || by == MEMBER_AGAIN)
}

impl Service {
    /// Tells the member that forwarded a write which LSN to wait for before it passes the reply on, so that its client reads its own
    /// write there.
    pub(crate) fn cover(&self, cx: Context, reply: &mut HeaderMap) {
        let stats = self.node.storage().stats();
        let lsn = if self.needs_no_quorum(cx) { stats.appended } else { stats.durable };
        reply.insert(COVERED_BY, HeaderValue::from(lsn.0));
        self.set.members().iter().for_each(|members| members.own().announce_commit());
    }

    /// Whether the node accepts a connection, if this request needs one. A body is streamed, so it cannot be sent twice.
    pub(super) async fn is_reachable(&self, hop: &Hop, request: &HeaderMap) -> bool {
        forbids_forwarding(request) || self.client(&hop.to).connect_ahead().await.is_ok()
    }

    /// Sends a request to another node, and returns its reply, whatever the status.
    ///
    /// # Errors
    /// `Misdirected` if the client wants to contact that node itself. Without a reply `OutcomeUnknown` if it may have written,
    /// else `ReadOnly`, `Behind` or `Overloaded`.
    pub(crate) async fn forward(
        &self,
        cx: Context,
        hop: &Hop,
        request: Request<Body>,
    ) -> Result<Response<Body>> {
        if forbids_forwarding(request.headers()) {
            return Err(Error::new(Code::Misdirected, format!("another node answers this, node={}", hop.to)));
        }
        if let Some(source) = hop.hot.as_ref().filter(|_| is_plain_read(&request)) {
            let read = Box::pin(
                self.hot_copies.read(cx, source, request, |request| self.send_in_time(cx, hop, request)),
            );
            return timeout(cx.timeout, read).await.map_err(|_| cx.kind.timed_out(SET_IS_SILENT))?;
        }
        let reply = self.send_in_time(cx, hop, request).await;
        if cx.kind.changes_state() {
            self.hot_copies.invalidate(hop.key.as_ref());
        }
        reply
    }

    async fn send_in_time(&self, cx: Context, hop: &Hop, request: Request<Body>) -> Result<Response<Body>> {
        let (reply, late) = match SETS.contains(&hop.by) {
            true => (timeout(cx.timeout, pin!(self.send_to_set(cx.kind, hop, request))).await, SET_IS_SILENT),
            false => (
                timeout(cx.timeout, pin!(self.send_to_primary(cx.kind, hop, request))).await,
                "the primary of this node does not answer",
            ),
        };
        reply.map_err(|_| cx.kind.timed_out(late))?
    }

    async fn send_to_set(&self, kind: Kind, hop: &Hop, mut request: Request<Body>) -> Result<Response<Body>> {
        // Another cluster may use the address by now, so the receiver checks the cluster.
        let cluster = self
            .node
            .topology()
            .placement()
            .and_then(|placement| HeaderValue::try_from(&placement.map.cluster).ok());
        request.headers_mut().extend(cluster.map(|cluster| (CLUSTER, cluster)));
        let sent = self
            .send_until(
                hop,
                request,
                self.node.topology().until_replaced_in_set(&hop.to, kind == Kind::Read),
                kind != Kind::Arrange,
            )
            .await;
        sent.map_err(|(may_have_arrived, error)| {
            self.node.topology().avoid(&hop.to);
            let is_unknown = may_have_arrived && kind.changes_state();
            let code = if is_unknown { Code::OutcomeUnknown } else { Code::Behind };
            Error::new(code, format!("the replica set that has the data did not answer: {error}"))
        })
    }

    async fn send_to_primary(&self, kind: Kind, hop: &Hop, request: Request<Body>) -> Result<Response<Body>> {
        let node = &self.node;
        let sent = self
            .send_until(
                hop,
                request,
                node.log().until_replaced(&hop.to),
                node.log().is_member() && kind != Kind::Arrange,
            )
            .await;
        let mut reply =
            sent.map_err(|(may_have_arrived, why)| match may_have_arrived && kind.changes_state() {
                true => Error::new(Code::OutcomeUnknown, format!("the write was sent to the primary: {why}")),
                false => Error::new(
                    Code::ReadOnly,
                    format!("this node is a replica, and nothing was written: {why}"),
                ),
            })?;
        // The member that the client has asked waits for the write.
        if node.log().is_member() && kind.changes_state() && hop.by != MEMBER_AGAIN {
            let lsn = reply.headers_mut().remove(COVERED_BY);
            if let Some(lsn) = lsn.and_then(|lsn| lsn.to_str().ok()?.parse().ok()) {
                node.log().wait_for_forwarded(Lsn(lsn)).await;
            }
        }
        Ok(reply)
    }

    /// Stops waiting once the primary is `replaced`, if it `may_stop`: a frozen machine keeps its connections open and never answers.
    /// An error says whether the request may have arrived.
    async fn send_until(
        &self,
        hop: &Hop,
        request: Request<Body>,
        replaced: impl Future<Output = ()>,
        may_stop: bool,
    ) -> Result<Response<Body>, (bool, String)> {
        tokio::select! {
            sent = self.send(hop, request) => sent.map_err(|error| (error.may_have_arrived(), error.to_string())),
            () = replaced, if may_stop => Err((true, format!("{} has not answered, and is no longer the primary or is down", hop.to))),
        }
    }

    async fn send(
        &self,
        hop: &Hop,
        request: Request<Body>,
    ) -> Result<Response<Body>, emberkeep_client::Error> {
        let (mut parts, body) = request.into_parts();
        strip(&mut parts.headers);
        parts.headers.insert(FORWARDED_BY, hop.by.clone());
        parts.uri = parts.uri.path_and_query().cloned().map(Into::into).unwrap_or_default();
        parts.extensions.clear();
        let body = body.map_err(Into::into).boxed_unsync();
        let mut response = self.client(&hop.to).send(Request::from_parts(parts, body)).await?;
        strip(response.headers_mut());
        Ok(response.map(Body::new))
    }

    fn client(&self, to: &Address) -> Arc<Client> {
        let mut clients = self.clients.lock();
        clients
            .entry((thread::current().id(), to.clone()))
            .or_insert_with(|| Arc::new(Client::new(to.clone(), None)))
            .clone()
    }
}
