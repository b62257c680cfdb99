//! Connects the engine of a member to Raft: whether it leads, and whether its current group is committed.
//!
//! The engine of a leader proposes one group of frames at a time, and blocks until Raft has committed it. Then the engine
//! writes the group to its own log. Every other group is applied by [`Data`](crate::replica_set::raft::Data).
//!
//! A group may be proposed twice, because Raft sometimes refuses an entry and keeps it nevertheless. This is harmless: frames
//! that are already in the log are skipped.

use std::{
    sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use emberkeep_storage::{Agree, Lsn, Result, unconfirmed};
use tokio::{
    sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel},
    time::Instant,
};

use super::raft::Group;
use crate::node::replication::tenure::Tenure;

/// Shared by the engine, the state machine, and the task that follows the elections.
#[derive(Debug)]
pub(super) struct Proposer {
    state: Mutex<State>,
    decided: Condvar,
    proposals: UnboundedSender<(u64, Group)>,
    tenure: Arc<Tenure>,
}

#[derive(Debug, Default)]
struct State {
    /// The term of Raft in which this member leads.
    leads: Option<u64>,
    /// The last frame of the group that the engine waits for …
    waits_for: Option<Lsn>,
    /// … and whether it is committed.
    is_agreed: bool,
    /// The last group that the engine writes itself.
    last_agreed: Lsn,
    /// When the last group was proposed, and its length.
    proposed: Option<(Instant, usize)>,
    /// When this member last stopped leading.
    left_at: Option<Instant>,
}

impl Proposer {
    /// Also returns the receiver of proposals: a group, and the term in which it may be proposed.
    pub(super) fn new(tenure: Arc<Tenure>) -> (Proposer, UnboundedReceiver<(u64, Group)>) {
        let (proposals, proposed) = unbounded_channel();
        (Proposer { state: Mutex::default(), decided: Condvar::new(), proposals, tenure }, proposed)
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The term in which this member leads.
    pub(super) fn leads(&self) -> Option<u64> {
        self.lock().leads
    }

    /// The last frame that the engine writes itself, or has written.
    pub(super) fn last_agreed(&self) -> Lsn {
        self.lock().last_agreed
    }

    /// This member leads: from now on the engine's groups are proposed in this term.
    pub(super) fn take(&self, term: u64) {
        let mut state = self.lock();
        state.leads = Some(term);
        self.tenure.begin();
    }

    /// This member no longer leads: the engine stops waiting.
    pub(super) fn leave(&self) {
        let mut state = self.lock();
        if state.leads.take().is_some() {
            state.left_at = Some(Instant::now());
            self.tenure.end();
            self.decided.notify_all();
        }
    }

    /// The time since this member last led.
    pub(super) fn since_leading(&self) -> Option<Duration> {
        self.lock().left_at.map(|at| at.elapsed())
    }

    /// For how long the engine has been waiting for a quorum, and the length of its group.
    pub(super) fn waiting(&self) -> Option<(Duration, usize)> {
        let state = self.lock();
        state.waits_for.filter(|_| !state.is_agreed).and(state.proposed).map(|(at, len)| (at.elapsed(), len))
    }

    /// The length of the last group that was proposed.
    pub(super) fn last_len(&self) -> usize {
        self.lock().proposed.map_or(0, |(_, len)| len)
    }

    /// Notes that this group is committed. Returns whether the engine of this member writes it itself. It does not write a group
    /// that it has given up, even one of the same term.
    pub(super) fn agreed(&self, term: u64, last: Lsn) -> bool {
        let mut state = self.lock();
        if state.leads != Some(term) {
            return false;
        }
        if state.waits_for == Some(last) {
            (state.is_agreed, state.last_agreed) = (true, last);
            self.decided.notify_all();
        }
        last <= state.last_agreed
    }

    /// Whether the engine still waits for this group.
    pub(super) fn wants(&self, term: u64, last: Lsn) -> bool {
        let state = self.lock();
        state.leads == Some(term) && state.waits_for == Some(last)
    }
}

impl Agree for Proposer {
    fn agree(&self, last: Lsn, frames: Vec<u8>) -> Result<()> {
        let mut state = self.lock();
        let Some(term) = state.leads else { return Err(unconfirmed()) };
        (state.waits_for, state.is_agreed) = (Some(last), false);
        state.proposed = Some((Instant::now(), frames.len()));
        // Without a receiver the server is stopping, and will call `leave`.
        self.proposals.send((term, Group { last: last.0, frames: frames.into() })).ok();
        while !state.is_agreed && state.leads == Some(term) {
            state = self.decided.wait(state).unwrap_or_else(PoisonError::into_inner);
        }
        // A committed group counts, even if another member leads by now.
        state.waits_for = None;
        if state.is_agreed { Ok(()) } else { Err(unconfirmed()) }
    }
}

#[cfg(test)]
mod tests {
    use std::thread;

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
}
