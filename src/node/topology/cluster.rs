//! The place of this node's replica set in a cluster of several sets: the slots that it serves, and the sets that serve the
//! others.
//!
//! The placement is in the configuration of the data set, so every node of the set has it, and it changes in the order of the log.
//! [`crate::cluster`] changes it.

use std::{
    collections::{BTreeMap, HashMap},
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use emberkeep_client::internal::Address;
use emberkeep_storage::{AckBarrier, Lsn};
use serde::{Deserialize, Serialize};

use super::{
    Topology,
    role::origin::{SUPERSEDED, is_replaced},
    throttle::Throttle,
};
use crate::{
    authority::{Decision, Event, Grant, Grants, Incarnation, MapVersion, Witness, grant_of},
    error::{Code, Error, Result},
    name,
    node::{
        configuration::{
            document::{Document, StoredKey, refuse_if_fenced, why_fenced},
            key_rules::KeyRules,
            users::Users,
        },
        replication::Advertised,
        report::{Check, Status},
    },
    placement::{FIRST, Map, Owner, Placement, Set, autoscale::Scaling, zone_policy::ZonePolicy},
    sync::RwLock,
};

/// How long a request waits while no set serves its slot. Usually this takes a few milliseconds.
const UNDECIDED_MAX: Duration = Duration::from_secs(5);
/// Polling interval of the wait for a slot's owner.
const UNDECIDED_POLL: Duration = Duration::from_millis(1);
/// Reported by a set with the weight 0 after all its keys have moved away.
pub(crate) const LEFT: &str =
    "this replica set has left the cluster and can be stopped; to come back, it needs empty directories";
const DRAINED: &str =
    "the autoscaler has drained this replica set: it can be stopped, and joins again when a set is wanted";
/// How long a node that could not be reached is the last choice.
const AVOIDED_FOR: Duration = Duration::from_secs(3);
/// A request gives up on the primary of another set when this many checks in a row, at this interval, have found a new one.
const REPLACED_CHECKS: u32 = 6;
const REPLACED_POLL: Duration = Duration::from_millis(250);
/// How long `/health` warns of a refused copy. A copy reports every second.
const CONFLICT_FOR: Duration = Duration::from_secs(10);
/// How long `/health` warns of a set that is too small. Such a set tries again within this time.
const SHORTAGE_FOR: Duration = Duration::from_secs(30);
/// Why a detached copy refuses a key.
pub(crate) const NOT_IN_COPY: &str = "this key belongs to another replica set, or was moving to one";

/// The state of the cluster that every request needs.
#[derive(Debug, Default)]
pub(crate) struct ClusterState {
    /// The placement, and the configuration that it was read from.
    placement: RwLock<(Lsn, Option<Arc<Placement>>)>,
    /// The set has to join a cluster. Until then it serves no key.
    is_awaited: AtomicBool,
    allows_unreplicated: AtomicBool,
    /// The old set of a move has frozen its slots, and this set will have them in a moment.
    is_receiving: AtomicBool,
    /// A flush waits for the end of a move.
    wishes_to_flush: AtomicBool,
    /// Nodes of other sets that could not be reached, and when.
    unreachable: RwLock<HashMap<Address, Duration>>,
    /// Whether the set is fenced, according to the configuration that `placement` was read from.
    is_fenced: AtomicBool,
    /// See `Topology::distrust_map`.
    distrusts_map: AtomicBool,
    detached: OnceLock<Detached>,
    /// When the map last refused to replace a set that still answers, and the message.
    conflict: RwLock<Option<(Duration, String)>>,
    /// When and why sets were too small for their share: this one under `None`, and on the first set the others.
    shortages: RwLock<BTreeMap<Option<u16>, (Duration, String)>>,
}

/// A copy that stays away from other nodes.
#[derive(Debug)]
struct Detached {
    /// Tells the operator what the copy is, and how to attach it.
    notice: String,
    /// Where the copy listens.
    at: Option<Advertised>,
}

/// See `Topology::receives`.
#[must_use = "it ends when this is dropped"]
pub(crate) struct Receiving<'n>(&'n Topology);

