//! After a promotion by hand: the old primary and the new one find each other, so that only one of them takes writes.
//!
//! The new primary informs the old one until it steps down. An old primary that starts again also asks its replicas, before it
//! opens its data: a write that it confirmed until it was informed would be lost.

use std::{path::Path, sync::Arc, time::Duration};

use emberkeep_client::{Address, PeerKey};
use emberkeep_storage::{
    Lsn, Position,
    offline::{Directory, segments::log_files},
    vfs::Vfs,
};
use futures_util::future::join_all;
use tokio::{
    task::JoinSet,
    time::{Instant, sleep},
};

use super::{
    follower::Refusal,
    peer::{
        NoReply::{Lost, NotReady, Refused},
        Peer,
    },
    status::Status,
};
pub use crate::node::role::is_same;
use crate::node::{
    Node,
    error::{Code, Error, Result},
    replication::show_id,
    role::Decision,
};

/// Pause between two calls of a promoted node to its old primary or its siblings.
pub(super) const AGAIN: Duration = Duration::from_secs(2);
/// A replica that accepts no connection for this time may be gone for good. Every start of its primary waits that long.
const GONE_AFTER: Duration = Duration::from_secs(1);
/// How long the start of a primary waits for a replica that is starting too, as after a power failure.
const STARTS_WITHIN: Duration = Duration::from_secs(10);
/// How long the start of a primary waits for a replica that is being promoted, which itself waits for silent nodes.
const PROMOTED_WITHIN: Duration = Duration::from_secs(20);
/// The progress of a primary that may not ask its replicas again before it takes writes, so that it could miss a promotion.
pub(crate) const ASKS_REPLICAS: &str = "checks whether a read replica was promoted";
/// The progress of a replica that waits for its primary. It has no data that could be newer.
pub const WAITS_FOR_PRIMARY: &str = "waits for its primary";
/// Pause before a replica is asked again.
const POLL: Duration = Duration::from_millis(50);

/// Informs the old primary that this node is its successor. Retries until that one steps down: it may come back much later, and
/// accept writes. The other sources of this node are informed too, because they can take writes without it.
pub async fn tell_old_primary(node: &Node, left: &Address, key: Option<PeerKey>) {
    let others =
        node.topology().sources().unwrap_or_default().nodes.into_iter().filter(|source| source != left);
    let others = join_all(others.map(|source| tell(node, source, key.clone())));
    // Until all of them know, a restart must inform them again.
    let (has_confirmed, _) = tokio::join!(tell(node, left.clone(), key.clone()), others);
    if has_confirmed && let Err(error) = node.topology().old_primary_knows() {
        tracing::warn!("{left} will be informed again after a restart: {error}");
    }
}

/// Returns whether that node has confirmed.
async fn tell(node: &Node, left: Address, key: Option<PeerKey>) -> bool {
    let peer = Peer::new(left.clone(), key);
    let Ok(data_set) = node.engine().data_set() else { return false };
    let mut told = String::new();
    let own_run = node.engine().runs().last().map(|(id, _)| show_id(*id));
    loop {
        let answer = match peer.status().await {
            // That node follows this one, or is this one: it may have moved to the address of its old primary.
            Ok(status) if status.runs.first().map(|(id, _)| id) == own_run.as_ref() => Ok(()),
            Err(silence @ (Lost(_) | NotReady(_))) => Err(silence),
            _ => peer.succeed(node.names(), data_set, node.stats().appended.term()).await,
        };
        let refused = match answer {
            Ok(()) => {
                tracing::info!("{left} knows that this node is its successor");
                return true;
            }
            Err(Refused(Refusal::Fork(why))) => {
                node.topology().note_rival(&why);
                why
            }
            // Another server may have this address until the old primary returns.
            Err(Refused(Refusal::Other(why))) => why,
            Err(_) => String::new(),
        };
        if !refused.is_empty() && refused != told {
            tracing::error!("the old primary does not step down: {refused}");
            told = refused;
        }
        sleep(AGAIN).await;
    }
}

/// The data of a directory that is not open.
#[derive(Clone, Copy, Debug)]
pub struct History {
    data_set: [u8; 16],
    /// The term of the last frame.
    term: u64,
}

impl History {
    /// `None` if the directory has no log, or one that cannot be read.
    pub fn of(vfs: Arc<dyn Vfs>, data_dir: &Path) -> Option<History> {
        let directory = Directory::open(vfs, data_dir).ok()?;
        let last = log_files(&directory).ok()?.into_iter().filter_map(|file| Some(file.lsns?.1)).max()?;
        Some(History { data_set: directory.manifest().dataset_id, term: Lsn(last).term() })
    }

