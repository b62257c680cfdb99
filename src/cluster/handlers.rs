//! Answers the requests of other replica sets.

use std::{
    collections::{BTreeMap, BTreeSet},
    future::Future,
    pin::Pin,
    sync::Arc,
    time::Duration,
};

use emberkeep_client::internal::{Address, slot_of};
use emberkeep_storage::internal::Role;
use futures_util::future::join_all;
use tokio::{
    runtime::Handle,
    sync::{Notify, Semaphore},
    time::{Instant, sleep},
};

use super::{
    hints::{Hint, Hints},
    message::{Named, Reply, Report, Request},
    outgoing::Export,
    setbacks::Setbacks,
    sets::{Transport, ask, check_reachable},
};
use crate::{
    authority::{self, Decision, Event, Incarnation},
    error::{Code, Error, Result},
    node::{
        Node,
        cluster::ClusterMetadata,
        replication::{Advertised, show_id},
        upgrade::too_new,
    },
    placement::{FIRST, Map, Placement},
    replica_set::{OwnSet, message},
    sync::Mutex,
};

/// How long a move waits for the zones without votes. Its slots may be frozen meanwhile.
const REMOTE_SYNC_MAX: Duration = Duration::from_millis(1200);
/// A set that has been silent for this time takes part in no new move.
pub(super) const SILENCE_MAX: Duration = Duration::from_secs(5);
const FORGET_POLL: Duration = Duration::from_millis(50);

/// This node as a part of a cluster, or before it joins one.
pub struct Cluster {
    pub(super) node: Arc<Node>,
    pub(super) set: Arc<OwnSet>,
    pub(super) transport: Arc<dyn Transport>,
    /// The overview closes a connection after a short wait, which must not fail other requests.
    pub(super) overview_transport: Arc<dyn Transport>,
    /// The runtime of `driver`.
    pub(super) runtime: Handle,
    /// Wakes the driver.
    pub(super) news: Notify,
    pub(super) export: Mutex<Option<Export>>,
    pub(super) setbacks: Mutex<Setbacks>,
    /// On the first set: when each other set last reported. On another: when the first set last accepted its report.
    pub(super) heard: Mutex<BTreeMap<u16, Instant>>,
    /// On the first set: the nodes that have last asked for a grant, by their sets.
    pub(super) candidates: Mutex<BTreeMap<u16, Vec<Advertised>>>,
    /// On a fenced first set: the sets that an operator has given up, and that it does not wait for.
    lost: Mutex<BTreeSet<u16>>,
    pub(super) memory: Arc<Semaphore>,
    /// Counts the attempts to take slots over. Work for an earlier one may still run in another thread.
    pub(super) attempts: Arc<Mutex<u64>>,
    pub(super) hints: Hints,
    /// The number of slots of this set, if it has no keys of others.
    pub(super) settled_slots: Mutex<Option<usize>>,
    /// Spares that were given to replica sets.
    pub(super) given: Mutex<BTreeMap<String, Instant>>,
    /// After this time a spare takes the place of a node that does not answer. `None`: never.
    pub(super) replace_after: Option<Duration>,
    /// A planted bug, which the simulation must find.
    #[cfg(test)]
    pub(super) bug: Option<super::tests::Bug>,
}

impl std::fmt::Debug for Cluster {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Cluster")
    }
}

impl Cluster {
    pub(super) fn new(
        transport: Arc<dyn Transport>,
        hints: Hints,
        node: Arc<Node>,
        set: Arc<OwnSet>,
        runtime: Handle,
    ) -> Cluster {
        let (news, export, setbacks, heard, attempts) = Default::default();
        Cluster {
            node,
            set,
            overview_transport: transport.clone(),
            transport,
            runtime,
            news,
            export,
            setbacks,
            heard,
            candidates: Mutex::default(),
            lost: Mutex::default(),
            memory: message::memory(),
            attempts,
            hints,
            given: Mutex::default(),
            settled_slots: Mutex::default(),
            replace_after: None,
            #[cfg(test)]
            bug: None,
        }
    }

    /// The latest hints of all nodes.
    pub fn hints(&self) -> Vec<Hint> {
        self.hints.list()
    }

    /// Whether a node of the cluster answers the others. `None`: this one has not heard from any other node yet.
    pub fn is_up(&self, node: &Address) -> Option<bool> {
        self.hints.is_up(node)
    }

    /// Whether this node is the primary of its set.
    pub(super) fn leads(&self) -> bool {
        self.node.log().role() == Role::Primary
    }

