//! Tells the other members what is read here, so that this primary and the next one evict the right entries.

use std::sync::Arc;

use futures_util::future::join_all;
use tokio::task::spawn_blocking;

use super::{
    handlers::PeerHandlers,
    timing::{ACCESS_CHUNK_DEADLINE, SHARE_HITS_EVERY, ticks},
    transport::{
        kinds::{ACCESS_STATE, HITS},
        links::Lane,
    },
};

/// Sends a sample of the keys that were read. It covers reads on followers, and the time since the last access state.
pub(super) async fn share_hits(handlers: Arc<PeerHandlers>) {
    loop {
        ticks(SHARE_HITS_EVERY).await;
        let keys = handlers.node.sample_reads();
        if !keys.is_empty() {
            handlers.call_others(HITS, &keys).await;
        }
    }
}

/// Sends the whole eviction order whenever reads have changed it.
pub(super) async fn share_access_state(handlers: Arc<PeerHandlers>) {
    let mut shared = 0;
    loop {
        ticks(handlers.node.access_interval()).await;
        let changes = handlers.node.access_changes();
        if std::mem::replace(&mut shared, changes) != changes {
            send_access_state(&handlers).await;
        }
    }
}

async fn send_access_state(handlers: &PeerHandlers) {
    let PeerHandlers { node, consensus, links, data, .. } = handlers;
    let (mut followers, mut chunks) = (consensus.others(), node.engine().access_state());
    followers.retain(|id, _| links.reports.error(*id).is_none());
    while data.leads().is_some() && !followers.is_empty() {
        // Reading a chunk locks stripes, which a script may hold.
        let Ok((Some(chunk), rest)) = spawn_blocking(move || (chunks.next(), chunks)).await else { return };
        chunks = rest;
        let calls = followers.iter().map(|(id, member)| {
            links.call((*id, member), Lane::Hints, ACCESS_STATE, chunk.clone(), ACCESS_CHUNK_DEADLINE)
        });
        let mut answers = join_all(calls).await.into_iter();
        followers.retain(|_, _| answers.next().is_some_and(|answer| answer.is_ok()));
    }
}
