//! The other sets of a cluster know of a promotion too: their map lists the successor in place of the old primary.

use std::time::Duration;

use emberkeep_client::{Address, PeerKey};
use futures_util::{StreamExt, stream::FuturesUnordered};
use tokio::time::timeout;

use super::{History, is_same};
use crate::{
    node::{
        Node,
        error::{Code, Error, Result},
        run_blocking,
    },
    placement::{FIRST, Map, Placement},
    replication::{peer::Peer, source::ForBackup},
};

/// How long a primary waits for the map of another node, which may be down. A lost first packet is repeated after one second.
const MAP_WITHIN: Duration = Duration::from_secs(2);

/// The read replica that has replaced this primary, according to the other sets. `join` may lead to a first set that has moved.
/// `is_own` recognises the addresses of this node.
///
/// # Errors
/// `Behind` if only the first set could tell, and that does not answer.
pub(crate) async fn successor_in_maps(
    node: &Node,
    join: Option<&Address>,
    key: Option<&PeerKey>,
    is_own: impl Fn(&Address) -> bool,
) -> Result<Option<Address>> {
    // A copy that the operator has attached is fenced, and is meant to replace the node in the map.
    let own = node.placement().filter(|own| own.map.sets.len() > 1 && !node.topology().is_fenced());
    let (Some(own), Ok(data_set)) = (own, node.engine().data_set()) else { return Ok(None) };
    let (decision, connected) =
        (node.topology().decision().unwrap_or_default(), node.replication().read_replicas());
    if decision.replicas.iter().all(|at| connected.contains(at)) {
        return Ok(None);
    }
    let Some((listed, at)) = listed_in_place(&own, join, key).await? else { return Ok(None) };
    // Comparing addresses may resolve host names.
    let find = move || {
        // If this node's map still lists the primary that it has replaced, its own promotion may be the later one.
        let left = decision.uninformed_primary().zip(primary_in(&own.map, own.own));
        let is_unlisted = left.is_some_and(|(left, known)| is_same(left, known));
        Ok(decision.possible_successors().into_iter().find(|at| !is_unlisted && is_same(at, &listed)))
    };
    let Some(replica) = run_blocking(find).await?.filter(|replica| !is_own(replica)) else { return Ok(None) };
    let history = History { data_set: data_set.id, term: node.stats().appended.term() };
    Ok(history.confirm(replica, &at, key).await)
}

/// The node that a later map lists for the set of `own` instead, and the node that has that map.
async fn listed_in_place(
    own: &Placement,
    join: Option<&Address>,
    key: Option<&PeerKey>,
) -> Result<Option<(Address, Address)>> {
    let ask = async |at: Address| {
        let peer = Peer::new(at.clone(), key.cloned());
        let (status, more) = timeout(MAP_WITHIN, peer.status_for_backup::<ForBackup>()).await.ok()?.ok()?;
        Some((at, status, more.placement.map(|placement| placement.map)))
    };
    let others = own.map.sets.iter().filter(|(number, _)| **number != own.own);
    let others = others.flat_map(|(_, set)| &set.nodes).map(|node| &node.http).chain(join);
    let mut answers = FuturesUnordered::from_iter(others.cloned().map(ask));
    let mut has_asked_first = own.own == FIRST;
    while let Some(answer) = answers.next().await {
        let Some((at, status, map)) = answer else { continue };
        // The epochs are equal if the successor has missed the last change of this node's map.
        let later = map.filter(|map| map.cluster == own.map.cluster && map.epoch >= own.map.epoch);
        if let Some(listed) = later.as_ref().and_then(|map| primary_in(map, own.own))
            && Some(listed) != primary_in(&own.map, own.own)
        {
            return Ok(Some((listed.clone(), at)));
        }
        let is_first = own.map.nodes(FIRST).iter().any(|node| node.http == at);
        if is_first && status.is_primary() && own.own != FIRST {
            return Ok(None);
        }
        has_asked_first |= is_first || join == Some(&at);
    }
    let silence =
        "the first set does not answer, so this node cannot tell whether a read replica has replaced it";
    if has_asked_first { Ok(None) } else { Err(Error::new(Code::Behind, silence)) }
}

fn primary_in(map: &Map, set: u16) -> Option<&Address> {
    map.nodes(set).first().map(|node| &node.http)
}
