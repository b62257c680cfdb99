//! Upgrades the format version of a replica set (`node::upgrade`).
//!
//! No member is marked before all have agreed. So a marked member proves that all read its version, and the others follow it.

use std::{collections::BTreeMap, sync::Arc};

use emberkeep_client::internal::Address;
use futures_util::future::join_all;
use tokio::{sync::MutexGuard, time::timeout};

use super::{
    handlers::{PeerHandlers, unable},
    timing::{FORMAT_MARK_MAX, HELLO_DEADLINE, tick},
    transport::{
        kinds::{CAN_UPGRADE, CAN_UPGRADE_TO, UPGRADE_TO},
        link::LinkError,
        links::Lane,
    },
};
use crate::{
    error::{Error, Result},
    node::{
        role::Member,
        upgrade::{FORMAT_MAX, UpgradeSet, Upgraded, refuse_upgrade, too_new},
    },
};

/// Marks this member when another one is marked: it is new, or has missed the request.
pub(super) async fn follow(handlers: Arc<PeerHandlers>) {
    while handlers.node.config().format_version() < FORMAT_MAX {
        tick().await;
        let version = handlers.format_version();
        if version > handlers.node.config().format_version()
            && let Err(error) = handlers.node.config().mark_format(version).await
        {
            tracing::debug!("this member has not upgraded its format yet: {error}");
        }
    }
}

impl PeerHandlers {
    /// The highest version with which a member is known to be marked.
    fn format_version(&self) -> u16 {
        let reports = self.links.reports.all().into_values().filter_map(|answered| answered.report);
        reports.map(|report| report.format).fold(self.node.config().format_version(), u16::max)
    }

    /// Refuses a node that reads versions up to `format_max` only.
    fn check_reads(&self, address: &Address, format_max: u16) -> Result<()> {
        match self.format_version() {
            version if version <= format_max => Ok(()),
            version => Err(Error::invalid(format!(
                "{address} runs an earlier release; {}",
                too_new(version, format_max)
            ))),
        }
    }

    /// Checks a node that is to become a member. If it runs an earlier release, the gate stays closed while the result is held.
    ///
    /// # Errors
    /// `InvalidArgument` if it cannot read the data; `Behind` if it does not answer.
    pub(super) async fn admit(&self, address: &Address, own: &str) -> Result<Option<MutexGuard<'_, ()>>> {
        let format_max = self.links.network.format_max(address, own).await;
        let format_max = format_max.map_err(|why| unable(format!("cannot identify the new node: {why}")))?;
        if format_max >= FORMAT_MAX {
            return Ok(None);
        }
        let closed = self.gate.lock().await;
        self.check_reads(address, format_max).map(|()| Some(closed))
    }

    /// Checks the nodes that a founder with data invites. The gate stays closed while the result is held.
    ///
    /// A silent node is invited too, so that it delays no other and the verdict names it. It must begin with a copy of the data,
    /// which it gets only if it reads the format.
    pub(super) async fn admit_all(&self, invited: &BTreeMap<u64, Member>) -> Result<MutexGuard<'_, ()>> {
        let closed = self.gate.lock().await;
        // The survivors of a recovery have the data.
        let is_recovered =
            self.node.topology().recovery_plan().is_some_and(|plan| plan.id == self.consensus.id());
        if self.consensus.others().is_empty() && !is_recovered {
            for member in invited.values() {
                let address = member.http.parse().map_err(Error::invalid)?;
                let asked = self.links.network.format_max(&address, &self.node.log().names().http);
                if let Ok(Ok(format_max)) = timeout(HELLO_DEADLINE, asked).await {
                    self.check_reads(&address, format_max)?;
                }
            }
        }
        Ok(closed)
    }

    /// Answers the four requests of an upgrade.
    pub(super) async fn answer_upgrade(&self, kind: u8, request: &[u8]) -> Result<Vec<u8>, String> {
        let version =
            request.first_chunk().copied().map(u16::from_le_bytes).ok_or("the message is cut off")?;
        match kind {
            _ if version > FORMAT_MAX => Err(format!("this release cannot read format version {version}")),
            CAN_UPGRADE | CAN_UPGRADE_TO => {
                serde_json::to_vec(&self.node.log().old_replicas(version)).map_err(|error| error.to_string())
            }
            _ => self
                .node
                .config()
                .mark_format(version)
                .await
                .map(|()| vec![])
                .map_err(|error| error.detail().to_owned()),
        }
    }

    /// Why a member, or its replicas, keep the gate closed.
    async fn obstacles(&self, id: u64, member: &Member, version: u16) -> Vec<String> {
        let silent = || vec![format!("{} does not answer", member.name)];
        // No write waits for a member that is known to be gone.
        if self.links.reports.error(id).is_some() {
            return silent();
        }
        let within = self.consensus.timing().election;
        match self
            .links
            .call((id, member), Lane::Questions, CAN_UPGRADE_TO, version.to_le_bytes().to_vec(), within)
            .await
        {
            Ok(replicas) => serde_json::from_slice(&replicas).unwrap_or_else(|_| silent()),
            Err(LinkError::Refused(_)) => vec![format!("{} runs an earlier release", member.name)],
            Err(_) => silent(),
        }
    }

    async fn mark(&self, id: u64, member: &Member, version: u16) -> Option<String> {
        let marked = self
            .links
            .call((id, member), Lane::Waits, UPGRADE_TO, version.to_le_bytes().to_vec(), FORMAT_MARK_MAX)
            .await;
        marked.err().map(|why| format!("{} has not confirmed the upgrade ({why})", member.name))
    }
}

impl UpgradeSet for PeerHandlers {
    fn check(&self, version: u16) -> Upgraded<'_> {
        Box::pin(async move {
            let others = self.consensus.others();
            let mut obstacles =
                join_all(others.iter().map(|(id, member)| self.obstacles(*id, member, version)))
                    .await
                    .concat();
            obstacles.extend(self.node.log().old_replicas(version));
            refuse_upgrade(version, &obstacles)
        })
    }

    fn upgrade(&self, version: u16) -> Upgraded<'_> {
        Box::pin(async move {
            let Ok(_gate) = timeout(self.consensus.timing().election, self.gate.lock()).await else {
                return refuse_upgrade(version, &["a node is still joining the set".to_owned()]);
            };
            if self.format_version() < version {
                self.check(version).await?;
                let others = self.consensus.others();
                let failed =
                    join_all(others.iter().map(|(id, member)| self.mark(*id, member, version))).await;
                refuse_upgrade(version, &failed.into_iter().flatten().collect::<Vec<_>>())?;
            }
            self.node.config().mark_format(version).await
        })
    }
}
