//! What the facts mean for a server: a verdict, the reason, and the remedy.

use std::time::Duration;

use super::{
    Check, Facts, PortFacts, Refused,
    Verdict::{self, Fail, Ok, Warn},
};
use crate::{
    name,
    settings::{memory::warning_without_disks, units::show_bytes},
    system::Allowed,
};

/// Above this, clients notice the latency: each write waits for a sync.
const SYNC_WARN: Duration = Duration::from_millis(10);
/// Above this, writes queue up.
const SYNC_FAIL: Duration = Duration::from_millis(500);
/// Maximum share of the allowed memory for entries, in per cent. Requests and the program itself need the rest.
const MEMORY_SHARE_MAX: u64 = 80;
/// Less swap in use than this is normal.
const SWAP_WARN: u64 = 64 << 20;

/// Judges each fact.
pub(crate) fn judge(facts: &Facts) -> Vec<Check> {
    let mut checks = vec![
        sync(facts),
        file_system(facts),
        space(facts),
        memory(facts.allowed, facts.max_memory, "--max-memory"),
        open_files(facts),
        swap(facts),
        clock(facts),
    ];
    checks.extend(facts.ports.iter().map(port));
    checks
}

/// Judges the facts for a member of a replica set without disks, which needs more memory.
pub(crate) fn judge_without_disks(facts: &Facts) -> Vec<Check> {
    let mut checks = judge(facts);
    if let Some(reason) = warning_without_disks(facts.max_memory, facts.allowed)
        && let Some(memory) = checks.iter_mut().find(|check| check.name == "memory" && check.verdict != Fail)
    {
        *memory = check("memory", Warn, reason, "plan three times --max-memory, plus 700 MiB");
    }
    checks
}

pub(super) fn check(name: &'static str, verdict: Verdict, reason: impl Into<String>, remedy: &str) -> Check {
    let remedy = if remedy.is_empty() { None } else { Some(remedy.to_owned()) };
    Check { name, verdict, reason: reason.into(), remedy }
}

fn sync(facts: &Facts) -> Check {
    let dir = facts.dir.display();
    let times = match &facts.sync {
        Result::Ok(times) => times,
        Err(why) => {
            let remedy = "give the user of the server write access there, or choose another --data-dir";
            return check("sync", Fail, format!("cannot write to {dir}: {why}"), remedy);
        }
    };
    let ms = |span: Duration| format!("{:.2} ms", span.as_secs_f64() * 1000.0);
    let reason = format!(
        "p50 {}, p99 {}: {} small writes with a sync each in {dir}",
        ms(times.p50),
        ms(times.p99),
        times.count
    );
    match times.p99 {
        p99 if p99 > SYNC_FAIL => check(
            "sync",
            Fail,
            reason,
            "the disk is overloaded or failing: check the kernel log, or use another disk",
        ),
        p99 if p99 > SYNC_WARN => check(
            "sync",
            Warn,
            reason,
            "each write waits this long: use a faster disk, or --fsync interval if you can lose the last writes in a power cut",
        ),
        _ => check("sync", Ok, reason, ""),
    }
}

fn file_system(facts: &Facts) -> Check {
    let Some(kind) = &facts.file_system else {
        return check("file system", Ok, "unknown", "");
    };
    let (what, remedy) = match kind.as_str() {
        "tmpfs" | "ramfs" => {
            ("it is in memory: all data is lost when the machine restarts", "choose a --data-dir on a disk")
        }
        "overlay" | "aufs" => (
            "it is the layer of a container, and is deleted with it",
            "mount a volume, and choose a --data-dir on it",
        ),
        "nfs" | "nfs4" | "cifs" | "smb3" | "ceph" | "9p" | "glusterfs" => (
            "it is on the network: slower, and its syncs and locks may be less reliable",
            "use a disk of this machine",
        ),
        other if other.starts_with("fuse") => (
            "it is provided by a program (FUSE), and its syncs may be less reliable",
            "use a disk of this machine",
        ),
        _ => return check("file system", Ok, kind.as_str(), ""),
    };
    check("file system", Warn, format!("{kind}: {what}"), remedy)
}

