//! The background work of a set's primary. Replicas do none of it.
//!
//! | who | does |
//! |---|---|
//! | a set that was started with `--join` | asks until it is in the cluster |
//! | a set after a forced command | asks until it may serve (`grants`, `succession`) |
//! | the first set | plans moves (`rebalance`) |
//! | every other set | reports to the first one each second, and adopts its decisions |
//! | the new set of a move | takes the slots over (`slot_import`) |
//! | the old set of a move | asks for a decision if the new one is silent |
//! | both | cancel the move if a client wants to flush |
//! | a set with a dead member | replaces it with a spare (`spares`) |
//! | a set that the autoscaler has drained | joins again when it is wanted |
//! | all | remove the entries of slots that they do not have any more |

use std::{collections::BTreeMap, io, sync::Arc, time::Duration};

use emberkeep_client::internal::{Address, PeerKey, slot_of};
use futures_util::FutureExt;
use tokio::{
    task::JoinHandle,
    time::{Instant, timeout},
};

use super::{
    gossip::gossip,
    handlers::{Cluster, SILENCE_MAX},
    hints::Hints,
    message::{Reply, Request},
    news,
    rebalance::Rebalance,
    setbacks::{PAUSE, Setbacks},
    sets::{Links, ask},
    spares::{Losses, watch_spares},
    survey::survey,
};
use crate::{
    authority::Stage,
    error::{Code, Error, Result},
    node::{
        Node,
        cluster::LEFT,
        operations::{Kind, Progress},
        replication::Advertised,
        upgrade::FORMAT_MAX,
    },
    placement::{FIRST, Map, Placement, Slots},
    replica_set::OwnSet,
};

/// The driver checks for work at least this often.
const TICK: Duration = Duration::from_millis(250);
/// Interval of the reports to the first set.
pub(super) const REPORT_EVERY: Duration = Duration::from_secs(1);
/// How often the keys of recent reads are sampled.
const SAMPLE_EVERY: Duration = Duration::from_secs(1);
/// If slots are frozen for this time, the new set has probably failed. The last steps of a move take some ten round trips.
pub(super) const FROZEN_MAX: Duration = Duration::from_secs(4);

/// Starts the thread. `join`: any node of the cluster that this set is to join. `replace_after`: how long a member of this set
/// may be silent before a spare replaces it; `None`: for ever.
///
/// # Errors
/// If the system refuses a thread.
pub(crate) fn start(
    node: &Arc<Node>,
    set: Arc<OwnSet>,
    key: Option<PeerKey>,
    join: Option<Address>,
    replace_after: Option<Duration>,
) -> io::Result<Arc<Cluster>> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let (hints, said) = Hints::new();
    runtime.spawn(survey(node.clone(), Arc::new(Links::new(key.clone()))).boxed());
    let links = Arc::new(Links::new(key.clone()));
    let mut cluster = Cluster::new(links, hints, node.clone(), set, runtime.handle().clone());
    cluster.overview_transport = Arc::new(Links::new(key));
    cluster.replace_after = replace_after;
    let cluster = Arc::new(cluster);
    node.access().forward_users_by(Arc::<Cluster>::downgrade(&cluster));
    node.live().forward_rules_by(Arc::<Cluster>::downgrade(&cluster));
    node.topology().consult(Arc::<Cluster>::downgrade(&cluster));
    let (node, driven) = (node.clone(), cluster.clone());
    runtime.spawn(gossip(cluster.clone(), said).boxed());
    runtime.spawn(news::spread(node.clone(), cluster.transport.clone()).boxed());
    runtime.spawn(watch_spares(cluster.clone()).boxed());
    let run = move || node.run_thread(|| runtime.block_on(drive(driven, join).boxed_local()));
    std::thread::Builder::new().name("cluster".to_owned()).spawn(run)?;
    Ok(cluster)
}

