//! The gate of the format version. Release 0.3.0 reads up to version 4, which the engine gives to all older data when it opens it.
//!
//! The mark in the MANIFEST is the only state, and each replica set has its own gate. At an operator's command, the primary raises it
//! if every member and every connected replica runs a release that reads the format. From then on, earlier releases get no log and
//! cannot join.

use std::{
    pin::Pin,
    sync::{OnceLock, Weak},
};

use emberkeep_storage::internal::Role;

use super::ConfigStore;
use crate::{
    error::{Code, Error, Result},
    node::blocking::run_blocking,
};

/// The latest format version that this release reads.
pub(crate) const FORMAT_MAX: u16 = emberkeep_storage::internal::format::FORMAT_VERSION_LATEST;
/// The oldest format version that this release writes. Every peer must read it.
pub(crate) const FORMAT_MIN: u16 = emberkeep_storage::internal::format::FORMAT_VERSION_WRITTEN_MIN;
/// The format version that stores `--max-items` and incarnations.
pub(crate) const FORMAT_INCARNATIONS: u16 = 5;
/// Ends the refusal of a peer that does not read [`FORMAT_MIN`].
pub(crate) const UPGRADE_PATH: &str = "releases before 0.3.0 cannot run beside this one: upgrade all nodes and tools to 0.3.0 first, \
                                       or stop all nodes before you upgrade them";
/// The header in which a node or a tool sends [`FORMAT_MAX`]. A parameter would not do: earlier releases refuse unknown ones.
pub(crate) const FORMAT_HEADER: &str = "emberkeep-format";
/// The field of a greeting that carries [`FORMAT_MAX`].
pub(crate) const FORMAT_FIELD: &str = "format_max";

/// The outcome of an upgrade.
pub(crate) type Upgraded<'a> = Pin<Box<dyn Future<Output = Result<()>> + Send + 'a>>;

/// The replica set of a primary.
pub(crate) trait UpgradeSet: Send + Sync {
    /// Asks whether all members and their replicas can read the format.
    fn check(&self, version: u16) -> Upgraded<'_>;

    /// Marks the other members and then this one, if all of them and their replicas can read the format.
    fn upgrade(&self, version: u16) -> Upgraded<'_>;
}

#[derive(Default)]
pub(in crate::node) struct Gate {
    set: OnceLock<Weak<dyn UpgradeSet>>,
}

/// Describes a version for operators, with the command that raises it.
pub(crate) fn describe_format(version: u16) -> String {
    match version < FORMAT_MAX {
        true => format!(
            "version {version}; `emberkeep cluster upgrade --to {FORMAT_MAX}` raises it, and earlier releases cannot read the data afterwards"
        ),
        false => format!("version {version}"),
    }
}

/// Why a peer that reads up to `format_max` is refused by data of this version.
pub(crate) fn too_new(version: u16, format_max: u16) -> String {
    match format_max < FORMAT_MIN {
        true => UPGRADE_PATH.to_owned(),
        false => format!(
            "this data set has format version {version}, which release 0.3.0 cannot read: upgrade the program"
        ),
    }
}

/// # Errors
/// `NeedsUpgrade` if there are obstacles. Each names a node.
pub(crate) fn refuse_upgrade(version: u16, obstacles: &[String]) -> Result<()> {
    if obstacles.is_empty() {
        return Ok(());
    }
    let what = format!("the upgrade needs format version {version}, and not every node is known to read it");
    let remedy = "upgrade, start or remove these nodes, and try again";
    Err(Error::new(Code::NeedsUpgrade, format!("{what}: {}; {remedy}", obstacles.join(", "))))
}

impl ConfigStore {
    /// The format version of the data directory.
    pub(crate) fn format_version(&self) -> u16 {
        self.storage.engine.format_version()
    }

    /// Connects this member with its set, once.
    pub(crate) fn share_gate(&self, set: Weak<dyn UpgradeSet>) {
        self.gate.set.get_or_init(|| set);
    }

    /// Raises the format of this data set to at least this version. There is no way back.
    ///
    /// # Errors
    /// `NeedsUpgrade` if a member or a replica runs an earlier release, or a member does not answer; `ReadOnly` on a replica; `Io`.
    pub(crate) async fn upgrade_format_to(&self, version: u16) -> Result<()> {
        if self.format_version() >= version {
            return Ok(());
        }
        if self.log.role() != Role::Primary {
            return Err(Error::new(Code::ReadOnly, "only the primary upgrades the format of the data set"));
        }
        match self.gate.set.get().and_then(Weak::upgrade) {
            Some(set) => set.upgrade(version).await,
            None => self.upgrade_alone(version).await,
        }
    }

    /// Fails as [`upgrade_format_to`](Self::upgrade_format_to) would for an old or silent node, and changes nothing.
    pub(crate) async fn check_upgrade(&self, version: u16) -> Result<()> {
        match self.gate.set.get().and_then(Weak::upgrade) {
            _ if self.format_version() >= version => Ok(()),
            Some(set) => set.check(version).await,
            None => refuse_upgrade(version, &self.log.old_replicas(version)),
        }
    }

    async fn upgrade_alone(&self, version: u16) -> Result<()> {
        self.check_upgrade(version).await?;
        self.mark_format(version).await
    }

    /// Marks the directory of this node, and asks no other.
    pub(crate) async fn mark_format(&self, version: u16) -> Result<()> {
        let (engine, before) = (self.storage.engine.clone(), self.format_version());
        run_blocking(move || engine.upgrade_format_to(version).map_err(Error::from_engine)).await?;
        if self.format_version() > before {
            tracing::info!(version = self.format_version(), "the format of the data directory was upgraded");
        }
        Ok(())
    }
}
