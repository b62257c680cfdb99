//! Decides whether a survivor acts on its stored plan, after its startup has loaded the data.
//!
//! A founder acts only in the restart that the coordinator has ordered, and only if the other site is still lost. The founder of the
//! first set is the *decider*, and its election is the irreversible step of the whole recovery. The other founders wait for its first
//! frame, and each other survivor waits for that of its own founder.
//!
//! Until another survivor has joined it, only the founder knows of its election, and the old set may return unaware. So a founder that
//! restarts in that time checks again, and does not start if both sets may have taken writes.
//!
//! A survivor that does not act is a member of its old set, with its ledger. Unless it is a founder, it keeps asking, and restarts if
//! it was only late.

use std::{sync::Arc, time::Duration};

use emberkeep_client::internal::Address;
use emberkeep_storage::Lsn;
use futures_util::future::join_all;
use tokio::time::{Instant, sleep};

use super::{
    inquiry::{Absence, Answers, Inquiry, Nodes},
    planning::sign_of_life,
};
use crate::{
    error::{Code, Error, Result},
    node::{
        Node,
        operations::{Kind, UNDO_AFTER},
        recovery::{Proposal, RecoveryPlan, Survivor},
        replication::show_id,
        run_blocking,
    },
    replica_set::{driver::Start, has_formed, recover_again, take_new_seat},
};

const CHECKING: &str = "checks that the other site is still lost";
const STARTUP_POLL: Duration = Duration::from_millis(200);
const WATCH_POLL: Duration = Duration::from_secs(1);
/// A survivor that founds no set waits this long for a founder that is not starting. Meanwhile it holds up the next recovery.
const SILENCE_MAX: Duration = Duration::from_secs(5);
/// A founder waits this long for old nodes that are starting. The other survivors wait for it until [`UNDO_AFTER`].
const OLD_STARTUP_MAX: Duration = Duration::from_secs(10);

/// The outcome of a stored plan, as a survivor sees it.
#[derive(Debug, PartialEq, Eq)]
enum Outcome {
    /// This survivor may act. Unless it is a founder, its set keeps the log up to this frame.
    Founded(Option<u64>),
    /// The founder that this survivor waits for is starting, with this progress.
    Coming(String),
    Unknown,
    Undone,
}

/// Changes `start` if this member takes its seat in a recovered set. `mandate`: as `Topology::mandate` before the restart. Blocks the
/// thread.
///
/// # Errors
/// If the data directory cannot be read or written; `InvalidArgument` if it would replace a set that has returned; `Behind` if
/// that is unknown, because an old node is starting.
pub(crate) async fn settle(
    node: &Node,
    nodes: &dyn Nodes,
    start: &mut Start,
    mandate: Option<u64>,
    waiting: impl Fn(String),
) -> Result<()> {
    node.topology().load_proposal()?;
    let is_due = |stored: &Arc<Proposal>| {
        stored.plan.former_ids.contains(&start.hello.id) && !node.topology().has_outgrown(stored)
    };
    if let Some(proposal) = node.topology().proposal().filter(is_due) {
        let plan = &proposal.plan;
        match decide(node, nodes, &proposal, mandate, &waiting).await {
            Ok(founded_at) => {
                take_new_seat(node, &proposal, founded_at).await?;
                (start.hello.id, start.hello.set) = (plan.id, Some(plan.set.clone()));
                start.me = plan.set.members[&plan.id].clone();
                start.founds = (plan.is_founder() && !proposal.is_accepted).then(|| plan.set.members.clone());
                return Ok(());
            }
            Err(why) => {
                tracing::warn!("this member stays in its set, and does not continue a recovery: {why}")
            }
        }
    }
    // A founder that has crashed just after its check has no authority any more, and waits for the next recovery.
    node.topology().load_recovery_plan()?;
    if start.founds.is_some()
        && node.topology().pending_recovery(start.hello.id).is_some()
        && !has_formed(node)?
    {
        start.founds = None;
    }
    let is_founded = |stored: &Arc<Proposal>| {
        stored.is_accepted && stored.plan.is_founder() && stored.plan.id == start.hello.id
    };
    if let Some(proposal) = node.topology().proposal().filter(is_founded)
        && has_formed(node)?
    {
        waiting(CHECKING.to_owned());
        let Inquiry { answers, .. } = await_old_nodes(nodes, &proposal).await.map_err(|why| {
            let what = "this member has founded a set whose recovery is not complete";
            Error::new(
                Code::Behind,
                format!("{what}, and {why}. Wait for it or stop it, and start this node again"),
            )
        })?;
        check_lost(&proposal.plan, &data_set_of(node)?, &answers).map_err(|why| {
            Error::invalid(format!(
                "this member has founded a set whose recovery is not complete, and {why}. To keep the old set, move this \
                 directory aside, start the node empty, and add it with `cluster add`. To continue the recovery and lose \
                 the later writes of the old set, stop its nodes in the other zones, and start this node again"
            ))
        })?;
    }
    Ok(())
}