/// What the driver remembers between two rounds.
#[derive(Default)]
pub(super) struct Memory {
    leads_since: Option<Instant>,
    rebalance: Rebalance,
    /// When this set last began a round of requests.
    round_at: Option<Instant>,
    /// The last error in the log, so that it is not repeated.
    told: String,
    taking: Option<JoinHandle<()>>,
    /// Since when moves from this set are frozen.
    frozen: BTreeMap<u64, Instant>,
    /// Reports slots that stay frozen.
    thawing: Option<Progress>,
    /// The last move whose entries this set has stopped sending.
    released: Option<u64>,
    /// The memory limit and the weights, which decide whether a move fits.
    size: (Option<u64>, BTreeMap<u16, u32>),
    /// The slots kept by the last sweep. The entries of all other slots were deleted.
    kept: Option<Slots>,
    sweeping: Option<JoinHandle<bool>>,
    losses: Losses,
}

impl Memory {
    /// True once in each [`REPORT_EVERY`].
    fn begins_round(&mut self) -> bool {
        let is_due = self.round_at.is_none_or(|at| at.elapsed() >= REPORT_EVERY);
        if is_due {
            self.round_at = Some(Instant::now());
        }
        is_due
    }
}

impl Drop for Memory {
    fn drop(&mut self) {
        self.taking.iter().for_each(JoinHandle::abort);
        self.sweeping.iter().for_each(JoinHandle::abort);
    }
}

pub(super) async fn drive(cluster: Arc<Cluster>, join: Option<Address>) {
    let mut memory = Memory::default();
    let (mut sampled_at, mut copy_target) = (Instant::now(), None);
    loop {
        // In a replica set, `replica_set::driver` does this.
        if cluster.set.members().is_none() && sampled_at.elapsed() >= SAMPLE_EVERY {
            sampled_at = Instant::now();
            cluster.node.sample_reads();
        }
        if cluster.node.topology().distrusts_map()
            && let Err(error) = cluster.settle_copy(&mut copy_target).await
        {
            tracing::debug!("this copy still distrusts its map: {error}");
        }
        memory.released = cluster.release_export().or(memory.released);
        match cluster.leads() && !cluster.node.topology().distrusts_map() {
            true => cluster.clone().look_after(&mut memory, join.as_ref()).await,
            // Another primary continues the work.
            false => {
                memory = Memory::default();
                *cluster.setbacks() = Setbacks::default();
            }
        }
        let settled = cluster
            .node
            .topology()
            .placement()
            .filter(|placement| !placement.is_changing() && memory.sweeping.is_none());
        *cluster.settled_slots.lock() = settled.and(memory.kept.as_ref()).map(Slots::len);
        timeout(TICK, cluster.news.notified()).await.ok();
    }
}

impl Cluster {
    /// Does what is due.
    pub(super) async fn look_after(self: Arc<Self>, memory: &mut Memory, join: Option<&Address>) {
        if let Err(error) = self.replace_dead(&mut memory.losses).await {
            tracing::debug!("a dead node is not replaced yet: {error}");
        }
        let placement = self.node.topology().joined_placement();
        let done = match (placement, join) {
            (None, None) => return,
            (None, Some(join)) => self.join_at(join).await,
            (Some(placement), _) => self.clone().work(memory, &placement, join).await,
        };
        // Another primary may have been elected meanwhile.
        if let Err(error) = done
            && self.leads()
            && std::mem::replace(&mut memory.told, error.to_string()) != error.to_string()
        {
            tracing::warn!("the cluster work of this replica set failed, and is retried: {error}");
        }
    }

    async fn join_at(&self, asked: &Address) -> Result<()> {
        let node = &self.node;
        if !node.import_mode().has_no_keys() || node.import_mode().is_importing() {
            let what = "this replica set has data of its own, so it cannot join another one: start it with empty directories, and \
                        copy the data with `import`";
            return Err(Error::invalid(what));
        }
        let request = self.join_request(asked)?;
        let asked = Advertised { http: asked.clone(), resp: None };
        let (reply, first) = ask(&*self.transport, &[asked], None, &request).await?;
        if let Reply::Joined(number, common) = reply {
            // Before this set learns its number, because from then on it takes slots.
            let first = [Advertised { http: first, resp: None }];
            let (Reply::Inheritance(inheritance), _) =
                ask(&*self.transport, &first, None, &Request::Inherit).await?
            else {
                return Err(Error::new(Code::Behind, "the first set sent an unexpected answer"));
            };
            node.live().inherit(inheritance).await?;
            let (_, learnt) = node.topology().learn(common, Some(number))?;
            node.log().wait_for(learnt).await?;
            tracing::info!("this replica set is in the cluster, number={number}");
        }
        Ok(())
    }

