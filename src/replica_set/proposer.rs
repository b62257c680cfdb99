//! Connects the engine of a member to Raft: whether it leads, and which of its groups are committed.
//!
//! The engine of a leader proposes groups of frames in order. When Raft has committed one, the engine writes it to its own log.
//! Every other group is applied by [`Data`](crate::replica_set::raft::Data).
//!
//! A group may be proposed twice, because Raft sometimes refuses an entry and keeps it nevertheless. This is harmless: frames
//! that are already in the log are skipped.

use std::{collections::VecDeque, sync::Arc, task::Waker, time::Duration};

use emberkeep_storage::{
    Lsn, Result,
    internal::{Agree, unconfirmed},
};
use tokio::{
    sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel},
    time::Instant,
};

use super::{
    raft::Group,
    timing::{QUORUM_LAG_MAX, SLOW_COMMIT},
};
use crate::{
    node::replication::leader_lease::LeaderLease,
    sync::{Condvar, Mutex, MutexGuard},
};

/// About this many groups are pipelined when commits are slow.
const GROUPS_IN_FLIGHT: u32 = 16;

/// Shared by the engine, the state machine, and the task that follows the elections.
#[derive(Debug)]
pub(super) struct Proposer {
    state: Mutex<State>,
    decided: Condvar,
    proposals: UnboundedSender<(u64, Group)>,
    leader_lease: Arc<LeaderLease>,
}

#[derive(Debug, Default)]
struct State {
    /// The term of Raft in which this member leads.
    leads: Option<u64>,
    /// The groups that the engine waits for, oldest first.
    pending: VecDeque<Proposal>,
    /// The last group that the engine writes itself.
    last_agreed: Lsn,
    /// The length of the last group that was proposed.
    last_len: usize,
    /// When this member last stopped leading.
    left_at: Option<Instant>,
    /// How long the last group has waited for its quorum.
    last_took: Duration,
    /// Woken by the next decision.
    committer: Option<Waker>,
    /// A thread may wait for `decided`.
    is_awaited: bool,
}

#[derive(Debug)]
struct Proposal {
    last: Lsn,
    at: Instant,
    len: usize,
}

impl State {
    fn is_pending(&self, last: Lsn) -> bool {
        self.pending.front().is_some_and(|oldest| oldest.last <= last)
    }

    fn wants(&self, term: u64, last: Lsn) -> bool {
        self.leads == Some(term) && self.pending.binary_search_by_key(&last, |proposal| proposal.last).is_ok()
    }
}

impl Proposer {
    /// Also returns the receiver of proposals: a group, and the term in which it may be proposed.
    pub(super) fn new(leader_lease: Arc<LeaderLease>) -> (Proposer, UnboundedReceiver<(u64, Group)>) {
        let (proposals, proposed) = unbounded_channel();
        (Proposer { state: Mutex::default(), decided: Condvar::default(), proposals, leader_lease }, proposed)
    }

    /// The term in which this member leads.
    pub(super) fn leads(&self) -> Option<u64> {
        self.state.lock().leads
    }

    /// The last frame that the engine writes itself, or has written.
    pub(super) fn last_agreed(&self) -> Lsn {
        self.state.lock().last_agreed
    }

    /// This member leads: from now on the engine's groups are proposed in this term.
    pub(super) fn take(&self, term: u64) {
        let mut state = self.state.lock();
        state.leads = Some(term);
        self.leader_lease.begin();
    }

    /// This member no longer leads: the engine stops waiting.
    pub(super) fn leave(&self) {
        let mut state = self.state.lock();
        if state.leads.take().is_some() {
            state.left_at = Some(Instant::now());
            state.pending.clear();
            self.leader_lease.end();
            self.announce(state);
        }
    }

    /// Wakes the threads that wait for a decision.
    fn announce(&self, mut state: MutexGuard<'_, State>) {
        let (committer, is_awaited) = (state.committer.take(), std::mem::take(&mut state.is_awaited));
        drop(state);
        committer.into_iter().for_each(Waker::wake);
        // Notifying is a system call even without a waiter.
        if is_awaited {
            self.decided.notify_all();
        }
    }

