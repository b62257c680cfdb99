//! The zone of this node, and the zones that its replica set has stored. `replica_set::zones` acts on them.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, OnceLock, Weak},
    time::Duration,
};

use futures_util::future::BoxFuture;
use tokio::sync::watch;

pub(crate) use super::greeting::ZONE_FIELD;
use super::recovery::{Proposed, RecoveryPlan, RecoveryStep, Survivor};
use crate::{
    node::{
        AckBarrier, Node, Role,
        configuration::{
            document::{StoredZones, refuse_if_fenced},
            upgrade::FORMAT_ZONES,
        },
        error::{Code, Error, Result},
        finding::{Finding, Severity::Warn},
    },
    placement::{
        Advertised, FIRST,
        zone_policy::{ZoneMember, ZonePolicy, ZoneState},
    },
};

/// What the cluster asks of this node's replica set.
pub(crate) trait ZonedSet: Send + Sync {
    /// Waits until most members of each zone without votes have synced all that this primary has committed. Returns those zones.
    fn sync_remote(&self, within: Duration) -> BoxFuture<'_, Result<BTreeSet<String>>>;

    /// Takes a step of a recovery, and describes this member afterwards.
    fn recover(&self, step: RecoveryStep) -> BoxFuture<'_, Result<Survivor>>;
}

#[derive(Default)]
pub(in crate::node) struct Known {
    set: OnceLock<Weak<dyn ZonedSet>>,
    pub(super) recovery: OnceLock<RecoveryPlan>,
    pub(super) proposed: Proposed,
    superseded: OnceLock<()>,
    restart: watch::Sender<bool>,
}

/// # Errors
/// `NeedsUpgrade` if data of this format version cannot store zones.
pub(crate) fn check_format(version: u16) -> Result<()> {
    if version >= FORMAT_ZONES {
        return Ok(());
    }
    let what = format!(
        "zones need format version {FORMAT_ZONES}: upgrade all nodes, and run `cluster upgrade --to {FORMAT_ZONES}`"
    );
    Err(Error::new(Code::NeedsUpgrade, what))
}

impl Node {
    /// The value of `--zone`.
    pub(crate) fn zone(&self) -> Option<&String> {
        self.greeting.zone()
    }

    pub(crate) fn stored_zones(&self) -> StoredZones {
        self.cached_document().zones.clone()
    }

    /// # Errors
    /// `NeedsUpgrade`, and the errors of a write.
    pub(crate) fn store_member_zones(&self, members: BTreeMap<u64, String>) -> Result<AckBarrier> {
        check_format(self.format_version())?;
        let ((), barrier) = self.change_document(|document| {
            document.zones.members = members;
            Ok(())
        })?;
        Ok(barrier)
    }

    /// Stores a policy under the next revision, on the first set or the only one. The others learn it with the map.
    ///
    /// # Errors
    /// `NeedsUpgrade`, and the errors of a write.
    pub(crate) async fn store_zone_policy(&self, policy: ZonePolicy) -> Result<ZonePolicy> {
        check_format(self.format_version())?;
        let (stored, barrier) = self.change_document(|document| {
            refuse_if_fenced(document.is_fenced || self.distrusts_map())?;
            document.placement.iter_mut().for_each(|placement| placement.map.epoch += 1);
            document.zones.policy = ZonePolicy { revision: document.zones.policy.revision + 1, ..policy };
            Ok(document.zones.policy.clone())
        })?;
        self.wait_for(barrier).await?;
        Ok(stored)
    }

    /// The zones of a node that is a set by itself.
    pub(in crate::node) fn zones_without_set(&self) -> ZoneState {
        let own = self.zone().filter(|_| self.role() == Role::Primary).map(|zone| ZoneMember {
            name: self.name(),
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

    /// The zones of all sets by their numbers. Empty for a set that has not answered.
    pub(crate) fn zones_of_sets(&self) -> BTreeMap<u16, ZoneState> {
        let (placement, own) = (self.placement(), self.set_state().zones);
        let (answers, numbers) =
            (self.survey.answers(), placement.iter().flat_map(|placement| placement.map.sets.keys()));
        let all = numbers.map(|number| {
            (*number, answers.get(&Some(*number)).map(|set| set.zones.clone()).unwrap_or_default())
        });
        all.chain([(placement.as_ref().map_or(FIRST, |placement| placement.own), own)]).collect()
    }

    /// Names the sets whose zones differ from those of the others.
    pub(in crate::node) fn zone_findings(&self) -> Vec<Finding> {
        let policy = &self.stored_zones().policy;
        if self.zone().is_none() && policy.revision == 0 {
            return vec![];
        }
        let sets = self.zones_of_sets();
        let all: BTreeSet<&str> = sets.values().flat_map(|set| set.by_zone().into_keys()).collect();
        let others = self.other_sets();
        let late = others.iter().filter(|(_, set)| {
            set.as_ref().is_some_and(|set| set.is_primary && set.zones.policy.revision < policy.revision)
        });
        let late = late.map(|(number, _)| {
            Finding::new(Warn, format!("Safe, but replica set {number} does not have the zone setting yet."))
                .next("If this lasts, repeat `cluster zones`, which names the reason.")
        });
        // Sets of one zone each are no attempt to survive the loss of one.
        let spans_zones = sets.values().any(|set| set.by_zone().len() > 1);
        let narrow = sets.iter().filter(|_| spans_zones).filter_map(|(number, set)| {
            let sentence = format!("Replica set {number} has no member in zone {}.", set.lacking(&all)?);
            Some(
                Finding::new(Warn, sentence)
                    .next("Add one with `cluster add`, or that site cannot continue its keys."),
            )
        });
        late.chain(narrow).collect()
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

    /// `None` outside a replica set.
    pub(crate) fn zoned_set(&self) -> Option<Arc<dyn ZonedSet>> {
        self.zones.set.get()?.upgrade()
    }

    pub(crate) fn note_superseded(&self) {
        self.zones.superseded.get_or_init(|| ());
    }

    /// Whether its replica set was recovered without it.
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
