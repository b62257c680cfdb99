//! Forwards requests that this node cannot answer. On a replica these are writes, and reads at a consistency level that needs the
//! primary. In a cluster they are requests for keys of another replica set.
//!
//! A request is forwarded to the primary only once: a node that receives a forwarded request answers or refuses it. Exception:
//! a member of a replica set forwards the request of a replica outside the set once more. Replies are returned unchanged.
//! Bodies are streamed in both directions.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex, PoisonError},
    thread::{self, ThreadId},
};

use axum::{
    body::Body,
    http::{HeaderName, HeaderValue, Request, header},
    response::{IntoResponse, Response},
};
use emberkeep_client::{Address, Client};
use http_body_util::BodyExt;

use super::{
    error::Failure,
    headers::{Consistency, SEQ},
    routes::Does,
};
use crate::{
    name,
    node::{
        Lsn, Node, Role,
        error::{Code, Error, Result},
        replication::{Advertised, Link},
    },
};

const NO_FORWARD: HeaderName = HeaderName::from_static(name::header::NO_FORWARD);
const FORWARDED_BY: HeaderName = HeaderName::from_static(name::header::FORWARDED_BY);
pub(super) const CLUSTER: HeaderName = HeaderName::from_static(name::header::CLUSTER);
/// In the reply to a write that a member has forwarded: an LSN that covers everything that the reply rests on.
const COVERED_BY: HeaderName = HeaderName::from_static("emberkeep-covered-by");
/// A member of a replica set has forwarded the request.
const MEMBER: HeaderValue = HeaderValue::from_static("member");
/// A replica that is in no replica set has forwarded the request.
const OUTSIDE: HeaderValue = HeaderValue::from_static("replica");

