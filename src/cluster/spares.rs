//! Spares: nodes that were started with `--peers` and are in no replica set yet. Any set of the cluster may replace a dead member
//! with one.
//!
//! The first set avoids offering a spare to two sets. If that happens, the second set refuses the spare, because it is in a set
//! already. Only the log of a set decides who its members are.

use std::{
    collections::BTreeMap,
    sync::{Arc, PoisonError},
    time::Duration,
};

use emberkeep_client::Address;
use tokio::{task::JoinHandle, time::Instant};

use super::{
    handlers::Cluster,
    message::{Reply, Request},
};
use crate::{node::error::Result, placement::FIRST};

/// A spare that was offered to one set is not offered to another one for this time.
const GIVEN_FOR: Duration = Duration::from_secs(600);
/// Pause between two attempts to replace a member.
const PAUSE: Duration = Duration::from_secs(5);
/// Then the spare may be dead itself, and another one is chosen.
const TRIES_MAX: u32 = 3;

/// What the primary of a replica set remembers about silent members.
#[derive(Default)]
pub(super) struct Losses {
    /// When each silent member was first seen to be silent, by name.
    silent: BTreeMap<String, Instant>,
    tried_at: Option<Instant>,
    /// The member to replace, the spare for it, and how often that was tried.
    chosen: Option<(String, Address, u32)>,
    replacing: Option<JoinHandle<()>>,
}

impl Cluster {
    /// Replaces a member that has been silent for too long with a spare.
    pub(super) async fn replace_dead(self: &Arc<Self>, losses: &mut Losses) -> Result<()> {
        let (Some(members), Some(after)) = (&self.members, self.replace_after) else { return Ok(()) };
        let silent = members.own().replaceable();
        losses.silent.retain(|name, _| silent.contains(name));
        for name in silent {
            losses.silent.entry(name).or_insert_with(Instant::now);
        }
        let dead = losses.silent.iter().find(|(_, since)| since.elapsed() > after);
        let is_busy = losses.replacing.as_ref().is_some_and(|replacing| !replacing.is_finished());
        let (Some((name, _)), false) = (dead, is_busy) else { return Ok(()) };
        if losses.tried_at.is_some_and(|at| at.elapsed() < PAUSE) {
            return Ok(());
        }
        losses.tried_at = Some(Instant::now());
        // Retries with the same spare: an earlier attempt may have added it already.
        let again = losses.chosen.take_if(|(dead, ..)| dead == name).filter(|(.., tries)| *tries < TRIES_MAX);
        let (spare, tries) = match again {
            Some((_, spare, tries)) => (Some(spare), tries),
            None => (self.find_spare().await?, 0),
        };
        let Some(spare) = spare else { return Ok(()) };
        losses.chosen = Some((name.clone(), spare.clone(), tries + 1));
        tracing::warn!(
            "a spare takes the place of a node that has not answered for {after:?}, node={name} spare={spare}"
        );
        let (members, name) = (members.clone(), name.clone());
        losses.replacing = Some(tokio::spawn(async move {
            match members.own().add(spare.clone(), Some(name.clone())).await {
                Ok(()) => tracing::info!("{spare} has taken the place of {name}"),
                Err(error) => tracing::warn!("{spare} has not taken the place of {name}: {error}"),
            }
        }));
        Ok(())
    }

    async fn find_spare(&self) -> Result<Option<Address>> {
        match self.node.placement().filter(|placement| !placement.is_awaited()) {
            Some(placement) if placement.own != FIRST => {
                match self.ask_first(&placement, &Request::Spare).await? {
                    Reply::Spare(spare) => Ok(spare),
                    _ => Ok(None),
                }
            }
            _ => Ok(self.give_spare()),
        }
    }

    /// Nodes that wait to be taken into a replica set.
    pub fn spares(&self) -> Vec<Address> {
        let told = self.hints.list().into_iter().flat_map(|hint| hint.spares);
        let (set, placement) = (self.node.replica_set(), self.node.placement());
        let listed =
            placement.iter().flat_map(|placement| placement.map.sets.values()).flat_map(|set| &set.nodes);
        let is_working = |id: &u64| !set.silent.contains(id);
        // The address of a silent member may be that of its successor, which has an empty disk.
        let members: Vec<_> =
            set.members.iter().filter(|(id, _)| is_working(id)).map(|(_, member)| member).collect();
        let listed: Vec<_> =
            listed.filter(|node| self.is_up(&node.http) == Some(true)).chain(members).collect();
        let all = self.node.greeting().asked_by().into_iter().chain(told);
        let all = all.filter(|spare| listed.iter().all(|node| node.http.to_name() != spare.to_name()));
        all.map(|spare| (spare.to_string(), spare)).collect::<BTreeMap<_, _>>().into_values().collect()
    }

    /// A spare that was not offered to a set lately.
    pub(super) fn give_spare(&self) -> Option<Address> {
        let mut given = self.given.lock().unwrap_or_else(PoisonError::into_inner);
        given.retain(|_, at| at.elapsed() < GIVEN_FOR);
        let spare = self.spares().into_iter().find(|spare| !given.contains_key(&spare.to_string()))?;
        given.insert(spare.to_string(), Instant::now());
        Some(spare)
    }
}
