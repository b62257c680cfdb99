//! The promotion of a read replica. It is refused while another node may take writes for the same data.

use emberkeep_client::internal::Address;
use emberkeep_storage::internal::{Position, Role};

use super::{Claim, Decision, Promotion, Topology};
use crate::{
    error::{Error, Result},
    node::{
        blocking::run_blocking,
        replication::{HandOver, Link, Order, TakeOverAnswer, Upstream},
    },
};

impl Topology {
    /// Carries out a promotion, which must not be cancelled. `prepare` runs just before the new term begins.
    pub(in crate::node) async fn promote_to_the_end(
        &self,
        is_forced: bool,
        prepare: impl Future<Output = Result<()>>,
    ) -> Result<Promotion> {
        self.refuse_fixed_role()?;
        let _turn = self.promotion.lock().await;
        self.refuse_before_restart()?;
        if self.log.role() == Role::Primary {
            return Err(Error::invalid("this node is a primary already"));
        }
        // An incomplete copy is refused before the primary hands over.
        self.storage.engine.count(0).map_err(Error::from_engine)?;
        let upstream = self.log.upstream();
        let is_handed_over = match &upstream {
            Some(upstream) => self.take_over(upstream, is_forced).await?,
            None => false,
        };
        self.log.replication.order(Order::Idle);
        let behind = upstream
            .as_ref()
            .and_then(|upstream| upstream.current_at)
            .map(|at| self.storage.uptime_since(at));
        let left = upstream.map(|upstream| upstream.primary);
        match self.begin_term(left.clone(), prepare).await {
            Ok(position) => {
                tracing::warn!(
                    "this node takes writes now, position={position} handed_over={is_handed_over}"
                );
                self.log.replication.order(Order::Lead(left));
                // After a failure, the driver of the cluster retries this.
                if let Ok(stored) = self.store_claim() {
                    self.log.wait_for(stored).await.ok();
                }
                Ok(Promotion { position, is_handed_over, behind })
            }
            Err(error) => {
                let advice =
                    if is_handed_over { ", which takes no more writes: promote one of them" } else { "" };
                if let Some(left) = left {
                    tracing::error!("this node was not promoted and still follows {left}{advice}: {error}");
                    self.log.replication.order(Order::Follow(left));
                }
                Err(error)
            }
        }
    }

    /// Returns whether the primary has handed over. After a refusal this node follows it again.
    async fn take_over(&self, Upstream { primary, link, .. }: &Upstream, is_forced: bool) -> Result<bool> {
        let replication = &self.log.replication;
        let answer = match link {
            Link::Following | Link::Copying(..) if replication.follows_a_set() => {
                TakeOverAnswer::Member(primary.clone())
            }
            _ => replication.take_over(primary.clone(), is_forced).await,
        };
        // Read again, because the primary may have become a replica meanwhile.
        let refusal = match (answer, self.log.upstream().and_then(|upstream| upstream.follows)) {
            (TakeOverAnswer::Primary(HandOver::Done), _) => return Ok(true),
            (TakeOverAnswer::Member(member), _) => format!(
                "{member} is in a replica set, which elects its primary by itself, so this replica cannot take over while a member \
                 answers. If the whole set has just failed, retry in some seconds. If most members are lost for good, run \
                 `cluster recover` on one that is left. For an independent copy restore a backup"
            ),
            (_, Some(first)) => format!(
                "this node follows a replica, which cannot hand over: promote that one, or let this node follow {first} first, \
                 followed={primary}"
            ),
            (TakeOverAnswer::OtherPrimary(other), _) => {
                format!(
                    "{other} takes writes for this data: let this node follow that server first, or stop that server"
                )
            }
            (TakeOverAnswer::Primary(HandOver::Refused), _) => format!(
                "{primary} takes writes, and this node could not take over from it: retry, or see /health and the logs of both. To \
                 promote this node without the latest data of that server, stop that server first"
            ),
            (TakeOverAnswer::Unsure(why), _) => {
                format!(
                    "{why}. Make sure that no other server takes writes for this data, and then run `emberkeep promote --force URL`, \
                     or send POST /v1/promote/force"
                )
            }
            (TakeOverAnswer::Primary(HandOver::NoAnswer), _) => return Ok(false),
        };
        replication.order(Order::Follow(primary.clone()));
        Err(Error::invalid(refusal))
    }

    /// Stores the decision, and then becomes the primary. Returns the position before that.
    async fn begin_term(
        &self,
        left: Option<Address>,
        prepare: impl Future<Output = Result<()>>,
    ) -> Result<Position> {
        let position = self.storage.engine.position().await.map_err(Error::from_engine)?;
        prepare.await?;
        self.decide(Decision { left: left.clone(), ..Decision::default() })?;
        self.begin_takeover(Claim::Firm);
        // If the power fails from here on, the next start begins the term.
        let engine = self.storage.engine.clone();
        let promoted = run_blocking(move || engine.promote().map_err(Error::from_engine)).await;
        if promoted.is_err()
            && let Err(error) = self.decide(Decision { follows: left, ..Decision::default() })
        {
            tracing::error!(
                "a restart would make this node a primary, because its role could not be stored: {error}"
            );
        }
        promoted.map(|()| position)
    }
}