    /// A set that the autoscaler has drained empties itself, and joins again when it is wanted. Any other stays out.
    async fn stand_by(self: &Arc<Self>, memory: &mut Memory, placement: &Placement) -> Result<()> {
        let (scaling, data_set, map) = (self.node.topology().scaling(), self.data_set()?, &placement.map);
        // Its last attempt was interrupted.
        let is_listed = map.sets.values().any(|set| set.data_set == data_set);
        if !is_listed && !scaling.has_drained(placement.own) {
            return Err(Error::invalid(LEFT));
        }
        self.sweep(memory).await;
        if memory.sweeping.is_none() && (is_listed || scaling.recalls(placement.own, map)) {
            // Finds the primary of this very cluster.
            let (_, first) = ask(
                &*self.transport,
                map.nodes(FIRST),
                Some(&map.cluster),
                &Request::Report(self.report(placement)?),
            )
            .await?;
            self.join_at(&first).await?;
        }
        Ok(())
    }

    fn join_request(&self, asked: &Address) -> Result<Request> {
        let settings = self.node.storage().settings();
        Ok(Request::Join {
            data_set: self.data_set()?,
            nodes: self.own_names(),
            asked: asked.clone(),
            max_key: settings.max_key_bytes as u64,
            max_value: settings.max_value_bytes as u64,
            format_max: FORMAT_MAX,
            is_lone: self.set.members().is_none()
                && !self.node.topology().allows_unreplicated()
                && self.node.topology().joined_placement().is_none(),
            incarnation: self.node.topology().authority().authority.own,
        })
    }

    /// Reports to the first set, by way of `--join` if it is silent at its known addresses. If it answers at another one, it is
    /// told that: a set of one node does not know its own.
    async fn report_to_first(&self, placement: &Placement, join: Option<&Address>) -> Result<()> {
        let (report, known) = (Request::Report(self.report(placement)?), placement.map.nodes(FIRST));
        let is_new = |at: &Address, map: &Map| map.nodes(FIRST).iter().all(|node| node.http != *at);
        let only = |http: &Address| vec![Advertised { http: http.clone(), resp: None }];
        let cluster = Some(placement.map.cluster.as_str());
        let (reply, first) = match ask(&*self.transport, known, cluster, &report).await {
            Err(silence) if silence.code() == Code::Behind => {
                let Some(join) = join.filter(|join| is_new(join, &placement.map)) else {
                    let what = "the first set of this restored cluster is unknown: restart with --join and its address";
                    return Err(if known.is_empty() { Error::new(Code::Behind, what) } else { silence });
                };
                ask(&*self.transport, &only(join), cluster, &report).await?
            }
            // A node that has handed over knows a successor on its own machine by a loopback address, which other machines cannot use.
            Ok((reply, first)) if known.len() == 1 => {
                (reply, Address::named(&first.to_name(), known[0].http.host()).unwrap_or(first))
            }
            answer => answer?,
        };
        if !is_new(&first, &placement.map) {
            return self.adopt(placement, reply).await;
        }
        let mut moved = placement.clone();
        moved.map.sets.entry(FIRST).and_modify(|set| set.nodes = only(&first));
        self.adopt(&moved, reply).await?;
        // `Join` tells the first set its address. A removed set must not send it, because the first set would add that set again.
        let now = self.placement()?;
        if now.map.sets.contains_key(&now.own)
            && is_new(&first, &now.map)
            && let Reply::Joined(_, common) = self.ask_first(&moved, &self.join_request(&first)?).await?
        {
            self.adopt_map(common).await?;
        }
        Ok(())
    }

