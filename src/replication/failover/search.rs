//! The old primary's side: it searches for a successor, because a write that it acknowledged beside one would be lost.
//!
//! It asks its read replicas and the successors that those name.

use std::{cmp::Ordering, path::Path, sync::Arc, time::Duration};

use emberkeep_client::internal::{Address, PeerKey};
use emberkeep_storage::{
    Lsn,
    internal::{
        offline::{Directory, segments::log_files},
        vfs::Vfs,
    },
};
use futures_util::{StreamExt, stream::FuturesUnordered};
use tokio::time::{Instant, sleep};

use super::WAITS_FOR_PRIMARY;
use crate::{
    node::{Node, replication::show_id},
    replication::{
        peer::{
            NoReply::{self, Lost, NotReady, Refused},
            Peer, status_of,
        },
        status::{Status, last_in_common},
    },
};

/// A replica that accepts no connection for this time may be gone for good. Every start of its primary waits that long.
const GONE_AFTER: Duration = Duration::from_secs(1);
/// The timeout of a connection. A lost first packet is repeated after one second.
const CONNECTS_WITHIN: Duration = Duration::from_secs(2);
/// How long the start of a primary waits for the notice of a replica that runs and cannot be verified.
const NOTICE_WITHIN: Duration = Duration::from_secs(3);
/// How long the start of a primary waits for a replica that is starting too, as after a power failure.
const STARTS_WITHIN: Duration = Duration::from_secs(10);
/// How long the start of a primary waits for a replica that is being promoted, which itself waits for silent nodes.
const PROMOTED_WITHIN: Duration = Duration::from_secs(20);
/// Pause before a replica is asked again.
const POLL: Duration = Duration::from_millis(50);
/// Pause before a running primary asks its replicas again.
const WATCH_EVERY: Duration = Duration::from_secs(5);

/// The data of a directory that is not open.
#[derive(Clone, Copy, Debug)]
pub(crate) struct History {
    pub(super) data_set: [u8; 16],
    /// The term of the last frame.
    pub(super) term: u64,
}

impl History {
    /// `None` if the directory has no log, or one that cannot be read.
    pub(crate) fn of(vfs: Arc<dyn Vfs>, data_dir: &Path) -> Option<History> {
        let directory = Directory::open(vfs, data_dir).ok()?;
        let last = log_files(&directory).ok()?.into_iter().filter_map(|file| Some(file.lsns?.1)).max()?;
        Some(History { data_set: directory.manifest().dataset_id, term: Lsn(last).term() })
    }

    /// Whether a node has the same data, and was promoted later.
    pub(crate) fn is_older_than(&self, status: &Status) -> bool {
        self.compare(status).is_some_and(Ordering::is_lt)
    }

    /// Compares the term with that of a node, if that has the same data. Two promotions within an hour can begin the same term.
    pub(crate) fn compare(&self, status: &Status) -> Option<Ordering> {
        status.term().filter(|_| status.data_set == show_id(self.data_set)).map(|term| self.term.cmp(&term))
    }

    /// Whether a node has replaced this primary. A restored backup has a later history too, but replaces none.
    fn is_replaced_by(&self, status: &Status) -> bool {
        self.is_older_than(status) && status.primary.is_none() && status.was_promoted
    }

    /// The successor of this primary, according to the answer of the node `at`: that node itself, or one that it names.
    async fn successor_known_to(
        &self,
        at: &Address,
        status: &Status,
        key: Option<&PeerKey>,
        is_own: &dyn Fn(&Address) -> bool,
    ) -> Option<Address> {
        if self.is_replaced_by(status) {
            return Some(at.clone());
        }
        let is_later = |term: u64| term > self.term && status.data_set == show_id(self.data_set);
        let (name, _) = status.successor.as_ref().filter(|(_, term)| is_later(*term))?;
        let named = Address::named(name, at.host()).ok().filter(|named| !is_own(named))?;
        // The promotion may have been interrupted.
        match ask(&named, key, is_own).await {
            Ok(answer) => answer
                .is_some_and(|status| self.is_older_than(&status) && !status.is_independent())
                .then_some(named),
            Err(why) => {
                tracing::warn!(
                    "{at} reports that {named} was promoted, and that node cannot be asked: {why}"
                );
                Some(named)
            }
        }
    }
}

