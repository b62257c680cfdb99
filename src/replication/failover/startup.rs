//! The search for a successor during the startup: before the data is loaded, and again after a long load.
//!
//! A successor that the primary cannot ask sends a [`Notice`]. A node that was promoted itself sends one meanwhile.

use std::{path::Path, sync::Arc, time::Duration};

use emberkeep_client::internal::{Address, PeerKey};
use emberkeep_storage::internal::{Role, vfs::Vfs};
use futures_util::{FutureExt, future::join_all};
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};

use super::{
    AGAIN,
    cluster_map::{MAPS_WITHIN, successor_in_maps},
    search::{Found, History, LaterNode, ask_all},
};
use crate::{
    error::{Code, Error, Result},
    node::{
        Node,
        replication::{Names, show_id},
        role::{Decision, sources::StoredSources},
        takeover::Replaced,
    },
    replication::peer::Peer,
    sync::Mutex,
};

/// The search is repeated if the data takes longer than this to load.
const LONG_LOAD: Duration = Duration::from_secs(1);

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
    /// `None` before the search, or if there is no node to ask or to inform.
    known: watch::Sender<Option<Known>>,
    /// The sender of a valid notice.
    noticed: watch::Sender<Option<Address>>,
    /// See [`Search::judge_after_load`].
    later: Mutex<Option<LaterNode>>,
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

/// The facts that the search reads from the log and the file `ROLE`, before the engine opens them.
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

impl Search {
    /// Returns the node to follow.
    ///
    /// # Errors
    /// `Io` or `Unsupported` if the file `ROLE` cannot be read.
    pub(crate) fn before_load(&self, primary: &Primary<'_>) -> Result<Option<Address>> {
        let found = self.run(primary)?.inspect(log_successor);
        let mut stage = self.stage.lock();
        *stage = match (*stage, &found) {
            (Stage::Asking, None) => Stage::Loading(Instant::now()),
            _ => Stage::NotNeeded,
        };
        Ok(found)
    }

    /// Asks the other sets of the cluster, which only the loaded `node` knows. Then as [`before_load`](Self::before_load), if all
    /// that took long. Meanwhile a replica could be promoted without force.
    pub(crate) fn after_load(&self, primary: &Primary<'_>, node: &Node) -> Result<Option<Replaced>> {
        if node.log().role() == Role::Primary
            && !node.log().is_member()
            && node.topology().placement().is_some()
        {
            // A set also starts while the first one is down.
            let in_maps = successor_in_maps(node, None, primary.key, MAPS_WITHIN, primary.is_own);
            if let Some(replaced) = self.finish(in_maps.map(Result::unwrap_or_default), Replaced::By)? {
                return Ok(Some(replaced));
            }
        }
        let (stage, mut successor) = (*self.stage.lock(), None);
        if let Stage::Loading(since) = stage {
            *self.stage.lock() = Stage::Loaded;
            successor = if since.elapsed() > LONG_LOAD { self.run(primary)? } else { self.noticed() };
        }
        let later = self.later.lock().take().filter(|_| node.log().role() == Role::Primary);
        Ok(successor.or_else(|| later?.follow_or_fence(node)).map(Replaced::By))
    }

    /// Keeps a possible successor for [`after_load`](Self::after_load), because only the loaded data has the history and the map.
    pub(crate) fn judge_after_load(&self, later: LaterNode) {
        *self.later.lock() = Some(later);
    }

    /// Whether this server could take writes without noticing a promotion that begins now.
    pub(crate) fn may_miss_promotion(&self) -> bool {
        match *self.stage.lock() {
            Stage::NotNeeded => false,
            Stage::Loading(since) => since.elapsed() <= LONG_LOAD,
            Stage::Asking | Stage::Loaded => true,
        }
    }

    /// Records the notice of a peer, if that has replaced this server. A sender repeats its notice.
    pub(crate) fn receive(&self, Notice { successor, data_set, term }: Notice) {
        if let Some(Known { own, senders, .. }) = &*self.known.borrow()
            && data_set == show_id(own.data_set)
            && term > own.term
            && senders.as_ref().is_none_or(|senders| senders.contains(&successor))
        {
            self.noticed.send_replace(Some(successor));
        }
    }

    /// The successor that has sent a notice.
    pub(crate) fn noticed(&self) -> Option<Address> {
        self.noticed.borrow().clone()
    }

    fn run(&self, primary: &Primary<'_>) -> Result<Option<Address>> {
        let decision = Decision::load(&**primary.vfs, primary.data_dir)?;
        // This node and an old primary that does not know of the promotion would wait for each other.
        let replicas = decision.possible_successors();
        // Without a peer key any local process can send a notice, and the API keys are not loaded yet.
        let senders = primary.key.is_none().then(|| decision.replicas.clone());
        let mut uninformed = Vec::from_iter(decision.uninformed_primary().cloned());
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
        self.known.send_replace(Some(Known { own, senders, uninformed }));
        Ok(match self.finish(ask_all(own, replicas, primary.key, primary.is_own), Found::Successor)? {
            Some(Found::Successor(successor)) => Some(successor),
            Some(Found::Later(later)) => {
                self.judge_after_load(later);
                None
            }
            None => None,
        })
    }

    /// Blocks until the `search` ends or a notice arrives, whose sender is passed to `noticed`.
    fn finish<T>(
        &self,
        search: impl Future<Output = Option<T>>,
        noticed: fn(Address) -> T,
    ) -> Result<Option<T>> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .map_err(|e| Error::new(Code::Io, format!("cannot start a runtime: {e}")))?;
        let found = runtime.block_on(async {
            tokio::select! {
                found = search => found,
                successor = once_there(&self.noticed) => Some(noticed(successor)),
            }
        });
        // The look-up of a host name may still run.
        runtime.shutdown_background();
        Ok(found)
    }

    /// Informs the old primary while a promoted node loads its data. Otherwise that primary would take writes for that long.
    pub(crate) async fn inform_old_primary(&self, names: &Names, key: Option<&PeerKey>) {
        let Known { own, uninformed, .. } = once_there(&self.known).await;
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

/// Logs that a starting primary will follow this node.
pub(crate) fn log_successor(successor: &Address) {
    tracing::warn!("{successor} has replaced this server, so this server follows it now");
}

async fn once_there<T: Clone>(value: &watch::Sender<Option<T>>) -> T {
    let there = value.subscribe().wait_for(Option::is_some).await.ok().and_then(|there| there.clone());
    there.expect("the sender outlives the wait")
}
