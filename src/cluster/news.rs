//! Spreads the news of a forced command, so that the writers that it has replaced stop.
//!
//! A node exchanges the highest incarnation that it knows with the other nodes of its set, and a writer also asks the other sets.

use std::{sync::Arc, time::Duration};

use emberkeep_client::internal::Address;
use futures_util::future::join_all;
use tokio::time::sleep;

use super::sets::Transport;
use crate::{
    error::Result,
    node::{Node, run_blocking},
    placement::{Placement, Set},
};

const ASK_EVERY: Duration = Duration::from_secs(1);
/// The nodes of the own set that are asked in one round. One node of another set is asked too.
const OWN_PER_ROUND: usize = 3;
/// The other sets that are asked at once, beginning with the first.
const SETS_AT_ONCE: usize = 5;

/// Asks a few nodes each second, until the process ends.
pub(super) async fn spread(node: Arc<Node>, transport: Arc<dyn Transport>) {
    for round in 0..usize::MAX {
        let (own, others) = (own_set(&node), other_sets(&node, usize::MAX));
        let turn = |of: Vec<Address>, count: usize| {
            let len = of.len();
            of.into_iter().cycle().skip(round * count % len.max(1)).take(count.min(len))
        };
        // A node with a primary learns the map from its log.
        let from_others = usize::from(node.log().upstream().is_none());
        let asked = Vec::from_iter(turn(own, OWN_PER_ROUND).chain(turn(others, from_others)));
        tokio::join!(exchange(&node, &*transport, asked), sleep(ASK_EVERY));
    }
}

/// Asks all known nodes of this set, unless `skips_own_set`, and some other sets. Takes up to two seconds.
pub(super) async fn exchange_with_all(node: &Arc<Node>, transport: &dyn Transport, skips_own_set: bool) {
    let own = if skips_own_set { listed(node) } else { own_set(node) };
    exchange(node, transport, [own, other_sets(node, SETS_AT_ONCE)].concat()).await;
}

async fn exchange(node: &Arc<Node>, transport: &dyn Transport, with: Vec<Address>) {
    let warn = |outcome: Result<()>| {
        if let Err(error) = outcome {
            tracing::warn!("this node cannot store the news of a forced command: {error}");
        }
    };
    warn(store_own(node).await);
    let Some(news) = node.topology().news() else { return };
    let ask = async |at: Address| {
        let Some(answer) = transport.exchange(&at, &node.log().names().http, &news).await else { return };
        let node = node.clone();
        warn(run_blocking(move || node.topology().take_answer(&at, answer)).await);
    };
    join_all(with.into_iter().map(ask)).await;
}

/// A node stores its own incarnation before it announces it.
async fn store_own(node: &Arc<Node>) -> Result<()> {
    node.log().request(node.topology().resume_incarnation()?);
    let (Some(news), node) = (node.topology().untold_news().await, node.clone()) else { return Ok(()) };
    run_blocking(move || node.topology().hear(news)).await
}

/// The other nodes that may have the data of this set.
pub(super) fn own_set(node: &Node) -> Vec<Address> {
    let (known, set) = (node.topology().known(), node.log().replica_set());
    let is_member = |at: &Address| set.members.values().any(|member| member.http == *at);
    let members = set.members.iter().filter(|(id, _)| **id != set.own).map(|(_, it)| it.http.clone());
    let followed = node.log().upstream().map(|upstream| upstream.primary);
    let mut all = Vec::from_iter(members);
    for at in followed.into_iter().chain(known.contacts()) {
        if !all.contains(&at) && !is_member(&at) {
            all.push(at);
        }
    }
    all
}

/// The nodes that the map lists for this set.
pub(super) fn listed(node: &Node) -> Vec<Address> {
    node.topology().placement().map(|own| addresses(own.map.sets.get(&own.own))).unwrap_or_default()
}

/// The nodes of up to this many other sets.
pub(super) fn other_sets(node: &Node, count: usize) -> Vec<Address> {
    let Some(placement) = node.topology().placement() else { return Vec::new() };
    let Placement { own, map, .. } = &*placement;
    addresses(map.sets.iter().filter(|(number, _)| *number != own).map(|(_, set)| set).take(count))
}

fn addresses<'s>(sets: impl IntoIterator<Item = &'s Set>) -> Vec<Address> {
    sets.into_iter().flat_map(|set| &set.nodes).map(|node| node.http.clone()).collect()
}
