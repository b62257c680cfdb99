//! The plan of a recovery that is not complete. Until the survivor accepts it, the plan changes nothing.
//!
//! An abandoned proposal stays until the next one. Its founder may have begun a set unseen, whose terms and ids a later
//! recovery has to know.

use std::{
    path::Path,
    sync::{Arc, OnceLock},
    time::Duration,
};

use emberkeep_client::internal::Address;
use emberkeep_storage::internal::{
    format::file_name::RECOVERY_FILE, ledger::Ledger, quarantine::lock_directory, vfs::Vfs,
};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::plan::{RecoveryPlan, read_json, write_json};
use crate::{
    error::{Code, Error, Result},
    node::topology::{
        Topology,
        role::{Decision, Membership},
    },
    sync::Mutex,
};

/// Earlier releases ignore a name with this ending.
const PROPOSAL_FILE: &str = "RECOVERY.plan.tmp";

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Proposal {
    pub plan: RecoveryPlan,
    /// All nodes that the survivor knew, so that its startup can look for the lost site.
    pub known: Vec<Address>,
    /// The members of its old set that were starting, and that the operator has given up.
    #[serde(default)]
    pub given_up: Vec<Address>,
    /// The survivor has left its old set.
    pub is_accepted: bool,
}

impl Proposal {
    /// Whether a founder must wait for this node while it starts. A survivor may itself wait for the founder. A member that the
    /// operator has given up counts again after the election, because it may have taken writes since.
    pub(crate) fn awaits(&self, at: &Address) -> bool {
        if self.given_up.contains(at) { self.is_accepted } else { !self.plan.nodes.contains(at) }
    }

    /// # Errors
    /// `Io`, also if the file is malformed.
    fn load(vfs: &dyn Vfs, dir: &Path) -> Result<Option<Proposal>> {
        read_json(vfs, &dir.join(PROPOSAL_FILE), |proposal: &Proposal| proposal.plan.is_sound())
    }

    /// Replaces the ledger and the id. The log must have the tail of that ledger.
    ///
    /// # Errors
    /// `Io`. The next startup continues.
    pub(crate) fn change_role(plan: &RecoveryPlan, vfs: &dyn Vfs, dir: &Path) -> Result<()> {
        plan.save(vfs, dir)?;
        Ledger::discard(vfs, dir).map_err(Error::from_engine)?;
        let membership = Membership { id: plan.id, set: Some(plan.set.clone()), ..Membership::default() };
        Decision { membership: Some(membership), ..Decision::default() }.save(vfs, dir)
    }

    /// Finishes an interrupted [`change_role`](Self::change_role), before the data is opened.
    ///
    /// # Errors
    /// `Locked`, `Io`.
    pub(crate) fn repair_role(vfs: &dyn Vfs, dir: &Path) -> Result<()> {
        let Some(old) = Decision::load(vfs, dir)?.membership.filter(|old| !old.is_given_up) else {
            return Ok(());
        };
        let Some(plan) = RecoveryPlan::load(vfs, dir)?.filter(|plan| plan.former_ids.contains(&old.id))
        else {
            return Ok(());
        };
        let _lock = lock_directory(vfs, dir).map_err(Error::from_engine)?;
        if Proposal::load(vfs, dir)?.is_some_and(|stored| stored.is_accepted && stored.plan.id == plan.id) {
            return Proposal::change_role(&plan, vfs, dir);
        }
        // Release 0.2.0 stores a mere proposal in `RECOVERY`.
        write_json(
            vfs,
            dir,
            PROPOSAL_FILE,
            &Proposal { plan, known: vec![], given_up: vec![], is_accepted: false },
        )?;
        remove(vfs, dir, RECOVERY_FILE)
    }
}

/// The in-memory state of an incomplete recovery.
#[derive(Default)]
pub(in crate::node) struct Proposed {
    stored: Mutex<Option<Arc<Proposal>>>,
    /// Held while the file changes, so that readers of `stored` wait for no disk.
    writing: Mutex<()>,
    last_step: Mutex<Option<Instant>>,
    mandate: OnceLock<u64>,
}

impl Topology {
    /// # Errors
    /// `Io`, also if the file is malformed.
    pub(crate) fn load_proposal(&self) -> Result<()> {
        *self.zones.proposed.stored.lock() =
            Proposal::load(&*self.storage.vfs, self.storage.data_dir())?.map(Arc::new);
        Ok(())
    }

    pub(crate) fn proposal(&self) -> Option<Arc<Proposal>> {
        self.zones.proposed.stored.lock().clone()
    }

    /// Whether this member has followed its old set since it stored this plan.
    pub(crate) fn has_outgrown(&self, proposal: &Proposal) -> bool {
        !proposal.is_accepted && self.storage.stats().appended.0 != proposal.plan.lsn
    }

    /// # Errors
    /// `Io`.
    pub(crate) fn store_proposal(&self, proposal: Proposal) -> Result<()> {
        let _writing = self.zones.proposed.writing.lock();
        write_json(&*self.storage.vfs, self.storage.data_dir(), PROPOSAL_FILE, &proposal)?;
        *self.zones.proposed.stored.lock() = Some(Arc::new(proposal));
        Ok(())
    }

    /// Deletes the proposal of a complete recovery, unless another one has replaced it.
    ///
    /// # Errors
    /// `Io`.
    pub(crate) fn remove_accepted_proposal(&self) -> Result<()> {
        let _writing = self.zones.proposed.writing.lock();
        let accepted = self.zones.proposed.stored.lock().take_if(|stored| stored.is_accepted);
        accepted.map_or(Ok(()), |_| remove(&*self.storage.vfs, self.storage.data_dir(), PROPOSAL_FILE))
    }

    pub(crate) fn note_recovery_step(&self) {
        *self.zones.proposed.last_step.lock() = Some(Instant::now());
    }

    /// The time since the last step of a recovery for which this member has stopped.
    pub(crate) fn since_recovery_step(&self) -> Option<Duration> {
        self.zones.proposed.last_step.lock().map(|at| at.elapsed())
    }

    /// Restarts with the [`mandate`](Self::mandate) for the stored plan.
    pub(crate) fn restart_with_mandate(&self) {
        if let Some(proposal) = self.proposal() {
            self.zones.proposed.mandate.get_or_init(|| proposal.plan.id);
        }
        self.request_restart();
    }

    /// The id in the plan that the next startup may decide on. The mandate is never stored, so a crash revokes it.
    pub(crate) fn mandate(&self) -> Option<u64> {
        self.zones.proposed.mandate.get().copied()
    }
}

fn remove(vfs: &dyn Vfs, dir: &Path, name: &str) -> Result<()> {
    let failed = |e| Error::new(Code::Io, format!("cannot delete file={}: {e}", dir.join(name).display()));
    vfs.remove_file(&dir.join(name)).and_then(|()| vfs.sync_dir(dir)).map_err(failed)
}