/// Returns the content of [`Outcome::Founded`], or why this survivor stays in its set.
async fn decide(
    node: &Node,
    nodes: &dyn Nodes,
    proposal: &Proposal,
    mandate: Option<u64>,
    waiting: impl Fn(String),
) -> Result<Option<u64>, String> {
    let plan = &proposal.plan;
    if proposal.is_accepted {
        return Ok(Some(plan.lsn));
    }
    if !plan.is_founder() {
        return await_founder(nodes, plan, waiting).await;
    }
    if mandate != Some(plan.id) {
        return Err("it was interrupted".to_owned());
    }
    if !plan.is_decider() {
        await_founder(nodes, plan, &waiting).await?;
    }
    waiting(CHECKING.to_owned());
    check_authority(node, nodes, proposal).await.map(|()| None)
}

/// Refuses if the set of this founder works without the survivors. The decider checks every set.
async fn check_authority(node: &Node, nodes: &dyn Nodes, proposal: &Proposal) -> Result<(), String> {
    let plan = &proposal.plan;
    let inquiry = match plan.is_decider() {
        true => await_old_nodes(nodes, proposal).await?,
        // The election of the decider makes old nodes restart.
        false => ask_old_nodes(nodes, proposal).await,
    };
    inquiry.check_refusals()?;
    let own = data_set_of(node).map_err(|error| error.to_string())?;
    let listed =
        plan.cluster.iter().filter(|_| plan.is_decider()).flat_map(|(_, common)| common.map.sets.values());
    let mut data_sets = listed.map(|set| &set.data_set).chain([&own]);
    data_sets.try_for_each(|data_set| check_lost(plan, data_set, &inquiry.answers))
}

/// Asks all nodes, and keeps the answers of those that have not accepted this recovery.
async fn ask_old_nodes(nodes: &dyn Nodes, proposal: &Proposal) -> Inquiry {
    let (plan, zone) = (&proposal.plan, proposal.plan.zone());
    let mut inquiry = Inquiry::of(nodes, [&proposal.known[..], &plan.nodes].concat()).await;
    inquiry.answers.retain(|(_, member)| !has_accepted(member, plan));
    for (_, Survivor { id, primary, zones, .. }) in &mut inquiry.answers {
        // A primary in this zone may have stopped for this recovery. If not, it answers for itself.
        primary.take_if(|primary| primary != id && zones.get(primary).is_some_and(|its| its == zone));
    }
    inquiry
}

/// As [`ask_old_nodes`], but waits for those that are starting. They may have taken writes since the report.
async fn await_old_nodes(nodes: &dyn Nodes, proposal: &Proposal) -> Result<Inquiry, String> {
    let since = Instant::now();
    loop {
        let inquiry = ask_old_nodes(nodes, proposal).await;
        let Some((_, why)) = inquiry.starting.iter().find(|(at, _)| proposal.awaits(at)) else {
            return Ok(inquiry);
        };
        if since.elapsed() > OLD_STARTUP_MAX {
            return Err(format!("an old node is starting, which may have later writes: {why}"));
        }
        sleep(WATCH_POLL).await;
    }
}

fn check_lost(plan: &RecoveryPlan, data_set: &str, answers: &Answers) -> Result<(), String> {
    let sign = sign_of_life(plan.zone(), data_set, answers);
    sign.map_or(Ok(()), |(why, _)| Err(format!("a set is not lost any more, because {why}")))
}

fn data_set_of(node: &Node) -> Result<String> {
    Ok(show_id(node.engine().data_set().map_err(Error::from_engine)?.id))
}

/// Returns the content of [`Outcome::Founded`].
async fn await_founder(
    nodes: &dyn Nodes,
    plan: &RecoveryPlan,
    waiting: impl Fn(String),
) -> Result<Option<u64>, String> {
    let (mut last, mut since) = (String::new(), Instant::now());
    loop {
        // The other survivors are asked only if the founder is silent, because they may be hundreds.
        let is_silent = since.elapsed() > SILENCE_MAX;
        let outcome = match outcome(nodes, plan, &[]).await {
            Outcome::Unknown if is_silent => outcome(nodes, plan, &plan.nodes).await,
            outcome => outcome,
        };
        match outcome {
            Outcome::Founded(at) => return Ok(at),
            Outcome::Undone => return Err("it was undone".to_owned()),
            Outcome::Coming(progress) if progress != last => {
                waiting(format!("waits for the founder of a recovery: {progress}"));
                (last, since) = (progress, Instant::now());
            }
            Outcome::Coming(_) if since.elapsed() < UNDO_AFTER => {}
            Outcome::Unknown if !is_silent => {}
            // A founder gets no second attempt, and the decider is silent while it stops.
            Outcome::Unknown if plan.is_founder() && since.elapsed() < UNDO_AFTER => {}
            _ => return Err("its founder has not begun".to_owned()),
        }
        sleep(STARTUP_POLL).await;
    }
}