/// A node in a later term that may belong to a replica set. It need not be a successor, because a replaced set raises its term by
/// elections.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct LaterNode {
    pub at: Address,
    /// Its history, as in [`Status::runs`].
    pub runs: Vec<(String, u64)>,
    /// It is a primary, or was one when a replica last reached it.
    pub is_primary: bool,
}

impl LaterNode {
    /// Returns this node if the loaded `node` must follow it. If their histories have diverged, only their cluster knows which is
    /// current, so `node` serves no key until it is confirmed. Following could stop the writes of its set, and serving could lose them.
    pub(super) fn follow_or_fence(self, node: &Node) -> Option<Address> {
        let shared = last_in_common(&node.engine().runs(), &self.runs).map(|lsn| Lsn(lsn).term());
        let has_own_term = shared == Some(node.storage().stats().appended.term());
        let has_other_sets =
            node.topology().placement().is_some_and(|own| own.map.sets.keys().any(|set| *set != own.own));
        if has_own_term && self.is_primary || !has_other_sets {
            return self.is_primary.then_some(self.at);
        }
        tracing::warn!(
            "{} has another history of this set, so this node serves no key until the cluster confirms its map",
            self.at
        );
        node.topology().distrust_map();
        None
    }
}

/// A node that the read replicas of a starting primary name as its possible successor.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Found {
    /// The primary follows this node at once.
    Successor(Address),
    /// The primary judges this node after it has loaded its data.
    Later(LaterNode),
}

/// Continues the search while this node takes writes, and steps down for a successor. That may be down or cut off, or may not know
/// the address of this node.
pub(in crate::replication) async fn watch_replicas(node: &Node, key: Option<&PeerKey>) {
    let Some(data_set) = node.engine().data_set().ok().filter(|_| !node.log().is_member()) else { return };
    let is_in_service = || node.topology().is_in_service();
    let remembered = || node.topology().remembered_replicas().unwrap_or_default();
    let (mut replicas, mut elsewhere, mut pause) = (remembered(), Vec::new(), POLL);
    loop {
        let own = History { data_set: data_set.id, term: node.storage().stats().appended.term() };
        let connected = node.log().replication().read_replicas();
        // A node that never had a replica reads no file.
        if !replicas.is_empty() || node.topology().has_added_replica() {
            replicas = remembered();
        }
        elsewhere.retain(|at| replicas.contains(at) && !connected.contains(at));
        let ask = async |at: Address| {
            let status = status_of(&at, key).await.ok()?;
            let successor = own.successor_known_to(&at, &status, key, &|_| false).await;
            // A later promotion in another copy of the data does not concern this node.
            let is_elsewhere = status.is_independent()
                || own.is_older_than(&status)
                || !connected.contains(&at) && is_other_copy(node, status.head_of(&at), key).await;
            Some((successor, is_elsewhere.then_some(at)))
        };
        let asked = replicas.iter().filter(|at| !is_in_service() && !elsewhere.contains(*at)).cloned();
        let mut answers = FuturesUnordered::from_iter(asked.map(ask));
        while let Some(answer) = answers.next().await {
            let (successor, other) = answer.unwrap_or_default();
            match successor.filter(|_| !is_in_service()).map(|successor| node.topology().hand_over(successor))
            {
                Some(Ok(_)) => return,
                Some(Err(error)) => {
                    tracing::error!("this server was replaced, and cannot step down: {error}")
                }
                None => elsewhere.extend(other),
            }
        }
        // Short at first, because a replica may have missed the startup by a moment.
        pause = (2 * pause).min(WATCH_EVERY);
        sleep(pause).await;
    }
}

