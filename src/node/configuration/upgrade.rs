//! The gate of the format version. Preview 2 reads version 1, preview 3 also version 2, 0.2.0 version 3, and 0.3.0 version 4.
//!
//! The mark in the MANIFEST is the only state, and each replica set has its own gate. The primary raises it when every member and
//! every connected replica runs a release that reads the format. From then on, earlier releases get no log and cannot join.
//! Writes raise it to 2 at most, because preview 3 must be able to take the data back until an operator decides otherwise.

use std::{
    pin::Pin,
    sync::{OnceLock, Weak},
};

use emberkeep_storage::{
    Role,
    compress::{MIN_GAIN_BEFORE_VERSION_4, MIN_GAIN_DEFAULT},
    format::FORMAT_VERSION_GAIN,
};
use tokio::{sync::Mutex, time::Instant};

use super::ConfigStore;
use crate::node::{
    blocking::run_blocking,
    error::{Code, Error, Result},
};

/// The latest format version that this release reads.
pub(crate) const FORMAT_MAX: u16 = emberkeep_storage::format::FORMAT_VERSION_LATEST;
/// The version that collections and functions need.
pub(crate) const FORMAT_COLLECTIONS: u16 = 2;
/// The version that stores zones, users, imports, and the steps of the autoscaler.
pub(crate) const FORMAT_ZONES: u16 = 3;
/// The version that stores the intent of long operations.
pub(crate) const FORMAT_OPERATIONS: u16 = 4;
/// The header in which a node or a tool sends [`FORMAT_MAX`]. A parameter would not do: earlier releases refuse unknown ones.
pub(crate) const FORMAT_HEADER: &str = "emberkeep-format";
/// The field of a greeting that carries [`FORMAT_MAX`].
pub(crate) const FORMAT_FIELD: &str = "format_max";
/// The error of a failed attempt is reused for this many times its duration, so that few writes wait for a node that hangs.
const REFUSED_FOR: u32 = 10;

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
    /// Held during an attempt. Holds the version that failed last, its error, and until when that error is reused.
    refused: Mutex<Option<(u16, Error, Instant)>>,
    set: OnceLock<Weak<dyn UpgradeSet>>,
}

/// Describes a version for operators, with the command that raises it.
pub(crate) fn describe_format(version: u16) -> String {
    describe_upgrade(version, FORMAT_MAX)
}

fn describe_upgrade(version: u16, to: u16) -> String {
    match version < to {
        true => format!(
            "version {version}; `emberkeep cluster upgrade --to {to}` raises it, and earlier releases cannot read the data afterwards"
        ),
        false => format!("version {version}"),
    }
}

/// Returns a warning if an upgrade between these versions raises the default of `--compress-min-gain`.
pub(crate) fn upgrade_warning(from: u16, to: u16) -> Option<String> {
    (from < FORMAT_VERSION_GAIN && to >= FORMAT_VERSION_GAIN).then(|| {
        format!(
            "from format version {FORMAT_VERSION_GAIN} on, a new value is compressed only if it shrinks by {MIN_GAIN_DEFAULT} %, so values such \
             as base64 take more memory: start all nodes with --compress-min-gain {MIN_GAIN_BEFORE_VERSION_4} to keep compressing them"
        )
    })
}

/// Why an earlier release is refused.
pub(crate) fn too_new(version: u16) -> String {
    let release = match version {
        ..=FORMAT_COLLECTIONS => "preview 2",
        FORMAT_ZONES => "preview 3",
        FORMAT_OPERATIONS => "release 0.2.0",
        _ => "release 0.3.0",
    };
    format!("this data set has format version {version}, which {release} cannot read: upgrade the program")
}

/// # Errors
/// `NeedsUpgrade` if there are obstacles. Each names a node.
pub(crate) fn refuse_upgrade(version: u16, obstacles: &[String]) -> Result<()> {
    if obstacles.is_empty() {
        return Ok(());
    }
    let need = if version == FORMAT_COLLECTIONS { "collections need" } else { "the upgrade needs" };
    let what = format!("{need} format version {version}, and not every node is known to read it");
    let remedy = "upgrade, start or remove these nodes, and try again";
    Err(Error::new(Code::NeedsUpgrade, format!("{what}: {}; {remedy}", obstacles.join(", "))))
}

impl ConfigStore {
    /// The format version of the data directory.
    pub fn format_version(&self) -> u16 {
        self.storage.engine.format_version()
    }

