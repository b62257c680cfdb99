//! A bare replica set on the libraries of the real one: openraft, tokio and axum.
//!
//! Raft has a thread of its own, so that clients cannot delay it. All three members apply to a map. It writes each byte once, checks
//! nothing, and member 0 leads for ever.

mod network;
mod store;

use std::{collections::BTreeMap, fmt, io, net::TcpListener, sync::Arc, thread};

use axum::body::Bytes;
use openraft::{Config, EmptyNode, SnapshotPolicy, type_config::alias};

use crate::{
    Log,
    clients::{self, register, runtime},
};

/// Length-prefixed keys and values.
#[derive(Clone, Debug)]
struct Group(Bytes);

impl fmt::Display for Group {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}

openraft::declare_raft_types!(
    Types: D = Group, R = (), NodeId = u64, Node = EmptyNode, LeaderId = openraft::impls::leader_id_std::LeaderId<u64, u64>,
);

type Raft = openraft::Raft<Types, store::Machine>;
type Entry = alias::EntryOf<Types>;
type LogId = alias::LogIdOf<Types>;
type Vote = alias::VoteOf<Types>;

/// Runs member 0, with the ports of the other two.
pub(crate) fn lead(
    http: TcpListener,
    resp: TcpListener,
    followers: [u16; 2],
    log: Option<Log>,
) -> io::Result<()> {
    let own = runtime()?;
    let raft = own.block_on(async {
        let raft = start(0, followers, log).await?;
        raft.initialize(members()).await.map_err(io::Error::other)?;
        raft.wait(None)
            .applied_index_at_least(Some(1), "the first commit")
            .await
            .map_err(io::Error::other)?;
        io::Result::Ok(raft)
    })?;
    thread::Builder::new().name("raft".into()).spawn(move || own.block_on(std::future::pending::<()>()))?;
    clients::serve(http, resp, move |group| {
        let (raft, group) = (raft.clone(), Group(Bytes::copy_from_slice(group)));
        async move { raft.client_write(group).await.map(drop).map_err(io::Error::other) }
    })
}

/// Runs member 1 or 2.
pub(crate) fn follow(listener: TcpListener, id: u64, log: Option<Log>) -> io::Result<()> {
    runtime()?.block_on(async move {
        let raft = start(id, [0; 2], log).await?;
        // A task is woken without a system call, unlike the future of `block_on`.
        tokio::spawn(network::answer(raft, register(listener)?)).await?
    })
}

async fn start(id: u64, followers: [u16; 2], log: Option<Log>) -> io::Result<Raft> {
    let config = Config {
        enable_elect: false,
        heartbeat_interval: 5_000,
        election_timeout_min: 50_000,
        election_timeout_max: 60_000,
        broadcast_submitted_on_append: Some(true),
        snapshot_policy: SnapshotPolicy::LogsSinceLast(500),
        max_in_snapshot_log_to_keep: 500,
        ..Config::default()
    };
    let (network, log) = (network::Followers(followers), store::Entries::new(log));
    Raft::new(id, Arc::new(config), network, log, store::Machine::new(id != 0))
        .await
        .map_err(io::Error::other)
}

fn members() -> BTreeMap<u64, EmptyNode> {
    (0..3).map(|id| (id, EmptyNode::default())).collect()
}