/// Asks the founder that this survivor waits for, the decider, and these witnesses.
async fn outcome(nodes: &dyn Nodes, plan: &RecoveryPlan, witnesses: &[Address]) -> Outcome {
    let (Some(founder), Some(decider)) = (plan.founder(), plan.decider()) else { return Outcome::Undone };
    let mut asked = if plan.is_founder() { vec![decider] } else { vec![founder, decider] };
    asked.dedup();
    let answers = join_all(asked.iter().chain(witnesses).map(|at| nodes.inspect(at))).await;
    let is_proof = |member: &&Survivor| {
        (plan.set.members.contains_key(&member.id) || plan.is_founder() && has_accepted(member, plan))
            && plan.has_begun_by(Lsn(member.lsn))
    };
    let has_stayed = |founder: &Survivor| !founder.is_stopped && !has_accepted(founder, plan);
    match (answers.iter().flatten().find(is_proof), &answers[0]) {
        (Some(_), _) if plan.is_founder() => Outcome::Founded(None),
        (Some(member), _) => Outcome::Founded(member.founded_at.or(Some(plan.lsn))),
        _ if answers[..asked.len()].iter().flatten().any(has_stayed) => Outcome::Undone,
        (_, Err(Absence::Starting(progress))) => Outcome::Coming(progress.clone()),
        (_, Ok(awaited)) if has_accepted(awaited, plan) => Outcome::Coming("it is being elected".to_owned()),
        _ => Outcome::Unknown,
    }
}

fn has_accepted(member: &Survivor, plan: &RecoveryPlan) -> bool {
    let clusters = member.common.as_ref().zip(plan.cluster.as_ref());
    plan.set.members.contains_key(&member.id)
        || clusters.is_some_and(|(its, (_, planned))| its.map.cluster == planned.map.cluster)
}

/// Follows the recovery that the startup of the member with this id has found, until it is complete or undone.
pub(crate) async fn watch(node: Arc<Node>, nodes: impl Nodes, id: u64) {
    let Some(proposal) = node.topology().proposal() else { return };
    let plan = &proposal.plan;
    if proposal.is_accepted && plan.id == id {
        return await_completion(node, plan).await;
    }
    let is_open = || {
        node.topology().proposal().is_some_and(|stored| stored.plan.id == plan.id)
            && !node.topology().has_outgrown(&proposal)
    };
    if plan.is_founder() || !plan.former_ids.contains(&id) {
        return;
    }
    let name = &plan.set.members[&plan.id].name;
    let progress =
        node.monitor().operations.begin(Kind::Recovery, format!("recovering {name} in zone {}", plan.zone()));
    progress.block("the founder of its new set has not begun", Some(recover_again(plan.zone())));
    while is_open() {
        match outcome(&nodes, plan, &plan.nodes).await {
            Outcome::Founded(_) if is_open() => return node.topology().request_restart(),
            Outcome::Undone => return,
            _ => sleep(WATCH_POLL).await,
        }
    }
}

/// Names a set that has not followed the decider. The map has no address of a set that the recovery has given up.
async fn await_completion(node: Arc<Node>, plan: &RecoveryPlan) {
    let description = format!("recovering zone {}", plan.zone());
    // Until then the member reports for itself.
    while node.topology().pending_recovery(plan.id).is_some() {
        sleep(STARTUP_POLL).await;
    }
    let progress = plan.is_decider().then(|| node.monitor().operations.begin(Kind::Recovery, description));
    let late = || {
        let is_listed = |set: u16| {
            node.topology().placement().is_none_or(|placement| !placement.map.nodes(set).is_empty())
        };
        let mut sets = node.monitor().zones_of_sets().into_iter();
        sets.find(|(set, zones)| zones.policy.revision < plan.policy.revision && is_listed(*set))
    };
    while let Some((set, _)) = late() {
        if let Some(progress) = &progress {
            let problem = format!("set {set} has not begun; first stop its nodes in other zones, if any run");
            progress.block(problem, Some(recover_again(plan.zone())));
        }
        sleep(STARTUP_POLL).await;
    }
    drop(progress);
    // While the proposal is stored, each startup of a founder looks for the old set.
    let voters = || node.monitor().set_state().zones.members.iter().filter(|member| member.votes).count();
    while plan.is_founder() && plan.set.members.len() > 1 && voters() < 2 {
        sleep(STARTUP_POLL).await;
    }
    if let Err(error) = run_blocking(move || node.topology().remove_accepted_proposal()).await {
        tracing::debug!("the proposal of a complete recovery stays: {error}");
    }
}