impl Drop for Receiving<'_> {
    fn drop(&mut self) {
        self.0.cluster.is_receiving.store(false, Ordering::Relaxed);
    }
}

/// The decisions of the first set, which apply to all sets of a cluster.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ClusterMetadata {
    /// The slots of each set. The map's epoch applies to all these fields.
    pub map: Map,
    /// The keys of clients.
    keys: Vec<StoredKey>,
    is_protected: bool,
    #[serde(default)]
    pub(crate) zones: ZonePolicy,
    #[serde(default)]
    pub(crate) scaling: Scaling,
    #[serde(default)]
    pub(crate) users: Users,
    #[serde(default, skip_serializing_if = "KeyRules::is_empty")]
    pub(crate) key_rules: KeyRules,
    #[serde(default, skip_serializing_if = "Grants::is_empty")]
    pub(crate) grants: Grants,
}

impl ClusterMetadata {
    pub(super) fn of(
        Document { placement, keys, is_protected, zones, scaling, users, key_rules, authority, .. }: Document,
    ) -> Option<ClusterMetadata> {
        placement.map(|placement| ClusterMetadata {
            map: placement.map,
            keys,
            is_protected,
            zones: zones.policy,
            scaling,
            users,
            key_rules,
            grants: authority.grants,
        })
    }

    pub(crate) fn version(&self) -> MapVersion {
        MapVersion::of(&self.grants, self.map.epoch)
    }

    /// The incarnation that may serve a set. `None` if the map lacks the set.
    pub(crate) fn granted(&self, set: u16) -> Option<Incarnation> {
        self.map.sets.contains_key(&set).then(|| grant_of(&self.grants, set).granted)
    }

    /// Gives a document all but the map and the grants.
    fn share(self, document: &mut Document) {
        self.share_keys(document);
        (document.zones.policy, document.scaling) = (self.zones, self.scaling);
    }

    /// Gives a document the API keys, the users and the key rules of the cluster.
    pub(super) fn share_keys(&self, document: &mut Document) {
        document.keys.clone_from(&self.keys);
        document.is_protected |= self.is_protected;
        document.users.clone_from(&self.users);
        document.key_rules.adopt(&self.key_rules);
    }
}

impl Topology {
    /// The place of the set in its cluster.
    pub(crate) fn placement(&self) -> Option<Arc<Placement>> {
        let at = self.storage.engine.config_lsn();
        let known = self.cluster.placement.read();
        if known.0 == at {
            return known.1.clone();
        }
        drop(known);
        // Locked first, so that no reader stores a fence from before the last news.
        let mut known = self.cluster.placement.write();
        let config = self.storage.engine.config();
        // `access` reports a configuration that cannot be read.
        let Document { placement, is_fenced, authority, takes_over, .. } =
            Document::parse(&config.bytes).unwrap_or_default();
        let lacks_incarnation = self.incarnation_due() > authority.own;
        let is_fenced = placement.is_some() && (is_fenced || takes_over || lacks_incarnation);
        let placement = match self.cluster.detached.get() {
            Some(detached) => placement.map(|placement| placement.detached(detached.at.clone())),
            None => placement,
        };
        let is_awaited = self.cluster.is_awaited.load(Ordering::Relaxed);
        let placement = placement.or_else(|| is_awaited.then(Placement::awaited)).map(Arc::new);
        self.cluster.is_fenced.store(is_fenced && !self.is_detached(), Ordering::Relaxed);
        *known = (config.lsn, placement.clone());
        placement
    }

    /// Call this when the placement or the fence has changed without the configuration.
    pub(super) fn reread_placement(&self) {
        *self.cluster.placement.write() = (Lsn(u64::MAX), None);
    }

