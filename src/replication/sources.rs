//! A read replica learns its sources and siblings from the other nodes. `rivals` asks them around a promotion.

use std::time::Duration;

use emberkeep_client::internal::{Address, PeerKey};
use futures_util::future::join_all;
use tokio::time::sleep;

use super::{
    failover::detach_if_replaced,
    peer::{NoReply::Refused, Peer, in_time, status_of},
    status::Status,
};
use crate::{
    error,
    node::{
        Node,
        replication::show_id,
        role::{is_same, sources::Sources},
    },
};

/// Pause between two surveys of the sources and siblings.
pub(super) const REFRESH_EVERY: Duration = Duration::from_secs(5);
/// The maximum number of nodes in a survey.
const NODES_MAX: usize = 256;

pub(super) fn has_same_data(node: &Node, status: &Status) -> bool {
    is_own_data_set(node, &status.data_set)
}

pub(crate) fn is_own_data_set(node: &Node, id: &str) -> bool {
    node.engine().data_set().is_ok_and(|own| show_id(own.id) == id)
}

/// Records the addresses in the status of the followed node.
pub(super) fn learn(node: &Node, followed: &Address, status: &Status) {
    let seen_from_here = |name: &String| Address::named(name, followed.host()).ok();
    node.log().replication().report(followed, |upstream| {
        upstream.resp = status.resp.as_ref().and_then(seen_from_here);
        upstream.follows = status.head_of(followed);
    });
    // A node with other data knows nothing about the sources of this data.
    if !has_same_data(node, status) {
        return;
    }
    let are_members = !status.members.is_empty();
    node.log().replication().set_follows_a_set(are_members);
    let names = match &status.primary {
        _ if are_members => Vec::from_iter(&status.members),
        Some(primary) => [primary].into_iter().chain(&status.sources).collect(),
        None if status.is_primary() => Vec::new(),
        // A replica names no primary during a promotion, which may still be refused.
        None => return,
    };
    let mut nodes = Vec::new();
    for address in names.into_iter().filter_map(seen_from_here) {
        // After an interrupted handover two nodes follow each other, and would extend each other's list.
        if !nodes.contains(&address) {
            nodes.push(address);
        }
    }
    update(node, |known| Some(Sources { nodes, are_members, ..known.unwrap_or_default() }));
}

/// Changes the sources, unless `change` returns `None`. A replica that cannot store them goes on following.
pub(super) fn update(node: &Node, change: impl FnOnce(Option<Sources>) -> Option<Sources>) {
    warn_unless_stored(node.topology().update_sources(change));
}

pub(super) fn warn_unless_stored(outcome: error::Result<()>) {
    if let Err(error) = outcome {
        tracing::warn!("after a restart, this replica may not know which nodes take its writes: {error}");
    }
}

/// Runs beside the stream of the log, because the other nodes and the format version change without ending that stream.
pub(super) async fn refresh(node: &Node, followed: &Address, key: Option<&PeerKey>) -> ! {
    node.log().replication().set_follows_itself(false);
    loop {
        if !node.log().is_member() {
            refresh_once(node, followed, key).await;
        }
        sleep(REFRESH_EVERY).await;
    }
}

async fn refresh_once(node: &Node, followed: &Address, key: Option<&PeerKey>) {
    let earlier = node.topology().sources().unwrap_or_default().siblings;
    let Ok(status) = status_of(followed, key).await else { return };
    if status.run_id == node.run_id() {
        return detach_if_replaced(node, followed, key).await;
    }
    learn(node, followed, &status);
    if !has_same_data(node, &status) {
        return;
    }
    let survey = Survey::take(node, followed, &status, key).await;
    node.log().replication().set_follows_itself(survey.is_own_source && status.primary.is_some());
    survey.remember(node, &earlier);
}

/// The nodes that may have this data, besides this node and the one that it follows.
#[derive(Default)]
struct Survey {
    found: Vec<Address>,
    /// A node has not named its read replicas, so a sibling that was not found may still run.
    is_partial: bool,
    /// Why a sibling could not be verified: see [`Sources::has_unverified`].
    unverified: Option<String>,
    /// This node has answered at the address of a source.
    is_own_source: bool,
    /// The addresses under which other nodes would list this node.
    own: Vec<Address>,
}

