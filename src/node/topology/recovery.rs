//! The plan by which the members of one zone found their replica set again, after the loss of its quorum.
//!
//! `cluster::recovery` makes the plans. Each survivor stores its own as a [`Proposal`], and restarts. If the recovery takes place:
//!
//! 1. Its startup applies the [`Tail`] of the ledger, and writes the plan to `RECOVERY` (JSON) and a new id to `ROLE`.
//! 2. The survivor with the longest log founds the set. The other logs are prefixes of that one, so they fetch only the rest.
//! 3. The first primary stores the new map and policy, before it has a lease and so before it serves a client.
//!
//! `RECOVERY` stays, because the node answers calls for its former ids: that is how a lost member learns of the recovery.

mod plan;
mod proposal;
mod tail;

use std::collections::{BTreeMap, BTreeSet};

use emberkeep_client::internal::Address;
use serde::{Deserialize, Serialize};

pub(super) use self::proposal::Proposed;
pub(crate) use self::{plan::RecoveryPlan, proposal::Proposal, tail::Tail};
use super::{Topology, cluster::ClusterMetadata, role::Member};
use crate::{
    authority::{Authority, Incarnation, Stage, grant_of},
    error::Result,
    node::configuration::document::{Document, StoredZones},
    placement::{FIRST, Placement, Slots, zone_policy::ZonePolicy},
};

/// A step that the coordinator of a recovery asks a member to take.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum RecoveryStep {
    /// Changes nothing.
    Inspect,
    /// Stops taking part in the set until a restart, and syncs the log. The number names the attempt, and ends earlier ones.
    Stop(u64),
    /// Stores a plan, if the member is still stopped for this attempt.
    Store(u64, Box<RecoveryPlan>),
    /// Restarts, because all survivors have stored their plans.
    Restart(u64),
}

/// A member that answers during a recovery. Fields that its release lacks have their default.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Survivor {
    pub id: u64,
    pub zone: Option<String>,
    pub data_set: String,
    pub members: BTreeMap<u64, Member>,
    pub zones: BTreeMap<u64, String>,
    pub voters: BTreeSet<u64>,
    /// The primary that this member hears, which may be itself.
    pub primary: Option<u64>,
    pub is_stopped: bool,
    /// The term base in a plan that this member has not started with. The founder of that plan may have started with it.
    pub planned_base: u64,
    /// Why this member's data cannot found a set.
    pub defect: Option<String>,
    /// The defect is temporary, because the data is being copied or reloaded.
    pub is_loading: bool,
    /// The end of this member's log, which has only committed frames.
    pub lsn: u64,
    /// The end of this member's [`Tail`], if it has one, and the Raft term of the last entry in its ledger.
    pub tail_lsn: Option<u64>,
    pub last_term: u64,
    /// The time of this member's last frame, in milliseconds since 1970.
    pub last_write_ms: u64,
    /// The last frame that a recovery kept, if one has founded this member's set.
    pub founded_at: Option<u64>,
    /// The time since this member last heard a primary. `None`: not since it started.
    pub silence_ms: Option<u64>,
    /// The policy and the cluster as of the end of the tail.
    pub policy: ZonePolicy,
    pub common: Option<ClusterMetadata>,
    /// The epoch of the map before the tail.
    pub committed_epoch: Option<u64>,
    pub incarnation: Incarnation,
    /// The slots that this member's last recovery gave its set, and that it has not copied yet.
    pub lacking: Slots,
    /// The nodes of this member's last recovery, which the map may not list.
    pub nodes: Vec<Address>,
}

impl Survivor {
    /// The last frame that this member would found a set with.
    pub(crate) fn end(&self) -> u64 {
        self.tail_lsn.unwrap_or(self.lsn)
    }

    /// The term base of this member's set, which each recovery raises.
    pub(crate) fn base(&self) -> u64 {
        self.members.values().map(|member| member.base).max().unwrap_or_default()
    }

