//! Three members in one process replicate, lose a leader, and catch up.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use openraft::{EntryPayload, Membership, raft::VoteRequest, vote::RaftLeaderId as _};

use super::{Calls, From, Groups, Memory};
use crate::{
    node::role::Member,
    replica_set::{
        membership::identity::memory_only_id,
        raft::{
            Ballot, Consensus, Data, Group, Role,
            message::{Answer, Request},
            types::{LogId, Vote},
        },
        timing::Timing,
    },
};

/// Longer than any election takes on a loaded machine.
const PATIENCE: Duration = Duration::from_secs(30);

struct Cluster {
    calls: Calls,
    nodes: Vec<Node>,
}

struct Node {
    id: u64,
    me: Member,
    ledger: Memory,
    data: Groups,
}

impl Cluster {
    async fn of(count: u64) -> Cluster {
        Cluster::with_ids(1..=count).await
    }

    async fn with_ids(ids: impl Iterator<Item = u64>) -> Cluster {
        let others = Groups::default().others;
        let nodes = ids.map(|id| {
            let me = Member { name: format!("n{id}"), ..Member::default() };
            let data = Groups { others: others.clone(), ..Groups::default() };
            others.lock().unwrap().insert(me.name.clone(), data.clone());
            Node { id, me, ledger: Memory::default(), data }
        });
        let cluster = Cluster { calls: Calls::default(), nodes: nodes.collect() };
        for node in &cluster.nodes {
            cluster.start(node).await;
        }
        let members: BTreeMap<_, _> = cluster.nodes.iter().map(|node| (node.id, node.me.clone())).collect();
        cluster.member(&cluster.nodes[0]).form(members).await.unwrap();
        cluster
    }

    async fn start(&self, node: &Node) {
        let from = Arc::new(From { name: node.me.name.clone(), calls: self.calls.clone() });
        let data = Arc::new(node.data.clone());
        let member =
            Consensus::start((node.id, node.me.clone()), Timing::default(), node.ledger.open(), data, from)
                .await
                .unwrap();
        self.calls.members.lock().unwrap().insert(node.me.name.clone(), member);
    }

    async fn stop(&self, node: &Node) {
        let member = self.calls.members.lock().unwrap().remove(&node.me.name).unwrap();
        member.stop().await.unwrap();
    }

    fn cut(&self, node: &Node) {
        self.calls.cut.lock().unwrap().insert(node.me.name.clone());
    }

    fn heal(&self) {
        self.calls.cut.lock().unwrap().clear();
    }

    fn member(&self, node: &Node) -> Consensus {
        self.calls.members.lock().unwrap()[&node.me.name].clone()
    }

