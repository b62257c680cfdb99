//! The nodes, and the map that says which of them has a key.
//!
//! The first request fetches the map. Later requests refresh it in the background if it is old, or if it has proved wrong.
//! Without requests nothing runs.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use bytes::Bytes;
use hyper::{Request, header::HeaderValue};
use serde::de::DeserializeOwned;
use tokio::{
    sync::Notify,
    task::JoinSet,
    time::{Instant, error::Elapsed, timeout, timeout_at},
};

use crate::{
    address::Address,
    error::{Error, ErrorKind, Result},
    headers::MAP_ONLY,
    map::{Map, Replication, Status},
    node::Node,
    reply::Reply,
    retry::Outcome,
};

/// Age at which the map is refreshed, because nodes can join without any request failing.
const OLD_AFTER: Duration = Duration::from_secs(30);
/// Minimum time between two refreshes: many requests find the same mistake at the same time.
const LEARN_EVERY: Duration = Duration::from_millis(500);
/// How long one node may take to describe the others.
const NODE_DEADLINE: Duration = Duration::from_secs(1);
/// After this time without an answer, the next node is asked too.
const PATIENCE: Duration = Duration::from_millis(200);
/// A replica can follow a replica.
const CHAIN_MAX: usize = 4;

#[derive(Debug)]
pub(crate) struct Directory {
    /// The nodes that the application has named.
    seeds: Vec<Address>,
    api_key: Option<String>,
    /// The zone of the application.
    zone: Option<String>,
    nodes: Mutex<HashMap<Address, Arc<Node>>>,
    known: Mutex<CachedMap>,
    /// Held while the map is fetched.
    learning: tokio::sync::Mutex<()>,
    /// Notified by all nodes, see [`wait_for_node`](Self::wait_for_node).
    probe_results: Arc<Notify>,
}

#[derive(Clone, Debug, Default)]
struct CachedMap {
    map: Option<Arc<Map>>,
    /// When it was last fetched, successfully or not.
    at: Option<Instant>,
}

impl Directory {
    pub(crate) fn new(seeds: Vec<Address>, api_key: Option<String>) -> Directory {
        let (nodes, known, learning, probe_results) = Default::default();
        Directory { seeds, api_key, zone: None, nodes, known, learning, probe_results }
    }

    pub(crate) fn in_zone(self, zone: Option<String>) -> Directory {
        Directory { zone, ..self }
    }

    /// The nodes that the application has named.
    pub(crate) fn seeds(&self) -> &[Address] {
        &self.seeds
    }

