//! Checkpoints: a snapshot of all entries while readers and writers continue, then pruning.
//!
//! The stripes are read one after the other in chunks. Each chunk locks its stripe for some tens of
//! microseconds; blocks are written without any lock. No fork, no copy on write: changes made
//! meanwhile are in the log, and each entry carries its LSN, so replay knows which is newer.
//! Memory: one block, one chunk of references, six bytes for each entry of one stripe.
//! A large collection is cloned with its chunk, in constant time, and written in parts.
//! Writing and reading back are paced, block by block (`engine::maintenance::pace`).
//!
//! After a crash at any line: until the MANIFEST names the new snapshot, the old one and the
//! whole log behind it are there. Afterwards the new one is known to be whole, because it was read
//! back from the disk, and the log is durable up to its end.
//!
//! Not here: when a snapshot is due (`engine::maintenance::restart`).

use std::{path::Path, time::Duration};

use crate::{
    agreement::unconfirmed,
    engine::{
        core::{Core, Role},
        maintenance::{checkpointer::Turn, pace::Pace},
        ops::ack::AckBarrier,
    },
    error::{Error, ErrorKind, Result},
    format::{
        file_name::{self, COPY, SNAP_DIR, TMP, WAL_DIR},
        frame::Kind,
        manifest::{Manifest, SnapshotMeta},
        op::Put,
        payload::encode_evict_before,
        snapshot::{SnapshotEntry, SnapshotHeader},
    },
    index::{parts::Splitter, slab::Slot, walk},
    lsn::Lsn,
    settings::Level,
    snapshot::{
        self,
        reader::{Expected, read_paced},
        writer::GroupWriter,
    },
    sync::Ordering,
    vfs::Vfs,
    wal::{
        read::Chain,
        staging::{Body, Space, Urgency},
    },
};

/// Slots that are read under one lock of a stripe.
const CHUNK: usize = 256;
/// Maximum number of files of a snapshot, and so of threads that can load it.
const GROUPS_MAX: usize = 8;
/// Maximum length of [`SnapshotMeta::seen`].
const SEEN_MAX: usize = 256;

/// What a checkpoint did.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CheckpointReport {
    /// Everything up to here is in the snapshot.
    pub begin: Lsn,
    /// Nothing after this is in it.
    pub end: Lsn,
    /// Entries in it.
    pub entries: u64,
    /// Its size in bytes.
    pub bytes: u64,
    /// Log segments that were deleted.
    pub pruned_segments: u64,
    /// How long it took.
    pub took: Duration,
}

impl Core {
    pub(crate) fn checkpoint(&self) -> Result<CheckpointReport> {
        let taken = self.take_checkpoint();
        let failure = match &taken {
            Ok(_) => None,
            Err(e)
                if matches!(
                    e.kind(),
                    ErrorKind::Io | ErrorKind::DiskFull | ErrorKind::Corrupt | ErrorKind::TierUnavailable
                ) =>
            {
                self.checkpointer.failures.fetch_add(1, Ordering::Relaxed);
                Some(
                    std::error::Error::source(e)
                        .map_or_else(|| e.to_string(), |cause| format!("{e}: {cause}")),
                )
            }
            // It was not attempted, or the engine has stopped.
            Err(_) => return taken,
        };
        self.checkpointer.set_failure(failure);
        taken
    }

