//! The old primary's side: at startup it searches for a successor, because a write that it acknowledged beside one would be lost.
//!
//! It asks its read replicas and the successors that those name. A successor that it cannot ask sends a [`Notice`].

use std::{path::Path, sync::Arc, time::Duration};

use emberkeep_client::{Address, PeerKey};
use emberkeep_storage::{
    Lsn,
    offline::{Directory, segments::log_files},
    vfs::Vfs,
};
use futures_util::{StreamExt, future::join_all, stream::FuturesUnordered};
use tokio::time::{Instant, sleep};

use super::{AGAIN, WAITS_FOR_PRIMARY, is_same};
use crate::{
    node::{
        Node,
        error::{Code, Error, Result},
        replication::{Names, show_id},
        role::{Decision, sources::StoredSources},
    },
    replication::{
        peer::{
            NoReply::{self, Lost, NotReady, Refused},
            Peer,
        },
        status::{Extras, Status},
    },
    sync::Mutex,
};

/// A replica that accepts no connection for this time may be gone for good. Every start of its primary waits that long.
const GONE_AFTER: Duration = Duration::from_secs(1);
/// How long the start of a primary waits for the notice of a replica that runs and cannot be verified.
const NOTICE_WITHIN: Duration = Duration::from_secs(3);
/// How long the start of a primary waits for a replica that is starting too, as after a power failure.
const STARTS_WITHIN: Duration = Duration::from_secs(10);
/// How long the start of a primary waits for a replica that is being promoted, which itself waits for silent nodes.
const PROMOTED_WITHIN: Duration = Duration::from_secs(20);
/// The search is repeated if the data takes longer than this to load.
const LONG_LOAD: Duration = Duration::from_secs(1);
/// Pause before a replica is asked again.
const POLL: Duration = Duration::from_millis(50);
/// Pause before a running primary asks its silent replicas again.
const SILENT_AGAIN: Duration = Duration::from_secs(5);
/// The maximum number of nodes that a search asks.
const ASKED_MAX: usize = 64;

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
        status.data_set == show_id(self.data_set) && status.term().is_some_and(|term| term > self.term)
    }

    /// Whether a node has replaced this primary. A restored backup has a later history too, but replaces none.
    fn is_replaced_by(&self, status: &Status) -> bool {
        self.is_older_than(status) && status.primary.is_none() && status.was_promoted
    }
}

/// The message of a promoted node to its old primary.
#[derive(Clone, Debug)]
pub(crate) struct Notice {
    pub successor: Address,
    /// The id of the data set, in hexadecimal.
    pub data_set: String,
    /// The term that the promotion has begun.
    pub term: u64,
}

/// The search for a successor. The port that answers during the startup shares it.
#[derive(Debug, Default)]
pub(crate) struct Search {
    stage: Mutex<Stage>,
    /// `None` before the search, or if this server never had a replica or a primary.
    known: Mutex<Option<Known>>,
    /// The sender of a valid notice.
    noticed: Mutex<Option<Address>>,
}

#[derive(Clone, Copy, Debug, Default)]
enum Stage {
    #[default]
    NotNeeded,
    Asking,
    /// The search before the load has found no successor at this time.
    Loading(Instant),
    /// No further search follows.
    Loaded,
}

/// What the directory says before it is opened.
#[derive(Clone, Debug)]
struct Known {
    own: History,
    /// The only successors to accept a notice from. `None`: any, because a sender has proven the peer key.
    senders: Option<Vec<Address>>,
    /// If this node was promoted itself: the nodes that may not know yet.
    uninformed: Vec<Address>,
}

/// A server that is starting as a primary.
pub(crate) struct Primary<'a> {
    pub vfs: &'a Arc<dyn Vfs>,
    pub data_dir: &'a Path,
    pub key: Option<&'a PeerKey>,
    /// Recognises the addresses of this server.
    pub is_own: &'a dyn Fn(&Address) -> bool,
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
    Search::default().run(&Primary { vfs, data_dir, key, is_own: &is_own })
}

