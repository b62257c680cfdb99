//! **When may a reply leave?** When the write that it confirms or shows is as durable as the server promises.
//!
//! Commands run at once and put their replies here. One barrier combines all writes that the replies depend on, and
//! [`Outbox::release`] waits for it once, so the commands of a pipeline share a sync. If the log fails meanwhile, no reply
//! leaves. Instead the client gets one error, `TIMEOUT outcome unknown`, and the connection ends. If it stayed open, the
//! client would take the next reply for a missing one.
//!
//! Not here: how the connections of a thread wait together (`node::group_commit`).

use crate::{
    node::{AckBarrier, group_commit::GroupCommit},
    resp::{
        fail::text_of,
        shared::Shared,
        wire::reply::{Proto, Reply},
    },
};

/// Replies that have not been sent.
#[derive(Debug, Default)]
pub(super) struct Outbox {
    /// In their wire format.
    pub replies: Vec<u8>,
    /// The writes that they depend on.
    pub barrier: AckBarrier,
}

impl Outbox {
    /// Waits until the replies may leave. Returns false if they never may: an error for the client has then replaced them.
    pub(super) async fn release(
        &mut self,
        shared: &Shared,
        group_commit: &GroupCommit,
        proto: Proto,
    ) -> bool {
        let barrier = std::mem::take(&mut self.barrier);
        if self.replies.is_empty() {
            // Requests the commit without waiting for it: there are no replies.
            shared.node.log().request(barrier);
            return true;
        }
        let began = shared.latency.is_on().then(|| shared.node.uptime());
        let reached = group_commit.wait_for(&shared.node, barrier).await;
        if let Some(began) = began {
            shared.note_sync(began);
        }
        if let Err(error) = &reached {
            self.replies.clear();
            Reply::new(&mut self.replies, proto).error(&text_of(error));
        }
        reached.is_ok()
    }
}
