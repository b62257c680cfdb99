//! Decides when a node that distrusts its map may trust it again, or must fence its set.
//!
//! Such a node began from a copy, or has found that a later map lacks it. It cannot know whether its peers have a current map.
//! So it serves no key until one of these happens:
//!
//! | the node | then |
//! |---|---|
//! | leads | it fences the whole set, until the cluster confirms the map (`driver`) |
//! | has caught up with a primary | its log has a current map, or that fence: a primary has no status before it wrote it |

use futures_util::future::join_all;

use super::handlers::Cluster;
use crate::{
    error::Result,
    node::{replication::show_id, role::origin::Origin, run_blocking},
    replication::status::Status,
};

/// A position in the history of a primary: a run, and an LSN in it.
pub(super) type Target = (String, u64);

impl Cluster {
    /// Ends the distrust if it can. `target` keeps the position that a follower has to reach.
    ///
    /// # Errors
    /// The errors of a write.
    pub(super) async fn settle_copy(&self, target: &mut Option<Target>) -> Result<()> {
        let node = self.node.clone();
        if self.leads() {
            node.log().wait_for(node.topology().set_fenced(true)?).await?;
        } else if !self.has_caught_up(target).await || self.leads() {
            // The new run of a promotion would count as having caught up.
            return Ok(());
        }
        *target = None;
        node.topology().trust_map();
        // If this fails, the next startup distrusts the map again.
        run_blocking(move || Origin::settle(&*node.storage().vfs(), node.storage().data_dir())).await
    }

    /// Compares runs, because a higher LSN may belong to another history, such as that of a drill.
    async fn has_caught_up(&self, target: &mut Option<Target>) -> bool {
        if target.is_none() {
            *target = self.primary_status().await.and_then(|status| status.runs.into_iter().next());
        }
        let Some((run, lsn)) = target.take() else { return false };
        let runs = self.node.engine().runs();
        let Some(at) = runs.iter().position(|(id, _)| show_id(*id) == run) else { return false };
        // Under load a follower would never reach a target that moves on.
        *target = Some((run, lsn));
        // A failover may have ended the run before that LSN.
        runs[at].1.0 >= lsn || at + 1 < runs.len()
    }

    /// The status of the node that takes the writes. A replica may follow any member of a set.
    async fn primary_status(&self) -> Option<Status> {
        let status = self.transport.status(self.node.log().upstream()?.takes_writes()).await.ok()?;
        if status.is_primary() {
            return Some(status);
        }
        let members =
            status.members.iter().filter_map(|member| Some(self.transport.status(&member.parse().ok()?)));
        join_all(members).await.into_iter().flatten().find(Status::is_primary)
    }
}
