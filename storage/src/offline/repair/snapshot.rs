//! Repairs a damaged snapshot that the log cannot replace, because it does not reach back far enough.
//!
//! Every entry in a valid block is kept; a collection in parts only with all of them. The log behind the snapshot replaces or deletes those that are
//! outdated. Entries in the other blocks are lost, unless the log has written them again. So a key is either
//! current or missing, never outdated.
//!
//! The order makes a power cut harmless. For each damaged file: a copy in `lost/`; the entries that are kept,
//! in a new file, synced; a rename over the old name. Last the MANIFEST, which names length and number of
//! entries. Until then a start is refused, because the new files are not those that the MANIFEST names, and a
//! repeated repair finds the same entries in them.

use std::{
    collections::HashMap,
    io::{self, IoSlice},
    path::{Path, PathBuf},
};

use super::Exclusive;
use crate::{
    clock::UnixMillis,
    error::{Error, ErrorKind, Result},
    format::{
        checksum::Salt,
        file_name::{self, SNAP_DIR, TMP},
        manifest::{GroupMeta, SnapshotMeta},
        snapshot::SnapshotEntry,
    },
    manifest::ManifestStore,
    offline::Directory,
    snapshot::{
        self,
        reader::{Expected, salvage_group, verify_group},
        writer::GroupWriter,
    },
    vfs::{OpenMode, Vfs, read_exact_at, remove_if_there, write_all_at},
};

/// How much of a file is copied at once.
const COPY_LEN: u64 = 1 << 20;

/// What a repair of the snapshot keeps, and what it gives up.
#[derive(Debug)]
pub struct SnapshotPlan {
    /// Why a start is refused.
    pub cause: Error,
    /// Entries that are kept.
    pub kept: u64,
    /// Entries that are lost, unless the log behind the snapshot has written them again.
    pub lost: u64,
    /// The first and the last LSN that can have written them.
    pub lsns: (u64, u64),
    /// The damaged files, each with the number of entries that are kept and of those that it had.
    pub files: Vec<(PathBuf, u64, u64)>,
    groups: Vec<usize>,
}

/// Reads the whole snapshot and counts what can be kept.
pub(super) fn plan(directory: &Directory, cause: Error) -> Result<SnapshotPlan> {
    let meta = snapshot_of(directory);
    let (mut files, mut groups) = (Vec::new(), Vec::new());
    for (group, GroupMeta { entries, .. }) in meta.groups.iter().enumerate() {
        let (path, expected) = (path(directory, group), expected(directory, group));
        match verify_group(directory.vfs(), &path, expected, &mut |_| Ok(())) {
            Err(e) if e.kind() == ErrorKind::Corrupt => {
                let kept = salvage_keys(directory.vfs(), &path, expected, &mut |_| Ok(()))?;
                files.push((path, kept, *entries));
                groups.push(group);
            }
            outcome => outcome?,
        }
    }
    let lost = files.iter().map(|(_, kept, of)| of.saturating_sub(*kept)).sum();
    let kept = meta.entries().saturating_sub(lost);
    Ok(SnapshotPlan { cause, kept, lost, lsns: (1, meta.begin), files, groups })
}

impl Exclusive {
    /// Carries out the plan. When this returns, the snapshot no longer prevents a start, and the returned
    /// directory holds copies of the damaged files. If it fails or the power fails, another repair continues
    /// the work and keeps the same entries.
    ///
    /// # Errors
    /// `Io` or `DiskFull`.
    pub fn repair_snapshot(&self, plan: &SnapshotPlan, now: UnixMillis) -> Result<PathBuf> {
        let directory = &self.directory;
        let failed = |e| Error::io(format!("cannot repair dir={}", directory.path.display()), e);
        let quarantine = self.quarantine(now).map_err(failed)?;
        let mut meta = snapshot_of(directory).clone();
        let dir = snapshot::path(&directory.path, meta.begin);
        make_dir(directory.vfs(), &directory.path.join(SNAP_DIR), &dir).map_err(failed)?;
        for group in &plan.groups {
            copy(directory.vfs(), &path(directory, *group), &quarantine).map_err(failed)?;
            meta.groups[*group] = rewrite(directory, *group)?;
        }
        // The log behind the snapshot may have written some of the lost entries: no frame of it is skipped.
        meta.seen.clear();
        directory.vfs().sync_dir(&dir).map_err(failed)?;
        let (mut store, _) = ManifestStore::load(&directory.vfs, &directory.path)?
            .ok_or_else(|| Error::corrupt(&directory.path, 0, "the MANIFEST has vanished during a repair"))?;
        let mut manifest = store.current().clone();
        manifest.snapshot = Some(meta);
        store.commit(manifest)?;
        Ok(quarantine)
    }
}