/// Asks the read replicas of a starting primary. `is_own` recognises the addresses of that primary.
pub(super) async fn ask_all(
    own: History,
    replicas: Vec<Address>,
    key: Option<&PeerKey>,
    is_own: &dyn Fn(&Address) -> bool,
) -> Option<Found> {
    let ask = async |at: Address| {
        let unknown =
            |why: &NoReply| tracing::info!("this server cannot ask {at} whether it was promoted: {why}");
        let status = ask(&at, key, is_own).await.inspect_err(unknown).ok()??;
        // A replica may have been told to follow this node, although it cannot.
        Some(match status.head_of(&at).filter(|head| own.is_older_than(&status) && !is_own(head)) {
            Some(at) if status.may_follow_set => {
                (None, Some(Found::Later(LaterNode { at, runs: status.runs, is_primary: true })))
            }
            // This node follows before it loads its data, so that it begins no run and needs no full copy.
            Some(head) => (None, Some(Found::Successor(head))),
            None => (own.successor_known_to(&at, &status, key, is_own).await, None),
        })
    };
    let (mut answers, mut followed) = (FuturesUnordered::from_iter(replicas.into_iter().map(ask)), None);
    while let Some(answer) = answers.next().await {
        match answer.unwrap_or_default() {
            (Some(successor), _) => return Some(Found::Successor(successor)),
            // The node that a replica follows may have been replaced in turn.
            (None, head) => followed = followed.or(head),
        }
    }
    followed
}

/// Whether the server `at` is an independent primary, and not this node under another address.
async fn is_other_copy(node: &Node, at: Option<Address>, key: Option<&PeerKey>) -> bool {
    let Some(at) = at else { return false };
    status_of(&at, key).await.is_ok_and(|status| status.is_independent() && status.run_id != node.run_id())
}

/// `None` if the node has no data, or `is_own`.
async fn ask(
    at: &Address,
    key: Option<&PeerKey>,
    is_own: &dyn Fn(&Address) -> bool,
) -> Result<Option<Status>, NoReply> {
    let peer = Peer::new(at.clone(), key.cloned()).with_connect_deadline(CONNECTS_WITHIN);
    let begun = Instant::now();
    loop {
        let (why, patience) = match peer.probe().await {
            Ok(status) if status.is_being_promoted() => {
                (NotReady("its promotion does not end".to_owned()), PROMOTED_WITHIN)
            }
            Ok(answer) => return Ok(Some(answer)),
            Err(NotReady(why)) if why.contains(WAITS_FOR_PRIMARY) => return Ok(None),
            // A primary may have moved to the address of a replica. `is_own` blocks on DNS, so it needs an answer first.
            Err(NotReady(_) | Refused(_)) if is_own(at) => return Ok(None),
            Err(why @ NotReady(_)) => (why, STARTS_WITHIN),
            Err(why @ Refused(_)) => (why, NOTICE_WITHIN),
            Err(why @ Lost(_)) => (why, GONE_AFTER),
        };
        if begun.elapsed() >= patience {
            return Err(why);
        }
        sleep(POLL).await;
    }
}

#[cfg(test)]
mod tests {
    use emberkeep_storage::internal::Position;

    use super::*;

    /// The look-up of a host name blocks, and has no deadline.
    #[tokio::test]
    async fn a_starting_primary_does_not_compare_its_address_with_that_of_a_silent_replica() {
        let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
        let (own, replica) = (History { data_set: [1; 16], term: 0 }, silent.to_string().parse().unwrap());
        assert_eq!(ask_all(own, vec![replica], None, &|at| panic!("{at} was looked up")).await, None);
    }

    #[test]
    fn a_successor_has_the_same_data_and_was_promoted_later() {
        let status = |was_promoted| Status {
            data_set: show_id([1; 16]),
            position: Position { lsn: Lsn(3 << 44 | 7), crc: 0, run: [0; 16] }.to_string(),
            was_promoted,
            ..Status::default()
        };
        let is_replaced =
            |data_set, term, was_promoted| History { data_set, term }.is_replaced_by(&status(was_promoted));
        assert!(is_replaced([1; 16], 2, true));
        assert!(!is_replaced([1; 16], 2, false), "a restored backup");
        assert!(!is_replaced([1; 16], 3, true) && !is_replaced([2; 16], 2, true));
    }
}
