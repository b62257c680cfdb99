//! A file system of a host's own, which can be frozen and filled.

use std::{fs, io::Write as _, path::PathBuf, process::Command};

use tempfile::NamedTempFile;

use crate::support::lan::{Host, run};

pub struct Disk {
    at: PathBuf,
    _image: NamedTempFile,
}

/// Thaws the disk when it is dropped. Until then its server cannot even be killed.
pub struct Frozen(PathBuf);

impl Disk {
    pub fn mount(host: &Host, megabytes: u64) -> Disk {
        let image = NamedTempFile::new().unwrap();
        image.as_file().set_len(megabytes << 20).unwrap();
        run(&format!("mkfs.ext4 -q -m 0 {}", image.path().display()));
        run(&format!("mount -o loop {} {}", image.path().display(), host.dir().display()));
        Disk { at: host.dir().to_owned(), _image: image }
    }

    pub fn freeze(&self) -> Frozen {
        run(&format!("fsfreeze --freeze {}", self.at.display()));
        Frozen(self.at.clone())
    }

    /// Takes all free space. May be repeated.
    pub fn fill(&self) {
        let path = self.at.join("ballast");
        // It keeps what it could reserve.
        Command::new("fallocate").args(["--length", "1T"]).arg(&path).output().unwrap();
        let mut ballast = fs::File::options().append(true).open(path).unwrap();
        while ballast.write_all(&[0; 64 << 10]).is_ok() {}
    }

    pub fn free(&self) {
        fs::remove_file(self.at.join("ballast")).unwrap();
    }
}

impl Drop for Frozen {
    fn drop(&mut self) {
        run(&format!("fsfreeze --unfreeze {}", self.0.display()));
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        run(&format!("umount --lazy {}", self.at.display()));
    }
}
