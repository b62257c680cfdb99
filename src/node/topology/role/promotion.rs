//! The promotion of a read replica: a handover, or else a forced change of writer.

use std::{sync::Weak, time::Duration};

use emberkeep_client::internal::Address;
use emberkeep_storage::internal::{Position, Role};
use tokio::time::{sleep, timeout};

use super::{Decision, Topology};
use crate::{
    authority::{Incarnation, Stage},
    error::{Code, Error, Result},
    node::{
        blocking::run_blocking,
        configuration::document::why_fenced,
        replication::{HandOver, Link, Order, Upstream},
        topology::cluster::LEFT,
    },
};

/// How long a forced promotion in a cluster waits for its grant.
const GRANT_WITHIN: Duration = Duration::from_secs(15);
const GRANT_POLL: Duration = Duration::from_millis(10);

/// The result of a promotion.
#[derive(Clone, Debug)]
pub struct Promotion {
    /// The last frame of the old primary that this node has.
    pub position: Position,
    /// The old primary has handed over: nothing is lost.
    pub is_handed_over: bool,
    /// Without a handover: how long ago this node was last up to date. `None`: not since the start.
    pub behind: Option<Duration>,
}

impl Topology {
    /// Whether this replica follows a single primary outside a cluster, which `REPLICAOF NO ONE` may replace as in Redis.
    pub(crate) fn follows_single_primary(&self) -> bool {
        self.placement().is_none() && self.sources().is_some_and(|sources| sources.nodes.is_empty())
    }

    /// Carries out a promotion, which must not be cancelled. `prepare` runs just before the new term begins.
    pub(in crate::node) async fn promote_to_the_end(
        &self,
        is_forced: bool,
        prepare: impl Future<Output = Result<()>>,
    ) -> Result<Promotion> {
        self.refuse_fixed_role()?;
        let _turn = self.promotion.lock().await;
        self.refuse_before_restart()?;
        let is_repeated = self.log.role() == Role::Primary;
        if is_repeated && (!is_forced || self.authority().may_serve()) {
            return Err(Error::invalid("this node is a primary already"));
        }
        // An incomplete copy is refused before the primary hands over.
        self.storage.engine.count(0).map_err(Error::from_engine)?;
        let upstream = self.log.upstream();
        let is_handed_over = match &upstream {
            Some(upstream) => self.take_over(upstream, is_forced).await?,
            None => false,
        };
        let referee = self.referee.get().and_then(Weak::upgrade);
        let forced = match (is_handed_over, &referee) {
            (true, _) => None,
            (false, Some(referee)) => Some(self.next_incarnation(referee.check().await?)),
            (false, None) => Some(self.next_incarnation(Incarnation::default())),
        };
        self.log.replication.order(Order::Idle);
        let behind =
            upstream.as_ref().and_then(|upstream| Some(self.storage.uptime_since(upstream.current_at?)));
        let followed = upstream.map(|upstream| upstream.primary);
        let position = self.begin_term(followed.as_ref(), forced, prepare).await.inspect_err(|error| {
            if let Some(left) = &followed {
                let advice = if is_handed_over { ", which takes no more writes: promote again" } else { "" };
                tracing::error!("this node was not promoted and still follows {left}{advice}: {error}");
                self.log.replication.order(Order::Follow(left.clone()));
            }
        })?;
        tracing::warn!("this node is the primary now, position={position} handed_over={is_handed_over}");
        self.log.wait_for(self.resume_incarnation()?).await?;
        // The news may have arrived during the promotion.
        self.stop_if_replaced()?;
        self.wait_for_grant().await?;
        if let Some(referee) = referee.filter(|_| !is_handed_over) {
            referee.announce().await;
        }
        Ok(Promotion { position, is_handed_over, behind })
    }

