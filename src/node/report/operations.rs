//! The progress of long operations, for `cluster status`, the metrics and the verdict.
//!
//! The driver of an operation holds a [`Progress`] while it works, also between its attempts. Nothing here is stored: a new primary
//! derives the operation from the replicated state, and reports it anew.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use super::finding::{Finding, Severity};
use crate::sync::Mutex;

/// Before its irreversible step, an operation is undone after this time without progress.
pub(crate) const UNDO_AFTER: Duration = Duration::from_secs(20);
/// The verdict warns after this time without progress, or with an obstacle. A failover is shorter.
const STALLED_AFTER: Duration = Duration::from_secs(10);

/// What an operation does.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Kind {
    AddMember,
    ReplaceMember,
    RemoveMember,
    /// A member or a replica fetches all data.
    Copy,
    SlotMove,
    Growth,
    Shrink,
    ZoneSwitch,
    Recovery,
    Backup,
    FormatUpgrade,
    /// A kind of a later release.
    #[default]
    #[serde(other)]
    Other,
}

impl Kind {
    /// The name of the kind in JSON.
    pub(crate) fn name(self) -> String {
        serde_json::json!(self).as_str().expect("it is a name").to_owned()
    }
}

/// A running operation. Unknown fields are ignored, and missing ones have their default.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(rename = "RunningOperation", description = "A running operation.")]
pub(crate) struct Operation {
    #[schemars(with = "String")]
    pub kind: Kind,
    /// A phrase such as "replacing cache2 with cache5".
    pub description: String,
    /// The name of the node that drives the operation.
    pub node: String,
    pub bytes_done: u64,
    /// The estimated remaining bytes, if known.
    pub bytes_left: Option<u64>,
    /// The time since the last progress.
    pub idle_ms: u64,
    pub stalled: bool,
    /// Why the operation cannot continue.
    pub problem: Option<String>,
    /// The arguments of the command that ends the operation, as in [`Finding::run`].
    #[schemars(description = "The arguments of the command that ends the operation.")]
    pub remedy: Option<String>,
}

impl Operation {
    pub(crate) fn finding(&self) -> Option<Finding> {
        let sentence = self.stalled.then(|| format!("An operation has stalled: {}.", self.description))?;
        let finding = Finding { reason: self.problem.clone(), ..Finding::new(Severity::Warn, sentence) };
        Some(match &self.remedy {
            Some(arguments) if arguments.contains("--accept-data-loss") => finding
                .next("Only if the missing nodes are lost for good, continue without their data:")
                .run(arguments),
            Some(arguments) => finding.next("This command ends it:").run(arguments),
            None => finding,
        })
    }
}

#[derive(Debug)]
struct Running {
    operation: Operation,
    progress_at: Instant,
    blocked_at: Option<Instant>,
}

/// Reports on one operation, which is listed until the last clone is dropped.
#[derive(Clone, Debug)]
pub(crate) struct Progress(Arc<Mutex<Running>>);

impl Progress {
    /// Sets the bytes of the current attempt. A higher `done` is progress.
    pub(crate) fn set_bytes(&self, done: u64, left: Option<u64>) {
        let mut running = self.0.lock();
        if done > running.operation.bytes_done {
            running.progress_at = Instant::now();
        }
        (running.operation.bytes_done, running.operation.bytes_left) = (done, left);
    }

    /// Notes progress that moves no bytes, such as a completed step.
    pub(crate) fn advance(&self) {
        self.0.lock().progress_at = Instant::now();
    }

    /// Notes an obstacle or a failed attempt. It stays until [`unblock`](Self::unblock), so that retries do not hide it.
    pub(crate) fn block(&self, problem: impl Into<String>, remedy: Option<String>) {
        let mut running = self.0.lock();
        running.blocked_at.get_or_insert_with(Instant::now);
        (running.operation.problem, running.operation.remedy) = (Some(problem.into()), remedy);
    }

    pub(crate) fn unblock(&self) {
        let mut running = self.0.lock();
        (running.blocked_at, running.operation.problem, running.operation.remedy) = (None, None, None);
    }

    /// The time since the last progress.
    pub(crate) fn idle(&self) -> Duration {
        self.0.lock().progress_at.elapsed()
    }

    /// Returns when an attempt that begins now has made no progress for [`UNDO_AFTER`].
    pub(crate) async fn until_overdue(&self) {
        let mut left = UNDO_AFTER;
        while !left.is_zero() {
            sleep(left).await;
            left = UNDO_AFTER.saturating_sub(self.idle());
        }
    }

    fn describe(&self) -> Operation {
        let running = self.0.lock();
        let idle = running.progress_at.elapsed();
        let blocked = running.blocked_at.map_or(Duration::ZERO, |at| at.elapsed());
        Operation {
            idle_ms: idle.as_millis() as u64,
            stalled: idle.max(blocked) >= STALLED_AFTER,
            ..running.operation.clone()
        }
    }
}

/// The operations that this node drives.
#[derive(Debug, Default)]
pub(crate) struct Operations(Mutex<Vec<Weak<Mutex<Running>>>>);

impl Operations {
    /// Lists an operation. The description becomes part of a finding, so it has no value that keeps changing.
    pub(crate) fn begin(&self, kind: Kind, description: impl Into<String>) -> Progress {
        let operation = Operation { kind, description: description.into(), ..Operation::default() };
        let running = Running { operation, progress_at: Instant::now(), blocked_at: None };
        let (running, mut all) = (Arc::new(Mutex::new(running)), self.0.lock());
        all.retain(|known| known.strong_count() > 0);
        all.push(Arc::downgrade(&running));
        Progress(running)
    }

    pub(crate) fn list(&self) -> Vec<Operation> {
        self.0.lock().iter().filter_map(Weak::upgrade).map(|running| Progress(running).describe()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::status::HealthMonitor;

    #[tokio::test(start_paused = true)]
    async fn an_operation_without_progress_is_a_finding_until_it_advances_or_ends() {
        let monitor = HealthMonitor::simulated();
        let is_reported =
            || monitor.verdict().findings.iter().any(|found| found.sentence.contains("copying"));
        let progress = monitor.operations.begin(Kind::Copy, "copying");
        progress.set_bytes(1, Some(9));
        assert!(!is_reported());
        sleep(STALLED_AFTER).await;
        progress.set_bytes(1, Some(20));
        assert!(is_reported());
        progress.set_bytes(2, Some(19));
        assert!(!is_reported());
        drop(progress);
        assert_eq!(monitor.all_operations(), []);
    }

    #[tokio::test(start_paused = true)]
    async fn retries_do_not_hide_an_obstacle() {
        let progress = Operations::default().begin(Kind::SlotMove, "moving");
        for _ in 0..2 {
            progress.block("no room", Some("cluster weight 2 0".to_owned()));
            sleep(STALLED_AFTER / 2).await;
            progress.advance();
        }
        assert_eq!(progress.describe().finding().unwrap().run.unwrap(), "emberkeep cluster weight 2 0");
        progress.unblock();
        assert_eq!(progress.describe().finding(), None);
    }

    #[tokio::test(start_paused = true)]
    async fn an_attempt_is_overdue_only_after_its_last_progress() {
        let (progress, begun) = (Operations::default().begin(Kind::Copy, "copying"), Instant::now());
        let work = async {
            sleep(UNDO_AFTER / 2).await;
            progress.advance();
        };
        tokio::join!(progress.until_overdue(), work);
        assert_eq!(begun.elapsed(), UNDO_AFTER / 2 + UNDO_AFTER);
    }
}
