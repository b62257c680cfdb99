//! Migrates a data directory of early version 1 (`format::early_v1`) at startup.
//!
//! The log behind the snapshot is converted frame by frame, with the same LSNs, times and ops. The snapshot files stay
//! as they are. No index is built, so no limit applies, and memory holds one segment at a time.
//!
//! | step | after a crash, this release | the first release |
//! | --- | --- | --- |
//! | 1. Verify the snapshot and the old log ([`early`]) | starts over | opens the directory |
//! | 2. Write the new log to `wal/migration/`, sync it, read it back ([`convert`]) | starts over | opens it |
//! | 3. Write the new MANIFEST with the feature bit `MIGRATING`: one generation | starts over | opens it |
//! | the other generation: **the commit point** | continues | refuses |
//! | 4. Move the new segments into `wal/`, delete the old ones ([`install`]) | continues | refuses |
//! | 5. Clear the feature bit | continues | refuses |
//!
//! Whenever the first release can open the directory, a migration starts over, so it includes what that release wrote
//! meanwhile. The feature bit keeps out releases that read version 1 but cannot finish step 4.

mod convert;
mod early;
mod install;

use std::path::Path;

use self::early::Early;
use crate::{
    engine::report::{Progress, RecoveryReport},
    error::{Error, ErrorKind, Result},
    format::manifest::{MIGRATING, Manifest},
    manifest::{ManifestStore, Stage},
    settings::Settings,
    snapshot,
    vfs::Vfs,
    wal::recover::{Source, Torn},
};

const MIGRATED: &str =
    "the data directory was migrated from early version 1; the release that wrote it cannot open it any more";

/// What a migration has to report.
#[derive(Default)]
pub(crate) struct Migrated {
    torn: Option<Torn>,
    warnings: Vec<String>,
}

impl Migrated {
    /// Adds the warnings and the torn tail to the report of the recovery that followed.
    pub(crate) fn add_to(mut self, report: &mut RecoveryReport) {
        report.warnings.append(&mut self.warnings);
        if let Some(torn) = self.torn {
            (report.torn_bytes, report.lost_copy) = (torn.bytes, torn.copy);
        }
    }
}

/// Brings a locked directory to version 1. Does nothing if it is there already.
///
/// # Errors
/// `Corrupt`: nothing was changed. `DiskFull` or `Io`: nothing is lost, and the next call retries.
pub(crate) fn migrate(
    vfs: &dyn Vfs,
    settings: &Settings,
    store: &mut ManifestStore,
    progress: &dyn Fn(Progress),
) -> Result<Migrated> {
    let (data_dir, stage) = (&*settings.data_dir, store.stage());
    if stage == Stage::Current {
        return Ok(Migrated::default());
    }
    let (dir, resumed) = (data_dir.display(), stage != Stage::Early);
    tracing::info!(%dir, resumed, "migrating the data directory from early version 1");
    let old = store.current().clone();
    let (new, mut migrated) = match stage {
        Stage::Early => prepare(Source { vfs, data_dir, manifest: &old }, settings.segment_bytes, progress)?,
        _ => (old.clone(), Migrated::default()),
    };
    if stage != Stage::Installed {
        install::check(vfs, data_dir, &new.segments)?;
        // Also when resuming: after a kill, the commit point may only be in the page cache.
        store.commit(Manifest { features: MIGRATING, ..new.clone() })?;
        install::replace_log(vfs, data_dir, &new.segments)
            .map_err(|e| Error::io(format!("cannot move the migrated log into place dir={dir}"), e))?;
    }
    store.commit(Manifest { features: 0, ..new })?;
    if let Some(damaged) = old.snapshot.filter(|_| store.current().snapshot.is_none())
        && let Err(e) = snapshot::set_aside(vfs, data_dir, damaged.begin)
    {
        migrated.warnings.push(e.to_string());
    }
    tracing::info!(%dir, "the migration is complete");
    migrated.warnings.push(MIGRATED.to_owned());
    Ok(migrated)
}

/// Steps 1 and 2. Returns the MANIFEST of the new log.
fn prepare(old: Source<'_>, segment_bytes: u64, progress: &dyn Fn(Progress)) -> Result<(Manifest, Migrated)> {
    let Source { vfs, data_dir, .. } = old;
    let mut early = Early::read(old, progress)?;
    let (frames, bytes) = (early.found.frames, early.found.bytes);
    tracing::info!(frames, bytes, "the old files are verified, converting the write-ahead log");
    let staged = install::create_staging(vfs, data_dir)
        .map_err(|e| Error::io(format!("cannot prepare the migration dir={}", data_dir.display()), e))
        .and_then(|staging| convert::convert(&early, &staging, segment_bytes, progress));
    let manifest = staged.map_err(|e| abandon(vfs, data_dir, bytes, e))?;
    tracing::info!("the new write-ahead log is verified, replacing the old one");
    early.keep_torn_tail();
    Ok((manifest, Migrated { torn: early.found.torn, warnings: Vec::from_iter(early.warning) }))
}

/// Frees the space of a conversion that failed, and explains its error.
fn abandon(vfs: &dyn Vfs, data_dir: &Path, log_bytes: u64, error: Error) -> Error {
    if let Err(e) = install::remove_staging(vfs, data_dir) {
        tracing::warn!(error = %e, "the unfinished migration stays behind until the next startup");
    }
    let context = "cannot migrate from early version 1, the old files are unchanged";
    match error.kind() {
        ErrorKind::DiskFull => {
            let mib = (log_bytes >> 20) + 2;
            error.in_context(&format!(
                "{context}; a copy of the write-ahead log needs {mib} MiB of free space"
            ))
        }
        // The old files have just verified, so no repair is needed.
        ErrorKind::Corrupt | ErrorKind::Unsupported => {
            Error::new(ErrorKind::Io, format!("{context}; the disk returned wrong bytes: {error}"))
        }
        _ => error.in_context(context),
    }
}
