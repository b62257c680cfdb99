//! The zone of this node, and the zones that its replica set has stored. `replica_set::zones` acts on them.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, OnceLock, Weak},
    time::Duration,
};

use emberkeep_storage::{AckBarrier, internal::Role};
use futures_util::future::BoxFuture;
use tokio::sync::watch;

pub(crate) use super::greeting::ZONE_FIELD;
use super::{
    Topology,
    recovery::{Proposed, RecoveryPlan, RecoveryStep, Survivor},
};
use crate::{
    error::Result,
    node::configuration::document::{StoredZones, refuse_if_fenced},
    placement::{
        Advertised,
        zone_policy::{ZoneMember, ZonePolicy, ZoneState},
    },
};

/// The calls that the cluster makes to this node's replica set.
pub(crate) trait ZonedSet: Send + Sync {
    /// Waits until most members of each zone without votes have synced all that this primary has committed. Returns those zones.
    fn sync_remote(&self, within: Duration) -> BoxFuture<'_, Result<BTreeSet<String>>>;

    /// Takes a step of a recovery, and describes this member afterwards.
    fn recover(&self, step: RecoveryStep) -> BoxFuture<'_, Result<Survivor>>;
}

/// The set that acts on the zones, and the state of a recovery.
#[derive(Default)]
pub(super) struct Zones {
    set: OnceLock<Weak<dyn ZonedSet>>,
    pub(super) recovery: OnceLock<RecoveryPlan>,
    pub(super) proposed: Proposed,
    superseded: OnceLock<()>,
    restart: watch::Sender<bool>,
}

impl Topology {
    /// The value of `--zone`.
    pub(crate) fn zone(&self) -> Option<&String> {
        self.greeting.zone()
    }

    pub(crate) fn stored_zones(&self) -> StoredZones {
        self.config.cached_document().zones.clone()
    }

    /// # Errors
    /// The errors of a write.
    pub(crate) fn store_member_zones(&self, members: BTreeMap<u64, String>) -> Result<AckBarrier> {
        let ((), barrier) = self.config.change_document(|document| {
            document.zones.members = members;
            Ok(())
        })?;
        Ok(barrier)
    }

    /// Stores a policy under the next revision, on the first set or the only one. The others learn it with the map.
    ///
    /// # Errors
    /// The errors of a write.
    pub(crate) async fn store_zone_policy(&self, policy: ZonePolicy) -> Result<ZonePolicy> {
        let (stored, barrier) = self.config.change_document(|document| {
            refuse_if_fenced(document.is_fenced || self.distrusts_map())?;
            document.placement.iter_mut().for_each(|placement| placement.map.epoch += 1);
            document.zones.policy = ZonePolicy { revision: document.zones.policy.revision + 1, ..policy };
            Ok(document.zones.policy.clone())
        })?;
        self.log.wait_for(barrier).await?;
        Ok(stored)
    }

    /// The zones of a node that is a set by itself.
    pub(in crate::node) fn zones_without_set(&self) -> ZoneState {
        let own = self.zone().filter(|_| self.log.role() == Role::Primary).map(|zone| ZoneMember {
            name: self.log.name(),
            url: self
                .placement()
                .and_then(|at| Some(at.map.nodes(at.own).first()?.http.to_string()))
                .unwrap_or_default(),
            zone: Some(zone.clone()),
            votes: true,
            is_primary: true,
            is_current: true,
            ..ZoneMember::default()
        });
        ZoneState { policy: self.stored_zones().policy.clone(), members: own.into_iter().collect() }
    }

    /// Orders the nodes of another set for a request that any of them can take: those in this zone first, and remote ones last.
    /// Returns how many are as good as the first.
    pub(crate) fn put_nearest_first(&self, set: u16, nodes: &mut [Advertised]) -> usize {
        let answers = self.zone().map(|_| self.survey.answers());
        let Some(state) = answers.as_ref().and_then(|answers| answers.get(&Some(set))) else {
            return nodes.len();
        };
        let distance = |node: &Advertised| match state.zones.at(&node.http.to_string()) {
            // Without a primary no member is current, and only the near ones may be reachable.
            Some(member)
                if member.zone.as_ref() == self.zone() && (member.is_current || !state.is_primary) =>
            {
                0
            }
            Some(member) if !member.votes => 2,
            _ => 1,
        };
        nodes.sort_by_cached_key(distance);
        let nearest = nodes.first().map(distance);
        nodes.partition_point(|node| Some(distance(node)) == nearest)
    }

    /// Connects this member with its set, once.
    pub(crate) fn share_zones(&self, set: Weak<dyn ZonedSet>) {
        self.zones.set.get_or_init(|| set);
    }

    /// The replica set of this node, or `None` outside one.
    pub(crate) fn zoned_set(&self) -> Option<Arc<dyn ZonedSet>> {
        self.zones.set.get()?.upgrade()
    }

    pub(crate) fn note_superseded(&self) {
        self.zones.superseded.get_or_init(|| ());
    }

    /// Whether this node's replica set was recovered without it.
    pub(crate) fn is_superseded(&self) -> bool {
        self.zones.superseded.get().is_some()
    }

    /// Asks the server to start again, because a recovery has changed the role of its directory.
    pub(crate) fn request_restart(&self) {
        self.zones.restart.send_replace(true);
    }

    pub(crate) fn is_restart_requested(&self) -> bool {
        *self.zones.restart.borrow()
    }

    pub(crate) async fn until_restart_is_requested(&self) {
        self.zones.restart.subscribe().wait_for(|is_requested| *is_requested).await.ok();
    }
}