    fn known(&self) -> MutexGuard<'_, CachedMap> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn nodes(&self) -> MutexGuard<'_, HashMap<Address, Arc<Node>>> {
        self.nodes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The node at an address.
    pub(crate) fn node(&self, address: &Address) -> Arc<Node> {
        let mut nodes = self.nodes();
        if let Some(node) = nodes.get(address) {
            return node.clone();
        }
        // A node may name another one without https. The API key must not be sent there in clear text.
        let is_encrypted = address.is_encrypted() || self.seeds.iter().all(Address::is_encrypted);
        let reached_at = address.clone().encrypted(is_encrypted);
        let node = Arc::new(Node::new(reached_at, self.api_key.clone(), self.probe_results.clone()));
        nodes.insert(address.clone(), node.clone());
        node
    }

    /// Waits until a node of the map may admit a request, after none has. That is the case when another request has probed a node
    /// successfully, or when the next probe is due.
    ///
    /// # Errors
    /// `Unavailable`, at once, if that cannot happen before the deadline.
    pub(crate) async fn wait_for_node(&self, map: &Map, deadline: Instant) -> Result<()> {
        // Created first: a result that arrives from here on completes it.
        let result = self.probe_results.notified();
        let now = Instant::now();
        let (mut next, mut is_probed) = (deadline, false);
        for address in map.nodes().chain(&self.seeds) {
            let breaker = self.node(address).open_breaker();
            next = next.min(breaker.map_or(now, |open| open.until));
            is_probed |= breaker.is_some_and(|open| open.probed_at.is_some());
        }
        if now >= deadline || next >= deadline && !is_probed {
            return Err(Error::not_sent("no node has answered recently, so the request was not sent"));
        }
        timeout_at(next, result).await.ok();
        Ok(())
    }

    /// The map. Waits only if there is none yet.
    ///
    /// # Errors
    /// If no node describes the others.
    pub(crate) async fn map(self: &Arc<Self>, deadline: Instant) -> Result<Arc<Map>> {
        let CachedMap { map, at } = self.known().clone();
        if at.is_some_and(|at| at.elapsed() > OLD_AFTER) {
            self.learn_soon();
        }
        if let Some(map) = map {
            return Ok(map);
        }
        let _one = timeout_at(deadline, self.learning.lock()).await.map_err(late)?;
        // Another request may have fetched it meanwhile.
        let known = self.known().map.clone();
        match known {
            Some(map) => Ok(map),
            None => timeout_at(deadline, self.learn()).await.map_err(late)?,
        }
    }

    /// A new copy of the map.
    ///
    /// # Errors
    /// As [`map`](Self::map).
    pub(crate) async fn latest_map(self: &Arc<Self>, deadline: Instant) -> Result<Arc<Map>> {
        let learned = timeout_at(deadline, async {
            let _one = self.learning.lock().await;
            self.learn().await
        });
        learned.await.map_err(late)?
    }

    /// Refreshes the map in the background, unless that has just been done.
    pub(crate) fn learn_soon(self: &Arc<Self>) {
        let mut known = self.known();
        if known.at.is_some_and(|at| at.elapsed() < LEARN_EVERY) {
            return;
        }
        known.at = Some(Instant::now());
        let directory = self.clone();
        tokio::spawn(async move {
            if let Ok(_one) = directory.learning.try_lock() {
                // After an error the old map stays, and a later request tries again.
                directory.learn().await.ok();
            }
        });
    }

    /// Corrects the map: according to another node, `owner` is the primary for a slot.
    pub(crate) fn correct(self: &Arc<Self>, slot: u16, owner: &Address) {
        let mut known = self.known();
        if let Some(map) = known.map.as_ref().and_then(|map| map.corrected(slot, owner)) {
            known.map = Some(Arc::new(map));
        }
        drop(known);
        // Slots rarely move alone.
        self.learn_soon();
    }

    /// Fetches the map from the first node that answers.
    async fn learn(self: &Arc<Self>) -> Result<Arc<Map>> {
        let map = self.known().map.clone();
        let mut addresses: Vec<Address> = Vec::new();
        for address in map.iter().flat_map(|map| map.nodes()).chain(&self.seeds) {
            if !addresses.contains(address) {
                addresses.push(address.clone());
            }
        }
        addresses.sort_by_key(|address| self.node(address).is_failing());
        let (mut rest, mut asked) = (addresses.into_iter(), JoinSet::new());
        let mut last = Error::not_sent("no node has described the others");
        loop {
            match rest.next() {
                Some(address) => {
                    let directory = self.clone();
                    asked.spawn(async move { directory.describe(address).await });
                }
                None if asked.is_empty() => return Err(last),
                None => {}
            }
            // A silent node does not delay the others: the next one is asked too.
            match timeout(PATIENCE, asked.join_next()).await {
                Ok(Some(Ok(Ok(map)))) => return Ok(self.adopt(map)),
                // All nodes have the same API keys.
                Ok(Some(Ok(Err(error)))) if error.kind() == ErrorKind::Denied => return Err(error),
                Ok(Some(Ok(Err(error)))) => last = error,
                _ => {}
            }
        }
    }

    fn adopt(&self, map: Map) -> Arc<Map> {
        self.nodes()
            .retain(|address, _| self.seeds.contains(address) || map.nodes().any(|node| node == address));
        let map = Arc::new(map);
        *self.known() = CachedMap { map: Some(map.clone()), at: Some(Instant::now()) };
        map
    }

    /// The map that a node has. If the node is a replica, its primary has a better one.
    async fn describe(&self, mut asked: Address) -> Result<Map> {
        let mut last = None;
        for _ in 0..CHAIN_MAX {
            let described = self.describe_from(&asked).await;
            match (described, last) {
                (Ok((map, None)), _) => return Ok(map),
                (Ok((map, Some(primary))), _) => (asked, last) = (primary, Some(map)),
                // The primary does not answer: use the map of its replica.
                (Err(_), Some(map)) => return Ok(map),
                (Err(error), None) => return Err(error),
            }
        }
        last.ok_or_else(|| Error::not_sent("a node describes nothing"))
    }

    /// The map of one node, and its primary if the node is a replica outside a replica set.
    async fn describe_from(&self, asked: &Address) -> Result<(Map, Option<Address>)> {
        let reply = self.get(asked, "/cluster/status").await?;
        // `no-member`: the node is in no replica set.
        if reply.status == 409 {
            let report: Replication = json(self.get(asked, "/v1/replication").await?)?;
            return Ok((Map::of_replication(&report, asked), report.primary(asked)));
        }
        let status: Status = json(reply)?;
        Ok((Map::of_status(status, asked, self.zone.as_deref()), None))
    }

    async fn get(&self, from: &Address, path: &'static str) -> Result<Reply> {
        let mut request = Request::new(Bytes::new());
        *request.uri_mut() = hyper::Uri::from_static(path);
        request.headers_mut().insert(MAP_ONLY, HeaderValue::from_static("1"));
        let deadline = Instant::now() + NODE_DEADLINE;
        let reply = self.node(from).ask(request, deadline, deadline).await;
        reply.map_err(|error| error.with_kind(ErrorKind::Unavailable))
    }
}

fn late(_: Elapsed) -> Error {
    Error::not_sent("no node has described the others in time")
}

/// The content of a successful reply.
fn json<T: DeserializeOwned>(reply: Reply) -> Result<T> {
    match reply.outcome() {
        Outcome::Done(reply) => serde_json::from_slice(&reply.body).map_err(|e| {
            Error::new(ErrorKind::Invalid, format!("the reply is not from an emberkeep server: {e}"))
        }),
        Outcome::Refused(error) => Err(error),
        Outcome::NotDone(error) | Outcome::Unknown(error) => Err(error.with_kind(ErrorKind::Unavailable)),
        Outcome::Nothing(_) => Err(Error::new(ErrorKind::Invalid, "the server does not describe its nodes")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first request behind a pause became the probe, and all others failed although the server was back.
    #[tokio::test]
    async fn requests_wait_for_the_result_of_a_probe() {
        let (address, hour) = (Address::new("a", 1), Duration::from_secs(3600));
        let directory = Directory::new(vec![address.clone()], None);
        let (map, node, now) = (Map::default(), directory.node(&address), Instant::now());
        let (deadline, later) = (now + hour, now + 2 * hour);
        while node.admits(later) {
            node.has_failed(later, later);
        }
        assert!(
            directory.wait_for_node(&map, deadline).await.is_err(),
            "the probe is due after the deadline"
        );
        assert!(node.admits(later + hour), "the probe");
        let waited =
            async { tokio::join!(directory.wait_for_node(&map, deadline), async { node.has_answered() }).0 };
        timeout(Duration::from_secs(60), waited).await.expect("the result ends the wait").unwrap();
        assert!(node.admits(now));
    }

    /// Such a request was repeated without a pause, and beyond its deadline.
    #[tokio::test]
    async fn a_node_that_is_not_asked_ends_no_wait() {
        let directory = Directory::new(vec![Address::new("a", 1)], None);
        let (asked, other) = (directory.node(&Address::new("a", 1)), directory.node(&Address::new("b", 1)));
        let now = Instant::now();
        let later = now + Duration::from_secs(3600);
        while asked.admits(later) {
            asked.has_failed(later, later);
        }
        while other.admits(now) {
            other.has_failed(now, now);
        }
        let deadline = now + Duration::from_secs(1800);
        assert!(directory.wait_for_node(&Map::default(), deadline).await.is_err());
        assert!(directory.wait_for_node(&Map::default(), now).await.is_err(), "the deadline has passed");
    }
}
