//! The format version with which a new data set begins. Copies take that of their source instead.

use emberkeep_client::PeerKey;
use futures_util::future::try_join_all;
use tokio::time::{sleep, timeout};

use crate::{
    node::{
        Node, Role,
        error::{Error, Result},
        upgrade::FORMAT_COLLECTIONS,
    },
    replica_set::{
        driver::Start,
        timing::{BOOTSTRAP_PAUSE, HELLO_DEADLINE},
    },
    replication::peer::Peer,
    tool,
};

/// Marks a new data set with the newest version up to `wanted` that all its founders read. So a member that dies later blocks no
/// upgrade. The other members follow the founder. A set that `joins` a cluster takes later versions from there. Returns whether the
/// data set is new. `waiting` is called with each new reason why a member does not say which versions it reads.
pub(super) fn begin(
    node: &Node,
    seat: Option<&Start>,
    (wanted, joins): (u16, bool),
    key: Option<&PeerKey>,
    waiting: impl Fn(&str),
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
            let others = members.iter().filter(|(id, _)| **id != hello.id);
            let own = &node.names().http;
            let ask = others.map(|(_, member)| format_max(&member.http, own, key, &waiting));
            let answers = tool::runtime()?.block_on(try_join_all(ask))?;
            let wanted = if joins { wanted.min(FORMAT_COLLECTIONS) } else { wanted };
            answers.into_iter().fold(wanted, u16::min)
        }
        _ => return Ok(false),
    };
    node.engine().upgrade_format_to(version).map(|()| true).map_err(Error::from_engine)
}

/// Asks a member until it answers. A guess of version 1 would last, and leave the set unable to store its users.
async fn format_max(http: &str, own: &str, key: Option<&PeerKey>, waiting: impl Fn(&str)) -> Result<u16> {
    let (peer, mut told) = (Peer::new(http.parse().map_err(Error::invalid)?, key.cloned()), String::new());
    loop {
        let why = match timeout(HELLO_DEADLINE, peer.format_max(own)).await {
            Ok(Ok(max)) => return Ok(max),
            Ok(Err(why)) => why.to_string(),
            Err(_) => "timed out".to_owned(),
        };
        if why != told {
            waiting(&format!("no answer from {http} ({why})"));
            told = why;
        }
        sleep(BOOTSTRAP_PAUSE).await;
    }
}
