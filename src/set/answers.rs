//! Answers the messages of openraft, requests of other members, and commands of operators.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    pin::Pin,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use bytes::{Buf, Bytes};
use emberkeep_client::{Address, PeerKey};
use emberkeep_storage::Lsn;
use serde_json::Value;
use tokio::{
    task::{JoinSet, spawn_blocking},
    time::{sleep, timeout},
};

use super::{
    data::EngineData,
    form::{Hello, SIZE_MIN},
    link::{Link, route_to},
    members::{Answer, Answering, Changing, Reporting, Respond},
    raft::{Consensus, Reply, Role, Transport, uid},
};
use crate::{
    node::{
        error::{Code, Error, Result},
        role::Member,
    },
    repl::{follower::Limits, peer::Peer},
};

/// A request of openraft, decoded by `raft::message`.
pub(super) const MESSAGE: u8 = 1;
/// The same, after the time of the primary that sends it: milliseconds since 1970, u64, little-endian.
pub(super) const MESSAGE_WITH_TIME: u8 = 2;
/// Asks for [`Consensus::status`].
const STATUS: u8 = 3;
/// Waits until the entries up to an index are applied: u64, little-endian.
const WAIT: u8 = 4;

/// Keys that were read on the primary, as `Engine::take_hits` returns them.
const HITS: u8 = 5;

/// Longer requests have a connection of their own, so that they do not delay heartbeats.
const SHORT: usize = 16 << 10;
/// Timeout for a question to another member.
const STATUS_MAX: Duration = Duration::from_millis(500);
/// How long a write or read at the level ALL waits for the slowest member.
const ALL_MAX: Duration = Duration::from_secs(5);
/// How long a hand-over waits for the new leader.
const HAND_OVER_MAX: Duration = Duration::from_secs(2);

/// A dead member counts as silent after this time at most.
const SILENT_WITHIN: Duration = Duration::from_secs(2);
/// How often that is checked.
const SILENT_POLL: Duration = Duration::from_millis(50);

/// Why the leader cannot be removed.
const IS_PRIMARY: &str = "is the primary: let another node lead first, with `cluster transfer`";

/// This member, as others see it.
pub(super) struct Answers {
    pub(super) consensus: Consensus,
    pub(super) data: Arc<EngineData>,
    pub(super) links: Arc<Links>,
}

impl Answers {
    /// Hands the leadership to the member of this name, else to the one that has most of the log. Returns when that one leads.
    /// Commits all accepted writes first.
    pub(super) async fn hand_over(&self, to: Option<&str>) -> Result<()> {
        let mut roles = self.consensus.roles();
        if !matches!(roles.now(), Role::Leader { .. }) {
            return Err(Error::invalid("this node is not the primary"));
        }
        let members = self.consensus.members();
        let successor = match to {
            None => self.consensus.successor().ok_or_else(|| unable("no other node can lead"))?,
            Some(name) => find(&members, name)?,
        };
        if successor == self.consensus.id() {
            return Ok(());
        }
        let name = &members[&successor].name;
        if !self.consensus.voters().contains(&successor) {
            return Err(unable(format!("that node still copies the data, so it cannot lead, name={name}")));
        }
        if self.consensus.silent().is_none_or(|silent| silent.contains(&successor)) {
            return Err(unable(format!("that node does not answer, so it cannot lead, name={name}")));
        }
        // Checked first: this primary stops accepting writes before the other node could refuse.
        if !matches!(self.consensus.progress().get(&successor), Some(Some(_))) {
            return Err(unable(format!("that node is too far behind to lead, name={name}")));
        }
        let data = self.data.clone();
        let ended = spawn_blocking(move || data.end_in_order()).await;
        if let Ok(Err(error)) = ended {
            tracing::warn!("this primary did not step down cleanly: {error}");
        }
        self.consensus.hand_over(successor).await.map_err(unable)?;
        // This member cannot continue its term. If the successor fails now, the others elect a leader.
        let next = async {
            let mut role = roles.now();
            loop {
                match role {
                    Role::Follower { leader: Some((id, _)) } if id == successor => return Ok(()),
                    Role::Follower { leader: Some((_, other)) } => {
                        return Err(unable(format!(
                            "{} has become the primary instead of {name}",
                            other.name
                        )));
                    }
                    Role::Stopped { cause } => return Err(unable(cause)),
                    _ => role = roles.after(&role).await,
                }
            }
        };
        let late =
            |_| Error::new(Code::OutcomeUnknown, format!("that node is not the primary yet, name={name}"));
        timeout(HAND_OVER_MAX, next).await.map_err(late)?
    }