    /// The [`placement`](Self::placement), unless the set still waits to join its cluster.
    pub(crate) fn joined_placement(&self) -> Option<Arc<Placement>> {
        self.placement().filter(|placement| !placement.is_awaited())
    }

    /// Lets this node join alone, although the keys that it takes lose their copies.
    pub(crate) fn allow_unreplicated(&self) {
        self.cluster.allows_unreplicated.store(true, Ordering::Relaxed);
    }

    pub(crate) fn allows_unreplicated(&self) -> bool {
        self.cluster.allows_unreplicated.load(Ordering::Relaxed)
    }

    /// Serves no key until the set is in a cluster.
    pub(crate) fn await_cluster(&self) {
        self.cluster.is_awaited.store(true, Ordering::Relaxed);
        self.reread_placement();
    }

    /// Makes this node a detached copy, whose [`placement`](Self::placement) names no node but itself, `at`. Call this before
    /// clients are served.
    ///
    /// Frozen slots stay frozen: the live cluster may have completed their move, and this copy may be attached later.
    pub(crate) fn detach(&self, why: &str, at: Option<Advertised>) {
        let remedy = match why {
            SUPERSEDED => "Export the writes that it alone has, start it with an empty directory, and add it with `cluster add`".to_owned(),
            _ if is_replaced(why) => "Stop it and the rest of its old set. To go back to them and give up the writes of their successor, see failover.md".to_owned(),
            _ => format!(
                "To replace the original, stop that for good, run `{} cluster attach --data-dir DIR`, and restart this server",
                name::PRODUCT
            ),
        };
        let notice = format!(
            "this server is a detached copy, because {why}: it serves only its own keys, and talks to no other node. {remedy}"
        );
        tracing::warn!("{notice}, dir={}", self.storage.data_dir().display());
        self.cluster.detached.get_or_init(|| Detached { notice, at });
        self.reread_placement();
    }

    /// Whether this node is a copy that stays away from other nodes.
    pub(crate) fn is_detached(&self) -> bool {
        self.cluster.detached.get().is_some()
    }

    /// # Errors
    /// `NoMember` on a detached copy. `what` says what is refused.
    pub(crate) fn refuse_detached(&self, what: &str) -> Result<()> {
        match self.is_detached() {
            true => Err(Error::new(
                Code::NoMember,
                format!("this server is a detached copy (see /health): {what}"),
            )),
            false => Ok(()),
        }
    }

    /// Stops or resumes serving keys on all nodes of the set, also across restarts.
    ///
    /// # Errors
    /// The errors of a write.
    pub(crate) fn set_fenced(&self, is_fenced: bool) -> Result<AckBarrier> {
        let ((), barrier) = self.config.change_document(|document| {
            let is_fenced = is_fenced || !document.state().may_serve();
            let is_lifted = std::mem::replace(&mut document.is_fenced, is_fenced) && !is_fenced;
            // Publishes what changed behind the fence, such as `is_protected`.
            if let Some(placement) = document.placement.as_mut().filter(|placement| placement.own == FIRST) {
                placement.map.epoch += u64::from(is_lifted);
            }
            Ok(())
        })?;
        Ok(barrier)
    }

    /// Fences this node alone: its map may be stale, and it may be unable to write the fence of its set. A copy calls this before
    /// clients are served.
    pub(crate) fn distrust_map(&self) {
        self.cluster.distrusts_map.store(true, Ordering::SeqCst);
    }

    /// Whether [`distrust_map`](Self::distrust_map) is in effect.
    pub(crate) fn distrusts_map(&self) -> bool {
        self.cluster.distrusts_map.load(Ordering::SeqCst)
    }

    /// Ends the distrust, because the log now has either a current map or the fence.
    pub(crate) fn trust_map(&self) {
        // Reads that fence, so that no request passes between the two.
        self.placement();
        self.cluster.distrusts_map.store(false, Ordering::SeqCst);
    }

