//! Stores the state of [`crate::authority`], and stops this node when it was replaced.
//!
//! A set keeps its own incarnation in its log. A follower cannot write there, so each node keeps the highest one that it has heard
//! of in the file `ROLE`.

use std::{
    hash::{BuildHasher, RandomState},
    sync::Weak,
};

use emberkeep_client::internal::Address;
use emberkeep_storage::{AckBarrier, internal::Role};
use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};

use super::{
    Topology,
    role::origin::{Origin, REPLACED},
};
use crate::{
    authority::{Decision, Event, Incarnation, MapVersion, Stage, State, decide, grant_of},
    error::{Error, Result},
    node::{configuration::document::Document, replication::show_id},
    placement::{FIRST, Placement},
};

/// An incarnation of a set, as nodes tell it to each other.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct News {
    pub data_set: String,
    /// See [`Known::lineage`](super::role::known::Known::lineage).
    pub lineage: String,
    /// Its cluster. An attached backup shares no more than that with its original.
    pub cluster: Option<String>,
    pub incarnation: Incarnation,
    /// A node of that incarnation, as by [`Address::to_name`]. Empty for the node that has this value.
    pub holder: String,
}

impl News {
    /// Whether the two incarnations can be compared.
    pub(crate) fn concerns(&self, other: &News) -> bool {
        self.data_set == other.data_set
            && (self.lineage == other.lineage || self.cluster.is_some() && self.cluster == other.cluster)
    }

    /// Whether `other` names a higher incarnation of the same set.
    pub(crate) fn is_outdated_by(&self, other: &News) -> bool {
        self.concerns(other) && other.incarnation > self.incarnation
    }

    /// Names the holder as the receiver reaches it. `sender` has told the news.
    pub(crate) fn told_by(self, sender: &Address) -> News {
        let holder = Address::named(&self.holder, sender.host()).unwrap_or_else(|_| sender.clone());
        News { holder: holder.to_name(), ..self }
    }

    pub(crate) fn holder(&self) -> Option<Address> {
        Address::named(&self.holder, "127.0.0.1").ok()
    }
}

/// What a node knows of the set of its caller.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Answer {
    pub news: Option<News>,
    /// The version of the map, if the node belongs to another set of the caller's cluster. Without `news` that map lacks the set.
    pub map: Option<MapVersion>,
}

/// Asks other nodes around a forced promotion.
pub(crate) trait Referee: Send + Sync {
    /// Returns the highest incarnation of this set that any node knows.
    ///
    /// # Errors
    /// `InvalidArgument` if the promotion is refused.
    fn check(&self) -> BoxFuture<'_, Result<Incarnation>>;

    /// Tells all known nodes of this one's incarnation, once.
    fn announce(&self) -> BoxFuture<'_, ()>;
}

impl Document {
    /// The state of a node that has this configuration, and has heard of no other incarnation.
    pub(super) fn state(&self) -> State {
        let (set, epoch) =
            self.placement.as_ref().map(|placement| (placement.own, placement.map.epoch)).unzip();
        let mut authority = self.authority.clone();
        if self.takes_over {
            authority.stage = Stage::Refused;
        }
        State { authority, heard: Incarnation::default(), set, epoch: epoch.unwrap_or(0) }
    }
}

impl Topology {
    /// Connects this node with the part that calls others, once.
    pub(crate) fn consult(&self, referee: Weak<dyn Referee>) {
        self.referee.get_or_init(|| referee);
    }

    /// The state that the rules decide on.
    pub(crate) fn authority(&self) -> State {
        State { heard: self.heard(), ..self.config.cached_document().state() }
    }

    pub(super) fn heard(&self) -> Incarnation {
        self.known.lock().heard()
    }

    /// Whether this node has heard of a higher incarnation than that of its data.
    pub(crate) fn is_replaced(&self) -> bool {
        self.heard() > self.config.cached_document().authority.own
    }

    /// The highest incarnation in `ROLE`, heard or forced. This node is fenced while its log has a lower one.
    pub(super) fn incarnation_due(&self) -> Incarnation {
        self.heard().max(*self.forced.lock())
    }

    /// A node of the incarnation that has replaced this one.
    pub(crate) fn successor(&self) -> Option<Address> {
        self.known().highest.filter(|_| self.is_replaced())?.holder()
    }

