//! Heals a member that finds damage at startup: it returns under a new id, and copies the data of the others.
//!
//! An id stands for votes, acknowledged entries and a lease, so it must never outlive its ledger.
//!
//! 1. The member asks the primary to take its vote. That commit proves that a quorum has every acknowledged write without it.
//!    Until then no file changes.
//! 2. It writes `lost/HEALED` (JSON, see [`Healing`]), and then its new id to `ROLE`. A crash before that repeats step 1.
//! 3. It moves its data and its ledger to `lost/`. A crash repeats this step.
//! 4. The primary adds it (`rejoin`). Once it votes, it keeps only the damaged file.

use std::{
    cell::RefCell,
    collections::BTreeSet,
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use emberkeep_client::internal::Address;
use emberkeep_storage::{
    UnixMillis,
    internal::{
        format::file_name::LOST_DIR,
        ledger::Ledger,
        quarantine::{Quarantine, lock_directory},
        vfs::{DirLock, OpenMode, Vfs, read_exact_at},
    },
};
use futures_util::future::select_ok;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use super::identity::healed_id;
use crate::{
    date,
    error::{Code, Error, Result},
    export::NewFile,
    node::{
        Node,
        role::{Decision, Formed, Membership},
        run_blocking,
    },
    replica_set::{
        handlers::{PeerHandlers, unable},
        raft::types::State,
        timing::{HELLO_DEADLINE, PROMOTE_EVERY, RETIRE_DEADLINE, ticks},
        transport::{
            kinds::RETIRE,
            link::LinkError,
            links::{Lane, Network},
        },
    },
};

const FILE: &str = "HEALED";
const FILE_LEN_MAX: u64 = 64 << 10;

/// The last time that this directory was healed.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Healing {
    damaged_id: u64,
    id: u64,
    at_ms: u64,
    /// Where the other members were.
    pub members: Vec<Address>,
    /// The damaged file, relative to the data directory.
    file: PathBuf,
}

impl Healing {
    /// The healing that gave a directory this id. A malformed record counts as none.
    fn load(vfs: &dyn Vfs, dir: &Path, id: u64) -> Result<Option<Healing>> {
        let path = dir.join(LOST_DIR).join(FILE);
        let read = vfs.open(&path, OpenMode::Read).and_then(|file| {
            let mut bytes = vec![0; file.len()?.min(FILE_LEN_MAX) as usize];
            read_exact_at(&*file, 0, &mut bytes).map(|_| bytes)
        });
        match read {
            Ok(bytes) => Ok(serde_json::from_slice(&bytes).ok().filter(|healing: &Healing| healing.id == id)),
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(e) => Err(Error::new(Code::Io, format!("cannot read file={}: {e}", path.display()))),
        }
    }

    /// The healing of a directory that its set has not added yet.
    pub(crate) fn pending(vfs: &dyn Vfs, dir: &Path, decision: &Decision) -> Result<Option<Healing>> {
        let waiting = decision.membership.as_ref().filter(|membership| membership.set.is_none());
        waiting.map_or(Ok(None), |membership| Healing::load(vfs, dir, membership.id))
    }

    /// Step 3: moves the data and the ledger to `lost/`.
    pub(crate) fn set_aside(&self, vfs: &dyn Vfs, dir: &Path) -> Result<()> {
        Quarantine::of(vfs, dir, self.damaged_id).fill().map_err(Error::from_engine)
    }
}

/// Opens the data of a member, and checks its ledger against it. The ledger comes first, because opening the data changes files.
///
/// # Errors
/// `CorruptRecord` if either is damaged; the errors of `open`.
pub(crate) fn open_checked(
    vfs: &Arc<dyn Vfs>,
    dir: &Path,
    open: impl FnOnce() -> Result<Node>,
) -> Result<Node> {
    if !Ledger::exists(&**vfs, dir).map_err(Error::from_engine)? {
        return open();
    }
    let state = lock_directory(&**vfs, dir)
        .and_then(|_lock| Ledger::verify(vfs.clone(), dir))
        .map_err(Error::from_engine)?;
    let needed = State::decode(&state).ok().and_then(|state| state.covered).map_or(0, |covered| covered.last);
    let node = open()?;
    match node.storage().stats().durable.0 {
        last if last >= needed => Ok(node),
        last => Err(Error::new(
            Code::CorruptRecord,
            format!("the log has lost its end, dir={} last={last} needed={needed}", dir.display()),
        )),
    }
}

/// A member whose files are damaged. It holds the lock of its directory.
pub(crate) struct DamagedMember<'a> {
    vfs: &'a dyn Vfs,
    dir: &'a Path,
    id: u64,
    file: PathBuf,
    /// Where the other members may be.
    members: Vec<Address>,
    _lock: Box<dyn DirLock>,
}

/// Proof that step 1 is complete: the member has lost its vote.
pub(crate) struct Retired(());

impl<'a> DamagedMember<'a> {
    /// `error`: why the directory did not open. `interval`: the least time between two healings; `None` allows none.
    ///
    /// # Errors
    /// Returns `error` if it needs an operator.
    pub(crate) fn of(
        vfs: &'a dyn Vfs,
        dir: &'a Path,
        error: Error,
        now: UnixMillis,
        interval: Option<Duration>,
    ) -> Result<Self> {
        let Some(interval) = interval.filter(|_| error.code() == Code::CorruptRecord) else {
            return Err(error);
        };
        let Some(Membership { id, set: Some(set), .. }) = Decision::load(vfs, dir)?.membership else {
            return Err(error);
        };
        if let Some(last) = Healing::load(vfs, dir, id)?
            .filter(|last| u128::from(last.at_ms.abs_diff(now.0)) < interval.as_millis())
        {
            let (at, record) = (date::time(UnixMillis(last.at_ms)), dir.join(LOST_DIR).join(FILE));
            let what = format!(
                "this member has healed from its peers at {at} already, within --heal-interval, so its disk may be failing: replace \
                 the disk, or delete {} to let it heal once more",
                record.display()
            );
            return Err(Error::new(Code::CorruptRecord, format!("{error}\n{what}")));
        }
        let file = error
            .damaged_file()
            .and_then(|file| file.strip_prefix(dir).ok())
            .map(Path::to_owned)
            .unwrap_or_default();
        let _lock = lock_directory(vfs, dir).map_err(Error::from_engine)?;
        Ok(DamagedMember { vfs, dir, id, file, members: others(&set, id), _lock })
    }