    /// Whether the set is fenced, as of the last call of [`placement`](Self::placement).
    pub(crate) fn is_fenced(&self) -> bool {
        self.distrusts_map() || self.cluster.is_fenced.load(Ordering::Relaxed)
    }

    /// # Errors
    /// As [`refuse_if_fenced`].
    pub(crate) fn refuse_fenced(&self) -> Result<()> {
        refuse_if_fenced(self.is_refused())
    }

    /// As [`is_fenced`](Self::is_fenced), but by the current configuration.
    pub(crate) fn is_refused(&self) -> bool {
        self.placement().is_some() && self.is_fenced()
    }

    /// Records that a copy of a set was refused. `/health` warns for a while. Returns false if it warns already.
    pub(crate) fn note_conflict(&self, why: &str) -> bool {
        let is_new = self.conflict().is_none();
        *self.cluster.conflict.write() = Some((self.storage.monotonic(), why.to_owned()));
        is_new
    }

    /// Records whether this set is too small for its share. Returns false if that was known.
    pub(crate) fn note_shortage(&self, why: Option<&str>) -> bool {
        let is_new = self.shortage().is_none();
        self.set_shortage(None, why.map(str::to_owned));
        is_new
    }

    /// Records whether another set is too small for its share.
    pub(crate) fn hear_shortage(&self, set: u16, why: Option<String>) {
        self.set_shortage(Some(set), why);
    }

    fn set_shortage(&self, set: Option<u16>, why: Option<String>) {
        let mut shortages = self.cluster.shortages.write();
        shortages.retain(|of, (at, _)| *of != set && self.storage.uptime_since(*at) < SHORTAGE_FOR);
        shortages.extend(why.map(|why| (set, (self.storage.monotonic(), why))));
    }

    /// Why a set of the cluster is too small for its share, as far as this node knows.
    pub(crate) fn shortage(&self) -> Option<String> {
        let shortages = self.cluster.shortages.read();
        shortages
            .values()
            .find(|(at, _)| self.storage.uptime_since(*at) < SHORTAGE_FOR)
            .map(|(_, why)| why.clone())
    }

    /// Whether this set, or on the first one the set with that number, is too small for its share.
    pub(crate) fn has_shortage(&self, set: Option<u16>) -> bool {
        let shortages = self.cluster.shortages.read();
        shortages.get(&set).is_some_and(|(at, _)| self.storage.uptime_since(*at) < SHORTAGE_FOR)
    }

    /// The recent refusal of a copy, from [`note_conflict`](Self::note_conflict).
    pub(in crate::node) fn conflict(&self) -> Option<String> {
        let conflict = self.cluster.conflict.read().clone();
        conflict.filter(|(at, _)| self.storage.uptime_since(*at) < CONFLICT_FOR).map(|(_, why)| why)
    }

    /// The LSN of the configuration.
    pub(crate) fn placement_lsn(&self) -> Lsn {
        self.storage.engine.config_lsn()
    }

