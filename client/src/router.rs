//! Chooses the node for a request, and sends it until there is a final result or the deadline has passed.
//!
//! * The primary of the set that has the key comes first. If it is unreachable, any other node gets the request and forwards it,
//!   and waits while a new primary is elected.
//! * A wrong node replies with the address of the right one (421). That corrects the map, and the request goes there.
//! * [`crate::retry`] decides whether a request may be sent again.

use std::{
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use bytes::Bytes;
use hyper::{
    HeaderMap, Method, Request, Uri,
    header::{HeaderName, HeaderValue, LOCATION},
};
use tokio::time::{Instant, sleep};

use crate::{
    address::Address,
    directory::Directory,
    error::{Error, ErrorKind, Result},
    headers,
    levels::{Consistency, Durability},
    map::{Map, Set},
    node::Node,
    reply::Reply,
    retry::{self, Attempts, Budget, Effect, Next, Outcome},
    session::{Position, Readers, Session},
};

/// After this number of redirects the last node has to forward the request.
const REDIRECTS_MAX: usize = 3;

/// The settings of a [`Cache`](crate::Cache) for its requests.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Terms {
    /// For the whole request, with all attempts. Short enough to be added to any instant.
    pub(crate) timeout: Duration,
    pub(crate) consistency: Option<Consistency>,
    pub(crate) durability: Option<Durability>,
    /// Replicas may answer reads.
    pub(crate) reads_replicas: bool,
    pub(crate) database: u16,
}

impl Terms {
    /// Adds the database to a query, unless it is the default.
    pub(crate) fn with_database(&self, target: String, separator: char) -> String {
        if self.database == 0 { target } else { format!("{target}{separator}db={}", self.database) }
    }
}

/// A request about one key, or about several of the same replica set.
#[derive(Debug)]
pub(crate) struct Call {
    method: Method,
    target: Uri,
    pub(crate) headers: HeaderMap,
    pub(crate) body: Bytes,
    slot: u16,
    effect: Effect,
    /// The node that receives it may need other sets for a part of the result.
    pub(crate) is_for_several: bool,
}

/// The next node to ask.
#[derive(Debug)]
struct Hop {
    address: Address,
    node: Arc<Node>,
    /// The node should answer itself. Otherwise it may forward the request.
    is_direct: bool,
}

/// A reply, and the replica set that it comes from.
#[derive(Debug)]
pub(crate) struct Answered {
    pub(crate) reply: Reply,
    pub(crate) by: AnsweredBy,
}

/// The replica set that has answered a request.
#[derive(Clone, Copy, Debug)]
pub(crate) enum AnsweredBy {
    /// The set with this number. `None`: the nodes are in no cluster.
    Set(Option<u16>),
    /// Unknown, because a node may have forwarded the request.
    Unknown,
}

impl AnsweredBy {
    /// The position of a write that has this LSN there.
    pub(crate) fn position(self, seq: u64) -> Option<Position> {
        match self {
            AnsweredBy::Set(set) => Some(Position { seq, set }),
            AnsweredBy::Unknown => None,
        }
    }
}

impl Call {
    /// # Errors
    /// `Invalid` if the target is too long for a URL.
    pub(crate) fn new(
        terms: &Terms,
        method: Method,
        target: String,
        slot: u16,
        effect: Effect,
    ) -> Result<Call> {
        let separator = if target.contains('?') { '&' } else { '?' };
        let target = terms.with_database(target, separator).try_into();
        let target = target
            .map_err(|e| Error::new(ErrorKind::Invalid, format!("the key does not fit into a URL: {e}")))?;
        let (headers, body) = Default::default();
        Ok(Call { method, target, headers, body, slot, effect, is_for_several: false })
    }