impl Search {
    /// Returns the node to follow.
    ///
    /// # Errors
    /// `Io` or `Unsupported` if the file `ROLE` cannot be read.
    pub fn before_load(&self, primary: &Primary<'_>) -> Result<Option<Address>> {
        let found = self.run(primary)?;
        let mut stage = self.stage.lock();
        *stage = match (*stage, &found) {
            (Stage::Asking, None) => Stage::Loading(Instant::now()),
            _ => Stage::NotNeeded,
        };
        Ok(found)
    }

    /// As [`before_load`](Self::before_load), if the load was long. Meanwhile a replica could be promoted without force.
    pub fn after_load(&self, primary: &Primary<'_>) -> Result<Option<Address>> {
        let was_long = {
            let mut stage = self.stage.lock();
            let Stage::Loading(since) = *stage else { return Ok(None) };
            *stage = Stage::Loaded;
            since.elapsed() > LONG_LOAD
        };
        if was_long { self.run(primary) } else { Ok(None) }
    }

    /// Whether this server could take writes without noticing a promotion that begins now.
    pub fn may_miss_promotion(&self) -> bool {
        match *self.stage.lock() {
            Stage::NotNeeded => false,
            Stage::Loading(since) => since.elapsed() <= LONG_LOAD,
            Stage::Asking | Stage::Loaded => true,
        }
    }

    /// Records the notice of a peer, if that has replaced this server. A sender repeats its notice.
    pub fn receive(&self, Notice { successor, data_set, term }: Notice) {
        if let Some(Known { own, senders, .. }) = &*self.known.lock()
            && data_set == show_id(own.data_set)
            && term > own.term
            && senders.as_ref().is_none_or(|senders| senders.contains(&successor))
        {
            *self.noticed.lock() = Some(successor);
        }
    }

    /// The successor that has sent a notice.
    pub fn noticed(&self) -> Option<Address> {
        self.noticed.lock().clone()
    }

    fn run(&self, primary: &Primary<'_>) -> Result<Option<Address>> {
        let Decision { mut replicas, left, left_knows, .. } =
            Decision::load(&**primary.vfs, primary.data_dir)?;
        let left = left.filter(|_| !left_knows);
        // Without a peer key any local process can send a notice, and the API keys are not loaded yet.
        let senders = primary.key.is_none().then(|| replicas.clone());
        // Both would wait for each other.
        replicas.retain(|replica| !left.as_ref().is_some_and(|left| is_same(replica, left)));
        let mut uninformed = Vec::from_iter(left);
        if !replicas.is_empty() {
            *self.stage.lock() = Stage::Asking;
        } else if uninformed.is_empty() {
            return Ok(None);
        }
        let Some(own) = History::of(primary.vfs.clone(), primary.data_dir) else { return Ok(None) };
        if !uninformed.is_empty() {
            uninformed.extend(
                StoredSources::load(&**primary.vfs, primary.data_dir).sources.unwrap_or_default().nodes,
            );
            uninformed.retain(|at| !(primary.is_own)(at));
        }
        *self.known.lock() = Some(Known { own, senders, uninformed });
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .map_err(|e| Error::new(Code::Io, format!("cannot start a runtime: {e}")))?;
        let found = runtime.block_on(async {
            tokio::select! {
                found = ask_all(primary, own, replicas) => found,
                successor = once_there(|| self.noticed()) => Some(successor),
            }
        });
        // The look-up of a host name may still run.
        runtime.shutdown_background();
        if let Some(found) = &found {
            tracing::warn!("{found} was promoted in place of this server, so this server follows it now");
        }
        Ok(found)
    }

    /// Informs the old primary while a promoted node loads its data. Otherwise that primary would take writes for that long.
    pub async fn inform_old_primary(&self, names: &Names, key: Option<&PeerKey>) {
        let Known { own, uninformed, .. } = once_there(|| self.known.lock().clone()).await;
        let inform = |at| async move {
            let peer = Peer::new(at, key.cloned());
            while peer.status_as_successor(names, own.data_set, own.term).await.is_err()
                || peer.succeed_by_id(names, own.data_set, own.term).await.is_err()
            {
                sleep(AGAIN).await;
            }
        };
        join_all(uninformed.into_iter().map(inform)).await;
    }
}