    /// The set that serves a slot.
    pub(crate) fn owner<'p>(&self, placement: &'p Placement, slot: u16) -> Owner<'p> {
        match placement.owner(slot) {
            _ if self.is_fenced() => Owner::Undecided,
            Owner::Other(..)
                if self.cluster.is_receiving.load(Ordering::Relaxed) && placement.is_migrating_in(slot) =>
            {
                Owner::Undecided
            }
            owner => owner,
        }
    }

    /// Marks the slots of a move to this set as frozen, until the returned value is dropped.
    pub(crate) fn receives(&self) -> Receiving<'_> {
        self.cluster.is_receiving.store(true, Ordering::Relaxed);
        Receiving(self)
    }

    /// The throttle that every client write passes first.
    pub(crate) fn throttle(&self) -> &Throttle {
        &self.throttle
    }

    /// Asks for the moves of this set to be cancelled, because moving keys would survive a flush.
    pub(crate) fn wish_to_flush(&self) {
        self.cluster.wishes_to_flush.store(true, Ordering::Relaxed);
    }

    pub(crate) fn take_wish_to_flush(&self) -> bool {
        self.cluster.wishes_to_flush.swap(false, Ordering::Relaxed)
    }

    /// Waits while no set serves a slot.
    pub(crate) async fn wait_for_owner(&self, slot: u16) -> Result<Option<Arc<Placement>>> {
        let deadline = self.storage.monotonic() + UNDECIDED_MAX;
        loop {
            let placement = self.placement();
            if !placement.as_ref().is_some_and(|placement| self.owner(placement, slot) == Owner::Undecided) {
                return Ok(placement);
            }
            self.refuse_detached(NOT_IN_COPY)?;
            self.refuse_fenced()?;
            if self.storage.monotonic() > deadline {
                let what = match placement.is_some_and(|placement| placement.is_awaited()) {
                    true => "this replica set is not in a cluster yet, and nothing was done",
                    false => {
                        "the key is moving to another replica set, and nothing was done: repeat the request"
                    }
                };
                return Err(Error::new(Code::Moving, what));
            }
            tokio::time::sleep(UNDECIDED_POLL).await;
        }
    }

    /// Chooses the node of another set to ask: its primary, if that was reachable the last time.
    pub(crate) fn way_to(&self, nodes: &[Advertised]) -> Option<Advertised> {
        nodes.iter().min_by_key(|node| self.is_avoided(node)).cloned()
    }

    /// Waits until another node replaces `primary` in its set. Never returns for a follower. `or_silent`: also
    /// until no node of that set answers.
    pub(crate) async fn until_replaced_in_set(&self, primary: &Address, or_silent: bool) {
        let number = self.placement().and_then(|placement| {
            let is_led = |set: &Set| set.nodes.first().is_some_and(|first| first.http == *primary);
            placement.map.sets.iter().find(|(_, set)| is_led(set)).map(|(number, _)| *number)
        });
        let is_replaced = || {
            self.survey.answers().get(&number).is_some_and(|state| {
                state.primary.as_ref().map_or(or_silent && state.is_silent, |now| now != primary)
            })
        };
        // Both the map and the survey may be a moment old, and a primary that has handed over still answers.
        let mut checks = 0;
        while checks < REPLACED_CHECKS {
            tokio::time::sleep(REPLACED_POLL).await;
            checks = if number.is_some() && is_replaced() { checks + 1 } else { 0 };
        }
    }

    /// Whether a node of another set has not answered lately.
    pub(crate) fn is_avoided(&self, node: &Advertised) -> bool {
        let unreachable = self.cluster.unreachable.read();
        let since = unreachable.get(&node.http);
        since.is_some_and(|since| self.storage.monotonic().saturating_sub(*since) < AVOIDED_FOR)
    }

    /// The other sets of which no node answers.
    pub(crate) fn silent_sets(&self) -> Vec<u16> {
        let Some(placement) = self.placement() else { return vec![] };
        let is_silent = |node: &Advertised| self.is_avoided(node);
        let others = placement.map.sets.iter().filter(|(number, _)| **number != placement.own);
        // On a congested link the first gossip to a new set may be late, although the set answers the survey.
        let answers = self.survey.answers();
        let unheard =
            others.filter(|(number, _)| answers.get(&Some(**number)).is_none_or(|state| state.is_silent));
        unheard.filter(|(_, set)| set.nodes.iter().all(is_silent)).map(|(number, _)| *number).collect()
    }

    /// The health check of the cluster. `None`: the node is in no cluster.
    pub(in crate::node) fn cluster_check(&self) -> Option<Check> {
        if let Some(detached) = self.cluster.detached.get() {
            return Some(("detached", Status::Warn, detached.notice.clone()));
        }
        let placement = self.placement()?;
        let silent = self.silent_sets();
        let others = self.other_sets().into_iter();
        let unwritable: Vec<u16> =
            others.filter_map(|(number, state)| (!state?.writes).then_some(number)).collect();
        Some(if placement.is_awaited() {
            (
                "cluster",
                Status::Fail,
                "not in a cluster yet, so it serves no key: the log says why".to_owned(),
            )
        } else if let Some(successor) = self.successor() {
            ("cluster", Status::Fail, format!("it serves no key, because {successor} has replaced its set"))
        } else if self.is_fenced() {
            let stage = self.authority().authority.stage;
            ("cluster", Status::Fail, self.conflict().unwrap_or_else(|| why_fenced(stage).to_owned()))
        } else if !placement.map.sets.contains_key(&placement.own) {
            (
                "cluster",
                Status::Warn,
                if self.scaling().has_drained(placement.own) { DRAINED } else { LEFT }.to_owned(),
            )
        } else if let Some(conflict) = self.conflict().or(self.shortage()).filter(|_| silent.is_empty()) {
            ("cluster", Status::Warn, conflict)
        } else if silent.is_empty() && !unwritable.is_empty() {
            ("cluster", Status::Warn, format!("replica sets take no writes: {unwritable:?}"))
        } else if silent.is_empty() {
            ("cluster", Status::Ok, format!("set {} of {}", placement.own, placement.map.sets.len()))
        } else {
            (
                "cluster",
                Status::Warn,
                format!("replica sets do not answer, so their keys are unavailable: {silent:?}"),
            )
        })
    }

    /// Records that a node of another set could not be reached.
    pub(crate) fn avoid(&self, node: &Address) {
        let mut unreachable = self.cluster.unreachable.write();
        unreachable.insert(node.clone(), self.storage.monotonic());
    }

    /// Changes the placement, if this node takes writes. The change counts when the barrier is reached.
    ///
    /// # Errors
    /// The errors of `change`, and of a write.
    pub(crate) fn change_placement<T>(
        &self,
        change: impl FnOnce(&mut Option<Placement>) -> Result<T>,
    ) -> Result<(T, AckBarrier)> {
        self.config.change_document(|document| self.change_placement_in(document, change))
    }

    fn change_placement_in<T>(
        &self,
        document: &mut Document,
        change: impl FnOnce(&mut Option<Placement>) -> Result<T>,
    ) -> Result<T> {
        // A stale map with a raised epoch could win over the current one.
        refuse_if_fenced(document.is_fenced || self.is_refused())?;
        let before = document.placement.clone();
        let changed = change(&mut document.placement)?;
        if let (Some(before), Some(after)) = (&before, &document.placement) {
            document.scaling.follow(&before.map, &after.map);
        }
        Ok(changed)
    }

    /// The decisions that the first set sends to the others, once they are committed. `None`: there is no cluster.
    ///
    /// # Errors
    /// The errors of a read; `Unsupported`.
    pub(crate) async fn common(&self) -> Result<Option<ClusterMetadata>> {
        Ok(ClusterMetadata::of(self.committed_document().await?))
    }

    /// Adopts the decisions of the first set, as far as the rules allow. `joined`: the number of this set, if it has just joined.
    ///
    /// # Errors
    /// The errors of a write.
    pub(crate) fn learn(
        &self,
        common: ClusterMetadata,
        joined: Option<u16>,
    ) -> Result<(Decision, AckBarrier)> {
        self.config.change_document(|document| {
            if let (None, Some(own)) = (&document.placement, joined) {
                // The set has no keys yet. With higher limits than the cluster, it would take some that cannot move.
                document.key_rules = Default::default();
                let map = Map { epoch: 0, ..common.map.clone() };
                document.placement = Some(Placement { own, map, frozen: [].into() });
            }
            let Some(placement) = document.placement.as_mut().filter(|own| own.accepts(&common.map)) else {
                return Ok(Decision::Ignore);
            };
            // A drained set joins again under a new number.
            placement.own = joined.unwrap_or(placement.own);
            let event = Event::Map { version: common.version(), granted: common.granted(placement.own) };
            let was_fenced = document.is_fenced;
            let decision = self.apply(document, event);
            if decision == Decision::Accept {
                document.authority.grants.clone_from(&common.grants);
                adopt(document, common, was_fenced);
            }
            Ok(decision)
        })
    }

    /// Lets a new first set serve with the `newest` map, if the `sets` in it have stored its incarnation. `change` adapts that map.
    ///
    /// # Errors
    /// The errors of a write.
    pub(crate) fn succeed_first(
        &self,
        mut newest: ClusterMetadata,
        sets: &[(u16, Option<Witness>)],
        change: impl FnOnce(&mut Map, &Grants),
    ) -> Result<(Decision, AckBarrier)> {
        self.config.change_document(|document| {
            let decision = self.apply(document, Event::Collected { grants: &newest.grants, sets });
            if decision == Decision::Accept {
                let before = newest.map.clone();
                change(&mut newest.map, &document.authority.grants);
                newest.scaling.follow(&before, &newest.map);
                adopt(document, newest, true);
            }
            Ok(decision)
        })
    }

    /// Lists a set that joins, with the incarnation that it brings along. `change` adds it to the map, and returns its number.
    ///
    /// # Errors
    /// As [`change_placement`](Self::change_placement).
    pub(crate) fn admit(
        &self,
        incarnation: Incarnation,
        change: impl FnOnce(&mut Option<Placement>) -> Result<u16>,
    ) -> Result<(u16, AckBarrier)> {
        self.config.change_document(|document| {
            let last = document.placement.as_ref().map_or(FIRST, |placement| placement.map.last_number);
            let number = self.change_placement_in(document, change)?;
            let authority = &mut document.authority;
            let new = [(FIRST, authority.own), (number, incarnation)].into_iter().filter(|_| number > last);
            for (set, granted) in new.filter(|(_, granted)| *granted != Incarnation::default()) {
                authority.grants.insert(set, Grant { granted, decided: granted });
            }
            Ok(number)
        })
    }

    /// The minimum that a replica set adds to its vote terms to get the terms of LSNs.
    pub(crate) fn term_base(&self) -> u64 {
        self.config.document().map_or(0, |document| document.term_base)
    }

    /// Raises [`term_base`](Self::term_base).
    ///
    /// # Errors
    /// The errors of a write.
    pub(crate) fn raise_term_base(&self, base: u64) -> Result<AckBarrier> {
        let ((), barrier) = self.config.change_document(|document| {
            document.term_base = document.term_base.max(base);
            Ok(())
        })?;
        Ok(barrier)
    }

    /// Why this node has no primary to forward a request to.
    pub(crate) fn no_primary(&self) -> Error {
        let what = match (&self.log.set_view().trouble, self.placement()) {
            (Some(trouble), Some(placement)) => format!("in replica set {}: {}", placement.own, trouble.why),
            (Some(trouble), None) => trouble.why.clone(),
            (None, _) => "this node knows no primary at the moment".to_owned(),
        };
        Error::new(Code::ReadOnly, what)
    }
}

/// Replaces the map of a document. `was_fenced`: the set began from a directory that may have missed moves.
fn adopt(document: &mut Document, common: ClusterMetadata, was_fenced: bool) {
    let Some(placement) = document.placement.as_mut() else { return };
    let before = placement.owned();
    placement.adopt(common.map.clone());
    let mut gained = placement.owned();
    gained.remove(&before);
    if was_fenced && !gained.is_empty() {
        let what = "this set has missed a move of slots to it, so their keys may be missing";
        tracing::warn!("{what}: a backup of the whole cluster has the older ones, slots={gained}");
    }
    common.share(document);
}
