//! Opening a data directory: lock it, recover its content, find the end of its log.
//!
//! The steps, and the effect of a crash in each:
//! 1. Lock, read the MANIFEST, load the snapshot, replay and judge the log: nothing is changed.
//! 2. Copy a torn tail to `lost/`, rewrite the last segment: the next start repeats it.
//! 3. A primary begins its run (`engine::replication::role`).
//!
//! After a clean stop step 2 changes nothing, so a replica leaves the directory as it was, unless its format version is
//! too old (`engine::upgrade`).
//!
//! A directory of early version 1 is migrated before its snapshot is loaded (`engine::recovery::migrate`). An interrupted copy is
//! completed at that point too (`engine::replication::copied_log`).
//!
//! A directory that cannot be read is never overwritten and never treated as empty.

use std::{hash::Hasher as _, io, path::Path, sync::Arc, time::Duration};

use siphasher::sip128::{Hasher128 as _, SipHasher13};

use crate::{
    clock::{Timeline, UnixMillis},
    compress::MIN_GAIN_DEFAULT,
    engine::{
        config::ConfigCell,
        core::{Background, Components, Core, Role},
        counters::Counters,
        maintenance::{checkpointer::Checkpointer, restart::small_disk, scrubber::Scrubber},
        ops::hits::Hits,
        recovery::{
            migrate::migrate,
            recover::{Recovered, Recovery},
            set_aside::finish_setting_aside,
        },
        removal::Removals,
        replication::{copied_log::finish_moving, copy::DataSet},
        report::{Progress, RecoveryReport},
    },
    error::{Error, ErrorKind, Result},
    format::{
        checksum::Salt,
        file_name::{
            self, EXPORT_DIR, LOCK, LOST_AND_FOUND, LOST_DIR, MANIFESTS, ROLE_FILE, SET_DIR, SNAP_DIR, TMP,
            WAL_DIR,
        },
        manifest::{Manifest, SnapshotMeta, version_bits},
        payload::Limit,
    },
    halt::Halt,
    index::{Index, prefixes::Prefixes, stripe_count},
    lock::{self, lock},
    lsn::Lsn,
    manifest::ManifestStore,
    random::Random,
    settings::{Eviction, Scope, Settings},
    snapshot,
    sync::{AtomicBool, AtomicU64, Mutex},
    tier::{Tier, TierSettings},
    vfs::{DirLock, Vfs},
    wal::{
        self, Wal,
        recover::Source,
        run::{first_after_restart, first_of_new_term},
    },
};

/// Warn if the system clock is this far behind the last time in the log.
const CLOCK_AHEAD_WARNING: Duration = Duration::from_secs(3600);

/// What a directory is opened for.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Purpose {
    pub role: Role,
    /// A new directory becomes a copy of this data set.
    pub of: Option<DataSet>,
    /// Only the files matter: nothing is loaded into the index.
    pub is_archive: bool,
    /// It is in a replica set, whose memory limit may be above that of the settings.
    pub is_member: bool,
    /// The format version of a new directory.
    pub new_format: u16,
}

/// Returns the settings and the scope of eviction for a configuration of the data set.
pub(crate) type LimitsOf<'a> = &'a dyn Fn(&[u8]) -> (Settings, Scope);

