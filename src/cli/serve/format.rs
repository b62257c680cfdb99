//! The format version with which a new data set begins. Copies take that of their source instead.

use emberkeep_client::PeerKey;
use futures_util::future::join_all;
use tokio::time::timeout;

use crate::{
    node::{
        Node, Role,
        error::{Error, Result},
        upgrade::FORMAT_COLLECTIONS,
    },
    replica_set::{driver::Start, timing::HELLO_DEADLINE},
    replication::peer::Peer,
    tool,
};

/// Marks a new data set with the newest version up to `wanted` that all its founders read. So a member that dies later blocks no
/// upgrade. The other members follow the founder. A set that `joins` a cluster takes later versions from there. Returns whether the
/// data set is new.
pub(super) fn begin(
    node: &Node,
    seat: Option<&Start>,
    (wanted, joins): (u16, bool),
    key: Option<&PeerKey>,
) -> Result<bool> {
    let version = match seat {
        None if !joins
            && node.role() == Role::Primary
            && (node.recovery().created || node.storage().is_memory_only()) =>
        {
            wanted
        }
        // A node with data would be the founder.
        Some(Start { founds: Some(members), hello, .. }) if !hello.has_data => {
            let format_max = async |http: &str| {
                let peer = Peer::new(http.parse().ok()?, key.cloned());
                timeout(HELLO_DEADLINE, peer.format_max(&node.names().http)).await.ok()?.ok()
            };
            let others = members.iter().filter(|(id, _)| **id != hello.id);
            let answers =
                tool::runtime()?.block_on(join_all(others.map(|(_, member)| format_max(&member.http))));
            let wanted = if joins { wanted.min(FORMAT_COLLECTIONS) } else { wanted };
            answers.into_iter().map(|max| max.unwrap_or(1)).fold(wanted, u16::min)
        }
        _ => return Ok(false),
    };
    node.engine().upgrade_format_to(version).map(|()| true).map_err(Error::from_engine)
}