    async fn add_node(&self, address: Address, replaces: Option<String>) -> Result<()> {
        let own = self.consensus.members().remove(&self.consensus.id());
        let own =
            own.and_then(|own| own.http.parse().ok()).map_or_else(String::new, |own: Address| own.to_name());
        let hello = Peer::new(address.clone(), self.links.key.clone()).hello(&own).await;
        let hello: Hello = hello.map_err(|e| unable(format!("cannot identify the new node: {e}")))?;
        // An earlier attempt to add it may have been interrupted.
        let is_known = self.consensus.members().contains_key(&hello.id);
        if !is_known && (hello.has_data || hello.set.is_some()) {
            let what = "has data or is in a set already: start it with an empty directory";
            return Err(Error::invalid(format!("{address} {what}")));
        }
        let own = Hello { limits: Limits::of(self.data.settings()), ..Hello::default() };
        if let Some(differs) = own.refusal(&hello, &address) {
            return Err(Error::invalid(differs));
        }
        let resp = hello.resp.and_then(|resp| Address::named(&resp, address.host()).ok());
        let member = Member {
            name: hello.name,
            http: address.to_string(),
            resp: resp.map(|resp| resp.authority()),
            base: self.consensus.base(),
        };
        let members = self.consensus.members();
        // The set would keep calling the old address.
        if let Some(known) = members.get(&hello.id).filter(|known| known.http != member.http)
            && self.is_gone(hello.id).await
        {
            let what = "has the directory of a member, which cannot change its address: start it at the old one, or with an \
                        empty directory";
            return Err(Error::invalid(format!("{address} {what}, old={}", known.http)));
        }
        let mut old = match &replaces {
            Some(name) => BTreeSet::from([find(&members, name)?]),
            // The same name or address: that was this node, before its directory was emptied.
            None => {
                let is_same = |old: &Member| old.name == member.name || old.http == member.http;
                members.iter().filter(|(_, old)| is_same(old)).map(|(id, _)| *id).collect()
            }
        };
        old.remove(&hello.id);
        if old.contains(&self.consensus.id()) {
            return Err(Error::invalid(format!("{} {IS_PRIMARY}", members[&self.consensus.id()].name)));
        }
        for id in &old {
            // It may be a healthy node whose flags were copied to the new one.
            if replaces.is_none() && self.consensus.voters().contains(id) && !self.is_gone(*id).await {
                let what = "is in the set and answers: start the new node with another --node-id, or run `cluster replace`";
                return Err(Error::invalid(format!("{} {what}", members[id].name)));
            }
        }
        // Adds the new member first, so that the set never shrinks.
        if !self.consensus.voters().contains(&hello.id) {
            self.consensus.add(hello.id, member).await.map_err(unable)?;
        }
        for id in old {
            let removed = self.consensus.remove(id).await;
            removed
                .map_err(|e| unable(format!("the new node votes, but the old one was not removed: {e}")))?;
        }
        Ok(())
    }

    /// Whether this member does not answer the leader. It may have died a moment ago.
    async fn is_gone(&self, id: u64) -> bool {
        let is_silent = async {
            while !self.consensus.silent().is_some_and(|silent| silent.contains(&id)) {
                sleep(SILENT_POLL).await;
            }
        };
        timeout(SILENT_WITHIN, is_silent).await.is_ok()
    }

    /// The members that do not answer the leader. If no leader is known: those that do not answer this one.
    pub(super) async fn silent_members(&self) -> BTreeSet<u64> {
        if let Some(unreachable) = self.consensus.unreachable() {
            return unreachable;
        }
        let Some(status) = self.ask_leader().await else {
            let answering = self.ask_all().await;
            let others = self.consensus.others().into_keys();
            return others.filter(|id| !answering.contains_key(id)).collect();
        };
        let nodes: Vec<&Value> = status["nodes"].as_array().into_iter().flatten().collect();
        let is_silent =
            |id: &u64| nodes.iter().any(|node| node["uid"] == uid(*id) && node["state"] == "silent");
        self.consensus.members().into_keys().filter(is_silent).collect()
    }

