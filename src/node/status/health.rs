//! The health of a node, for `/health` and the metrics.

use std::{
    pin::pin,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use emberkeep_storage::{
    AckBarrier, Eviction, Level, Stats,
    internal::{Role, ScrubStats},
};
use tokio::time::{sleep, timeout};

use super::HealthMonitor;
use crate::{
    error::Code,
    node::{
        NEARLY_FULL,
        replication::Link,
        report::{Check, Status, set_state::nearly_fills},
    },
};

/// A disk that completes no write for this long hangs.
const HUNG_AFTER: Duration = Duration::from_secs(5);
const CHECK_DISK_EVERY: Duration = Duration::from_secs(2);

fn hung_disk() -> String {
    format!("the disk has not completed a write for over {} s", HUNG_AFTER.as_secs())
}

/// The health of a node.
#[derive(Clone, Debug)]
pub(crate) struct Health {
    /// The worst of the checks.
    pub status: Status,
    /// Each check: name, status, and a sentence.
    pub checks: Vec<(&'static str, Status, String)>,
}

impl HealthMonitor {
    /// Runs all health checks.
    pub(crate) fn health(&self) -> Health {
        let stats = self.storage.stats();
        let keeps_log = !self.storage.is_memory_only();
        let log = match &stats.halted {
            Some(cause) => ("log", Status::Fail, format!("stopped, restart to recover: {cause}")),
            None if !keeps_log => ("log", Status::Ok, "off: nothing survives this process".to_owned()),
            None => ("log", Status::Ok, "writing".to_owned()),
        };
        let view = self.log.set_view();
        let disk = match &view.disk {
            Some(problem) => ("disk", Status::Warn, format!("the disk {problem}")),
            None if self.is_disk_hung.load(Ordering::Relaxed) => ("disk", Status::Warn, hung_disk()),
            None if stats.disk_full => {
                ("disk", Status::Warn, "full: writes are refused, deletes work".to_owned())
            }
            None if self.storage.engine.awaits_disk_space() => {
                ("disk", Status::Warn, format!("{NEARLY_FULL}: writes wait for it, or must be retried"))
            }
            None => ("disk", Status::Ok, "has room".to_owned()),
        };
        let serving = match self.closing.load(Ordering::Relaxed) {
            true => ("serving", Status::Fail, "shutting down".to_owned()),
            false => ("serving", Status::Ok, "yes".to_owned()),
        };
        let restart = self.storage.engine.restart();
        let behind = format!("log_bytes_behind={} due_at={}", restart.log_bytes, restart.due_at_log_bytes);
        let snapshot = match restart.snapshot_overdue() {
            is_overdue if let Some(why) = self.storage.engine.checkpoint_failure() => {
                let overdue = if is_overdue { "overdue, " } else { "" };
                (
                    "snapshot",
                    Status::Warn,
                    format!("{overdue}the last one failed, the log is kept: {why}, {behind}"),
                )
            }
            true if self.storage.engine.is_checkpointing() => {
                ("snapshot", Status::Warn, format!("overdue, one is being taken, {behind}"))
            }
            true => ("snapshot", Status::Warn, format!("overdue: no snapshot succeeded, {behind}")),
            false if !keeps_log => ("snapshot", Status::Ok, "off".to_owned()),
            false => ("snapshot", Status::Ok, format!("recent enough, {behind}")),
        };
        let mut checks = vec![log, disk, snapshot, scrub(&stats.scrub), serving];
        checks.extend(self.stuck_thread().map(|why| ("threads", Status::Fail, why)));
        checks.extend(self.memory_check(&stats));
        checks.extend(self.tier_check());
        checks.extend(self.config.clock_check());
        checks.extend(self.log.following());
        checks.extend(view.checks());
        checks.extend(self.topology.cluster_check());
        checks.extend(self.live.flags_check());
        checks.extend(self.live.rules_check());
        checks.extend(self.access.users_check());
        checks.extend(self.access.lockout_check());
        checks.extend(self.import_mode.import_check());
        checks.extend(self.dump_check());
        checks.extend(self.primary_port_check());
        let status = checks.iter().map(|check| check.1).max_by_key(|c| *c as u8).unwrap_or(Status::Ok);
        Health { status, checks }
    }

    /// Notices a hung disk outside a replica set, whose members time their own writes.
    pub(crate) async fn watch_disk(self: Arc<Self>) {
        while !self.log.is_member() {
            sleep(CHECK_DISK_EVERY).await;
            // Requests no sync that the fsync mode would not make.
            let level = if self.storage.commit_level() == Level::Disk { Level::Disk } else { Level::Os };
            let mut written = pin!(self.log.wait_for(AckBarrier::new(self.storage.stats().appended, level)));
            if timeout(HUNG_AFTER, &mut written).await.is_err() {
                tracing::warn!("{}", hung_disk());
                self.is_disk_hung.store(true, Ordering::Relaxed);
                // The check `log` reports an error.
                written.await.ok();
                self.is_disk_hung.store(false, Ordering::Relaxed);
            }
        }
    }

    /// Bytes of the entries that the eviction policy never removes.
    pub(crate) fn unevictable_bytes(&self, stats: &Stats) -> u64 {
        match self.storage.eviction() {
            Eviction::NoEviction => stats.bytes.saturating_sub(stats.tombstone_bytes),
            _ => self.storage.engine.protected_bytes(),
        }
    }

    /// Warns when unevictable entries take nine tenths of the limit.
    fn memory_check(&self, stats: &Stats) -> Option<Check> {
        let max = stats.max_bytes?;
        let is_much = |bytes: &u64| nearly_fills(*bytes, max);
        let bytes = is_much(&stats.bytes).then(|| self.unevictable_bytes(stats)).filter(is_much)?;
        let or_flag = if self.live.key_rules().never_evict.is_empty() { "" } else { " or --never-evict" };
        let what = format!(
            "nearly full of entries that the eviction policy{or_flag} keeps: writes are refused at the limit"
        );
        Some(("memory", Status::Warn, format!("{what}, bytes={bytes} max={max}")))
    }

    /// Whether this node can serve clients, and if not, why.
    pub(crate) fn readiness(&self) -> Readiness {
        let link = self.log.upstream().map(|upstream| upstream.link);
        let follows = !matches!(link, Some(Link::Copying(..) | Link::Refused(_) | Link::OtherData(_)))
            && !self.log.is_incomplete()
            && !self.log.is_catching_up()
            && !self.log.was_removed()
            && (!self.topology.is_detached() || self.log.role() == Role::Primary);
        let mut readiness = readiness(self.health(), follows);
        if let Some(why) = &self.log.set_view().unready {
            readiness.refusal.get_or_insert(Code::Behind);
            readiness.checks.retain(|(name, ..)| *name != "writes");
            readiness.checks.insert(0, ("writes", false, why.clone()));
        }
        readiness
    }
}

/// Whether a node can fulfil its role: a primary takes writes, a replica has data that is kept up to date. A node stays ready
/// with a full disk, and a plain replica with an unreachable primary: reads still work. A member of a replica set is not ready
/// if nothing has committed for longer than a failover takes, or if it is that far behind.
#[derive(Clone, Debug)]
pub(crate) struct Readiness {
    /// The reason as a code. `None`: the node is ready.
    pub refusal: Option<Code>,
    /// Each check: name, whether it passes, and a sentence.
    pub checks: Vec<(&'static str, bool, String)>,
}

fn readiness(health: Health, follows: bool) -> Readiness {
    let mut refusal = None;
    let mut judge = |(name, status, text): Check| {
        let why = match name {
            "primary" | "cluster" | "detached" => Code::Behind,
            "serving" => Code::ShuttingDown,
            "threads" => Code::Overloaded,
            _ => Code::WalWriteFailed,
        };
        let passes = status != Status::Fail && (follows || !matches!(name, "primary" | "detached"));
        if !passes {
            refusal = Some(why);
        }
        (name, passes, if status == Status::Ok && passes { "ok".to_owned() } else { text })
    };
    let checks = health.checks.into_iter().map(&mut judge).collect();
    Readiness { refusal, checks }
}

/// The result of scrubbing.
fn scrub(stats: &ScrubStats) -> Check {
    let (status, said) = match &stats.last_damage {
        None => (Status::Ok, "no damage found".to_owned()),
        Some(damage) if stats.is_damaged() => (
            Status::Warn,
            format!("damaged, a new snapshot will repair it, do not kill the server: {damage}"),
        ),
        Some(damage) => (Status::Warn, format!("repaired, check the disk: {damage}")),
    };
    ("scrub", status, said)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(name: &'static str, status: Status, follows: bool) -> Option<Code> {
        let checks = vec![("disk", Status::Warn, "full".to_owned()), (name, status, "why".to_owned())];
        let readiness = readiness(Health { status, checks }, follows);
        assert_eq!(readiness.checks[0], ("disk", true, "full".to_owned()));
        assert_eq!(readiness.checks[1].1, readiness.refusal.is_none());
        readiness.refusal
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_warns_while_a_write_does_not_reach_its_disk() {
        let monitor = HealthMonitor::simulated();
        tokio::spawn(monitor.clone().watch_disk());
        let warns = async || {
            sleep(2 * HUNG_AFTER).await;
            monitor.health().checks.contains(&("disk", Status::Warn, hung_disk()))
        };
        assert!(!warns().await);
        drop(monitor.storage.engine.put("key", emberkeep_storage::Write::new(b"v")).unwrap());
        assert!(warns().await);
        monitor.storage.engine.step().unwrap();
        assert!(!warns().await);
    }

    #[test]
    fn a_node_is_ready_unless_its_log_has_stopped_it_ends_or_it_does_not_follow_its_primary() {
        assert_eq!(of("log", Status::Ok, true), None);
        assert_eq!(of("log", Status::Fail, true), Some(Code::WalWriteFailed));
        assert_eq!(of("serving", Status::Fail, true), Some(Code::ShuttingDown));
        assert_eq!(of("primary", Status::Warn, true), None, "it is out of reach");
        assert_eq!(of("primary", Status::Warn, false), Some(Code::Behind));
    }
}
