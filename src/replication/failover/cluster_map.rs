//! The other sets of a cluster know whether a set was replaced: their map lists other nodes for it, or records a takeover.

use std::{collections::BTreeSet, time::Duration};

use emberkeep_client::internal::{Address, PeerKey};
use emberkeep_storage::internal::Role;
use futures_util::{StreamExt, future::join_all, stream::FuturesUnordered};
use serde::Deserialize;
use tokio::time::timeout;

use crate::{
    error::{Code, Error, Result},
    node::{
        Node,
        replication::{REMOVED, show_id},
        role::{Claim, is_same},
        takeover::{Replaced, Takeovers},
    },
    placement::{FIRST, Placement},
    replication::{
        peer::{NoReply, Peer, status_of},
        status::Status,
    },
};

/// How long a startup or a promotion waits for another set, which may be down. A lost first packet is repeated after one second.
pub(super) const MAPS_WITHIN: Duration = Duration::from_secs(2);
/// The most sets that are asked. While the first set is down, all others ask every second.
const SETS_ASKED_MAX: usize = 5;

/// The fields of a status that the search needs.
#[derive(Default, Deserialize)]
#[serde(default)]
struct View {
    placement: Option<Placement>,
    takeovers: Takeovers,
    caller_host: String,
}

/// Asks the other sets whether the set of this primary was replaced. `join` may lead to a first set that has moved. Each node
/// has to answer `within` this time. `is_own` recognises further addresses of this node, for the startup, during which it cannot
/// answer itself. Also makes the node distrust an outdated map.
///
/// # Errors
/// `Behind` if the first set does not answer, and no other set knows of a successor.
pub(crate) async fn successor_in_maps(
    node: &Node,
    join: Option<&Address>,
    key: Option<&PeerKey>,
    within: Duration,
    is_own: impl Fn(&Address) -> bool,
) -> Result<Option<Replaced>> {
    search(node, node.topology().claim(), join, key, within, is_own).await
}

/// Makes a read replica distrust its map before its promotion, if it has missed a move of its slots.
pub(in crate::replication) async fn check_map(node: &Node, key: Option<&PeerKey>) {
    // The promotion is about to give it this claim.
    search(node, Some(Claim::Firm), None, key, MAPS_WITHIN, |_| false).await.ok();
}

/// Detaches a read replica that itself answers at the `followed` address, if a successor at that address has replaced it.
pub(in crate::replication) async fn detach_if_replaced(
    node: &Node,
    followed: &Address,
    key: Option<&PeerKey>,
) {
    // After a restart only the other sets know that.
    let is_replaced = node.topology().awaits_successor() || is_listed_later(node, key).await;
    if is_replaced && let Err(error) = node.topology().detach_in_place(followed).await {
        tracing::error!("this node has the address of its successor, and cannot detach: {error}");
    }
}

/// Whether a later map of another set lists this process for its set, at an address that its own map lacks.
async fn is_listed_later(node: &Node, key: Option<&PeerKey>) -> bool {
    let Some(own) = node.topology().placement() else { return false };
    let asker = Asker { node, own: &own, key, within: MAPS_WITHIN };
    let answers = join_all(nodes_of_others(&own).map(|(_, other)| asker.view_of(other))).await;
    let maps = answers.into_iter().flatten().filter_map(|(_, view)| view.placement);
    let listed =
        maps.filter(|its| its.map.cluster == own.map.cluster).flat_map(|its| listed_in_place(&own, &its));
    let is_new = |at: &Address| own.map.nodes(own.own).iter().all(|node| node.http != *at);
    // The node may know that address only by the name of a proxy, so it asks who answers there.
    let is_own = async |at: Address| status_of(&at, key).await.is_ok_and(|its| its.run_id == node.run_id());
    join_all(listed.filter(is_new).map(is_own)).await.contains(&true)
}

/// The nodes to ask, each with the number of its set.
fn nodes_of_others(own: &Placement) -> impl Iterator<Item = (u16, Address)> {
    let others = own.map.sets.iter().filter(|(number, _)| **number != own.own).take(SETS_ASKED_MAX);
    others.flat_map(|(number, set)| set.nodes.iter().map(|node| (*number, node.http.clone())))
}