    /// Sends a question to all other members at once. Returns the answers that come in time, by the ids of the members.
    async fn call_others(&self, kind: u8, request: &[u8]) -> BTreeMap<u64, Bytes> {
        let mut asked = JoinSet::new();
        for (id, member) in self.consensus.others() {
            if let Ok(link) = self.links.link((id, &member), Lane::Questions) {
                let request = request.to_vec();
                asked.spawn(async move { Some((id, link.call(kind, request, STATUS_MAX).await.ok()?)) });
            }
        }
        asked.join_all().await.into_iter().flatten().collect()
    }

    /// Sends the other members the keys that were read here. A member that does not answer misses them.
    pub(super) async fn share_hits(&self, keys: &[u8]) {
        self.call_others(HITS, keys).await;
    }

    /// Asks the other members for their status. Those that do not answer are left out.
    pub(super) async fn ask_all(&self) -> BTreeMap<u64, Value> {
        let answers = self.call_others(STATUS, &[]).await.into_iter();
        answers.filter_map(|(id, answer)| Some((id, serde_json::from_slice(&answer).ok()?))).collect()
    }

    /// The status from the leader: only the leader knows the state of all members.
    async fn ask_leader(&self) -> Option<Value> {
        let Role::Follower { leader: Some((id, leader)) } = self.consensus.roles().now() else { return None };
        if !self.consensus.has_leader() {
            return None;
        }
        let answer =
            self.links.link((id, &leader), Lane::Questions).ok()?.call(STATUS, vec![], STATUS_MAX).await;
        serde_json::from_slice(&answer.ok()?).ok()
    }
}

fn find(members: &BTreeMap<u64, Member>, name: &str) -> Result<u64> {
    let is_meant = |(id, member): &(&u64, &Member)| member.name == name || uid(**id) == name;
    let found: Vec<u64> = members.iter().filter(is_meant).map(|(id, _)| *id).collect();
    match found[..] {
        [id] => Ok(id),
        [] => Err(Error::invalid(format!("there is no node of this name in the set, name={name}"))),
        _ => {
            let what =
                "several nodes have this name: give the uid that `cluster status --json` shows instead";
            Err(Error::invalid(format!("{what}, name={name}")))
        }
    }
}

/// The request is valid, but the set cannot carry it out now.
fn unable(why: impl ToString) -> Error {
    Error::new(Code::Behind, why.to_string())
}

impl Answer for Answers {
    fn id(&self) -> u64 {
        self.consensus.id()
    }

    fn status(&self) -> Reporting<'_> {
        Box::pin(async {
            if let Some(status) = self.ask_leader().await {
                return status;
            }
            let answering = if self.consensus.has_leader() { BTreeMap::new() } else { self.ask_all().await };
            self.consensus.status(&answering.into_keys().collect())
        })
    }

    fn add(&self, node: Address, replaces: Option<String>) -> Changing<'_> {
        Box::pin(self.add_node(node, replaces))
    }

    fn remove(&self, name: String) -> Changing<'_> {
        Box::pin(async move {
            let id = find(&self.consensus.members(), &name)?;
            let voters = self.consensus.voters();
            if voters.contains(&id) && voters.len() <= SIZE_MIN {
                let what = "a replica set needs three nodes, so this one can only be replaced: run `cluster add` for the new one, \
                            which may have the same name or address";
                return Err(Error::invalid(format!("{what}, name={name}")));
            }
            if id == self.consensus.id() {
                return Err(Error::invalid(format!("{name} {IS_PRIMARY}")));
            }
            self.consensus.remove(id).await.map_err(unable)
        })
    }

    fn transfer(&self, name: String) -> Changing<'_> {
        Box::pin(async move { self.hand_over(Some(&name)).await })
    }

    fn leads(&self) -> Option<u64> {
        // Not the term of the last election: the engine may not lead in it yet.
        self.data.leads()
    }

    fn confirm(&self, term: u64) -> Pin<Box<dyn Future<Output = bool> + Send + '_>> {
        Box::pin(self.consensus.confirm(term))
    }

    fn silent(&self) -> Vec<String> {
        let silent = self.consensus.silent().unwrap_or_default();
        let members = self.consensus.members().into_iter();
        members.filter(|(id, _)| silent.contains(id)).map(|(_, member)| member.name).collect()
    }

    fn reach_all(&self) -> Changing<'_> {
        Box::pin(async {
            let last = self.consensus.last_index();
            let mut waiting = JoinSet::new();
            let (own, voters) = (self.consensus.id(), self.consensus.voters());
            let others =
                self.consensus.members().into_iter().filter(|(id, _)| *id != own && voters.contains(id));
            for (id, member) in others {
                let link = self.links.link((id, &member), Lane::Questions).map_err(unable)?;
                waiting.spawn(async move {
                    let reached = link.call(WAIT, last.to_le_bytes().to_vec(), ALL_MAX).await;
                    reached.map_err(|why| unable(format!("{}: {why}", member.name)))
                });
            }
            waiting.join_all().await.into_iter().try_for_each(|reached| reached.map(drop))
        })
    }

    fn number_above(&self, lsn: Lsn) -> Changing<'_> {
        Box::pin(async move {
            let term = self.data.leads().ok_or_else(|| Error::invalid("this member does not lead"))?;
            self.data.number_above(term, self.consensus.base(), lsn).await
        })
    }
}