/// Continues the search after the startup, until each replica has answered once. A successor that was down may not know the address
/// of this node: that can change, and before format version 4 a restart forgets the head of a chain.
pub(in crate::replication) async fn ask_silent_replicas(node: &Node, key: Option<&PeerKey>) {
    let Ok(data_set) = node.engine().data_set() else { return };
    let own = History { data_set: data_set.id, term: node.stats().appended.term() };
    let ask = async |at: Address| {
        let peer = Peer::new(at.clone(), key.cloned());
        while !node.replication().read_replicas().contains(&at) {
            sleep(SILENT_AGAIN).await;
            let Ok(status) = peer.status().await else { continue };
            if let Some(term) = status.term().filter(|_| own.is_replaced_by(&status))
                && let Err(error) = node.succeeded_by(at.clone(), &status.data_set, term)
            {
                tracing::error!("this server does not step down for {at}: {error}");
            }
            return;
        }
    };
    if !node.is_member() {
        join_all(node.topology().remembered_replicas().unwrap_or_default().into_iter().map(ask)).await;
    }
}

async fn once_there<T>(get: impl Fn() -> Option<T>) -> T {
    loop {
        if let Some(value) = get() {
            return value;
        }
        sleep(POLL).await;
    }
}

async fn ask_all(primary: &Primary<'_>, own: History, mut asked: Vec<Address>) -> Option<Address> {
    let (mut announced, mut silent, mut followed) = (Vec::new(), Vec::new(), None);
    let ask = |at: Address| async move { (ask(&at, primary.key).await, at) };
    let mut answers = FuturesUnordered::from_iter(asked.iter().cloned().map(ask));
    while let Some((answer, at)) = answers.next().await {
        let (status, extras) = match answer {
            Ok(Some(answer)) if answer.0.data_set == show_id(own.data_set) => answer,
            Ok(_) => continue,
            Err(why) => {
                tracing::info!("this server cannot ask {at} whether it was promoted: {why}");
                silent.push(at);
                continue;
            }
        };
        // A replica may have been told to follow this node, although it cannot.
        let other = |name: &String| Address::named(name, at.host()).ok().filter(|at| !(primary.is_own)(at));
        if own.is_replaced_by(&status) {
            return Some(at);
        } else if own.is_older_than(&status) {
            followed = followed.or(extras.head.as_ref().or(status.primary.as_ref()).and_then(other));
        }
        if let Some(successor) =
            extras.successor.filter(|(_, term)| *term > own.term).and_then(|(name, _)| other(&name))
        {
            if !asked.contains(&successor) && asked.len() < ASKED_MAX {
                asked.push(successor.clone());
                answers.push(ask(successor.clone()));
            }
            announced.push(successor);
        }
    }
    // An announced promotion may have been interrupted, which only that node can tell.
    announced.into_iter().find(|successor| silent.contains(successor)).or(followed)
}

/// `None` if the node has no data.
async fn ask(at: &Address, key: Option<&PeerKey>) -> Result<Option<(Status, Extras)>, NoReply> {
    let peer = Peer::new(at.clone(), key.cloned()).with_connect_deadline(GONE_AFTER);
    let begun = Instant::now();
    loop {
        let (why, patience) = match peer.probe().await {
            Ok((status, _)) if status.is_being_promoted() => {
                (NotReady("its promotion does not end".to_owned()), PROMOTED_WITHIN)
            }
            Ok(answer) => return Ok(Some(answer)),
            Err(NotReady(why)) if why.contains(WAITS_FOR_PRIMARY) => return Ok(None),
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
    use emberkeep_storage::Position;

    use super::*;
    use crate::replication::limits::Limits;

    #[test]
    fn a_successor_has_the_same_data_and_was_promoted_later() {
        let status = |was_promoted| Status {
            data_set: show_id([1; 16]),
            salt: String::new(),
            role: String::new(),
            position: Position { lsn: Lsn(3 << 44 | 7), crc: 0, run: [0; 16] }.to_string(),
            primary: None,
            resp: None,
            limits: Limits::default(),
            members: Vec::new(),
            runs: Vec::new(),
            was_promoted,
        };
        let is_replaced =
            |data_set, term, was_promoted| History { data_set, term }.is_replaced_by(&status(was_promoted));
        assert!(is_replaced([1; 16], 2, true));
        assert!(!is_replaced([1; 16], 2, false), "a restored backup");
        assert!(!is_replaced([1; 16], 3, true) && !is_replaced([2; 16], 2, true));
    }
}
