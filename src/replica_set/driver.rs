//! Starts and stops this node as a member of a replica set.
//!
//! All its tasks run in separate threads, so that client load cannot cause an election.

use std::{collections::BTreeMap, io, sync::Arc};

use emberkeep_client::internal::{Address, PeerKey};
use emberkeep_storage::{
    Lsn,
    internal::{
        ledger::{Found, Ledger},
        random::{Random, os_seed},
    },
};
use futures_util::FutureExt;
use tokio::{
    runtime::Handle,
    sync::mpsc::UnboundedReceiver,
    task::{JoinHandle, spawn_blocking},
    time::{sleep, timeout},
};

use super::{
    elections,
    handlers::PeerHandlers,
    health::{
        polling,
        publish::{self, Publisher},
        removal,
    },
    membership::{addresses, bootstrap::Hello, healing, newcomers, rejoin},
    proposer::Proposer,
    raft::{
        Consensus, Executor, Group, Suffrage,
        ledger::{self, NoLedger},
    },
    read_index, settings,
    state_machine::EngineData,
    timing::{PROMOTE_EVERY, STEP_DOWN_POLL, Timing, ticks},
    transport::{
        links::{Links, Network, Sockets},
        peer_server::{Answer, Members},
    },
    upgrade, warmth,
    zones::steering,
};
use crate::{
    error::{Code, Error, Result},
    node::{
        Node, Role,
        role::{Decision, Member, Membership},
    },
};

/// A running member. Dropping it stops it as if the process were killed.
pub(crate) struct Driver {
    handlers: Arc<PeerHandlers>,
    /// The task that follows the elections.
    conductor: JoinHandle<()>,
    executor: Executor,
}

/// How this node takes part in its set.
#[derive(Clone, Debug)]
pub(crate) struct Start {
    /// This node's description of itself.
    pub hello: Hello,
    /// This node, as the others know it.
    pub me: Member,
    /// The members, if this node founds the set.
    pub founds: Option<BTreeMap<u64, Member>>,
    pub timing: Timing,
    /// Where to look for members that do not answer.
    pub peers: Vec<Address>,
    /// The port of `--sentinel-port`.
    pub sentinel: Option<u16>,
    /// The values of `--redeliver`, which all members need.
    pub redeliver: Vec<String>,
    /// Writes may ask for the level ONE.
    pub allows_one: bool,
}

impl Start {
    /// A start with the default flags.
    pub(crate) fn new(hello: Hello, me: Member, founds: Option<BTreeMap<u64, Member>>) -> Start {
        let (timing, peers, sentinel, redeliver, allows_one) = Default::default();
        Start { hello, me, founds, timing, peers, sentinel, redeliver, allows_one }
    }
}

impl Driver {
    /// Starts the member. Its engine was opened as a replica and has not followed a primary yet, or is a primary that founds the set.
    ///
    /// # Errors
    /// If the ledger cannot be read, or does not fit the data.
    pub(crate) fn start(node: &Arc<Node>, key: Option<PeerKey>, start: Start) -> io::Result<Driver> {
        let network = Arc::new(Sockets::new(key));
        if node.storage().is_memory_only() {
            return Driver::start_on(node, start, (NoLedger, Found::default()), network);
        }
        let ledger = open_ledger(node).map_err(|error| io::Error::other(error.detail().to_owned()))?;
        Driver::start_on(node, start, ledger, network)
    }

