//! Repairs a damaged log by giving up everything behind the damage.
//!
//! A repair keeps a prefix: every frame before the first invalid one. So the state after a repair is
//! one that the cache really had. Valid frames behind the damage are listed, not applied. The frames
//! missing between them may have been deletes, and a key that a client saw deleted must not come
//! back. If the snapshot holds some of the damaged frames, no such state is left, and the log is not
//! repaired. For a damaged snapshot see [`snapshot`], for the damaged header of a segment [`header`].
//!
//! Nothing is deleted. Files behind the damage are moved to `lost/<ms>-repair/`. The damaged file
//! is copied there, and replaced by its valid part. An empty segment, the *fence*, is added at the
//! end. Its LSN is above every LSN that was ever assigned, so none is used again.
//!
//! The order makes a power cut harmless. First come the copies, then the fence. From then on a
//! start is refused, because the fence continues only the shortened file. Then come the moves and
//! the replacement, in any order, and last the MANIFEST. So a start finds the damage, a broken
//! chain, or the repaired log. A repeated repair finds the same prefix.

pub(crate) mod header;
pub(crate) mod snapshot;

use std::{
    collections::BTreeSet,
    io::{self, IoSlice},
    path::{Path, PathBuf},
    sync::Arc,
};

use crate::{
    clock::UnixMillis,
    error::{Error, ErrorKind, Result},
    format::{
        checksum::Salt,
        file_name::{self, LOST_DIR, TMP, WAL_DIR},
        manifest::SegmentMeta,
        segment::{SEGMENT_HEADER_LEN, SegmentHeader},
    },
    lock::{Purpose, lock},
    manifest::ManifestStore,
    offline::{
        Directory, Progress,
        salvage::Salvage,
        verify::{Verdict, read_snapshot},
    },
    vfs::{DirLock, OpenMode, Vfs, read_exact_at, remove_if_there, write_all_at},
    wal::{
        prefix::{Prefix, valid_prefix},
        recover::{Source, recover, without_snapshot},
    },
};

/// A fence above this would leave too few LSNs. No segment ever gets such a name.
const FENCE_MAX: u64 = 1 << 62;

/// What a repair finds.
#[derive(Debug)]
pub enum Assessment {
    /// A start is not refused; there is nothing to repair.
    Sound(Verdict),
    /// The log is damaged, and this plan repairs it.
    Damaged(Box<Plan>),
    /// A start is refused with this error. This plan restores headers of the log without a loss. The rest of the data is
    /// checked only afterwards.
    DamagedHeaders(Error, header::HeaderPlan),
    /// The snapshot is damaged, the log does not hold everything that was in it, and this plan repairs
    /// it. The log is checked only afterwards.
    DamagedSnapshot(Box<snapshot::SnapshotPlan>),
    /// A start is refused with this error, and this is why a repair of the log does not help.
    Beyond(Error, &'static str),
}

/// What a repair does, and what it gives up.
#[derive(Debug)]
pub struct Plan {
    /// Why a start is refused.
    pub cause: Error,
    /// The last frame that is kept, 0 for none.
    pub last_kept: u64,
    /// The file with the damage: up to which offset it is kept, and its length.
    pub cut: Option<(PathBuf, u64, u64)>,
    /// The files that are moved away whole.
    pub moved: Vec<PathBuf>,
    /// The first and the last known LSN that are given up. Later ones may have been lost without a trace.
    pub lost: (u64, u64),
    /// The part of them that can still be read.
    pub readable: Salvage,
    /// First LSN of the fence segment. It is higher than every LSN ever assigned.
    fence: u64,
    prefix: Prefix,
}

/// A data directory that no other process can open.
#[derive(Debug)]
pub struct Exclusive {
    directory: Directory,
    _lock: Box<dyn DirLock>,
}

impl Exclusive {
    /// Takes the lock and reads the MANIFEST. Creates the lock file only if `to_write`.
    ///
    /// # Errors
    /// `Locked`, and those of [`Directory::open`].
    pub fn open(vfs: Arc<dyn Vfs>, path: &Path, to_write: bool) -> Result<Exclusive> {
        super::load(&vfs, path)?;
        let lock = lock(&*vfs, path, if to_write { Purpose::Write } else { Purpose::Look })?;
        // Read again: only now no other process can change it.
        let (manifest, warning) = super::load(&vfs, path)?;
        let directory = Directory { vfs, path: path.to_owned(), manifest, warning, in_use: false };
        Ok(Exclusive { directory, _lock: lock })
    }

