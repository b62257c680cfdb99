//! What the system reports about the machine that a server is to run on: file systems, swap, ports, the clock.

use std::{
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use super::{kib_field, read};

/// The type of the file system that a path is on, such as `ext4`; `None` if the system does not report it.
pub(crate) fn file_system(path: &Path) -> Option<String> {
    file_system_of(&read(Path::new("/proc/self/mountinfo"))?, &path.canonicalize().ok()?)
}

/// `36 35 98:0 / /mnt rw master:1 - ext4 /dev/sda rw`: the mount point is the fifth field. The last of several file systems
/// on one mount point hides the others.
fn file_system_of(mounts: &str, path: &Path) -> Option<String> {
    let mounted = mounts.lines().filter_map(|line| {
        let (mount, source) = line.split_once(" - ")?;
        let point = PathBuf::from(mount.split(' ').nth(4)?.replace("\\040", " "));
        Some((point, source.split(' ').next()?))
    });
    let above = mounted.filter(|(point, _)| path.starts_with(point));
    above.max_by_key(|(point, _)| point.components().count()).map(|(_, kind)| kind.to_owned())
}

/// The swap space of the machine in bytes, and how much of it is in use; `None` if the system does not report it.
pub(crate) fn swap() -> Option<(u64, u64)> {
    swap_of(&read(Path::new("/proc/meminfo"))?)
}

fn swap_of(meminfo: &str) -> Option<(u64, u64)> {
    let total = kib_field(meminfo, "SwapTotal:")?;
    Some((total, total.saturating_sub(kib_field(meminfo, "SwapFree:")?)))
}

/// Whether the clock is synchronised; `None` if the system does not report it, as in most containers.
pub(crate) fn is_clock_synchronised() -> Option<bool> {
    if Path::new("/run/systemd/timesync/synchronized").exists() {
        return Some(true);
    }
    let mut ask = Command::new("timedatectl");
    ask.args(["show", "--property=NTPSynchronized", "--value"]).stdin(Stdio::null());
    match ask.output().ok()?.stdout.trim_ascii() {
        b"yes" => Some(true),
        b"no" => Some(false),
        _ => None,
    }
}

/// The process that listens on a port: its name and number. `None` if it is unknown: only root sees the processes of other
/// users.
pub(crate) fn listener(port: u16) -> Option<(String, u32)> {
    let tables = ["/proc/net/tcp", "/proc/net/tcp6"].map(|table| read(Path::new(table)).unwrap_or_default());
    let sockets: Vec<PathBuf> = tables
        .iter()
        .flat_map(|table| sockets_on(table, port))
        .map(|inode| format!("socket:[{inode}]").into())
        .collect();
    let processes = names(Path::new("/proc")).into_iter().filter_map(|name| name.parse::<u32>().ok());
    let holds = |process: &u32| {
        let files = PathBuf::from(format!("/proc/{process}/fd"));
        names(&files)
            .iter()
            .any(|file| std::fs::read_link(files.join(file)).is_ok_and(|to| sockets.contains(&to)))
    };
    let process = if sockets.is_empty() { None } else { processes.into_iter().find(holds) }?;
    Some((read(Path::new(&format!("/proc/{process}/comm")))?.trim_end().to_owned(), process))
}

/// The inodes of the sockets that listen on a port: fields 2, 4 and 10 are the address, the state and the inode.
fn sockets_on(table: &str, port: u16) -> Vec<u64> {
    const LISTENS: &str = "0A";
    let socket = |line: &str| {
        let fields: Vec<&str> = line.split_ascii_whitespace().collect();
        let at = u16::from_str_radix(fields.get(1)?.rsplit_once(':')?.1, 16).ok()?;
        if at == port && *fields.get(3)? == LISTENS { fields.get(9)?.parse().ok() } else { None }
    };
    table.lines().filter_map(socket).collect()
}

#[expect(clippy::disallowed_methods, reason = "the kernel makes up these files, they are not data")]
fn names(dir: &Path) -> Vec<String> {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    entries.map(|entry| entry.file_name().to_string_lossy().into_owned()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_is_on_the_file_system_that_was_mounted_nearest_and_last() {
        let mounts = "1 0 0:1 / / rw - overlay overlay rw\n2 1 8:1 / /data rw shared:1 - ext4 /dev/sda1 rw\n\
                      3 1 0:2 / /my\\040disk rw - nfs4 host:/x rw\n4 1 0:3 / /data/fast rw - ext4 a rw\n\
                      5 1 0:4 / /data/fast rw - tmpfs b rw\n";
        let of = |path: &str| file_system_of(mounts, Path::new(path)).unwrap();
        assert_eq!(of("/data/cache"), "ext4");
        assert_eq!(of("/database"), "overlay", "it only begins with the same letters");
        assert_eq!((of("/my disk/x"), of("/data/fast/x")), ("nfs4".to_owned(), "tmpfs".to_owned()));
    }

    #[test]
    fn the_process_that_listens_on_a_port_is_found() {
        let socket = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let (_, process) = listener(socket.local_addr().unwrap().port()).unwrap();
        assert_eq!(process, std::process::id());
        let connected = "   0: 0100007F:1F90 0100007F:9999 01 0:0 0:0 0 0 0 77 1\n";
        assert!(sockets_on(connected, 8080).is_empty());
        assert_eq!(sockets_on(&connected.replace(" 01 ", " 0A "), 8080), [77]);
    }

    #[test]
    fn used_swap_is_what_is_not_free() {
        assert_eq!(swap_of("SwapTotal: 10 kB\nSwapFree: 4 kB\n"), Some((10 << 10, 6 << 10)));
        assert_eq!(swap_of("MemTotal: 1 kB\n"), None);
    }
}
