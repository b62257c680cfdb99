//! A read replica keeps the address of a promoted node, and names it to the old primary, which may return while that node is down.

use emberkeep_client::internal::{Address, PeerKey};
use futures_util::future::join_all;
use tokio::time::sleep;

use super::{
    failover::Notice,
    peer::status_of,
    sources::{REFRESH_EVERY, has_same_data, is_own_data_set, third_nodes, warn_unless_stored},
};
use crate::node::{Node, replication::Link, role::sources::Successor};

/// Records the notice of a promoted node.
pub(crate) fn note_successor(node: &Node, Notice { successor, data_set, term }: Notice) {
    // In a cluster the map decides, and it may refuse that node.
    let has_other_sets = node.topology().placement().is_some_and(|placement| placement.map.sets.len() > 1);
    if node.log().upstream().is_some() && !has_other_sets && is_own_data_set(node, &data_set) {
        warn_unless_stored(node.topology().remember_successor(Successor { at: successor, term }));
    }
}

/// Keeps the successor up to date while this node is to follow `followed`.
pub(super) async fn watch(node: &Node, followed: &Address, key: Option<&PeerKey>) -> ! {
    loop {
        if !node.log().is_member() {
            let is_cut_off =
                node.log().upstream().is_some_and(|upstream| matches!(upstream.link, Link::Connecting(_)));
            if is_cut_off {
                find_successor(node, followed, key).await;
            }
            check_successor(node, is_cut_off, key).await;
        }
        sleep(REFRESH_EVERY).await;
    }
}

/// Asks the siblings, because this replica may have missed the announcement of a promotion.
async fn find_successor(node: &Node, followed: &Address, key: Option<&PeerKey>) {
    let siblings =
        node.topology().sources().map_or_else(|| third_nodes(node, followed), |sources| sources.siblings);
    let ask = async |at: Address| {
        if let Ok(status) = status_of(&at, key).await
            && status.was_promoted
            && let Some(term) = status.term().filter(|term| *term > node.storage().stats().appended.term())
        {
            note_successor(node, Notice { successor: at, data_set: status.data_set, term });
        }
    };
    join_all(siblings.into_iter().map(ask)).await;
}

/// Forgets a successor that has not replaced the primary after all, or whose old primary knows of it.
async fn check_successor(node: &Node, is_cut_off: bool, key: Option<&PeerKey>) {
    let Some(successor) = node.topology().pending_successor() else { return };
    let Ok(status) = status_of(&successor.at, key).await else { return };
    let was_interrupted = status.primary.is_some() && status.term().is_some_and(|term| term < successor.term);
    // A replica without a primary keeps a successor, because it must not be promoted beside it.
    let is_known = status.old_primary_knows && !is_cut_off;
    if was_interrupted || is_known || status.is_independent() || !has_same_data(node, &status) {
        warn_unless_stored(node.topology().forget_successor(&successor));
    }
}
