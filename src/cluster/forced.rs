//! Checks a forced command before it changes anything, and connects a promotion and a startup with the other nodes.

use std::{sync::Arc, time::Duration};

use emberkeep_client::internal::{Address, PeerKey};
use futures_util::future::{BoxFuture, join_all};
use tokio::time::{Instant, sleep};

use super::{
    handlers::Cluster,
    news::{exchange_with_all, listed, other_sets, own_set},
    sets::{Links, Transport},
};
use crate::{
    authority::{Incarnation, Presence},
    error::{Error, Result},
    node::{Node, authority::Referee, role::member_answers, upgrade::FORMAT_INCARNATIONS},
    replication::{peer::NoReply, status::Status},
};

/// How long a promotion waits for the other sets to be sure that the old nodes are gone.
const SURE_WITHIN: Duration = Duration::from_secs(12);
const TRIAL_PAUSE: Duration = Duration::from_millis(250);

/// Exchanges news before a node serves. `skips_own_set`: its read replicas were asked a moment ago.
pub(crate) async fn hear_before_serving(node: &Arc<Node>, key: Option<PeerKey>, skips_own_set: bool) {
    exchange_with_all(node, &Links::new(key), skips_own_set).await;
}

/// As [`check_known_nodes`], for a node that does not serve yet.
pub(crate) async fn check_at_startup(node: &Node, key: Option<PeerKey>) -> Result<Incarnation> {
    check_known_nodes(node, &Links::new(key)).await
}

/// Returns the highest incarnation of this set that a known node has.
///
/// # Errors
/// `InvalidArgument` while a writer or a member of this set answers, a node that may be one, or a node that cannot read
/// incarnations.
pub(super) async fn check_known_nodes(node: &Node, transport: &dyn Transport) -> Result<Incarnation> {
    let Some(own) = node.topology().news() else { return Ok(Incarnation::default()) };
    let status = async |at: Address| (transport.status(&at).await, at);
    let (of_set, of_others) = tokio::join!(
        join_all([own_set(node), listed(node)].concat().into_iter().map(status)),
        join_all(other_sets(node, usize::MAX).into_iter().map(status)),
    );
    // It may be a writer, and would never hear the news.
    if let Some((Err(why), at)) = of_set.iter().find(|(its, _)| matches!(its, Err(NoReply::Refused(_)))) {
        let what = "runs, but refuses the peer key or the certificate of this node: correct that, or stop that server first";
        return Err(Error::invalid(format!("{at} {what} ({why})")));
    }
    let answered = |(its, at): (Result<Status, NoReply>, Address)| Some((its.ok()?, at));
    let of_others = Vec::from_iter(of_others.into_iter().filter_map(answered));
    let has_data = |(its, _): &(Status, Address)| its.data_set == own.data_set && its.run_id != node.run_id();
    let of_set = Vec::from_iter(of_set.into_iter().filter_map(answered).filter(has_data));
    // Release 0.3.0 names no lineage.
    let is_rival =
        |its: &Status| !its.has_stopped && (its.is_of(&own) || its.format_max < FORMAT_INCARNATIONS);
    for (its, at) in of_set.iter().filter(|(its, _)| is_rival(its)) {
        if !its.members.is_empty() {
            return Err(member_answers(at));
        }
        if its.is_primary() {
            let what =
                "takes writes for this data: let this node follow that server, or stop that server first";
            return Err(Error::invalid(format!("{at} {what}")));
        }
    }
    if let Some((_, at)) =
        of_set.iter().chain(&of_others).find(|(its, _)| its.format_max < FORMAT_INCARNATIONS)
    {
        return Err(Error::invalid(format!(
            "{at} runs an earlier release, and a forced command needs format version {FORMAT_INCARNATIONS}: upgrade or stop that node first"
        )));
    }
    Ok(of_set
        .iter()
        .filter(|(its, _)| its.is_of(&own))
        .map(|(its, _)| its.incarnation)
        .max()
        .unwrap_or_default())
}

impl Referee for Cluster {
    fn check(&self) -> BoxFuture<'_, Result<Incarnation>> {
        Box::pin(async move {
            let (known, begun) = (check_known_nodes(&self.node, &*self.transport).await?, Instant::now());
            // A trial keeps a replica that the cluster would refuse from leaving the history of its primary.
            while let Some(placement) = self.node.topology().joined_placement()
                && let Some(trial) = self.ask_for_trial(&placement).await
            {
                match trial.listed {
                    Presence::Silent => return Ok(known.max(trial.highest)),
                    Presence::Unsure if begun.elapsed() < SURE_WITHIN => sleep(TRIAL_PAUSE).await,
                    _ => return Err(Error::invalid(trial.why)),
                }
            }
            Ok(known)
        })
    }

    fn announce(&self) -> BoxFuture<'_, ()> {
        Box::pin(exchange_with_all(&self.node, &*self.transport, false))
    }
}
