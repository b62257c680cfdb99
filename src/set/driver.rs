//! Drives this node as a member of a replica set: applies each election to the engine.
//!
//! ```text
//! this member is elected   it applies all committed groups, then its engine begins a term and accepts writes
//! another member leads     the engine follows, and writes are forwarded to the leader
//! no majority answers      the engine accepts no writes, and reads are as old as the last contact
//! ```
//!
//! All of it runs in separate threads, so that client load cannot cause an election.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::Arc,
    time::Duration,
};

use emberkeep_client::PeerKey;
use emberkeep_storage::{
    ErrorKind, Lsn,
    ledger::{Found, Ledger},
};
use tokio::{
    runtime::Runtime,
    sync::mpsc::UnboundedReceiver,
    task::{JoinHandle, spawn_blocking},
    time::{Instant, sleep, timeout},
};

use super::{
    answers::{Answers, Links},
    data::EngineData,
    form::Hello,
    members::Answer,
    raft::{Consensus, Group, Lag, Role, Roles, Transport, uid},
    seat::Seat,
};
use crate::node::{
    Node,
    error::{Code, Error, Result},
    replication::{Advertised, REMOVED, Replica, ReplicaSet},
    role::{Decision, Formed, Member, Membership},
};

/// How often the age of this node's data is updated.
const TICK: Duration = Duration::from_millis(100);
/// How often the list of members is refreshed.
const GREET_EVERY: Duration = Duration::from_millis(500);
/// How often the followers receive the keys that were read.
const SHARE_EVERY: Duration = Duration::from_secs(1);
/// How often a follower asks the leader which members are silent.
const ASK_EVERY: Duration = Duration::from_secs(3);
/// Longer than any election, if a majority is there.
const NO_LEADER_MAX: Duration = Duration::from_secs(5);
/// A primary steps down after this time without an answer of a majority: two election time-outs.
const MAJORITY_SILENCE_MAX: Duration = Duration::from_secs(2);
/// A leader may be dead if a follower has not heard it for this time: three heartbeats are missing.
const SILENCE_MAX: Duration = Duration::from_millis(350);
/// Another member takes over within this time, or not at all.
const HANDED_OVER_MAX: Duration = Duration::from_secs(3);
/// Pause before a member whose engine cannot lead hands over: the number of terms is limited.
const CANNOT_LEAD_PAUSE: Duration = Duration::from_secs(1);
/// Pause before a new leader asks the members again.
const AGAIN: Duration = Duration::from_millis(20);

/// A running member. Dropping it stops it as if the process were killed.
pub struct Driver {
    answers: Arc<Answers>,
    /// The task that follows the elections.
    conductor: JoinHandle<()>,
    /// `None` only while it is dropped.
    runtime: Option<Runtime>,
}

/// How this node takes part in its set.
#[derive(Clone, Debug)]
pub struct Start {
    /// What it reports about itself.
    pub hello: Hello,
    /// This node, as the others know it.
    pub me: Member,
    /// The members, if this node founds the set.
    pub founds: Option<BTreeMap<u64, Member>>,
}

impl Driver {
    /// Starts the member. Its engine was opened as a replica, and has not followed a primary yet.
    ///
    /// # Errors
    /// If the ledger cannot be read, or does not fit the data.
    pub fn start(node: &Arc<Node>, key: Option<PeerKey>, start: Start) -> io::Result<Driver> {
        let ledger = open_ledger(node).map_err(|error| io::Error::other(error.detail().to_owned()))?;
        Driver::start_with(node, key, start, ledger, |links| links)
    }

