//! Fetches the commit position of the primary for the reads of a follower (`node::replication::read_index`).

use std::sync::Arc;

use bytes::Buf;
use emberkeep_storage::Lsn;

use super::{
    handlers::PeerHandlers,
    raft::Role,
    transport::{kinds::READ_INDEX, links::Lane},
};
use crate::node::replication::read_index::CATCH_UP_MAX;

/// Asks the primary for its commit position whenever reads wait.
pub(super) async fn serve(handlers: Arc<PeerHandlers>) {
    handlers.node.log().replication().read_index.serve(|| ask(&handlers)).await;
}

async fn ask(handlers: &PeerHandlers) -> Option<Lsn> {
    let Role::Follower { leader: Some((id, leader)) } = handlers.consensus.roles().now() else { return None };
    let own = handlers.node.storage().stats().appended.0.to_le_bytes().to_vec();
    handlers
        .links
        .call((id, &leader), Lane::Reads, READ_INDEX, own, CATCH_UP_MAX)
        .await
        .ok()?
        .try_get_u64_le()
        .ok()
        .map(Lsn)
}

impl PeerHandlers {
    /// Answers a follower whose log ends at `its`.
    pub(super) async fn read_index(&self, its: Lsn) -> Result<Vec<u8>, String> {
        let position = self.node.log().commit_position().await.ok_or("this member is not the primary")?;
        if its < position {
            self.consensus.announce_commit();
        }
        Ok(position.0.to_le_bytes().to_vec())
    }
}
