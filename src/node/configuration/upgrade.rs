//! The gate of format version 2, which collections need and release 84258ad cannot read.
//!
//! The mark in the MANIFEST is the only state, and each replica set has its own gate. The primary opens it when every member and
//! every connected replica runs a release that reads the format. From then on, earlier releases get no log and cannot join.

use std::{
    pin::Pin,
    sync::{OnceLock, Weak},
};

use tokio::{sync::Mutex, time::Instant};

use crate::node::{
    Node, Role,
    error::{Code, Error, Result},
    run_blocking,
};

/// The latest format version that this release reads.
pub(crate) const FORMAT_MAX: u16 = 2;
/// The header in which a node or a tool sends [`FORMAT_MAX`]. A parameter would not do: earlier releases refuse unknown ones.
pub(crate) const FORMAT_HEADER: &str = "emberkeep-format";
/// The field of a greeting that has it.
pub(crate) const FORMAT_FIELD: &str = "format_max";
/// Why an earlier release is refused.
pub(crate) const TOO_NEW: &str =
    "this data set has format version 2, which release 84258ad cannot read: upgrade the program";
/// A failed attempt answers for later ones, for this many times as long as it took. So few writes wait for a node that hangs.
const REFUSED_FOR: u32 = 10;

/// The outcome of an upgrade.
pub(crate) type Upgraded<'a> = Pin<Box<dyn Future<Output = Result<()>> + Send + 'a>>;

/// The replica set of a primary.
pub(crate) trait UpgradeSet: Send + Sync {
    /// Marks the other members and then this one, if all of them and their replicas can read the format.
    fn upgrade(&self) -> Upgraded<'_>;
}

#[derive(Default)]
pub(in crate::node) struct Gate {
    /// Held during an attempt. The last failure, and until when it is repeated.
    refused: Mutex<Option<(Error, Instant)>>,
    set: OnceLock<Weak<dyn UpgradeSet>>,
}

/// # Errors
/// `NeedsUpgrade` if there are obstacles. Each names a node.
pub(crate) fn refuse_upgrade(obstacles: &[String]) -> Result<()> {
    if obstacles.is_empty() {
        return Ok(());
    }
    let what = "collections need format version 2, and not every node is known to read it";
    let remedy = "upgrade, start or remove these nodes, and try again";
    Err(Error::new(Code::NeedsUpgrade, format!("{what}: {}; {remedy}", obstacles.join(", "))))
}

impl Node {
    /// The format version of the data directory.
    pub(crate) fn format_version(&self) -> u16 {
        self.engine.format_version()
    }

    /// Whether earlier releases cannot read the data directory.
    pub(crate) fn is_upgraded(&self) -> bool {
        self.format_version() == FORMAT_MAX
    }

    /// Connects this member with its set, once.
    pub(crate) fn share_gate(&self, set: Weak<dyn UpgradeSet>) {
        self.gate.set.get_or_init(|| set);
    }

    /// Allows collections in this data set. There is no way back.
    ///
    /// # Errors
    /// `NeedsUpgrade` if a member or a replica runs an earlier release, or a member does not answer; `ReadOnly` on a replica; `Io`.
    pub(crate) async fn upgrade_format(&self) -> Result<()> {
        let mut refused = self.gate.refused.lock().await;
        if self.is_upgraded() {
            return Ok(());
        }
        if self.role() != Role::Primary {
            return Err(Error::new(Code::ReadOnly, "only the primary upgrades the format of the data set"));
        }
        let begun = Instant::now();
        if let Some((error, _)) = refused.as_ref().filter(|(_, until)| begun < *until) {
            return Err(error.clone());
        }
        let upgraded = match self.gate.set.get().and_then(Weak::upgrade) {
            Some(set) => set.upgrade().await,
            None => self.upgrade_alone().await,
        };
        *refused =
            upgraded.clone().err().map(|error| (error, Instant::now() + begun.elapsed() * REFUSED_FOR));
        upgraded
    }

    async fn upgrade_alone(&self) -> Result<()> {
        refuse_upgrade(&self.old_replicas())?;
        self.mark_format().await
    }

    /// Marks the directory of this node, and asks no other.
    pub(crate) async fn mark_format(&self) -> Result<()> {
        let (engine, before) = (self.engine.clone(), self.format_version());
        run_blocking(move || engine.upgrade_format().map_err(Error::from_engine)).await?;
        if self.format_version() > before {
            tracing::info!(version = self.format_version(), "the format of the data directory was upgraded");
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
        fn upgrade(&self) -> Upgraded<'_> {
            self.0.fetch_add(1, Ordering::Relaxed);
            Box::pin(async {
                tokio::time::sleep(Duration::from_secs(1)).await;
                refuse_upgrade(&["cache2 does not answer".to_owned()])
            })
        }
    }

    #[tokio::test(start_paused = true)]
    async fn writes_share_one_failed_attempt_and_a_later_one_tries_again() {
        let (node, set) = (Node::simulated(), Arc::<Hung>::default());
        node.share_gate(Arc::<Hung>::downgrade(&set));
        for failed in join_all((0..20).map(|_| node.upgrade_format())).await {
            assert!(failed.unwrap_err().detail().contains("cache2"));
        }
        assert_eq!((set.0.load(Ordering::Relaxed), node.format_version()), (1, 1));
        tokio::time::sleep(Duration::from_secs(60)).await;
        node.upgrade_format().await.unwrap_err();
        assert_eq!(set.0.load(Ordering::Relaxed), 2);
    }
}
