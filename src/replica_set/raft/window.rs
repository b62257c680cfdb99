//! Pipelined replication: on a long link, entries leave before the answer to earlier ones has arrived.
//!
//! **The lease.** openraft matches an answer to its request by the last entry alone, and counts that request for the lease. So
//! while an answer is missing, only requests with further entries are taken from it.

use std::{collections::VecDeque, time::Duration};

use futures_util::{Stream, StreamExt as _, future::OptionFuture, stream::FuturesOrdered};
use openraft::{
    errors::RPCError,
    raft::{AppendEntriesRequest, AppendResult},
};
use tokio::time::{Instant, sleep_until};

use super::{
    log::READ_BYTES_MAX,
    pacing::Paced,
    types::{AppendReply, LogId, Types, Vote, end_of, memory_of},
};
use crate::replica_set::timing::MESSAGE_TIME;

/// The most messages per round trip. If a disk turns slow, up to this many syncs queue up once.
const PER_ROUND_TRIP_MAX: u128 = 8;

type Append = AppendEntriesRequest<Types>;
pub(super) type Answered = Result<AppendReply, RPCError<Types>>;

/// How many messages with entries may be in flight to a follower, and how far apart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Window {
    messages: usize,
    spacing: Duration,
}

impl Window {
    /// Each message waits for the answer to the one before.
    pub(crate) const ONE: Window = Window { messages: 1, spacing: Duration::ZERO };

    /// A follower syncs one message at a time. Messages beyond those that fit into a round trip would queue, and not share a sync.
    pub(crate) fn of(round_trip: Duration, sync: Duration) -> Window {
        match (round_trip.as_micros() / (sync + MESSAGE_TIME).as_micros()).min(PER_ROUND_TRIP_MAX) as u32 {
            0 => Window::ONE,
            // One more message is sent while the oldest is synced.
            fit => Window { messages: fit as usize + 1, spacing: round_trip / fit },
        }
    }
}

/// The channel from the log of the leader to one follower.
pub(super) trait Follower: Copy {
    type Answer: Future<Output = Answered>;

    /// Sends a request when the result is first polled.
    fn send(self, request: Append) -> Self::Answer;
    fn window(self) -> Window;
    /// Waits until the leader has entries after this one.
    fn until_log_passes(self, last: Option<LogId>) -> impl Future<Output = ()> + Send;
    /// When a client waits for the commit of an accepted request, sends it to the follower. openraft gets no answer.
    fn announce_commit(self, accepted: Sent) -> impl Future<Output = ()> + Send;
}

/// A request that was sent.
#[derive(Clone, Copy)]
pub(super) struct Sent {
    pub vote: Vote,
    prev: Option<LogId>,
    pub last: Option<LogId>,
    /// The size of the request's entries; zero if it has none.
    bytes: u64,
    pub at: Instant,
    /// An earlier request was in flight.
    is_ahead: bool,
}

/// One stream of requests to a follower. After its end openraft begins another one, from the last answer.
pub(super) struct Pipeline<S, F: Follower> {
    follower: F,
    requests: Paced<S>,
    sent: VecDeque<Sent>,
    answers: FuturesOrdered<F::Answer>,
    /// False until the first answer, and while openraft has no further request.
    may_send_ahead: bool,
    /// The last request that was accepted while later ones were in flight, which hold up its commit.
    unannounced: Option<Sent>,
    is_over: bool,
}

impl<S: Stream<Item = Append> + Unpin, F: Follower> Pipeline<S, F> {
    pub(super) fn new(follower: F, requests: Paced<S>) -> Self {
        let (sent, answers) = Default::default();
        Pipeline {
            follower,
            requests,
            sent,
            answers,
            may_send_ahead: false,
            unannounced: None,
            is_over: false,
        }
    }

    /// Sends requests until the oldest one is answered. `None` ends the stream.
    pub(super) async fn next(&mut self) -> Option<Result<AppendResult<Types>, RPCError<Types>>> {
        if self.is_over {
            return None;
        }
        if self.sent.is_empty() {
            let request = self.requests.next().await?;
            self.send(request);
        }
        let answer = loop {
            let ahead = async {
                until_due(self.follower, &self.sent).await;
                self.requests.next_ahead().await
            };
            let (follower, unannounced) = (self.follower, self.unannounced);
            let announced =
                OptionFuture::from(unannounced.map(|accepted| follower.announce_commit(accepted)));
            let request = tokio::select! {
                biased;
                answer = self.answers.next() => break answer?,
                Some(()) = announced => {
                    self.unannounced = None;
                    continue;
                }
                request = ahead, if self.may_send_ahead => request,
            };
            match request {
                // Drops the answers in flight: one of them ends at the same entry as this request.
                Some(request) if request.entries.is_empty() => return None,
                Some(request) => self.send(request),
                None => self.may_send_ahead = false,
            }
        };
        let oldest @ Sent { prev, last, is_ahead, .. } = self.sent.pop_front()?;
        self.unannounced = Some(oldest).filter(|oldest| oldest.bytes > 0 && !self.sent.is_empty());
        self.is_over = !matches!(answer, Ok(AppendReply::Success));
        self.may_send_ahead = true;
        // This request may have overtaken the previous one. openraft would conclude that the follower has lost its log.
        if is_ahead && matches!(answer, Ok(AppendReply::Conflict)) {
            return None;
        }
        Some(answer.map(|answer| answer.into_result(prev, last)))
    }

    fn send(&mut self, request: Append) {
        self.sent.push_back(Sent {
            vote: request.vote,
            prev: request.prev_log_id,
            last: end_of(&request),
            bytes: request.entries.iter().map(memory_of).sum(),
            at: Instant::now(),
            is_ahead: !self.sent.is_empty(),
        });
        self.answers.push_back(self.follower.send(request));
    }
}

