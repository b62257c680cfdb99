//! The old primary's side: at startup it searches for a successor, because a write that it acknowledged beside one would be lost.
//!
//! It asks its read replicas and the candidates that those name. A successor that it cannot ask sends a [`Notice`].

use std::{path::Path, sync::Arc, time::Duration};

use emberkeep_client::{Address, PeerKey};
use emberkeep_storage::{
    Lsn,
    offline::{Directory, segments::log_files},
    vfs::Vfs,
};
use futures_util::{StreamExt, stream::FuturesUnordered};
use tokio::time::{Instant, sleep};

use super::{AGAIN, WAITS_FOR_PRIMARY, is_same};
use crate::{
    node::{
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
    /// The last notice that has arrived. Its sender repeats it.
    notice: Mutex<Option<Notice>>,
    /// If this node was promoted itself: its data, and the nodes that may not know yet.
    uninformed: Mutex<Option<(History, Vec<Address>)>>,
}

#[derive(Clone, Copy, Debug, Default)]
enum Stage {
    #[default]
    NotNeeded,
    /// The first search has found no successor at this time.
    Ended(Instant),
    /// A search is running, or the last one has ended.
    Decisive,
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
    Search::default().find_successor(&Primary { vfs, data_dir, key, is_own: &is_own })
}

impl Search {
    /// Searches before the data is loaded, and again after a long load. Returns the node to follow.
    ///
    /// # Errors
    /// `Io` or `Unsupported` if the file `ROLE` cannot be read.
    pub fn find_successor(&self, primary: &Primary<'_>) -> Result<Option<Address>> {
        let Decision { mut replicas, left, left_knows, .. } =
            Decision::load(&**primary.vfs, primary.data_dir)?;
        let left = left.filter(|_| !left_knows);
        // Both would wait for each other.
        replicas.retain(|replica| !left.as_ref().is_some_and(|left| is_same(replica, left)));
        if replicas.is_empty() && left.is_none() {
            return Ok(None);
        }
        let Some(own) = History::of(primary.vfs.clone(), primary.data_dir) else { return Ok(None) };
        if let Some(left) = left {
            let sources = StoredSources::load(&**primary.vfs, primary.data_dir).sources.unwrap_or_default();
            let uninformed = sources.nodes.into_iter().chain([left]).filter(|at| !(primary.is_own)(at));
            *self.uninformed.lock() = Some((own, uninformed.collect()));
        }
        if replicas.is_empty() {
            return Ok(None);
        }
        let is_first =
            !matches!(std::mem::replace(&mut *self.stage.lock(), Stage::Decisive), Stage::Decisive);
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .map_err(|e| Error::new(Code::Io, format!("cannot start a runtime: {e}")))?;
        let found = runtime.block_on(async {
            tokio::select! {
                found = ask_all(primary, own, &replicas) => found,
                successor = self.await_notice(primary, own, &replicas) => Some(successor),
            }
        });
        // The look-up of a host name may still run.
        runtime.shutdown_background();
        if let Some(found) = &found {
            tracing::warn!("{found} was promoted in place of this server, so this server follows it now");
            *self.stage.lock() = Stage::NotNeeded;
        } else if is_first {
            *self.stage.lock() = Stage::Ended(Instant::now());
        }
        Ok(found)
    }

    /// Ends the load of the data. Returns whether the search must be repeated.
    pub fn end_load(&self) -> bool {
        let mut stage = self.stage.lock();
        let Stage::Ended(at) = *stage else { return false };
        *stage = Stage::Decisive;
        at.elapsed() > LONG_LOAD
    }

    /// Whether this server could take writes without noticing a promotion that begins now.
    pub fn may_miss_promotion(&self) -> bool {
        match *self.stage.lock() {
            Stage::NotNeeded => false,
            Stage::Ended(at) => at.elapsed() <= LONG_LOAD,
            Stage::Decisive => true,
        }
    }

    /// Records the notice of a peer.
    pub fn receive(&self, notice: Notice) {
        *self.notice.lock() = Some(notice);
    }

    async fn await_notice(&self, primary: &Primary<'_>, own: History, replicas: &[Address]) -> Address {
        loop {
            let notice = self.notice.lock().take();
            if let Some(Notice { successor, data_set, term }) = notice
                && data_set == show_id(own.data_set)
                && term > own.term
                // Without a peer key any local process can send one, and the API keys are not loaded yet.
                && (primary.key.is_some() || replicas.contains(&successor))
            {
                return successor;
            }
            sleep(POLL).await;
        }
    }

    /// Informs the old primary while a promoted node loads its data. Otherwise that primary would take writes for that long.
    pub async fn inform_old_primary(&self, names: &Names, key: Option<&PeerKey>) {
        let (own, uninformed) = loop {
            if let Some(found) = self.uninformed.lock().take() {
                break found;
            }
            sleep(POLL).await;
        };
        let inform = |at| async move {
            let peer = Peer::new(at, key.cloned());
            while peer.status_as_successor(names, own.data_set, own.term).await.is_err()
                || peer.succeed_by_id(names, own.data_set, own.term).await.is_err()
            {
                sleep(AGAIN).await;
            }
        };
        FuturesUnordered::from_iter(uninformed.into_iter().map(inform)).count().await;
    }
}

async fn ask_all(primary: &Primary<'_>, own: History, replicas: &[Address]) -> Option<Address> {
    let (mut asked, mut candidates, mut silent) = (replicas.to_vec(), Vec::new(), Vec::new());
    let ask = |at: Address| async move { (ask(&at, primary.key).await, at) };
    let mut answers = FuturesUnordered::from_iter(replicas.iter().cloned().map(ask));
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
        if own.is_older_than(&status)
            && let Some(successor) = successor(at.clone(), &status)
            // That replica was told to follow this node, and cannot.
            && !(primary.is_own)(&successor)
        {
            return Some(successor);
        }
        // A candidate of an earlier term has not replaced this node.
        let named = extras.candidates.iter().filter(|(_, term)| *term >= own.term);
        let named = named.filter_map(|(name, _)| Address::named(name, at.host()).ok());
        for candidate in named.filter(|candidate| !(primary.is_own)(candidate)) {
            if !asked.contains(&candidate) && asked.len() < ASKED_MAX {
                asked.push(candidate.clone());
                answers.push(ask(candidate.clone()));
            }
            candidates.push(candidate);
        }
    }
    // Only a candidate itself can say that its promotion has failed.
    candidates.into_iter().find(|candidate| silent.contains(candidate))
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
    use emberkeep_storage::Position;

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
