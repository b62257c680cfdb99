//! Finds out whether this member was removed from its set, which does not notify it.
//!
//! A removed member learns of no revocation, so it serves no data. It remembers its removal, also across restarts, until a leader
//! sends it something again: the members that it could ask may be replaced too.

use std::{pin::pin, sync::Arc};

use tokio::time::{Instant, timeout};

use crate::{
    node::{replication::REMOVED, run_blocking},
    replica_set::{
        handlers::PeerHandlers,
        raft::uid,
        timing::{REPORT_EVERY, ticks},
    },
};

/// The file that holds the id of the removed member. A member that heals gets another id.
const NOTE: &str = ".removed";

pub(crate) async fn notice_removal(handlers: Arc<PeerHandlers>) {
    let (node, own) = (&handlers.node, uid(handlers.consensus.id()));
    let has_other_members = |status: &serde_json::Value| {
        let nodes = status["nodes"].as_array();
        !status["primary"].is_null() && nodes.is_some_and(|nodes| nodes.iter().all(|node| node["uid"] != own))
    };
    let publish = |is_removed: bool| {
        if is_removed && !node.log().was_removed() {
            tracing::warn!("{REMOVED}");
        }
        node.log().replication().set_removed(is_removed);
    };
    let mut is_noted = !node.storage().is_memory_only()
        && node.storage().read_note(NOTE).is_ok_and(|note| note.as_ref() == Some(&own));
    let (mut is_removed, mut ask_at) = (is_noted, Instant::now());
    loop {
        // The note comes first, so that a removal which the status has shown survives a crash.
        if is_noted != is_removed && !node.storage().is_memory_only() {
            let (storage, text) =
                (node.storage().clone(), if is_removed { own.clone() } else { String::new() });
            let mut write = pin!(run_blocking(move || Ok(storage.write_note(NOTE, &text))));
            let written = match timeout(handlers.consensus.timing().election, &mut write).await {
                Ok(written) => written,
                // A hung disk must not keep this member serving.
                Err(_) => {
                    publish(is_removed);
                    write.await
                }
            };
            if let Ok(Ok(())) = written {
                is_noted = is_removed;
            }
        }
        publish(is_removed);
        ticks(REPORT_EVERY).await;
        if handlers.consensus.has_leader() {
            is_removed = false;
        } else if !is_removed && Instant::now() >= ask_at {
            is_removed =
                handlers.ask_all().await.values().any(has_other_members) && !handlers.consensus.has_leader();
            ask_at = Instant::now() + handlers.consensus.timing().election;
        }
    }
}
