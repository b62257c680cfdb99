//! Fills the index from the disk: the snapshot, then the log behind it.
//!
//! Runs at a start, and when a replica reloads its index while the log stays open. Changes nothing on the disk
//! by itself.

use crate::{
    clock::Clock,
    engine::{
        config::Config,
        core::{Background, Role},
        recovery::{
            load::load,
            replay::replay,
            start_eviction::{InFlight, StartEviction},
        },
        report::{Progress, RecoveryReport},
    },
    error::{Error, ErrorKind, Result},
    format::{
        file_name::WAL_DIR,
        manifest::{Manifest, SnapshotMeta},
        payload::Payload,
    },
    index::Index,
    lsn::Lsn,
    settings::Settings,
    vfs::Vfs,
    wal::recover::{Found, Source, recover, without_snapshot},
};

/// Bytes of changes on their way from the log to the index.
const IN_FLIGHT_MAX: usize = 16 << 20;

/// Where the data comes from, and where it goes.
pub(crate) struct Recovery<'a> {
    pub vfs: &'a dyn Vfs,
    pub clock: &'a dyn Clock,
    pub index: &'a Index,
    pub settings: &'a Settings,
    pub role: Role,
    pub background: Background,
    /// Only judge the log, and load nothing.
    pub is_archive: bool,
    /// Keep all data, whatever the memory limit: the primary of the replica set evicts.
    pub is_member: bool,
    /// Called often while the snapshot is loaded. An error stops the load.
    pub is_wanted: &'a (dyn Fn() -> Result<()> + Sync),
}

/// What was found and loaded into the index.
pub(crate) struct Recovered {
    pub found: Found,
    /// The snapshot that was loaded; `None` also if it is damaged and the log alone was enough.
    pub snapshot: Option<SnapshotMeta>,
    /// The configuration of the data set.
    pub config: Config,
    pub report: RecoveryReport,
}

impl Recovery<'_> {
    /// Fills the empty index. Calls `judged` when the whole log was read and judged, while other threads may
    /// still apply the last frames.
    ///
    /// # Errors
    /// `Corrupt`, `Unsupported` or `Io`: the content of the index is useless then. `Invalid` if the memory limit of
    /// a replica is too low for the data.
    pub(crate) fn run<T>(
        &self,
        manifest: &Manifest,
        progress: &dyn Fn(Progress),
        judged: impl FnOnce(&mut Found) -> Result<T>,
    ) -> Result<(Recovered, T)> {
        let Recovery { vfs, clock, index, settings, role, background, is_archive, is_member, is_wanted } =
            *self;
        let cores = crate::engine::maintenance::threads::cores();
        let threads = if background == Background::Manual { 1 } else { cores };
        let mut report = RecoveryReport::default();
        let begun = clock.monotonic();
        let source = Source { vfs, data_dir: &settings.data_dir, manifest };
        if is_archive {
            let mut found = recover(source, &mut |_, _| {}, &|_, _| {})?;
            let value = judged(&mut found)?;
            report.last_lsn = Lsn(found.tail.lsn);
            let (snapshot, config) = (manifest.snapshot.clone(), Config::default());
            return Ok((Recovered { found, snapshot, config, report }, value));
        }
        let in_flight = InFlight::up_to(IN_FLIGHT_MAX.min(settings.staging_bytes as usize));
        let eviction = StartEviction::new(index, settings, in_flight, role);
        let log_alone;
        // A thread that spills waits for the disk half of the time.
        let loaders =
            if index.tier().is_some() && background == Background::Threads { 2 * threads } else { threads };
        let source = match load(source, &eviction, loaders, progress, &|| {
            is_wanted().and_then(|()| eviction.check_tier())
        }) {
            Ok(entries) => {
                report.snapshot_entries = entries;
                source
            }
            Err(e) if e.kind() == ErrorKind::Corrupt => {
                eviction.start_over(settings.eviction);
                log_alone = without_snapshot(source)?.ok_or(e.clone())?;
                report.warnings.push(format!(
                    "the snapshot is damaged and was not used; nothing is lost, the log is complete: {e}"
                ));
                Source { manifest: &log_alone, ..source }
            }
            Err(e) => return Err(e),
        };
        let snapshot = source.manifest.snapshot.clone();
        let mut config = snapshot.as_ref().map_or_else(Config::default, |meta| Config::from(&meta.config));
        let loaded_at = clock.monotonic();
        let (mut found, value) = replay(&eviction, threads, in_flight, |replay| {
            replay.skip_seen(snapshot.as_ref());
            let mut frame = |lsn, payload: &Payload<'_>| match payload {
                Payload::Config(bytes) => config.replay(lsn, bytes),
                payload => replay.frame(lsn, payload),
            };
            let mut found =
                recover(source, &mut frame, &|done, total| progress(Progress::Log { done, total }))?;
            let value = judged(&mut found)?;
            Ok::<_, Error>((found, value))
        })?;
        eviction.check_tier()?;
        if let Some(lsn) = index.mismatch() {
            return Err(mismatch(settings, lsn));
        }
        if !is_member {
            report.warnings.extend(eviction.check(settings)?);
        }
        let torn = found.torn.take();
        let report = RecoveryReport {
            clean: found.clean,
            last_lsn: Lsn(found.tail.lsn),
            snapshot: snapshot.as_ref().map(|s| Lsn(s.begin)),
            snapshot_bytes: snapshot.as_ref().map_or(0, SnapshotMeta::bytes),
            snapshot_took: loaded_at.saturating_sub(begun),
            replayed_frames: found.frames,
            replayed_bytes: found.bytes,
            replay_took: clock.monotonic().saturating_sub(loaded_at),
            torn_bytes: torn.as_ref().map_or(0, |t| t.bytes),
            lost_copy: torn.and_then(|t| t.copy),
            items: index.budget().used().items,
            evicted: eviction.evicted(),
            ..report
        };
        Ok((Recovered { found, snapshot, config, report }, value))
    }
}

/// The error for an edit that was made for another value than its key has.
pub(crate) fn mismatch(settings: &Settings, lsn: Lsn) -> Error {
    let what = "an edit in the log does not fit the value that it changes";
    Error::corrupt(settings.data_dir.join(WAL_DIR), 0, what).with_lsns(lsn.0, lsn.0)
}
