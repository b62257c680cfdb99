//! The part of one survivor in a recovery, and the file `RECOVERY`.

use std::{collections::BTreeSet, io, path::Path};

use emberkeep_client::internal::Address;
use emberkeep_storage::{
    Lsn,
    internal::{
        format::file_name::RECOVERY_FILE,
        vfs::{OpenMode, Vfs, read_exact_at},
    },
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::{
    error::{Code, Error, Result},
    export::NewFile,
    node::topology::{cluster::ClusterMetadata, role::Formed},
    placement::{FIRST, zone_policy::ZonePolicy},
};

const FILE_LEN_MAX: u64 = 4 << 20;

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct RecoveryPlan {
    pub id: u64,
    pub former_ids: BTreeSet<u64>,
    /// The end of the survivor's log when it stopped. After it has accepted the plan, the last frame that the new set keeps.
    pub lsn: u64,
    pub set: Formed,
    /// The ids that the members of the new set had in the old one.
    pub survivors: BTreeSet<u64>,
    /// The new zone policy, whose revision is above all earlier ones.
    pub policy: ZonePolicy,
    /// The number of the set, and the new cluster.
    pub cluster: Option<(u16, ClusterMetadata)>,
    /// The survivors of all sets under all their names, and the starting nodes that the operator has given up. A survivor moves
    /// those of its own set to its proposal.
    pub nodes: Vec<Address>,
}

impl RecoveryPlan {
    /// # Errors
    /// `Io`, also if the file is malformed.
    pub(crate) fn load(vfs: &dyn Vfs, dir: &Path) -> Result<Option<RecoveryPlan>> {
        read_json(vfs, &dir.join(RECOVERY_FILE), RecoveryPlan::is_sound)
    }

    /// # Errors
    /// `Io`.
    pub(crate) fn save(&self, vfs: &dyn Vfs, dir: &Path) -> Result<()> {
        write_json(vfs, dir, RECOVERY_FILE, self)
    }

    pub(crate) fn is_sound(&self) -> bool {
        [self.id, self.set.founder].iter().all(|id| self.set.members.contains_key(id))
            && !self.former_ids.contains(&self.id)
            && self
                .cluster
                .iter()
                .all(|(own, common)| common.map.is_sound() && common.map.sets.contains_key(own))
    }

    pub(crate) fn zone(&self) -> &str {
        self.policy.primary.as_deref().unwrap_or_default()
    }

    /// The term base of all new sets.
    pub(crate) fn base(&self) -> u64 {
        self.set.members[&self.id].base
    }

    /// Whether a log that ends here has a frame of a new set.
    pub(crate) fn has_begun_by(&self, lsn: Lsn) -> bool {
        lsn.term() > self.base()
    }

    /// Whether this plan gave a member this id, and a log with this policy still lacks the plan's.
    pub(crate) fn is_pending(&self, id: u64, logged: &ZonePolicy) -> bool {
        self.id == id && logged.revision < self.policy.revision
    }

    pub(crate) fn is_founder(&self) -> bool {
        self.id == self.set.founder
    }

    /// Whether this survivor founds the first set, and so decides for all.
    pub(crate) fn is_decider(&self) -> bool {
        self.is_founder() && self.cluster.as_ref().is_none_or(|(own, _)| *own == FIRST)
    }

    /// The address of the founder of this survivor's set.
    pub(crate) fn founder(&self) -> Option<Address> {
        self.set.members[&self.set.founder].http.parse().ok()
    }

    /// The address of the founder of the first set.
    pub(crate) fn decider(&self) -> Option<Address> {
        match &self.cluster {
            Some((_, common)) => common.map.nodes(FIRST).first().map(|node| node.http.clone()),
            None => self.founder(),
        }
    }
}

pub(super) fn read_json<T: DeserializeOwned>(
    vfs: &dyn Vfs,
    path: &Path,
    is_sound: fn(&T) -> bool,
) -> Result<Option<T>> {
    let read = || {
        let file = vfs.open(path, OpenMode::Read)?;
        let mut bytes = vec![0; file.len()?.min(FILE_LEN_MAX) as usize];
        read_exact_at(&*file, 0, &mut bytes)?;
        let content = serde_json::from_slice(&bytes)?;
        if is_sound(&content) { Ok(content) } else { Err(io::Error::other("it contradicts itself")) }
    };
    match read() {
        Err(e) if matches!(e.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => Ok(None),
        read => read.map(Some).map_err(|e| {
            let what = "cannot read the plan of a recovery: if that has ended, delete the file";
            Error::new(Code::Io, format!("{what}, file={}: {e}", path.display()))
        }),
    }
}

pub(super) fn write_json(vfs: &dyn Vfs, dir: &Path, name: &str, content: &impl Serialize) -> Result<()> {
    let write = || {
        let mut file = NewFile::create(vfs, dir, name, "RECOVERY.tmp")?;
        serde_json::to_writer(&mut file, content)?;
        file.publish()
    };
    let failed = |e| Error::new(Code::Io, format!("cannot write file={}: {e}", dir.join(name).display()));
    write().map(drop).map_err(failed)
}