    /// Returns the outcome of a start and, if it would be refused, a plan for the repair. Changes nothing.
    ///
    /// # Errors
    /// `Unsupported` if a newer version wrote the data, `Io`.
    pub fn assess(&self, progress: Progress<'_>) -> Result<Assessment> {
        let assessment = self.assess_frames(progress)?;
        if matches!(assessment, Assessment::Sound(_)) {
            return Ok(assessment);
        }
        // Headers first: this loses no entry, and makes the frames behind them readable.
        let headers = header::plan(&self.directory)?;
        Ok(match (headers, assessment) {
            (Some(plan), Assessment::Damaged(log)) => Assessment::DamagedHeaders(log.cause, plan),
            (Some(plan), Assessment::DamagedSnapshot(snapshot)) => {
                Assessment::DamagedHeaders(snapshot.cause, plan)
            }
            (Some(plan), Assessment::Beyond(cause, _)) => Assessment::DamagedHeaders(cause, plan),
            (_, assessment) => assessment,
        })
    }

    fn assess_frames(&self, progress: Progress<'_>) -> Result<Assessment> {
        let directory = &self.directory;
        let mut log_alone = None;
        match read_snapshot(directory, &|_, _| {}) {
            Err(e) if e.kind() == ErrorKind::Corrupt => {
                log_alone = without_snapshot(directory.source())?;
                if log_alone.is_none() {
                    let plan = snapshot::plan(directory, e)?;
                    return Ok(Assessment::DamagedSnapshot(Box::new(plan)));
                }
            }
            outcome => drop(outcome?),
        }
        let source =
            Source { manifest: log_alone.as_ref().unwrap_or(&directory.manifest), ..directory.source() };
        let cause = match recover(source, &mut |_, _| {}, progress) {
            Ok(found) => {
                return Ok(Assessment::Sound(found.torn.map_or(Verdict::Clean, Verdict::Torn)));
            }
            Err(e) if e.kind() == ErrorKind::Corrupt => e,
            Err(e) => return Err(e),
        };
        let prefix = match valid_prefix(directory.source()) {
            Ok(prefix) => prefix,
            Err(e) => return beyond(e, "snapshot and log are of different histories"),
        };
        if directory.manifest.snapshot.as_ref().is_some_and(|s| s.end > prefix.chain.lsn) {
            let why =
                "the snapshot holds only some of the damaged frames, so no consistent state can be restored";
            return Ok(Assessment::Beyond(cause, why));
        }
        plan(directory, cause, prefix).map(|plan| Assessment::Damaged(Box::new(plan)))
    }

    /// Carries out the plan. When this returns, a start is no longer refused, and the returned
    /// directory holds everything that was given up. If it fails or the power fails, nothing that
    /// the plan keeps is lost, and another repair continues the work.
    ///
    /// # Errors
    /// `Io` or `DiskFull`.
    pub fn repair(&self, plan: &Plan, now: UnixMillis) -> Result<PathBuf> {
        let failed = |e| Error::io(format!("cannot repair dir={}", self.directory.path.display()), e);
        let quarantine = self.quarantine(now).map_err(failed)?;
        self.prepare(plan, &quarantine).map_err(failed)?;
        self.fence(plan, now).map_err(failed)?;
        self.clear_away(plan, &quarantine).map_err(failed)?;
        self.record(plan)?;
        Ok(quarantine)
    }

    /// Creates a directory for the files that are given up.
    fn quarantine(&self, now: UnixMillis) -> io::Result<PathBuf> {
        let (vfs, data_dir) = (self.directory.vfs(), self.directory.path());
        let lost = data_dir.join(LOST_DIR);
        match vfs.create_dir(&lost) {
            Err(e) if e.kind() != io::ErrorKind::AlreadyExists => return Err(e),
            _ => vfs.sync_dir(data_dir)?,
        }
        let mut number = now.0;
        loop {
            let dir = lost.join(format!("{number}-repair"));
            match vfs.create_dir(&dir) {
                Err(e) if e.kind() == io::ErrorKind::AlreadyExists => number += 1,
                outcome => {
                    outcome?;
                    vfs.sync_dir(&lost)?;
                    return Ok(dir);
                }
            }
        }
    }

    /// Writes a copy of the damaged file, and its valid part to a new file. Both are durable.
    fn prepare(&self, plan: &Plan, quarantine: &Path) -> io::Result<()> {
        let vfs = self.directory.vfs();
        let Some((path, end, len)) = &plan.cut else { return Ok(()) };
        let file = vfs.open(path, OpenMode::Read)?;
        let mut bytes = vec![0; *len as usize];
        read_exact_at(&*file, 0, &mut bytes)?;
        let name = path.file_name().expect("a segment has a name");
        write_new(vfs, &quarantine.join(name), &bytes)?;
        vfs.sync_dir(quarantine)?;
        write_new(vfs, &unfinished(path), &bytes[..*end as usize])
    }

    /// Adds an empty segment behind the prefix. From here on a start is refused until the repair ends.
    fn fence(&self, plan: &Plan, now: UnixMillis) -> io::Result<()> {
        let Directory { vfs, path: data_dir, manifest, .. } = &self.directory;
        let header = SegmentHeader {
            dataset_id: manifest.dataset_id,
            salt: Salt(manifest.salt),
            // No run has begun it. The next start continues it, and its Marks carry this id, too.
            run_id: [0; 16],
            first_lsn: plan.fence,
            prev_crc: plan.prefix.chain.crc,
            prev_lsn: plan.prefix.chain.lsn,
            prev_segment: plan.prefix.joint.segment,
            prev_end: plan.prefix.joint.end,
            created: now,
            prepared_len: SEGMENT_HEADER_LEN as u64,
        };
        let path = file_name::segment_path(data_dir, plan.fence);
        write_new(&**vfs, &unfinished(&path), &header.encode())?;
        vfs.rename(&unfinished(&path), &path)?;
        vfs.sync_dir(&data_dir.join(WAL_DIR))
    }

