//! What the system reports about this process: its memory and the limit of it, CPU time, open files.
//!
//! Only this file and those in `system/` read `/proc` and `/sys`. Functions of the text interpret the files, so that tests
//! need no such system.

pub(crate) mod arguments;
pub(crate) mod host;

use std::{
    ffi::OsStr,
    io,
    os::unix::ffi::OsStrExt,
    path::{Path, PathBuf},
};

/// Where the controllers are mounted, by convention of every distribution.
const CGROUPS: &str = "/sys/fs/cgroup";
/// A limit of cgroup version 1 from this value on means no limit. The kernel reports the largest multiple of a page, which
/// differs between architectures.
const UNLIMITED_MIN: u64 = 1 << 62;

/// How much memory this process may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Allowed {
    /// In bytes.
    pub bytes: u64,
    /// What sets this limit.
    pub by: Limiter,
}

/// What limits the memory of a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Limiter {
    /// A control group, as of a container or a service.
    Cgroup,
    /// The memory that the machine has.
    Machine,
}

impl Limiter {
    /// The name in messages.
    pub fn as_str(self) -> &'static str {
        match self {
            Limiter::Cgroup => "cgroup",
            Limiter::Machine => "machine",
        }
    }
}

/// The resident memory of this process. The parts add up to `total`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Resident {
    /// All of it, in bytes: RSS.
    pub total: u64,
    /// Heap and stacks.
    pub anonymous: u64,
    /// Pages of files: the program itself, its libraries, and files that are mapped.
    pub files: u64,
    /// Shared memory.
    pub shared: u64,
}

/// The smallest memory limit that applies to this process; `None` if the system does not report it.
pub fn allowed_memory() -> Option<Allowed> {
    allowed(&read)
}

/// The resident memory of this process; `None` if the system does not report it.
pub(crate) fn resident() -> Option<Resident> {
    resident_of(&read(Path::new("/proc/self/status"))?)
}

/// The path that starts this program again, also after an upgrade has replaced its file.
pub(crate) fn program() -> io::Result<PathBuf> {
    let path = std::env::current_exe()?;
    // Linux appends this mark to the path of a replaced file.
    let unmarked = path.as_os_str().as_bytes().strip_suffix(b" (deleted)").filter(|_| !path.exists());
    Ok(unmarked.map_or(path.as_os_str(), OsStr::from_bytes).into())
}

/// The threads of this process; `None` if the system does not report them.
pub(crate) fn threads() -> Option<u64> {
    read(Path::new("/proc/self/status"))?
        .lines()
        .find_map(|line| line.strip_prefix("Threads:")?.trim().parse().ok())
}

/// CPU seconds of this process in user mode and in the kernel; `None` if the system does not report them.
pub(crate) fn cpu_seconds() -> Option<(f64, f64)> {
    cpu_seconds_of(&read(Path::new("/proc/self/stat"))?, 14)
}

/// As [`cpu_seconds`], for the child processes that have ended.
pub(crate) fn children_cpu_seconds() -> Option<(f64, f64)> {
    cpu_seconds_of(&read(Path::new("/proc/self/stat"))?, 16)
}

/// The field `first` and the next one, in hundredths of a second. The name in field 2 may contain blanks.
fn cpu_seconds_of(stat: &str, first: usize) -> Option<(f64, f64)> {
    let mut fields = stat.rsplit_once(')')?.1.split_ascii_whitespace().skip(first - 3);
    let mut seconds = || fields.next()?.parse::<u64>().ok().map(|ticks| ticks as f64 / 100.0);
    Some((seconds()?, seconds()?))
}

/// The number of files and sockets that this process has open, and the limit; `None` if the system does not report them.
pub(crate) fn open_files() -> Option<(u64, u64)> {
    #[expect(clippy::disallowed_methods, reason = "a listing by the kernel, not data")]
    let open = std::fs::read_dir("/proc/self/fd").ok()?.count() as u64;
    // One of them is the directory that is being read.
    Some((open.saturating_sub(1), file_limit_of(&read(Path::new("/proc/self/limits"))?)?))
}

/// The start time of this process, in seconds since 1970; `None` if the system does not report it.
pub(crate) fn started_at() -> Option<f64> {
    started_at_of(&read(Path::new("/proc/self/stat"))?, &read(Path::new("/proc/stat"))?)
}

/// The soft limit; `u64::MAX` if there is none.
fn file_limit_of(limits: &str) -> Option<u64> {
    let line = limits.lines().find_map(|line| line.strip_prefix("Max open files"))?;
    let soft = line.split_ascii_whitespace().next()?;
    if soft == "unlimited" { Some(u64::MAX) } else { soft.parse().ok() }
}

