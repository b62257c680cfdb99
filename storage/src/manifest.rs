//! The MANIFEST on disk: two preallocated files with the same content, overwritten in place one
//! after the other.
//!
//! A power cut can spoil at most the one that is being written; the other is whole. Nothing is
//! deleted while either of them names it, because both are written before anything is pruned.
//! Overwriting in place needs no free space, so a full disk never stops a start.

use std::{
    io::{self, IoSlice},
    path::{Path, PathBuf},
    sync::Arc,
};

use crate::{
    error::{Error, ErrorKind, Result},
    format::{
        Defect, early_v1,
        file_name::{MANIFESTS, TMP},
        manifest::{MANIFEST_BODY_MAX, MIGRATING, Manifest, VERSIONS, decode_as},
    },
    vfs::{OpenMode, Vfs, read_exact_at, write_all_at},
};

/// Both files begin with this length: room for over a thousand segments.
const FILE_LEN: u64 = 64 << 10;

/// Whether there is a data set in a directory, in whatever state.
///
/// # Errors
/// `Io`.
pub fn holds_data(vfs: &dyn Vfs, data_dir: &Path) -> Result<bool> {
    match vfs.list(data_dir) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(e) => Err(Error::io(format!("cannot read the data directory dir={}", data_dir.display()), e)),
        Ok(entries) => Ok(entries.iter().any(|entry| MANIFESTS.contains(&entry.name.as_str()))),
    }
}

/// How far a directory is in the migration from early version 1 (`engine::recovery::migrate`).
///
/// Of two generations, the one that is later in this list counts. `Early` follows `Installing` because the first
/// release can write to the directory as long as one generation is its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Stage {
    /// The new log is complete, but may not be in place yet.
    Installing,
    /// Early version 1.
    Early,
    /// The new log is in place, but one generation still says `Installing`.
    Installed,
    /// Version 1.
    Current,
}

/// Reads one generation of any release: its stage, its number and its content.
pub(crate) fn decode_any(bytes: &[u8]) -> Result<(Stage, u64, Manifest), Defect> {
    let (stage, (generation, manifest)) = match Manifest::decode(bytes) {
        Err(Defect::Features(MIGRATING)) => (Stage::Installing, decode_as(bytes)?),
        // The checksum is right, so the body has another layout.
        Err(Defect::Malformed) => (Stage::Early, early_v1::decode_manifest(bytes)?),
        decoded => (Stage::Current, decoded?),
    };
    Ok((stage, generation, manifest))
}

/// The MANIFEST of an open data directory.
#[derive(Debug)]
pub struct ManifestStore {
    vfs: Arc<dyn Vfs>,
    data_dir: PathBuf,
    /// Which of the files is whole on the disk: the one that was written last.
    newest: usize,
    generation: u64,
    current: Manifest,
    stage: Stage,
}

impl ManifestStore {
    /// Reads the newest whole generation, and says what was wrong with the other one, if
    /// anything. `None` if no MANIFEST was ever finished here. Changes nothing.
    ///
    /// # Errors
    /// `Corrupt` if there are files and none is whole; `Unsupported` for a newer format, or before a migration; `Io`.
    pub fn load(vfs: &Arc<dyn Vfs>, data_dir: &Path) -> Result<Option<(ManifestStore, Option<String>)>> {
        let loaded = Self::load_any(vfs, data_dir)?;
        if let Some((store, _)) = &loaded {
            store.refuse_unmigrated()?;
        }
        Ok(loaded)
    }

