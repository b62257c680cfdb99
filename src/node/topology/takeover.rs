//! A *takeover*: a promoted read replica, an attached copy or a recovered member replaces the nodes of a set in a cluster.
//!
//! The successor may have the addresses of the old nodes. So from format version 4 the first set records each set's last takeover.
//! The replaced nodes have an older map than that, and lack the successor's run.

use std::{sync::atomic::Ordering, time::Duration};

use emberkeep_client::Address;
use emberkeep_storage::AckBarrier;

use super::{
    Topology,
    role::origin::{Origin, REPLACED},
};
pub(crate) use crate::node::configuration::document::Takeovers;
use crate::node::error::{Error, Result};

/// A longer pause between two reports interrupts the service of a set. Meanwhile a promoted replica may have replaced it.
const REPORT_GAP_MAX: Duration = Duration::from_secs(5);
/// A promoted replica has this long to inform a set that has returned.
const IN_SERVICE_AFTER: Duration = Duration::from_secs(5);

/// The successor of this node's set, as the other sets know it.
#[derive(Debug)]
pub(crate) enum Replaced {
    /// The map lists this node instead.
    By(Address),
    /// The addresses in the map do not tell the successor from this node.
    InPlace,
}

/// Why a node distrusts its map, although it does not take over.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Doubt {
    /// Its directory is a copy at the address of the original.
    Moved,
    /// The other sets know a successor of this member's set, or else this member is only behind.
    Replaced,
}

impl Topology {
    /// Records that the first set has accepted a report: one of this set, or, if this is the first set, one of another.
    pub(crate) fn note_report(&self) {
        let (now, mut reports) = (self.storage.monotonic(), self.cluster.reports.write());
        let unbroken = reports.filter(|(_, latest)| now.saturating_sub(*latest) < REPORT_GAP_MAX);
        *reports = Some((unbroken.map_or(now, |(first, _)| first), now));
    }

    /// Whether the other sets send their writes to this node. It then steps down for no promoted replica, which would lack them.
    pub(crate) fn is_in_service(&self) -> bool {
        let Some((first, latest)) = *self.cluster.reports.read() else { return false };
        latest.saturating_sub(first) >= IN_SERVICE_AFTER && self.has_recent_report() && !self.is_refused()
    }

    /// Whether the series of accepted reports is still unbroken.
    pub(crate) fn has_recent_report(&self) -> bool {
        self.cluster
            .reports
            .read()
            .is_some_and(|(_, latest)| self.storage.uptime_since(latest) < REPORT_GAP_MAX)
    }

    /// Whether an operator wants this set to replace the nodes in the map, and the cluster has not accepted it yet. That decision
    /// may be later than any map.
    pub(crate) fn is_taking_over(&self) -> bool {
        self.is_refused() && self.cluster.doubt.get().is_none() || self.has_open_takeover()
    }

    /// As [`distrust_map`](Self::distrust_map), for a node that no operator has attached, and that therefore replaces no other.
    pub(crate) fn doubt_map(&self, doubt: Doubt) {
        self.cluster.doubt.get_or_init(|| doubt);
        self.distrust_map();
    }

    /// Whether this member distrusts its map because of [`Doubt::Replaced`].
    pub(crate) fn may_be_replaced(&self) -> bool {
        self.distrusts_map() && self.cluster.doubt.get() == Some(&Doubt::Replaced)
    }

    /// As [`is_taking_over`](Self::is_taking_over), for a promotion or a recovery. A copy has its fence instead.
    pub(crate) fn has_open_takeover(&self) -> bool {
        self.cluster.has_open_takeover.load(Ordering::Relaxed)
    }

    /// Begins or drops a takeover, if this node is in a cluster.
    pub(crate) fn set_open_takeover(&self, is_open: bool) {
        self.cluster.has_open_takeover.store(is_open && self.placement().is_some(), Ordering::Relaxed);
    }

    /// Whether the map is from an earlier term. On a single node, that is the only mark that a recovery leaves.
    pub(crate) fn has_inherited_map(&self) -> bool {
        // A move to this set may begin a term too.
        self.placement().is_some_and(|placement| placement.coming().is_none())
            && self.placement_lsn().term() < self.storage.engine.stats().appended.term()
    }

    /// Records that the cluster has accepted this node. After a restart, the map informs its old primary.
    ///
    /// # Errors
    /// `Io`.
    pub(crate) fn end_takeover(&self) -> Result<()> {
        self.set_open_takeover(false);
        self.old_primary_knows()
    }

    /// The takeovers that this node knows of.
    pub(crate) fn takeovers(&self) -> Takeovers {
        self.config.cached_document().takeovers.clone()
    }

    /// The short id of this node's run.
    pub(crate) fn short_run(&self) -> u64 {
        self.storage.engine.runs().last().map_or(0, |(id, _)| shorten(*id))
    }

    /// Records on the first set that a node with this [`short_run`](Self::short_run) has taken over `set`. Older formats keep only
    /// the new epoch, which ends an [inherited map](Self::has_inherited_map).
    ///
    /// # Errors
    /// The errors of a write.
    pub(crate) fn record_takeover(&self, set: u16, run: u64) -> Result<AckBarrier> {
        let ((), barrier) = self.config.change_document(|document| {
            if let Some(placement) = document.placement.as_mut() {
                placement.map.epoch += 1;
                document.takeovers.retain(|set, _| placement.map.sets.contains_key(set));
                document.takeovers.insert(set, (placement.map.epoch, run));
            }
            Ok(())
        })?;
        Ok(barrier)
    }

    /// Whether `takeovers` shows that another node has taken over this set.
    pub(crate) fn was_taken_over(&self, takeovers: &Takeovers) -> bool {
        let Some(own) = self.placement() else { return false };
        // The first set may record a delayed report of this very set again.
        let is_own = |run| self.storage.engine.runs().iter().any(|(id, _)| shorten(*id) == run);
        takeovers.get(&own.own).is_some_and(|(epoch, run)| *epoch > own.map.epoch && !is_own(*run))
            && !self.is_taking_over()
    }

    /// Stops serving. A single node follows its successor. Any other node restarts as a detached copy.
    ///
    /// # Errors
    /// `Io`; the errors of [`hand_over`](Self::hand_over).
    pub(crate) fn step_down(&self, replaced: Replaced) -> Result<()> {
        let is_member = self.log.is_member();
        if let (Replaced::By(successor), false) = (replaced, is_member) {
            return self.hand_over(successor).map(drop);
        }
        Origin::Detached(REPLACED.to_owned()).save(&*self.storage.vfs, self.storage.data_dir(), None)?;
        self.request_restart();
        if is_member { Ok(()) } else { self.storage.engine.demote().map(drop).map_err(Error::from_engine) }
    }
}

/// Half of a random id, because the configuration has little room.
fn shorten(run: [u8; 16]) -> u64 {
    u128::from_be_bytes(run) as u64
}
