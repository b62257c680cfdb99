//! How often a leader sends a message to a follower.
//!
//! openraft sends each entry and each commit to every follower at once. Each message costs both sides some context switches, and
//! one with entries costs a sync. So what no client waits for is sent at most once per [`PACING_INTERVAL`]:
//!
//! * commits. That delays only what reads at the level ONE see. Under load they travel with entries, and need no message.
//! * entries for a follower whose last answer came after their commit, so that the others were a quorum. If one of those stalls,
//!   a write waits for the rest of the interval. Then this follower's answer comes in time, and it gets entries at once again.
//! * entries while clients wait only for the disk of the leader.
//!
//! | a new commit comes | with entries | alone |
//! |---|---|---|
//! | within the interval after the last that was sent | the entries leave, the commit is held | it is held |
//! | later, while one is held | both leave | it is held, until the oldest has waited for an interval |
//! | later, while none is held | both leave | it leaves |
//! | while a client waits for the followers, or beside entries of an earlier term | both leave | it leaves |

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use futures_util::{Stream, StreamExt as _, stream::Fuse};
use openraft::raft::AppendEntriesRequest;
use tokio::{
    sync::watch,
    time::{Instant, sleep_until},
};

use super::types::{LogId, Types, end_of};
use crate::replica_set::timing::{PACING_INTERVAL, UNPACED_FOR};

type Append = AppendEntriesRequest<Types>;

/// The leader reads these signals to decide whether it may delay a message to a follower.
#[derive(Clone)]
pub(super) struct Demand {
    /// When a client last began to wait until the followers apply a commit.
    pub followers: watch::Receiver<Option<Instant>>,
    /// See [`Data::quorum_waits`](super::Data::quorum_waits).
    pub quorum_waits: watch::Receiver<usize>,
    /// The index of the last entry that the leader has applied.
    pub applied: Arc<AtomicU64>,
}

/// The requests of openraft to one follower.
pub(super) struct Paced<S> {
    requests: Fuse<S>,
    demand: Demand,
    /// A request without entries, which has the commit that the follower does not know.
    held: Option<Append>,
    announced: Option<LogId>,
    /// After this instant, a commit is sent with the next entries, or at once if none is held.
    due: Instant,
    /// When the oldest held commit has waited for an interval.
    held_until: Option<Instant>,
    /// If the last request had entries: the index of the last one, and when it was sent.
    sent: Option<(u64, Instant)>,
}

impl<S: Stream<Item = Append> + Unpin> Paced<S> {
    pub(super) fn new(requests: S, demand: Demand) -> Paced<S> {
        Paced {
            requests: requests.fuse(),
            demand,
            held: None,
            announced: None,
            due: Instant::now(),
            held_until: None,
            sent: None,
        }
    }

    /// The next request to send, once the previous one is answered. The answer also covers the requests that were skipped.
    pub(super) async fn next(&mut self) -> Option<Append> {
        self.let_entries_gather().await;
        let request = self.next_due().await?;
        Some(self.note_sent(request))
    }

    /// The next request of openraft, while earlier ones are in flight. A held commit would overtake their entries.
    pub(super) async fn next_ahead(&mut self) -> Option<Append> {
        self.let_entries_gather().await;
        let request = self.requests.next().await?;
        let request = self.hold_commit(request);
        Some(self.note_sent(request))
    }

    fn note_sent(&mut self, request: Append) -> Append {
        self.sent = request.entries.last().map(|entry| (entry.log_id.index, Instant::now()));
        request
    }

    async fn let_entries_gather(&mut self) {
        let Some((last, sent_at)) = self.sent.filter(|(_, at)| at.elapsed() < PACING_INTERVAL) else {
            return;
        };
        let Demand { followers, quorum_waits, applied } = &mut self.demand;
        if followers.borrow().is_some_and(|at| at.elapsed() < UNPACED_FOR) {
            return;
        }
        // Raft has one thread, so the answer that has just arrived cannot have been counted yet.
        let was_needed = applied.load(Ordering::Relaxed) < last;
        tokio::select! {
            biased;
            _ = quorum_waits.wait_for(|waits| *waits > 0), if was_needed => {}
            // The commit must not wait either.
            Ok(()) = followers.changed() => followers.mark_changed(),
            () = sleep_until(sent_at + PACING_INTERVAL) => {}
        }
    }

