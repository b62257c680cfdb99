//! A read replica learns the other nodes with its data from the node that it follows.

use std::time::Duration;

use emberkeep_client::internal::{Address, PeerKey};
use tokio::time::sleep;

use super::{peer::status_of, status::Status};
use crate::node::{
    Node,
    replication::show_id,
    role::{is_same, known::Sources},
};

const REFRESH_EVERY: Duration = Duration::from_secs(5);

/// Records the addresses in the status of the followed node.
pub(super) fn learn(node: &Node, followed: &Address, status: &Status) {
    let seen_from_here = |name: &String| Address::named(name, followed.host()).ok();
    node.log().replication().report(followed, |upstream| {
        upstream.resp = status.resp.as_ref().and_then(seen_from_here);
        upstream.follows = status.head_of(followed);
    });
    // A node with other data knows nothing about the sources of this data.
    if !node.engine().data_set().is_ok_and(|own| show_id(own.id) == status.data_set) {
        return;
    }
    let are_members = !status.members.is_empty();
    node.log().replication().set_follows_a_set(are_members);
    let names = match &status.primary {
        _ if node.log().is_member() => return,
        _ if are_members => Vec::from_iter(&status.members),
        Some(primary) => [primary].into_iter().chain(&status.sources).collect(),
        None if status.is_primary() => Vec::new(),
        // A replica names no primary during a promotion, which may still be refused.
        None => return,
    };
    // After an interrupted handover two nodes follow each other, and would extend each other's lists.
    let [nodes, siblings] = [names, Vec::from_iter(&status.replicas)].map(|names| {
        let mut nodes = Vec::new();
        for address in names.into_iter().filter_map(seen_from_here) {
            if !nodes.contains(&address) {
                nodes.push(address);
            }
        }
        nodes
    });
    if let Err(error) = node.topology().remember_sources(Sources { nodes, are_members, siblings }) {
        tracing::warn!("after a restart, this replica may not know which nodes have its data: {error}");
    }
}

/// Runs beside the stream of the log, because the other nodes change without ending that stream.
pub(super) async fn refresh(node: &Node, followed: &Address, key: Option<&PeerKey>) -> ! {
    node.log().replication().set_follows_itself(false);
    loop {
        if !node.log().is_member()
            && let Ok(status) = status_of(followed, key).await
            && status.run_id != node.run_id()
        {
            learn(node, followed, &status);
            let is_own = async |at| status_of(&at, key).await.is_ok_and(|its| its.run_id == node.run_id());
            let next = status.primary.and_then(|name| Address::named(&name, followed.host()).ok());
            node.log().replication().set_follows_itself(match next {
                Some(next) => is_own(next).await,
                None => false,
            });
        }
        sleep(REFRESH_EVERY).await;
    }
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