/// Waits until there are further entries, and the window has room for them.
async fn until_due(follower: impl Follower, sent: &VecDeque<Sent>) {
    let latest = sent.back().expect("a request is in flight");
    follower.until_log_passes(latest.last).await;
    // A commit takes another connection, and no sync.
    if latest.bytes == 0 {
        return;
    }
    let (window, bytes) = (follower.window(), sent.iter().map(|sent| sent.bytes));
    if bytes.clone().filter(|bytes| *bytes > 0).count() >= window.messages
        || bytes.sum::<u64>() >= READ_BYTES_MAX
    {
        return std::future::pending().await;
    }
    sleep_until(latest.at + window.spacing).await;
}

#[cfg(test)]
mod tests {
    use std::{future::pending, sync::Mutex};

    use futures_util::{future::BoxFuture, stream};
    use openraft::EntryPayload;
    use tokio::time::sleep;

    use super::*;
    use crate::replica_set::raft::{
        Group,
        pacing::tests::{append, id, paced},
    };

    const ROUND_TRIP: Duration = Duration::from_millis(80);

    /// Accepts each request after a round trip.
    struct Far {
        window: Window,
        /// The last entry of the leader.
        last: u64,
        /// Refuses the request that follows this entry.
        lacks: Option<LogId>,
        begun: Instant,
        sent_ms: Mutex<Vec<u128>>,
        announced: Mutex<Vec<u64>>,
    }

    impl Follower for &Far {
        type Answer = BoxFuture<'static, Answered>;

        fn send(self, request: Append) -> Self::Answer {
            self.sent_ms.lock().unwrap().push(self.begun.elapsed().as_millis());
            let is_accepted = request.prev_log_id != self.lacks;
            Box::pin(async move {
                sleep(ROUND_TRIP).await;
                Ok(if is_accepted { AppendReply::Success } else { AppendReply::Conflict })
            })
        }

        fn window(self) -> Window {
            self.window
        }

        async fn announce_commit(self, accepted: Sent) {
            self.announced.lock().unwrap().push(accepted.last.unwrap().index);
        }

        async fn until_log_passes(self, last: Option<LogId>) {
            if last >= Some(id(self.last)) {
                pending().await
            }
        }
    }

    impl Far {
        fn new(last: u64) -> Far {
            let window = Window::of(ROUND_TRIP, Duration::ZERO);
            Far {
                window,
                last,
                lacks: None,
                begun: Instant::now(),
                sent_ms: Mutex::default(),
                announced: Mutex::default(),
            }
        }

        /// When the requests were sent, and the index in each answer that openraft gets; `None` for a conflict.
        async fn run(&self, requests: Vec<Append>) -> (Vec<u128>, Vec<Option<u64>>) {
            let (requests, _clients) = paced(stream::iter(requests));
            let (mut pipeline, mut answers) = (Pipeline::new(self, requests), vec![]);
            while let Some(answer) = pipeline.next().await {
                answers.push(answer.unwrap().ok().map(|last| last.unwrap().index));
            }
            (self.sent_ms.lock().unwrap().clone(), answers)
        }
    }

    /// The entries 2 to 5, one per request.
    fn entries() -> Vec<Append> {
        (1..5).map(|prev| append(prev, prev + 1, 1)).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn entries_leave_ahead_of_answers_once_the_follower_has_accepted_one() {
        assert_eq!(Far::new(5).run(entries()).await, (vec![0, 80, 90, 100], (2..=5).map(Some).collect()));
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_disk_or_a_long_message_closes_the_window() {
        let window = Window::of(ROUND_TRIP, ROUND_TRIP);
        assert_eq!(Far { window, ..Far::new(5) }.run(entries()).await.0, [0, 80, 160, 240]);
        let mut requests = entries();
        let frames = vec![0; READ_BYTES_MAX as usize].into();
        requests[1].entries[0].payload = EntryPayload::Normal(Group { last: 1, frames });
        assert_eq!(Far::new(5).run(requests).await.0, [0, 80, 160, 170]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_commit_does_not_wait_for_the_answers_to_later_entries() {
        let far = Far::new(5);
        far.run(entries()).await;
        assert_eq!(*far.announced.lock().unwrap(), [3, 4]);
    }

    /// A lone client waited for the answer to the commit of its last write.
    #[tokio::test(start_paused = true)]
    async fn entries_do_not_wait_for_the_answer_to_a_commit() {
        let requests = vec![append(1, 2, 1), append(2, 2, 2), append(2, 3, 2)];
        assert_eq!(Far { window: Window::ONE, ..Far::new(3) }.run(requests).await.0, [0, 80, 80]);
    }

    #[tokio::test(start_paused = true)]
    async fn no_answer_counts_for_the_lease_of_a_later_request() {
        let requests = || vec![append(1, 2, 1), append(2, 3, 1), append(3, 3, 2)];
        assert_eq!(Far::new(3).run(requests()).await, (vec![0, 80, 160], vec![Some(2), Some(3), Some(3)]));
        // openraft has handed out the commit although the log has further entries.
        assert_eq!(Far::new(4).run(requests()).await.1, [Some(2)]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_conflict_ends_the_stream_and_counts_only_for_a_request_that_was_alone() {
        let lacking = async |index| Far { lacks: Some(id(index)), ..Far::new(5) }.run(entries()).await;
        assert_eq!(lacking(2).await.1, [Some(2), None]);
        assert_eq!(lacking(3).await.1, [Some(2), Some(3)]);
    }
}
