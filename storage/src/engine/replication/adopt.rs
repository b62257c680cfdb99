//! Replaces the content of a replica with a copy, and protects the old content until then.
//!
//! One write of the MANIFEST decides: a startup before it finds the old content, and one after it the new.

use std::path::Path;

use crate::{
    engine::{
        core::{Core, Following, Role},
        maintenance::checkpoint::first_needed,
        replication::copied_log::{CopiedLog, move_into_log, tail_behind},
        report::Progress,
    },
    error::{Error, ErrorKind, Result},
    format::{
        file_name,
        manifest::{Manifest, SnapshotMeta},
    },
    lsn::Lsn,
    manifest::ManifestStore,
    snapshot,
    vfs::remove_if_there,
};

/// A copy leaves up to this much of the disk free, so that the old content can still become a primary.
const RESERVE_MAX: u64 = 8 << 20;

impl Core {
    /// Makes sure that `bytes` of a copy fit beside the old content. Only the log that is kept for readers gives way.
    pub(super) fn make_room_for_copy(&self, bytes: u64) -> Result<()> {
        let needed = bytes + self.settings.segment_bytes.min(RESERVE_MAX);
        if self.is_archive || self.free_space() >= needed {
            return Ok(());
        }
        let store = self.lock_manifest()?;
        self.check_open()?;
        let (segments, kept) = (self.wal.config.files().list()?, first_needed(store.current()));
        for (first, _) in segments.into_iter().take_while(|(first, _)| *first < kept) {
            remove_if_there(&*self.vfs, &file_name::segment_path(&self.settings.data_dir, first))
                .map_err(|e| Error::io("cannot prune the log", e))?;
        }
        if self.free_space() >= needed {
            return Ok(());
        }
        let what = "the disk has no room for the copy";
        Err(Error::new(ErrorKind::DiskFull, format!("{what}, needed_mib={}", needed.div_ceil(1 << 20))))
    }

    /// Refuses a snapshot that would undo frames of this node.
    pub(super) fn check_continues(&self, meta: &SnapshotMeta) -> Result<()> {
        if self.role() == Role::Primary {
            return Err(Error::invalid("this node is a primary: it cannot copy another node"));
        }
        let lsn = self.wal.appended();
        if lsn >= Lsn(meta.begin) {
            let what = "the snapshot is not newer than the log of this node";
            return Err(Error::invalid(format!("{what}, lsn={lsn} snapshot={}", meta.begin)));
        }
        let (lsn, run) = self.wal.last_change();
        if lsn > Lsn::ZERO && !meta.runs.iter().any(|r| r.id == run && (r.first..=r.last).contains(&lsn.0)) {
            let what = "the histories have diverged: this node has frames that the snapshot does not contain";
            return Err(Error::new(
                ErrorKind::Conflict,
                format!("{what}, lsn={lsn} snapshot={}", meta.begin),
            ));
        }
        Ok(())
    }

    /// Replaces the content of this replica with a copied snapshot and its log.
    pub(super) fn adopt_copy(
        &self,
        meta: &SnapshotMeta,
        dir: &Path,
        log: CopiedLog,
        progress: &dyn Fn(Progress),
        on_step: &(dyn Fn() + Sync),
    ) -> Result<()> {
        let turn = self.begin_turn()?;
        let mut store = self.lock_manifest()?;
        let following = self.lock_following();
        self.check_continues(meta)?;
        if self.wal.active_segment() > meta.begin {
            // Recovery would take the empty active segment for the end of the new log.
            let what =
                "a repair or a promotion has given up these frames: start this node with an empty directory";
            return Err(Error::new(ErrorKind::Conflict, format!("{what}, snapshot={}", meta.begin)));
        }
        // If the power failed right after `publish` in an earlier attempt, there is a snapshot that nothing refers to.
        let unused = snapshot::path(&self.settings.data_dir, meta.begin);
        snapshot::remove(&*self.vfs, &unused).map_err(|e| {
            Error::io(format!("cannot delete an unused snapshot dir={}", unused.display()), e)
        })?;
        snapshot::publish(&*self.vfs, &self.settings.data_dir, dir, meta.begin)?;
        self.commit_snapshot_alone(&mut store, meta)?;
        move_into_log(&*self.vfs, &self.settings.data_dir, meta.begin).map_err(|e| self.wal.raise_halt(e))?;
        // No reader may see the old index at the new position.
        self.index.set_loading(true);
        self.wal.restart_behind(log.tail, log.runs)?;
        drop(following);
        self.checkpointer.copied(meta, self.wal.log_bytes(), self.timeline.now());
        let loaded = self.load_again(&store, progress, on_step);
        drop(store);
        self.prune(&turn);
        loaded.and_then(|()| self.note_rotation())
    }

    /// Restarts the log behind a snapshot that is already published.
    pub(crate) fn replace_log(&self, store: &mut ManifestStore, meta: &SnapshotMeta) -> Result<()> {
        self.commit_snapshot_alone(store, meta)?;
        self.wal.restart_behind(tail_behind(meta), meta.runs.clone())
    }

    fn commit_snapshot_alone(&self, store: &mut ManifestStore, meta: &SnapshotMeta) -> Result<()> {
        let copied = Manifest {
            snapshot: Some(meta.clone()),
            segments: Vec::new(),
            log_after: meta.begin,
            is_copy: true,
            clean: None,
            clock_floor_ms: self.timeline.floor().0,
            ..store.current().clone()
        };
        // If the power fails before this is durable, a start finds the old content, afterwards the new one.
        store.commit(copied).map_err(|e| self.wal.raise_halt(e))
    }

    /// Allows reads if the log has reached the end of the snapshot. Otherwise [`Core::follow`] does so later.
    pub(crate) fn note_complete(&self, following: &mut Following, store: &ManifestStore) {
        let end = store.current().snapshot.as_ref().map_or(Lsn::ZERO, |snapshot| Lsn(snapshot.end));
        // An archive is never read.
        let end = if self.is_archive { Lsn(u64::MAX) } else { end };
        let is_complete = self.wal.appended() >= end;
        following.complete_at = if is_complete { Lsn::ZERO } else { end };
        self.index.set_loading(!is_complete);
    }
}