    /// The addresses of all nodes that this member knows.
    pub(crate) fn named(&self) -> Vec<Address> {
        let listed =
            self.common.iter().flat_map(|common| common.map.sets.values()).flat_map(|set| &set.nodes);
        let members = self.members.values().filter_map(|member| member.http.parse().ok());
        members.chain(listed.map(|node| node.http.clone())).chain(self.nodes.iter().cloned()).collect()
    }
}

impl Topology {
    /// Reads the plan of this member's last recovery, if it had one.
    ///
    /// # Errors
    /// As [`RecoveryPlan::load`].
    pub(crate) fn load_recovery_plan(&self) -> Result<()> {
        if let Some(plan) = RecoveryPlan::load(&*self.storage.vfs, self.storage.data_dir())? {
            self.zones.recovery.get_or_init(|| plan);
        }
        Ok(())
    }

    pub(crate) fn recovery_plan(&self) -> Option<&RecoveryPlan> {
        self.zones.recovery.get()
    }

    /// The plan that gave this member its id, until the log has its map and its policy.
    pub(crate) fn pending_recovery(&self, id: u64) -> Option<&RecoveryPlan> {
        self.recovery_plan().filter(|plan| plan.is_pending(id, &self.stored_zones().policy))
    }

    /// Describes the configuration of the member with this id, as it is after its tail, or after step 3 if that is due.
    pub(crate) fn surviving_config(&self, id: u64, tail: &Tail) -> Result<Survivor> {
        let committed = self.config.document()?;
        // Step 3 may run meanwhile. An answer with the old cluster would tell the other survivors that the recovery is undone.
        if let Some(plan) = self.recovery_plan().filter(|plan| plan.is_pending(id, &committed.zones.policy)) {
            let mut lacking = Slots::default();
            if let Some((own, common)) = &plan.cluster {
                lacking.add(&common.map.sets[own].slots);
                let logged = committed.placement.iter().filter_map(|placement| placement.map.sets.get(own));
                logged.for_each(|set| lacking.remove(&set.slots));
            }
            let common = plan.cluster.clone().map(|(_, common)| common);
            let incarnation = committed.authority.own;
            return Ok(Survivor {
                policy: plan.policy.clone(),
                common,
                lacking,
                incarnation,
                ..Survivor::default()
            });
        }
        let committed_epoch = committed.placement.as_ref().map(|placement| placement.map.epoch);
        let document = tail.config.as_deref().map_or(Ok(committed), Document::parse)?;
        let (policy, incarnation) = (document.zones.policy.clone(), document.authority.own);
        Ok(Survivor {
            policy,
            common: ClusterMetadata::of(document),
            committed_epoch,
            incarnation,
            ..Survivor::default()
        })
    }

    /// Runs step 3 of the recovery, if it is due on the member with this id. Later writes follow it in the log, so it need not
    /// wait.
    ///
    /// # Errors
    /// The errors of a write.
    pub(crate) fn finish_recovery(&self, id: u64) -> Result<()> {
        let Some(plan) = self.pending_recovery(id) else { return Ok(()) };
        let ((), barrier) = self.config.change_document(|document| {
            let members = plan.set.members.keys().filter_map(|id| Some((*id, plan.policy.primary.clone()?)));
            document.zones = StoredZones { policy: plan.policy.clone(), members: members.collect() };
            if let Some((own, common)) = &plan.cluster {
                document.placement =
                    Some(Placement { own: *own, map: common.map.clone(), frozen: [].into() });
                (document.is_fenced, document.takes_over) = (false, false);
                let [own, obeys] = [*own, FIRST].map(|set| grant_of(&common.grants, set).granted);
                document.authority =
                    Authority { own, stage: Stage::Serving, obeys, grants: common.grants.clone() };
                common.share_keys(document);
                document.scaling.clone_from(&common.scaling);
            }
            Ok(())
        })?;
        self.log.request(barrier);
        Ok(())
    }
}