    /// The nodes of this set as they name themselves, the primary first.
    pub(super) fn own_names(&self) -> Vec<Named> {
        let named = |node: &Advertised| Named {
            http: node.http.to_string(),
            resp: node.resp.as_ref().map(Address::to_string),
        };
        let nodes: Vec<Named> = self.node.log().replica_set().nodes().into_iter().map(named).collect();
        let names = self.node.log().names();
        if nodes.is_empty() {
            vec![Named { http: names.http.clone(), resp: names.resp.clone() }]
        } else {
            nodes
        }
    }

    pub(super) fn data_set(&self) -> Result<String> {
        let data_set = self.node.engine().data_set().map_err(Error::from_engine)?;
        Ok(show_id(data_set.id))
    }

    /// Asks the set that keeps the map.
    pub(super) async fn ask_first(&self, placement: &Placement, request: &Request) -> Result<Reply> {
        if placement.own == FIRST {
            return self.reply(request.clone(), "localhost").await;
        }
        let nodes = placement.map.nodes(FIRST);
        let (reply, _) = ask(&*self.transport, nodes, Some(&placement.map.cluster), request).await?;
        Ok(reply)
    }

    /// Asks the first set, and adopts its decisions.
    pub(super) async fn consult(&self, placement: &Placement, request: &Request) -> Result<()> {
        self.adopt(placement, self.ask_first(placement, request).await?).await
    }

    /// Acts on a reply of the first set.
    pub(super) async fn adopt(&self, placement: &Placement, reply: Reply) -> Result<()> {
        match reply {
            Reply::Map(common) => self.adopt_map(common).await,
            // The first set was restored from a backup, or most of its nodes were lost.
            Reply::Behind => {
                if let Some(common) = self.node.topology().common().await? {
                    self.ask_first(placement, &Request::Learn(common)).await?;
                }
                match self.node.topology().is_fenced() {
                    true => {
                        Err(Error::new(Code::Behind, "the first set had an even older map than this one"))
                    }
                    false => Ok(()),
                }
            }
            _ => Ok(()),
        }
    }

    /// Adopts the decisions of the first set. Returns when they are in the log of this one.
    pub(super) async fn adopt_map(&self, common: ClusterMetadata) -> Result<()> {
        let own = self.placement()?.own;
        let (granted, nodes) = (common.granted(own).unwrap_or_default(), common.map.nodes(own).to_vec());
        let (decision, learnt) = self.node.topology().learn(common, None)?;
        if decision == Decision::Stop {
            return Err(self.stop_for(granted, &nodes).await);
        }
        self.node.log().wait_for(learnt).await?;
        self.news.notify_one();
        match decision {
            Decision::Wait | Decision::Refuse => Err(Error::new(
                Code::Behind,
                "the map comes from a replaced first set, or lacks this incarnation",
            )),
            _ => Ok(()),
        }
    }

