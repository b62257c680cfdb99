//! How often a leader tells a follower what is committed.
//!
//! openraft announces each commit with a message of its own. The next entries would wait for its answer, and the follower would
//! apply each group alone. So a commit is announced at most once per [`INTERVAL`], unless a client waits for it on the follower.
//! That delays no commit, only what reads at the level ONE see.

use std::time::Duration;

use futures_util::{Stream, StreamExt as _};
use openraft::raft::AppendEntriesRequest;
use tokio::{
    sync::watch,
    time::{Instant, sleep_until},
};

use super::types::{LogId, Types};

const INTERVAL: Duration = Duration::from_millis(5);

type Append = AppendEntriesRequest<Types>;

/// The requests of openraft to one follower.
pub(super) struct Paced<S> {
    /// `None` after its end.
    requests: Option<S>,
    /// Changes when a client waits for the followers.
    awaited: watch::Receiver<()>,
    /// A request without entries, which has the commit that the follower does not know.
    held: Option<Append>,
    announced: Option<LogId>,
    due: Instant,
}

impl<S: Stream<Item = Append> + Unpin> Paced<S> {
    pub fn new(requests: S, awaited: watch::Receiver<()>) -> Paced<S> {
        Paced { requests: Some(requests), awaited, held: None, announced: None, due: Instant::now() }
    }

    /// The next request to send. Its answer also answers those that were left out.
    pub async fn next(&mut self) -> Option<Append> {
        loop {
            let requests = self.requests.as_mut()?;
            let is_holding = self.held.is_some();
            let request = tokio::select! {
                biased;
                request = requests.next() => request,
                () = sleep_until(self.due), if is_holding => return self.release(),
                Ok(()) = self.awaited.changed(), if is_holding => return self.release(),
            };
            let Some(mut request) = request else {
                self.requests = None;
                return self.release();
            };
            self.held = None;
            let last = request.entries.last().map(|entry| entry.log_id).or(request.prev_log_id);
            // `Peer::append_missing` needs the commit beside the entries of earlier terms.
            let may_wait = request.leader_commit > self.announced
                && last.is_some_and(|last| last.leader_id.term == request.vote.leader_id.term)
                && Instant::now() < self.due
                && !self.awaited.has_changed().unwrap_or_default();
            if !may_wait {
                return Some(self.announce(request));
            }
            self.held = Some(Append { prev_log_id: last, entries: vec![], ..request });
            if !request.entries.is_empty() {
                request.leader_commit = None;
                return Some(request);
            }
        }
    }

    fn release(&mut self) -> Option<Append> {
        self.held.take().map(|request| self.announce(request))
    }

    fn announce(&mut self, request: Append) -> Append {
        if request.leader_commit > self.announced {
            (self.announced, self.due) = (request.leader_commit, Instant::now() + INTERVAL);
            self.awaited.mark_unchanged();
        }
        request
    }
}

#[cfg(test)]
mod tests {
    use futures_util::stream;
    use openraft::EntryPayload;

    use super::*;
    use crate::replica_set::raft::types::{Entry, Vote};

    fn id(index: u64) -> LogId {
        LogId::new(1.into(), index)
    }

    fn append(prev: u64, last: u64, commit: u64) -> Append {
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

    #[tokio::test(start_paused = true)]
    async fn commits_wait_for_their_interval_and_entries_do_not() {
        let (awaited, begun) = (watch::Sender::new(()), Instant::now());
        let requests = stream::iter([append(1, 1, 1), append(1, 2, 1), append(2, 2, 2), append(2, 3, 2)]);
        let mut paced = Paced::new(requests.chain(stream::pending()), awaited.subscribe());
        assert_eq!(shape(paced.next().await), (1, 0, Some(1)));
        assert_eq!(shape(paced.next().await), (1, 1, Some(1)));
        assert_eq!(shape(paced.next().await), (2, 1, None));
        assert_eq!(begun.elapsed(), Duration::ZERO);
        assert_eq!(shape(paced.next().await), (3, 0, Some(2)));
        assert!(begun.elapsed() >= INTERVAL);
    }

    #[tokio::test(start_paused = true)]
    async fn a_waiting_client_or_the_end_of_the_requests_releases_a_commit() {
        let (awaited, begun) = (watch::Sender::new(()), Instant::now());
        let requests = stream::iter([append(1, 1, 1), append(2, 3, 2), append(3, 3, 3)]);
        let mut paced = Paced::new(requests, awaited.subscribe());
        paced.next().await;
        awaited.send_replace(());
        assert_eq!(shape(paced.next().await), (2, 1, Some(2)));
        assert_eq!(shape(paced.next().await), (3, 0, Some(3)));
        assert!(paced.next().await.is_none());
        assert_eq!(begun.elapsed(), Duration::ZERO);
    }
}