/// The boot time of the machine plus field 22 of the process, in hundredths of a second.
fn started_at_of(process: &str, machine: &str) -> Option<f64> {
    let ticks = process.rsplit_once(')')?.1.split_ascii_whitespace().nth(19)?.parse::<u64>().ok()?;
    let booted = machine.lines().find_map(|line| line.strip_prefix("btime "))?.trim().parse::<u64>().ok()?;
    Some(booted as f64 + ticks as f64 / 100.0)
}

/// The bytes that the allocator has handed out, and those that it keeps free.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Heap {
    /// Bytes in use, with the header and the padding of each allocation.
    pub in_use: u64,
    /// Freed bytes that the allocator keeps, for reuse or because of fragmentation. Pages of them that were never touched are
    /// not resident.
    pub free: u64,
}

/// The heap of this process; `None` if the allocator does not report it. Walks all free chunks, which takes milliseconds
/// in a large process.
#[cfg(all(target_os = "linux", target_env = "gnu"))]
pub(crate) fn heap() -> Option<Heap> {
    use malloc_info::info::{SystemType, TotalType};
    let info = malloc_info::malloc_info().ok()?;
    let total = |wanted: TotalType| {
        info.total.iter().filter(|total| total.r#type == wanted).map(|total| total.size as u64).sum::<u64>()
    };
    let pools = info.system.iter().find(|system| system.r#type == SystemType::Current)?.size as u64;
    let free = total(TotalType::Fast) + total(TotalType::Rest);
    // Large allocations are mapped outside the pools.
    Some(Heap { in_use: pools.saturating_sub(free) + total(TotalType::Mmap), free })
}

/// Other allocators do not report their heap.
#[cfg(not(all(target_os = "linux", target_env = "gnu")))]
pub fn heap() -> Option<Heap> {
    None
}

fn read(path: &Path) -> Option<String> {
    std::fs::read_to_string(path).ok()
}

/// As `allowed_memory`, with the files that `read` returns.
fn allowed(read: &dyn Fn(&Path) -> Option<String>) -> Option<Allowed> {
    let groups = read(Path::new("/proc/self/cgroup")).unwrap_or_default();
    let limits = limit_files(&groups).into_iter().filter_map(|file| limit_of(&read(&file)?));
    let machine = read(Path::new("/proc/meminfo")).and_then(|text| kib_field(&text, "MemTotal:"));
    let cgroup = limits.min().map(|bytes| Allowed { bytes, by: Limiter::Cgroup });
    let machine = machine.map(|bytes| Allowed { bytes, by: Limiter::Machine });
    // A limit above the memory of the machine has no effect.
    cgroup.into_iter().chain(machine).min_by_key(|allowed| allowed.bytes)
}

/// The files that may limit this process: those of its own control group and of all groups above it. In a container some of
/// them do not exist.
fn limit_files(groups: &str) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for line in groups.lines() {
        // "0::/path" in version 2, "4:memory:/path" in version 1.
        let mut fields = line.splitn(3, ':').skip(1);
        let (Some(controllers), Some(group)) = (fields.next(), fields.next()) else { continue };
        let (mount, names): (_, &[&str]) = match controllers {
            // Linux throttles a process above `memory.high`.
            "" => (PathBuf::from(CGROUPS), &["memory.max", "memory.high"]),
            list if list.split(',').any(|name| name == "memory") => {
                (Path::new(CGROUPS).join("memory"), &["memory.limit_in_bytes"])
            }
            _ => continue,
        };
        let own = Path::new(group.trim_start_matches('/'));
        for name in names {
            files.extend(own.ancestors().map(|above| mount.join(above).join(name)));
        }
    }
    files
}

/// The limit in such a file; `None` for `max` and for numbers that mean no limit.
fn limit_of(text: &str) -> Option<u64> {
    text.trim().parse().ok().filter(|bytes| *bytes < UNLIMITED_MIN)
}

fn resident_of(status: &str) -> Option<Resident> {
    let field = |name| kib_field(status, name);
    let (anonymous, files, shared) = (field("RssAnon:")?, field("RssFile:")?, field("RssShmem:")?);
    // The sum instead of `VmRSS`, because the parts must add up.
    Some(Resident { total: anonymous + files + shared, anonymous, files, shared })
}

/// The bytes of a line such as `MemTotal:  16384 kB`.
fn kib_field(text: &str, name: &str) -> Option<u64> {
    let rest = text.lines().find_map(|line| line.strip_prefix(name))?;
    rest.trim().strip_suffix("kB")?.trim_end().parse::<u64>().ok()?.checked_mul(1024)
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1 << 30;
    const MEMINFO: (&str, &str) = ("/proc/meminfo", "MemTotal:       16777216 kB\nMemFree:   1 kB\n");
    const V1: &str = "5:devices:/\n4:cpu,memory:/docker/ab:c\n0::/\n";

    fn allowed_by(files: &[(&str, &str)]) -> Option<(u64, Limiter)> {
        let read = |path: &Path| {
            files.iter().find(|(name, _)| Path::new(name) == path).map(|(_, text)| (*text).to_owned())
        };
        allowed(&read).map(|a| (a.bytes, a.by))
    }

    #[test]
    fn cpu_time_is_found_behind_a_name_with_blanks() {
        let stat = "42 (a b) c) S 1 42 42 0 -1 4194560 100 0 0 0 250 75 0 0 20 0 1 0 9 0 0";
        assert_eq!(cpu_seconds_of(stat, 14), Some((2.5, 0.75)));
        assert_eq!(cpu_seconds_of("nonsense", 14), None);
    }

    #[test]
    fn files_and_the_start_are_found_in_the_words_of_the_system() {
        let limits = "Limit   Soft Limit  Hard Limit  Units\nMax open files            1024                 4096   files\n";
        assert_eq!(file_limit_of(limits), Some(1024));
        assert_eq!(file_limit_of("Max open files unlimited unlimited files\n"), Some(u64::MAX));
        let process = "42 (a b) c) S 1 42 42 0 -1 4194560 100 0 0 0 250 75 0 0 20 0 1 0 950 0 0";
        assert_eq!(started_at_of(process, "cpu 1 2\nbtime 1000\n"), Some(1009.5));
        let (open, limit) = open_files().expect("this system reports it");
        assert!(open >= 3 && open < limit && started_at().is_some(), "open={open} limit={limit}");
    }

    #[test]
    fn the_smallest_limit_from_the_own_group_up_to_the_root_counts() {
        let own = ("/proc/self/cgroup", "0::/system.slice/cache.service\n");
        let of = |path, text| (path, text);
        let service = "/sys/fs/cgroup/system.slice/cache.service/memory.max";
        let slice = "/sys/fs/cgroup/system.slice/memory.max";
        let high = "/sys/fs/cgroup/system.slice/cache.service/memory.high";
        let machine = Some((16 * GIB, Limiter::Machine));
        let cgroup = |bytes| Some((bytes, Limiter::Cgroup));
        let table = [
            (vec![own, MEMINFO, of(service, "4294967296\n")], cgroup(4 * GIB)),
            (vec![own, MEMINFO, of(service, "max\n"), of(slice, "2147483648\n")], cgroup(2 * GIB)),
            (vec![own, MEMINFO, of(service, "1073741824\n"), of(slice, "2147483648\n")], cgroup(GIB)),
            (vec![own, MEMINFO, of(service, "max\n"), of(slice, "max\n")], machine),
            (vec![own, MEMINFO, of(service, "4294967296\n"), of(high, "1073741824\n")], cgroup(GIB)),
            (vec![own, MEMINFO, of(service, "1073741824\n"), of(high, "max\n")], cgroup(GIB)),
            // More than there is.
            (vec![own, MEMINFO, of(service, "99999999999999\n")], machine),
            // In a container the group's own files are at the root of what it sees.
            (
                vec![("/proc/self/cgroup", "0::/\n"), MEMINFO, of("/sys/fs/cgroup/memory.max", "1073741824")],
                cgroup(GIB),
            ),
            // No control groups at all, and nothing at all.
            (vec![MEMINFO], machine),
            (vec![], None),
            (vec![own, MEMINFO, of(service, "what?")], machine),
        ];
        for (files, expected) in table {
            assert_eq!(allowed_by(&files), expected, "{files:?}");
        }
    }

    #[test]
    fn limits_of_version_1_are_found_too_also_where_the_path_is_that_of_the_host() {
        let own = ("/proc/self/cgroup", V1);
        let root = "/sys/fs/cgroup/memory/memory.limit_in_bytes";
        let group = "/sys/fs/cgroup/memory/docker/ab:c/memory.limit_in_bytes";
        let none = "9223372036854771712\n";
        let cgroup = Some((GIB, Limiter::Cgroup));
        assert_eq!(allowed_by(&[own, MEMINFO, (group, "1073741824\n"), (root, none)]), cgroup);
        assert_eq!(allowed_by(&[own, MEMINFO, (root, "1073741824\n")]), cgroup);
        assert_eq!(allowed_by(&[own, MEMINFO, (group, none), (root, none)]).unwrap().1, Limiter::Machine);
    }

    #[test]
    fn what_is_in_memory_is_the_sum_of_its_parts() {
        let status = "Name:\tx\nVmRSS:\t  31 kB\nRssAnon:\t  20 kB\nRssFile:\t  10 kB\nRssShmem:\t   1 kB\n";
        let (total, anonymous, files, shared) = (31 << 10, 20 << 10, 10 << 10, 1 << 10);
        assert_eq!(resident_of(status), Some(Resident { total, anonymous, files, shared }));
        assert_eq!(resident_of("VmRSS: 1 kB\n"), None);
        assert!(resident().is_some_and(|now| now.total > 0), "this system reports it");
        assert!(allowed_memory().is_some_and(|allowed| allowed.bytes > 1 << 20));
    }
}
