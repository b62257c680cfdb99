//! Coordinates the recovery of all sets in one zone, on the node that an operator has asked.
//!
//! ```text
//! inspect   asks every node that any node names           changes nothing
//! stop      the survivors stop following, and sync        a restart undoes it
//! store     each stores its plan, the founders last       a founder can lead alone, so the others must know of it
//! restart   each starts with its plan                     `node::recovery` does the rest
//! ```
//!
//! Nothing resumes an interrupted recovery. The next one starts from whatever it finds, sets that were recovered included.

mod planning;

use std::{collections::BTreeSet, time::Duration};

use emberkeep_client::Address;
use emberkeep_storage::random::{Random, os_seed};
use futures_util::{StreamExt, future::join_all, stream::FuturesUnordered};

use self::planning::{Answers, SetReport, Situation};
use super::{
    handlers::Cluster,
    message::{RECOVER, decode, encode},
};
use crate::{
    node::{
        error::{Code, Error, Result},
        recovery::{RecoveryStep, Survivor},
    },
    replication::peer::NoReply,
};

/// A node that takes longer to describe itself is lost. With TLS and a peer key that takes five round trips.
const INSPECT_MAX: Duration = Duration::from_secs(4);
/// The other steps wait for a disk.
const STEP_MAX: Duration = Duration::from_secs(20);

impl Cluster {
    pub(super) async fn take_recovery_step(&self, step: RecoveryStep) -> Result<Survivor> {
        let set = self
            .node
            .zoned_set()
            .ok_or_else(|| Error::new(Code::NoMember, "this node is in no replica set"))?;
        set.recover(step).await
    }

    /// Says what each set has in this zone, and recovers them there if `accepts_loss`. `allows_missing`: also if most members of a
    /// set in that zone do not answer.
    ///
    /// # Errors
    /// `InvalidArgument` if it is refused, and nothing has changed; `Behind` if it was interrupted.
    pub(crate) async fn recover(
        &self,
        zone: &str,
        accepts_loss: bool,
        allows_missing: bool,
    ) -> Result<Vec<SetReport>> {
        let own = self.take_recovery_step(RecoveryStep::Inspect).await?;
        let (answers, starting) = self.inspect(&own).await;
        let found = Situation::of(zone, &own, &answers).map_err(Error::invalid)?;
        found.check_lost().map_err(Error::invalid)?;
        if let Some(why) = starting.filter(|_| !allows_missing) {
            return Err(Error::invalid(format!(
                "a node is starting, and may have later writes, so wait for it or stop it: {why}"
            )));
        }
        if !accepts_loss {
            return Ok(found.report());
        }
        found.check_survivors(allows_missing).map_err(Error::invalid)?;
        tracing::warn!("an operator recovers all replica sets in zone {zone}");
        let mut random =
            Random::from_seed(os_seed().map_err(|error| Error::new(Code::Io, error.to_string()))?);
        let attempt = random.next_u64();
        let stopped = self
            .take_steps(found.survivors().map(|at| (at.clone(), RecoveryStep::Stop(attempt))).collect())
            .await?;
        let settled = Situation::of(zone, &own, &stopped).map_err(interrupted)?;
        settled.check_survivors(allows_missing).map_err(interrupted)?;

        let plans = settled.plans(emberkeep_client::peer::nonce(), || random.next_u64() | 1);
        for are_founders in [false, true] {
            let plans = plans.iter().filter(|(_, plan)| (plan.id == plan.set.founder) == are_founders);
            self.take_steps(
                plans
                    .map(|(at, plan)| (at.clone(), RecoveryStep::Store(attempt, plan.clone().into())))
                    .collect(),
            )
            .await?;
        }
        // This node may be among them, and finishes its running requests first.
        let restarts =
            plans.into_iter().map(|(at, _)| self.ask_member(at, RecoveryStep::Restart(attempt), STEP_MAX));
        // A member may restart before its answer has arrived. The command waits until all vote, and health names one that is still stopped.
        for why in join_all(restarts).await.into_iter().filter_map(Result::err) {
            tracing::warn!("a member has not confirmed its restart: {why}");
        }
        Ok(settled.report())
    }

    /// Returns the members that answer, and the reply of a node that runs but cannot answer yet.
    async fn inspect(&self, own: &Survivor) -> (Answers, Option<String>) {
        let ask = async |at: Address| {
            tokio::join!(self.transport.status(&at), self.ask_member(at, RecoveryStep::Inspect, INSPECT_MAX))
        };
        let (mut asked, mut asking, mut answers) = (BTreeSet::new(), FuturesUnordered::new(), Answers::new());
        let (mut named, mut starting) = (named_by(own), None);
        loop {
            for at in named.drain(..).filter(|at| asked.insert(at.to_string())) {
                asking.push(ask(at));
            }
            match asking.next().await {
                // A member may be known by two names.
                Some((_, Ok((at, member)))) if answers.iter().all(|(_, known)| known.id != member.id) => {
                    named = named_by(&member);
                    answers.push((at, member));
                }
                Some((Err(NoReply::NotReady(why)), Err(_))) => starting = Some(why),
                Some(_) => {}
                None => return (answers, starting),
            }
        }
    }

    async fn take_steps(&self, steps: Vec<(Address, RecoveryStep)>) -> Result<Answers> {
        let answers = join_all(steps.into_iter().map(|(at, step)| self.ask_member(at, step, STEP_MAX))).await;
        answers.into_iter().collect::<Result<_, _>>().map_err(interrupted)
    }

    async fn ask_member(
        &self,
        at: Address,
        step: RecoveryStep,
        within: Duration,
    ) -> Result<(Address, Survivor), String> {
        // In any cluster, because an interrupted recovery leaves two names.
        let answer = self.transport.call(&at, None, RECOVER, encode(&step), within).await;
        let member = answer.and_then(|bytes| decode(&bytes)).map_err(|why| format!("{at}: {why}"))?;
        Ok((at, member))
    }
}

fn named_by(member: &Survivor) -> Vec<Address> {
    let listed = member.common.iter().flat_map(|common| common.map.sets.values()).flat_map(|set| &set.nodes);
    let members = member.members.values().filter_map(|member| member.http.parse().ok());
    members.chain(listed.map(|node| node.http.clone())).chain(member.nodes.iter().cloned()).collect()
}

fn interrupted(why: String) -> Error {
    Error::new(
        Code::Behind,
        format!("the recovery was interrupted, so repair or stop that node, and run it again: {why}"),
    )
}