    async fn next_due(&mut self) -> Option<Append> {
        loop {
            let is_holding = self.held.is_some();
            let request = tokio::select! {
                biased;
                request = self.requests.next() => request,
                () = sleep_until(self.held_until.unwrap_or(self.due)), if is_holding => return self.release(),
                Ok(()) = self.demand.followers.changed(), if is_holding => return self.release(),
            };
            let Some(request) = request else { return self.release() };
            let request = self.hold_commit(request);
            if self.held.is_none() || !request.entries.is_empty() {
                return Some(request);
            }
        }
    }

    /// Takes the commit out of a request, if that may wait.
    fn hold_commit(&mut self, request: Append) -> Append {
        self.held = None;
        let last = end_of(&request);
        // A request without entries waits until `held_until`, so that the next entries can carry its commit.
        let (now, due) =
            (Instant::now(), self.held_until.filter(|_| request.entries.is_empty()).unwrap_or(self.due));
        // `Peer::append_missing` needs the commit beside the entries of earlier terms.
        let may_wait = request.leader_commit > self.announced
            && last.is_some_and(|last| last.leader_id.term == request.vote.leader_id.term)
            && now < due
            && !self.demand.followers.has_changed().unwrap_or_default();
        if !may_wait {
            return self.announce(request);
        }
        self.held_until.get_or_insert(now + PACING_INTERVAL);
        self.held = Some(Append { prev_log_id: last, entries: vec![], ..request });
        Append { leader_commit: None, ..request }
    }

    fn release(&mut self) -> Option<Append> {
        self.held.take().map(|request| self.announce(request))
    }

    fn announce(&mut self, request: Append) -> Append {
        if request.leader_commit > self.announced {
            (self.announced, self.due) = (request.leader_commit, Instant::now() + PACING_INTERVAL);
            self.held_until = None;
            self.demand.followers.mark_unchanged();
        }
        request
    }
}

#[cfg(test)]
pub(super) mod tests {
    use std::time::Duration;

    use futures_util::stream;
    use openraft::EntryPayload;

    use super::*;
    use crate::replica_set::raft::types::{Entry, Vote};

    pub(crate) fn id(index: u64) -> LogId {
        LogId::new(1.into(), index)
    }

    pub(crate) fn append(prev: u64, last: u64, commit: u64) -> Append {
        let entries =
            (prev + 1..=last).map(|index| Entry { log_id: id(index), payload: EntryPayload::Blank });
        Append {
            vote: Vote::new_committed(1, 1),
            prev_log_id: Some(id(prev)),
            entries: entries.collect(),
            leader_commit: Some(id(commit)),
        }
    }

    /// The previous index, the number of entries, and the commit.
    fn shape(request: Option<Append>) -> (u64, usize, Option<u64>) {
        let request = request.unwrap();
        (request.prev_log_id.unwrap().index, request.entries.len(), request.leader_commit.map(|at| at.index))
    }

    /// The other ends of a [`Demand`]. At first one client waits for a quorum.
    pub(crate) struct Clients {
        followers: watch::Sender<Option<Instant>>,
        quorum_waits: watch::Sender<usize>,
        applied: Arc<AtomicU64>,
    }

    pub(in crate::replica_set::raft) fn paced<S: Stream<Item = Append> + Unpin>(
        requests: S,
    ) -> (Paced<S>, Clients) {
        let (followers, quorum_waits, applied) =
            (watch::Sender::new(None), watch::Sender::new(1), Arc::<AtomicU64>::default());
        let demand = Demand {
            followers: followers.subscribe(),
            quorum_waits: quorum_waits.subscribe(),
            applied: applied.clone(),
        };
        (Paced::new(requests, demand), Clients { followers, quorum_waits, applied })
    }

    /// One entry per request, and no new commit.
    fn entries() -> impl Stream<Item = Append> + Unpin {
        stream::iter((1..).map(|prev| append(prev, prev + 1, 1)))
    }

    /// For how long the next request waits, if `event` happens after a millisecond.
    async fn delay(paced: &mut Paced<impl Stream<Item = Append> + Unpin>, event: impl FnOnce()) -> Duration {
        let begun = Instant::now();
        let event = async {
            sleep_until(begun + Duration::from_millis(1)).await;
            event();
            std::future::pending().await
        };
        tokio::select! {
            request = paced.next() => assert_eq!(request.unwrap().entries.len(), 1),
            () = event => {}
        }
        begun.elapsed()
    }