async fn search(
    node: &Node,
    claim: Option<Claim>,
    join: Option<&Address>,
    key: Option<&PeerKey>,
    within: Duration,
    is_own: impl Fn(&Address) -> bool,
) -> Result<Option<Replaced>> {
    let Some(own) = node.topology().placement() else { return Ok(None) };
    let obeys_maps = claim != Some(Claim::Firm);
    let asked = Vec::from_iter(nodes_of_others(&own).chain(join.map(|at| (FIRST, at.clone()))));
    // The first set has the latest map, unless it was replaced itself.
    let is_awaited = |set: &u16| *set == FIRST || own.own == FIRST;
    let mut awaited: BTreeSet<u16> = asked.iter().map(|(set, _)| *set).filter(is_awaited).collect();
    let asker = Asker { node, own: &own, key, within };
    let is_harmless =
        |at: &Address| is_own(at) || matches!(&claim, Some(Claim::Against(left)) if is_same(left, at));
    let ask = async |(set, at): (u16, Address)| (set, asker.view_of(at).await);
    let mut answers = FuturesUnordered::from_iter(asked.into_iter().map(ask));
    let (mut has_asked_first, mut silence) = (false, None);
    while let Some((set, answer)) = answers.next().await {
        // A removed member of the first set still refers a report to its primary.
        has_asked_first |= set == FIRST && answer.as_ref().err().is_none_or(|why| why.contains(REMOVED));
        let (status, view) = match answer {
            Ok(answer) => answer,
            Err(why) => {
                silence = silence.or((set == FIRST).then_some(why));
                continue;
            }
        };
        let Some(its) = view.placement.as_ref().filter(|its| its.map.cluster == own.map.cluster) else {
            continue;
        };
        if obeys_maps && let Some(replaced) = asker.judge(its, &view, &is_harmless).await {
            return Ok(Some(replaced));
        }
        if asker.has_lost_takeover(its, &view).await {
            return Ok(Some(Replaced::InPlace));
        }
        node.topology().distrust_if_outdated(&its.map);
        if status.is_primary() && awaited.remove(&its.own) && awaited.is_empty() {
            break;
        }
    }
    match silence.filter(|_| obeys_maps && !has_asked_first) {
        Some(why) => Err(Error::new(Code::Behind, format!("the first set does not answer: {why}"))),
        None => Ok(None),
    }
}

/// A node that asks others about its set.
struct Asker<'a> {
    node: &'a Node,
    own: &'a Placement,
    key: Option<&'a PeerKey>,
    within: Duration,
}

impl Asker<'_> {
    async fn view_of(&self, at: Address) -> std::result::Result<(Status, View), String> {
        let peer = Peer::new(at, self.key.cloned());
        let answer = timeout(self.within, peer.status_for_backup()).await;
        answer.map_err(|late| format!("{}: {late}", peer.address()))?.map_err(|why: NoReply| why.to_string())
    }

    /// The successor that the `view` of another set shows. An address that `is_harmless` is not that of a successor.
    async fn judge(
        &self,
        its: &Placement,
        view: &View,
        is_harmless: impl Fn(&Address) -> bool,
    ) -> Option<Replaced> {
        let (topology, listed) = (self.node.topology(), listed_in_place(self.own, its));
        let reported = own_address(self.node, &view.caller_host);
        if let Some(successor) = listed.first()
            && !topology.lists_former_self(&view.takeovers)
            && !listed.iter().any(|at| Some(at) == reported.as_ref() || is_harmless(at))
            && !join_all(listed.iter().map(|at| self.has_own_history(at))).await.contains(&true)
        {
            return Some(Replaced::By(successor.clone()));
        }
        topology.was_taken_over(&view.takeovers).then_some(Replaced::InPlace)
    }

    /// Whether this primary awaits the cluster while a successor in the later map of another set serves. Otherwise it would take over
    /// with its old data at the next outage of that successor.
    async fn has_lost_takeover(&self, its: &Placement, view: &View) -> bool {
        if self.node.log().role() != Role::Primary || !self.node.topology().awaits_cluster() {
            return false;
        }
        // The successor may have the addresses that this node's map lists.
        let listed = match self.node.topology().later_takeover(&view.takeovers) {
            Some(false) => its.map.nodes(self.own.own).iter().map(|node| node.http.clone()).collect(),
            _ => listed_in_place(self.own, its),
        };
        let Ok(data_set) = self.node.engine().data_set().map(|own| show_id(own.id)) else { return false };
        // This node may be listed by the name of a proxy, but it awaits the cluster.
        let serves = async |at: &Address| {
            matches!(timeout(self.within, status_of(at, self.key)).await,
                Ok(Ok(status)) if status.is_primary() && status.data_set == data_set && !status.awaits_cluster)
        };
        !own_address(self.node, &view.caller_host).is_some_and(|own| listed.contains(&own))
            && join_all(listed.iter().map(serves)).await.contains(&true)
    }

    /// Whether the node `at` is this one or follows it, because this node's history has its latest run. A successor begins a new run.
    async fn has_own_history(&self, at: &Address) -> bool {
        let peer = Peer::new(at.clone(), self.key.cloned());
        let Ok(Ok(status)) = timeout(self.within, peer.status()).await else { return false };
        let runs = self.node.engine().runs();
        status.last_run().is_some_and(|latest| runs.iter().any(|(id, _)| show_id(*id) == latest))
    }
}

/// The nodes that the map of `other` lists for the set of `own`. Empty if that map is older, or lists the same nodes.
fn listed_in_place(own: &Placement, other: &Placement) -> Vec<Address> {
    let [known, listed] =
        [own, other].map(|of| Vec::from_iter(of.map.nodes(own.own).iter().map(|node| node.http.clone())));
    let has_changed = listed.len() != known.len() || listed.iter().any(|at| !known.contains(at));
    // The epochs are equal if the successor of the first set has missed the last change of its map.
    let is_later = other.map.epoch > own.map.epoch || other.map.epoch == own.map.epoch && own.own == FIRST;
    if has_changed && is_later { listed } else { Vec::new() }
}

/// The address that a report lists for this node, as seen by a node that it reaches from `host`.
fn own_address(node: &Node, host: &str) -> Option<Address> {
    let set = node.log().replica_set();
    let member = set.members.get(&set.own).map(|own| own.http.clone());
    member.or_else(|| Address::named(&node.log().names().http, host).ok())
}
