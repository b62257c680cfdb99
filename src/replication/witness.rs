//! A read replica keeps the address of a promoted node, and names it to the old primary, which may return while that node is down.

use emberkeep_client::{Address, PeerKey};
use futures_util::future::join_all;

use super::{
    failover::Notice,
    sources::{has_same_data, is_own_data_set, status_of, third_nodes, warn_unless_stored},
};
use crate::node::{Node, role::sources::Successor};

/// Records the notice of a promoted node.
pub(crate) fn note_successor(node: &Node, Notice { successor, data_set, term }: Notice) {
    if node.upstream().is_some() && is_own_data_set(node, &data_set) {
        warn_unless_stored(node.topology().remember_successor(Successor { at: successor, term }));
    }
}

/// Asks the siblings while the followed node is silent, because this replica may have missed the announcement of a promotion.
pub(super) async fn find_successor(node: &Node, followed: &Address, key: Option<&PeerKey>) {
    let siblings =
        node.topology().sources().map_or_else(|| third_nodes(node, followed), |sources| sources.siblings);
    let ask = async |at: Address| {
        if let Ok((status, _)) = status_of(&at, key).await
            && status.was_promoted
            && let Some(term) = status.term().filter(|term| *term > node.stats().appended.term())
        {
            note_successor(node, Notice { successor: at, data_set: status.data_set, term });
        }
    };
    join_all(siblings.into_iter().map(ask)).await;
}

/// Forgets a successor whose promotion was interrupted, or whose old primary knows of it.
pub(super) async fn check_successor(node: &Node, key: Option<&PeerKey>) {
    let Some(successor) = node.topology().pending_successor() else { return };
    let Ok((status, extras)) = status_of(&successor.at, key).await else { return };
    let was_interrupted = status.primary.is_some() && status.term().is_some_and(|term| term < successor.term);
    if was_interrupted || extras.old_primary_knows || !has_same_data(node, &status) {
        warn_unless_stored(node.topology().forget_successor(&successor));
    }
}