/// Opens the directory and recovers its content in the role of a replica: writes no frame, and changes nothing
/// after a clean stop. Also returns the first LSN for a primary: see [`Core::begin_run`].
///
/// `never_evict` gets the configuration of the snapshot, and returns the prefixes that are protected during the load. `limits_of`
/// returns the limits and the policy for a configuration. Those of the snapshot apply during the load, and the last ones replace
/// them if all data has fitted.
pub(crate) fn open(
    settings: Settings,
    components: Components,
    purpose: Purpose,
    tier: Option<&TierSettings>,
    never_evict: &dyn Fn(&[u8]) -> Prefixes,
    limits_of: LimitsOf<'_>,
    progress: &dyn Fn(Progress),
) -> Result<(Core, Lsn)> {
    let Purpose { role, is_archive, is_member, .. } = purpose;
    settings.validate()?;
    check_policy(settings.eviction, components.policy.is_some())?;
    let Components { vfs, clock, seed, background, policy } = components;
    let mut random = Random::from_seed(seed);
    let begun = clock.monotonic();
    let data_dir = &settings.data_dir.clone();
    let lock = lock_directory(&*vfs, data_dir)?;
    let (mut store, created, mut warnings) = load_or_create(&vfs, data_dir, purpose, &mut random)?;
    if is_archive {
        // Early version 1 had no archives: this is a server's directory, and a tool must not migrate it.
        store.refuse_unmigrated()?;
    }
    let migrated = migrate(&*vfs, &settings, &mut store, progress)?;
    finish_moving(&*vfs, data_dir, &mut store)?;

    if role == Role::Primary && !created && is_unused(&*vfs, &store, data_dir)? {
        // It may have been created for a copy. Two primaries of one data set must not begin with the same LSNs.
        let DataSet { id, salt } = DataSet::new(&mut random);
        store.commit(Manifest { dataset_id: id, salt, is_copy: false, ..store.current().clone() })?;
    }

    let manual = background == Background::Manual;
    let cores = crate::engine::maintenance::threads::cores();
    let halt = Halt::default();
    let tier = tier.map(|tier| Tier::open(tier.clone(), &vfs, &clock, &halt, !manual)).transpose()?;
    let snapshot_config = store.current().snapshot.as_ref().map_or(&[][..], |meta| &meta.config.bytes[..]);
    let checked_limits = |config: &[u8], has_custom| {
        let (settings, scope) = limits_of(config);
        settings
            .validate()
            .and_then(|()| check_policy(settings.eviction, has_custom))
            .map(|()| (settings, scope))
    };
    let (mut settings, mut scope) = checked_limits(snapshot_config, policy.is_some())?;
    let index = Index::with_tier(&settings, &hash_key(store.current()), cores, policy, halt, tier);
    index.set_scope(scope, role == Role::Primary);
    index.set_never_evict(&never_evict(snapshot_config));
    let recovery = Recovery {
        vfs: &*vfs,
        clock: &*clock,
        index: &index,
        settings: &settings,
        role,
        background,
        is_archive,
        is_member,
        is_wanted: &|| Ok(()),
    };
    let (recovered, active) = recovery.run(store.current(), progress, |found| {
        // Everything was read and judged. The directory is changed only from here on.
        make_directories(&*vfs, data_dir)?;
        found.rewrite_tail(&*vfs, data_dir)
    })?;
    let Recovered { found, snapshot, config: dataset_config, mut report } = recovered;
    let (last, last_scope) = checked_limits(&dataset_config.bytes, index.has_custom())?;
    let has_fitted = report.evicted == 0 && index.budget().excess() == 0;
    if has_fitted && stripe_count(&last, cores) == index.stripe_count() {
        if last != settings {
            index.budget().set_max_bytes(last.max_bytes.unwrap_or(u64::MAX));
            index.budget().set_max_items(last.max_items.unwrap_or(u64::MAX));
            index.set_eviction(last.eviction);
        }
        (settings, scope) = (last, last_scope);
    }
    index.set_scope(scope, false);
    if let Some((tier, budget)) = index.tier() {
        index.check_resident_limit(tier.settings.max_resident)?;
        budget.set_limit(tier.settings.max_resident);
    }
    migrated.add_to(&mut report);
    if let Some(damaged) = store.current().snapshot.as_ref().filter(|_| snapshot.is_none()) {
        if let Err(e) = snapshot::set_aside(&*vfs, data_dir, damaged.begin) {
            warnings.push(e.to_string());
        }
        store.commit(Manifest { snapshot: None, ..store.current().clone() })?;
    }

    // A snapshot that was just copied has no log behind it.
    let stored_at =
        UnixMillis(store.current().clock_floor_ms.max(snapshot.as_ref().map_or(0, |meta| meta.end_ms)));
    let floor = found.clock.max(stored_at);
    let clock_ahead = floor.since(clock.wall());
    if clock_ahead > CLOCK_AHEAD_WARNING {
        let ahead = clock_ahead.as_secs();
        warnings.push(format!("the time in the log is ahead of the system clock, ahead_secs={ahead}"));
    }
    let timeline = Timeline::start(clock.clone(), floor);
    let first = match store.current().is_copy {
        true => first_of_new_term(found.last_known, timeline.now())?,
        false => first_after_restart(found.last_known, found.lost_max, timeline.now())?,
    };
    let config = wal::Config {
        dataset_id: store.current().dataset_id,
        salt: Salt(store.current().salt),
        ..wal::Config::new(&settings, vfs.clone(), clock, random.next_id(), manual, index.halt())
    };
    let wal = Wal::open(config, found.tail, active, found.runs)?;
    let snapshot_bytes = snapshot.as_ref().map_or(0, SnapshotMeta::bytes);
    warnings.extend(small_disk(&*vfs, &settings, snapshot_bytes));
    warnings.append(&mut report.warnings);

    // If the log has no frames, the MANIFEST was written with the snapshot, or soon after it.
    let snapshot_at = found.snapshot_at.unwrap_or(stored_at);
    let snapshot_at = if snapshot.is_some() { snapshot_at } else { timeline.now() };
    let took = timeline.monotonic().saturating_sub(begun);
    let counters = Counters::default();
    counters.evictions.add(settings.eviction, Limit::AtStart, report.evicted);
    let format = AtomicU64::new(store.current().format_version().into());
    let core = Core {
        eviction: Mutex::new(settings.eviction),
        switching: Mutex::default(),
        following: Mutex::default(),
        config: ConfigCell::new(dataset_config),
        checkpointer: Checkpointer::new(store.current(), snapshot_at, found.bytes),
        scrubber: Scrubber::new(timeline.monotonic()),
        settings,
        vfs,
        index,
        wal: Arc::new(wal),
        timeline,
        random: Mutex::new(random),
        manifest: Some(Mutex::new(store)),
        counters,
        hits: Hits::default(),
        predictor: Default::default(),
        inflated: Default::default(),
        min_gain: MIN_GAIN_DEFAULT,
        consumer_keys: Default::default(),
        disk: Default::default(),
        removals: Removals::default(),
        is_archive,
        report: RecoveryReport { created, clock_ahead, took, warnings, ..report },
        scope: Mutex::new(scope),
        format,
        closed: AtomicBool::new(false),
        background,
        lock: Mutex::new(Some(lock)),
    };
    Ok((core, first))
}