    fn clear_away(&self, plan: &Plan, quarantine: &Path) -> io::Result<()> {
        let vfs = self.directory.vfs();
        for path in &plan.moved {
            let name = path.file_name().expect("a segment has a name");
            vfs.rename(path, &quarantine.join(name))?;
        }
        vfs.sync_dir(quarantine)?;
        if let Some((path, ..)) = &plan.cut {
            vfs.rename(&unfinished(path), path)?;
        }
        vfs.sync_dir(&self.directory.path.join(WAL_DIR))
    }

    /// Writes a MANIFEST that names the remaining files. Its clock is not behind any time in the log.
    fn record(&self, plan: &Plan) -> Result<()> {
        let Directory { vfs, path, .. } = &self.directory;
        let (mut store, _) = ManifestStore::load(vfs, path)?
            .ok_or_else(|| Error::corrupt(path, 0, "the MANIFEST has vanished during a repair"))?;
        let mut manifest = store.current().clone();
        let kept = plan.prefix.kept.iter();
        manifest.segments =
            kept.map(|kept| SegmentMeta { first_lsn: kept.first_lsn, end: kept.end }).collect();
        manifest.segments.push(SegmentMeta { first_lsn: plan.fence, end: 0 });
        manifest.clean = None;
        let seen = plan.readable.clock.max(plan.prefix.clock);
        manifest.clock_floor_ms = manifest.clock_floor_ms.max(seen.0);
        store.commit(manifest)
    }
}

fn beyond(error: Error, why: &'static str) -> Result<Assessment> {
    match error.kind() {
        ErrorKind::Corrupt => Ok(Assessment::Beyond(error, why)),
        _ => Err(error),
    }
}

fn plan(directory: &Directory, cause: Error, prefix: Prefix) -> Result<Plan> {
    let Directory { vfs, path: data_dir, manifest, .. } = directory;
    let after = prefix.chain.lsn;
    let cut =
        prefix.cut().map(|kept| (file_name::segment_path(data_dir, kept.first_lsn), kept.end, kept.len));
    let moved = prefix.paths_behind(data_dir);
    let mut readable = Salvage::default();
    let parts = cut.iter().map(|(path, end, _)| (path, *end)).chain(moved.iter().map(|path| (path, 0)));
    for (path, from) in parts {
        readable.look(&read_part(&**vfs, path, from, u64::MAX)?, Salt(manifest.salt), after);
    }
    let told =
        cause.place().and_then(|p| p.lsns).map_or(0, |(_, last)| if last == u64::MAX { 0 } else { last });
    let last_lost =
        readable.last_lsn.max(told).max(manifest.clean.as_ref().map_or(0, |c| c.last_lsn)).max(after + 1);
    let names: BTreeSet<u64> = manifest
        .segments
        .iter()
        .map(|s| s.first_lsn)
        .chain(prefix.behind.iter().copied())
        .chain(prefix.kept.iter().map(|kept| kept.first_lsn))
        .collect();
    let fence = names.last().copied().unwrap_or(0).max(last_lost).saturating_add(1);
    if fence > FENCE_MAX {
        let what = format!("a log segment has an impossible name, first_lsn={}", fence - 1);
        return Err(Error::new(ErrorKind::Unsupported, what));
    }
    Ok(Plan { cause, last_kept: after, cut, moved, lost: (after + 1, last_lost), readable, fence, prefix })
}

/// Reads a segment from an offset on, up to its end or at most `len_max` bytes.
fn read_part(vfs: &dyn Vfs, path: &Path, from: u64, len_max: u64) -> Result<Vec<u8>> {
    let read = || {
        let file = vfs.open(path, OpenMode::Read)?;
        let mut bytes = vec![0; file.len()?.saturating_sub(from).min(len_max) as usize];
        read_exact_at(&*file, from, &mut bytes).map(|()| bytes)
    };
    read().map_err(|e| Error::io(format!("cannot read a log segment file={}", path.display()), e))
}

fn unfinished(path: &Path) -> PathBuf {
    path.with_extension(format!("wal{TMP}"))
}

/// Creates a file with this content. The content is durable, the name is not.
fn write_new(vfs: &dyn Vfs, path: &Path, bytes: &[u8]) -> io::Result<()> {
    remove_if_there(vfs, path)?;
    let file = vfs.open(path, OpenMode::CreateNew)?;
    write_all_at(&*file, 0, &mut [IoSlice::new(bytes)])?;
    file.sync_data()
}
