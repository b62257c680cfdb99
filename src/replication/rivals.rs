//! Looks for another node that takes writes for the same data: before the promotion of a read replica, and after it.

use std::future::pending;

use emberkeep_client::internal::{Address, PeerKey};
use emberkeep_storage::internal::Role;
use futures_util::future::{OptionFuture, join_all};
use tokio::time::{sleep, timeout};

use super::{
    failover::{AGAIN, ASKS_REPLICAS, WAITS_FOR_PRIMARY, check_map, is_same},
    peer::{
        ANSWERS_WITHIN,
        NoReply::{self, Lost, NotReady, Refused},
        Peer, status_of,
    },
    sources::{has_same_data, third_nodes},
    status::Status,
};
use crate::node::{
    Node,
    replication::{HandOver, TakeOverAnswer},
    role::sources::Sources,
};

/// The answer to a promotion without a handover: the strongest reason to expect two primaries, or else `outcome`. A promotion that
/// goes ahead is announced.
pub(super) async fn judge(
    node: &Node,
    followed: &Peer,
    key: Option<&PeerKey>,
    outcome: HandOver,
) -> TakeOverAnswer {
    // First, so that the answers of the other nodes are fresh.
    check_map(node, key).await;
    let (sources, listed) = (node.topology().sources(), third_nodes(node, followed.address()));
    // Every election raises the term, so no replica set has written data of term 0.
    let was_pair = node.storage().stats().appended.term() == 0 && listed.is_empty();
    let why_unknown = match &sources {
        None if !was_pair => Some("has not reached its primary since its startup"),
        Some(Sources { has_unverified: true, .. }) => Some("could not verify another read replica"),
        _ => None,
    };
    let unknown = why_unknown.map(|why| {
        TakeOverAnswer::Unsure(format!(
            "this replica {why}, and does not know which other nodes have its data"
        ))
    });
    let Sources { nodes, mut siblings, .. } = sources.unwrap_or_default();
    siblings.extend(listed);
    let successor = node.topology().pending_successor().map(|successor| successor.at);
    siblings.extend(successor.filter(|at| !is_same(at, followed.address())));
    // A node that has not answered the handover may still run, and reject this node or take writes that this node lacks.
    let ask_followed =
        (outcome == HandOver::NoAnswer).then(|| timeout(ANSWERS_WITHIN, ask(node, followed, Kind::Followed)));
    let (of_sources, of_siblings, of_followed) = tokio::join!(
        ask_all(node, &nodes, Kind::Source, key),
        ask_all(node, &siblings, Kind::Sibling, key),
        OptionFuture::from(ask_followed),
    );
    let answers =
        Vec::from_iter(of_sources.into_iter().chain(of_siblings).chain(of_followed.and_then(Result::ok)));
    let objections = answers.iter().filter_map(|answer| answer.objection.clone()).chain(unknown);
    let is_overruled = |answer: &TakeOverAnswer| {
        matches!(answer, TakeOverAnswer::Unsure(_)) && node.log().replication().is_forced()
    };
    let rank = |answer: &TakeOverAnswer| match answer {
        TakeOverAnswer::Member(_) | TakeOverAnswer::OtherPrimary(_) => 0,
        TakeOverAnswer::Primary(HandOver::Refused) => 1,
        TakeOverAnswer::Unsure(_) => 2,
        TakeOverAnswer::Primary(_) => 3,
    };
    let verdict = objections.filter(|answer| !is_overruled(answer)).chain([TakeOverAnswer::Primary(outcome)]);
    let verdict = verdict.min_by_key(rank).expect("the outcome is an answer");
    let follows_a_replica = node.log().upstream().is_some_and(|upstream| upstream.follows.is_some());
    if matches!(verdict, TakeOverAnswer::Primary(HandOver::NoAnswer)) && !follows_a_replica {
        announce(node, answers.into_iter().filter_map(|answer| answer.witness), key).await;
    }
    verdict
}

/// Informs other read replicas before this node takes a write. They name it to the old primary, because it may be down by then.
async fn announce(node: &Node, witnesses: impl Iterator<Item = Address>, key: Option<&PeerKey>) {
    let Ok(data_set) = node.engine().data_set() else { return };
    // The new term is at least this one.
    let term = node.storage().stats().appended.term() + 1;
    let inform = async |at| {
        Peer::new(at, key.cloned()).status_as_successor(node.log().names(), data_set.id, term).await
    };
    join_all(witnesses.map(|at| timeout(ANSWERS_WITHIN, inform(at)))).await;
}