/// Refuses a custom policy if the program provides none.
pub(crate) fn check_policy(eviction: Eviction, has_custom: bool) -> Result<()> {
    if eviction == Eviction::Custom && !has_custom {
        return Err(Error::invalid("the eviction policy custom needs a factory in the components"));
    }
    Ok(())
}

/// Locks the directory, after checking that it is new or an emberkeep data directory.
fn lock_directory(vfs: &dyn Vfs, data_dir: &Path) -> Result<Box<dyn DirLock>> {
    let failed =
        |what: &str, e| Error::io(format!("cannot {what} the data directory dir={}", data_dir.display()), e);
    match vfs.list(data_dir) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => {
            vfs.create_dir(data_dir).map_err(|e| failed("create", e))?;
            // The sync of the parent makes the name of the directory durable.
            let parent = data_dir.parent().filter(|p| !p.as_os_str().is_empty()).unwrap_or(Path::new("."));
            vfs.sync_dir(parent).map_err(|e| failed("create", e))?;
        }
        Err(e) => return Err(failed("read", e)),
        Ok(entries) => refuse_foreign(data_dir, entries.iter().map(|e| e.name.as_str()))?,
    }
    lock(vfs, data_dir, lock::Purpose::Write)
}

/// Refuses a directory that has no MANIFEST, but other content than an unfinished set-up.
fn refuse_foreign<'n>(data_dir: &Path, names: impl Iterator<Item = &'n str> + Clone) -> Result<()> {
    if names.clone().any(|name| MANIFESTS.contains(&name)) {
        return Ok(());
    }
    let ours = |name: &str| {
        [
            LOCK,
            WAL_DIR,
            SNAP_DIR,
            SET_DIR,
            LOST_DIR,
            EXPORT_DIR,
            ROLE_FILE,
            file_name::ORIGIN_FILE,
            file_name::RECOVERY_FILE,
            file_name::TIER_DIR,
        ]
        .contains(&name)
            || name.ends_with(TMP)
    };
    match names.clone().find(|name| !ours(name) && *name != LOST_AND_FOUND) {
        None => Ok(()),
        Some(name) => {
            let what = format!(
                "the directory is not empty and has no MANIFEST, so it belongs to something else dir={} holds={name}",
                data_dir.display()
            );
            Err(Error::new(ErrorKind::Unsupported, what))
        }
    }
}

