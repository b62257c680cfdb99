//! A starting node asks whether it was replaced, because the writes that it would acknowledge until it hears that are lost.

use std::{path::Path, sync::Arc, time::Duration};

use emberkeep_client::internal::{Address, PeerKey};
use emberkeep_storage::internal::{Role, manifest::ManifestStore, vfs::Vfs};
use futures_util::{StreamExt, stream::FuturesUnordered};
use tokio::{
    runtime::Runtime,
    time::{Instant, sleep},
};

use crate::{
    cluster,
    error::Result,
    http::Loading,
    node::{
        Node,
        authority::News,
        replication::show_id,
        role::{Decision, known::Known},
    },
    replication::peer::Peer,
    tool,
};

/// After a power failure the other nodes start at about the same time.
const ANSWERS_WITHIN: Duration = Duration::from_secs(1);
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// The read replicas are asked again if the data takes longer than this to load.
const LONG_LOAD: Duration = Duration::from_secs(1);

/// Lets the port answer with the stored news while the data loads.
pub(super) fn offer(vfs: &Arc<dyn Vfs>, data_dir: &Path, loading: &Loading) {
    // The engine reports a MANIFEST that cannot be read.
    let Ok(Some((manifest, _))) = ManifestStore::load(vfs, data_dir) else { return };
    let Known { lineage, highest, .. } = Known::load(&**vfs, data_dir);
    let data_set = show_id(manifest.current().dataset_id);
    *loading.news.lock() = Some(News { data_set, lineage, ..highest.unwrap_or_default() });
}

/// The successor that a primary follows instead of loading its data as a primary, which would fork its log.
///
/// # Errors
/// `Io`; `Unsupported` if `ROLE` cannot be read.
pub(in crate::cli) fn find_successor(
    vfs: &dyn Vfs,
    data_dir: &Path,
    key: Option<&PeerKey>,
    loading: &Loading,
) -> Result<Option<Address>> {
    let Some(own) = loading.news.lock().clone() else { return Ok(None) };
    let (known, promoted) = (Known::load(vfs, data_dir), Decision::load(vfs, data_dir)?.incarnation);
    let successor = || {
        let news = loading.news.lock().clone()?;
        news.holder().filter(|_| news.incarnation > known.heard().max(promoted.unwrap_or_default()))
    };
    let ask = async |at: Address| {
        let (peer, begun) = (Peer::new(at.clone(), key.cloned()), Instant::now());
        while begun.elapsed() < ANSWERS_WITHIN {
            match peer.exchange_news("", &own).await {
                Some(answer) => {
                    return answer.news.into_iter().for_each(|news| loading.hear(news.told_by(&at)));
                }
                None => sleep(RETRY_PAUSE).await,
            }
        }
    };
    tool::block_on(async {
        let mut asked = FuturesUnordered::from_iter(known.contacts().map(ask));
        while asked.next().await.is_some() && successor().is_none() {}
    })?;
    Ok(successor().inspect(|at| tracing::warn!("{at} has replaced this server, which follows it now")))
}

/// Asks the other sets, which only the loaded data names, and the own set again after a long load.
///
/// # Errors
/// As [`take_heard`].
pub(super) fn ask_after_load(
    node: &Arc<Node>,
    key: Option<PeerKey>,
    loading: &Loading,
    runtime: &Runtime,
) -> Result<()> {
    take_heard(node, loading)?;
    let is_member = node.topology().decision()?.membership.is_some();
    if node.log().role() == Role::Primary || is_member {
        runtime.block_on(cluster::hear_before_serving(node, key, !is_member && node.uptime() < LONG_LOAD));
    }
    Ok(())
}

/// Stores the news that has arrived during the startup.
///
/// # Errors
/// `Io` if a primary that was replaced cannot stop.
pub(super) fn take_heard(node: &Node, loading: &Loading) -> Result<()> {
    let heard = loading.news.lock().clone();
    // A full disk must not prevent a restart.
    heard.into_iter().for_each(|news| drop(node.topology().hear(news)));
    if node.log().role() == Role::Primary {
        node.topology().stop_if_replaced()?;
    }
    Ok(())
}
