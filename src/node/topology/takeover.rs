//! A *takeover*: a promoted read replica, an attached copy or a recovered member replaces the nodes of a set in a cluster.
//!
//! The successor may have the addresses of the old nodes. So the first set records each set's last takeover.
//! The replaced nodes have an older map than that, and lack the successor's run. A move to new addresses is recorded in the same way,
//! because a clone of the set's disks makes the same report.
//!
//! A node has a [`Claim`] from its own files. Its primary also stores it in the configuration, for the other
//! members and for later startups. A fence is no claim, because a directory that was only moved has one too.

use std::{sync::atomic::Ordering, time::Duration};

use emberkeep_client::internal::Address;
use emberkeep_storage::{AckBarrier, internal::Role};

use super::{
    Topology,
    role::{
        Claim, Decision,
        origin::{Origin, REPLACED},
    },
};
pub(crate) use crate::node::configuration::document::Takeovers;
use crate::{
    error::{Error, Result},
    node::replication::show_id,
    placement::{FIRST, Map},
};

/// A longer pause between two reports interrupts the service of a set. Meanwhile a promoted replica may have replaced it.
const REPORT_GAP_MAX: Duration = Duration::from_secs(5);
/// A promoted replica has this long to inform a set that has returned.
const IN_SERVICE_AFTER: Duration = Duration::from_secs(5);

/// The successor of this node's set, as the other sets know it.
#[derive(Debug)]
pub(crate) enum Replaced {
    /// The map lists this node instead.
    By(Address),
    /// This node cannot follow the successor: the addresses in the map do not tell the two apart, or it has tried to take over.
    InPlace,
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

    /// The claim of this set, if it takes over.
    pub(crate) fn claim(&self) -> Option<Claim> {
        self.config.cached_document().takes_over.then_some(Claim::Firm).or_else(|| self.own_claim())
    }

    fn own_claim(&self) -> Option<Claim> {
        self.cluster.claim.read().clone().map(|(claim, _)| claim)
    }

    /// Whether this set has a [`claim`](Self::claim).
    pub(crate) fn is_taking_over(&self) -> bool {
        self.claim().is_some()
    }

    /// Whether this set takes over, and serves no key until the cluster accepts that.
    pub(crate) fn awaits_cluster(&self) -> bool {
        self.is_taking_over() && self.is_refused()
    }

    /// Begins a takeover, if this node is in a cluster.
    pub(crate) fn begin_takeover(&self, claim: Claim) {
        *self.cluster.claim.write() = self.placement().map(|own| (claim, own.map.epoch));
    }

    /// Stores the firm claim of this primary in the configuration, if the format has that field.
    ///
    /// # Errors
    /// The errors of a write.
    pub(crate) fn store_claim(&self) -> Result<AckBarrier> {
        if self.own_claim() == Some(Claim::Firm) {
            self.set_takes_over(true)
        } else {
            Ok(AckBarrier::default())
        }
    }

    /// Removes the claim from the configuration.
    ///
    /// # Errors
    /// The errors of a write.
    pub(crate) fn erase_claim(&self) -> Result<AckBarrier> {
        self.set_takes_over(false)
    }

    fn set_takes_over(&self, takes_over: bool) -> Result<AckBarrier> {
        if self.config.cached_document().takes_over == takes_over {
            return Ok(AckBarrier::default());
        }
        let ((), barrier) = self.config.change_document(|document| {
            document.takes_over = takes_over;
            Ok(())
        })?;
        Ok(barrier)
    }

    /// Removes this node's own claim, also from its files. After a restart, the map informs its old primary.
    ///
    /// # Errors
    /// `Io`.
    pub(crate) fn drop_claim(&self) -> Result<()> {
        *self.cluster.claim.write() = None;
        self.old_primary_knows().and(self.settle_origin())
    }

    /// Whether this member has learnt from its log that the other members have completed the takeover that it claims. Its claim
    /// would then displace a later successor.
    pub(crate) fn has_spent_claim(&self) -> bool {
        let Some((_, claimed_at)) = self.cluster.claim.read().clone() else { return false };
        let Some(own) = self.placement().filter(|_| self.log.is_member()) else { return false };
        let accepted_at = self.takeovers().get(&own.own).map(|(epoch, _)| *epoch);
        accepted_at > Some(claimed_at)
    }

    /// Removes a [spent claim](Self::has_spent_claim), also from this member's files. The member remains a copy.
    ///
    /// # Errors
    /// `Io`.
    pub(crate) fn drop_spent_claim(&self) -> Result<()> {
        Origin::undo_attach(&*self.storage.vfs, self.storage.data_dir())?;
        *self.cluster.claim.write() = None;
        Ok(())
    }

    /// Whether this node has a claim from its own files.
    pub(crate) fn has_own_claim(&self) -> bool {
        self.own_claim().is_some()
    }

    /// Marks a copy that trusts its map as an original, unless the mark is the only record of its claim.
    ///
    /// # Errors
    /// `Io`.
    pub(crate) fn settle_origin(&self) -> Result<()> {
        let is_claim_unstored = self.has_own_claim() && !self.config.cached_document().takes_over;
        if self.distrusts_map() || is_claim_unstored {
            return Ok(());
        }
        Origin::settle(&*self.storage.vfs, self.storage.data_dir())
    }

    /// As [`distrust_map`](Self::distrust_map), because the other sets know a successor of this member's set. The member may also
    /// be only behind.
    pub(crate) fn doubt_map(&self) {
        // A copy must still fence its set.
        if !self.distrusts_map() {
            self.cluster.has_doubt.store(true, Ordering::SeqCst);
            self.distrust_map();
        }
    }

