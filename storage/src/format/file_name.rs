//! Names in a data directory, built and parsed.
//!
//! ```text
//! LOCK                      held while the directory is in use
//! MANIFEST-0  MANIFEST-1    two generations
//! wal/<20 digits>.wal       a segment, by its first LSN
//! wal/<anything>.spare      a prepared segment: zeros
//! wal/<anything>.used       a file of the size of a segment whose bytes mean nothing any more
//! wal/migration/wal/        the new segments, while a directory of early version 1 is migrated
//! snap/<20 digits>/<3 digits>.snap   the files of a snapshot, by its begin
//! snap/<20 digits>.copy/    a snapshot on its way from another node; the next attempt continues it
//! set/STATE-0  set/STATE-1  the state of a replica set's member, in two generations
//! set/<20 digits>.wal       a segment of its ledger, by its number; one with a low number is a spare
//! lost/                     copies of torn tails and damaged files
//! lost+found/               the file system's, if the directory is a mount point; never read or removed
//! exports/                  named exports of users
//! *.tmp                     unfinished; removed at start, except the server's RECOVERY.plan.tmp
//! ```

use std::path::{Path, PathBuf};

/// The lock file.
pub const LOCK: &str = "LOCK";
/// The two generations of the MANIFEST.
pub const MANIFESTS: [&str; 2] = ["MANIFEST-0", "MANIFEST-1"];
/// The role of the server. The engine does not read it.
pub const ROLE_FILE: &str = "ROLE";
/// Lets the server recognise a copy of the directory. The engine does not read it.
pub const ORIGIN_FILE: &str = "ORIGIN";
/// The server keeps the plan of its last recovery from a disaster in this file.
pub const RECOVERY_FILE: &str = "RECOVERY";
/// The directory of the log.
pub const WAL_DIR: &str = "wal";
/// In the directory of the log: where a migration writes the new one.
pub(crate) const MIGRATION_DIR: &str = "migration";
/// In the directory of a snapshot that belongs to an archive: its description.
pub(crate) const SNAPSHOT_META: &str = "META";
/// The directory of the snapshots.
pub const SNAP_DIR: &str = "snap";
/// The directory of the ledger.
pub(crate) const SET_DIR: &str = "set";
/// The two generations of the state of the ledger.
pub(crate) const SET_STATES: [&str; 2] = ["STATE-0", "STATE-1"];
/// The directory of torn tails and damaged files.
pub const LOST_DIR: &str = "lost";
/// What a file system such as ext4 keeps in its root, readable only by the superuser. A directory that holds nothing
/// else counts as empty.
pub const LOST_AND_FOUND: &str = "lost+found";
/// The directory of exports.
pub(crate) const EXPORT_DIR: &str = "exports";
/// The directory of the SSD tier. Its name says whose it is, because it may lie outside the data directory.
pub const TIER_DIR: &str = "emberkeep-tier";
/// The suffix of an unfinished file or directory.
pub(crate) const TMP: &str = ".tmp";

/// The suffix of a snapshot that is still being copied from another node.
pub(crate) const COPY: &str = ".copy";

/// `<20 digits>.wal`
pub fn segment(first_lsn: u64) -> String {
    format!("{first_lsn:020}.wal")
}

/// The first LSN of a segment, from its name.
pub(crate) fn parse_segment(name: &str) -> Option<u64> {
    parse_number(name.strip_suffix(".wal")?, 20)
}

/// `<n>.spare`
pub(crate) fn spare(number: u64) -> String {
    format!("{number}.spare")
}

/// The name is that of a prepared segment.
pub(crate) fn is_spare(name: &str) -> bool {
    name.ends_with(".spare")
}

/// The path of a spare, or of a segment that was one, once its bytes mean nothing any more.
pub(crate) fn used(spare: &Path) -> PathBuf {
    spare.with_extension("used")
}

/// The name is that of a file whose bytes mean nothing any more.
pub(crate) fn is_used(name: &str) -> bool {
    name.ends_with(".used")
}

/// The path under which a used file is a spare again.
pub(crate) fn renewed(used: &Path) -> PathBuf {
    used.with_extension("spare")
}

/// `<20 digits>`
pub fn snapshot(begin: u64) -> String {
    format!("{begin:020}")
}

/// The begin of a snapshot, from its name.
pub(crate) fn parse_snapshot(name: &str) -> Option<u64> {
    parse_number(name, 20)
}

/// `<3 digits>.snap`
pub(crate) fn snapshot_group(group: usize) -> String {
    format!("{group:03}.snap")
}

/// The path of a segment.
pub fn segment_path(data_dir: &Path, first_lsn: u64) -> PathBuf {
    data_dir.join(WAL_DIR).join(segment(first_lsn))
}

fn parse_number(digits: &str, len: usize) -> Option<u64> {
    let plain = digits.len() == len && digits.bytes().all(|b| b.is_ascii_digit());
    if plain { digits.parse().ok() } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_parse_back() {
        for n in [0, 1, 42, u64::MAX] {
            assert_eq!(parse_segment(&segment(n)), Some(n));
            assert_eq!(parse_snapshot(&snapshot(n)), Some(n));
        }
    }

    #[test]
    fn what_we_never_write_is_not_ours() {
        for name in
            ["1.wal", "+0000000000000000001.wal", "99999999999999999999.wal", "00000000000000000001.wal.tmp"]
        {
            assert_eq!(parse_segment(name), None, "{name}");
        }
        assert_eq!(parse_snapshot("00000000000000000001.tmp"), None);
    }

    #[test]
    fn names_sort_as_their_numbers() {
        assert!(segment(9) < segment(10));
        assert!(segment(10) < segment(u64::MAX));
    }
}