    fn take_checkpoint(&self) -> Result<CheckpointReport> {
        if !self.has_log() {
            return Err(Error::invalid("this engine keeps nothing on a disk, so there are no snapshots"));
        }
        // This guard must outlive the turn, whose end resets `written`.
        let _pruning;
        let turn = self.begin_turn()?;
        self.check_loaded()?;
        let begun = self.timeline.monotonic();
        let began_at = self.timeline.now();
        let log_bytes_then = self.checkpointer.replayed_bytes + self.wal.log_bytes();
        let (mut begin, mut begin_crc) = self.applied();
        if self.checkpointer.last() == Some(begin) {
            if !self.checkpointer.is_damaged(begin) {
                self.checkpointer.last_at.store(began_at.0, Ordering::Relaxed);
                return self.nothing_new(begin, &turn);
            }
            if self.role() == Role::Primary {
                self.append_nothing()?;
                (begin, begin_crc) = self.applied();
            }
        }
        let written = self.write_snapshot(begin.0, begin_crc);
        _pruning = self.checkpointer.pruning.write();
        let meta = written.inspect_err(|_| self.discard(begin.0))?;
        if let Err(e) = self.adopt(&meta) {
            // If writing the MANIFEST has failed, it may name the snapshot, so this keeps it.
            if self.wal.halt().cause().is_none() {
                self.discard(begin.0);
            }
            return Err(e);
        }
        self.checkpointer.set_damaged(None);
        let bytes = meta.bytes();
        self.checkpointer.last_at.store(began_at.0, Ordering::Relaxed);
        self.checkpointer.last.store(begin.0, Ordering::Relaxed);
        self.checkpointer.snapshot_bytes.store(bytes, Ordering::Relaxed);
        self.checkpointer.log_bytes_then.store(log_bytes_then, Ordering::Relaxed);
        self.counters.checkpoints.fetch_add(1, Ordering::Relaxed);
        let pruned_segments = self.prune(&turn);
        Ok(CheckpointReport {
            begin,
            end: Lsn(meta.end),
            entries: meta.entries(),
            bytes,
            pruned_segments,
            took: self.timeline.monotonic().saturating_sub(begun),
        })
    }