    /// The same with an open ledger, and with another transport for the messages of openraft.
    pub(super) fn start_with(
        node: &Arc<Node>,
        key: Option<PeerKey>,
        start: Start,
        ledger: (Ledger, Found),
        transport: impl FnOnce(Arc<Links>) -> Arc<dyn Transport>,
    ) -> io::Result<Driver> {
        let Start { hello, me, founds } = start;
        // An empty directory is incomplete until it has copied the data.
        node.replication().set_complete(hello.has_data || founds.is_some());
        let runtime = tokio::runtime::Builder::new_multi_thread()
            // The tasks of one write wake each other about ten times. With two threads each wake-up is a system call, and a write
            // of a single client takes a fifth longer. More threads could also expose a race in this openraft release: the
            // stream of a deposed leader can carry a later commit position.
            .worker_threads(1)
            .thread_name("raft")
            .enable_all()
            .build()?;
        let (seat, proposed) = Seat::new();
        let seat = Arc::new(seat);
        node.engine().join(seat.clone());
        let data = Arc::new(EngineData::new(node.clone(), seat.clone()));
        let links = Arc::new(Links::new(key, data.clone()));
        let mut founded = founds.unwrap_or_default();
        // The terms of Raft begin with 1, but the data may already have LSNs of higher terms.
        let base = node.stats().term;
        founded.values_mut().for_each(|member| member.base = base);
        // A founder with data begins alone. The Raft log does not contain that data, so the others have to copy it first.
        let invited = match hello.has_data {
            true => founded.extract_if(.., |id, _| *id != hello.id).collect(),
            false => BTreeMap::new(),
        };
        let consensus = runtime.block_on(async {
            let consensus =
                Consensus::start(hello.id, me, ledger, data.clone(), transport(links.clone())).await?;
            if !founded.is_empty() {
                consensus.form(founded).await?;
            }
            Ok::<_, io::Error>(consensus)
        })?;
        runtime.spawn(welcome(consensus.clone(), invited));
        runtime.spawn(propose(consensus.clone(), seat, proposed));
        let conductor = runtime.spawn(follow_elections(consensus.clone(), data.clone(), node.clone()));
        let answers = Arc::new(Answers { consensus, data, links });
        runtime.spawn(publish_members(answers.clone(), node.clone(), hello));
        runtime.spawn(share_hits(answers.clone(), node.clone()));
        Ok(Driver { answers, conductor, runtime: Some(runtime) })
    }

    /// For tests that change the members.
    #[cfg(test)]
    pub(super) fn consensus(&self) -> &Consensus {
        &self.answers.consensus
    }

    /// Answers the requests of other members and operators.
    pub fn answers(&self) -> Arc<dyn Answer> {
        self.answers.clone()
    }

    /// Before a clean stop: hands the leadership to another member, if this one leads. No confirmed write is lost, and no write
    /// that waits for a majority.
    pub async fn hand_over(&self) {
        if self.answers.leads().is_some()
            && let Err(why) = self.answers.hand_over(None).await
        {
            tracing::warn!("this primary has not handed over: {why}");
        }
    }

    /// Stops taking part. The engine writes all committed groups, and can be closed afterwards.
    pub async fn stop(&self) {
        self.conductor.abort();
        // A running conductor would take the end of openraft for a failure, and halt the log.
        while !self.conductor.is_finished() {
            sleep(Duration::from_millis(1)).await;
        }
        let data = self.answers.data.clone();
        let resigned = spawn_blocking(move || data.resign()).await;
        if let Ok(Err(error)) = resigned {
            tracing::warn!("this member did not step down cleanly: {error}");
        }
        if let Err(error) = self.answers.consensus.stop().await {
            tracing::warn!("this member has not closed its ledger: {error}");
        }
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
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
    let (vfs, data_dir) = (node.vfs(), node.data_dir());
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
        // On disk before this member votes or confirms a write.
        Decision { membership: Some(Membership { has_ledger: true, ..membership }), ..decision }
            .save(&*vfs, data_dir)?;
    }
    Ok(opened)
}

/// Proposes the engine's groups. [`EngineData`] reports to the seat when one is committed.
async fn propose(consensus: Consensus, seat: Arc<Seat>, mut proposed: UnboundedReceiver<(u64, Group)>) {
    while let Some((term, group)) = proposed.recv().await {
        let last = Lsn(group.last);
        let is_wanted = || seat.wants(term, last);
        if consensus.propose(term, group, is_wanted).await.is_err() && is_wanted() {
            seat.leave();
        }
    }
}