    /// How often further groups are proposed while one is in flight. `None` if no group is in flight, or commits are so fast
    /// that fewer, larger groups are better.
    pub(super) fn ahead_every(&self) -> Option<Duration> {
        let state = self.state.lock();
        let is_slow = !state.pending.is_empty() && state.last_took >= SLOW_COMMIT;
        is_slow.then(|| state.last_took.min(QUORUM_LAG_MAX) / GROUPS_IN_FLIGHT)
    }

    /// The time since this member last led.
    pub(super) fn since_leading(&self) -> Option<Duration> {
        self.state.lock().left_at.map(|at| at.elapsed())
    }

    /// For how long the engine has been waiting for a quorum, and the length of its oldest group.
    pub(super) fn waiting(&self) -> Option<(Duration, usize)> {
        self.state.lock().pending.front().map(|oldest| (oldest.at.elapsed(), oldest.len))
    }

    /// The length of the last group that was proposed.
    pub(super) fn last_len(&self) -> usize {
        self.state.lock().last_len
    }

    /// Notes that this group is committed. Returns whether the engine of this member writes it itself. It does not write a group
    /// that it has given up, even one of the same term.
    pub(super) fn agreed(&self, term: u64, last: Lsn) -> bool {
        let mut state = self.state.lock();
        if state.leads != Some(term) {
            return false;
        }
        let Some(proposal) = state.pending.pop_front_if(|oldest| oldest.last == last) else {
            return last <= state.last_agreed;
        };
        (state.last_agreed, state.last_took) = (last, proposal.at.elapsed());
        self.announce(state);
        self.leader_lease.note_stored(last);
        true
    }

    /// Notes that the ledger of this member has synced this group.
    pub(super) fn synced(&self, term: u64, last: Lsn) {
        let state = self.state.lock();
        let is_near = state.pending.front().is_some_and(|oldest| oldest.at.elapsed() < QUORUM_LAG_MAX);
        if is_near && state.wants(term, last) {
            self.leader_lease.note_stored(last);
        }
    }

    /// Whether the engine still waits for this group.
    pub(super) fn wants(&self, term: u64, last: Lsn) -> bool {
        self.state.lock().wants(term, last)
    }
}

impl Agree for Proposer {
    fn agree(&self, last: Lsn, frames: Vec<u8>) -> Result<()> {
        self.propose(last, frames)?;
        self.wait(last)
    }

    fn propose(&self, last: Lsn, frames: Vec<u8>) -> Result<()> {
        let mut state = self.state.lock();
        let Some(term) = state.leads else { return Err(unconfirmed()) };
        state.last_len = frames.len();
        state.pending.push_back(Proposal { last, at: Instant::now(), len: frames.len() });
        drop(state);
        // Without a receiver the server is stopping, and will call `leave`.
        self.proposals.send((term, Group { last: last.0, frames: frames.into() })).ok();
        Ok(())
    }

    fn wait(&self, last: Lsn) -> Result<()> {
        let is_pending = |state: &mut State| {
            let is_pending = state.is_pending(last);
            state.is_awaited |= is_pending;
            is_pending
        };
        let state = self.decided.wait_while(self.state.lock(), is_pending);
        // A committed group counts, even if another member leads by now.
        if last <= state.last_agreed { Ok(()) } else { Err(unconfirmed()) }
    }

