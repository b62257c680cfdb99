//! A file system of a node's own, which can be frozen and filled.

use std::{
    env,
    fs::{self, File},
    io::{ErrorKind, Write as _},
    path::{Path, PathBuf},
    process::Command,
    sync::{LazyLock, Mutex, MutexGuard, PoisonError},
};

use emberkeep_storage::internal::vfs::{Vfs, os::OsVfs};
use tempfile::NamedTempFile;

use super::lan::run;

pub struct Disk {
    at: PathBuf,
    /// `None` if the file system was mounted outside the tests.
    image: Option<NamedTempFile>,
}

/// Thaws the disk when this guard is dropped. Until then its server cannot even be killed.
pub struct Frozen(PathBuf);

impl Disk {
    pub fn mount(at: &Path, megabytes: u64) -> Disk {
        fs::create_dir_all(at).unwrap();
        let image = NamedTempFile::new().unwrap();
        image.as_file().set_len(megabytes << 20).unwrap();
        run(&format!("mkfs.ext4 -q -m 0 {}", image.path().display()));
        run(&format!("mount -o loop {} {}", image.path().display(), at.display()));
        Disk { at: at.to_owned(), image: Some(image) }
    }

    /// The smallest XFS, on a device with sectors of this length. `None` if the kernel cannot do that.
    pub fn mount_xfs(at: &Path, sector_len: usize) -> Option<Disk> {
        fs::create_dir_all(at).unwrap();
        let image = NamedTempFile::new().unwrap();
        image.as_file().set_len(320 << 20).unwrap();
        run(&format!("mkfs.xfs -q -s size={sector_len} -b size={sector_len} {}", image.path().display()));
        let mut losetup = Command::new("losetup");
        losetup.args(["--find", "--show", "--sector-size", &sector_len.to_string()]).arg(image.path());
        let attached = Some(losetup.output().unwrap()).filter(|output| output.status.success())?;
        let device = String::from_utf8(attached.stdout).unwrap();
        let is_mounted = Command::new("mount").arg(device.trim()).arg(at).status().unwrap().success();
        // The kernel defers this until the device is unmounted.
        run(&format!("losetup --detach {}", device.trim()));
        is_mounted.then(|| Disk { at: at.to_owned(), image: Some(image) })
    }

    pub fn free_bytes(&self) -> u64 {
        OsVfs.free_space(&self.at).unwrap()
    }

    /// The file system of a few MiB at `EMBERKEEP_SMALL_DISK`, emptied. One test has it at a time.
    pub fn small() -> MutexGuard<'static, Disk> {
        static SMALL: LazyLock<Mutex<Disk>> = LazyLock::new(|| {
            let at = env::var_os("EMBERKEEP_SMALL_DISK").expect("EMBERKEEP_SMALL_DISK: see .ci/run full");
            Mutex::new(Disk { at: at.into(), image: None })
        });
        let disk = SMALL.lock().unwrap_or_else(PoisonError::into_inner);
        // The tests would fill a disk of any size.
        let free = OsVfs.free_space(&disk.at).expect("the small file system is there");
        let taken = disk.ballast_path().metadata().map_or(0, |ballast| ballast.len());
        assert!(free + taken < 256 << 20, "{} is not a small file system", disk.at.display());
        if disk.data_dir().exists() {
            fs::remove_dir_all(disk.data_dir()).unwrap();
        }
        disk.free();
        disk
    }

    pub fn data_dir(&self) -> PathBuf {
        self.at.join("data")
    }

    pub fn freeze(&self) -> Frozen {
        run(&format!("fsfreeze --freeze {}", self.at.display()));
        Frozen(self.at.clone())
    }

    /// Takes this many bytes, as another program would.
    pub fn take(&self, bytes: usize) {
        let mut ballast = self.ballast();
        ballast.write_all(&vec![0xba; bytes]).unwrap();
        ballast.sync_all().unwrap();
    }

    /// Takes all free space, to the last byte. May be repeated.
    pub fn fill(&self) {
        let mut ballast = self.ballast();
        if self.image.is_some() {
            // An image is too large to fill by writing. The command fails, but keeps what it could reserve.
            Command::new("fallocate").args(["--length", "1T"]).arg(self.ballast_path()).output().unwrap();
        }
        // Some file systems free space late, so the loop continues until two passes find none.
        let mut empty_passes = 0;
        while empty_passes < 2 {
            let taken: usize =
                [64 << 10, 512, 1].into_iter().map(|len| append_until_full(&mut ballast, len)).sum();
            ballast.sync_all().unwrap();
            empty_passes = if taken == 0 { empty_passes + 1 } else { 0 };
        }
    }

    /// Takes all free space but this many bytes.
    pub fn leave(&self, bytes: usize) {
        let kept = self.at.join("kept");
        fs::write(&kept, vec![0xba; bytes]).unwrap();
        self.fill();
        File::create(kept).unwrap().sync_all().unwrap();
    }

    /// Frees the space that was taken.
    pub fn free(&self) {
        File::create(self.ballast_path()).unwrap().sync_all().unwrap();
    }

    fn ballast(&self) -> File {
        File::options().create(true).append(true).open(self.ballast_path()).unwrap()
    }

    fn ballast_path(&self) -> PathBuf {
        self.at.join("ballast")
    }
}

/// Returns the number of bytes that fitted.
fn append_until_full(file: &mut File, chunk_len: usize) -> usize {
    let (chunk, mut taken) = (vec![0xba; chunk_len], 0);
    loop {
        match file.write(&chunk) {
            Ok(len) => taken += len,
            Err(e) if e.kind() == ErrorKind::StorageFull => return taken,
            Err(e) => panic!("{e}"),
        }
    }
}

impl Drop for Frozen {
    fn drop(&mut self) {
        run(&format!("fsfreeze --unfreeze {}", self.0.display()));
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        if self.image.is_some() {
            run(&format!("umount --lazy {}", self.at.display()));
        }
    }
}