/// Publishes the members, for clients and for nodes that join this set.
async fn publish_members(answers: Arc<Answers>, node: Arc<Node>, hello: Hello) {
    let (mut told, mut silent, mut roles) = (BTreeMap::new(), BTreeSet::new(), answers.consensus.roles());
    let (mut asked_at, mut had_leader_at, mut is_removed) = (Instant::now(), Instant::now(), false);
    let (mut last_role, mut elected_at) = (roles.now(), Instant::now());
    loop {
        let (role, members) = (roles.now(), answers.consensus.members());
        let known: BTreeMap<u64, Advertised> =
            members.iter().filter_map(|(id, member)| Some((*id, advertised(member)?))).collect();
        let replica = |(id, progress): (u64, Option<(Lsn, Lag)>)| {
            let (lsn, lag) = progress?;
            Some(Replica {
                at: known.get(&id)?.clone(),
                lsn: if lag.frames == 0 { node.stats().durable } else { lsn },
                behind_frames: lag.frames,
                behind_bytes: lag.bytes,
                behind: Some(Duration::from_millis(lag.ms)),
            })
        };
        let replicas = answers.consensus.progress().into_iter().filter_map(replica).collect();
        let voters = answers.consensus.voters().len();
        node.replication().set_members(ReplicaSet {
            voters,
            members: known,
            replicas,
            own: hello.id,
            silent: silent.clone(),
            is_removed,
            ..ReplicaSet::default()
        });
        if members != told && !members.is_empty() {
            told.clone_from(&members);
            // Named as the founder, because a new node can copy the data from any member.
            let set = Some(Formed { members, founder: hello.id });
            node.greeting().set(&Hello { set, ..hello.clone() });
        }
        if matches!(role, Role::Stopped { .. }) {
            return;
        }
        if answers.consensus.has_leader() {
            (had_leader_at, is_removed) = (Instant::now(), false);
        } else if had_leader_at.elapsed() > NO_LEADER_MAX {
            had_leader_at = Instant::now();
            is_removed = ask_why_nobody_leads(&answers, &told).await;
        }
        if role != last_role {
            (last_role, elected_at) = (role.clone(), Instant::now());
        }
        // A follower has to ask the leader for the silent members. After an election clients need them at once.
        let is_due = asked_at.elapsed() > ASK_EVERY || elected_at.elapsed() < ASK_EVERY;
        if is_due || matches!(role, Role::Leader { .. }) {
            (silent, asked_at) = (answers.silent_members().await, Instant::now());
        }
        let pause = if silent.is_empty() { GREET_EVERY } else { TICK };
        timeout(pause, roles.after(&role)).await.ok();
    }
}

/// Sends the followers the keys that were read, so that the next primary evicts the right entries.
async fn share_hits(answers: Arc<Answers>, node: Arc<Node>) {
    loop {
        sleep(SHARE_EVERY).await;
        let keys = node.sample_reads();
        if !keys.is_empty() && answers.leads().is_some() {
            answers.share_hits(&keys).await;
        }
    }
}

/// Logs why no leader is known. Returns whether this member was removed: it is not notified of that.
async fn ask_why_nobody_leads(answers: &Answers, members: &BTreeMap<u64, Member>) -> bool {
    let (own, said) = (answers.consensus.id(), answers.ask_all().await);
    let has_other_members = |status: &serde_json::Value| {
        let nodes = status["nodes"].as_array();
        !status["primary"].is_null()
            && nodes.is_some_and(|nodes| nodes.iter().all(|node| node["uid"] != uid(own)))
    };
    if said.values().any(has_other_members) {
        tracing::warn!("{REMOVED}");
        return true;
    }
    let listed = members.iter().map(|(id, member)| {
        let state = if *id == own || said.contains_key(id) { "answers" } else { "silent" };
        format!("{} at {} {state}", member.name, member.http)
    });
    let (size, listed) = (members.len(), listed.collect::<Vec<_>>().join(", "));
    tracing::warn!(
        "nothing can be written, because this replica set has no primary: {} of its {size} nodes answer, {} are needed; {listed}",
        said.len() + 1,
        size / 2 + 1,
    );
    false
}

/// Invites the other members, and makes added members voters when they have the data. The primary that added them may be dead.
async fn welcome(consensus: Consensus, invited: BTreeMap<u64, Member>) {
    let mut told = String::new();
    while !invited.is_empty()
        && let Err(error) = consensus.invite(invited.clone()).await
    {
        // Just after the start it is normal that this member does not lead yet.
        let why = error.to_string();
        if !told.is_empty() && why != told {
            tracing::warn!("the other members cannot copy the data yet: {why}");
        }
        told = why;
        sleep(GREET_EVERY).await;
    }
    loop {
        if let Err(error) = consensus.promote_learners().await {
            tracing::debug!("a new member does not vote yet: {error}");
        }
        sleep(GREET_EVERY).await;
    }
}

async fn follow_elections(consensus: Consensus, data: Arc<EngineData>, node: Arc<Node>) {
    let mut roles = consensus.roles();
    loop {
        let role = roles.now();
        match &role {
            Role::Leader { term } => {
                node.replication().elected(None);
                lead(&consensus, &data, *term, role.clone(), &mut roles).await;
                resign(&data).await;
            }
            Role::Follower { leader } => {
                resign(&data).await;
                let primary = leader.as_ref().and_then(|(_, member)| advertised(member));
                if let Some(primary) = &primary {
                    tracing::info!("this member follows {}", primary.http);
                }
                tokio::select! {
                    _ = roles.after(&role) => {}
                    () = follow(&consensus, &node, primary) => {}
                    () = consensus.follow_time(leader.as_ref()) => {}
                }
            }
            Role::Stopped { cause } => {
                // A failed write is final: the server stops, and reports the cause.
                node.run_thread(|| panic!("this member of the replica set has stopped: {cause}"));
                return;
            }
        }
    }
}

