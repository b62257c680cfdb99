//! A read replica learns its sources from the node that it follows, and asks them before a promotion.

use std::{convert::Infallible, time::Duration};

use emberkeep_client::{Address, PeerKey};
use futures_util::future::join_all;
use tokio::time::{sleep, timeout};

use super::{
    failover::is_same,
    peer::{NoReply::NotReady, Peer},
    status::{Extras, Status},
};
use crate::node::{Node, replication::TakeOverAnswer, role::sources::Sources};

/// How long a promotion waits for a source.
const ANSWERS_WITHIN: Duration = Duration::from_secs(5);
/// How long it waits for a rejection by the followed node, which has already failed to answer.
const REJECTS_WITHIN: Duration = Duration::from_secs(2);
/// How often a connected replica asks for its sources again.
const REFRESH_EVERY: Duration = Duration::from_secs(5);

fn has_same_data(node: &Node, status: &Status) -> bool {
    status.data_set().ok() == node.engine().data_set().ok()
}

/// Records the addresses in the status of the followed node.
pub(super) fn learn(node: &Node, followed: &Address, status: &Status, extras: &Extras) {
    let seen_from_here = |name: &String| Address::named(name, followed.host()).ok();
    let head = status.primary.as_ref().map(|primary| extras.head.as_ref().unwrap_or(primary));
    node.replication().report(followed, |upstream| {
        upstream.resp = status.resp.as_ref().and_then(seen_from_here);
        upstream.follows = head.and_then(seen_from_here);
    });
    // A node with other data knows nothing about the sources of this data.
    if !has_same_data(node, status) {
        return;
    }
    let are_members = !status.members.is_empty();
    node.replication().set_follows_a_set(are_members);
    let names = match &status.primary {
        _ if are_members => Vec::from_iter(&status.members),
        Some(primary) => [primary].into_iter().chain(&extras.sources).collect(),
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
    let siblings =
        extras.replicas.iter().filter_map(seen_from_here).filter(|at| !nodes.contains(at)).collect();
    remember(node, Sources { nodes, are_members, siblings });
}

/// Records the sources. A replica that cannot store them goes on following.
pub(super) fn remember(node: &Node, sources: Sources) {
    if let Err(error) = node.topology().remember_sources(sources) {
        tracing::warn!("after a restart, this replica may not know which nodes take its writes: {error}");
    }
}

/// Runs beside the stream of the log, because members and the format version change without ending that stream.
pub(super) async fn refresh(node: &Node, followed: Peer) -> Infallible {
    loop {
        sleep(REFRESH_EVERY).await;
        if !node.is_member()
            && let Ok((status, extras)) = followed.status_with_extras().await
        {
            learn(node, followed.address(), &status, &extras);
        }
    }
}

/// The member to follow instead of one that is down.
pub(super) fn next_member(node: &Node, lost: &Address) -> Option<Address> {
    let members = node.topology().sources().filter(|sources| sources.are_members)?.nodes;
    let at = members.iter().position(|member| member == lost);
    // After a restart, an address outside the stored members may be a new primary that the operator has named.
    if !node.replication().follows_a_set() && !members.iter().any(|member| is_same(member, lost)) {
        return None;
    }
    members.into_iter().cycle().nth(at.map_or(0, |at| at + 1)).filter(|next| next != lost)
}

/// Why a promotion without a handover could leave two primaries, if there is a reason.
pub(super) async fn objection(node: &Node, followed: &Peer, key: Option<&PeerKey>) -> Option<TakeOverAnswer> {
    let sources = node.topology().sources();
    // Every election raises the term, so no replica set has written data of term 0.
    if sources.is_none() && node.stats().appended.term() > 0 {
        let why = "this replica has not reached its primary since its startup, and does not know whether that one is in a replica set";
        return Some(TakeOverAnswer::Unsure(why.to_owned()));
    }
    let Sources { nodes, siblings, .. } = sources.unwrap_or_default();
    let ask_all = async |nodes: Vec<Address>| {
        let asked =
            nodes.into_iter().map(|at| timeout(ANSWERS_WITHIN, ask(node, Peer::new(at, key.cloned()))));
        join_all(asked).await.into_iter().filter_map(|answer| answer.ok()?)
    };
    // A primary that rejects this node would also reject the news of its promotion.
    let rejection = timeout(REJECTS_WITHIN, followed.refusal());
    let (of_sources, of_siblings, rejection) = tokio::join!(ask_all(nodes), ask_all(siblings), rejection);
    let is_unsure = |answer: &TakeOverAnswer| matches!(answer, TakeOverAnswer::Unsure(_));
    // A sibling is expected to run, so it counts only if it takes writes.
    let answers = of_sources.chain(of_siblings.filter(|answer| !is_unsure(answer)));
    // An operator can overrule only `Unsure`, so it comes last.
    answers.chain(rejection.ok().flatten().map(unsure)).min_by_key(is_unsure)
}

fn unsure(why: String) -> TakeOverAnswer {
    TakeOverAnswer::Unsure(format!("a node that may have this data is running ({why})"))
}

async fn ask(node: &Node, source: Peer) -> Option<TakeOverAnswer> {
    let address = source.address().clone();
    let why = match source.status().await {
        Ok(status) if !has_same_data(node, &status) => return None,
        Ok(status) if !status.members.is_empty() => return Some(TakeOverAnswer::Member(address)),
        Ok(status) if status.is_primary() => return Some(TakeOverAnswer::OtherPrimary(address)),
        // After an interrupted handover the source is this node, which names no primary while it takes over.
        Ok(status) => format!("{address} follows {}", status.primary?),
        Err(NotReady(why)) => why,
        Err(_) => source.refusal().await?,
    };
    Some(unsure(why))
}
