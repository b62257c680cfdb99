//! Keeps a copy of a replica set from replacing the original in the map, and a replaced original from returning to it.
//!
//! A copy has the number and the data set of its original, so its report looks like a change of address. Before a node is dropped
//! from the map it is asked for its status, which every release answers. If it still serves the set, the change is refused.

use std::{fmt::Display, sync::Arc};

use emberkeep_client::internal::Address;
use futures_util::future::{join, join_all};
use tokio::time::sleep;

use super::{
    driver::REPORT_EVERY,
    handlers::Cluster,
    sets::{STILL_ANSWERS, Transport},
};
use crate::{
    error::{Code, Error, Result},
    node::{role::origin::REPLACED, run_blocking, takeover::Replaced},
    placement::{Advertised, FIRST, Map, Set},
    replication::{peer::NoReply, status::Status},
};

impl Cluster {
    /// Stops serving if the other sets know a successor of this set. In a replica set, each later primary does the same.
    ///
    /// # Errors
    /// `Behind` if the first set does not answer; those of [`step_down`](Self::step_down).
    pub(super) async fn step_down_if_replaced(&self, join: Option<&Address>) -> Result<()> {
        match self.transport.successor(&self.node, join).await? {
            Some(replaced) => Err(self.step_down(replaced).await),
            None => Ok(()),
        }
    }

    /// As [`step_down_if_replaced`](Self::step_down_if_replaced), but a silent first set is no error.
    pub(super) async fn step_down_if_known_replaced(&self, join: Option<&Address>) -> Result<()> {
        match self.step_down_if_replaced(join).await {
            Err(silence) if silence.code() == Code::Behind => Ok(()),
            outcome => outcome,
        }
    }

    /// Asks at the startup of a member, so that a replaced set serves nothing after its election. It asks again while it has no quorum,
    /// as when the other members have detached. Only its primary can tell whether the member is merely behind.
    pub(super) async fn doubt_if_replaced(self: Arc<Self>, join: Option<Address>) {
        let mut is_due = true;
        loop {
            if is_due && let Ok(Some(_)) = self.transport.successor(&self.node, join.as_ref()).await {
                self.node.topology().doubt_map();
                self.news.notify_one();
            }
            sleep(REPORT_EVERY).await;
            is_due = self.node.log().set_view().lacks_quorum && !self.node.topology().distrusts_map();
        }
    }

    /// The successor in a `map` that records a takeover of this set. No node is asked, because this one would take writes meanwhile.
    pub(super) fn successor_in(&self, map: &Map) -> Replaced {
        let Some(own) = self.node.topology().placement() else { return Replaced::InPlace };
        let (known, listed) = (own.map.nodes(own.own), map.nodes(own.own));
        let is_in_place = listed.iter().any(|node| known.iter().any(|known| known.http == node.http));
        listed
            .first()
            .filter(|_| !is_in_place)
            .map_or(Replaced::InPlace, |node| Replaced::By(node.http.clone()))
    }

    /// Returns the error that ends the work of this primary: `ReadOnly`, or why it could not step down.
    pub(super) async fn step_down(&self, replaced: Replaced) -> Error {
        let node = self.node.clone();
        run_blocking(move || node.topology().step_down(replaced)).await.err().unwrap_or_else(|| {
            Error::new(Code::ReadOnly, format!("this node steps down, because {REPLACED}"))
        })
    }

    /// Ends a takeover of the first set, which all others have reported to.
    pub(super) async fn end_own_takeover(&self) -> Result<()> {
        let topology = self.node.topology();
        self.node.log().wait_for(topology.record_takeover(FIRST, topology.short_run())?).await?;
        self.end_takeover().await;
        Ok(())
    }

    /// Ends a takeover that the cluster has accepted.
    pub(super) async fn end_takeover(&self) {
        // The stored claim goes first, because after a crash it would override every map.
        let end = async {
            self.node.log().wait_for(self.node.topology().erase_claim()?).await?;
            self.drop_claim().await
        };
        end.await.unwrap_or_else(warn_of_claim);
    }

    /// Drops the claim of a member that follows another one. It would otherwise announce its takeover much later.
    pub(super) async fn leave_claim_to_primary(&self) {
        if self.members.is_some()
            && self.node.log().upstream().is_some()
            && !self.node.topology().distrusts_map()
        {
            self.drop_claim().await.unwrap_or_else(warn_of_claim);
        }
    }

    async fn drop_claim(&self) -> Result<()> {
        if !self.node.topology().has_own_claim() {
            return Ok(());
        }
        let node = self.node.clone();
        run_blocking(move || node.topology().drop_claim()).await
    }

    /// As [`check`], and reports a refusal to the operator.
    pub(super) async fn check_nodes(
        &self,
        known: (u16, &Set),
        nodes: &[Advertised],
        is_heard: bool,
    ) -> Result<()> {
        // The addresses in a stale map prove nothing.
        if self.node.topology().is_fenced() {
            return Ok(());
        }
        check(&*self.transport, known, nodes, is_heard).await.inspect_err(|error| {
            if error.code() == Code::Fork && self.node.topology().note_conflict(error.detail()) {
                tracing::warn!("{}", error.detail());
            }
        })
    }

