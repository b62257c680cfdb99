//! Coordinates the recovery of all sets in one zone, on the node that an operator has asked.
//!
//! ```text
//! inspect   asks every node that any node names       changes nothing
//! stop      the survivors stop following, and sync    each restarts if the next step does not come
//! store     each stores its plan                      a founder can lead alone, so the others must know of it
//! restart   each loads its data                       `decision` does the rest, without this node
//! ```
//!
//! A repeated recovery starts from whatever it finds, sets that were recovered included.

pub(crate) mod decision;
pub(crate) mod inquiry;
mod planning;

use std::time::Duration;

use emberkeep_client::internal::Address;
use emberkeep_storage::internal::random::{Random, os_seed};
use futures_util::future::join_all;

use self::{
    inquiry::{Answers, Inquiry, Nodes, Remote},
    planning::{Report, Situation},
};
use super::handlers::Cluster;
use crate::{
    error::{Code, Error, Result},
    node::{
        Node, Topology,
        operations::Kind,
        recovery::{RecoveryStep, Survivor},
    },
};

/// The timeout of a step, which may wait for a disk.
const STEP_MAX: Duration = Duration::from_secs(20);

/// The losses that the operator accepts.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Consent {
    /// The loss of the latest writes. Without this consent nothing changes.
    pub accepts_loss: bool,
    /// The loss of older keys, and of the writes of a node that is starting.
    pub allows_missing: bool,
}

impl Cluster {
    pub(super) async fn take_recovery_step(&self, step: RecoveryStep) -> Result<Survivor> {
        take_own_step(self.node.topology(), step).await
    }

    /// As [`coordinate`].
    pub(crate) async fn recover(&self, zone: &str, consent: Consent) -> Result<Report> {
        coordinate(&self.node, &Remote(self.transport.clone()), zone, consent).await
    }
}

/// Reports what each set has in this zone, and begins their recovery there if the operator accepts the loss.
///
/// # Errors
/// `InvalidArgument` if it is refused, and nothing has changed; `Behind` if it was interrupted.
pub(crate) async fn coordinate(
    node: &Node,
    nodes: &dyn Nodes,
    zone: &str,
    Consent { accepts_loss, allows_missing }: Consent,
) -> Result<Report> {
    let progress = accepts_loss
        .then(|| node.monitor().operations.begin(Kind::Recovery, format!("recovering zone {zone}")));
    let own = take_own_step(node.topology(), RecoveryStep::Inspect).await?;
    let inquiry = Inquiry::of(nodes, own.named()).await;
    inquiry.check_refusals().map_err(Error::invalid)?;
    let found = Situation::of(zone, &own, &inquiry.answers).map_err(Error::invalid)?;
    found.check_lost().map_err(Error::invalid)?;
    if let Some((_, why)) = inquiry.starting.last().filter(|_| !allows_missing) {
        return Err(Error::invalid(format!(
            "a node is starting, and may have later writes, so wait for it or stop it: {why}"
        )));
    }
    let Some(progress) = progress else { return Ok(found.report()) };
    found.check_survivors(allows_missing).map_err(Error::invalid)?;
    tracing::warn!("an operator recovers all replica sets in zone {zone}");
    let mut random = Random::from_seed(os_seed().map_err(|error| Error::new(Code::Io, error.to_string()))?);
    let attempt = random.next_u64();
    progress.advance();
    let stops = found.survivors().map(|at| (at.clone(), RecoveryStep::Stop(attempt))).collect();
    let stopped = take_steps(nodes, stops).await.map_err(interrupted)?;
    let settled = Situation::of(zone, &own, &stopped).map_err(interrupted)?;
    settled.check_survivors(allows_missing).map_err(interrupted)?;

    let mut plans = settled.plans(emberkeep_client::internal::peer::nonce(), || random.next_u64() | 1);
    let not_awaited = inquiry.not_awaited(&stopped);
    plans.iter_mut().for_each(|(_, plan)| plan.nodes.extend_from_slice(&not_awaited));
    // The founders come last, so a founder with a plan never has members without one.
    for are_founders in [false, true] {
        progress.advance();
        let plans = plans.iter().filter(|(_, plan)| plan.is_founder() == are_founders);
        let stores = plans.map(|(at, plan)| (at.clone(), RecoveryStep::Store(attempt, plan.clone().into())));
        take_steps(nodes, stores.collect()).await.map_err(interrupted)?;
    }
    // This node may be among them, and finishes its running requests first.
    let restarts = plans.into_iter().map(|(at, _)| (at, RecoveryStep::Restart(attempt))).collect();
    // A member may restart before its answer has arrived, so only the status shows the outcome.
    if let Err(why) = take_steps(nodes, restarts).await {
        tracing::warn!("a member has not confirmed its restart: {why}");
    }
    Ok(settled.report())
}

async fn take_own_step(topology: &Topology, step: RecoveryStep) -> Result<Survivor> {
    let set =
        topology.zoned_set().ok_or_else(|| Error::new(Code::NoMember, "this node is in no replica set"))?;
    set.recover(step).await
}

async fn take_steps(nodes: &dyn Nodes, steps: Vec<(Address, RecoveryStep)>) -> Result<Answers, String> {
    let take = |(at, step): (Address, RecoveryStep)| async move {
        let member = nodes.take_step(&at, step, STEP_MAX).await.map_err(|why| format!("{at}: {why}"))?;
        Ok((at, member))
    };
    join_all(steps.into_iter().map(take)).await.into_iter().collect()
}

fn interrupted(why: String) -> Error {
    Error::new(
        Code::Behind,
        format!("the recovery was interrupted, so repair or stop that node, and run it again: {why}"),
    )
}
