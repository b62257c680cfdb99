//! Damages the files of a server, as a bad disk does.

use std::{
    fs,
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
};

use emberkeep::internal::tool::crash_test::random::Random;

/// The files of a data directory whose relative path begins with `prefix`, in order.
pub fn files(data_dir: &Path, prefix: &str) -> Vec<PathBuf> {
    let (mut found, mut dirs) = (Vec::new(), vec![data_dir.to_owned()]);
    while let Some(dir) = dirs.pop() {
        for path in fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path()) {
            if path.is_dir() { dirs.push(path) } else { found.push(path) }
        }
    }
    found.retain(|path| path.strip_prefix(data_dir).unwrap().to_string_lossy().starts_with(prefix));
    // The scratch file of a tier is deleted whenever its engine closes.
    found.retain(|path| !path.ends_with("emberkeep-tier/values"));
    found.sort();
    found
}

/// Flips a bit in place, so that open descriptors see it.
pub fn flip(path: &Path, offset: u64) {
    let (file, mut byte) = (fs::File::options().read(true).write(true).open(path).unwrap(), [0]);
    file.read_exact_at(&mut byte, offset).unwrap();
    file.write_all_at(&[byte[0] ^ 1], offset).unwrap();
    file.sync_all().unwrap();
}

pub fn truncate(path: &Path, len: u64) {
    fs::File::options().write(true).open(path).unwrap().set_len(len).unwrap();
}

/// Flips a bit in each of these [`files`], or truncates it.
pub fn corrupt(data_dir: &Path, prefix: &str, random: &mut Random) {
    // Starts after the version numbers, whose damage looks like a newer format and needs an operator.
    const OFFSET_MIN: u64 = 16;
    let found = files(data_dir, prefix);
    assert!(!found.is_empty(), "no file begins with {prefix}");
    for path in found {
        let used = fs::read(&path).unwrap().iter().rposition(|byte| *byte != 0).unwrap_or(0) as u64;
        let offset = random.within(OFFSET_MIN..used.max(OFFSET_MIN) + 1);
        if random.within(0..3) == 0 { truncate(&path, offset) } else { flip(&path, offset) }
    }
}