    async fn work(
        self: Arc<Self>,
        memory: &mut Memory,
        placement: &Placement,
        join: Option<&Address>,
    ) -> Result<()> {
        // Before the report, which fails while the first set is down.
        let must_yield = self.node.topology().take_wish_to_flush();
        self.watch_frozen(memory, placement);
        let stage = self.node.topology().authority().authority.stage;
        if placement.own == FIRST && stage == Stage::Serving {
            self.plan(memory, placement).await?;
        } else if memory.begins_round() {
            let hints = Vec::from_iter(join.map(|http| Advertised { http: http.clone(), resp: None }));
            let asked = match stage {
                Stage::Refused => Ok(()),
                Stage::Serving => self.report_and_confirm(placement, join).await,
                _ if placement.own == FIRST => self.succeed_first(placement).await,
                _ => self.ask_for_grant(placement, &hints).await,
            };
            self.node.access().note_first_set_asked();
            asked?;
        }
        let Some(placement) = self.node.topology().placement().filter(|_| !self.node.topology().is_fenced())
        else {
            return Ok(());
        };
        if !placement.map.sets.contains_key(&placement.own) {
            return self.stand_by(memory, &placement).await;
        }
        self.cancel_moves(memory, &placement, must_yield).await?;
        let size = (self.node.storage().stats().max_bytes, placement.map.weights());
        if memory.size != size {
            memory.size = size;
            self.withdraw_failure(placement.own);
        }
        self.begin_to_take(memory);
        self.sweep(memory).await;
        Ok(())
    }

    /// The work of the first set: makes sure that its map is the current one, and then plans moves.
    async fn plan(self: &Arc<Self>, memory: &mut Memory, placement: &Placement) -> Result<()> {
        // A new primary waits until all sets have reported. One of them may know a newer map.
        let has_waited = memory.leads_since.get_or_insert_with(Instant::now).elapsed() >= SILENCE_MAX;
        let mut sets = placement.map.sets.keys().copied();
        match self.node.topology().is_fenced() {
            // An old map may lack whole sets, so a copy waits in any case.
            true if has_waited && sets.all(|set| self.is_heard(set) || self.is_lost(set)) => {
                self.confirm_map().await
            }
            false if has_waited || sets.all(|set| self.is_heard(set)) => {
                self.rebalance(&mut memory.rebalance).await
            }
            _ => Ok(()),
        }
    }

    /// Reports, and fences this set if it is refused as a clone, or lifts its fence if it is accepted.
    async fn report_and_confirm(&self, placement: &Placement, join: Option<&Address>) -> Result<()> {
        let reported = self.report_to_first(placement, join).await;
        if let Some(refusal) = reported.as_ref().err().filter(|error| error.code() == Code::Fork) {
            self.node.topology().note_conflict(refusal.detail());
            self.node.log().wait_for(self.node.topology().set_fenced(true)?).await?;
        }
        reported?;
        self.heard.lock().insert(FIRST, Instant::now());
        self.confirm_map().await
    }

    /// Lifts the fence of a copy, whose map is now known to be current.
    async fn confirm_map(&self) -> Result<()> {
        if self.node.topology().is_fenced() {
            self.node.log().wait_for(self.node.topology().set_fenced(false)?).await?;
            tracing::info!(
                "the cluster has confirmed the map of this replica set, which now serves its keys"
            );
        }
        Ok(())
    }

    /// The addresses of this set's nodes, if all of them know their host.
    pub(super) fn own_nodes(&self) -> Option<Vec<Advertised>> {
        // A name that is only a port does not parse. A Redis port without a host is on the host of HTTP.
        self.own_names()
            .iter()
            .map(|name| name.seen_from(name.http.parse::<Address>().ok()?.host()))
            .collect()
    }