    /// Returns whether the primary has handed over. Otherwise this node follows it again.
    async fn take_over(&self, Upstream { primary, link, .. }: &Upstream, is_forced: bool) -> Result<bool> {
        let replication = &self.log.replication;
        if replication.follows_a_set() && matches!(link, Link::Following | Link::Copying(..)) {
            return Err(member_answers(primary));
        }
        let answer = replication.take_over(primary.clone()).await;
        if answer == HandOver::Done {
            return Ok(true);
        }
        replication.order(Order::Follow(primary.clone()));
        // Read again, because the primary may have become a replica meanwhile.
        let (follows, link) = self.log.upstream().map(|upstream| (upstream.follows, upstream.link)).unzip();
        let why = match link {
            Some(Link::Connecting(why) | Link::Refused(why) | Link::OtherData(why)) => format!(" ({why})"),
            _ => String::new(),
        };
        Err(Error::invalid(match (answer, follows.flatten()) {
            (_, Some(first)) => format!(
                "this node follows a replica, which cannot hand over: promote that one, or let this node follow {first} first, \
                 followed={primary}"
            ),
            (HandOver::Refused, _) => format!(
                "{primary} takes writes, and this node could not take over from it: retry, or see /health and the logs of both. To \
                 promote this node without the latest data of that server, stop that server first"
            ),
            _ if is_forced => return Ok(false),
            _ => format!(
                "{primary} does not hand over{why}. If it has moved, restart this node with the new address. If it is lost, run \
                 `emberkeep promote --force URL` or send POST /v1/promote/force, which gives up the writes that this node lacks"
            ),
        }))
    }

    /// Stores the decision, and then becomes the primary. Returns the position before that.
    async fn begin_term(
        &self,
        followed: Option<&Address>,
        forced: Option<Incarnation>,
        prepare: impl Future<Output = Result<()>>,
    ) -> Result<Position> {
        let position = self.storage.engine.position().await.map_err(Error::from_engine)?;
        prepare.await?;
        let before = self.decision()?;
        followed.map_or(Ok(()), |left| self.remember_replica(left))?;
        // The next startup compares it with the news before it has read the log.
        let incarnation = Some(forced.unwrap_or(self.authority().authority.own));
        self.decide(Decision {
            left: followed.cloned().or(before.left.clone()),
            incarnation,
            ..Decision::default()
        })?;
        // If the power fails from here on, the next start begins the term.
        let engine = self.storage.engine.clone();
        let promoted = run_blocking(move || engine.promote().map_err(Error::from_engine)).await;
        if promoted.is_err()
            && let Err(error) = self.decide(before)
        {
            tracing::error!(
                "a restart would make this node a primary, because its role could not be stored: {error}"
            );
        }
        promoted.map(|()| position)
    }

    /// # Errors
    /// `InvalidArgument` if this node was refused or replaced, or its set was removed; `Behind` if it goes on waiting.
    async fn wait_for_grant(&self) -> Result<()> {
        let is_waiting = || self.log.role() == Role::Primary && self.authority().is_waiting();
        let decided = async {
            while is_waiting() {
                sleep(GRANT_POLL).await;
            }
        };
        timeout(GRANT_WITHIN, decided).await.ok();
        let stage = self.committed_document().await?.state().authority.stage;
        match (self.successor(), stage) {
            (Some(other), _) => {
                Err(Error::invalid(format!("{other} was promoted later, and this node follows it")))
            }
            (None, Stage::Serving)
                if self.placement().is_some_and(|it| !it.map.sets.contains_key(&it.own)) =>
            {
                Err(Error::invalid(format!("this node serves no key, because {LEFT}")))
            }
            (None, Stage::Serving) => Ok(()),
            (None, Stage::Refused) => Err(Error::invalid(why_fenced(stage))),
            (None, _) => Err(Error::new(Code::Behind, why_fenced(stage))),
        }
    }
}

/// Refuses a forced change beside a member of the old set.
pub(crate) fn member_answers(member: &Address) -> Error {
    Error::invalid(format!(
        "{member} is in a replica set, which elects its primary by itself, so this node cannot take over while a member answers. If \
         the whole set has just failed, retry in some seconds. If most members are lost for good, stop the others, and run \
         `cluster recover` on one of them"
    ))
}
