//! A new incarnation of the first set. No set can grant it, so every other set stores it, and returns its map.
//!
//! ```text
//! 1  ask the other sets whether the old nodes are gone    until then a refusal changes nothing
//! 2  let each set store the incarnation                   it takes no more maps from the old first set
//! 3  adopt the newest of their maps                       it has every decision on which a set has acted
//! ```

use std::{collections::BTreeMap, sync::Arc};

use emberkeep_client::internal::{Address, slot_of};
use futures_util::future::join_all;

use super::{
    handlers::{Cluster, no_cluster},
    message::{Promise, Reply, Request},
    rivals::look_for,
    sets::ask,
};
use crate::{
    authority::{Decision, Event, Incarnation, Presence, Stage, Witness, grant_of},
    error::{Code, Error, Result},
    node::cluster::ClusterMetadata,
    placement::{Advertised, FIRST, Placement, Slots},
};

/// The promise of a set, and the nodes that have given it.
type Promised = (Promise, Vec<Advertised>);

impl Cluster {
    /// Takes the steps that are due.
    pub(super) async fn succeed_first(&self, placement: &Placement) -> Result<()> {
        if self.node.topology().authority().authority.stage == Stage::Asking {
            let trial = self.ask_for_trial(placement).await;
            // Without a witness the old nodes may be in service. A set that waits for its grant cannot know.
            let is_alone =
                placement.map.sets.keys().all(|set| {
                    *set == FIRST || self.is_lost(*set) || self.candidates.lock().contains_key(set)
                });
            let listed = trial.as_ref().map(|trial| trial.listed).or(is_alone.then_some(Presence::Silent));
            if self.commit(Event::Checked(listed.unwrap_or(Presence::Unsure)), |_| ()).await?
                != Decision::Accept
            {
                return Err(Error::invalid(
                    trial.map_or_else(|| "no other set answers".to_owned(), |trial| trial.why),
                ));
            }
        }
        let mut newest = self.committed_map().await?;
        let promises = self.collect(&mut newest).await;
        let own = self.node.topology().authority().authority.own;
        if let Some((later, _)) = promises.values().flatten().find(|(promise, _)| promise.obeys > own) {
            return Err(self.stop_for(later.obeys, later.common.map.nodes(FIRST)).await);
        }
        self.adopt_newest(newest, promises, own).await
    }

    /// Announces this incarnation to all sets of the `newest` map, which grows with their answers.
    async fn collect(&self, newest: &mut ClusterMetadata) -> BTreeMap<u16, Option<Promised>> {
        let mut promises = BTreeMap::from([(FIRST, None)]);
        loop {
            let due =
                Vec::from_iter(newest.map.sets.keys().copied().filter(|set| !promises.contains_key(set)));
            if due.is_empty() {
                return promises;
            }
            let answers = join_all(due.iter().map(|set| self.announce_to(*set, newest))).await;
            for (promise, _) in answers.iter().flatten() {
                self.note_heard(promise.set);
                if promise.common.version() > newest.version() && promise.common.map.is_sound() {
                    *newest = promise.common.clone();
                }
            }
            promises.extend(due.into_iter().zip(answers));
        }
    }

    /// Asks the listed nodes of a set, and then one that waits for its grant. Otherwise two lost sets would wait for each other.
    async fn announce_to(&self, set: u16, known: &ClusterMetadata) -> Option<Promised> {
        let incarnation = self.node.topology().authority().authority.own;
        let request = Request::Announce { incarnation, nodes: self.own_names() };
        let candidate = self.candidates.lock().get(&set).cloned().unwrap_or_default();
        for nodes in [known.map.nodes(set), &candidate] {
            if let Ok((Reply::Promise(promise), at)) =
                ask(&*self.transport, nodes, Some(&known.map.cluster), &request).await
                && promise.set == set
                && promise.stage != Stage::Refused
                && Some(promise.incarnation) >= known.granted(set)
            {
                let nodes = promise.nodes.iter().filter_map(|node| node.seen_from(at.host())).collect();
                return Some((*promise, nodes));
            }
        }
        None
    }