/// The secret key of the hashes. It never changes in a data set, so the entries of one stripe are
/// together in a snapshot, and `SnapshotMeta::seen` can refer to parts of the hashes.
fn hash_key(manifest: &Manifest) -> [u8; 16] {
    let mut hasher = SipHasher13::new_with_key(&manifest.dataset_id);
    hasher.write(b"hash key");
    hasher.write(&manifest.salt.to_le_bytes());
    hasher.finish128().as_bytes()
}

fn load_or_create(
    vfs: &Arc<dyn Vfs>,
    data_dir: &Path,
    Purpose { of, new_format, .. }: Purpose,
    random: &mut Random,
) -> Result<(ManifestStore, bool, Vec<String>)> {
    if let Some((store, wrong)) = ManifestStore::load_any(vfs, data_dir)? {
        check_data_set(store.current(), data_dir, of)?;
        let warning =
            wrong.map(|w| format!("one generation of the MANIFEST was not whole, the other is used: {w}"));
        return Ok((store, false, warning.into_iter().collect()));
    }
    if of.is_some() {
        finish_setting_aside(&**vfs, data_dir)?;
    }
    refuse_orphans(&**vfs, data_dir)?;
    make_directories(&**vfs, data_dir)?;
    let is_copy = of.is_some();
    let DataSet { id, salt } = of.unwrap_or_else(|| DataSet::new(random));
    let features = version_bits(new_format);
    let manifest = Manifest {
        dataset_id: id,
        node_id: random.next_id(),
        salt,
        is_copy,
        features,
        ..Manifest::default()
    };
    Ok((ManifestStore::create(vfs, data_dir, manifest)?, true, Vec::new()))
}

/// Whether no frame was ever written here, and nothing was copied.
fn is_unused(vfs: &dyn Vfs, store: &ManifestStore, data_dir: &Path) -> Result<bool> {
    let manifest = store.current();
    let source = Source { vfs, data_dir, manifest };
    Ok(manifest.snapshot.is_none() && manifest.segments.is_empty() && source.log().list()?.is_empty())
}

/// Refuses a directory that holds another data set.
fn check_data_set(manifest: &Manifest, data_dir: &Path, of: Option<DataSet>) -> Result<()> {
    let here = DataSet { id: manifest.dataset_id, salt: manifest.salt };
    match of {
        Some(of) if of != here => {
            let what = "the directory holds another data set: use an empty directory for a new replica";
            let dir = data_dir.display();
            Err(Error::new(ErrorKind::Conflict, format!("{what} dir={dir} holds={here:?} wanted={of:?}")))
        }
        _ => Ok(()),
    }
}

fn make_directories(vfs: &dyn Vfs, data_dir: &Path) -> Result<()> {
    for dir in [WAL_DIR, SNAP_DIR, LOST_DIR, EXPORT_DIR] {
        match vfs.create_dir(&data_dir.join(dir)) {
            Err(e) if e.kind() != io::ErrorKind::AlreadyExists => {
                return Err(Error::io(format!("cannot create dir={}", data_dir.join(dir).display()), e));
            }
            _ => {}
        }
    }
    vfs.sync_dir(data_dir).map_err(|e| Error::io(format!("cannot sync dir={}", data_dir.display()), e))
}

/// Data without a MANIFEST is damage, not an empty directory.
fn refuse_orphans(vfs: &dyn Vfs, data_dir: &Path) -> Result<()> {
    for (dir, is_data) in [
        (WAL_DIR, (|name| file_name::parse_segment(name).is_some()) as fn(&str) -> bool),
        (SNAP_DIR, |name| file_name::parse_snapshot(name).is_some()),
        (SET_DIR, |name| name != LOST_AND_FOUND),
    ] {
        let dir = data_dir.join(dir);
        let entries = match vfs.list(&dir) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => continue,
            entries => entries.map_err(|e| Error::io(format!("cannot read dir={}", dir.display()), e))?,
        };
        if let Some(entry) = entries.iter().find(|e| is_data(&e.name)) {
            let what = format!(
                "the MANIFEST is missing and there is data holds={}",
                dir.join(&entry.name).display()
            );
            return Err(Error::corrupt(data_dir.join(MANIFESTS[0]), 0, what).with_lsns(1, u64::MAX));
        }
    }
    Ok(())
}