/// Makes `/health` of a promoted node warn while one of its former siblings was promoted too.
pub(super) async fn watch_siblings(node: &Node, key: Option<&PeerKey>) -> ! {
    let siblings = match node.topology().sources() {
        Some(sources) => sources.siblings,
        // Without stored sources, only the list of replicas survives a restart.
        None if node.topology().was_promoted().unwrap_or(false) => {
            node.topology().remembered_replicas().unwrap_or_default()
        }
        None => Vec::new(),
    };
    if siblings.is_empty() {
        pending::<!>().await;
    }
    loop {
        let followers = node.log().replication().read_replicas();
        let others = Vec::from_iter(siblings.iter().filter(|at| !followers.contains(at)).cloned());
        for answer in ask_all(node, &others, Kind::Sibling, key).await {
            if let Some(TakeOverAnswer::OtherPrimary(rival)) = answer.objection {
                node.topology().note_rival(&format!("the read replica {rival} was promoted too"));
            }
        }
        sleep(AGAIN).await;
    }
}

/// Makes `/health` of a promoted node in a cluster warn while its former set takes writes. That set does so until it reaches another one.
/// The node sends no notice, because an original that the cluster has gone back to would obey it.
pub(super) async fn watch_replaced_set(node: &Node, key: Option<&PeerKey>) -> ! {
    let replaced = node.topology().replaced_nodes().unwrap_or_default();
    if replaced.is_empty() || node.topology().placement().is_none() {
        pending::<!>().await;
    }
    let check = async |at: &Address| {
        let Ok(Ok(status)) = timeout(ANSWERS_WITHIN, status_of(at, key)).await else { return };
        let is_other = has_same_data(node, &status) && status.run_id != node.run_id();
        if status.has_writer() && is_other && !status.awaits_cluster {
            node.topology()
                .note_rival(&format!("{at} belongs to the former set of this node, stop the outdated one"));
        }
    };
    loop {
        // A fenced node takes no writes, and the other set may be the current one.
        if !node.topology().is_refused() {
            let followers = node.log().replication().read_replicas();
            join_all(replaced.iter().filter(|at| !followers.contains(at)).map(check)).await;
        }
        sleep(AGAIN).await;
    }
}

/// The relation of the asked node to this read replica.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Followed,
    Source,
    Sibling,
}

struct Answer {
    objection: Option<TakeOverAnswer>,
    /// The address of the node, if it has sent its status.
    witness: Option<Address>,
}

async fn ask_all(node: &Node, others: &[Address], kind: Kind, key: Option<&PeerKey>) -> Vec<Answer> {
    let peers = Vec::from_iter(others.iter().map(|at| Peer::new(at.clone(), key.cloned())));
    let asked = peers.iter().map(|peer| timeout(ANSWERS_WITHIN, ask(node, peer, kind)));
    join_all(asked).await.into_iter().flatten().collect()
}

async fn ask(node: &Node, other: &Peer, kind: Kind) -> Answer {
    // A promoted node does not announce itself: as a sibling of an independent copy, it would block the failover of that copy.
    let answer = match node.log().role() {
        Role::Replica => other.probe_as_candidate(node).await,
        _ => other.probe().await,
    };
    let witness = answer.is_ok().then(|| other.address().clone());
    Answer { objection: objection(node, other.address().clone(), kind, answer), witness }
}

/// The objection of another node to a promotion of this one, if it has one.
fn objection(
    node: &Node,
    address: Address,
    kind: Kind,
    answer: Result<Status, NoReply>,
) -> Option<TakeOverAnswer> {
    let why = match answer {
        // After an interrupted handover this node is its own source.
        Ok(status) if status.run_id == node.run_id() || !has_same_data(node, &status) => {
            return None;
        }
        Ok(status) if !status.members.is_empty() => return Some(TakeOverAnswer::Member(address)),
        Ok(status) if status.is_primary() => {
            return match kind {
                Kind::Followed => Some(TakeOverAnswer::Primary(HandOver::Refused)),
                // A sibling that became a primary without a promotion is an independent copy, such as a restored backup.
                Kind::Sibling if !status.was_promoted => None,
                Kind::Source | Kind::Sibling => Some(TakeOverAnswer::OtherPrimary(address)),
            };
        }
        // A replica stops naming its primary before it asks the others. So of two promotions at once, at least one sees the other.
        Ok(status) if status.is_being_promoted() => format!("{address} is being promoted too"),
        Err(rejection @ Refused(_)) => rejection.to_string(),
        // A sibling that is starting may have been promoted, unless it has no data.
        Err(NotReady(why)) if kind == Kind::Sibling && !why.contains(WAITS_FOR_PRIMARY) => why,
        Err(NotReady(why)) if why.contains(ASKS_REPLICAS) => why,
        // A sibling is expected to run, and an old primary that is still loading will ask its replicas.
        _ if kind != Kind::Source => return None,
        Ok(status) => format!("{address} follows {}", status.primary?),
        Err(NotReady(why)) => why,
        Err(Lost(_)) => return None,
    };
    Some(TakeOverAnswer::Unsure(format!("a node that may have this data is running ({why})")))
}
