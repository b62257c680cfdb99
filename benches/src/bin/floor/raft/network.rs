//! Sends entries to the followers. Votes and heartbeats are answered without a message, and a commit travels with the next entries.

use std::{io, time::Duration};

use axum::body::Bytes;
use openraft::{
    EmptyNode, EntryPayload, Membership, RaftNetworkFactory, RaftNetworkV2,
    errors::{RPCError, ReplicationClosed, StreamingError, Unreachable},
    network::RPCOption,
    raft::{AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, VoteRequest, VoteResponse},
    type_config::alias::{CommittedLeaderIdOf, SmSnapshotOf},
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, BufReader},
    net::{TcpListener, TcpStream},
    time::{Instant, sleep_until},
};

use super::{Entry, Group, LogId, Raft, Types, Vote, members, store::Machine};

/// The quorum does not need member 2, so it gets entries at the interval of the real set. Unlike there, it does not take
/// over when member 1 is slow.
const PACE: Duration = Duration::from_millis(5);

type Append = AppendEntriesRequest<Types>;

/// The ports of members 1 and 2.
pub(super) struct Followers(pub [u16; 2]);

pub(super) struct Follower {
    port: u16,
    is_paced: bool,
    stream: Option<TcpStream>,
    message: Vec<u8>,
}

impl RaftNetworkFactory<Types> for Followers {
    type Network = Follower;

    async fn new_client(&mut self, id: u64, _: &EmptyNode) -> Follower {
        Follower { port: self.0[id as usize - 1], is_paced: id == 2, stream: None, message: Vec::new() }
    }
}

impl Follower {
    /// Returns whether the follower has stored the entries.
    async fn send(&mut self, request: &Append) -> io::Result<bool> {
        let stream = match &mut self.stream {
            Some(stream) => stream,
            none => {
                let stream = crate::connect(self.port)?;
                stream.set_nonblocking(true)?;
                none.insert(TcpStream::from_std(stream)?)
            }
        };
        let next_at = self.is_paced.then(|| Instant::now() + PACE);
        self.message.clear();
        let committed = request.leader_commit.map_or(0, |id| id.index);
        let head = [request.entries[0].log_id.index, request.entries.len() as u64, committed];
        self.message.extend(head.into_iter().flat_map(u64::to_be_bytes));
        for entry in &request.entries {
            let group = if let EntryPayload::Normal(group) = &entry.payload { &group.0[..] } else { &[] };
            self.message.extend((group.len() as u64).to_be_bytes());
            self.message.extend_from_slice(group);
        }
        stream.write_all(&self.message).await?;
        // With room to spare, tokio knows that the socket is drained.
        let mut answer = [0; 2];
        let is_stored = stream.read(&mut answer).await? == 1 && answer[0] == 1;
        if let Some(at) = next_at {
            sleep_until(at).await;
        }
        Ok(is_stored)
    }
}

impl RaftNetworkV2<Types> for Follower {
    type SnapshotData = ();

    async fn append_entries(
        &mut self,
        request: Append,
        _: RPCOption,
    ) -> Result<AppendResult<Types>, RPCError<Types>> {
        let is_stored =
            request.entries.is_empty() || self.send(&request).await.map_err(|e| Unreachable::new(&e))?;
        Ok(match request.prev_log_id {
            Some(log_id) if !is_stored => Err(AppendError::Conflict { log_id, hint: None }),
            prev => Ok(request.entries.last().map(|entry| entry.log_id).or(prev)),
        })
    }

    async fn vote(
        &mut self,
        request: VoteRequest<Types>,
        _: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        Ok(VoteResponse { vote: request.vote, vote_granted: true, last_log_id: None })
    }

    async fn full_snapshot(
        &mut self,
        _: Vote,
        _: SmSnapshotOf<Types, Machine>,
        _: impl Future<Output = ReplicationClosed> + Send + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        // Exits, because the measurement would otherwise continue with only two members.
        eprintln!("a follower is too far behind");
        std::process::exit(1)
    }
}

/// Answers the leader.
pub(super) async fn answer(raft: Raft, listener: TcpListener) -> io::Result<()> {
    loop {
        let (stream, _) = listener.accept().await?;
        stream.set_nodelay(true)?;
        let mut leader = BufReader::new(stream);
        while let Ok(request) = receive(&mut leader).await {
            let answer = raft.append_entries(request).await.map_err(io::Error::other)?;
            leader.write_u8(answer.is_ok().into()).await?;
        }
    }
}

async fn receive(leader: &mut BufReader<TcpStream>) -> io::Result<Append> {
    // Entry 0 names the members. All others are of term 1.
    let id = |index: u64| LogId::new(CommittedLeaderIdOf::<Types>::new(index.min(1)), index);
    let (first, count, committed) =
        (leader.read_u64().await?, leader.read_u64().await?, leader.read_u64().await?);
    let mut entries = Vec::new();
    for index in first..first + count {
        let mut group = vec![0; leader.read_u64().await? as usize];
        leader.read_exact(&mut group).await?;
        let payload = match index {
            0 => EntryPayload::Membership(Membership::from(members())),
            _ => EntryPayload::Normal(Group(Bytes::from(group))),
        };
        entries.push(Entry { log_id: id(index), payload });
    }
    let (prev_log_id, leader_commit) = (first.checked_sub(1).map(id), Some(id(committed)));
    Ok(Append { vote: Vote::new_committed(1, 0), prev_log_id, entries, leader_commit })
}