    /// The highest incarnation that this node has stored. `None` if it keeps no log.
    pub(crate) fn news(&self) -> Option<News> {
        let (known, document) = (self.known(), self.config.cached_document());
        let holder = match &known.highest {
            Some(news) if news.incarnation != document.authority.own => news.holder(),
            _ => self.log.upstream().map(|upstream| upstream.takes_writes().clone()),
        };
        Some(News {
            data_set: show_id(self.storage.engine.data_set().ok()?.id),
            incarnation: known.heard(),
            lineage: known.lineage,
            cluster: document.placement.as_ref().map(|placement| placement.map.cluster.clone()),
            holder: holder.as_ref().map(Address::to_name).unwrap_or_default(),
        })
    }

    /// This node's own incarnation, if it may be announced and [`hear`](Self::hear) has not stored it yet.
    pub(crate) async fn untold_news(&self) -> Option<News> {
        let is_due = |state: &State| state.may_announce() && state.authority.own > self.heard();
        if !is_due(&self.authority()) {
            return None;
        }
        let state = Some(self.committed_document().await.ok()?.state()).filter(is_due)?;
        Some(News { incarnation: state.authority.own, holder: String::new(), ..self.news()? })
    }

    /// Stores news of a higher incarnation. A primary that it replaces stops first. Blocks.
    ///
    /// # Errors
    /// `Io`: the node has stopped, and must hear the news again after a restart.
    pub(crate) fn hear(&self, news: News) -> Result<()> {
        let _turn = self.handing_over.lock();
        if !self.news().is_some_and(|own| own.is_outdated_by(&news)) {
            return Ok(());
        }
        let stops = decide(&mut self.authority(), Event::Hear(news.incarnation)) == Decision::Stop;
        let stopped = if stops && self.log.role() == Role::Primary { self.stop_for(&news) } else { Ok(()) };
        let stored = self.update_known(|known| known.highest = Some(news));
        self.reread_placement();
        stopped.and(stored)
    }

    /// Stops a node that is the primary, or a member that is elected, if it was replaced before. Returns whether it was. Blocks.
    ///
    /// A member that follows cannot tell, because a new one hears of its set's incarnation before it has copied it.
    pub(crate) fn stop_if_replaced(&self) -> Result<bool> {
        let _turn = self.handing_over.lock();
        let Some(news) = self.known().highest.filter(|_| self.is_replaced()) else { return Ok(false) };
        self.stop_for(&news).map(|()| true)
    }

    /// A single node follows its successor. A member restarts as a detached copy.
    fn stop_for(&self, news: &News) -> Result<()> {
        // A founder is a member before its engine is one.
        let is_member = self.log.is_member() || self.decision().is_ok_and(|it| it.membership.is_some());
        let holder = news.holder().filter(|_| !is_member);
        tracing::warn!(
            "{} has replaced this server, which takes no more writes, incarnation={}",
            news.holder().map_or_else(|| "another node".to_owned(), |holder| holder.to_string()),
            news.incarnation
        );
        self.log.replication.leader_lease().end();
        if !self.log.is_member() {
            self.storage.engine.demote().map_err(Error::from_engine)?;
        }
        if let Some(holder) = holder {
            return self.follow_successor(holder);
        }
        Origin::Detached(REPLACED.to_owned()).save(&*self.storage.vfs, self.storage.data_dir(), None)?;
        self.request_restart();
        Ok(())
    }

    /// Takes the news of a node that has called from `caller`, and remembers a node of this set. Blocks.
    ///
    /// # Errors
    /// `Io`.
    pub(crate) fn hear_from(&self, caller: &Address, news: News) -> Result<()> {
        if !self.news().is_some_and(|own| own.concerns(&news)) {
            return Ok(());
        }
        self.hear(news.told_by(caller))?;
        let is_member = self.log.replica_set().members.values().any(|member| member.http == *caller);
        if is_member { Ok(()) } else { self.remember_caller(caller) }
    }