    /// One attempt at step 1. `own`: the address of this node. `more`: further addresses of members.
    ///
    /// # Errors
    /// The answer of each node.
    pub(crate) async fn retire(
        &mut self,
        network: &dyn Network,
        own: &str,
        more: &[Address],
    ) -> Result<Retired, String> {
        self.learn(more);
        let (id, heard) = (self.id, RefCell::new((Vec::new(), Vec::new())));
        // A member may be known by two names, and has one link.
        let reached = RefCell::new(BTreeSet::from([id]));
        let ask = async |at: &Address| {
            let hello = timeout(HELLO_DEADLINE, network.hello(at, own, true)).await.ok().and_then(Result::ok);
            let why = match hello {
                None => "no answer".to_owned(),
                Some(hello) if !reached.borrow_mut().insert(hello.id) => return Err(()),
                Some(hello) => {
                    let set = hello.set.filter(|set| set.members.contains_key(&id));
                    heard.borrow_mut().0.extend(set.iter().flat_map(|set| others(set, id)));
                    let (to, request) = (at.to_string(), id.to_le_bytes().to_vec().into());
                    let Err(why) =
                        network.call((hello.id, &to), Lane::Waits, RETIRE, request, RETIRE_DEADLINE).await
                    else {
                        return Ok(Retired(()));
                    };
                    network.reset(hello.id, Lane::Waits);
                    // A node that waits too quotes its own reasons, which would nest without end.
                    match why {
                        LinkError::Refused(why) => why,
                        _ => "it takes no part at the moment".to_owned(),
                    }
                }
            };
            heard.borrow_mut().1.push(format!("{at}: {why}"));
            Err(())
        };
        let asked = self.members.iter().map(|at| Box::pin(ask(at)));
        let retired = if self.members.is_empty() {
            Err(())
        } else {
            select_ok(asked).await.map(|(retired, _)| retired)
        };
        let (listed, mut refusals) = heard.into_inner();
        self.learn(&listed);
        refusals.sort();
        retired.map_err(|()| refusals.join("; "))
    }

    fn learn(&mut self, addresses: &[Address]) {
        for at in addresses {
            if !self.members.contains(at) {
                self.members.push(at.clone());
            }
        }
    }

    /// Step 2: records the healing and the new id.
    pub(crate) fn renew(self, _: Retired, random: u64, now: UnixMillis) -> Result<()> {
        let DamagedMember { vfs, dir, id: damaged_id, file, members, _lock } = self;
        let (id, lost) = (healed_id(damaged_id, random), dir.join(LOST_DIR));
        Quarantine::of(vfs, dir, damaged_id).prepare().map_err(Error::from_engine)?;
        let save = || {
            let mut new = NewFile::create(vfs, &lost, FILE, "HEALED.tmp")?;
            serde_json::to_writer(&mut new, &Healing { damaged_id, id, at_ms: now.0, members, file })?;
            new.publish()
        };
        save().map_err(|e| {
            Error::new(Code::Io, format!("cannot write file={}: {e}", lost.join(FILE).display()))
        })?;
        Decision { membership: Some(Membership { id, ..Membership::default() }), ..Decision::default() }
            .save(vfs, dir)
    }
}

fn others(set: &Formed, own: u64) -> Vec<Address> {
    set.members
        .iter()
        .filter(|(id, _)| **id != own)
        .filter_map(|(_, member)| member.http.parse().ok())
        .collect()
}

impl PeerHandlers {
    /// Step 1, on the primary: takes the vote from the damaged member.
    pub(crate) async fn retire(&self, id: u64) -> Result<()> {
        self.consensus.expect_demotion(id);
        if self.data.leads().is_none() {
            return Err(unable("it is not the primary"));
        }
        let Some(member) = self.consensus.others().remove(&id) else {
            return Err(unable(
                "its set does not list this node: empty the directory, and run `cluster add`",
            ));
        };
        if !self.is_gone(id).await {
            return Err(unable("another process answers as this member"));
        }
        self.consensus.demote(id).await.map_err(unable)?;
        tracing::warn!("{} has damaged files: it gives up its vote, and copies the data again", member.name);
        Ok(())
    }
}

/// Step 4: deletes the old data of a healed member, which takes the room of the next snapshot.
pub(crate) async fn trim_when_voting(handlers: Arc<PeerHandlers>) {
    let consensus = &handlers.consensus;
    while !(consensus.is_settled_voter()
        || consensus.is_remote(consensus.id()) && consensus.since_current().is_some())
    {
        ticks(PROMOTE_EVERY).await;
    }
    let (vfs, dir, id) = (
        handlers.node.storage().vfs(),
        handlers.node.storage().data_dir().to_owned(),
        handlers.consensus.id(),
    );
    let trim = move || match Healing::load(&*vfs, &dir, id)? {
        Some(healing) => {
            Quarantine::of(&*vfs, &dir, healing.damaged_id).trim(&healing.file).map_err(Error::from_engine)
        }
        None => Ok(()),
    };
    if let Err(error) = run_blocking(trim).await {
        tracing::warn!("{error}");
    }
}