    /// `host`: where the caller is.
    pub(super) fn reply<'a>(
        &'a self,
        request: Request,
        host: &'a str,
    ) -> Pin<Box<dyn Future<Output = Result<Reply>> + Send + 'a>> {
        // In a box, because this may recurse: the first set also asks itself.
        Box::pin(async move {
            if !self.leads() {
                return Ok(Reply::Ask(
                    self.node
                        .log()
                        .upstream()
                        .map(|up| Advertised { http: up.primary, resp: up.resp })
                        .into_iter()
                        .collect(),
                ));
            }
            let placement = self.node.topology().placement();
            if placement.as_ref().is_some_and(|placement| placement.is_awaited()) {
                return Err(Error::new(Code::Behind, "this replica set waits to join a cluster itself"));
            }
            let is_for_first = !matches!(
                request,
                Request::Freeze(_)
                    | Request::Learn(_)
                    | Request::Trial { set: FIRST, .. }
                    | Request::Announce { .. }
                    | Request::Upgrade
                    | Request::UpgradeTo(_)
                    | Request::CanUpgradeTo(_)
                    | Request::SyncRemote
            );
            if let Some(placement) =
                placement.as_ref().filter(|placement| is_for_first && placement.own != FIRST)
            {
                return Ok(Reply::Ask(placement.map.nodes(FIRST).to_vec()));
            }
            let seen = |nodes: &[Named]| Vec::from_iter(nodes.iter().filter_map(|node| node.seen_from(host)));
            match request {
                Request::Join {
                    data_set,
                    nodes,
                    asked,
                    max_key,
                    max_value,
                    format_max,
                    is_lone,
                    incarnation,
                } => {
                    let format = self.node.config().format_version();
                    if format_max < format {
                        return Err(Error::invalid(too_new(format, format_max)));
                    }
                    self.check_limits(max_key, max_value)?;
                    if is_lone {
                        self.check_lone(&data_set)?;
                    }
                    self.join((&data_set, incarnation), seen(&nodes), &asked).await
                }
                Request::Report(report) => self.note(&report, seen(&report.nodes), false).await,
                Request::Grant(report) => self.note(&report, seen(&report.nodes), true).await,
                Request::Trial { set, nodes } => {
                    // A fenced first set may have stale addresses. A fenced later set must answer, because it waits for the caller.
                    if set != FIRST {
                        self.node.topology().refuse_fenced()?;
                    }
                    self.trial(set, &seen(&nodes)).await.map(Reply::Trial)
                }
                Request::Announce { incarnation, nodes } => self.promise(incarnation, seen(&nodes)).await,
                Request::Restart(id) => self.decide(|placement| placement.map.restart(id)).await,
                Request::Complete(id) => {
                    self.decide(|placement| {
                        let listed = placement.map.moves.get(&id);
                        // The first set must not give its own slots away before it has frozen them.
                        if listed.is_some_and(|listed| listed.from != FIRST) || placement.frozen.contains(&id)
                        {
                            self.setbacks().complete(&mut placement.map, id);
                        }
                    })
                    .await
                }
                Request::End(id) => {
                    self.decide(|placement| self.setbacks().cancel(&mut placement.map, id)).await
                }
                Request::Freeze(id) => self.freeze(id).await,
                Request::SyncRemote => {
                    Ok(Reply::Synced(self.sync_own_remote().await.map_err(|error| error.detail().to_owned())))
                }
                Request::Users(next) => Ok(self.answer_users(next, None).await),
                Request::UsersBy(next, by) => Ok(self.answer_users(next, Some(&by)).await),
                Request::UsersRevision => self.users_revision().await,
                Request::Rules(change, by) => Ok(self.answer_rules(change, by).await),
                Request::Inherit => self.node.live().inheritance().map(Reply::Inheritance),
                Request::Spare => Ok(Reply::Spare(self.give_spare(None).await)),
                Request::SpareIn(zone) => Ok(Reply::Spare(self.give_spare(Some(&zone)).await)),
                Request::Upgrade => Ok(Reply::Upgraded(Ok(()))),
                Request::UpgradeTo(version) => {
                    Ok(Reply::upgraded(self.node.config().upgrade_format_to(version).await))
                }
                Request::CanUpgradeTo(version) => {
                    Ok(Reply::upgraded(self.node.config().check_upgrade(version).await))
                }
                Request::Learn(common) => {
                    self.check_map(&common).await?;
                    self.adopt_map(common).await.map(|()| Reply::Nothing)
                }
            }
        })
    }

    fn check_limits(&self, max_key: u64, max_value: u64) -> Result<()> {
        let own = self.node.storage().settings();
        let (own_key, own_value) = (own.max_key_bytes as u64, own.max_value_bytes as u64);
        if (max_key, max_value) == (own_key, own_value) {
            return Ok(());
        }
        let what = "all replica sets of a cluster need the same longest key and value";
        Err(Error::invalid(format!("{what}, here={own_key},{own_value} there={max_key},{max_value}")))
    }

    /// Refuses a single node if keys would move to it from a replicated set. One that is listed only repeats its request.
    fn check_lone(&self, data_set: &str) -> Result<()> {
        let placement = self.node.topology().placement();
        let mut sets = placement.iter().flat_map(|placement| placement.map.sets.values());
        let is_replicated = self.own_names().len() > 1 || sets.clone().any(|set| set.nodes.len() > 1);
        if !is_replicated || sets.any(|set| set.data_set == data_set) {
            return Ok(());
        }
        Err(Error::invalid(
            "the cluster replicates its keys, and those that move to a single node would be on one disk only: start three nodes with \
             --peers and --join; or add this one to a set, with an empty directory, --peers and `cluster add`; or accept that risk \
             with --allow-unreplicated",
        ))
    }

    async fn join(
        &self,
        (data_set, incarnation): (&str, Incarnation),
        nodes: Vec<Advertised>,
        asked: &Address,
    ) -> Result<Reply> {
        if self.node.storage().is_memory_only() {
            let what = "the first set of a cluster keeps its map on disks: start it without --memory-only";
            return Err(Error::invalid(what));
        }
        let own = self.data_set()?;
        if own == data_set {
            let what = "this node has the data of the cluster already: a set that joins begins with empty directories";
            return Err(Error::invalid(what));
        }
        let is_listed =
            |placement: Arc<Placement>| placement.map.sets.values().any(|set| set.data_set == data_set);
        if !self.node.topology().placement().is_some_and(is_listed) {
            check_reachable(&*self.transport, &nodes).await?;
        }
        let own_nodes: Vec<_> =
            self.own_names().iter().filter_map(|node| node.seen_from(asked.host())).collect();
        let (number, barrier) = self.node.topology().admit(incarnation, |placement| {
            let found =
                || Placement { own: FIRST, map: Map::of_one(own, own_nodes.clone()), frozen: [].into() };
            let map = &mut placement.get_or_insert_with(found).map;
            // A set that is listed has found this one at another address.
            if map.sets.values().any(|set| set.data_set == data_set) {
                map.report(FIRST, own_nodes.clone());
            }
            map.join(data_set, 1, nodes).map_err(Error::invalid)
        })?;
        self.node.log().wait_for(barrier).await?;
        self.news.notify_one();
        Ok(Reply::Joined(number, self.committed_map().await?))
    }

    /// Changes the weight of a set, and so its share of the slots. Only the first set can.
    ///
    /// # Errors
    /// `InvalidArgument` for an unknown set or an invalid weight; `Behind` if a set that is to leave does not answer; `CacheFull`
    /// if its keys do not fit elsewhere; the errors of a write.
    pub async fn weigh(&self, number: u16, weight: u32) -> Result<()> {
        if weight == 0 && self.placement()?.map.sets.contains_key(&number) && !self.is_heard(number) {
            let what = "this replica set does not answer, so its keys cannot move: start it; if it is lost for good, run `cluster forget`";
            return Err(Error::new(Code::Behind, format!("{what}, number={number}")));
        }
        if weight == 0 {
            self.check_removal(number).await?;
        }
        self.change(|placement| placement.map.weigh(number, weight).map_err(Error::invalid)).await
    }

    /// Sends the decisions of this set, the first, to all sets that answer. Without this they would ask within a second.
    pub async fn tell_all(&self) {
        self.tell(|set| self.is_heard(set)).await;
    }

    pub(super) async fn tell(&self, is_told: impl Fn(u16) -> bool) {
        let (Some(placement), Ok(Some(common))) =
            (self.node.topology().placement(), self.node.topology().common().await)
        else {
            return;
        };
        let map = &placement.map;
        let others = map.sets.iter().filter(|(number, _)| **number != FIRST && is_told(**number));
        let told = others.map(|(_, set)| {
            let request = Request::Learn(common.clone());
            async move { ask(&*self.transport, &set.nodes, Some(&map.cluster), &request).await.ok() }
        });
        join_all(told).await;
    }

    /// Removes a set that is lost for good, with all entries that only it had. Only the first set can.
    ///
    /// # Errors
    /// `InvalidArgument` if the set answers, or cannot be removed; the errors of a write.
    pub async fn forget(&self, number: u16) -> Result<()> {
        if self.is_heard(number) {
            let what =
                "this replica set answers: give it the weight 0, and stop it when it has no slots any more";
            return Err(Error::invalid(format!("{what}, number={number}")));
        }
        let placement = self.placement()?;
        if self.node.topology().is_fenced() {
            self.lost.lock().insert(number);
            // A new first set removes it with its first map.
            let deadline = Instant::now() + SILENCE_MAX;
            while self.node.topology().authority().is_waiting() && Instant::now() < deadline {
                sleep(FORGET_POLL).await;
            }
            if placement.map.sets.contains_key(&number)
                && !self.committed_map().await?.map.sets.contains_key(&number)
            {
                return Ok(());
            }
            let what = "the first set no longer waits for this set, and may remove it unless it answers: if `cluster status` still lists it \
                        when the first set is ready, repeat the command";
            return Err(Error::new(Code::Behind, format!("{what}, number={number}")));
        }
        // Entries may be left here from the time before these slots moved away.
        if let Some(lost) = placement.map.sets.get(&number) {
            let slots = lost.slots.clone();
            self.drop_keys(self.attempt(), Arc::new(move |key| slots.has(slot_of(key))), None).await?;
        }
        self.change(|placement| placement.map.forget(number).map_err(Error::invalid)).await
    }

    /// Whether another set has reported to this one, the first, recently.
    pub(super) fn is_heard(&self, set: u16) -> bool {
        set == FIRST || self.last_heard(set).is_some()
    }

    /// The time of the last report between the two sets, if that is recent.
    pub(super) fn last_heard(&self, set: u16) -> Option<Instant> {
        self.heard.lock().get(&set).copied().filter(|at| at.elapsed() < SILENCE_MAX)
    }

    /// Notes that another set answers. If an operator has given it up, that no longer holds.
    pub(super) fn note_heard(&self, set: u16) {
        self.heard.lock().insert(set, Instant::now());
        self.lost.lock().remove(&set);
    }

    pub(super) fn is_lost(&self, set: u16) -> bool {
        self.lost.lock().contains(&set)
    }

    /// Handles the report of another set with these nodes. `asks`: it is a new incarnation that needs its grant.
    async fn note(&self, report: &Report, nodes: Vec<Advertised>, asks: bool) -> Result<Reply> {
        let (placement, set, topology) = (self.placement()?, report.number, self.node.topology());
        let known = placement.map.sets.get(&set).filter(|known| known.data_set == report.data_set);
        let mut state = topology.authority();
        let event =
            Event::Report { set, from: report.incarnation, obeys: report.obeys, version: report.version() };
        let decision = authority::decide(&mut state, event);
        if asks {
            self.candidates.lock().insert(set, nodes.clone());
        }
        let listed = known.filter(|_| !asks && matches!(decision, Decision::Accept | Decision::Behind));
        if let Some(known) = listed {
            self.check_nodes((set, known), &nodes).await?;
            // The map of a restored cluster has no addresses, so this report is a join.
            if known.nodes.is_empty() {
                check_reachable(&*self.transport, &nodes).await?;
            }
        }
        if decision == Decision::Behind {
            return Ok(Reply::Behind);
        }
        if listed.is_some() || asks && topology.is_fenced() {
            self.note_heard(set);
        }
        // Any other answer would vouch for a map that may be stale.
        if decision == Decision::Wait || topology.is_fenced() {
            return Err(Error::new(
                Code::Behind,
                "the first set may have an outdated map, and waits for the other sets",
            ));
        }
        if asks && known.is_some() {
            return self.decide_grant(report, nodes).await;
        }
        if let Some(known) = listed {
            self.setbacks().set_reason(set, report.failure.clone());
            topology.hear_shortage(set, report.shortage.clone());
            if known.nodes != nodes {
                // A grant may have replaced the sender while its nodes were checked.
                let is_current = || authority::decide(&mut topology.authority(), event) == Decision::Accept;
                return self
                    .decide(|placement| {
                        if is_current() {
                            placement.map.report(set, nodes)
                        }
                    })
                    .await;
            }
        }
        match decision == Decision::Accept && state.version() == report.version() {
            true => Ok(Reply::Nothing),
            false => Ok(Reply::Map(self.committed_map().await?)),
        }
    }

    pub(super) fn placement(&self) -> Result<Arc<Placement>> {
        self.node.topology().placement().ok_or_else(no_cluster)
    }

    /// Changes the placement on the first set. Returns when the change is committed.
    async fn change(&self, change: impl FnOnce(&mut Placement) -> Result<()>) -> Result<()> {
        let ((), barrier) = self.node.topology().change_placement(|placement| {
            let placement = placement.as_mut().ok_or_else(no_cluster)?;
            change(placement)?;
            placement.frozen.retain(|id| placement.map.moves.contains_key(id));
            Ok(())
        })?;
        self.node.log().wait_for(barrier).await?;
        self.news.notify_one();
        Ok(())
    }

    /// Changes the placement on the first set, and returns the new map once it is committed.
    pub(super) async fn decide(&self, change: impl FnOnce(&mut Placement)) -> Result<Reply> {
        self.change(|placement| {
            change(placement);
            Ok(())
        })
        .await?;
        Ok(Reply::Map(self.committed_map().await?))
    }

    pub(super) async fn committed_map(&self) -> Result<ClusterMetadata> {
        self.node.topology().common().await?.ok_or_else(no_cluster)
    }

    /// Waits briefly until the zones without votes have all that this set has committed. Returns them.
    pub(super) async fn sync_own_remote(&self) -> Result<BTreeSet<String>> {
        let Some(set) = self.node.topology().zoned_set() else { return Ok(BTreeSet::new()) };
        set.sync_remote(REMOTE_SYNC_MAX).await
    }

    pub(super) fn report(&self, placement: &Placement) -> Result<Report> {
        let (state, number) = (self.node.topology().authority(), placement.own);
        Ok(Report {
            number,
            data_set: self.data_set()?,
            nodes: self.own_names(),
            epoch: state.epoch,
            shortage: self.node.topology().shortage(),
            failure: self.setbacks().reason(number),
            incarnation: state.authority.own,
            first: state.version().first,
            obeys: state.authority.obeys,
        })
    }
}

pub(super) fn no_cluster() -> Error {
    Error::new(Code::NoMember, "this node is in no cluster")
}
