//! Answers the messages of openraft, requests of other members, and commands of operators.

use std::{collections::BTreeMap, pin::Pin, sync::Arc};

use bytes::{Buf, Bytes};
use emberkeep_client::internal::Address;
use emberkeep_storage::Lsn;
use futures_util::future::join_all;
use serde_json::Value;
use tokio::{sync::Notify, task::spawn_blocking, time::Instant};

use super::{
    health::{disk::Disk, standing::Standing},
    identity::is_healed_from,
    membership::joining::Newcomers,
    raft::{Consensus, Data as _, Role, uid},
    state_machine::EngineData,
    timing::{LEVEL_ALL_MAX, LEVEL_ALL_WITH_PROGRESS_MAX},
    transport::{
        kinds::{
            ACCESS_STATE, CAN_UPGRADE, CAN_UPGRADE_TO, CHANGE, EXPORT_AGE, HITS, MESSAGE, MESSAGE_WITH_TIME,
            READ_INDEX, REPORT, RETIRE, STATUS, SYNC, UPGRADE, UPGRADE_TO, WAIT,
        },
        links::{Lane, Links},
        peer_server::{Answer, Answering, Changing, Reporting, Respond},
    },
    zones::{lag::LastLags, layout::Layout},
};
use crate::{
    error::{Code, Error, Result},
    export::ExportName,
    node::{Node, role::Member, run_blocking},
    sync::{Mutex, MutexGuard},
};

/// The request is valid, but the set cannot carry it out now.
pub(super) fn unable(why: impl ToString) -> Error {
    Error::new(Code::Behind, why.to_string())
}

/// The state with which this member answers other members and operators.
pub(crate) struct PeerHandlers {
    pub(super) node: Arc<Node>,
    pub(super) consensus: Consensus,
    pub(super) data: Arc<EngineData>,
    pub(super) links: Arc<Links>,
    /// The port of `--sentinel-port`.
    pub(super) sentinel: Option<u16>,
    /// The values of `--redeliver`.
    pub(super) redeliver: Vec<String>,
    /// Wakes the task that publishes the view.
    pub(super) news: Notify,
    /// Held while the format is upgraded, and while a node joins that may not read the latest format.
    pub(super) gate: tokio::sync::Mutex<()>,
    pub(super) last_lags: LastLags,
    pub(super) newcomers: Newcomers,
    /// The recovery attempt for which this member has stopped. Locked while a recovery changes the directory.
    pub(super) recovery: tokio::sync::Mutex<Option<u64>>,
    standing: Mutex<Standing>,
}

impl PeerHandlers {
    /// Creates the handlers. `run` identifies this process.
    pub(super) fn new(
        node: Arc<Node>,
        consensus: Consensus,
        data: Arc<EngineData>,
        links: Arc<Links>,
        run: u64,
        (sentinel, redeliver): (Option<u16>, Vec<String>),
    ) -> PeerHandlers {
        let standing = Standing::new(consensus.id(), run, consensus.timing(), consensus.has_history());
        consensus.set_ballot(standing.ballot());
        let (news, gate, last_lags, recovery) = Default::default();
        PeerHandlers {
            node,
            consensus,
            data,
            links,
            sentinel,
            redeliver,
            news,
            gate,
            last_lags,
            newcomers: Newcomers::default(),
            recovery,
            standing: Mutex::new(standing),
        }
    }

