//! Answers the messages of other members.

use std::time::Duration;

use bytes::Bytes;
use openraft::{
    async_runtime::watch::WatchReceiver,
    raft::{AppendEntriesRequest, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse},
};
use tokio::time::{Instant, sleep, timeout};

use super::Consensus;
use crate::replica_set::{
    raft::{
        message::{Answer, Request},
        types::{AppendReply, LogId, SnapshotMeta, Source, Types, Vote},
    },
    timing::{DISK_HUNG_MAX, HANDOVER_ENTRIES_WAIT, ROOM_POLL, ROOM_WAIT},
};

const WAITS: &str = "this member waits for its disk";

impl Consensus {
    /// Answers a message of another member. `time` is the time sent with it. The caller has checked that the sender is a peer.
    pub(crate) async fn answer(&self, request: Bytes, time: Option<u64>) -> Vec<u8> {
        let answer = match Request::decode(request) {
            Ok(Request::Append(request)) if !request.entries.is_empty() => {
                self.take_entries(request, time).await
            }
            Ok(Request::Snapshot(vote, meta, source)) => {
                // In a separate task, because the caller drops this future when the connection breaks. The
                // copy then continues, and the retry of the leader waits for it.
                let copy = tokio::spawn(self.clone().copy(vote, meta, source));
                copy.await.map_err(text).and_then(|copied| copied.map(Answer::Snapshot))
            }
            // The sender has given up by then, and has closed the connection.
            Ok(signal) => match timeout(self.timing.election, self.answer_signal(signal, time)).await {
                Ok(answer) => answer,
                Err(_) => Err(WAITS.to_owned()),
            },
            Err(error) => Err(error.to_string()),
        };
        answer.unwrap_or_else(Answer::Failed).encode()
    }

    /// Notes that entries are arriving.
    pub(crate) fn note_entries(&self) {
        self.heard.lock().entries_at = Some(Instant::now());
    }

    /// The time since this member last received or stored entries.
    pub(crate) fn idle(&self) -> Duration {
        match self.disk().is_busy {
            true => Duration::ZERO,
            false => self.heard.lock().entries_at.unwrap_or(self.started).elapsed(),
        }
    }

    async fn answer_signal(&self, request: Request, time: Option<u64>) -> Result<Answer, String> {
        match request {
            Request::PreVote(request) | Request::Vote(request) if !self.supports(request.last_log_id) => {
                Err("this member does not vote at the moment".to_owned())
            }
            Request::Transfer(request) if *request.to_node_id() == self.id() && !self.may_lead() => {
                Err("this member cannot lead at the moment".to_owned())
            }
            Request::Append(heartbeat) => self.take_heartbeat(heartbeat, time).await.map(Answer::Append),
            Request::PreVote(request) => self.pre_vote(request).await.map(Answer::PreVote),
            Request::Vote(request) => self.take_vote(request).await.map(Answer::Vote),
            Request::Transfer(request) => self.take_over(request).await.map(Answer::Transfer),
            Request::Time => Ok(Answer::Time(self.data.time())),
            Request::Snapshot(..) => unreachable!("the caller handles it"),
        }
    }

    /// A successor first waits for the leader's last entries. If they do not reach it, it campaigns with what it has.
    async fn take_over(
        &self,
        request: TransferLeaderRequest<Types>,
    ) -> Result<TransferLeaderResponse<Types>, String> {
        let at_once = TransferLeaderRequest::new(*request.from_leader(), *request.to_node_id(), None);
        let is_cut_off = async {
            sleep(HANDOVER_ENTRIES_WAIT).await;
            self.idle() >= self.timing.silence()
        };
        tokio::select! {
            biased;
            answer = self.raft.handle_transfer_leader(request) => answer.map_err(text),
            true = is_cut_off => self.raft.handle_transfer_leader(at_once).await.map_err(text),
        }
    }

    async fn hear(&self, request: &AppendEntriesRequest<Types>, time: Option<u64>) {
        let _turn = self.holdoff.lock().await;
        // A leader that was frozen may not know yet that it was replaced.
        if request.vote >= self.raft.metrics().borrow_watched().vote {
            let (now, mut heard) = (Instant::now(), self.heard.lock());
            (heard.at, heard.campaigned_at, heard.deferred_at, heard.gone) = (Some(now), None, None, None);
            // A new leader does not know yet what was committed before it.
            let is_known = |at: &LogId| at.leader_id.term == request.vote.leader_id.term;
            if request.leader_commit.as_ref().is_some_and(is_known) {
                heard.committed.get_or_insert((now, request.leader_commit));
            }
            time.into_iter().for_each(|time| self.hear_time(time));
        }
    }

    /// The answer waits for no sync of later entries, so slow disks do not cost the leader its lease.
    async fn take_heartbeat(
        &self,
        heartbeat: AppendEntriesRequest<Types>,
        time: Option<u64>,
    ) -> Result<AppendReply, String> {
        self.hear(&heartbeat, time).await;
        if self.disk().pending() >= DISK_HUNG_MAX {
            return Err(WAITS.to_owned());
        }
        self.raft.append_entries(heartbeat).await.map(AppendReply::from).map_err(text)
    }

    async fn take_entries(
        &self,
        request: AppendEntriesRequest<Types>,
        time: Option<u64>,
    ) -> Result<Answer, String> {
        self.hear(&request, time).await;
        let begun = Instant::now();
        loop {
            self.note_entries();
            if !self.has_backlog() && !self.disk().is_blocked(self.timing) {
                break;
            }
            if begun.elapsed() > ROOM_WAIT {
                return Err("this member has no room for entries".to_owned());
            }
            sleep(ROOM_POLL).await;
        }
        let answer = self.raft.append_entries(request).await;
        self.note_entries();
        answer.map(|result| Answer::Append(result.into())).map_err(text)
    }

    /// Copies the data before openraft installs the snapshot. During an installation openraft neither votes
    /// nor appends, and an error would stop the member.
    async fn copy(
        self,
        vote: Vote,
        meta: SnapshotMeta,
        mut source: Source,
    ) -> Result<SnapshotResponse<Types>, String> {
        let _turn = self.copying.lock().await;
        let mine = self.raft.metrics().borrow_watched().vote;
        if mine > vote {
            return Ok(SnapshotResponse::new(mine));
        }
        // The leader names the address that it had at its start.
        let leader = vote.leader_id.voted_for;
        let known = self.members().remove(&leader).or(meta.last_membership.get_node(&leader).cloned());
        source.member = self.transport.locate((leader, &known.unwrap_or(source.member)));
        self.data.catch_up(source.clone()).await.map_err(text)?;
        // The leader counts the answer for its lease.
        self.hear(
            &AppendEntriesRequest { vote, prev_log_id: None, entries: vec![], leader_commit: None },
            None,
        )
        .await;
        let snapshot = openraft::Snapshot { meta, snapshot: source };
        self.raft.install_full_snapshot(vote, snapshot).await.map_err(text)
    }
}

fn text(error: impl ToString) -> String {
    error.to_string()
}