/// Leads until another member does, or no majority answers. Returns early if it cannot begin.
async fn lead(consensus: &Consensus, data: &Arc<EngineData>, term: u64, role: Role, roles: &mut Roles) {
    // When an entry of this term is committed, everything that was committed before is applied.
    let is_settled = tokio::select! {
        settled = consensus.commit_barrier() => settled.is_ok(),
        _ = roles.after(&role) => false,
    };
    if !is_settled || roles.now() != role {
        return sleep(AGAIN).await;
    }
    consensus.agree_on_time().await;
    let (leads, base) = (data.clone(), consensus.base());
    let mut leading = spawn_blocking(move || leads.lead(term, base));
    let begun = tokio::select! {
        begun = &mut leading => begun,
        () = is_over(consensus, &role, roles) => {
            data.leave();
            leading.await
        }
    };
    match begun {
        Ok(Ok(())) => tracing::info!("this member is the primary now, term={term}"),
        Ok(Err(error)) => {
            tracing::warn!("this member does not become the primary, term={term}: {error}");
            // Its engine cannot lead, perhaps for a long time. Another member can.
            if error.kind() != ErrorKind::Unconfirmed {
                sleep(CANNOT_LEAD_PAUSE).await;
                if let Some(successor) = consensus.successor()
                    && let Err(error) = consensus.hand_over(successor).await
                {
                    tracing::warn!("this member cannot hand over either: {error}");
                }
            }
            return sleep(AGAIN).await;
        }
        Err(panic) => tracing::error!("this member does not become the primary: {panic}"),
    }
    leads_until_it_is_over(consensus, data, &role, roles).await;
    // At once: it must not answer reads any more, and its index may hold lost writes.
    resign(data).await;
    if roles.now() == role && is_alone(consensus) {
        tracing::warn!(
            "most members do not answer this primary: it takes no writes until they do, term={term}"
        );
        while roles.now() == role && is_alone(consensus) {
            sleep(TICK).await;
        }
    }
}

/// Waits until this member no longer leads, or has not heard a majority for [`MAJORITY_SILENCE_MAX`].
async fn is_over(consensus: &Consensus, role: &Role, roles: &mut Roles) {
    loop {
        tokio::select! {
            _ = roles.after(role) => return,
            () = sleep(TICK) => if is_alone(consensus) { return },
        }
    }
}

/// The same for a member that accepts writes. Also returns if a hand-over ended its run and no other member took over: then it
/// has to begin again.
async fn leads_until_it_is_over(
    consensus: &Consensus,
    data: &Arc<EngineData>,
    role: &Role,
    roles: &mut Roles,
) {
    let idle = async {
        let mut idle = Duration::ZERO;
        while idle < HANDED_OVER_MAX {
            sleep(TICK).await;
            idle = if data.leads().is_some() { Duration::ZERO } else { idle + TICK };
        }
    };
    tokio::select! {
        () = is_over(consensus, role, roles) => {}
        () = idle => {}
    }
}

/// Whether this leader has lost its majority. openraft continues to lead then, but the others may have elected another leader.
fn is_alone(consensus: &Consensus) -> bool {
    consensus.since_quorum().is_some_and(|silence| silence > MAJORITY_SILENCE_MAX)
}

async fn resign(data: &Arc<EngineData>) {
    let data = data.clone();
    if let Ok(Err(error)) = spawn_blocking(move || data.resign()).await {
        tracing::error!("this member cannot follow: {error}");
    }
}

/// Reports to the node who leads, and how old its data is. A silent leader counts as none, so that requests wait for the next
/// one.
async fn follow(consensus: &Consensus, node: &Node, primary: Option<Advertised>) {
    let replication = node.replication();
    loop {
        let silence = consensus.since_leader();
        let primary = primary.as_ref().filter(|_| silence.is_some_and(|silence| silence < SILENCE_MAX));
        if node.upstream().map(|upstream| upstream.primary) != primary.map(|primary| primary.http.clone()) {
            replication.elected(primary.cloned());
        }
        let since_current = consensus.since_current();
        if since_current.is_some() {
            replication.set_complete(true);
        }
        if let (Some(primary), Some(silence)) = (primary, silence) {
            let at = |since| node.monotonic().saturating_sub(since);
            let (heard_at, current_at) = (Some(at(silence)), since_current.map(at));
            replication.report(&primary.http, |upstream| {
                (upstream.heard_at, upstream.current_at) = (heard_at, current_at);
            });
        }
        sleep(TICK).await;
    }
}

fn advertised(member: &Member) -> Option<Advertised> {
    let resp = member.resp.as_ref().and_then(|resp| resp.parse().ok());
    Some(Advertised { http: member.http.parse().ok()?, resp })
}
