//! Spares: nodes that were started with `--peers` and are in no replica set yet. Any set of the cluster may replace a dead member
//! with one.
//!
//! The first set avoids offering a spare to two sets. If that happens, the second set refuses the spare, because it is in a set
//! already. Only the log of a set decides who its members are.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use emberkeep_client::internal::Address;
use futures_util::future::join_all;
use tokio::{
    task::JoinHandle,
    time::{Instant, sleep},
};

use super::{
    handlers::Cluster,
    message::{Reply, Request},
};
use crate::{
    error::Result,
    node::operations::{Kind, Progress},
    placement::{FIRST, zone_policy::ZoneState},
    replica_set::timing::undone_pause,
    replication::peer::NoReply,
};

/// A spare that was offered to one set is not offered to another one for this time. Once taken, it stops asking.
const GIVEN_FOR: Duration = Duration::from_secs(30);
/// Pause between two attempts to replace a member.
const PAUSE: Duration = Duration::from_secs(5);

/// What the primary of a replica set remembers about silent members.
#[derive(Default)]
pub(super) struct Losses {
    /// When each silent member was first seen to be silent, by name.
    silent: BTreeMap<String, Instant>,
    tried_at: Option<Instant>,
    /// By the address of a spare: when its last attempt ended, and how many it has had.
    attempts: BTreeMap<String, (Instant, u32)>,
    replacing: Option<(Address, JoinHandle<()>)>,
}

impl Losses {
    /// Whether the backoff of a spare has ended. It is longer than [`PAUSE`], so other spares get their turn.
    fn may_try(&self, spare: &Address) -> bool {
        let attempts = self.attempts.get(&spare.to_string());
        attempts.is_none_or(|(at, count)| at.elapsed() > undone_pause(*count))
    }
}

/// Reports the spares that reach this primary, but that it cannot reach. Otherwise that would show only when a member dies.
pub(super) async fn watch_spares(cluster: Arc<Cluster>) {
    let mut unreachable = BTreeMap::new();
    loop {
        sleep(PAUSE).await;
        let (mut spares, callers) = (cluster.spares(), cluster.callers());
        spares.retain(|spare| callers.contains(spare) && cluster.leads() && cluster.replace_after.is_some());
        let answers = join_all(spares.iter().map(|spare| cluster.transport.status(spare))).await;
        let mut before = std::mem::take(&mut unreachable);
        for (spare, answer) in spares.iter().map(Address::to_string).zip(answers) {
            let Err(NoReply::Lost(why)) = answer else { continue };
            // The first failure is not listed, because a spare that was just stopped still counts as a caller.
            let begin = || {
                cluster
                    .node
                    .monitor()
                    .operations
                    .begin(Kind::AddMember, format!("connecting to the spare {spare}"))
            };
            let progress = before.remove(&spare).map(|listed: Option<Progress>| listed.unwrap_or_else(begin));
            if let Some(progress) = &progress {
                progress.block(format!("check its --advertise and its certificate: {why}"), None);
            }
            unreachable.insert(spare, progress);
        }
    }
}

impl Cluster {
    /// Replaces a member that has been silent for too long with a spare.
    pub(super) async fn replace_dead(self: &Arc<Self>, losses: &mut Losses) -> Result<()> {
        let (Some(members), Some(after)) = (self.set.members(), self.replace_after) else { return Ok(()) };
        let silent = members.own().replaceable();
        losses.silent.retain(|name, _| silent.contains(name));
        for name in silent {
            losses.silent.entry(name).or_insert_with(Instant::now);
        }
        if let Some((spare, _)) = losses.replacing.take_if(|(_, task)| task.is_finished()) {
            let count = losses.attempts.get(&spare.to_string()).map_or(0, |(_, count)| *count);
            losses.attempts.insert(spare.to_string(), (Instant::now(), count + 1));
        }
        if losses.silent.is_empty() {
            losses.attempts.clear();
            return Ok(());
        }
        // An operator or an earlier primary may have begun a replacement.
        let is_busy = losses.replacing.is_some()
            || self
                .node
                .monitor()
                .own_operations()
                .iter()
                .any(|running| running.kind == Kind::ReplaceMember && !running.stalled);
        if is_busy || losses.tried_at.is_some_and(|at| at.elapsed() < PAUSE) {
            return Ok(());
        }
        let dead: Vec<&String> =
            losses.silent.iter().filter(|(_, since)| since.elapsed() > after).map(|(name, _)| name).collect();
        if dead.is_empty() {
            return Ok(());
        }
        losses.tried_at = Some(Instant::now());
        let (mut own, mut chosen) = (members.own().own_spares(), None);
        own.retain(|spare| losses.may_try(spare));
        for name in dead {
            if chosen.is_none() {
                chosen = self.spare_for(name, &own).await?.map(|spare| (name.clone(), spare));
            }
        }
        let Some((name, spare)) = chosen else { return Ok(()) };
        tracing::warn!(
            "a spare takes the place of a node that has not answered for {after:?}, node={name} spare={spare}"
        );
        let (members, tried) = (members.clone(), spare.clone());
        let task = tokio::spawn(async move {
            match members.own().replace_dead(spare.clone(), name.clone()).await {
                Ok(()) => tracing::info!("{spare} has taken the place of {name}"),
                Err(error) => tracing::warn!("{spare} has not taken the place of {name}: {error}"),
            }
        });
        losses.replacing = Some((tried, task));
        Ok(())
    }