    /// Starts the member with an open ledger, on any network.
    pub(super) fn start_on(
        node: &Arc<Node>,
        Start { hello, me, founds, timing, peers, sentinel, redeliver, allows_one }: Start,
        ledger: (impl ledger::Ledger, Found),
        network: Arc<dyn Network>,
    ) -> io::Result<Driver> {
        if allows_one {
            node.log().replication().leader_lease().allow_one();
        }
        // An empty directory is incomplete until it has copied the data.
        node.log().replication().set_complete(hello.has_data || founds.is_some());
        node.topology().load_recovery_plan().map_err(|error| io::Error::other(error.detail().to_owned()))?;
        let executor = Executor::start(network.has_sockets())?;
        let runtime = executor.handle();
        let (proposer, proposed) = Proposer::new(node.log().replication().leader_lease().clone());
        let proposer = Arc::new(proposer);
        if node.log().role() == Role::Replica {
            node.engine().join(proposer.clone());
        }
        let data = Arc::new(EngineData::new(node.clone(), proposer.clone()));
        let links = Arc::new(Links::new(network, data.clone(), timing));
        let mut founded = founds.unwrap_or_default();
        // The terms of Raft begin with 1, but the data may already have LSNs of higher terms.
        let base = node.storage().stats().term;
        founded.values_mut().for_each(|member| member.base = member.base.max(base));
        // A founder with data begins alone. The Raft log does not contain that data, so the others have to copy it first.
        let invited = match hello.has_data {
            true => founded.extract_if(.., |id, _| *id != hello.id).collect(),
            false => BTreeMap::new(),
        };
        let run = Random::from_seed(os_seed()?).next_u64();
        let handlers = runtime.block_on(async {
            let consensus =
                Consensus::start((hello.id, me), timing, ledger, data.clone(), links.clone()).await?;
            if !founded.is_empty() {
                consensus.form(founded).await?;
            }
            Ok::<_, io::Error>(Arc::new(PeerHandlers::new(
                node.clone(),
                consensus,
                data.clone(),
                links,
                run,
                (sentinel, redeliver),
            )))
        })?;
        node.live().share_settings(Arc::<PeerHandlers>::downgrade(&handlers));
        node.config().share_gate(Arc::<PeerHandlers>::downgrade(&handlers));
        node.topology().share_zones(Arc::<PeerHandlers>::downgrade(&handlers));
        let own = Arc::downgrade(&handlers);
        handlers.consensus.decide_suffrage_by(move |id| {
            own.upgrade().map_or(Suffrage::Unknown, |own| own.layout().suffrage(id, &own.links.reports))
        });
        if let Err(error) = node.live().apply_settings() {
            tracing::warn!("this member does not use the settings of its set: {error}");
        }
        // Publishes the first view before clients are served.
        Publisher::new(handlers.clone(), hello.clone()).publish();
        let consensus = &handlers.consensus;
        consensus.time_syncs(node.traffic().ledger_sync_times.clone());
        runtime.spawn(welcome(handlers.clone(), invited).boxed());
        runtime.spawn(propose(node.clone(), consensus.clone(), proposer, proposed).boxed());
        runtime.spawn(data.clone().abandon_stuck_replies().boxed());
        runtime.spawn(data.watch_room().boxed());
        runtime.spawn(polling::collect(handlers.clone()).boxed());
        runtime.spawn(publish::publish(handlers.clone(), hello).boxed());
        runtime.spawn(removal::notice_removal(handlers.clone()).boxed());
        runtime.spawn(elections::give_way(handlers.clone()).boxed());
        runtime.spawn(addresses::search(handlers.clone(), peers).boxed());
        runtime.spawn(addresses::adopt(handlers.clone()).boxed());
        runtime.spawn(settings::keep(handlers.clone()).boxed());
        runtime.spawn(rejoin::replace_restarted(handlers.clone()).boxed());
        runtime.spawn(healing::trim_when_voting(handlers.clone()).boxed());
        runtime.spawn(steering::steer(handlers.clone()).boxed());
        runtime.spawn(read_index::serve(handlers.clone()).boxed());
        runtime.spawn(upgrade::follow(handlers.clone()).boxed());
        runtime.spawn(warmth::share_hits(handlers.clone()).boxed());
        runtime.spawn(warmth::share_access_state(handlers.clone()).boxed());
        let conductor = runtime.spawn(elections::follow(handlers.clone()).boxed());
        Ok(Driver { handlers, conductor, executor })
    }

    pub(super) fn inner(&self) -> &PeerHandlers {
        &self.handlers
    }

    /// The runtime in which the member answers requests.
    pub(super) fn runtime(&self) -> &Handle {
        self.executor.handle()
    }

    /// Answers the requests of other members and operators.
    pub(crate) fn answers(&self) -> Arc<dyn Answer> {
        self.handlers.clone()
    }

    /// Serves the connections of the other members.
    pub(crate) fn members(&self) -> Members {
        Members::on(self.runtime().clone(), self.answers())
    }

    /// Before a clean stop: hands the leadership to another member, if this one leads. No confirmed write is lost, and no write
    /// that waits for a majority.
    pub(crate) async fn hand_over(&self) {
        if self.handlers.leads().is_some()
            && let Err(why) = self.handlers.hand_over(None).await
        {
            tracing::warn!("this primary has not handed over: {why}");
        }
    }