    /// Whether the data set may hold collections.
    pub fn is_upgraded(&self) -> bool {
        self.format_version() >= FORMAT_COLLECTIONS
    }

    /// Refuses to store `what` in data that an earlier release can still take back.
    pub fn require_format(&self, needed: u16, what: &str) -> Result<()> {
        let version = self.format_version();
        if version >= needed {
            return Ok(());
        }
        let has = describe_upgrade(version, needed);
        Err(Error::new(
            Code::NeedsUpgrade,
            format!("{what} need format version {needed}, and this data has {has}"),
        ))
    }

    /// Connects this member with its set, once.
    pub fn share_gate(&self, set: Weak<dyn UpgradeSet>) {
        self.gate.set.get_or_init(|| set);
    }

    /// Allows collections in this data set.
    pub async fn upgrade_format(&self) -> Result<()> {
        self.upgrade_format_to(FORMAT_COLLECTIONS).await
    }

    /// Raises the format of this data set to at least this version. There is no way back.
    ///
    /// # Errors
    /// `NeedsUpgrade` if a member or a replica runs an earlier release, or a member does not answer; `ReadOnly` on a replica; `Io`.
    pub async fn upgrade_format_to(&self, version: u16) -> Result<()> {
        let mut refused = self.gate.refused.lock().await;
        if self.format_version() >= version {
            return Ok(());
        }
        if self.log.role() != Role::Primary {
            return Err(Error::new(Code::ReadOnly, "only the primary upgrades the format of the data set"));
        }
        let begun = Instant::now();
        if let Some((_, error, _)) =
            refused.as_ref().filter(|(failed, _, until)| *failed == version && begun < *until)
        {
            return Err(error.clone());
        }
        let upgraded = match self.gate.set.get().and_then(Weak::upgrade) {
            Some(set) => set.upgrade(version).await,
            None => self.upgrade_alone(version).await,
        };
        *refused = upgraded
            .clone()
            .err()
            .map(|error| (version, error, Instant::now() + begun.elapsed() * REFUSED_FOR));
        upgraded
    }

    /// Fails as [`upgrade_format_to`](Self::upgrade_format_to) would for an old or silent node, and changes nothing.
    pub async fn check_upgrade(&self, version: u16) -> Result<()> {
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
    pub async fn mark_format(&self, version: u16) -> Result<()> {
        let (engine, before) = (self.storage.engine.clone(), self.format_version());
        let gain_before = engine.compress_min_gain();
        run_blocking(move || engine.upgrade_format_to(version).map_err(Error::from_engine)).await?;
        if self.format_version() > before {
            tracing::info!(version = self.format_version(), "the format of the data directory was upgraded");
        }
        // A new copy is marked too, before it has any data.
        if self.storage.compress_min_gain() != gain_before
            && self.storage.stats().items > 0
            && let Some(warning) = upgrade_warning(before, version)
        {
            tracing::warn!("{warning}");
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::{
        sync::{
            Arc,
            atomic::{AtomicU32, Ordering},
        },
        time::Duration,
    };

    use futures_util::future::join_all;

    use super::*;

    /// A set with a member that hangs. Counts the attempts.
    #[derive(Default)]
    struct Hung(AtomicU32);

    impl UpgradeSet for Hung {
        fn check(&self, version: u16) -> Upgraded<'_> {
            self.upgrade(version)
        }

        fn upgrade(&self, version: u16) -> Upgraded<'_> {
            self.0.fetch_add(1, Ordering::Relaxed);
            Box::pin(async move {
                tokio::time::sleep(Duration::from_secs(1)).await;
                refuse_upgrade(version, &["cache2 does not answer".to_owned()])
            })
        }
    }

    #[tokio::test(start_paused = true)]
    async fn writes_share_one_failed_attempt_and_a_later_one_tries_again() {
        let (config, set) = (ConfigStore::simulated(), Arc::<Hung>::default());
        config.share_gate(Arc::<Hung>::downgrade(&set));
        for failed in join_all((0..20).map(|_| config.upgrade_format())).await {
            assert!(failed.unwrap_err().detail().contains("cache2"));
        }
        assert_eq!((set.0.load(Ordering::Relaxed), config.format_version()), (1, 1));
        tokio::time::sleep(Duration::from_secs(60)).await;
        config.upgrade_format().await.unwrap_err();
        assert_eq!(set.0.load(Ordering::Relaxed), 2);
    }
}
