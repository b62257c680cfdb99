//! After a promotion by hand: the old primary and the new one find each other, so that only one of them takes writes.
//!
//! The new primary informs the old one until it steps down. An old primary that starts again also searches for its successor.

mod cluster_map;
mod search;
mod startup;

use std::time::Duration;

use emberkeep_client::internal::{Address, PeerKey};
use futures_util::future::join_all;
use tokio::time::sleep;

pub(crate) use self::search::History;
pub(crate) use self::{
    cluster_map::successor_in_maps,
    search::LaterNode,
    startup::{Notice, Primary, Search, log_successor},
};
pub(super) use self::{
    cluster_map::{check_map, detach_if_replaced},
    search::watch_replicas,
};
use super::{
    follower::Refusal,
    peer::{
        NoReply::{Lost, Refused},
        Peer,
    },
};
pub(crate) use crate::node::role::is_same;
use crate::{node::Node, placement::FIRST};

/// Pause between two calls of a promoted node to its old primary or its siblings.
pub(super) const AGAIN: Duration = Duration::from_secs(1);
/// The progress of a primary while [`Search::may_miss_promotion`].
pub(crate) const ASKS_REPLICAS: &str = "checks whether a read replica was promoted";
/// The progress of a replica that waits for its primary. It has no data that could be newer.
pub(crate) const WAITS_FOR_PRIMARY: &str = "waits for its primary";

/// Informs the old primary that this node is its successor. Retries until that one steps down: it may come back much later, and
/// accept writes. The other sources of this node are informed too, because they can take writes without it.
pub(crate) async fn tell_old_primary(node: &Node, left: &Address, key: Option<PeerKey>) {
    let others = join_all(node.topology().sources_beside(left).map(|source| tell(node, source, key.clone())));
    // Until all of them know, a restart must inform them again.
    let (has_confirmed, _) = tokio::join!(tell(node, left.clone(), key.clone()), others);
    if has_confirmed && let Err(error) = node.topology().old_primary_knows() {
        tracing::warn!("{left} will be informed again after a restart: {error}");
    }
}

/// Returns whether that node needs no further notice.
async fn tell(node: &Node, left: Address, key: Option<PeerKey>) -> bool {
    let peer = Peer::new(left.clone(), key);
    let Ok(data_set) = node.engine().data_set() else { return false };
    let mut told = String::new();
    let own_run = node.topology().last_run();
    loop {
        let term = node.storage().stats().appended.term();
        let status = peer.status_as_successor(node.log().names(), data_set.id, term).await;
        let is_idle_member = status.as_ref().is_ok_and(|its| !its.members.is_empty() && !its.has_writer());
        let answer = match status {
            // That node follows this one, or is this one: it may have moved to the address of its old primary.
            Ok(status) if status.last_run() == own_run.as_deref() => Ok(()),
            Err(rejection @ Refused(_)) => {
                node.topology().note_rejection(&rejection.to_string());
                Err(rejection)
            }
            Err(silence) => Err(silence),
            Ok(_) => peer.succeed(node.log().names(), data_set, term).await,
        };
        let refused = match answer {
            Ok(()) => {
                tracing::info!("{left} knows that this node is its successor");
                return true;
            }
            // The cluster keeps the original. After a restart, the original would obey a further notice and follow this node.
            Err(Refused(Refusal::Fork(_))) if node.topology().is_refused() => return true,
            Err(Lost(_)) if is_refused_by_first_set(node) => return true,
            // An alarm could make the operator stop this node, the only one that takes writes.
            Err(Refused(Refusal::Fork(why))) if is_idle_member => why,
            Err(Refused(Refusal::Fork(why))) => {
                node.topology().note_rival(&why);
                why
            }
            // Another server may have this address until the old primary returns.
            Err(Refused(Refusal::Other(why))) => why,
            Err(_) => String::new(),
        };
        if !refused.is_empty() && refused != told {
            tracing::error!("the old primary does not step down: {refused}");
            told = refused;
        }
        sleep(AGAIN).await;
    }
}

fn is_refused_by_first_set(node: &Node) -> bool {
    node.topology().is_refused()
        && node.topology().placement().is_some_and(|placement| placement.own != FIRST)
}
