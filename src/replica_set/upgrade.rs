//! The part of a replica set in the gate of the format (`node::upgrade`).
//!
//! No member is marked before all have agreed. So a marked member proves that the gate is open, and the others follow it.

use std::{collections::BTreeMap, sync::Arc};

use emberkeep_client::Address;
use futures_util::future::join_all;
use tokio::{sync::MutexGuard, time::timeout};

use super::{
    handlers::{PeerHandlers, unable},
    timing::{FORMAT_MARK_MAX, tick},
    transport::{
        kinds::{CAN_UPGRADE, UPGRADE},
        link::LinkError,
        links::Lane,
    },
};
use crate::node::{
    error::{Error, Result},
    role::Member,
    upgrade::{FORMAT_MAX, TOO_NEW, UpgradeSet, Upgraded, refuse_upgrade},
};

/// Marks this member when another one is marked: it is new, or has missed the request.
pub(super) async fn follow(handlers: Arc<PeerHandlers>) {
    while !handlers.node.is_upgraded() {
        tick().await;
        if handlers.is_upgraded()
            && let Err(error) = handlers.node.mark_format().await
        {
            tracing::debug!("this member has not upgraded its format yet: {error}");
        }
    }
}

impl PeerHandlers {
    /// Whether any member is known to be marked.
    fn is_upgraded(&self) -> bool {
        let mut reports = self.links.reports.all().into_values().filter_map(|answered| answered.report);
        self.node.is_upgraded() || reports.any(|report| report.format >= FORMAT_MAX)
    }

    /// Checks a node that is to become a member. If it runs an earlier release, the gate stays closed while the result is held.
    ///
    /// # Errors
    /// `InvalidArgument` if it cannot read the data; `Behind` if it does not answer.
    pub(super) async fn admit(&self, address: &Address, own: &str) -> Result<Option<MutexGuard<'_, ()>>> {
        let is_new = self.links.network.reads_latest_format(address, own).await;
        if is_new.map_err(|why| unable(format!("cannot identify the new node: {why}")))? {
            return Ok(None);
        }
        let closed = self.gate.lock().await;
        match self.is_upgraded() {
            true => Err(Error::invalid(format!("{address} runs an earlier release, and {TOO_NEW}"))),
            false => Ok(Some(closed)),
        }
    }

    /// Checks the nodes that a founder with data invites. The gate stays closed while the result is held.
    pub(super) async fn admit_all(&self, invited: &BTreeMap<u64, Member>) -> Result<MutexGuard<'_, ()>> {
        let closed = self.gate.lock().await;
        if self.is_upgraded() && self.consensus.others().is_empty() {
            for member in invited.values() {
                let address = member.http.parse().map_err(Error::invalid)?;
                let is_new = self.links.network.reads_latest_format(&address, &self.node.names().http).await;
                if !is_new.map_err(unable)? {
                    return Err(Error::invalid(format!("{address} runs an earlier release, and {TOO_NEW}")));
                }
            }
        }
        Ok(closed)
    }

    /// Why a member, or its replicas, keep the gate closed.
    async fn obstacles(&self, id: u64, member: &Member) -> Vec<String> {
        let silent = || vec![format!("{} does not answer", member.name)];
        // No write waits for a member that is known to be gone.
        if self.links.reports.error(id).is_some() {
            return silent();
        }
        let within = self.consensus.timing().election;
        match self.links.call((id, member), Lane::Questions, CAN_UPGRADE, vec![], within).await {
            Ok(replicas) => serde_json::from_slice(&replicas).unwrap_or_else(|_| silent()),
            Err(LinkError::Refused(_)) => vec![format!("{} runs an earlier release", member.name)],
            Err(_) => silent(),
        }
    }

    async fn mark(&self, id: u64, member: &Member) -> Option<String> {
        let marked = self.links.call((id, member), Lane::Waits, UPGRADE, vec![], FORMAT_MARK_MAX).await;
        marked.err().map(|why| format!("{} has not confirmed the upgrade ({why})", member.name))
    }
}

impl UpgradeSet for PeerHandlers {
    fn upgrade(&self) -> Upgraded<'_> {
        Box::pin(async {
            let Ok(_gate) = timeout(self.consensus.timing().election, self.gate.lock()).await else {
                return refuse_upgrade(&["a node is still joining the set".to_owned()]);
            };
            if !self.is_upgraded() {
                let others = self.consensus.others();
                let mut obstacles =
                    join_all(others.iter().map(|(id, member)| self.obstacles(*id, member))).await.concat();
                obstacles.extend(self.node.old_replicas());
                refuse_upgrade(&obstacles)?;
                let failed = join_all(others.iter().map(|(id, member)| self.mark(*id, member))).await;
                refuse_upgrade(&failed.into_iter().flatten().collect::<Vec<_>>())?;
            }
            self.node.mark_format().await
        })
    }
}