    /// Acquires the exclusive right to replace the snapshot, the whole index or the role. Fails once the engine is
    /// closed, because [`Engine::close`](crate::Engine::close) waits until the right is released.
    ///
    /// # Errors
    /// `Busy`; `Halted`; `Closed`.
    pub(crate) fn begin_turn(&self) -> Result<Turn<'_>> {
        let turn = self.checkpointer.begin();
        let turn = turn.ok_or_else(|| Error::new(ErrorKind::Busy, "a snapshot is being taken already"))?;
        self.check_open()?;
        Ok(turn)
    }

    fn nothing_new(&self, begin: Lsn, turn: &Turn<'_>) -> Result<CheckpointReport> {
        let meta = self.lock_manifest()?.current().snapshot.clone();
        if let Some(meta) = meta.as_ref().filter(|_| self.has_damage()) {
            self.adopt(meta)?;
        }
        Ok(CheckpointReport {
            begin,
            end: begin,
            entries: meta.as_ref().map_or(0, SnapshotMeta::entries),
            bytes: meta.as_ref().map_or(0, SnapshotMeta::bytes),
            // Log readers may have held some until now.
            pruned_segments: self.prune(turn),
            took: Duration::ZERO,
        })
    }

    /// Appends a frame that changes nothing. Snapshots and segments are named after frames, so one that replaces a damaged one
    /// needs another frame.
    ///
    /// # Errors
    /// `NotPrimary`, `Overloaded`, `DiskFull`, `Halted`, `Closed`.
    pub(super) fn append_nothing(&self) -> Result<()> {
        let mut payload = Vec::new();
        encode_evict_before(Lsn::ZERO, &mut payload);
        let body = Body::copied(&payload);
        let mut permit = self.wal.admit(body.frame_len(), 0, Urgency::Delete)?;
        self.wal.append(&mut permit, Kind::Remove, body, self.timeline.now());
        Ok(())
    }

    /// Writes, verifies and names a snapshot. The MANIFEST does not refer to it yet.
    fn write_snapshot(&self, begin: u64, begin_crc: u32) -> Result<SnapshotMeta> {
        let data_dir = &self.settings.data_dir;
        let dir = snapshot::unfinished_path(data_dir, begin);
        let failed = |e| Error::io(format!("cannot create a snapshot dir={}", dir.display()), e);
        snapshot::remove(&*self.vfs, &dir).map_err(failed)?;
        self.vfs.create_dir(&dir).map_err(failed)?;

        // The count when the index was last loaded. After later losses the index holds lost frames until it is reloaded.
        let losses = self.lock_following().losses;
        // Read after `begin`, so no frame between them is missed: replay keeps the newer one.
        let config = self.config.get().meta();
        let stripes = self.index.stripe_count();
        let groups = stripes.min(GROUPS_MAX);
        let mut pace = Pace::of_snapshot(self);
        let mut writers = Vec::with_capacity(groups);
        let mut seen = Vec::new();
        for group in 0..groups {
            let path = dir.join(file_name::snapshot_group(group));
            let header = SnapshotHeader {
                group: group as u16,
                dataset_id: self.wal.config.dataset_id,
                begin,
                begin_crc,
            };
            let mut writer = GroupWriter::create(&*self.vfs, &path, &header, self.wal.config.salt)?;
            for stripe in (group * stripes / groups)..((group + 1) * stripes / groups) {
                // Like `begin`, but later: the index has all frames up to here when the walk reaches this stripe.
                if stripe.is_multiple_of(stripes.div_ceil(SEEN_MAX)) {
                    seen.push(self.applied().0.0);
                }
                self.write_stripe(stripe, &mut writer, &mut pace)?;
            }
            if group + 1 == groups {
                self.write_entries(&mut self.index.take_renamed(), &[], &mut writer, &mut pace)?;
            }
            self.wrote(writer.end_entries()?, &mut pace)?;
            writers.push(writer);
        }
        // The snapshot may contain frames that are not durable in the log yet. It must never be ahead
        // of the log, or a crash would leave a state that never existed.
        let Chain { lsn: end, crc: end_crc, ts: end_at } = self.wal.last();
        self.wait(AckBarrier::new(Lsn(end), Level::Disk))?;
        if self.wal.losses().count() != losses {
            // Frames that were lost since may be in the snapshot.
            return Err(unconfirmed());
        }
        if self.wal.is_member() {
            // A majority has the frames, but this disk may not have them yet.
            self.wal.sync_step()?;
        }
        let groups = writers.into_iter().map(|w| w.finish(end, end_crc)).collect::<Result<Vec<_>>>()?;
        let runs = self.wal.runs_up_to(Lsn(begin));
        let mut meta =
            SnapshotMeta { begin, begin_crc, end, end_crc, end_ms: end_at.0, runs, groups, seen, config };
        self.verify(&dir, &meta, &mut pace)?;
        if self.checkpointer.last() == Some(Lsn(begin)) {
            // An idle replica has no other name for it, so the old one goes first. That must be damaged beyond doubt.
            let old = self.lock_manifest()?.current().snapshot.clone().expect("it is the last one");
            let path = snapshot::path(data_dir, begin);
            match self.verify(&path, &old, &mut pace) {
                Err(e) if e.is_damage() => snapshot::remove(&*self.vfs, &path).map_err(failed)?,
                verified => return verified.map(|()| old),
            }
            // An interrupted backup must see another description, or it would mix the two.
            meta.end_ms = old.end_ms + 1;
        }
        snapshot::publish(&*self.vfs, data_dir, &dir, begin)?;
        Ok(meta)
    }

    fn write_stripe(&self, number: usize, writer: &mut GroupWriter, pace: &mut Pace<'_>) -> Result<()> {
        let ranks = self.ranks(number);
        self.index.lock(number).renamed.clear();
        let (mut next, mut entries) = (Some(0), Vec::with_capacity(CHUNK));
        while let Some(from) = next {
            next = self.index.lock(number).chunk(from, CHUNK, &mut entries);
            self.write_entries(&mut entries, &ranks, writer, pace)?;
        }
        Ok(())
    }

    fn write_entries(
        &self,
        entries: &mut Vec<walk::SnapshotEntry>,
        ranks: &[u16],
        writer: &mut GroupWriter,
        pace: &mut Pace<'_>,
    ) -> Result<()> {
        let mut splitter = Splitter::default();
        entries.reverse();
        loop {
            self.index.load_first(entries.iter_mut().rev().map(|entry| &mut entry.blob))?;
            let Some(entry) = entries.pop() else { break };
            let rank = ranks.get(entry.slot as usize).copied().unwrap_or(u16::MAX);
            while let Some(put) = splitter.next(&entry.blob) {
                let put = Put { deadline: entry.deadline, ..put };
                let wrote = writer.push(&SnapshotEntry { lsn: entry.lsn.0, hint: entry.hint, rank, put })?;
                if wrote > 0 {
                    self.wrote(wrote, pace)?;
                }
            }
        }
        Ok(())
    }

    fn wrote(&self, bytes: u64, pace: &mut Pace<'_>) -> Result<()> {
        self.checkpointer.written.fetch_add(bytes, Ordering::Relaxed);
        pace.spent(bytes)
    }

    /// The position of every slot in the order of eviction, scaled to 16 bits. The order changes between
    /// the chunks, so this is approximate, which is enough for a warm start.
    fn ranks(&self, number: usize) -> Vec<u16> {
        let total = self.index.lock(number).len();
        let mut order: Vec<Slot> = Vec::with_capacity(total);
        while order.len() < total {
            let before = order.len();
            let from = order.last().copied();
            self.index.lock(number).walk(from, CHUNK.min(total - before), &mut order);
            if order.len() == before {
                break;
            }
        }
        let slots = order.iter().max().map_or(0, |max| *max as usize + 1);
        let mut ranks = vec![u16::MAX; slots];
        // Backwards: if a slot moved meanwhile and occurs twice, its first position counts.
        for (place, slot) in order.iter().enumerate().rev() {
            ranks[*slot as usize] = (place * usize::from(u16::MAX) / total.max(1)) as u16;
        }
        ranks
    }

    /// Reads the snapshot back, past the page cache, because the log that it replaces will be pruned.
    fn verify(&self, dir: &Path, meta: &SnapshotMeta, pace: &mut Pace<'_>) -> Result<()> {
        (0..meta.groups.len())
            .try_for_each(|group| self.verify_group(dir, meta, group, &mut |bytes| pace.spent(bytes)))
    }

    /// Reads one file of a snapshot and checks every byte. Calls `pace` after each block with its length.
    pub(crate) fn verify_group(
        &self,
        dir: &Path,
        meta: &SnapshotMeta,
        group: usize,
        pace: &mut dyn FnMut(u64) -> Result<()>,
    ) -> Result<()> {
        self.read_group(dir, meta, group, &mut |_| {}, pace)
    }

    /// Reads and checks one file of a snapshot. Calls `each` with every entry, and `pace` after each block with its length.
    pub(crate) fn read_group(
        &self,
        dir: &Path,
        meta: &SnapshotMeta,
        group: usize,
        each: &mut dyn FnMut(SnapshotEntry<'_>),
        pace: &mut dyn FnMut(u64) -> Result<()>,
    ) -> Result<()> {
        let config = &self.wal.config;
        let expected = Expected { snapshot: meta, group, dataset_id: config.dataset_id, salt: config.salt };
        read_paced(&*self.vfs, &dir.join(file_name::snapshot_group(group)), expected, each, pace)
    }

    /// Names the snapshot and the segments that it needs in the MANIFEST.
    fn adopt(&self, meta: &SnapshotMeta) -> Result<()> {
        let mut store = self.lock_manifest()?;
        if self.role() == Role::Replica && self.is_active_segment_damaged() {
            let _following = self.lock_following();
            // No frame has come to begin a new segment, so the snapshot replaces the whole log.
            if self.wal.appended() == Lsn(meta.begin) {
                return self.check_open().and_then(|()| self.replace_log(&mut store, meta));
            }
        }
        self.record(&mut store, |manifest| manifest.snapshot = Some(meta.clone()))
    }

    /// Prunes the snapshots and segments that neither generation of the MANIFEST names, except segments that log
    /// readers hold. Files that cannot be deleted now are deleted at the next start. Returns the number of segments.
    ///
    /// Needs the turn, because a snapshot that is being taken is not named yet either.
    pub(crate) fn prune(&self, _: &Turn<'_>) -> u64 {
        if self.is_archive {
            return 0;
        }
        let pruned = self.lock_manifest().and_then(|store| {
            self.check_open()?;
            // A primary has no use for a partial copy of another node's snapshot.
            let copies = self.role() == Role::Primary;
            prune_snapshots(&*self.vfs, &self.settings.data_dir, store.current(), copies)
                .map_err(cannot_prune)
        });
        if let Err(e) = pruned {
            tracing::warn!(error = %e, why = e.why(), "old snapshots stay behind until the next start");
        }
        self.prune_log()
    }

    /// Prunes the segments that neither generation of the MANIFEST names, except those that log readers hold. Returns
    /// their number.
    pub(crate) fn prune_log(&self) -> u64 {
        if self.is_archive {
            return 0;
        }
        // If space is short, writes have priority over log readers. Otherwise readers may hold as much as is free.
        let is_low = self.wal.space() != Space::Free || self.disk_low();
        let (always, held_max) =
            if is_low { (0, 0) } else { (self.settings.replica_log_bytes, self.free_space()) };
        let pruned = self.lock_manifest().and_then(|store| {
            self.check_open()?;
            let segments = self.wal.config.files().list()?;
            let manifest = store.current();
            let needed = first_needed(manifest);
            let kept = self.wal.holds.first_to_keep(needed, &segments, always, held_max);
            // No reader can read past damage, so the log up to there is useless.
            let first = kept.max(self.checkpointer.damaged_log() + 1).min(needed);
            prune_log(&*self.vfs, &self.settings.data_dir, first).map_err(cannot_prune)
        });
        match pruned {
            Ok(segments) => segments,
            Err(e) => {
                tracing::warn!(error = %e, why = e.why(), "old files stay behind until the next start");
                0
            }
        }
    }

    fn discard(&self, begin: u64) {
        let data_dir = &self.settings.data_dir;
        let unnamed = (self.checkpointer.last() != Some(Lsn(begin))).then(|| snapshot::path(data_dir, begin));
        for dir in [snapshot::unfinished_path(data_dir, begin)].into_iter().chain(unnamed) {
            if let Err(e) = snapshot::remove(&*self.vfs, &dir) {
                tracing::warn!(dir = %dir.display(), error = %e, "an unfinished snapshot stays behind until the next start");
            }
        }
    }
}

