//! The format version with which a new data set begins. Copies take that of their source instead.

use std::time::Duration;

use emberkeep_client::PeerKey;
use emberkeep_storage::{Lsn, ledger::Ledger};
use futures_util::future::try_join_all;
use tokio::time::{sleep, timeout};

use crate::{
    node::{
        Node, Role,
        error::{Code, Error, Result},
        upgrade::FORMAT_COLLECTIONS,
    },
    replica_set::{
        driver::Start,
        timing::{BOOTSTRAP_PAUSE, HELLO_DEADLINE},
    },
    replication::peer::Peer,
    tool,
};

/// A founder without a disk gives up before its members do, because they would return with other ids.
const MEMORY_ONLY_WAIT_MAX: Duration = Duration::from_secs(10);

/// Marks a new replica set with the newest version up to `wanted` that all its founders read. So a member that dies later blocks no
/// upgrade. The other members follow the founder. A set that `joins` a cluster takes later versions from there. Returns whether the
/// data set is new. `waiting` is called with each new reason why a member does not say which versions it reads.
pub(super) fn begin(
    node: &Node,
    seat: Option<&Start>,
    (wanted, joins): (u16, bool),
    key: Option<&PeerKey>,
    waiting: impl Fn(&str),
) -> Result<bool> {
    let is_memory_only = node.storage().is_memory_only();
    // The directory may be left from a first startup that failed.
    let is_new = is_memory_only
        || node.recovery().last_lsn == Lsn::ZERO
            && node.recovery().snapshot.is_none()
            && !Ledger::exists(&*node.storage().vfs(), node.data_dir()).map_err(Error::from_engine)?;
    let (members, hello) = match seat {
        Some(Start { founds: Some(members), hello, .. }) if is_new => (members, hello),
        Some(_) => return Ok(false),
        // The engine marks a single node itself.
        None => return Ok(is_new && !joins && node.role() == Role::Primary),
    };
    let others = members.iter().filter(|(id, _)| **id != hello.id);
    let own = &node.names().http;
    let ask = others.map(|(_, member)| format_max(&member.http, own, key, &waiting));
    let within = if is_memory_only { MEMORY_ONLY_WAIT_MAX } else { Duration::MAX };
    let lost = |_| Error::new(Code::Io, "a member of the new replica set is gone: start this node again");
    let answers =
        tool::runtime()?.block_on(async { timeout(within, try_join_all(ask)).await }).map_err(lost)??;
    let wanted = if joins { wanted.min(FORMAT_COLLECTIONS) } else { wanted };
    let version = answers.into_iter().fold(wanted, u16::min);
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
            let way_out =
                "if it is gone for good, empty the directories of the new set, which has no data yet";
            waiting(&format!("no answer from {http} ({why}); {way_out}"));
            told = why;
        }
        sleep(BOOTSTRAP_PAUSE).await;
    }
}
