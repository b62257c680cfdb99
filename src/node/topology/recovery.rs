//! The plan by which the members of one zone found their replica set again, after the loss of its quorum.
//!
//! `cluster::recovery` makes the plans. Each survivor stores its own in the file `RECOVERY` (JSON), and restarts. Then:
//!
//! 1. Its startup discards the ledger, and writes a new id and the new members to `ROLE`. A crash repeats this step.
//! 2. The survivor with the longest log founds the set. The other logs are prefixes of that one, so they fetch only the rest.
//! 3. The first primary stores the new map and policy, before it has a lease and so before it serves a client.
//!
//! The file stays, because the node answers calls for its former ids: that is how a lost member learns of the recovery.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::Path,
};

use emberkeep_client::Address;
use emberkeep_storage::{
    format::file_name::RECOVERY_FILE,
    ledger::Ledger,
    quarantine::lock_directory,
    vfs::{OpenMode, Vfs, read_exact_at},
};
use serde::{Deserialize, Serialize};

use super::{
    cluster::Common,
    role::{Decision, Formed, Member, Membership},
};
use crate::{
    node::{
        Node,
        configuration::document::StoredZones,
        error::{Code, Error, Result},
        export::NewFile,
    },
    placement::{Placement, zones::ZonePolicy},
};

const FILE_LEN_MAX: u64 = 4 << 20;

/// What the node that coordinates a recovery asks of a member.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum RecoveryStep {
    /// Changes nothing.
    Inspect,
    /// Ends its part in its set until it restarts, and syncs its log. The number names the attempt, and ends earlier ones.
    Stop(u64),
    /// Stores a plan, if it is still stopped for this attempt.
    Store(u64, Box<RecoveryPlan>),
    Restart(u64),
}

/// A member that answers during a recovery.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Survivor {
    pub id: u64,
    pub zone: Option<String>,
    pub data_set: String,
    pub members: BTreeMap<u64, Member>,
    pub zones: BTreeMap<u64, String>,
    pub voters: BTreeSet<u64>,
    /// The primary that it is, or hears.
    pub primary: Option<u64>,
    pub is_stopped: bool,
    /// The base of the terms in a plan that it has not started with. The founder of that plan may have.
    pub planned_base: u64,
    /// Why its data cannot found a set.
    pub defect: Option<String>,
    /// The end of its log, which has only committed frames, and the time of that frame in milliseconds since 1970.
    pub lsn: u64,
    pub last_write_ms: u64,
    /// The time since it last heard a primary. `None`: not since it started.
    pub silence_ms: Option<u64>,
    pub policy: ZonePolicy,
    pub common: Option<Common>,
    /// The survivors of its last recovery, which the map may not list yet.
    pub nodes: Vec<Address>,
}

/// The part of one survivor in a recovery.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct RecoveryPlan {
    pub id: u64,
    pub former_ids: BTreeSet<u64>,
    /// The end of its log when it stopped.
    pub lsn: u64,
    pub set: Formed,
    /// The ids that the members of the new set had in the old one.
    pub survivors: BTreeSet<u64>,
    /// Its revision is above all earlier ones.
    pub policy: ZonePolicy,
    /// The number of the set, and the new cluster.
    pub cluster: Option<(u16, Common)>,
    /// The survivors of all sets.
    pub nodes: Vec<Address>,
}

