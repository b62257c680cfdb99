//! How far the followers are, for `WAIT` and for reports.

use std::{collections::BTreeMap, time::Duration};

use emberkeep_storage::Lsn;

use crate::{
    node::replication::{Advertised, Replica},
    replica_set::{handlers::PeerHandlers, raft::Role},
};

impl PeerHandlers {
    /// The members that follow the log of this leader.
    pub(super) fn positions(&self, members: &BTreeMap<u64, Advertised>) -> Vec<Replica> {
        // Read before the progress, so a member that shows no lag has at least this LSN.
        let durable = self.node.storage().stats().durable;
        let positions = self.consensus.progress().into_iter().filter_map(|(id, progress)| {
            let (lsn, lag) = progress.behind?;
            Some(Replica {
                at: members.get(&id)?.clone(),
                lsn: match lag.frames {
                    // A recovery discards the ledger.
                    _ if self.consensus.is_remote(id) => Lsn(self.links.reports.applied(id)?),
                    0 => lsn.max(durable),
                    _ => lsn,
                },
                behind_frames: lag.frames,
                behind_bytes: lag.bytes,
                behind: Some(Duration::from_millis(lag.ms)),
            })
        });
        positions.collect()
    }

    /// Publishes every step of a follower while a client waits for one. Returns when consensus has stopped.
    pub(super) async fn publish_awaited_positions(&self) {
        let (replication, mut roles) = (self.node.log().replication(), self.consensus.roles());
        while !matches!(roles.now(), Role::Stopped { .. }) {
            let is_awaited = replication.is_awaited();
            if is_awaited {
                replication.set_positions(|members| self.positions(members));
            }
            tokio::select! {
                () = roles.news(), if is_awaited => {}
                () = replication.awaited.notified() => self.consensus.announce_commit(),
            }
        }
    }
}
