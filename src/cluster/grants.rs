//! A new incarnation of a later set asks the first set for its grant, which that decides once.

use std::time::Duration;

use futures_util::future::{join, join_all};
use tokio::time::sleep;

use super::{
    handlers::Cluster,
    message::{Reply, Report, Request, Trial},
    rivals::{Sign, look_for},
    sets::{STILL_ANSWERS, ask},
};
use crate::{
    authority::{Decision, Event, Incarnation, Presence},
    error::{Code, Error, Result},
    node::{authority::News, run_blocking},
    placement::{Advertised, FIRST, Placement},
};

/// A set that runs has reported again after this time.
const NEXT_REPORT_WITHIN: Duration = Duration::from_millis(1750);

impl Cluster {
    /// Asks the first set once. It may have moved, so `hints` and the other sets are asked too, which refer to it.
    pub(super) async fn ask_for_grant(&self, placement: &Placement, hints: &[Advertised]) -> Result<()> {
        let Placement { own, map, .. } = placement;
        let others = map.sets.iter().filter(|(number, _)| ![FIRST, *own].contains(number));
        let others = Vec::from_iter(others.filter_map(|(_, set)| set.nodes.first().cloned()));
        let report = self.report(placement)?;
        let (nodes, of) = ([map.nodes(FIRST), hints, &others].concat(), report.incarnation);
        match ask(&*self.transport, &nodes, Some(&map.cluster), &Request::Grant(report)).await? {
            (Reply::Denied(Trial { highest, why, .. }), _) => {
                self.commit(Event::Refusal { of, decided: highest }, |_| ()).await?;
                Err(Error::invalid(why))
            }
            (reply, _) => self.adopt(placement, reply).await,
        }
    }

    /// Answers [`ask_for_grant`](Self::ask_for_grant). `nodes` are those of the new incarnation.
    pub(super) async fn decide_grant(&self, report: &Report, nodes: Vec<Advertised>) -> Result<Reply> {
        let (set, from) = (report.number, report.incarnation);
        let Trial { listed, why, .. } = self.trial(set, &nodes).await?;
        #[cfg(test)]
        if self.bug == Some(super::tests::Bug::ForgottenRefusal) && listed == Presence::Answers {
            return Ok(Reply::Denied(Trial { listed, highest: from, why }));
        }
        let decision = self
            .commit(Event::Request { set, from, listed }, |placement| {
                #[cfg(test)]
                let moves = placement.map.moves.clone();
                placement.map.replace(set, nodes);
                #[cfg(test)]
                if self.bug == Some(super::tests::Bug::KeptMove) {
                    placement.map.moves = moves;
                }
            })
            .await?;
        match decision {
            Decision::Wait => return Err(Error::new(Code::Behind, why)),
            Decision::Refuse => {
                tracing::warn!("a forced command is refused, incarnation={from}: {why}");
                let highest = self.node.topology().authority().highest_of(Some(set));
                return Ok(Reply::Denied(Trial { listed, highest, why }));
            }
            Decision::Accept => tracing::warn!("other nodes replace a set, set={set} incarnation={from}"),
            _ => {}
        }
        Ok(Reply::Map(self.committed_map().await?))
    }

    /// Asks whether the listed nodes of this set are gone: the first set, or for that one all others. `None` if none answers.
    pub(super) async fn ask_for_trial(&self, Placement { own, map, .. }: &Placement) -> Option<Trial> {
        let request = Request::Trial { set: *own, nodes: self.own_names() };
        let judges = map.sets.iter().filter(|(number, _)| (**number == FIRST) != (*own == FIRST));
        let asked = judges.map(|(_, set)| ask(&*self.transport, &set.nodes, Some(&map.cluster), &request));
        let trials = Vec::from_iter(join_all(asked).await.into_iter().filter_map(|answer| match answer {
            Ok((Reply::Trial(trial), _)) => Some(trial),
            _ => None,
        }));
        let highest = trials.iter().map(|trial| trial.highest).max()?;
        trials.into_iter().max_by_key(|trial| trial.listed).map(|worst| Trial { highest, ..worst })
    }

    /// Looks for the listed nodes of a set, which `nodes` want to replace.
    pub(super) async fn trial(&self, set: u16, nodes: &[Advertised]) -> Result<Trial> {
        let (placement, before) = (self.placement()?, self.last_heard(set));
        let look = async { look_for(&*self.transport, placement.map.sets.get(&set)?, nodes).await };
        let (sign, ()) = join(look, sleep(NEXT_REPORT_WITHIN * before.is_some().into())).await;
        let (listed, sign) = match sign {
            Some(Sign::Serves(at)) => (Presence::Answers, format!("{at} answers")),
            _ if self.last_heard(set) > before => (Presence::Answers, "it goes on reporting".to_owned()),
            Some(Sign::Starts(at)) => (Presence::Unsure, format!("{at} is starting")),
            _ if before.is_some() => (Presence::Unsure, "it has reported a moment ago".to_owned()),
            _ => (Presence::Silent, "it did so at the first request".to_owned()),
        };
        let why = format!("{STILL_ANSWERS}, and {sign}: stop its nodes, and repeat the command, set={set}");
        Ok(Trial { listed, highest: self.node.topology().authority().highest_of(Some(set)), why })
    }

    /// Applies an event to this set's log, and returns when the outcome is committed.
    pub(super) async fn commit(
        &self,
        event: Event<'_>,
        accept: impl FnOnce(&mut Placement),
    ) -> Result<Decision> {
        let (decision, barrier) = self.node.topology().rule(event, accept)?;
        self.node.log().wait_for(barrier).await?;
        self.news.notify_one();
        Ok(decision)
    }

    /// Stops this node, because the cluster knows this later incarnation of its set at these nodes. Returns the error that ends its work.
    pub(super) async fn stop_for(&self, incarnation: Incarnation, nodes: &[Advertised]) -> Error {
        let (node, holder) =
            (self.node.clone(), nodes.first().map(|node| node.http.to_name()).unwrap_or_default());
        let hear = move || {
            let own = node.topology().news().unwrap_or_default();
            node.topology().hear(News { incarnation, holder, ..own })
        };
        let stopped = run_blocking(hear).await;
        stopped.err().unwrap_or_else(|| Error::new(Code::ReadOnly, "other nodes have replaced this set"))
    }
}
