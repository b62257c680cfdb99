//! The other sets of a cluster know whether a set was replaced: their map lists a promoted read replica, an attached copy or a
//! recovered member in its place.

use std::{collections::BTreeSet, time::Duration};

use emberkeep_client::{Address, PeerKey};
use futures_util::{StreamExt, future::join_all, stream::FuturesUnordered};
use serde::Deserialize;
use tokio::time::timeout;

use crate::{
    node::{
        Node,
        error::{Code, Error, Result},
        replication::show_id,
        role::Decision,
        run_blocking,
    },
    placement::{FIRST, Map, Placement},
    replication::peer::{NoReply, Peer},
};

/// How long a primary waits for another node, which may be down. A lost first packet is repeated after one second.
const ANSWERS_WITHIN: Duration = Duration::from_secs(2);
/// The most sets that are asked. While the first set is down, all others ask every second.
const SETS_ASKED_MAX: usize = 5;

/// The fields of a status that the search needs.
#[derive(Default, Deserialize)]
#[serde(default)]
struct View {
    placement: Option<Placement>,
    caller_host: String,
}

/// The node that has replaced the set of this primary, according to the other sets. `join` may lead to a first set that has moved.
///
/// # Errors
/// `Behind` if the first set does not answer, and no other set names a successor.
pub(crate) async fn successor_in_maps(
    node: &Node,
    join: Option<&Address>,
    key: Option<&PeerKey>,
) -> Result<Option<Address>> {
    // A copy that the operator has attached is fenced, and is meant to replace the nodes in the map.
    let Some(own) = node.placement().filter(|_| !node.topology().is_fenced()) else { return Ok(None) };
    let listed = listed_in_place(node, &own, join, key).await?;
    let is_replaced = !listed.is_empty()
        && !is_unlisted_successor(node).await?
        && !join_all(listed.iter().map(|at| has_own_history(node, at, key))).await.contains(&true);
    Ok(listed.into_iter().next().filter(|_| is_replaced))
}

/// The nodes that a later map lists for the set of `own`, if they have changed and this node is not among them.
async fn listed_in_place(
    node: &Node,
    own: &Placement,
    join: Option<&Address>,
    key: Option<&PeerKey>,
) -> Result<Vec<Address>> {
    let others = own.map.sets.iter().filter(|(number, _)| **number != own.own).take(SETS_ASKED_MAX);
    let asked =
        others.clone().flat_map(|(number, set)| set.nodes.iter().map(|node| (*number, node.http.clone())));
    // The first set joins no other.
    let asked = Vec::from_iter(asked.chain(join.filter(|_| own.own != FIRST).map(|at| (FIRST, at.clone()))));
    // The first set has the latest map. It has to ask all others itself.
    let mut awaited = BTreeSet::from_iter(
        asked.iter().map(|(set, _)| *set).filter(|set| *set == FIRST || own.own == FIRST),
    );
    let ask = async |(set, at): (u16, Address)| {
        let peer = Peer::new(at, key.cloned());
        (
            set,
            timeout(ANSWERS_WITHIN, peer.status_for_backup::<View>())
                .await
                .unwrap_or_else(|late| Err(NoReply::Lost(late.to_string()))),
        )
    };
    let mut answers = FuturesUnordered::from_iter(asked.into_iter().map(ask));
    let (known, mut has_asked_first, mut silence) = (nodes_in(&own.map, own.own), false, None);
    while let Some((set, answer)) = answers.next().await {
        let (status, View { placement, caller_host }) = match answer {
            Ok(answer) => answer,
            Err(why) => {
                silence = silence.or((set == FIRST).then_some(why));
                continue;
            }
        };
        has_asked_first |= set == FIRST;
        let Some(Placement { own: set, map, .. }) =
            placement.filter(|its| its.map.cluster == own.map.cluster)
        else {
            continue;
        };
        let listed = nodes_in(&map, own.own);
        // The epochs are equal if the successor has missed the last change of this node's map.
        if map.epoch >= own.map.epoch
            && !listed.is_empty()
            && (listed.len() != known.len() || listed.iter().any(|at| !known.contains(at)))
            && own_address(node, &caller_host).is_none_or(|own| !listed.contains(&own))
        {
            return Ok(listed);
        }
        if status.is_primary() && awaited.remove(&set) && awaited.is_empty() {
            break;
        }
    }
    match silence.filter(|_| !has_asked_first) {
        Some(why) => Err(Error::new(Code::Behind, format!("the first set does not answer: {why}"))),
        None => Ok(Vec::new()),
    }
}

fn nodes_in(map: &Map, set: u16) -> Vec<Address> {
    map.nodes(set).iter().map(|node| node.http.clone()).collect()
}

/// The address that this primary reports, as seen by a node that it reaches from `host`.
fn own_address(node: &Node, host: &str) -> Option<Address> {
    let member = node.replica_set().nodes().first().map(|primary| primary.http.clone());
    member.or_else(|| Address::named(&node.names().http, host).ok())
}

/// Whether this node was promoted, and has stored no map since. The promotion may then be later than any map.
async fn is_unlisted_successor(node: &Node) -> Result<bool> {
    if node.is_member() || node.topology().placement_lsn().term() == node.stats().appended.term() {
        return Ok(false);
    }
    let (vfs, data_dir) = (node.storage().vfs(), node.data_dir().to_owned());
    run_blocking(move || Ok(Decision::load(&*vfs, &data_dir)?.uninformed_primary().is_some())).await
}

/// Whether the node `at` is this one or follows it, because this node's history has its latest run. A successor begins a new run.
async fn has_own_history(node: &Node, at: &Address, key: Option<&PeerKey>) -> bool {
    let peer = Peer::new(at.clone(), key.cloned());
    let Ok(Ok(status)) = timeout(ANSWERS_WITHIN, peer.status()).await else { return false };
    status
        .runs
        .first()
        .is_some_and(|(latest, _)| node.engine().runs().iter().any(|(id, _)| show_id(*id) == *latest))
}