    fn request(&self, hop: &Hop, terms: &Terms, readers: Readers) -> Request<Bytes> {
        let mut request = Request::new(self.body.clone());
        *request.method_mut() = self.method.clone();
        *request.uri_mut() = self.target.clone();
        *request.headers_mut() = self.headers.clone();
        let mut put = |name: HeaderName, value: &str| {
            let value = HeaderValue::try_from(value).expect("levels and numbers are valid headers");
            request.headers_mut().insert(name, value);
        };
        let is_read = self.effect == Effect::Read;
        if hop.is_direct && !self.is_for_several {
            put(headers::NO_FORWARD, "1");
        }
        // Without a level, a replica would answer this read itself.
        let must_pass_on = is_read && !hop.is_direct && readers == Readers::Primary;
        if let Some(level) = terms.consistency.or(must_pass_on.then_some(Consistency::Quorum)) {
            put(headers::CONSISTENCY, level.as_str());
        }
        if let Some(level) = terms.durability.filter(|_| !is_read) {
            put(headers::DURABILITY, level.as_str());
        }
        if let Readers::AnyWith(at) = readers {
            put(headers::MIN_SEQ, &at.to_string());
        }
        request
    }
}

/// Shared by all clones of a [`Cache`](crate::Cache).
#[derive(Debug)]
pub(crate) struct Router {
    pub(crate) directory: Arc<Directory>,
    budget: Mutex<Budget>,
}

impl Router {
    pub(crate) fn new(directory: Directory) -> Router {
        Router { directory: Arc::new(directory), budget: Mutex::new(Budget::new()) }
    }

    fn budget(&self) -> MutexGuard<'_, Budget> {
        self.budget.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the reply to a request: a success, or `key-not-found`.
    ///
    /// # Errors
    /// All kinds.
    pub(crate) async fn send(&self, call: &Call, terms: &Terms, session: &Session) -> Result<Answered> {
        let deadline = Instant::now() + terms.timeout;
        let mut attempts = Attempts::new(call.effect);
        let (mut retries, mut redirects) = (0, 0);
        let (mut failed, mut redirect) = (None, None);
        self.budget().earn();
        loop {
            let map = self.directory.map(deadline).await.map_err(|error| attempts.give_up(error))?;
            let set = map.set_of(call.slot);
            let number = set.and_then(|set| set.number);
            let readers = match call.effect == Effect::Read && terms.reads_replicas {
                true => session.readers(call.slot, number),
                false => Readers::Primary,
            };
            let hop = redirect.take().or_else(|| self.choose(&map, set, readers, failed.as_ref()));
            let Some(hop) = hop else {
                let waited = self.directory.wait_for_node(&map, deadline).await;
                waited.map_err(|error| attempts.give_up(error))?;
                continue;
            };
            // If the first node is silent, a read has half of the time left for another node. Most writes cannot be retried, so
            // they wait until the deadline.
            let now = Instant::now();
            let head_by = match call.effect == Effect::Read && retries == 0 {
                true => now + deadline.saturating_duration_since(now) / 2,
                false => deadline,
            };
            let asked = hop.node.ask(call.request(&hop, terms, readers), head_by, deadline).await;
            // After an error another node may be the primary.
            if !hop.is_direct || call.is_for_several || asked.is_err() {
                self.directory.learn_soon();
            }
            if let Ok(reply) = &asked
                && reply.status == 421
                && hop.is_direct
            {
                redirect = Some(self.redirected(call.slot, reply, hop, redirects));
                redirects += 1;
                continue;
            }
            let was_sent = asked.as_ref().err().is_none_or(Error::may_have_arrived);
            let error = match attempts.after(outcome(asked, call.slot, session)) {
                Next::End(answer) => {
                    let by = match hop.is_direct && !call.is_for_several {
                        true => AnsweredBy::Set(number),
                        false => AnsweredBy::Unknown,
                    };
                    return answer.map(|reply| Answered { reply, by });
                }
                Next::Again(error) => error,
            };
            // A request that no node has received does not count as a retry: it causes no load.
            if !self.pause(retries, was_sent, deadline).await {
                return Err(attempts.give_up(error));
            }
            (retries, failed) = (retries + 1, Some(hop.address));
        }
    }