    /// As [`load`](Self::load), in any [`Stage`].
    pub(crate) fn load_any(
        vfs: &Arc<dyn Vfs>,
        data_dir: &Path,
    ) -> Result<Option<(ManifestStore, Option<String>)>> {
        let mut whole = Vec::new();
        let mut wrong = None;
        let (mut present, mut newer) = (0, false);
        for (slot, name) in MANIFESTS.into_iter().enumerate() {
            let path = data_dir.join(name);
            let failed = |e| Error::io(format!("cannot read the MANIFEST file={}", path.display()), e);
            let bytes = read_generation(&**vfs, &path).map_err(failed)?;
            match bytes.map(|bytes| decode_any(&bytes)) {
                None => wrong = Some(format!("{name} is missing")),
                Some(Err(defect)) => {
                    present += 1;
                    // A torn file can claim any version, so the claim counts only if no generation is whole.
                    newer |= matches!(defect, Defect::Version(_) | Defect::Features(_));
                    wrong = Some(format!("{name}: {defect}"));
                }
                Some(Ok((stage, generation, current))) => {
                    let (vfs, data_dir) = (vfs.clone(), data_dir.to_owned());
                    whole.push(ManifestStore { vfs, data_dir, newest: slot, generation, current, stage });
                }
            }
        }
        match (whole.into_iter().reduce(Self::of_both), present) {
            (Some(store), _) => Ok(Some((store, wrong))),
            (None, 0) => Ok(None),
            (None, _) if newer => {
                let what =
                    format!("{}; the data directory belongs to a newer version", wrong.unwrap_or_default());
                Err(Error::new(ErrorKind::Unsupported, what))
            }
            (None, _) => {
                let what = wrong.unwrap_or_default();
                Err(Error::corrupt(
                    data_dir.join(MANIFESTS[0]),
                    0,
                    format!("no generation of the MANIFEST is whole: {what}"),
                )
                .with_lsns(1, u64::MAX))
            }
        }
    }

    /// Combines two whole generations.
    fn of_both(one: Self, other: Self) -> Self {
        let (older, newer) = if one.generation < other.generation { (one, other) } else { (other, one) };
        // Only the older is surely durable: a process that was killed before its sync leaves the newer one in the
        // page cache. So the newer one is overwritten first.
        let (newest, generation) = (older.newest, newer.generation);
        let in_both = older.current.features & newer.current.features;
        let (mut used, unused) = if older.stage > newer.stage { (older, newer) } else { (newer, older) };
        let stage = match (used.stage, unused.stage) {
            (Stage::Current, Stage::Installing) => Stage::Installed,
            (stage, _) => stage,
        };
        // An older release would use the generation with the lower version, so the upgrade must be repeated.
        used.current.features &= in_both | !VERSIONS;
        ManifestStore { newest, generation, stage, ..used }
    }

    /// The stage in which the directory was found.
    pub(crate) fn stage(&self) -> Stage {
        self.stage
    }

    /// # Errors
    /// `Unsupported` if the directory was found before the end of its migration.
    pub(crate) fn refuse_unmigrated(&self) -> Result<()> {
        let what = match self.stage {
            Stage::Current => return Ok(()),
            Stage::Early => {
                "the data directory has the format early version 1: start the server on it once to migrate it, or use \
                 the tools of the release that wrote it"
            }
            Stage::Installing | Stage::Installed => {
                "the migration of the data directory from early version 1 is unfinished: start the server on it to \
                 finish it"
            }
        };
        Err(Error::new(ErrorKind::Unsupported, format!("{what}, dir={}", self.data_dir.display())))
    }

    /// Creates both files with this content. Durable when it returns; a power cut before leaves
    /// nothing, or one of them, under its name.
    ///
    /// # Errors
    /// `Io` or `DiskFull`.
    pub fn create(vfs: &Arc<dyn Vfs>, data_dir: &Path, manifest: Manifest) -> Result<ManifestStore> {
        let current = Manifest::default();
        let mut store = ManifestStore {
            vfs: vfs.clone(),
            data_dir: data_dir.to_owned(),
            newest: 0,
            generation: 0,
            stage: Stage::Current,
            current,
        };
        store.commit(manifest)?;
        Ok(store)
    }

    /// The current content.
    pub fn current(&self) -> &Manifest {
        &self.current
    }

