//! Keeps the MANIFEST up to date while the engine runs.

use crate::{
    engine::core::Core,
    error::{ErrorKind, Result},
    format::manifest::{Manifest, SegmentMeta},
    lsn::Lsn,
    manifest::ManifestStore,
    sync::MutexGuard,
    wal::read::Segment,
};

impl Core {
    /// Locks the MANIFEST.
    ///
    /// # Errors
    /// `Halted`: the MANIFEST must not be written any more. In particular it must not name a snapshot
    /// that was taken after a panic, because that may lack a part of the index.
    pub(crate) fn lock_manifest(&self) -> Result<MutexGuard<'_, ManifestStore>> {
        let store = self.manifest.as_ref().expect("asked only where there is a log");
        let store = store.lock().unwrap_or_else(|poisoned| self.wal.halt().take_poisoned(poisoned));
        self.wal.halt().check()?;
        Ok(store)
    }

    /// Adds new segments to the MANIFEST, so that the next start notices if their files are missing. If
    /// a file cannot be read now, the next round retries.
    ///
    /// # Errors
    /// `Halted`: half a MANIFEST may have been written. `Closed`.
    pub(crate) fn note_rotation(&self) -> Result<()> {
        if !self.has_log() {
            return Ok(());
        }
        let mut store = self.lock_manifest()?;
        let known = store.current().segments.last().map_or(0, |s| s.first_lsn);
        if known >= self.wal.active_segment() {
            return Ok(());
        }
        match self.record(&mut store, |_| {}) {
            Err(e) if !matches!(e.kind(), ErrorKind::Halted | ErrorKind::Closed) => {
                tracing::debug!(error = %e, "the newest segment is not in the MANIFEST yet");
                Ok(())
            }
            outcome => outcome,
        }
    }

    /// Writes a MANIFEST with this change and with the segments that exist now.
    ///
    /// # Errors
    /// `Io` or `Corrupt` if these cannot be read: nothing was written. `Halted` if the write failed: it is
    /// unknown which content a start would find, so nothing may be deleted or written any more. `Closed`.
    pub(crate) fn record(&self, store: &mut ManifestStore, change: impl FnOnce(&mut Manifest)) -> Result<()> {
        // Checked under the lock: after `close` another engine may have the directory.
        self.check_open()?;
        let mut manifest = store.current().clone();
        if self.wal.log_bytes() > 0 {
            manifest.clean = None;
        }
        change(&mut manifest);
        manifest.segments = self.segments_behind(manifest.snapshot.as_ref().map_or(0, |s| s.begin))?;
        manifest.clock_floor_ms = self.timeline.floor().0;
        store.commit(manifest).map_err(|e| self.wal.raise_halt(e))
    }

    /// The segments from the one that holds the first frame behind `begin`. Omits one whose name may
    /// not be durable yet: after a power cut the next start would report it as missing.
    fn segments_behind(&self, begin: u64) -> Result<Vec<SegmentMeta>> {
        let segments = self.wal.config.files().behind(Lsn(begin), self.wal.active_segment());
        let segments = segments.inspect_err(|e| self.wal.damage.note(e, None))?;
        let end_of = |i: usize| segments.get(i + 1).map_or(0, |next| next.header.prev_end);
        let meta = |(i, s): (usize, &Segment)| SegmentMeta { first_lsn: s.header.first_lsn, end: end_of(i) };
        Ok(segments.iter().enumerate().map(meta).collect())
    }
}