/// As [`salvage_group`], without the collections that lack a part. Returns the number of keys.
fn salvage_keys(
    vfs: &dyn Vfs,
    path: &Path,
    expected: Expected<'_>,
    each: &mut dyn FnMut(SnapshotEntry<'_>) -> Result<()>,
) -> Result<u64> {
    let name = |entry: &SnapshotEntry<'_>| (entry.put.key.namespace, entry.put.key.bytes.to_vec(), entry.lsn);
    let mut items = HashMap::<_, usize>::new();
    salvage_group(vfs, path, expected, &mut |entry| {
        if let Some(part) = entry.part() {
            *items.entry(name(&entry)).or_default() += part.packed.count;
        }
        Ok(())
    })?;
    let mut keys = 0;
    salvage_group(vfs, path, expected, &mut |entry| {
        if entry.part().is_some_and(|part| items.get(&name(&entry)) != Some(&part.total)) {
            return Ok(());
        }
        keys += entry.count();
        each(entry)
    })?;
    Ok(keys)
}

/// Replaces a damaged file by one with the entries that can be kept.
fn rewrite(directory: &Directory, group: usize) -> Result<GroupMeta> {
    let (vfs, path, expected) = (directory.vfs(), path(directory, group), expected(directory, group));
    let failed = |e| Error::io(format!("cannot replace a snapshot file={}", path.display()), e);
    let unfinished = path.with_extension(format!("snap{TMP}"));
    remove_if_there(vfs, &unfinished).map_err(failed)?;
    let mut writer = GroupWriter::create(vfs, &unfinished, &expected.header(), expected.salt)?;
    salvage_keys(vfs, &path, expected, &mut |entry| writer.push(&entry).map(drop))?;
    let meta = writer.finish(expected.snapshot.end, expected.snapshot.end_crc)?;
    vfs.rename(&unfinished, &path).map_err(failed)?;
    Ok(meta)
}

/// Makes a durable copy of the file, if it exists.
fn copy(vfs: &dyn Vfs, from: &Path, to_dir: &Path) -> io::Result<()> {
    let file = match vfs.open(from, OpenMode::Read) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(()),
        file => file?,
    };
    let to =
        vfs.open(&to_dir.join(from.file_name().expect("a snapshot file has a name")), OpenMode::CreateNew)?;
    let (len, mut offset) = (file.len()?, 0);
    let mut chunk = vec![0; COPY_LEN.min(len) as usize];
    while offset < len {
        let part = &mut chunk[..COPY_LEN.min(len - offset) as usize];
        read_exact_at(&*file, offset, part)?;
        write_all_at(&*to, offset, &mut [IoSlice::new(part)])?;
        offset += part.len() as u64;
    }
    to.sync_data()?;
    vfs.sync_dir(to_dir)
}

/// Creates the directory of the snapshot if it is missing.
fn make_dir(vfs: &dyn Vfs, parent: &Path, dir: &Path) -> io::Result<()> {
    match vfs.create_dir(dir) {
        Err(e) if e.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        outcome => outcome.and_then(|()| vfs.sync_dir(parent)),
    }
}

fn snapshot_of(directory: &Directory) -> &SnapshotMeta {
    directory.manifest.snapshot.as_ref().expect("only a snapshot that is named is repaired")
}

fn path(directory: &Directory, group: usize) -> PathBuf {
    snapshot::path(&directory.path, snapshot_of(directory).begin).join(file_name::snapshot_group(group))
}

fn expected(directory: &Directory, group: usize) -> Expected<'_> {
    let manifest = &directory.manifest;
    let (dataset_id, salt) = (manifest.dataset_id, Salt(manifest.salt));
    Expected { snapshot: snapshot_of(directory), group, dataset_id, salt }
}