    /// As [`distrust_map`](Self::distrust_map), if the `later` map of another set denies this one a slot that it serves. A move
    /// freezes its slots first, so this node has missed that move, or its set was forgotten.
    pub(crate) fn distrust_if_outdated(&self, later: &Map) {
        let Some(own) = self.placement().filter(|own| own.map.epoch < later.epoch) else { return };
        let (mut lost, listed) = (own.served(), later.sets.get(&own.own));
        listed.iter().for_each(|set| lost.remove(&set.slots));
        // Such a member gets the map from its primary.
        let may_be_behind = self.log.is_member()
            && self.log.role() != Role::Primary
            && listed.is_some()
            && !self.is_taking_over();
        if lost.is_empty() || may_be_behind || self.is_fenced() && !self.may_be_replaced() {
            return;
        }
        self.distrust_map();
        self.cluster.has_doubt.store(false, Ordering::SeqCst);
        tracing::warn!(
            "other sets own slots of this node, which serves no key until the cluster confirms its map, slots={}",
            lost.len()
        );
    }

    /// Whether this member distrusts its map because of [`doubt_map`](Self::doubt_map).
    pub(crate) fn may_be_replaced(&self) -> bool {
        self.distrusts_map() && self.cluster.has_doubt.load(Ordering::SeqCst)
    }

    /// Whether the map is from an earlier term. Without a stored claim, that is the only mark that a recovery leaves.
    pub(crate) fn has_inherited_map(&self) -> bool {
        // A move to this set may begin a term too.
        self.placement().is_some_and(|placement| placement.coming().is_none())
            && self.placement_lsn().term() < self.storage.engine.stats().appended.term()
    }

    /// The takeovers that this node knows of.
    pub(crate) fn takeovers(&self) -> Takeovers {
        self.config.cached_document().takeovers.clone()
    }

    /// The short id of this node's run.
    pub(crate) fn short_run(&self) -> u64 {
        self.storage.engine.runs().last().map_or(0, |(id, _)| shorten(*id))
    }

    /// Records on the first set that a node with this [`short_run`](Self::short_run) has taken over `set`, or has moved it to new
    /// addresses. Older data has only the new epoch, which ends an [inherited map](Self::has_inherited_map).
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

    /// Whether `takeovers` has one of this set that this node's map lacks. Then returns whether this node's history has its run.
    pub(crate) fn later_takeover(&self, takeovers: &Takeovers) -> Option<bool> {
        let own = self.placement()?;
        let (_, run) = takeovers.get(&own.own).filter(|(epoch, _)| *epoch > own.map.epoch)?;
        Some(self.storage.engine.runs().iter().any(|(id, _)| shorten(*id) == *run))
    }

    /// Whether `takeovers` shows that another node has taken over this set.
    pub(crate) fn was_taken_over(&self, takeovers: &Takeovers) -> bool {
        self.later_takeover(takeovers) == Some(false) && self.claim() != Some(Claim::Firm)
    }

    /// Whether a map with these `takeovers` lists former addresses of this very set.
    pub(crate) fn lists_former_self(&self, takeovers: &Takeovers) -> bool {
        let Some(own) = self.placement().map(|own| own.own).filter(|own| *own != FIRST) else { return false };
        // This set has missed the reply to its report, or the first set has lost its latest maps and reuses their epochs.
        self.later_takeover(takeovers) == Some(true) || takeovers.get(&own) < self.takeovers().get(&own)
    }

    /// Stops serving. A single node follows its successor. Any other node restarts as a detached copy.
    ///
    /// # Errors
    /// `Io`; the errors of [`hand_over`](Self::hand_over).
    pub(crate) fn step_down(&self, replaced: Replaced) -> Result<()> {
        let is_member = self.log.is_member();
        if let (Replaced::By(successor), false) = (replaced, is_member) {
            *self.replaced_run.lock() = self.last_run();
            return self.hand_over(successor).map(drop);
        }
        self.mark(&Origin::Detached(REPLACED.to_owned()))?;
        self.request_restart();
        if is_member { Ok(()) } else { self.storage.engine.demote().map(drop).map_err(Error::from_engine) }
    }

    /// Whether this process has stepped down for a successor, and has had no other run since.
    pub(crate) fn awaits_successor(&self) -> bool {
        self.replaced_run.lock().as_deref().is_some_and(|run| Some(run) == self.last_run().as_deref())
    }

    /// Detaches a replaced node that has the address of its successor, and so follows itself. The other sets would read its old values.
    ///
    /// # Errors
    /// `Io`. The call may be repeated.
    pub(crate) async fn detach_in_place(&self, followed: &Address) -> Result<()> {
        // A promotion goes first, because its operator has accepted the old data.
        let _turn = self.promotion.lock().await;
        if self.decision()?.follows.as_ref() != Some(followed) {
            return Ok(());
        }
        self.mark(&Origin::at_successor())?;
        let forgotten = self.decide(Decision::default());
        // Also after an error: the mark alone detaches the node at its next startup, even if it is promoted before that.
        self.request_restart();
        forgotten
    }

    fn mark(&self, origin: &Origin) -> Result<()> {
        origin.save(&*self.storage.vfs, self.storage.data_dir(), None)
    }

    /// The id of the run that has written the last frame, as peers show it.
    pub(crate) fn last_run(&self) -> Option<String> {
        self.storage.engine.runs().last().map(|(id, _)| show_id(*id))
    }
}

/// Half of a random id, because the configuration has little room.
fn shorten(run: [u8; 16]) -> u64 {
    u128::from_be_bytes(run) as u64
}
