//! The other sets of a cluster know of a promotion too: their map names the successor in place of the old primary.

use std::time::Duration;

use emberkeep_client::{Address, PeerKey};
use futures_util::{StreamExt, stream::FuturesUnordered};
use tokio::time::timeout;

use super::is_same;
use crate::{
    node::Node,
    placement::Map,
    replication::{peer::Peer, source::ForBackup},
};

/// How long a primary waits for the map of another node, which may be down. A lost first packet is repeated after one second.
const MAP_WITHIN: Duration = Duration::from_secs(2);

/// The read replica of this primary that a later map lists in its place, and the node that has that map.
pub(super) async fn find_in_maps(node: &Node, key: Option<&PeerKey>) -> Option<(Address, Address)> {
    // A copy that the operator has attached is fenced, and is meant to replace the node in the map.
    let own = node.placement().filter(|_| !node.topology().is_fenced())?;
    let lists = |map: &Map, at: &Address| map.nodes(own.own).iter().any(|node| is_same(&node.http, at));
    let mut candidates = node.topology().decision().ok()?.possible_successors();
    // After a handover to this node, the maps list the old primary for a moment.
    candidates.retain(|at| !lists(&own.map, at));
    if candidates.is_empty() {
        return None;
    }
    let ask = async |at: Address| {
        let peer = Peer::new(at.clone(), key.cloned());
        let (_, more) = timeout(MAP_WITHIN, peer.status_for_backup::<ForBackup>()).await.ok()?.ok()?;
        let map = more.placement?.map;
        // The epochs are equal if the successor has missed the last change of this node's map.
        let is_later = map.cluster == own.map.cluster && map.epoch >= own.map.epoch && !more.is_fenced;
        Some((candidates.iter().find(|candidate| is_later && lists(&map, candidate))?.clone(), at))
    };
    let others = own.map.sets.iter().filter(|(number, _)| **number != own.own);
    let others = Vec::from_iter(others.flat_map(|(_, set)| &set.nodes).map(|node| node.http.clone()));
    let mut answers = FuturesUnordered::from_iter(others.into_iter().map(ask));
    while let Some(answer) = answers.next().await {
        if answer.is_some() {
            return answer;
        }
    }
    None
}