    fn wake_when_decided(&self, last: Lsn, waker: &Waker) {
        let mut state = self.state.lock();
        if state.is_pending(last) {
            state.committer = Some(waker.clone());
        } else {
            drop(state);
            waker.wake_by_ref();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{sync::mpsc, task::Wake, thread};

    use super::*;

    #[test]
    fn the_engine_waits_until_its_group_is_agreed_or_another_member_leads() {
        let (proposer, mut proposed) = Proposer::new(Arc::default());
        let proposer = Arc::new(proposer);
        assert!(proposer.agree(Lsn(1), vec![1]).is_err(), "it does not lead");
        let agree = |last| {
            let proposer = proposer.clone();
            thread::spawn(move || proposer.agree(Lsn(last), vec![1]))
        };
        proposer.take(7);
        let waiting = agree(2);
        assert_eq!(proposed.blocking_recv().unwrap().1.last, 2);
        assert!(!proposer.agreed(6, Lsn(2)), "a group of another leader is applied by this member");
        assert!(!waiting.is_finished());
        assert!(proposer.agreed(7, Lsn(2)));
        waiting.join().unwrap().unwrap();

        let waiting = agree(3);
        assert_eq!(proposed.blocking_recv().unwrap().0, 7);
        proposer.leave();
        assert!(waiting.join().unwrap().is_err());
        assert!(!proposer.agreed(7, Lsn(3)), "then it comes back as a group to apply");
        proposer.take(7);
        assert!(!proposer.agreed(7, Lsn(3)), "also if this member leads again in the same term");
        assert!(proposer.agreed(7, Lsn(2)), "a repeated group is not applied");
    }

    #[test]
    fn the_committer_is_woken_by_each_kind_of_decision_and_not_before() {
        struct Sends(mpsc::Sender<()>);
        impl Wake for Sends {
            fn wake(self: Arc<Self>) {
                self.0.send(()).unwrap();
            }
        }
        let decisions: [fn(&Proposer); 2] = [|proposer| assert!(proposer.agreed(7, Lsn(1))), Proposer::leave];
        for decide in decisions {
            let ((proposer, _proposed), (sender, wakes)) = (Proposer::new(Arc::default()), mpsc::channel());
            let waker = Arc::new(Sends(sender)).into();
            proposer.take(7);
            proposer.propose(Lsn(1), vec![1]).unwrap();
            proposer.wake_when_decided(Lsn(1), &waker);
            assert_eq!(wakes.try_iter().count(), 0);
            decide(&proposer);
            assert_eq!(wakes.try_iter().count(), 1);
            proposer.wake_when_decided(Lsn(1), &waker);
            assert_eq!(wakes.try_iter().count(), 1, "the decision came first");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn groups_are_pipelined_only_while_one_is_in_flight_to_a_far_quorum() {
        let (proposer, _proposed) = Proposer::new(Arc::default());
        proposer.take(7);
        (1..=3).for_each(|last| proposer.propose(Lsn(last), vec![1]).unwrap());
        let after = |last| proposer.agreed(7, Lsn(last)).then(|| proposer.ahead_every()).unwrap();
        assert_eq!(after(1), None);
        tokio::time::advance(Duration::from_millis(80)).await;
        assert_eq!([2, 3].map(after), [Some(Duration::from_millis(5)), None]);
    }

    #[test]
    fn a_synced_group_counts_as_stored_only_in_its_term_and_while_the_quorum_is_near() {
        let leader_lease = Arc::<LeaderLease>::default();
        let (proposer, _proposed) = Proposer::new(leader_lease.clone());
        proposer.take(7);
        (1..=3).for_each(|last| proposer.propose(Lsn(last), vec![1]).unwrap());
        proposer.synced(8, Lsn(1));
        assert_eq!(*leader_lease.stored().borrow(), Lsn::ZERO, "the entry of another leader");
        proposer.synced(7, Lsn(2));
        assert_eq!(*leader_lease.stored().borrow(), Lsn(2));
        proposer.state.lock().pending[0].at -= QUORUM_LAG_MAX;
        proposer.synced(7, Lsn(3));
        assert_eq!(*leader_lease.stored().borrow(), Lsn(2));

        assert!(proposer.agreed(7, Lsn(1)));
        proposer.leave();
        assert!(proposer.wait(Lsn(1)).is_ok() && proposer.wait(Lsn(2)).is_err());
    }
}