impl RecoveryPlan {
    /// # Errors
    /// `Io`, also if the file is malformed.
    pub fn load(vfs: &dyn Vfs, dir: &Path) -> Result<Option<RecoveryPlan>> {
        let path = dir.join(RECOVERY_FILE);
        let read = || {
            let file = vfs.open(&path, OpenMode::Read)?;
            let mut bytes = vec![0; file.len()?.min(FILE_LEN_MAX) as usize];
            read_exact_at(&*file, 0, &mut bytes)?;
            let plan: RecoveryPlan = serde_json::from_slice(&bytes)?;
            if plan.is_sound() { Ok(plan) } else { Err(io::Error::other("it contradicts itself")) }
        };
        match read() {
            Err(e) if matches!(e.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => Ok(None),
            read => read.map(Some).map_err(|e| {
                let what = "cannot read the plan of a recovery: if that is complete, delete the file";
                Error::new(Code::Io, format!("{what}, file={}: {e}", path.display()))
            }),
        }
    }

    fn is_sound(&self) -> bool {
        [self.id, self.set.founder].iter().all(|id| self.set.members.contains_key(id))
            && !self.former_ids.contains(&self.id)
            && self
                .cluster
                .iter()
                .all(|(own, common)| common.map.is_sound() && common.map.sets.contains_key(own))
    }

    /// # Errors
    /// `Io`.
    pub fn save(&self, vfs: &dyn Vfs, dir: &Path) -> Result<()> {
        let save = || {
            let mut file = NewFile::create(vfs, dir, RECOVERY_FILE, "RECOVERY.tmp")?;
            serde_json::to_writer(&mut file, self)?;
            file.publish()
        };
        save().map(drop).map_err(|e| {
            Error::new(Code::Io, format!("cannot write file={}: {e}", dir.join(RECOVERY_FILE).display()))
        })
    }

    /// Step 1, if it is due in this directory.
    ///
    /// # Errors
    /// `Locked`, `Io`.
    pub fn take_new_seat(vfs: &dyn Vfs, dir: &Path) -> Result<()> {
        let Some(old) = Decision::load(vfs, dir)?.membership.filter(|old| !old.is_given_up) else {
            return Ok(());
        };
        let Some(plan) = RecoveryPlan::load(vfs, dir)?.filter(|plan| plan.former_ids.contains(&old.id))
        else {
            return Ok(());
        };
        let _lock = lock_directory(vfs, dir).map_err(Error::from_engine)?;
        // Its uncommitted entries could contradict the map that another set has committed.
        Ledger::discard(vfs, dir).map_err(Error::from_engine)?;
        let membership = Membership { id: plan.id, set: Some(plan.set), ..Membership::default() };
        Decision { membership: Some(membership), ..Decision::default() }.save(vfs, dir)
    }
}

impl Node {
    /// Reads the plan of this member's last recovery, if it had one.
    ///
    /// # Errors
    /// As [`RecoveryPlan::load`].
    pub(crate) fn load_recovery_plan(&self) -> Result<()> {
        if let Some(plan) = RecoveryPlan::load(&*self.vfs, self.data_dir())? {
            self.zones.recovery.get_or_init(|| plan);
        }
        Ok(())
    }

    pub(crate) fn recovery_plan(&self) -> Option<&RecoveryPlan> {
        self.zones.recovery.get()
    }

    /// The plan that gave this member its id, until the log has its map and its policy.
    pub(crate) fn pending_recovery(&self, id: u64) -> Option<&RecoveryPlan> {
        self.recovery_plan()
            .filter(|plan| plan.id == id && self.stored_zones().policy.revision < plan.policy.revision)
    }

    /// The policy and the cluster of the member with this id, as they are after step 3.
    pub(crate) fn recovered_state(&self, id: u64) -> Result<(ZonePolicy, Option<Common>)> {
        match self.pending_recovery(id) {
            Some(plan) => Ok((plan.policy.clone(), plan.cluster.clone().map(|(_, common)| common))),
            None => self.document().map(|document| (document.zones.policy.clone(), Common::of(document))),
        }
    }

    /// Step 3, if it is due on the member with this id. Later writes follow it in the log, so it need not wait.
    ///
    /// # Errors
    /// The errors of a write.
    pub(crate) fn finish_recovery(&self, id: u64) -> Result<()> {
        let Some(plan) = self.pending_recovery(id) else { return Ok(()) };
        let ((), barrier) = self.change_document(|document| {
            let members = plan.set.members.keys().filter_map(|id| Some((*id, plan.policy.primary.clone()?)));
            document.zones = StoredZones { policy: plan.policy.clone(), members: members.collect() };
            if let Some((own, common)) = &plan.cluster {
                document.placement =
                    Some(Placement { own: *own, map: common.map.clone(), frozen: [].into() });
                document.is_fenced = false;
                common.share_keys(document);
                document.scaling.clone_from(&common.scaling);
            }
            Ok(())
        })?;
        self.request(barrier);
        Ok(())
    }
}