    /// The member that leads in a term above this one.
    async fn leader(&self, above: u64) -> (&Node, u64) {
        let found = tokio::time::timeout(PATIENCE, async {
            loop {
                for node in &self.nodes {
                    let member = self.calls.members.lock().unwrap().get(&node.me.name).cloned();
                    if let Some(Role::Leader { term }) = member.map(|member| member.roles().now())
                        && term > above
                    {
                        return (node, term);
                    }
                }
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        });
        found.await.expect("no leader")
    }

    async fn propose(&self, (leader, term): (&Node, u64), number: u64, bytes: usize) {
        self.member(leader).propose(term, group(term, number, bytes), || true).await.unwrap();
    }

    /// Proposes groups and waits until they are committed.
    async fn write(&self, (leader, term): (&Node, u64), numbers: std::ops::Range<u64>, bytes: usize) {
        for number in numbers {
            self.propose((leader, term), number, bytes).await;
            let last = group(term, number, 0).last;
            until("a commit", || leader.data.applied.lock().unwrap().contains_key(&last)).await;
        }
    }

    /// Cuts off a follower, and writes the groups 1 to 39, which is more than the leader keeps for it.
    async fn leave_behind(&self, (leader, term): (&Node, u64)) -> &Node {
        let away = self.nodes.iter().find(|node| node.id != leader.id).unwrap();
        self.cut(away);
        let behind = self.member(leader).last_index();
        self.write((leader, term), 1..40, 1 << 20).await;
        // The leader keeps its entries until the follower has been silent for a while.
        until("a purge", || leader.ledger.open().1.purged.is_some_and(|purged| purged.index > behind)).await;
        away
    }

    /// Waits until all running members have the same data, up to this group.
    async fn same(&self, term: u64, number: u64) {
        let last = group(term, number, 0).last;
        let is_running = |node: &&Node| self.calls.members.lock().unwrap().contains_key(&node.me.name);
        let running = || self.nodes.iter().filter(is_running);
        until("all members catch up", || running().all(|node| node.data.last() == last)).await;
        let mut data = running().map(|node| node.data.applied.lock().unwrap().clone());
        let first = data.next().unwrap();
        assert!(data.all(|other| other == first));
    }
}

fn group(term: u64, number: u64, bytes: usize) -> Group {
    Group { last: term << 44 | number, frames: vec![number as u8; bytes].into() }
}

async fn until(what: &str, holds: impl Fn() -> bool) {
    let polling = async {
        while !holds() {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    };
    tokio::time::timeout(PATIENCE, polling).await.expect(what);
}

#[tokio::test(flavor = "multi_thread")]
async fn another_member_takes_over_when_the_leader_stops() {
    let cluster = Cluster::of(3).await;
    let (leader, term) = cluster.leader(0).await;
    cluster.write((leader, term), 1..20, 100).await;
    cluster.same(term, 19).await;

    cluster.stop(leader).await;
    let (next, later) = cluster.leader(term).await;
    cluster.write((next, later), 1..5, 100).await;
    assert!(cluster.member(next).confirm(later).await);

    cluster.start(leader).await;
    cluster.same(later, 4).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_was_away_gets_the_log() {
    let cluster = Cluster::of(3).await;
    let (leader, term) = cluster.leader(0).await;
    let away = cluster.nodes.iter().find(|node| node.id != leader.id).unwrap();
    cluster.cut(away);
    cluster.write((leader, term), 1..20, 100).await;
    cluster.heal();
    cluster.same(term, 19).await;
    assert_eq!(*away.data.copies.lock().unwrap(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_was_away_too_long_copies_the_data() {
    let cluster = Cluster::of(3).await;
    let (leader, term) = cluster.leader(0).await;
    let away = cluster.leave_behind((leader, term)).await;
    cluster.heal();
    cluster.write((leader, term), 40..42, 100).await;
    cluster.same(term, 41).await;
    assert!(*away.data.copies.lock().unwrap() > 0);

    // After a restart, the member continues from the copied data.
    cluster.stop(away).await;
    cluster.start(away).await;
    cluster.write((leader, term), 42..44, 100).await;
    cluster.same(term, 43).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_writes_during_a_copy_are_kept_up_to_a_limit() {
    for (megabytes, copies) in [(18, 1), (45, 2)] {
        let cluster = Cluster::of(3).await;
        let (leader, term) = cluster.leader(0).await;
        let (away, member) = (cluster.leave_behind((leader, term)).await, cluster.member(leader));
        member.purge_if_large().await.unwrap();
        let (copying, gate) = std::sync::mpsc::channel();
        *away.data.copy_gate.lock().unwrap() = Some(gate);
        cluster.heal();
        until("a copy", || *away.data.copies.lock().unwrap() == 1 && member.progress()[&away.id].answers)
            .await;
        cluster.write((leader, term), 40..40 + megabytes, 1 << 20).await;
        member.purge_if_large().await.unwrap();
        drop(copying);
        cluster.same(term, 39 + megabytes).await;
        assert_eq!(*away.data.copies.lock().unwrap(), copies, "after {megabytes} MiB");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_uncommitted_group_never_reaches_the_data() {
    let cluster = Cluster::of(3).await;
    let (old, term) = cluster.leader(0).await;
    cluster.write((old, term), 1..3, 100).await;
    cluster.same(term, 2).await;

    cluster.cut(old);
    cluster.propose((old, term), 3, 100).await;
    let (new, later) = cluster.leader(term).await;
    cluster.write((new, later), 1..3, 100).await;
    cluster.heal();

    cluster.same(later, 2).await;
    let lost = group(term, 3, 100).last;
    assert!(cluster.nodes.iter().all(|node| !node.data.applied.lock().unwrap().contains_key(&lost)));
}

/// The data have passed the LSN of an entry that was never committed: they were copied from another member
/// just before a power cut.
#[tokio::test(flavor = "multi_thread")]
async fn members_converge_after_copied_data_has_passed_the_lsn_of_an_uncommitted_entry() {
    let cluster = Cluster::of(3).await;
    let (old, term) = cluster.leader(0).await;
    cluster.write((old, term), 1..3, 100).await;
    cluster.cut(old);
    cluster.propose((old, term), 3, 100).await;
    let (new, later) = cluster.leader(term).await;
    cluster.write((new, later), 1..3, 100).await;

    cluster.stop(old).await;
    old.data.catch_up(&new.me, group(later, 2, 0).last).unwrap();
    cluster.heal();
    cluster.start(old).await;
    cluster.write((new, later), 3..5, 100).await;
    cluster.same(later, 4).await;
}

/// A candidate asks ahead for the next term, and late votes then elect it in the current one.
#[tokio::test(flavor = "multi_thread")]
async fn a_leader_steps_down_if_a_member_has_voted_for_it_in_a_later_term() {
    let cluster = Cluster::of(3).await;
    let (leader, term) = cluster.leader(0).await;
    cluster.write((leader, term), 1..3, 100).await;
    cluster.same(term, 2).await;
    let voter = cluster.member(cluster.nodes.iter().find(|node| node.id != leader.id).unwrap());
    // So the next election needs the leader.
    cluster.stop(cluster.nodes.iter().rfind(|node| node.id != leader.id).unwrap()).await;
    let vote = Vote::new(term + 1, leader.id);
    let last = LogId::new(Vote::new(term, leader.id).leader_id.to_committed(), voter.last_index());
    // A transfer overrides the lease.
    let ahead = Request::Vote(VoteRequest {
        leadership_transfer_from: Some(Vote::new_committed(term, leader.id)),
        ..VoteRequest::new(vote, Some(last))
    });
    let answer = Answer::decode(&voter.answer(ahead.encode().to_vec().into(), None).await);
    assert!(matches!(answer, Ok(Answer::Vote(answer)) if answer.vote_granted));

    let (next, later) = cluster.leader(term).await;
    cluster.write((next, later), 1..3, 100).await;
    cluster.same(later, 2).await;
}

static NONE_HELD: std::collections::BTreeSet<u64> = std::collections::BTreeSet::new();

impl Cluster {
    /// Commits only the first of the two steps with which preview 3 removes a member.
    async fn remove_halfway(&self, leader: &Node, id: u64) {
        let leader = self.member(leader);
        leader.commit_barrier().await.unwrap();
        let (old, mut new) = (leader.voters(), leader.voters());
        new.remove(&id);
        let joint = Membership::new(vec![old, new], leader.members()).unwrap();
        leader.raft.append_membership(joint, EntryPayload::Blank, []).await.unwrap();
        leader.commit_barrier().await.unwrap();
        let wait = leader.raft.wait(Some(PATIENCE));
        wait.metrics(
            |now| now.committed_membership_config.membership().get_joint_config().len() == 2,
            "joint",
        )
        .await
        .unwrap();
    }
}

#[tokio::test]
async fn an_interrupted_removal_is_finished_so_that_a_majority_of_the_rest_commits() {
    let cluster = Cluster::of(4).await;
    let (leader, term) = cluster.leader(0).await;
    cluster.write((leader, term), 1..3, 100).await;
    let others: Vec<_> = cluster.nodes.iter().filter(|node| node.id != leader.id).collect();
    cluster.remove_halfway(leader, others[0].id).await;

    cluster.member(leader).settle_voters(&NONE_HELD).await.unwrap();
    cluster.stop(others[0]).await;
    cluster.stop(others[1]).await;
    cluster.write((leader, term), 3..5, 100).await;
    assert!(!cluster.member(leader).members().contains_key(&others[0].id));
}

#[tokio::test]
async fn an_interrupted_removal_is_undone_if_that_member_leads() {
    let cluster = Cluster::of(4).await;
    let (leader, term) = cluster.leader(0).await;
    cluster.write((leader, term), 1..3, 100).await;
    cluster.remove_halfway(leader, leader.id).await;

    cluster.member(leader).settle_voters(&NONE_HELD).await.unwrap();
    cluster.write((leader, term), 3..5, 100).await;
    assert!(cluster.member(leader).is_settled_voter());
    assert_eq!(cluster.member(leader).voters().len(), 4);
}

#[tokio::test]
async fn another_change_by_the_next_leader_does_not_undo_an_interrupted_removal() {
    let cluster = Cluster::of(4).await;
    let (old, term) = cluster.leader(0).await;
    cluster.write((old, term), 1..3, 100).await;
    let others: Vec<_> = cluster.nodes.iter().filter(|node| node.id != old.id).collect();
    cluster.remove_halfway(old, others[0].id).await;
    cluster.stop(others[0]).await;
    cluster.member(old).hand_over(others[1].id).await.unwrap();
    let (next, later) = cluster.leader(term).await;
    cluster.write((next, later), 1..3, 100).await;

    cluster.member(next).readdress([(old.id, old.me.clone())].into()).await.unwrap();
    assert!(!cluster.member(next).members().contains_key(&others[0].id));
}

#[tokio::test]
async fn without_disks_an_interrupted_removal_keeps_only_the_address_of_a_lost_member() {
    for is_lost in [false, true] {
        let cluster = Cluster::with_ids((1..=4).map(|at| memory_only_id(2 * at))).await;
        let (leader, term) = cluster.leader(0).await;
        cluster.write((leader, term), 1..3, 100).await;
        cluster.same(term, 2).await;
        let (member, other) =
            (cluster.member(leader), cluster.nodes.iter().find(|node| node.id != leader.id).unwrap());
        if is_lost {
            cluster.stop(other).await;
        }
        until("the leader notices", || member.progress()[&other.id].answers != is_lost).await;
        cluster.remove_halfway(leader, other.id).await;

        member.settle_voters(&NONE_HELD).await.unwrap();
        assert_eq!((member.voters().len(), member.members().contains_key(&other.id)), (3, is_lost));
    }
}

#[tokio::test]
async fn of_two_concurrent_removals_the_second_sees_the_first() {
    let cluster = Cluster::of(4).await;
    let (leader, term) = cluster.leader(0).await;
    cluster.write((leader, term), 1..3, 100).await;
    let leader = cluster.member(leader);
    let others: Vec<_> = leader.others().into_keys().collect();
    let (first, second) = tokio::join!(leader.remove(others[0], 3), leader.remove(others[1], 3));
    assert_ne!(first.is_ok(), second.is_ok(), "{first:?} {second:?}");
    assert_eq!(leader.voters().len(), 3);
}

#[tokio::test]
async fn a_learner_that_is_removed_meanwhile_is_not_promoted_and_that_is_no_error() {
    let cluster = Cluster::of(4).await;
    let (leader, term) = cluster.leader(0).await;
    cluster.write((leader, term), 1..3, 100).await;
    cluster.same(term, 2).await;
    let leader = cluster.member(leader);
    let learner = leader.others().into_keys().next().unwrap();
    leader.demote(learner).await.unwrap();
    let (removed, settled) =
        tokio::join!(biased; leader.remove(learner, 3), leader.settle_voters(&NONE_HELD));
    assert!(removed.unwrap());
    settled.unwrap();
    assert!(!leader.members().contains_key(&learner));
}

#[tokio::test]
async fn a_learner_that_had_all_entries_and_has_just_died_gets_no_vote() {
    let cluster = Cluster::of(4).await;
    let (leader, term) = cluster.leader(0).await;
    cluster.write((leader, term), 1..3, 100).await;
    let learner = cluster.nodes.iter().find(|node| node.id != leader.id).unwrap();
    let leader = cluster.member(leader);
    leader.demote(learner.id).await.unwrap();
    until("it follows", || leader.follows(learner.id)).await;
    cluster.stop(learner).await;
    leader.settle_voters(&NONE_HELD).await.unwrap();
    assert_eq!(leader.voters().len(), 3);
}

/// With its own timers, openraft would elect the only voter at once.
#[tokio::test]
async fn a_member_that_abstains_begins_no_term() {
    let cluster = Cluster::of(1).await;
    let (node, term) = cluster.leader(0).await;
    cluster.stop(node).await;
    cluster.start(node).await;
    let member = cluster.member(node);
    member.set_ballot(Ballot { abstains: true, ..Ballot::default() });
    tokio::time::pause();
    tokio::time::sleep(PATIENCE).await;
    tokio::time::resume();
    assert_eq!(member.raft.with_raft_state(|state| state.vote_ref().leader_id.term).await.unwrap(), term);
    member.set_ballot(Ballot::default());
    cluster.leader(term).await;
}