fn space(facts: &Facts) -> Check {
    let Some(space) = facts.space else { return check("space", Ok, "the system does not report it", "") };
    let has = format!("{} for data", show_bytes(space));
    if space < facts.space_min {
        let reason = format!("{has}; the first log files take {}", show_bytes(facts.space_min));
        return check("space", Fail, reason, "free some space, or use a smaller --segment-size");
    }
    match facts.space_needed {
        Some(needed) if space < needed => {
            let reason =
                format!("{has}; the log and two snapshots of a full cache can take {}", show_bytes(needed));
            check("space", Warn, reason, "free some space, or lower --max-memory and --max-replay")
        }
        _ => check("space", Ok, has, ""),
    }
}

/// `flag` has set the limit `max`.
pub(super) fn memory(allowed: Option<Allowed>, max: Option<u64>, flag: &str) -> Check {
    let Some(allowed) = allowed else {
        return check("memory", Ok, "the system does not report a limit", "");
    };
    let limit = format!("this process may use {} ({})", show_bytes(allowed.bytes), allowed.by.as_str());
    let remedy = &format!("use {flag} 60%, or give the server more memory");
    match max {
        None => check("memory", Warn, format!("the cache has no limit; {limit}"), remedy),
        Some(max) if max > allowed.bytes => {
            let reason = format!(
                "{flag} is {}; {limit}: the kernel would kill the server before the cache is full",
                show_bytes(max)
            );
            check("memory", Fail, reason, remedy)
        }
        Some(max) if max > allowed.bytes / 100 * MEMORY_SHARE_MAX => {
            let reason =
                format!("{flag} is {}; {limit}: that leaves little memory for requests", show_bytes(max));
            check("memory", Warn, reason, remedy)
        }
        Some(max) => check("memory", Ok, format!("{flag} is {}; {limit}", show_bytes(max)), ""),
    }
}

fn open_files(facts: &Facts) -> Check {
    let (allowed, needed) = facts.open_files;
    if allowed >= needed {
        return check("open files", Ok, format!("enough for all connections: {needed} are needed"), "");
    }
    let reason =
        format!("{allowed} are allowed, all connections need {needed}: the server will accept fewer");
    check(
        "open files",
        Warn,
        reason,
        "raise the limit: ulimit -n, LimitNOFILE of systemd, --ulimit nofile of docker",
    )
}

fn swap(facts: &Facts) -> Check {
    match facts.swap {
        Some((_, used)) if used > SWAP_WARN => {
            let reason =
                format!("{} are in use: a read of swapped memory waits for the disk", show_bytes(used));
            check("swap", Warn, reason, "free memory and run swapoff, or set MemorySwapMax=0 for the service")
        }
        Some((0, _)) => check("swap", Ok, "none", ""),
        Some(_) => check("swap", Ok, "almost unused", ""),
        None => check("swap", Ok, "the system does not report it", ""),
    }
}

fn clock(facts: &Facts) -> Check {
    match facts.clock {
        Some(true) => check("clock", Ok, "synchronised", ""),
        Some(false) => {
            let reason = "not synchronised: entries can expire too early or too late";
            check("clock", Warn, reason, "run a time service: timedatectl set-ntp true, or chrony")
        }
        None => check("clock", Ok, "unknown: a container has the clock of its machine", ""),
    }
}