    /// Whether a node has the same data, and was promoted later.
    pub fn is_older_than(&self, status: &Status) -> bool {
        let position = status.position.parse::<Position>();
        status.data_set == show_id(self.data_set)
            && position.is_ok_and(|position| position.lsn.term() > self.term)
    }
}

/// Asks the replicas of this primary whether one of them was promoted while it was down, or while it loaded its data. Returns the
/// node to follow. `is_own` recognises the addresses of this node.
///
/// # Errors
/// `Io` or `Unsupported` if the file `ROLE` cannot be read.
pub fn find_successor(
    vfs: &Arc<dyn Vfs>,
    data_dir: &Path,
    key: Option<&PeerKey>,
    is_own: impl Fn(&Address) -> bool,
) -> Result<Option<Address>> {
    let Decision { mut replicas, left, left_knows, .. } = Decision::load(&**vfs, data_dir)?;
    if let Some(left) = left.filter(|_| !left_knows) {
        // Both would wait for each other.
        replicas.retain(|replica| !is_same(replica, &left));
    }
    if replicas.is_empty() {
        return Ok(None);
    }
    let Some(own) = History::of(vfs.clone(), data_dir) else { return Ok(None) };
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|e| Error::new(Code::Io, format!("cannot start a runtime: {e}")))?;
    let found = runtime.block_on(ask_all(own, replicas, key, is_own));
    // The look-up of a host name may still run.
    runtime.shutdown_background();
    if let Some(found) = &found {
        tracing::warn!("{found} was promoted in place of this server, so this server follows it now");
    }
    Ok(found)
}

async fn ask_all(
    own: History,
    replicas: Vec<Address>,
    key: Option<&PeerKey>,
    is_own: impl Fn(&Address) -> bool,
) -> Option<Address> {
    let mut answers = JoinSet::new();
    for replica in replicas {
        answers.spawn(ask(replica, key.cloned()));
    }
    while let Some(answer) = answers.join_next().await {
        if let Ok(Some((replica, status))) = answer
            && own.is_older_than(&status)
            && let Some(successor) = successor(replica, &status)
            // That replica was told to follow this node, and cannot.
            && !is_own(&successor)
        {
            return Some(successor);
        }
    }
    None
}

async fn ask(replica: Address, key: Option<PeerKey>) -> Option<(Address, Status)> {
    let peer = Peer::new(replica.clone(), key).with_connect_deadline(GONE_AFTER);
    let begun = Instant::now();
    loop {
        let patience = match peer.status().await {
            Ok(status) if status.is_being_promoted() => PROMOTED_WITHIN,
            Ok(status) => return Some((replica, status)),
            Err(NotReady(why)) if why.contains(WAITS_FOR_PRIMARY) => return None,
            Err(NotReady(_)) => STARTS_WITHIN,
            Err(Lost(_)) => GONE_AFTER,
            Err(Refused(_)) => return None,
        };
        if begun.elapsed() >= patience {
            return None;
        }
        sleep(POLL).await;
    }
}

/// The node that takes the writes, according to a node with a later history. A restored backup has a later history too, but
/// replaces no primary.
fn successor(replica: Address, status: &Status) -> Option<Address> {
    match &status.primary {
        Some(name) => Address::named(name, replica.host()).ok(),
        None => status.was_promoted.then_some(replica),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replication::limits::Limits;

    #[test]
    fn a_successor_was_promoted_later_and_is_named_by_those_that_follow_it() {
        let replica: Address = "b:1".parse().unwrap();
        let status = |primary: Option<&str>, was_promoted| Status {
            data_set: show_id([1; 16]),
            salt: String::new(),
            role: String::new(),
            position: Position { lsn: Lsn(3 << 44 | 7), crc: 0, run: [0; 16] }.to_string(),
            primary: primary.map(str::to_owned),
            resp: None,
            limits: Limits::default(),
            members: Vec::new(),
            runs: Vec::new(),
            was_promoted,
        };
        let promoted = status(None, true);
        assert_eq!(successor(replica.clone(), &promoted), Some(replica.clone()));
        assert_eq!(successor(replica.clone(), &status(None, false)), None, "a restored backup");
        assert_eq!(successor(replica, &status(Some(":2"), false)), Some("b:2".parse().unwrap()));
        let older = |data_set, term| History { data_set, term }.is_older_than(&promoted);
        assert_eq!([older([1; 16], 2), older([1; 16], 3), older([2; 16], 2)], [true, false, false]);
    }
}