    /// Notes since when slots are frozen, and reports those that stay so.
    fn watch_frozen(&self, memory: &mut Memory, placement: &Placement) {
        let since = |id: &u64| (*id, memory.frozen.get(id).copied().unwrap_or_else(Instant::now));
        memory.frozen = placement.frozen.iter().map(since).collect();
        if memory.frozen.values().all(|since| since.elapsed() <= FROZEN_MAX) {
            memory.thawing = None;
        } else if memory.thawing.is_none() {
            let progress = self
                .node
                .monitor()
                .operations
                .begin(Kind::SlotMove, format!("ending a move from set {}", placement.own));
            progress.block("its slots are unavailable until the first set answers", None);
            memory.thawing = Some(progress);
        }
    }

    /// Asks the first set to cancel a move of this one that is in the way of a flush, or that its new set does not continue.
    async fn cancel_moves(&self, memory: &Memory, placement: &Placement, must_yield: bool) -> Result<()> {
        for (id, listed) in &placement.map.moves {
            let why = if memory.frozen.get(id).is_some_and(|since| since.elapsed() > FROZEN_MAX) {
                "another replica set does not take over the slots that this one has frozen"
            } else if memory.released == Some(*id) {
                "another replica set does not fetch its entries"
            } else if must_yield && [listed.from, listed.to].contains(&placement.own) {
                "a client flushes this replica set"
            } else {
                continue;
            };
            tracing::warn!("a move is cancelled, because {why}, move={id}");
            self.consult(placement, &Request::End(*id)).await?;
        }
        Ok(())
    }

    fn begin_to_take(self: &Arc<Self>, memory: &mut Memory) {
        // If the move has failed, its entries must be swept.
        if memory.taking.take_if(|taking| taking.is_finished()).is_some() {
            memory.kept = None;
        }
        let Some(placement) = self.node.topology().placement().filter(|_| memory.taking.is_none()) else {
            return;
        };
        let Some((mut id, listed)) = placement.coming() else { return };
        let (cluster, placement, listed) = (self.clone(), placement.clone(), listed.clone());
        // From now on entries of these slots are here.
        memory.kept = None;
        memory.taking = Some(tokio::spawn(async move {
            if let Err(error) = cluster.take(&placement, &mut id).await {
                tracing::warn!(
                    "slots were not taken over, and will be tried again, from={}: {error}",
                    listed.from
                );
                cluster.setbacks().set_reason(placement.own, Some(error.detail().to_owned()));
                // If this fails, the old set asks for it.
                if let Err(error) = cluster.consult(&placement, &Request::End(id)).await {
                    tracing::warn!("the first replica set has not cancelled the move yet: {error}");
                }
                // The first set may be down, or run a release without a backoff.
                tokio::join!(cluster.tell_old_set(&placement, &listed), tokio::time::sleep(PAUSE));
            } else {
                cluster.withdraw_failure(placement.own);
            }
            cluster.news.notify_one();
        }));
    }

    /// Forgets why the last move to this set has failed.
    fn withdraw_failure(&self, own: u16) {
        if self.setbacks().set_reason(own, None) {
            self.node.topology().note_shortage(None);
        }
    }

    /// Removes the entries of slots that this set does not have. While slots come, their move does that.
    async fn sweep(self: &Arc<Self>, memory: &mut Memory) {
        if let Some(sweeping) = memory.sweeping.take_if(|sweeping| sweeping.is_finished())
            && !matches!(sweeping.await, Ok(true))
        {
            memory.kept = None;
        }
        // A move that begins after this check begins a new attempt, which ends the sweep.
        let Some(placement) =
            self.node.topology().placement().filter(|placement| placement.coming().is_none())
        else {
            return;
        };
        let kept = placement.owned();
        let is_clean = memory.kept.as_ref() == Some(&kept);
        if is_clean || memory.sweeping.is_some() {
            return;
        }
        memory.kept = Some(kept.clone());
        let (cluster, attempt) = (self.clone(), self.attempt());
        memory.sweeping = Some(tokio::spawn(async move {
            let swept = cluster.drop_keys(attempt, Arc::new(move |key| !kept.has(slot_of(key))), None).await;
            swept
                .inspect_err(|error| tracing::info!("entries of other replica sets are still here: {error}"))
                .is_ok()
        }));
    }
}