    pub(super) fn standing(&self) -> MutexGuard<'_, Standing> {
        self.standing.lock()
    }

    /// The disk of this member, under the ledger and under the engine.
    pub(super) fn disk(&self) -> Disk {
        self.consensus.disk().and(self.data.disk(!self.consensus.is_backlog_at_limit()))
    }

    /// Asks the ledger to reserve disk space for a long write, unless the next snapshot needs that space.
    pub(super) fn reserve(&self, bytes: u64) {
        if bytes <= self.node.engine().longest_spared() {
            self.consensus.reserve(bytes);
        }
    }

    /// The longest write for which this member has a reserve, or can spare one.
    pub(super) fn reservable(&self) -> u64 {
        self.consensus.reserved().max(self.node.engine().longest_spared())
    }

    pub(super) fn layout(&self) -> Layout {
        Layout::of(self.node.topology(), &self.consensus, &self.links.reports)
    }

    /// Makes all applied entries durable in the log of the engine.
    pub(super) async fn sync_data(&self) -> Result<()> {
        let data = self.data.clone();
        run_blocking(move || data.sync().map(drop).map_err(unable)).await
    }

    /// Waits until a member has applied the entries up to this index.
    async fn reach(&self, to: (u64, &Member), index: u64) -> Result<()> {
        let begun = Instant::now();
        loop {
            let asked = Instant::now();
            let Err(why) =
                self.links.call(to, Lane::Waits, WAIT, index.to_le_bytes().to_vec(), LEVEL_ALL_MAX).await
            else {
                return Ok(());
            };
            let timing = self.consensus.timing();
            let report = self.links.reports.fresh().remove(&to.0).and_then(|answered| answered.report);
            let is_working = report.is_some_and(|report| {
                u128::from(report.idle_ms) < timing.election.as_millis() && !report.disk.is_blocked(timing)
            });
            if !is_working || asked.elapsed() < LEVEL_ALL_MAX || begun.elapsed() > LEVEL_ALL_WITH_PROGRESS_MAX
            {
                return Err(unable(format!("{}: {why}", to.1.name)));
            }
        }
    }

    /// Sends a question to all other members at once. Returns the answers that come in time, by the ids of the members.
    pub(super) async fn call_others(&self, kind: u8, request: &[u8]) -> BTreeMap<u64, Bytes> {
        let (others, within) = (self.consensus.others(), self.consensus.timing().election);
        let call = |(id, member): (&u64, &Member)| {
            self.links.call((*id, member), Lane::Questions, kind, request.to_vec(), within)
        };
        let answers = join_all(others.iter().map(call)).await;
        others.into_keys().zip(answers).filter_map(|(id, answer)| Some((id, answer.ok()?))).collect()
    }

    /// Asks the other members for their status. Those that do not answer are left out.
    pub(super) async fn ask_all(&self) -> BTreeMap<u64, Value> {
        let answers = self.call_others(STATUS, &[]).await.into_iter();
        answers.filter_map(|(id, answer)| Some((id, serde_json::from_slice(&answer).ok()?))).collect()
    }

    /// The status from the leader, which is newer than its last report.
    async fn ask_leader(&self) -> Option<Value> {
        let Role::Follower { leader: Some((id, leader)) } = self.consensus.roles().now() else { return None };
        if !self.consensus.has_leader() || self.standing().fault.is_some() {
            return None;
        }
        let answer = self
            .links
            .call((id, &leader), Lane::Questions, STATUS, vec![], self.links.reports.patience(id))
            .await;
        serde_json::from_slice(&answer.ok()?).ok()
    }
}

impl Answer for PeerHandlers {
    fn id(&self) -> u64 {
        self.consensus.id()
    }

    fn status(&self) -> Reporting<'_> {
        Box::pin(async { self.ask_leader().await.unwrap_or_else(|| self.own_status()) })
    }

    fn add(&self, node: Address, replaces: Option<String>) -> Changing<'_> {
        Box::pin(self.add_node(node, replaces))
    }

    fn replace_dead(&self, spare: Address, dead: String) -> Changing<'_> {
        Box::pin(self.add_spare(spare, dead))
    }

    fn own_spares(&self) -> Vec<Address> {
        self.unused_newcomers()
    }

    fn remove(&self, name: String) -> Changing<'_> {
        Box::pin(self.remove_node(name))
    }

    fn transfer(&self, name: String) -> Changing<'_> {
        Box::pin(async move { self.hand_over(Some(&name)).await })
    }

    fn leads(&self) -> Option<u64> {
        // Not the term of the last election: the engine may not lead in it yet.
        self.data.leads()
    }

    fn confirm(&self, term: u64) -> Pin<Box<dyn Future<Output = bool> + Send + '_>> {
        Box::pin(self.consensus.confirm(term))
    }

    fn announce_commit(&self) {
        self.consensus.announce_commit();
    }

    fn silent(&self) -> Vec<String> {
        let silent = self.consensus.silent().unwrap_or_default();
        let members = self.consensus.members().into_iter();
        members.filter(|(id, _)| silent.contains(id)).map(|(_, member)| member.name).collect()
    }

    fn replaceable(&self) -> Vec<String> {
        let (voters, mut lost) = (self.consensus.voters(), self.silent());
        let (members, layout) = (self.consensus.members(), self.layout());
        let is_needed = |id: &u64| match layout.remote.contains(id) {
            // If its whole zone is silent, only the link may be down.
            true => layout
                .zones
                .iter()
                .any(|(other, zone)| layout.zones.get(id) == Some(zone) && !self.consensus.has_lost(*other)),
            // With an odd number of voters, a silent member without a vote is only left over from a command.
            false => voters.len().is_multiple_of(2),
        };
        let is_lost =
            |id: &u64| !voters.contains(id) && !self.newcomers.has(*id) && self.consensus.has_lost(*id);
        let is_healing = |old: &u64| members.keys().any(|id| is_healed_from(*id, *old));
        lost.extend(
            members.keys().filter(|id| is_lost(id) && is_needed(id) && !is_healing(id)).map(|id| uid(*id)),
        );
        lost
    }

    fn reach_all(&self) -> Changing<'_> {
        Box::pin(async {
            self.consensus.announce_commit();
            let last = self.consensus.last_index();
            let (others, voters) = (self.consensus.others(), self.consensus.voters());
            let voters = others.iter().filter(|(id, _)| voters.contains(id));
            join_all(voters.map(|(id, member)| self.reach((*id, member), last))).await.into_iter().collect()
        })
    }

    fn check_export(&self, name: ExportName, needs_all: bool) -> Changing<'_> {
        Box::pin(self.compare_exports(name, needs_all))
    }

    fn number_above(&self, lsn: Lsn) -> Changing<'_> {
        Box::pin(async move {
            let term = self.data.leads().ok_or_else(|| Error::invalid("this member does not lead"))?;
            self.data.number_above(term, self.consensus.base(), lsn).await
        })
    }
}