    /// Waits before another attempt. Returns false if the deadline is too close or the budget of retries is used up. `costs`: the
    /// attempt is taken from that budget.
    pub(crate) async fn pause(&self, retries: u32, costs: bool, deadline: Instant) -> bool {
        let pause = retry::pause(retries);
        if Instant::now() + pause >= deadline || costs && !self.budget().spend() {
            return false;
        }
        sleep(pause).await;
        true
    }

    /// The node to ask after a 421 reply.
    fn redirected(&self, slot: u16, reply: &Reply, from: Hop, redirects: usize) -> Hop {
        let location = reply.header(&LOCATION).and_then(origin).filter(|_| redirects < REDIRECTS_MAX);
        let Some(address) = location else { return Hop { is_direct: false, ..from } };
        self.directory.correct(slot, &address);
        Hop { node: self.directory.node(&address), address, is_direct: true }
    }

    /// The best node whose breaker admits a request. The node that has just failed comes last.
    fn choose(
        &self,
        map: &Map,
        set: Option<&Set>,
        readers: Readers,
        failed: Option<&Address>,
    ) -> Option<Hop> {
        let any_answers = readers != Readers::Primary;
        let mut own: Vec<&Address> = set.iter().flat_map(|set| &set.nodes).collect();
        if any_answers {
            let is_far = |node: &&Address| set.is_some_and(|set| set.far.contains(node));
            own.sort_by_key(is_far);
            let near = own.partition_point(|node| !is_far(node));
            self.put_better_first(&mut own[..near]);
        }
        let has_primary = set.is_some_and(|set| set.has_primary);
        let own = own.iter().enumerate().map(|(at, node)| (*node, any_answers || at == 0 && has_primary));
        let others = map.nodes().chain(self.directory.seeds()).map(|node| (node, false));
        let all = own.chain(others);
        let is_failed = |(address, _): &(&Address, bool)| Some(*address) == failed;
        let in_order = all.clone().filter(|hop| !is_failed(hop)).chain(all.filter(is_failed));
        in_order
            .map(|(address, is_direct)| Hop {
                address: address.clone(),
                node: self.directory.node(address),
                is_direct,
            })
            .find(|hop| hop.node.admits(Instant::now()))
    }

    /// Moves the cheaper one of two random nodes to the front. The cheapest of all nodes would get all requests at the same time.
    fn put_better_first(&self, nodes: &mut [&Address]) {
        if nodes.len() < 2 {
            return;
        }
        let one = fastrand::usize(..nodes.len());
        let other = (one + fastrand::usize(1..nodes.len())) % nodes.len();
        let cost = |at: usize| {
            let node = self.directory.node(nodes[at]);
            if node.is_failing() { f64::INFINITY } else { node.cost() }
        };
        let better = if cost(other) < cost(one) { other } else { one };
        nodes.swap(0, better);
    }
}

/// The outcome of an attempt.
fn outcome(asked: Result<Reply>, slot: u16, session: &Session) -> Outcome<Reply> {
    match asked {
        Ok(reply) => {
            // A failover has lost the write that the session requires. The next attempt reads without it.
            if reply.status == 409 {
                session.forget(slot);
            }
            reply.outcome()
        }
        Err(error) if error.may_have_arrived() => Outcome::Unknown(error),
        Err(error) => Outcome::NotDone(error),
    }
}

/// The address of the node in a URL.
fn origin(url: &str) -> Option<Address> {
    let path = url.find("://").map_or(0, |at| at + 3);
    let end = url[path..].find('/').map_or(url.len(), |at| path + at);
    url[..end].parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_node_in_a_location_is_found() {
        for (url, address) in [
            ("http://cache1:8080/v1/keys/a/b", "http://cache1:8080"),
            ("https://[::1]:8443/v1/keys/http://x:1/", "https://[::1]:8443"),
            ("http://cache1:8080", "http://cache1:8080"),
        ] {
            assert_eq!(origin(url), address.parse().ok());
        }
        assert_eq!(origin("/v1/keys/a"), None);
    }
}