    /// Answers a node that has sent this news of its own set.
    ///
    /// # Errors
    /// The errors of a read.
    pub(crate) async fn answer(&self, asked: &News) -> Result<Answer> {
        let Some(own) = self.news() else { return Ok(Answer::default()) };
        if own.data_set == asked.data_set || own.cluster.is_none() || own.cluster != asked.cluster {
            return Ok(Answer { news: own.concerns(asked).then_some(own), map: None });
        }
        let document = self.committed_document().await?;
        let sets = document.placement.iter().flat_map(|placement| &placement.map.sets);
        let news = sets.into_iter().find(|(_, set)| set.data_set == asked.data_set).map(|(number, set)| {
            let granted = grant_of(&document.authority.grants, *number).granted;
            let incarnation = if *number == FIRST { granted.max(document.authority.obeys) } else { granted };
            let holder = set.nodes.first().map(|node| node.http.to_name()).unwrap_or_default();
            News { incarnation, holder, ..asked.clone() }
        });
        Ok(Answer { news, map: Some(document.state().version()) })
    }

    /// Acts on the answer of the node `by`. Blocks.
    ///
    /// # Errors
    /// As [`hear`](Self::hear).
    pub(crate) fn take_answer(&self, by: &Address, Answer { news, map }: Answer) -> Result<()> {
        let granted = news.as_ref().map(|news| news.incarnation);
        let (mut state, serves) =
            (self.authority(), self.placement().is_some_and(|own| !own.served().is_empty()));
        let is_dropped =
            map.is_some_and(|version| match decide(&mut state, Event::Map { version, granted }) {
                Decision::Accept => granted.is_none(),
                decision => decision == Decision::Refuse,
            });
        if is_dropped && serves && !self.is_fenced() {
            tracing::warn!(
                "the map of {by} lacks this node, which serves no key until the cluster confirms its map"
            );
            self.distrust_map();
        }
        news.map_or(Ok(()), |news| self.hear(news.told_by(by)))
    }

    /// The incarnation for a forced command on this node. Other nodes know of `highest`.
    pub(super) fn next_incarnation(&self, highest: Incarnation) -> Incarnation {
        let state = self.authority();
        state
            .highest_of(state.set)
            .max(highest)
            .next(self.storage.wall_clock().0, RandomState::new().hash_one(()) as u32)
    }

    /// Writes the incarnation of a forced command to the log, unless it is there. This raises the format version.
    fn begin_incarnation(&self, new: Incarnation) -> Result<AckBarrier> {
        let (_, barrier) = self.config.change_document(|document| {
            let decision = self.apply(document, Event::Force(new));
            if decision == Decision::Accept {
                document.takes_over = false;
                tracing::warn!("a forced command has begun an incarnation, incarnation={new}");
            }
            Ok(decision)
        })?;
        Ok(barrier)
    }

    /// Writes the incarnation that `ROLE` has to the log, also after a crash or on a disk that was full.
    ///
    /// # Errors
    /// The errors of a write.
    pub(crate) fn resume_incarnation(&self) -> Result<AckBarrier> {
        let forced = *self.forced.lock();
        match self.log.role() == Role::Primary && forced > self.config.cached_document().authority.own {
            true => self.begin_incarnation(forced),
            false => Ok(AckBarrier::default()),
        }
    }

    /// Applies an event to the log of this set in a cluster. `accept` changes the placement in the same commit.
    ///
    /// # Errors
    /// The errors of a write.
    pub(crate) fn rule(
        &self,
        event: Event<'_>,
        accept: impl FnOnce(&mut Placement),
    ) -> Result<(Decision, AckBarrier)> {
        self.config.change_document(|document| {
            let decision = self.apply(document, event);
            if let Some(placement) = document.placement.as_mut().filter(|_| decision == Decision::Accept) {
                let before = placement.map.clone();
                accept(placement);
                placement.frozen.retain(|id| placement.map.moves.contains_key(id));
                document.scaling.follow(&before, &placement.map);
            }
            Ok(decision)
        })
    }

    /// Applies an event to a document. A set that may not serve is fenced.
    pub(super) fn apply(&self, document: &mut Document, event: Event<'_>) -> Decision {
        let mut state = State { heard: self.heard(), ..document.state() };
        let before = state.authority.clone();
        let decision = decide(&mut state, event);
        if state.authority.stage != before.stage {
            document.is_fenced = state.authority.stage != Stage::Serving;
        }
        if state.authority != before {
            document.authority = state.authority;
        }
        decision
    }

    pub(super) async fn committed_document(&self) -> Result<Document> {
        Document::parse(&self.storage.engine.committed_config().await.map_err(Error::from_engine)?.bytes)
    }
}