    /// Writes the content to both files. When it returns, both are durable, and files that neither
    /// of them names may be deleted. If the power fails in between, the newer whole one counts.
    ///
    /// # Errors
    /// `Io`: it is unknown which content a start would find. The caller must stop.
    pub fn commit(&mut self, manifest: Manifest) -> Result<()> {
        // The one that may be torn goes first, so that a whole one always exists.
        for slot in [1 - self.newest, self.newest] {
            self.generation += 1;
            let bytes = manifest.encode(self.generation);
            write_generation(&*self.vfs, &self.data_dir, MANIFESTS[slot], &bytes).map_err(|e| {
                Error::io(format!("cannot write the MANIFEST dir={}", self.data_dir.display()), e)
            })?;
        }
        self.current = manifest;
        Ok(())
    }
}

/// The bytes of one generation, and any bytes behind them. `None` if there is no such file.
pub(crate) fn read_generation(vfs: &dyn Vfs, path: &Path) -> io::Result<Option<Vec<u8>>> {
    let file = match vfs.open(path, OpenMode::Read) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(None),
        outcome => outcome?,
    };
    let len = file.len()?.min(MANIFEST_BODY_MAX as u64 + 4096);
    let mut bytes = vec![0; len as usize];
    read_exact_at(&*file, 0, &mut bytes)?;
    Ok(Some(bytes))
}

/// Overwrites one generation in place, or creates its file. Durable when it returns; a power cut before
/// can spoil this generation, so the other one must be whole.
pub(crate) fn write_generation(vfs: &dyn Vfs, dir: &Path, name: &str, bytes: &[u8]) -> io::Result<()> {
    let path = dir.join(name);
    match vfs.open(&path, OpenMode::ReadWrite) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => create_one(vfs, dir, &path, bytes),
        file => {
            let file = file?;
            write_all_at(&*file, 0, &mut [IoSlice::new(bytes)])?;
            file.sync_data()
        }
    }
}

/// A new file gets its name only when it is whole: a torn new MANIFEST would look like damage.
fn create_one(vfs: &dyn Vfs, data_dir: &Path, path: &Path, bytes: &[u8]) -> io::Result<()> {
    let unfinished = path.with_extension(&TMP[1..]);
    match vfs.remove_file(&unfinished) {
        Err(e) if e.kind() != io::ErrorKind::NotFound => return Err(e),
        _ => {}
    }
    let file = vfs.open(&unfinished, OpenMode::CreateNew)?;
    let mut whole = bytes.to_vec();
    whole.resize(FILE_LEN.max(bytes.len() as u64) as usize, 0);
    write_all_at(&*file, 0, &mut [IoSlice::new(&whole)])?;
    file.sync_data()?;
    vfs.rename(&unfinished, path)?;
    vfs.sync_dir(data_dir)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sim::disk::SimDisk;

    /// Found by a cut that left garbage in the version field of the file that was being written:
    /// the directory was refused as belonging to a newer version.
    #[test]
    fn a_torn_generation_that_claims_a_newer_version_does_not_hide_the_whole_one() {
        let disk = SimDisk::new();
        let vfs: Arc<dyn Vfs> = Arc::new(disk.clone());
        let dir = Path::new("/data");
        disk.create_dir(dir).unwrap();
        let manifest = Manifest { salt: 7, ..Manifest::default() };
        ManifestStore::create(&vfs, dir, manifest.clone()).unwrap();
        for name in MANIFESTS {
            let path = dir.join(name);
            let whole = disk.read_file(&path).unwrap();
            let mut torn = whole.clone();
            torn[8..10].copy_from_slice(&999u16.to_le_bytes());
            disk.write_file(&path, &torn);
            let (store, wrong) = ManifestStore::load(&vfs, dir).unwrap().unwrap();
            assert_eq!(store.current(), &manifest);
            assert!(wrong.is_some());
            disk.write_file(&path, &whole);
        }
    }
}
