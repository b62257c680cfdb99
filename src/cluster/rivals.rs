//! Keeps a copy of a replica set from replacing the original in the map.
//!
//! A copy has the number and the data set of its original, so its report looks like a change of address. Before a node is dropped
//! from the map it is asked for its status, which every release answers. If it still serves the set, the change is refused.

use std::fmt::Display;

use emberkeep_client::Address;
use futures_util::future::{join, join_all};

use super::sets::{STILL_ANSWERS, Transport};
use crate::{
    node::error::{Code, Error, Result},
    placement::{Advertised, FIRST, Set},
    replication::{peer::NoReply, status::Status},
};

/// Checks that `nodes`, the primary first, may replace the nodes of the set `known`. `is_heard`: the known nodes have reported
/// within the last seconds.
///
/// # Errors
/// `Fork` if the set still answers; `Behind` if it has not been silent for long enough.
pub(super) async fn check(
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
pub(super) async fn check_first(transport: &dyn Transport, listed: &[&Address], own: &Status) -> Result<()> {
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
    let run = |status: &Status| status.runs.first().map(|(id, _)| id.clone());
    if claimed.is_some_and(|claimed| run(claimed) == run(status)) {
        return false;
    }
    // A removed member still lists the others. A primary that has handed over lists none.
    let is_listed = |node: &Advertised| status.members.contains(&node.http.to_string());
    status.is_primary() || !status.members.is_empty() && !nodes.iter().any(is_listed)
}
