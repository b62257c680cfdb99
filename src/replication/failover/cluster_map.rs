//! The other sets of a cluster know of a promotion too: their map lists the successor in place of the old primary.

use std::time::Duration;

use emberkeep_client::{Address, PeerKey};
use futures_util::{StreamExt, stream::FuturesUnordered};
use tokio::time::timeout;

use super::{History, is_same};
use crate::{
    node::{Node, error::Result, run_blocking},
    placement::{Map, Placement},
    replication::{peer::Peer, source::ForBackup},
};

/// How long a primary waits for the map of another node, which may be down. A lost first packet is repeated after one second.
const MAP_WITHIN: Duration = Duration::from_secs(2);

/// The read replica that has replaced this primary, according to the other sets. `is_own` recognises the addresses of this node.
///
/// # Errors
/// `Io` or `Unsupported` if the file `ROLE` cannot be read.
pub(crate) async fn successor_in_maps(
    node: &Node,
    key: Option<&PeerKey>,
    is_own: &dyn Fn(&Address) -> bool,
) -> Result<Option<Address>> {
    // A copy that the operator has attached is fenced, and is meant to replace the node in the map.
    let is_relevant = |own: &Placement| own.map.sets.len() > 1 && !node.topology().is_fenced();
    let (Some(own), Ok(data_set)) =
        (node.placement().filter(|own| is_relevant(own)), node.engine().data_set())
    else {
        return Ok(None);
    };
    let (decision, connected) = (node.topology().decision()?, node.replication().read_replicas());
    if decision.replicas.iter().all(|at| connected.contains(at)) {
        return Ok(None);
    }
    let Some((listed, at)) = listed_in_place(&own, key).await else { return Ok(None) };
    // Comparing addresses may resolve host names.
    let find = move || Ok(decision.possible_successors().into_iter().find(|at| is_same(at, &listed)));
    let Some(replica) = run_blocking(find).await?.filter(|replica| !is_own(replica)) else { return Ok(None) };
    let history = History { data_set: data_set.id, term: node.stats().appended.term() };
    Ok(history.confirm(replica, &at, key).await)
}

/// The node that a later map lists for the set of `own` instead, and the node that has that map.
async fn listed_in_place(own: &Placement, key: Option<&PeerKey>) -> Option<(Address, Address)> {
    let listed = |map: &Map| map.nodes(own.own).first().map(|node| node.http.clone());
    let ask = async |at: Address| {
        let peer = Peer::new(at.clone(), key.cloned());
        let (_, more) = timeout(MAP_WITHIN, peer.status_for_backup::<ForBackup>()).await.ok()?.ok()?;
        let map = more.placement?.map;
        // The epochs are equal if the successor has missed the last change of this node's map.
        let is_later = map.cluster == own.map.cluster && map.epoch >= own.map.epoch;
        Some((listed(&map).filter(|_| is_later && listed(&map) != listed(&own.map))?, at))
    };
    let others = own.map.sets.iter().filter(|(number, _)| **number != own.own);
    let others = others.flat_map(|(_, set)| &set.nodes).map(|node| node.http.clone());
    let mut answers = FuturesUnordered::from_iter(others.map(ask));
    while let Some(answer) = answers.next().await {
        if answer.is_some() {
            return answer;
        }
    }
    None
}
