//! Keeps the nodes of a set in the map while they answer.
//!
//! A clone has the number, the data set and the incarnation of its original, so its report looks like a change of address. Before a
//! node is dropped from the map it is asked for its status. If it still serves the set, the change is refused.

use emberkeep_client::internal::Address;
use futures_util::future::{join, join_all};

use super::{
    handlers::Cluster,
    sets::{STILL_ANSWERS, Transport},
};
use crate::{
    error::{Code, Error, Result},
    node::cluster::ClusterMetadata,
    placement::{Advertised, Set},
    replication::{peer::NoReply, status::Status},
};

/// A sign that the listed nodes of a set are still there.
pub(super) enum Sign {
    Serves(Address),
    /// The node may be loading the data of the set.
    Starts(Address),
}

impl Cluster {
    /// Checks that `nodes` may replace those of the set `known`, and reports a refusal to the operator.
    ///
    /// # Errors
    /// `Fork` if the set still answers.
    pub(super) async fn check_nodes(&self, (number, known): (u16, &Set), nodes: &[Advertised]) -> Result<()> {
        let refused = &nodes.first().ok_or_else(|| Error::invalid("a replica set needs a node"))?.http;
        // The addresses in a stale map prove nothing.
        if self.node.topology().is_fenced() {
            return Ok(());
        }
        let Some(Sign::Serves(at) | Sign::Starts(at)) = look_for(&*self.transport, known, nodes).await else {
            return Ok(());
        };
        let why =
            format!("{STILL_ANSWERS}: stop one of the two, set={number} answers={at} refused={refused}");
        if self.node.topology().note_conflict(&why) {
            tracing::warn!("{why}");
        }
        Err(Error::new(Code::Fork, why))
    }

    /// Checks a map that another set has sent.
    ///
    /// # Errors
    /// `Fork` if it is newer, and replaces a set that still answers by a clone.
    pub(super) async fn check_map(&self, sent: &ClusterMetadata) -> Result<()> {
        let own = self.node.topology().common().await?;
        let Some(own) =
            own.filter(|own| own.version().first == sent.version().first && own.map.epoch < sent.map.epoch)
        else {
            return Ok(());
        };
        let checks =
            own.map.sets.iter().filter(|(number, _)| own.granted(**number) == sent.granted(**number));
        let checks = checks.filter(|(number, _)| !sent.map.nodes(**number).is_empty());
        let checks =
            checks.map(|(number, known)| self.check_nodes((*number, known), sent.map.nodes(*number)));
        join_all(checks).await.into_iter().collect()
    }
}

/// Asks the nodes of the set `known` that `nodes`, the primary first, would replace.
pub(super) async fn look_for(transport: &dyn Transport, known: &Set, nodes: &[Advertised]) -> Option<Sign> {
    let dropped = Vec::from_iter(known.nodes.iter().filter(|node| !nodes.contains(node)));
    let claimant = nodes.first().filter(|_| !dropped.is_empty())?;
    let asked = join_all(dropped.iter().map(|node| transport.status(&node.http)));
    let (statuses, claimed) = join(asked, transport.status(&claimant.http)).await;
    let (claimed, mut sign) = (claimed.ok().filter(Status::is_primary), None);
    for (Advertised { http: at, .. }, status) in dropped.iter().zip(statuses) {
        match status {
            Ok(status)
                if status.data_set == known.data_set
                    && still_serves(at, &status, nodes, claimed.as_ref()) =>
            {
                return Some(Sign::Serves(at.clone()));
            }
            // If other members stay, this is a removed one that waits as a spare.
            Err(NoReply::NotReady(_)) if dropped.len() == known.nodes.len() => {
                sign = Some(Sign::Starts(at.clone()))
            }
            _ => {}
        }
    }
    sign
}

/// Whether the node `at` serves the set apart from `nodes`, whose primary has the status `claimed`.
fn still_serves(at: &Address, status: &Status, nodes: &[Advertised], claimed: Option<&Status>) -> bool {
    if let Some(same) = nodes.iter().find(|node| node.http == *at) {
        // Only the Redis address differs. A copy with the `--advertise` of its original looks like this.
        let resp = status.resp.as_ref().and_then(|resp| Address::named(resp, at.host()).ok());
        let port = |resp: &Option<Address>| resp.as_ref().map(Address::port);
        return status.is_primary() && status.members.is_empty() && port(&resp) != port(&same.resp);
    }
    // Each primary begins its own run, so the same run means the same primary under another name.
    if status.has_stopped || claimed.is_some_and(|claimed| claimed.last_run() == status.last_run()) {
        return false;
    }
    // A removed member still lists the others. A primary that has handed over lists none.
    let is_listed = |node: &Advertised| status.members.contains(&node.http.to_string());
    status.is_primary() || !status.members.is_empty() && !nodes.iter().any(is_listed)
}
