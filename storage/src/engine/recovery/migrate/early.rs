//! Reads and verifies a directory of early version 1, by the rules of every startup (`wal::recover`).

use std::io;

use crate::{
    engine::report::Progress,
    error::{Error, ErrorKind, Result},
    format::{
        checksum::Salt,
        file_name::{self, LOST_DIR},
        frame::Frame,
        layout::Layout,
        manifest::{Manifest, Run, SnapshotMeta},
        payload::Payload,
    },
    snapshot::{
        self,
        reader::{Expected, read_group},
    },
    wal::recover::{Found, Source, recover_frames, without_snapshot_in},
};

const LOG_ADVICE: &str = "copy the directory, run `wal repair` of the release that wrote it, and start again";
const SNAPSHOT_ADVICE: &str =
    "restore the file from a copy of the directory, or load an export into an empty directory";

/// A directory of early version 1 that has verified.
pub(super) struct Early<'a> {
    directory: Source<'a>,
    /// The directory's MANIFEST, with the fields of the snapshot that version 1 has added.
    manifest: Manifest,
    pub found: Found,
    /// The [`digest`] of the frames behind the snapshot.
    pub digest: u32,
    /// Why the snapshot is not used.
    pub warning: Option<String>,
}

impl<'a> Early<'a> {
    /// Reads and verifies the directory without changing it.
    ///
    /// # Errors
    /// `Corrupt`, with advice; `Unsupported`; `Io`.
    pub(super) fn read(directory: Source<'a>, progress: &dyn Fn(Progress)) -> Result<Self> {
        let (mut manifest, warning) = match read_snapshot(directory, progress) {
            Ok(snapshot) => (Manifest { snapshot, ..directory.manifest.clone() }, None),
            Err(e) if e.kind() == ErrorKind::Corrupt => {
                let warning = format!(
                    "the snapshot is damaged and was not used; nothing is lost, the log is complete: {e}"
                );
                let log_alone = without_snapshot_in(Layout::EarlyV1, directory)?;
                (log_alone.ok_or_else(|| advise(e, SNAPSHOT_ADVICE))?, Some(warning))
            }
            Err(e) => return Err(e),
        };
        let end = manifest.snapshot.as_ref().map(|meta| meta.end);
        let (mut hasher, mut end_at) = (crc32fast::Hasher::new(), None);
        let found = recover_frames(
            Layout::EarlyV1,
            Source { manifest: &manifest, ..directory },
            &mut |frame, payload| {
                digest(&mut hasher, frame, payload);
                if Some(frame.header.lsn) == end {
                    end_at = Some(frame.header.ts);
                }
            },
            &|done, total| progress(Progress::Log { done, total }),
        );
        let found = found.map_err(|e| advise(e, LOG_ADVICE))?;
        // The Marks are not converted, and they may hold the latest time.
        manifest.clock_floor_ms = manifest.clock_floor_ms.max(found.clock.0);
        if let Some(meta) = &mut manifest.snapshot {
            meta.end_ms = end_at.or(found.snapshot_at).map_or(manifest.clock_floor_ms, |at| at.0);
        }
        Ok(Early { directory, manifest, found, digest: hasher.finalize(), warning })
    }

    /// Where the old log is.
    pub(super) fn source(&self) -> Source<'_> {
        Source { manifest: &self.manifest, ..self.directory }
    }

    /// Copies a torn tail to `lost/`. A failure is only logged.
    pub(super) fn keep_torn_tail(&mut self) {
        let Source { vfs, data_dir, .. } = self.directory;
        match vfs.create_dir(&data_dir.join(LOST_DIR)) {
            Err(e) if e.kind() != io::ErrorKind::AlreadyExists => {
                tracing::warn!(error = %e, "cannot create the directory for torn tails");
            }
            _ => self.found.keep_torn_tail(vfs, data_dir),
        }
    }
}

/// Adds the parts of a frame that a migration must not change to a checksum.
pub(super) fn digest(hasher: &mut crc32fast::Hasher, frame: &Frame<'_>, payload: &Payload<'_>) {
    hasher.update(&frame.header.lsn.to_le_bytes());
    hasher.update(&frame.header.ts.0.to_le_bytes());
    hasher.update(&[frame.header.kind as u8]);
    hasher.update(match payload {
        Payload::RunStart(start) => &start.run_id,
        _ => frame.payload,
    });
}

/// Verifies the snapshot, and completes its description.
fn read_snapshot(source: Source<'_>, progress: &dyn Fn(Progress)) -> Result<Option<SnapshotMeta>> {
    let Manifest { snapshot: Some(meta), dataset_id, salt, .. } = source.manifest else { return Ok(None) };
    let dir = snapshot::path(source.data_dir, meta.begin);
    // The files were written one after the other, each for an equal range of the hashes. So a file contains every
    // frame up to the newest entry of the files before it. Replaying those frames could overfill a full cache.
    let (mut seen, mut newest) = (Vec::new(), meta.begin);
    for group in 0..meta.groups.len() {
        seen.push(newest);
        let expected = Expected { snapshot: meta, group, dataset_id: *dataset_id, salt: Salt(*salt) };
        let path = dir.join(file_name::snapshot_group(group));
        read_group(source.vfs, &path, expected, &mut |entry| newest = newest.max(entry.lsn))?;
        progress(Progress::Snapshot { done: group as u64 + 1, total: meta.groups.len() as u64 });
    }
    Ok(Some(SnapshotMeta { seen, runs: vec![run_before(meta)], ..meta.clone() }))
}

/// Early version 1 did not list the runs before a snapshot, so one stands for all. Its id is not random: two copies of
/// a directory must migrate to the same history.
fn run_before(meta: &SnapshotMeta) -> Run {
    let id = u128::from(meta.begin_crc) << 96 | u128::from(meta.begin);
    Run { id: id.to_be_bytes(), first: 1, last: meta.begin }
}

fn advise(error: Error, advice: &str) -> Error {
    if error.kind() != ErrorKind::Corrupt {
        return error;
    }
    error.in_context(&format!(
        "this data directory of early version 1 is damaged and was not changed; {advice}"
    ))
}