    async fn adopt_newest(
        &self,
        mut newest: ClusterMetadata,
        promises: BTreeMap<u16, Option<Promised>>,
        own: Incarnation,
    ) -> Result<()> {
        let (mut sets, mut lost, mut given_up) = (Vec::new(), Vec::new(), Slots::default());
        for (number, set) in newest.map.sets.iter().filter(|(number, _)| **number != FIRST) {
            let Some((promise, nodes)) = &promises[number] else {
                if self.is_lost(*number) {
                    lost.push(*number);
                    given_up.add(&set.slots);
                } else {
                    sets.push((*number, None));
                }
                continue;
            };
            let is_there =
                promise.stage == Stage::Asking && look_for(&*self.transport, set, nodes).await.is_some();
            let listed = if is_there { Presence::Unsure } else { Presence::Silent };
            sets.push((
                *number,
                Some(Witness { incarnation: promise.incarnation, stage: promise.stage, listed }),
            ));
        }
        let silent =
            Vec::from_iter(sets.iter().filter(|(_, witness)| witness.is_none()).map(|(set, _)| *set));
        if silent.is_empty() && !given_up.is_empty() {
            // Entries may be left here from the time before these slots moved away.
            self.drop_keys(self.attempt(), Arc::new(move |key| given_up.has(slot_of(key))), None).await?;
        }
        lost.iter().try_for_each(|set| newest.map.forget(*set)).map_err(Error::invalid)?;
        let (before, own_nodes) = (newest.grants.clone(), self.nodes_as_seen(&promises));
        let (decision, barrier) = self.node.topology().succeed_first(newest, &sets, |map, grants| {
            for (set, (_, nodes)) in promises.into_iter().filter_map(|(set, promised)| Some((set, promised?)))
            {
                if grant_of(grants, set).granted != grant_of(&before, set).granted {
                    map.replace(set, nodes);
                }
            }
            map.replace(FIRST, own_nodes.unwrap_or_else(|| map.nodes(FIRST).to_vec()));
            // Epochs number the moves. The random jump keeps a message about a move of the old first set from naming one of these.
            map.epoch += u64::from(own.id);
        })?;
        self.node.log().wait_for(barrier).await?;
        if decision != Decision::Accept {
            return Err(Error::new(
                Code::Behind,
                format!("not all sets have stored the new first set, silent={silent:?}"),
            ));
        }
        tracing::warn!(
            "this replica set is the first set of its cluster now, incarnation={own} forgotten={lost:?}"
        );
        self.tell(|_| true).await;
        Ok(())
    }

    /// The addresses of this set. Without `--advertise` only the others know them, and those on another machine know better.
    fn nodes_as_seen(&self, promises: &BTreeMap<u16, Option<Promised>>) -> Option<Vec<Advertised>> {
        let is_remote = |at: &Address| at.to_name() == at.to_string();
        let seen = promises.values().flatten().map(|(promise, _)| promise.common.map.nodes(FIRST));
        self.own_nodes().or_else(|| {
            Some(seen.max_by_key(|nodes| nodes.iter().all(|node| is_remote(&node.http)))?.to_vec())
        })
    }

    /// Answers the announcement of a new first set with these nodes.
    pub(super) async fn promise(&self, first: Incarnation, nodes: Vec<Advertised>) -> Result<Reply> {
        let set = Some(self.placement()?.own).filter(|own| *own != FIRST).ok_or_else(no_cluster)?;
        // Reports go to the new nodes from now on. Only the first set raises the epoch.
        self.commit(Event::Announce(first), |placement| {
            placement.map.sets.entry(FIRST).and_modify(|set| set.nodes = nodes);
        })
        .await?;
        let (authority, common) = (self.node.topology().authority().authority, self.committed_map().await?);
        let (incarnation, stage, obeys) = (authority.own, authority.stage, authority.obeys);
        Ok(Reply::Promise(Box::new(Promise {
            set,
            nodes: self.own_names(),
            incarnation,
            stage,
            obeys,
            common,
        })))
    }
}