    /// Prefers the zone of the dead member. If only some zones vote, no other will do.
    async fn spare_for(&self, name: &str, own: &[Address]) -> Result<Option<Address>> {
        let view = self.node.log().set_view();
        let ZoneState { policy, members } = &view.state.zones;
        let dead = members.iter().find(|member| member.name == name || member.uid == name);
        if let Some(zone) = dead.and_then(|dead| dead.zone.as_deref()) {
            let near = self.find_spare(Some(zone), own).await;
            if matches!(near, Ok(Some(_))) || !policy.voting.is_empty() {
                return near;
            }
        }
        self.find_spare(None, own).await
    }

    async fn is_in(&self, spare: &Address, zone: Option<&str>) -> bool {
        zone.is_none() || self.transport.zone(spare, &self.node.log().names().http).await.as_deref() == zone
    }

    /// Prefers the set's `own` spares, which have a part of its data.
    async fn find_spare(&self, zone: Option<&str>, own: &[Address]) -> Result<Option<Address>> {
        for spare in own {
            if self.is_in(spare, zone).await {
                return Ok(Some(spare.clone()));
            }
        }
        match self.node.topology().joined_placement() {
            Some(placement) if placement.own != FIRST => {
                let request = zone.map_or(Request::Spare, |zone| Request::SpareIn(zone.to_owned()));
                match self.ask_first(&placement, &request).await? {
                    Reply::Spare(spare) => Ok(spare),
                    _ => Ok(None),
                }
            }
            _ => Ok(self.give_spare(zone).await),
        }
    }

    /// The nodes that have asked this one. Working members are forgotten, or one that dies just after it has joined would count as a spare.
    pub(super) fn callers(&self) -> Vec<Address> {
        let (set, greeting) = (self.node.log().replica_set(), self.node.topology().greeting());
        set.members
            .iter()
            .filter(|(id, _)| !set.silent.contains(id))
            .for_each(|(_, member)| greeting.forget(&member.http));
        greeting.asked_by()
    }

    /// Nodes that wait to be taken into a replica set.
    pub fn spares(&self) -> Vec<Address> {
        let told = self.hints.list().into_iter().flat_map(|hint| hint.spares);
        let (set, placement) = (self.node.log().replica_set(), self.node.topology().placement());
        let listed =
            placement.iter().flat_map(|placement| placement.map.sets.values()).flat_map(|set| &set.nodes);
        let is_working = |id: &u64| !set.silent.contains(id);
        // The address of a silent member may be that of its successor, which has an empty disk.
        let members: Vec<_> =
            set.members.iter().filter(|(id, _)| is_working(id)).map(|(_, member)| member).collect();
        let listed: Vec<_> =
            listed.filter(|node| self.is_up(&node.http) == Some(true)).chain(members).collect();
        let all = self.callers().into_iter().chain(told);
        let all = all.filter(|spare| listed.iter().all(|node| node.http.to_name() != spare.to_name()));
        all.map(|spare| (spare.to_string(), spare)).collect::<BTreeMap<_, _>>().into_values().collect()
    }

    /// A spare that was not offered to a set lately, in this zone if one is named.
    pub(super) async fn give_spare(&self, zone: Option<&str>) -> Option<Address> {
        let if_there = async |spare: Address| self.is_in(&spare, zone).await.then_some(spare);
        let spares = join_all(self.spares().into_iter().map(if_there)).await;
        let mut given = self.given.lock();
        given.retain(|_, at| at.elapsed() < GIVEN_FOR);
        let spare = spares.into_iter().flatten().find(|spare| !given.contains_key(&spare.to_string()))?;
        given.insert(spare.to_string(), Instant::now());
        Some(spare)
    }
}