impl Survey {
    /// Asks the sources for their read replicas, and each of those for its own. `status` is that of the followed node.
    async fn take(node: &Node, followed: &Address, status: &Status, key: Option<&PeerKey>) -> Survey {
        let mut survey = Survey::default();
        let mut asked = vec![followed.clone()];
        let sources = node.topology().sources().unwrap_or_default().nodes;
        let mut named = [sources.clone(), survey.replicas_of(node, followed, status)].concat();
        let ask = async |at: &Address| {
            let peer = Peer::new(at.clone(), key.cloned());
            if sources.contains(at) { peer.probe_as_replica(node).await } else { peer.probe().await }
        };
        while !named.is_empty() {
            let first_new = asked.len();
            for at in named.drain(..) {
                if asked.len() < NODES_MAX && !asked.contains(&at) {
                    asked.push(at);
                }
            }
            let new = &asked[first_new..];
            for (at, answer) in new.iter().zip(join_all(new.iter().map(|at| in_time(ask(at)))).await) {
                match answer {
                    Ok(status) if !has_same_data(node, &status) => {}
                    Ok(status) => {
                        named.extend(survey.replicas_of(node, at, &status));
                        if status.run_id == node.run_id() {
                            survey.is_own_source |= sources.contains(at);
                        } else {
                            survey.found.push(at.clone());
                        }
                    }
                    // This node's certificate need not cover its listed address.
                    Err(Refused(_)) if survey.own.contains(at) => {}
                    Err(rejection @ Refused(_)) if !sources.contains(at) => {
                        survey.found.push(at.clone());
                        survey.unverified = Some(rejection.to_string());
                        survey.is_partial = true;
                    }
                    Err(_) => survey.is_partial = true,
                }
            }
        }
        survey
    }

    /// The read replicas of the node `at`. Records the address under which it would list this node.
    fn replicas_of(&mut self, node: &Node, at: &Address, status: &Status) -> Vec<Address> {
        let seen_from_here = |name: &String| Address::named(name, at.host()).ok();
        let own = Address::named(&node.log().names().http, &status.caller_host).ok();
        self.own.extend(own.and_then(|own| seen_from_here(&own.to_name())));
        status.replicas.iter().filter_map(seen_from_here).collect()
    }

    /// Forgets only siblings that were known `earlier` than this survey: a candidate may have announced itself since.
    fn remember(self, node: &Node, earlier: &[Address]) {
        update(node, |known| {
            let mut sources = known?;
            if let Some(why) = self.unverified.as_ref().filter(|_| !sources.has_unverified) {
                tracing::warn!(
                    "a promotion of this replica needs --force, because it cannot verify another read replica: {why}"
                );
            }
            sources.has_unverified = self.unverified.is_some() || self.is_partial && sources.has_unverified;
            let may_run = |at: &Address| self.is_partial || !earlier.contains(at);
            sources.siblings.retain(|at| may_run(at) && !self.found.contains(at));
            sources.siblings.splice(..0, self.found.into_iter().filter(|at| !sources.nodes.contains(at)));
            sources.siblings.truncate(NODES_MAX);
            Some(sources)
        });
    }
}

/// Records a node that is being promoted as a sibling, because it may have joined after the last survey of this read replica.
///
/// Call this before reading the status for the candidate. If this replica is promoted at the same time, then either it asks the
/// candidate, or its status shows its own promotion.
pub(crate) fn note_candidate(node: &Node, candidate: &Address) {
    let Some(upstream) = node.log().upstream() else { return };
    // The sources are unknown until a replica with older data has reached its primary.
    if node.topology().sources().is_none() {
        note_third_node(node, &upstream.primary, node.storage().stats().appended.term(), candidate);
    }
    update(node, |known| {
        let mut sources = known?;
        sources.siblings.retain(|at| at != candidate);
        sources.siblings.insert(0, candidate.clone());
        sources.siblings.truncate(NODES_MAX);
        Some(sources)
    });
}

/// Records a later node of a chain, which may be promoted while this node and those between them are down.
pub(crate) fn note_indirect_replica(node: &Node, replica: &Address) {
    if let Err(error) = node.topology().remember_indirect_replica(replica) {
        tracing::warn!("after a restart this node will not ask {replica} whether it was promoted: {error}");
    }
}

/// Without stored sources, one further node in the list of replicas shows that this is no plain pair.
fn note_third_node(node: &Node, followed: &Address, term: u64, third: &Address) {
    // A later term shows that by itself. Its nodes may also be members, which a promoted node must not follow at its startup.
    if term == 0
        && third_nodes(node, followed).is_empty()
        && let Err(error) = node.topology().remember_replica(third)
    {
        tracing::warn!("after a restart, this replica may not know that other nodes have its data: {error}");
    }
}

/// The stored list of replicas, without the followed node. A promotion fails later if that file cannot be read.
pub(super) fn third_nodes(node: &Node, followed: &Address) -> Vec<Address> {
    let mut listed = node.topology().remembered_replicas().unwrap_or_default();
    listed.retain(|at| !is_same(at, followed));
    listed
}

/// The member to follow instead of one that is down.
pub(super) fn next_member(node: &Node, lost: &Address) -> Option<Address> {
    let members = node.topology().sources().filter(|sources| sources.are_members)?.nodes;
    let at = members.iter().position(|member| member == lost);
    // After a restart, an address outside the stored members may be a new primary that the operator has named.
    if !node.log().replication().follows_a_set() && !members.iter().any(|member| is_same(member, lost)) {
        return None;
    }
    members.into_iter().cycle().nth(at.map_or(0, |at| at + 1)).filter(|next| next != lost)
}