    /// Prepares a map that another set has sent, if it is newer.
    ///
    /// # Errors
    /// `Fork` if it replaces a set which still answers: it comes from a copy.
    pub(super) async fn accept_map(&self, map: &mut Map) -> Result<()> {
        let Some(own) = self.node.topology().placement().filter(|own| own.map.epoch < map.epoch) else {
            return Ok(());
        };
        // The map of a fenced node is outdated, and so may be its own address in it.
        let is_successor = self.node.topology().is_taking_over() && !self.node.topology().is_fenced();
        let takes_over_first = own.own == FIRST && self.members.is_none() && is_successor;
        if takes_over_first && self.check_own_nodes(map.nodes(FIRST)).await.is_ok() {
            // Otherwise this node would be refused as its own rival, or send the other sets to those that it has replaced.
            map.report(FIRST, own.map.nodes(FIRST).to_vec());
        }
        let checks = own.map.sets.iter().filter_map(|(number, known)| {
            Some(self.check_nodes((*number, known), &map.sets.get(number)?.nodes, false))
        });
        join_all(checks).await.into_iter().collect()
    }

    /// Lists only this single node for the first set, if it has replaced a replica set at the address of a member. Without
    /// `--advertise` it does not know which address that is.
    pub(super) async fn drop_lost_members(&self, map: &Map) -> Result<()> {
        let listed = map.nodes(FIRST);
        if self.members.is_some() || listed.len() < 2 || self.own_nodes().is_some() {
            return Ok(());
        }
        let run = self.node.topology().last_run();
        let statuses = join_all(listed.iter().map(|node| self.transport.status(&node.http))).await;
        let is_own = |status: &Status| status.is_primary() && status.last_run() == run.as_deref();
        if let Some((own, _)) =
            listed.iter().zip(statuses).find(|(_, status)| status.as_ref().is_ok_and(is_own))
        {
            self.decide(|placement| placement.map.report(FIRST, vec![own.clone()])).await?;
        }
        Ok(())
    }

    /// No other set checks the addresses of the first one, so a promoted replica checks them itself. A member needs no check:
    /// its set has elected it.
    pub(super) async fn check_own_nodes(&self, listed: &[Advertised]) -> Result<()> {
        let own = self.own_nodes().unwrap_or_default();
        let others = listed.iter().filter(|node| own.iter().all(|own| own.http != node.http));
        let others: Vec<_> = others.map(|node| &node.http).collect();
        if self.members.is_some() || others.is_empty() {
            return Ok(());
        }
        let engine = self.node.engine();
        let position = engine.position().await.map_err(Error::from_engine)?;
        let status = Status::of(engine, position).map_err(Error::from_engine)?;
        check_first(&*self.transport, &others, &status).await
    }
}

/// Checks that `nodes`, the primary first, may replace the nodes of the set `known`. `is_heard`: the known nodes have reported
/// within the last seconds.
///
/// # Errors
/// `Fork` if the set still answers; `Behind` if it has not been silent for long enough.
async fn check(
    transport: &dyn Transport,
    (number, known): (u16, &Set),
    nodes: &[Advertised],
    is_heard: bool,
) -> Result<()> {
    let dropped: Vec<&Advertised> = known.nodes.iter().filter(|node| !nodes.contains(node)).collect();
    if dropped.is_empty() {
        return Ok(());
    }
    let claimant = &nodes.first().ok_or_else(|| Error::invalid("a replica set needs a node"))?.http;
    let asked = join_all(dropped.iter().map(|node| transport.status(&node.http)));
    let (statuses, claimed) = join(asked, transport.status(claimant)).await;
    let replaces_all = dropped.len() == known.nodes.len();
    for (node, status) in dropped.iter().zip(&statuses) {
        let answers = match status {
            Ok(status) => {
                status.data_set == known.data_set
                    && still_serves(&node.http, status, nodes, claimed.as_ref().ok())
            }
            // The original may be loading its data. If other members stay, this is a removed one that waits as a spare.
            Err(NoReply::NotReady(_)) => replaces_all,
            Err(_) => false,
        };
        if answers {
            return Err(refusal(number, &node.http, claimant));
        }
    }
    // One missed answer does not prove that the set is gone.
    if is_heard && replaces_all && statuses.iter().all(|status| status.is_err()) {
        let what =
            "this replica set has just reported from other addresses, which stay in the map for some seconds";
        return Err(Error::new(Code::Behind, format!("{what}, set={number}")));
    }
    Ok(())
}

/// Checks that none of the `listed` nodes serves the first set beside this one, which has the status `own`.
///
/// # Errors
/// `Fork`.
async fn check_first(transport: &dyn Transport, listed: &[&Address], own: &Status) -> Result<()> {
    let statuses = join_all(listed.iter().map(|at| transport.status(at))).await;
    let is_rival =
        |at, status: &Status| status.data_set == own.data_set && still_serves(at, status, &[], Some(own));
    match listed
        .iter()
        .zip(statuses)
        .find(|(at, status)| status.as_ref().is_ok_and(|status| is_rival(at, status)))
    {
        Some((at, _)) => Err(refusal(FIRST, at, "this node")),
        None => Ok(()),
    }
}

fn warn_of_claim(error: Error) {
    tracing::warn!("this node may announce its takeover again: {error}");
}

fn refusal(set: u16, answers: &Address, refused: impl Display) -> Error {
    let what = format!("{STILL_ANSWERS}: stop one of the two");
    Error::new(Code::Fork, format!("{what}, set={set} answers={answers} refused={refused}"))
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
    if claimed.is_some_and(|claimed| claimed.last_run() == status.last_run()) {
        return false;
    }
    // A removed member still lists the others. A primary that has handed over lists none.
    let is_listed = |node: &Advertised| status.members.contains(&node.http.to_string());
    status.is_primary() || !status.members.is_empty() && !nodes.iter().any(is_listed)
}