fn port(port: &PortFacts) -> Check {
    let PortFacts { name, flag, address, required, refused } = port;
    let verdict = if *required { Fail } else { Warn };
    let name_of_check = if *name == "HTTP" { "HTTP port" } else { "Redis port" };
    match refused {
        None => check(name_of_check, Ok, format!("{address} is free"), ""),
        Some(Refused::Taken(Some((program, process)))) if program == name::PRODUCT => {
            check(name_of_check, Ok, format!("{address} is served by {program}, process {process}"), "")
        }
        Some(Refused::Taken(owner)) => {
            let owner = match owner {
                Some((program, process)) => format!("{program}, process {process}"),
                None => "a program that only root can see".to_owned(),
            };
            let remedy = format!("stop it, or choose another port with {flag}");
            check(name_of_check, verdict, format!("{address} is taken by {owner}"), &remedy)
        }
        Some(Refused::Other(why)) => {
            let remedy = format!("choose another address with --bind, or another port with {flag}");
            check(name_of_check, verdict, format!("cannot listen on {address}: {why}"), &remedy)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{super::SyncTimes, *};
    use crate::system::{Allowed, Limiter};

    const GIB: u64 = 1 << 30;

    fn good() -> Facts {
        let p99 = Duration::from_millis(1);
        let port = |name, required| PortFacts {
            name,
            flag: "--port",
            address: ([127, 0, 0, 1], 8080).into(),
            required,
            refused: None,
        };
        Facts {
            dir: "/data".into(),
            sync: Result::Ok(SyncTimes { count: 300, p50: p99, p99 }),
            file_system: Some("ext4".to_owned()),
            space: Some(100 * GIB),
            space_needed: Some(10 * GIB),
            space_min: GIB,
            max_memory: Some(4 * GIB),
            allowed: Some(Allowed { bytes: 8 * GIB, by: Limiter::Cgroup }),
            open_files: (1 << 20, 15_000),
            swap: Some((0, 0)),
            clock: Some(true),
            ports: vec![port("HTTP", true), port("Redis", false)],
        }
    }

    /// The only check that is not `ok` after this change.
    #[track_caller]
    fn found(change: impl FnOnce(&mut Facts)) -> (&'static str, Verdict) {
        let mut facts = good();
        change(&mut facts);
        let bad: Vec<_> = judge(&facts).into_iter().filter(|check| check.verdict != Ok).collect();
        assert_eq!(bad.len(), 1, "{bad:?}");
        assert!(bad[0].remedy.is_some(), "{bad:?}");
        (bad[0].name, bad[0].verdict)
    }

    #[test]
    fn a_good_machine_needs_nothing() {
        let checks = judge(&good());
        assert!(checks.iter().all(|check| check.verdict == Ok && check.remedy.is_none()), "{checks:?}");
    }

    #[test]
    fn the_disk_is_judged_by_its_slowest_syncs_its_kind_and_its_room() {
        let slow = |millis| found(|facts| facts.sync.as_mut().unwrap().p99 = Duration::from_millis(millis));
        assert_eq!([slow(11), slow(501)], [("sync", Warn), ("sync", Fail)]);
        assert_eq!(found(|facts| facts.sync = Err("permission denied".to_owned())), ("sync", Fail));
        for kind in ["tmpfs", "overlay", "nfs4", "fuse.sshfs"] {
            assert_eq!(
                found(|facts| facts.file_system = Some(kind.to_owned())),
                ("file system", Warn),
                "{kind}"
            );
        }
        assert_eq!(found(|facts| facts.space = Some(9 * GIB)), ("space", Warn));
        assert_eq!(found(|facts| facts.space = Some(GIB - 1)), ("space", Fail));
    }

    #[test]
    fn memory_must_hold_the_cache_and_some_more() {
        assert_eq!(found(|facts| facts.max_memory = Some(9 * GIB)), ("memory", Fail));
        assert_eq!(found(|facts| facts.max_memory = Some(7 * GIB)), ("memory", Warn));
        assert_eq!(found(|facts| facts.max_memory = None), ("memory", Warn));
        assert_eq!(found(|facts| facts.swap = Some((GIB, GIB))), ("swap", Warn));
    }

    #[test]
    fn a_set_without_disks_needs_memory_for_its_log_and_snapshots() {
        let warnings = |judge: fn(&Facts) -> Vec<Check>, max| {
            let checks = judge(&Facts { max_memory: Some(max), ..good() }).into_iter();
            checks.filter(|check| check.verdict != Ok).map(|check| check.name).collect::<Vec<_>>()
        };
        assert!(warnings(judge, 3 * GIB).is_empty() && warnings(judge_without_disks, 2 * GIB).is_empty());
        assert_eq!(warnings(judge_without_disks, 3 * GIB), ["memory"]);
    }

    #[test]
    fn limits_clock_and_ports_are_judged() {
        assert_eq!(found(|facts| facts.open_files.0 = 1024), ("open files", Warn));
        assert_eq!(found(|facts| facts.clock = Some(false)), ("clock", Warn));
        let taken = |n: usize, by: Option<&str>| {
            let owner = by.map(|name| (name.to_owned(), 7));
            found(|facts| facts.ports[n].refused = Some(Refused::Taken(owner)))
        };
        assert_eq!(taken(0, Some("nginx")), ("HTTP port", Fail));
        assert_eq!(taken(1, None), ("Redis port", Warn));
        let mut facts = good();
        facts.ports[0].refused = Some(Refused::Taken(Some((name::PRODUCT.to_owned(), 7))));
        assert!(judge(&facts).iter().all(|check| check.verdict == Ok), "a server runs already");
    }
}