impl Respond for Answers {
    fn answer(&self, kind: u8, mut request: Bytes) -> Answering<'_> {
        Box::pin(async move {
            let cut = |_| "the message is cut off".to_owned();
            let time = match kind {
                HITS => {
                    self.data.note_hits(&request);
                    return Ok(vec![]);
                }
                STATUS => return Ok(self.consensus.status(&BTreeSet::new()).to_string().into_bytes()),
                WAIT => {
                    let index = request.try_get_u64_le().map_err(cut)?;
                    return self.consensus.wait_for(index, ALL_MAX).await.map(|()| vec![]);
                }
                MESSAGE_WITH_TIME => Some(request.try_get_u64_le().map_err(cut)?),
                MESSAGE => None,
                // A newer release may have more requests.
                _ => return Err(format!("this release does not support this request, kind={kind}")),
            };
            Ok(self.consensus.answer(&request, time).await)
        })
    }
}

/// Separate connections, so that short requests do not wait for long ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Lane {
    /// Heartbeats, votes and short entries: a heartbeat waits for one sync at most.
    Short,
    /// Long entries and copies.
    Long,
    /// Requests that are not urgent.
    Questions,
}

/// Connections to the other members.
pub(super) struct Links {
    key: Option<PeerKey>,
    pub(super) data: Arc<EngineData>,
    links: Mutex<BTreeMap<(u64, String, Lane), Link>>,
}

impl Links {
    pub(super) fn new(key: Option<PeerKey>, data: Arc<EngineData>) -> Links {
        Links { key, data, links: Mutex::default() }
    }

    fn link(&self, (id, to): (u64, &Member), lane: Lane) -> Result<Link, String> {
        let mut links = self.links.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(link) = links.get(&(id, to.http.clone(), lane)) {
            return Ok(link.clone());
        }
        let address: Address = to.http.parse()?;
        let link = Link::new(address, route_to(id), self.key.clone());
        links.insert((id, to.http.clone(), lane), link.clone());
        Ok(link)
    }
}

/// The kind of a request, and its bytes. A primary adds its time to short ones.
pub(super) fn with_time(data: &EngineData, request: Vec<u8>) -> (u8, Vec<u8>) {
    // Heartbeats are short, so the followers get the time often enough.
    match data.time_of_primary().filter(|_| request.len() <= SHORT) {
        Some(now) => (MESSAGE_WITH_TIME, [&now.to_le_bytes(), &*request].concat()),
        None => (MESSAGE, request),
    }
}

impl Transport for Links {
    fn send(&self, to: (u64, &Member), request: Vec<u8>, within: Duration) -> Reply {
        let link = self.link(to, if request.len() <= SHORT { Lane::Short } else { Lane::Long });
        let (kind, request) = with_time(&self.data, request);
        Box::pin(async move {
            let answer = link.map_err(io::Error::other)?.call(kind, request, within).await;
            answer.map(|bytes| bytes.to_vec()).map_err(io::Error::other)
        })
    }
}
