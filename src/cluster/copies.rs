//! Hands the distrust of a node that began from a copy over to the log of its set.
//!
//! Slots may have moved since the copy was made. The node cannot know at startup whether its peers have a current map, or are
//! copies too. So it serves no key until one of these happens:
//!
//! | the node | then |
//! |---|---|
//! | leads | it fences the whole set, until the cluster confirms the map (`driver`) |
//! | has caught up with the node that it follows | its log has a current map, or that fence |

use emberkeep_storage::Lsn;

use super::answers::Cluster;
use crate::node::{error::Result, role::origin::Origin, run_blocking};

impl Cluster {
    /// Ends the distrust if it can. `target` keeps the LSN that a follower has to reach.
    ///
    /// # Errors
    /// The errors of a write.
    pub(super) async fn settle_copy(&self, target: &mut Option<Lsn>) -> Result<()> {
        let node = self.node.clone();
        if self.leads() {
            node.wait_for(node.set_fenced(true)?).await?;
        } else {
            if target.is_none() {
                *target = self.upstream_lsn().await;
            }
            if target.is_none_or(|target| node.stats().durable < target) {
                return Ok(());
            }
        }
        node.trust_map();
        // If this fails, the next startup distrusts the map again.
        run_blocking(move || Origin::settle(&*node.vfs(), node.data_dir())).await
    }

    /// The end of the log of the node that this one follows.
    async fn upstream_lsn(&self) -> Option<Lsn> {
        let status = self.transport.status(&self.node.upstream()?.primary).await.ok()?;
        // An elected member that is not the primary yet may be a copy that still has to write the fence.
        let is_settled = status.is_primary() || status.members.is_empty();
        let (_, last) = status.runs.first().filter(|_| is_settled)?;
        Some(Lsn(*last))
    }
}
