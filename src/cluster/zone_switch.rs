//! Changes the zone policy, after a check that every set can follow it. The sets then do so by themselves (`replica_set::zones`).

use futures_util::future::join_all;

use super::{handlers::Cluster, survey::state_of};
use crate::{
    error::{Code, Error, Result},
    node::set_state::SetState,
    placement::zone_policy::ZonePolicy,
};

impl Cluster {
    /// Runs on the primary of the first set, or of the only one. Returns the stored policy.
    ///
    /// # Errors
    /// `InvalidArgument` or `Behind`, with the set that cannot follow it; the errors of a write.
    pub(crate) async fn set_zone_policy(&self, policy: ZonePolicy) -> Result<ZonePolicy> {
        if let Some(primary) = policy.primary.as_ref().filter(|primary| !policy.lets_vote(Some(primary))) {
            return Err(Error::invalid(format!(
                "the primary zone must be one of the voting zones, primary={primary}"
            )));
        }
        match self.node.topology().placement() {
            None => check(&policy, &self.node.monitor().set_state())?,
            Some(placement) => {
                let checks = placement.map.sets.iter().map(async |(number, set)| {
                    let nodes: Vec<_> = set.nodes.iter().map(|node| node.http.clone()).collect();
                    let state =
                        state_of(&*self.transport, &nodes, Some((&placement.map.cluster, *number))).await;
                    check(&policy, &state).map_err(|error| {
                        Error::new(error.code(), format!("in set {number}: {}", error.detail()))
                    })
                });
                join_all(checks).await.into_iter().collect::<Result<()>>()?;
            }
        }
        let policy = self.node.topology().store_zone_policy(policy).await?;
        tracing::info!("the zones have changed: {policy}");
        self.tell_all().await;
        Ok(policy)
    }
}

fn check(policy: &ZonePolicy, state: &SetState) -> Result<()> {
    if !state.is_primary {
        return Err(Error::new(Code::Behind, "no primary answers"));
    }
    // Without a restriction, members get their votes when they are ready.
    let restricts = policy.primary.is_some() || !policy.voting.is_empty();
    policy.refusal(&state.zones.members).filter(|_| restricts).map_or(Ok(()), |why| Err(Error::invalid(why)))
}
