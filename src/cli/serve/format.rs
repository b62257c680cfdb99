//! The format version at a startup: whether older data may be raised, and with which version a new data set begins. Copies take
//! that of their source instead.

use std::{sync::Arc, time::Duration};

use emberkeep_client::internal::{Address, PeerKey};
use emberkeep_storage::{
    Fsync, Lsn,
    internal::{compress::MIN_GAIN_DEFAULT, ledger::Ledger, manifest::ManifestStore, vfs::Vfs},
};
use futures_util::future::{join_all, try_join_all};
use tokio::time::{sleep, timeout};

use crate::{
    error::{Code, Error, Result},
    node::{
        Node, Role,
        role::{Decision, known::Known, origin::Origin},
        upgrade::{FORMAT_MIN, UPGRADE_PATH},
    },
    replica_set::{
        driver::Start,
        timing::{BOOTSTRAP_PAUSE, HELLO_DEADLINE},
    },
    replication::peer::{Peer, status_of},
    settings::Config,
    tool,
};

/// A founder without a disk gives up before its members do, because they would return with other ids.
const MEMORY_ONLY_WAIT_MAX: Duration = Duration::from_secs(10);

/// Precedes the opening of the data, which raises an older format for good. Other nodes are asked only in that case.
///
/// # Errors
/// `Unsupported` if a node that this one knows runs a release that could not read the data afterwards.
pub(super) fn check_older_data(config: &Config, vfs: &Arc<dyn Vfs>, key: Option<&PeerKey>) -> Result<()> {
    let engine = &config.engine;
    // The engine reports a MANIFEST that cannot be read.
    let Ok(Some((manifest, _))) = ManifestStore::load(vfs, &engine.data_dir) else { return Ok(()) };
    let version = manifest.current().format_version();
    if version >= FORMAT_MIN || engine.fsync == Fsync::Off {
        return Ok(());
    }
    let stored = Decision::load(&**vfs, &engine.data_dir)?;
    let known = match Origin::find(vfs, &engine.data_dir, None)? {
        Origin::Original | Origin::Forced | Origin::Attached => {
            [known_nodes(stored, config), Known::load(&**vfs, &engine.data_dir).replicas].concat()
        }
        // A copy must not call the nodes of its original. It may seed a new read replica, though.
        _ => config.peers.replica_of.iter().filter(|_| !stored.has_followed()).cloned().collect(),
    };
    let answers = tool::runtime()?.block_on(join_all(known.iter().map(|node| status_of(node, key))));
    for (node, answer) in known.iter().zip(answers) {
        if answer.is_ok_and(|status| status.is_before_0_3()) {
            let what = format!("{node} runs an earlier release, so the data was not opened; {UPGRADE_PATH}");
            return Err(Error::new(Code::Unsupported, what));
        }
    }
    tracing::warn!(
        "the data has format version {version} and gets {FORMAT_MIN}, which releases before 0.3.0 cannot read"
    );
    if config.compress_min_gain.is_none() {
        tracing::warn!(
            "from now on a new value is compressed only if it shrinks by {MIN_GAIN_DEFAULT} %, so values such as base64 take more \
             memory: start all nodes with --compress-min-gain 8 to keep compressing them"
        );
    }
    Ok(())
}

/// The nodes that the flags and `ROLE` name. The other sets of a cluster are known only once the data is open.
fn known_nodes(stored: Decision, Config { peers, .. }: &Config) -> Vec<Address> {
    let set = stored.membership.and_then(|membership| membership.set);
    let members =
        set.into_iter().flat_map(|set| set.members).filter_map(|(_, member)| member.http.parse().ok());
    let flags = peers.members.iter().chain(&peers.join).chain(&peers.replica_of).cloned();
    members.chain(flags).chain(stored.follows).collect()
}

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
            && !Ledger::exists(&*node.storage().vfs(), node.storage().data_dir())
                .map_err(Error::from_engine)?;
    let (members, hello) = match seat {
        Some(Start { founds: Some(members), hello, .. }) if is_new => (members, hello),
        Some(_) => return Ok(false),
        // The engine marks a single node itself.
        None => return Ok(is_new && !joins && node.log().role() == Role::Primary),
    };
    let others = members.iter().filter(|(id, _)| **id != hello.id);
    let own = &node.log().names().http;
    let ask = others.map(|(_, member)| format_max(&member.http, own, key, &waiting));
    let within = if is_memory_only { MEMORY_ONLY_WAIT_MAX } else { Duration::MAX };
    let lost = |_| Error::new(Code::Io, "a member of the new replica set is gone: start this node again");
    let answers =
        tool::runtime()?.block_on(async { timeout(within, try_join_all(ask)).await }).map_err(lost)??;
    if answers.iter().any(|format_max| *format_max < FORMAT_MIN) {
        return Err(Error::new(
            Code::Unsupported,
            format!("a member runs an earlier release; {UPGRADE_PATH}"),
        ));
    }
    let wanted = if joins { FORMAT_MIN } else { wanted };
    let version = answers.into_iter().fold(wanted, u16::min);
    node.engine().upgrade_format_to(version).map(|()| true).map_err(Error::from_engine)
}

/// Asks a member until it answers. A guess would last until an operator raises the version.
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