impl Respond for PeerHandlers {
    fn answer(&self, kind: u8, mut request: Bytes) -> Answering<'_> {
        Box::pin(async move {
            let cut = |_| "the message is cut off".to_owned();
            let time = match kind {
                HITS | ACCESS_STATE => {
                    // This call locks stripes, which a script may hold.
                    let node = self.node.clone();
                    let noted = spawn_blocking(move || match kind {
                        HITS => node.receive_hits(&request),
                        _ => node.receive_access_state(&request),
                    });
                    return noted.await.map(|()| vec![]).map_err(|error| error.to_string());
                }
                STATUS => return Ok(self.own_status().to_string().into_bytes()),
                REPORT => {
                    if let Ok(bytes) = request.try_get_u64_le() {
                        self.reserve(bytes);
                    }
                    return serde_json::to_vec(&self.report()).map_err(|error| error.to_string());
                }
                CHANGE => {
                    let change = serde_json::from_slice(&request).map_err(|error| error.to_string())?;
                    let outcome =
                        self.store_change(change).await.map_err(|error| error.detail().to_owned())?;
                    return serde_json::to_vec(&outcome).map_err(|error| error.to_string());
                }
                CAN_UPGRADE | CAN_UPGRADE_TO | UPGRADE | UPGRADE_TO => {
                    return self.answer_upgrade(kind, &request).await;
                }
                READ_INDEX => return self.read_index(Lsn(request.try_get_u64_le().map_err(cut)?)).await,
                EXPORT_AGE => {
                    return self.answer_export_age(&request).await.map_err(|error| error.detail().to_owned());
                }
                RETIRE => {
                    let retired = self.retire(request.try_get_u64_le().map_err(cut)?).await;
                    return retired.map(|()| vec![]).map_err(|error| error.detail().to_owned());
                }
                WAIT | SYNC => {
                    self.consensus.wait_for(request.try_get_u64_le().map_err(cut)?, LEVEL_ALL_MAX).await?;
                    if kind == SYNC {
                        self.sync_data().await.map_err(|error| error.detail().to_owned())?;
                    }
                    return Ok(vec![]);
                }
                MESSAGE_WITH_TIME => Some(request.try_get_u64_le().map_err(cut)?),
                MESSAGE => None,
                // A newer release may have more requests.
                _ => return Err(format!("this release does not support this request, kind={kind}")),
            };
            if self.links.is_fenced() {
                return Err(crate::replica_set::transport::links::FENCED.to_owned());
            }
            Ok(self.consensus.answer(request, time).await)
        })
    }

    fn receiving(&self, kind: u8) {
        if matches!(kind, MESSAGE | MESSAGE_WITH_TIME) {
            self.consensus.note_entries();
        }
    }
}