    #[tokio::test(start_paused = true)]
    async fn entries_gather_for_a_follower_only_while_the_quorum_does_without_it() {
        let (mut paced, clients) = paced(entries());
        assert_eq!(delay(&mut paced, || ()).await, Duration::ZERO);
        clients.applied.store(2, Ordering::Relaxed);
        assert_eq!(delay(&mut paced, || ()).await, PACING_INTERVAL);
        assert_eq!(delay(&mut paced, || ()).await, Duration::ZERO, "entry 3 has needed its answer");
        clients.applied.store(4, Ordering::Relaxed);
        let waits = || clients.followers.send_modify(|at| *at = Some(Instant::now()));
        assert_eq!(delay(&mut paced, waits).await, Duration::from_millis(1));
        clients.applied.store(5, Ordering::Relaxed);
        assert_eq!(delay(&mut paced, || ()).await, Duration::ZERO, "that client may write again");
    }

    #[tokio::test(start_paused = true)]
    async fn entries_gather_until_a_client_waits_for_a_quorum() {
        let (mut paced, clients) = paced(entries());
        clients.quorum_waits.send_replace(0);
        assert_eq!(delay(&mut paced, || ()).await, Duration::ZERO);
        assert_eq!(delay(&mut paced, || ()).await, PACING_INTERVAL);
        let arrives = || clients.quorum_waits.send_modify(|waits| *waits += 1);
        assert_eq!(delay(&mut paced, arrives).await, Duration::from_millis(1));
    }

    #[tokio::test(start_paused = true)]
    async fn commits_wait_for_their_interval_and_entries_do_not() {
        let begun = Instant::now();
        let requests = stream::iter([append(1, 1, 1), append(1, 2, 1), append(2, 2, 2), append(2, 3, 2)]);
        let (mut paced, _clients) = paced(requests.chain(stream::pending()));
        assert_eq!(shape(paced.next().await), (1, 0, Some(1)));
        assert_eq!(shape(paced.next().await), (1, 1, Some(1)));
        assert_eq!(shape(paced.next().await), (2, 1, None));
        assert_eq!(begun.elapsed(), Duration::ZERO);
        assert_eq!(shape(paced.next().await), (3, 0, Some(2)));
        assert!(begun.elapsed() >= PACING_INTERVAL);
    }

    /// The shapes of the first messages and their milliseconds, if openraft has these requests at these milliseconds.
    async fn messages<const N: usize>(
        requests: Vec<(u64, Append)>,
    ) -> [(u128, (u64, usize, Option<u64>)); N] {
        let begun = Instant::now();
        let in_time = move |(ms, request)| async move {
            sleep_until(begun + Duration::from_millis(ms)).await;
            request
        };
        let (mut paced, _clients) =
            paced(stream::iter(requests).then(in_time).chain(stream::pending()).boxed());
        let mut messages = Vec::new();
        for _ in 0..N {
            let shape = shape(paced.next().await);
            messages.push((begun.elapsed().as_millis(), shape));
        }
        messages.try_into().unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn a_held_commit_waits_for_entries_but_no_longer_than_an_interval() {
        let commits = [(0, append(3, 3, 1)), (2, append(3, 3, 2)), (6, append(3, 3, 3))];
        let [_, carried] = messages([&commits[..], &[(6, append(3, 4, 3))]].concat()).await;
        assert_eq!(carried, (6, (3, 1, Some(3))));
        let [_, alone, after_a_pause] = messages([&commits[..], &[(13, append(4, 4, 4))]].concat()).await;
        assert_eq!([alone, after_a_pause], [(7, (3, 0, Some(3))), (13, (4, 0, Some(4)))]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_waiting_client_or_the_end_of_the_requests_releases_a_commit() {
        let begun = Instant::now();
        let requests = stream::iter([append(1, 1, 1), append(2, 3, 2), append(3, 3, 3)]);
        let (mut paced, clients) = paced(requests);
        paced.next().await;
        clients.followers.send_replace(Some(begun));
        assert_eq!(shape(paced.next().await), (2, 1, Some(2)));
        assert_eq!(shape(paced.next().await), (3, 0, Some(3)));
        assert!(paced.next().await.is_none());
        assert_eq!(begun.elapsed(), Duration::ZERO);
    }
}
