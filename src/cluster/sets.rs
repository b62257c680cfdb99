//! Sends requests to other replica sets. A replica replies with the address of its primary, so any node of a set leads to it.

use std::{
    collections::{BTreeMap, VecDeque},
    pin::Pin,
    time::Duration,
};

use bytes::Bytes;
use emberkeep_client::internal::{Address, PeerKey};
use futures_util::{StreamExt, future::BoxFuture, stream::FuturesUnordered};

use super::message::{ASK, RECOVER, Reply, Request, STATE, decode, encode};
use crate::{
    error::{Code, Error, Result},
    node::{
        authority::{Answer, News},
        replication::Advertised,
        zone_state::ZONE_FIELD,
    },
    replica_set::link::{Link, LinkError},
    replication::{
        peer::{NoReply, Peer},
        status::Status,
    },
    sync::Mutex,
};

/// How long one node may take for an answer.
const ANSWER_MAX: Duration = Duration::from_secs(3);
/// With more links, all are dropped and made anew, because most then lead to nodes that are gone.
const LINKS_MAX: usize = 4096;
/// The most nodes that are asked for one answer.
const ASKED_MAX: usize = 10;
/// How long a node may take for its status. Less than [`ANSWER_MAX`], because an answer waits for it.
const STATUS_MAX: Duration = Duration::from_secs(2);
/// Begins the refusal of a copy. It is part of the protocol: refusals are texts, so that every release can log them.
pub(super) const STILL_ANSWERS: &str = "the cluster does not replace a replica set that still answers";

/// The status of a node, or why there is none.
pub(super) type Probed = Pin<Box<dyn Future<Output = std::result::Result<Status, NoReply>> + Send>>;

/// An answer, or why there is none.
pub(super) type Answered = Pin<Box<dyn Future<Output = std::result::Result<Bytes, String>> + Send>>;

/// Sends requests to other nodes.
pub(super) trait Transport: Send + Sync {
    /// Sends a request to a node, if it is in the cluster `of`; `None`: in any cluster, or in none.
    fn call(&self, to: &Address, of: Option<&str>, kind: u8, request: Vec<u8>, within: Duration) -> Answered;

    /// Asks a node for its status.
    fn status(&self, of: &Address) -> Probed;

    /// As [`Peer::refusal`].
    fn refusal(&self, _by: &Address) -> BoxFuture<'static, Option<String>> {
        Box::pin(async { None })
    }

    /// Asks a spare for its zone. `own` is the address of the caller.
    fn zone(&self, _of: &Address, _own: &str) -> BoxFuture<'static, Option<String>> {
        Box::pin(async { None })
    }

    /// As [`Peer::exchange_news`].
    fn exchange<'a>(
        &'a self,
        with: &'a Address,
        from: &'a str,
        news: &'a News,
    ) -> BoxFuture<'a, Option<Answer>>;
}

/// Connections to other nodes.
pub(super) struct Links {
    key: Option<PeerKey>,
    links: Mutex<BTreeMap<(String, String), Link>>,
}

impl Links {
    pub(super) fn new(key: Option<PeerKey>) -> Links {
        Links { key, links: Mutex::default() }
    }
}

impl Transport for Links {
    fn call(&self, to: &Address, of: Option<&str>, kind: u8, request: Vec<u8>, within: Duration) -> Answered {
        let route =
            of.map_or_else(|| "/v1/cluster/link".to_owned(), |of| format!("/v1/cluster/link?of={of}"));
        let mut links = self.links.lock();
        if links.len() > LINKS_MAX {
            links.clear();
        }
        let link = links.entry((to.to_string(), route.clone()));
        let link = link.or_insert_with(|| Link::new(to.clone(), route, self.key.clone())).clone();
        Box::pin(async move {
            let answer = link.call(kind, request, within).await;
            // After a partition, TCP would wait long before it sends again.
            if matches!(kind, STATE | RECOVER) && matches!(answer, Err(LinkError::Lost(_))) {
                link.reset();
            }
            answer.map_err(|why| why.to_string())
        })
    }

    fn refusal(&self, by: &Address) -> BoxFuture<'static, Option<String>> {
        let peer = Peer::new(by.clone(), self.key.clone());
        Box::pin(async move { tokio::time::timeout(ANSWER_MAX, peer.refusal()).await.ok()? })
    }

    fn zone(&self, of: &Address, own: &str) -> BoxFuture<'static, Option<String>> {
        let (peer, own) = (Peer::new(of.clone(), self.key.clone()), own.to_owned());
        Box::pin(async move {
            let hello: serde_json::Value =
                tokio::time::timeout(STATUS_MAX, peer.greet(&own, true)).await.ok()?.ok()?;
            hello[ZONE_FIELD].as_str().map(str::to_owned)
        })
    }

    fn exchange<'a>(
        &'a self,
        with: &'a Address,
        from: &'a str,
        news: &'a News,
    ) -> BoxFuture<'a, Option<Answer>> {
        Box::pin(async move { Peer::new(with.clone(), self.key.clone()).exchange_news(from, news).await })
    }

    fn status(&self, of: &Address) -> Probed {
        let peer = Peer::new(of.clone(), self.key.clone());
        Box::pin(async move {
            let status = tokio::time::timeout(STATUS_MAX, peer.status()).await;
            status.map_err(|late| NoReply::Lost(late.to_string()))?
        })
    }
}

/// Checks that a node of a joining set answers at its address. The set fetches its slots itself, so it would get them anyway.
///
/// # Errors
/// `InvalidArgument`.
pub(super) async fn check_reachable(transport: &dyn Transport, nodes: &[Advertised]) -> Result<()> {
    let mut answers: FuturesUnordered<_> = nodes.iter().map(|node| transport.status(&node.http)).collect();
    let mut reasons = Vec::new();
    while let Some(answer) = answers.next().await {
        let Err(NoReply::Lost(why)) = answer else { return Ok(()) };
        reasons.push(why);
    }
    let what = "the first set cannot reach the set that joins: check its --advertise, its certificate and the network";
    Err(Error::invalid(format!("{what} ({})", reasons.join("; "))))
}

/// Asks the nodes of a set, the primary first, and the nodes that they refer to. Returns the first answer, and the node that gave
/// it.
///
/// # Errors
/// `Behind` with the last reason, if no node answers; `Fork` if this set is refused as a copy.
pub(super) async fn ask(
    transport: &dyn Transport,
    nodes: &[Advertised],
    of: Option<&str>,
    request: &Request,
) -> Result<(Reply, Address)> {
    let request = encode(request);
    let mut waiting: VecDeque<Address> = nodes.iter().map(|node| node.http.clone()).collect();
    let (mut asked, mut last) = (Vec::new(), "it has no nodes".to_owned());
    while let Some(node) = waiting.pop_front() {
        if asked.contains(&node) || asked.len() == ASKED_MAX {
            continue;
        }
        let answer = transport.call(&node, of, ASK, request.clone(), ANSWER_MAX).await;
        asked.push(node.clone());
        match answer.and_then(|bytes| decode(&bytes)) {
            Ok(Reply::Ask(others)) => {
                last = format!("{node} is not the primary of its replica set, and does not know the primary");
                others.into_iter().rev().for_each(|other| waiting.push_front(other.http));
            }
            Ok(reply) => return Ok((reply, node)),
            Err(why) if why.starts_with(STILL_ANSWERS) => return Err(Error::new(Code::Fork, why)),
            Err(why) => last = format!("{node}: {why}"),
        }
    }
    Err(Error::new(Code::Behind, format!("another replica set does not answer: {last}")))
}