    /// Stops taking part. The engine writes all committed groups, and can be closed afterwards.
    pub(crate) async fn stop(&self) {
        self.conductor.abort();
        // A running conductor would take the end of openraft for a failure, and halt the log.
        while !self.conductor.is_finished() {
            sleep(STEP_DOWN_POLL).await;
        }
        let data = self.handlers.data.clone();
        data.stop_waiting();
        let resigned = spawn_blocking(move || data.resign()).await;
        if let Ok(Err(error)) = resigned {
            tracing::warn!("this member did not step down cleanly: {error}");
        }
        if let Err(error) = self.handlers.consensus.stop().await {
            tracing::warn!("this member has not closed its ledger: {error}");
        }
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        self.handlers.data.leave();
        self.handlers.data.stop_waiting();
    }
}

impl std::fmt::Debug for Driver {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Driver")
    }
}

/// Opens the ledger of this member, and creates it the first time. A ledger that is missing later is an error: the member would
/// have forgotten its votes, and could lead without confirmed writes.
fn open_ledger(node: &Node) -> Result<(Ledger, Found)> {
    let (vfs, data_dir) = (node.storage().vfs(), node.storage().data_dir());
    let decision = Decision::load(&*vfs, data_dir)?;
    let membership = decision.membership.clone().unwrap_or_default();
    if membership.has_ledger && !Ledger::exists(&*vfs, data_dir).map_err(Error::from_engine)? {
        let what = "this member has lost its votes and latest writes, because the folder `set` is \
                    missing: restore it; or empty the whole directory and put the node in its old place with \
                    `cluster add`; or, if it is the last one, run `cluster recover`";
        return Err(Error::new(Code::CorruptRecord, format!("{what}, dir={}", data_dir.display())));
    }
    let opened = Ledger::open(vfs.clone(), data_dir).map_err(Error::from_engine)?;
    if !membership.has_ledger {
        // This flag must be durable before the member votes or confirms a write.
        Decision { membership: Some(Membership { has_ledger: true, ..membership }), ..decision }
            .save(&*vfs, data_dir)?;
    }
    Ok(opened)
}

/// Proposes the engine's groups. [`EngineData`] reports to the proposer when one is committed.
async fn propose(
    node: Arc<Node>,
    consensus: Consensus,
    proposer: Arc<Proposer>,
    mut proposed: UnboundedReceiver<(u64, Group)>,
) {
    while let Some((term, group)) = next_proposal(&node, &proposer, &mut proposed).await {
        let last = Lsn(group.last);
        let is_wanted = || proposer.wants(term, last);
        if consensus.propose(term, group, is_wanted).await.is_err() && is_wanted() {
            proposer.leave();
        }
    }
}

/// Waits for the next group. If commits are slow, fetches it from the engine, so that no write waits for two round trips.
async fn next_proposal(
    node: &Node,
    proposer: &Proposer,
    proposed: &mut UnboundedReceiver<(u64, Group)>,
) -> Option<(u64, Group)> {
    while let Some(pause) = proposer.ahead_every() {
        if let Ok(proposal) = timeout(pause, proposed.recv()).await {
            return proposal;
        }
        let stored = *node.log().replication().leader_lease().stored().borrow();
        // The waiting clients learn of a halted log.
        node.engine().propose_inline(Some(stored)).ok();
    }
    proposed.recv().await
}

/// Invites the other members, and then looks after all new ones.
async fn welcome(handlers: Arc<PeerHandlers>, invited: BTreeMap<u64, Member>) {
    let (mut told, mut is_first) = (String::new(), true);
    // Until then a founder's writes bypass Raft.
    while !handlers.node.log().is_member() {
        sleep(STEP_DOWN_POLL).await;
    }
    while !invited.is_empty()
        && let Err(why) = invite(&handlers, &invited).await
    {
        // Just after the start it is normal that this member does not lead yet.
        if std::mem::replace(&mut is_first, false) {
            tracing::debug!("the other members cannot copy the data yet: {why}");
        } else if why != told {
            tracing::warn!("the other members cannot copy the data yet: {why}");
            told = why;
        }
        ticks(PROMOTE_EVERY).await;
    }
    newcomers::look_after(handlers).await;
}

async fn invite(handlers: &PeerHandlers, invited: &BTreeMap<u64, Member>) -> std::result::Result<(), String> {
    let _closed = handlers.admit_all(invited).await.map_err(|error| error.detail().to_owned())?;
    handlers.consensus.invite(invited.clone()).await.map_err(|error| error.to_string())
}