/// Headers of a single connection (RFC 9110, section 7.6.1), and headers that this node has already checked: the primary would
/// take this node's own pages for pages of another site.
const NOT_FORWARDED: [HeaderName; 12] = [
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

/// Counts the replica sets that have forwarded the request. Several do if their cluster maps differ.
const SETS: [HeaderValue; 3] =
    [HeaderValue::from_static("set-1"), HeaderValue::from_static("set-2"), HeaderValue::from_static("set-3")];

/// Sends requests to other nodes.
#[derive(Debug, Default)]
pub(super) struct Forward {
    /// Each thread has its own connections, so that a reply wakes no other thread.
    clients: Mutex<HashMap<(ThreadId, String), Arc<Client>>>,
}

/// Whether this node is a replica that has to forward this request to its primary.
pub(super) fn is_for_primary(node: &Node, does: Does, consistency: Option<Consistency>) -> bool {
    let needs_primary = match does {
        Does::Write | Does::Arrange => true,
        Does::Read => consistency.is_some_and(Consistency::needs_primary) || node.is_incomplete(),
        Does::Report | Does::Operate | Does::Peer => false,
    };
    needs_primary && node.role() == Role::Replica
}

/// Refuses the requests of other nodes on a detached copy. They mean the original; and a replica of the copy would receive the map
/// of the live cluster.
pub(super) fn refuse_on_copy(node: &Node, request: &Request<Body>, does: Does) -> Result<()> {
    match node.is_detached() && (does == Does::Peer || request.headers().contains_key(FORWARDED_BY)) {
        true => {
            let what = "the server at this address is a detached copy, which serves no other node and no backup: see its /health";
            Err(Error::new(Code::Behind, what))
        }
        false => Ok(()),
    }
}

/// Whether another member has forwarded this request.
pub(super) fn is_from_member(request: &Request<Body>) -> bool {
    request.headers().get(FORWARDED_BY).is_some_and(|by| by == MEMBER)
}

/// Tells that member what it must have before it passes the reply on, so that its client reads its own write there.
pub(super) fn cover(node: &Node, reply: &mut Response) {
    reply.headers_mut().insert(COVERED_BY, HeaderValue::from(node.stats().durable.0));
}

/// Reads `LSN` or `LSN.SET`. `None` for another set, to which the primary has passed the write on.
fn own_lsn(text: &str, own_set: Option<u16>) -> Option<Lsn> {
    let (lsn, set) = text.split_once('.').map_or((text, None), |(lsn, set)| (lsn, Some(set)));
    lsn.parse().ok().filter(|_| set.is_none_or(|set| set.parse() == Ok(own_set.unwrap_or(1)))).map(Lsn)
}

impl Forward {
    fn client(&self, to: &Address) -> Arc<Client> {
        let mut clients = self.clients.lock().unwrap_or_else(PoisonError::into_inner);
        clients
            .entry((thread::current().id(), to.to_string()))
            .or_insert_with(|| Arc::new(Client::new(to.clone(), None)))
            .clone()
    }

    /// Forwards a request. `by` says what kind of node forwards it.
    async fn pass_on(
        &self,
        to: &Address,
        by: HeaderValue,
        request: Request<Body>,
    ) -> std::result::Result<Response, emberkeep_client::Error> {
        let (mut parts, body) = request.into_parts();
        NOT_FORWARDED.iter().for_each(|name| drop(parts.headers.remove(name)));
        parts.headers.insert(FORWARDED_BY, by);
        parts.uri = parts.uri.path_and_query().cloned().map(Into::into).unwrap_or_default();
        parts.extensions.clear();
        let body = body.map_err(Into::into).boxed_unsync();
        let mut response = self.client(to).send(Request::from_parts(parts, body)).await?;
        NOT_FORWARDED.iter().for_each(|name| drop(response.headers_mut().remove(name)));
        Ok(response.map(Body::new))
    }

    /// The reply of another replica set of the cluster, or an error. `writes`: the request may change data.
    pub(super) async fn send_to_set(
        &self,
        node: &Node,
        request: Request<Body>,
        writes: bool,
        nodes: &[Advertised],
    ) -> Response {
        let by = request.headers().get(FORWARDED_BY);
        let hops = by.and_then(|by| SETS.iter().position(|sets| sets == by)).map_or(0, |at| at + 1);
        let (Some(by), Some(to)) = (SETS.get(hops).cloned(), node.way_to(nodes)) else {
            let what = "the key is moving to another replica set, and nothing was done: repeat the request";
            return Failure(Error::new(Code::Moving, what)).into_response();
        };
        if request.headers().get(NO_FORWARD).is_some_and(|value| value == "1") {
            return misdirected(&to.http, &request);
        }
        let mut request = request;
        // Another cluster may use the address by now, so the receiver checks the cluster.
        let cluster =
            node.placement().and_then(|placement| HeaderValue::try_from(&placement.map.cluster).ok());
        request.headers_mut().extend(cluster.map(|cluster| (CLUSTER, cluster)));
        match self.pass_on(&to.http, by, request).await {
            Ok(reply) => reply,
            Err(error) => {
                node.avoid(&to.http);
                let code = match error.may_have_arrived() && writes {
                    true => Code::OutcomeUnknown,
                    false => Code::Behind,
                };
                let what = format!("the replica set that has this key did not answer: {error}");
                Failure(Error::new(code, what)).into_response()
            }
        }
    }

    /// The reply of the primary, or an error.
    pub(super) async fn send(&self, node: &Node, request: Request<Body>, does: Does) -> Response {
        self.try_send(node, request, does).await.unwrap_or_else(|error| Failure(error).into_response())
    }

    async fn try_send(&self, node: &Node, request: Request<Body>, does: Does) -> Result<Response> {
        node.refuse_detached("it is read-only, and this request needs a primary")?;
        let Some(upstream) = node.upstream() else {
            return Err(Error::new(Code::ReadOnly, "this node is a replica, and its primary is not known"));
        };
        if let Link::OtherData(why) = &upstream.link {
            let what = "nothing was written: the primary of this replica has other data";
            return Err(Error::new(Code::ReadOnly, format!("{what}: {why}")));
        }
        let primary = upstream.takes_writes().clone();
        // A replica outside the replica set does not always know the current primary.
        let is_from_outside =
            request.headers().get(FORWARDED_BY).is_some_and(|by| by == OUTSIDE || SETS.contains(by));
        if request.headers().contains_key(FORWARDED_BY) && !(is_from_outside && node.is_member()) {
            let what = "this node is a replica too, and the request was forwarded once already";
            return Err(Error::new(Code::ReadOnly, format!("{what}, primary={primary}")));
        }
        if request.headers().get(NO_FORWARD).is_some_and(|value| value == "1") {
            return Ok(misdirected(&primary, &request));
        }
        let by = if node.is_member() { MEMBER } else { OUTSIDE };
        let sent = tokio::select! {
            sent = self.pass_on(&primary, by, request) => {
                sent.map_err(|error| (error.may_have_arrived(), error.to_string()))
            }
            // Stops waiting once the primary is replaced: a frozen machine keeps its connections open and never answers.
            () = node.until_replaced(&primary), if node.is_member() && does != Does::Arrange => {
                Err((true, format!("{primary} has not answered, and is no longer the primary")))
            }
        };
        let sent = match sent {
            Ok(mut reply) if node.is_member() && does.changes_state() => {
                // A primary of release 84258ad sends only the LSN of a single write.
                let lsn =
                    reply.headers_mut().remove(COVERED_BY).or_else(|| reply.headers().get(SEQ).cloned());
                let own_set = node.placement().map(|placement| placement.own);
                if let Some(lsn) = lsn.and_then(|lsn| own_lsn(lsn.to_str().ok()?, own_set)) {
                    node.wait_for_forwarded(lsn).await;
                }
                Ok(reply)
            }
            sent => sent,
        };
        sent.map_err(|(may_have_arrived, why)| match may_have_arrived && does.changes_state() {
            true => Error::new(Code::OutcomeUnknown, format!("the write was sent to the primary: {why}")),
            false => {
                Error::new(Code::ReadOnly, format!("this node is a replica, and nothing was written: {why}"))
            }
        })
    }
}

/// Redirects a client that wants to contact the right node itself.
fn misdirected(to: &Address, request: &Request<Body>) -> Response {
    let error = Error::new(Code::Misdirected, format!("another node answers this, node={to}"));
    let mut response = Failure(error).into_response();
    let target = request.uri().path_and_query().map_or("/", |target| target.as_str());
    let location = HeaderValue::try_from(format!("{to}{target}"));
    response.headers_mut().extend(location.ok().map(|location| (header::LOCATION, location)));
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lsn_of_another_set_is_not_awaited() {
        assert_eq!(
            ["7", "7.1", "7.2"].map(|text| own_lsn(text, Some(1))),
            [Some(Lsn(7)), Some(Lsn(7)), None]
        );
    }
}