/// The first LSN of the oldest segment that a start needs.
pub(crate) fn first_needed(manifest: &Manifest) -> u64 {
    manifest.segments.first().map_or(manifest.log_after + 1, |segment| segment.first_lsn)
}

fn cannot_prune(e: std::io::Error) -> Error {
    Error::io("cannot delete files that the snapshot replaces", e)
}

/// Deletes segments before `first` and unfinished files. Returns the number of segments.
fn prune_log(vfs: &dyn Vfs, data_dir: &Path, first: u64) -> std::io::Result<u64> {
    let wal = data_dir.join(WAL_DIR);
    let mut pruned = 0;
    for entry in vfs.list(&wal)? {
        let old = file_name::parse_segment(&entry.name).is_some_and(|index| index < first);
        if old || entry.name.ends_with(TMP) {
            vfs.remove_file(&wal.join(&entry.name))?;
            pruned += u64::from(old);
        }
    }
    Ok(pruned)
}

/// Deletes snapshots that the MANIFEST does not name, and unfinished ones; with `copies` also partial copies. Both
/// generations of the MANIFEST must have this content.
fn prune_snapshots(vfs: &dyn Vfs, data_dir: &Path, manifest: &Manifest, copies: bool) -> std::io::Result<()> {
    let snap = data_dir.join(SNAP_DIR);
    let named = manifest.snapshot.as_ref().map(|s| s.begin);
    for entry in vfs.list(&snap)? {
        let ours = file_name::parse_snapshot(&entry.name);
        let other = ours.is_some() && ours != named;
        if other || entry.name.ends_with(TMP) || copies && entry.name.ends_with(COPY) {
            snapshot::remove(vfs, &snap.join(&entry.name))?;
        }
    }
    Ok(())
}
