//! Opens an engine in one of its roles.

use std::{sync::Arc, time::Duration};

use crate::{
    engine::{
        core::{Components, Core, Engine, Role, Running},
        maintenance::threads::Threads,
        never_evict::NeverEvict,
        recovery::{
            memory_only,
            open::{self, LimitsOf, Purpose},
        },
        replication::copy::DataSet,
        report::Progress,
        size_limits::{SizeLimits, SizesOf},
    },
    error::{Error, ErrorKind, Result},
    format::{FORMAT_VERSION_LATEST, FORMAT_VERSION_WRITTEN_MIN},
    index::{prefixes::Prefixes, share::ShareOf},
    lsn::Lsn,
    settings::{Eviction, Fsync, Scope, Settings},
    sync::Mutex,
    tier::TierSettings,
};

/// Gets the configuration of the data set, and whether the directory is a copy that has never been a primary.
pub type MustFit = fn(config: &[u8], is_copy: bool) -> bool;

/// Opens an engine with choices that [`Settings`] has no fields for.
#[derive(Clone, Debug, Default)]
pub struct OpenOptions {
    tier: Option<TierSettings>,
    share_of: Option<ShareOf>,
    never_evict: NeverEvict,
    sizes_of: Option<SizesOf>,
    must_fit: Option<MustFit>,
    min_gain: Option<u8>,
    new_format: Option<u16>,
}

impl OpenOptions {
    /// With a tier, reads outside of transactions may return [cold](crate::Entry::is_cold) entries. Opening fails with `Invalid` if
    /// the data that cannot spill exceeds its limit.
    #[must_use]
    pub fn tier(self, tier: Option<TierSettings>) -> OpenOptions {
        OpenOptions { tier, ..self }
    }

    /// As [`Engine::share_keys`], but before the first entry can expire.
    #[must_use]
    pub fn share_keys(self, share_of: ShareOf) -> OpenOptions {
        OpenOptions { share_of: Some(share_of), ..self }
    }

    /// Keys with a prefix that `prefixes_of` reads from the [configuration](Engine::config) expire, but are never evicted, in any
    /// namespace. With such prefixes, opening loads all data before it evicts any, and a change of them takes as long as
    /// [`Engine::set_scope`].
    #[must_use]
    pub fn never_evict(mut self, prefixes_of: fn(&[u8]) -> Vec<Vec<u8>>) -> OpenOptions {
        self.never_evict.prefixes_of = Some(prefixes_of);
        self
    }

    /// Protects these prefixes from the start, until [the configuration has them](Self::never_evict).
    #[must_use]
    pub fn never_evict_until_stored(mut self, prefixes: Vec<Vec<u8>>) -> OpenOptions {
        self.never_evict.unstored = prefixes;
        self
    }

    /// Lets the configuration of the data set raise [`Settings::max_key_bytes`] and [`Settings::max_value_bytes`]. `sizes_of` reads
    /// these two from it, and must depend on nothing else. Lower values are ignored. Longer keys need segments and a staging
    /// buffer of at least 64 KiB.
    #[must_use]
    pub fn size_limits(self, sizes_of: fn(config: &[u8]) -> (usize, usize)) -> OpenOptions {
        OpenOptions { sizes_of: Some(sizes_of), ..self }
    }

    /// Opening fails with `CacheFull` instead of evicting, if the data exceeds the limits and `must_fit` returns true.
    #[must_use]
    pub fn must_fit(self, must_fit: Option<MustFit>) -> OpenOptions {
        OpenOptions { must_fit, ..self }
    }

    /// A new value is stored compressed only if it shrinks by this percentage, which is clamped to 1 to 100. `None` means 30.
    #[must_use]
    pub fn compress_min_gain(self, percent: Option<u8>) -> OpenOptions {
        OpenOptions { min_gain: percent.map(|percent| percent.clamp(1, 100)), ..self }
    }

    /// The [format version](Engine::upgrade_format_to) that a primary gives a data set without frames, instead of the newest. It is
    /// clamped to the versions that this release writes.
    #[must_use]
    pub fn new_format(self, version: u16) -> OpenOptions {
        OpenOptions {
            new_format: Some(version.clamp(FORMAT_VERSION_WRITTEN_MIN, FORMAT_VERSION_LATEST)),
            ..self
        }
    }

    fn format_of_new_data(&self) -> u16 {
        self.new_format.unwrap_or(FORMAT_VERSION_LATEST)
    }

    /// Precedes the first frame of a primary.
    fn mark_format(&self, core: &Core) -> Result<()> {
        let is_new = core.report.last_lsn == Lsn::ZERO && core.report.snapshot.is_none();
        core.raise_format_at_open(if is_new { self.format_of_new_data() } else { FORMAT_VERSION_WRITTEN_MIN })
    }

    fn check_fit(&self, core: &Core) -> Result<()> {
        let would_evict = core.report.evicted > 0
            || core.index.budget().excess() > 0 && core.settings.eviction != Eviction::NoEviction;
        if let Some(must_fit) = self.must_fit.filter(|_| would_evict)
            && must_fit(&core.config.get().bytes, core.lock_manifest()?.current().is_copy)
        {
            return Err(Error::new(ErrorKind::CacheFull, "the data exceeds the limits"));
        }
        Ok(())
    }

    /// As [`Engine::open`], with a scope of eviction, and reports the progress of recovery.
    ///
    /// `revise` lets the configuration of the data set change the limits, the policy and the scope before anything is evicted, and
    /// returns how far the time of the data set is behind the system clock. It gets the configuration of the snapshot, and then the
    /// last one. If the data did not fit the first result and the second differs, the data is loaded again.
    ///
    /// # Errors
    /// As there.
    pub fn primary(
        &self,
        settings: Settings,
        scope: Scope,
        components: Components,
        progress: &dyn Fn(Progress),
        revise: &dyn Fn(&[u8], &mut Settings, &mut Scope) -> Duration,
    ) -> Result<Engine> {
        let core = match settings.fsync {
            Fsync::Off if self.tier.is_some() => {
                return Err(Error::invalid("a tier needs a log, and this engine keeps nothing on a disk"));
            }
            Fsync::Off => {
                let core = memory_only::open(settings, components)?;
                core.set_scope(scope);
                self.mark_format(&core)?;
                core
            }
            _ => {
                let purpose = Purpose {
                    role: Role::Primary,
                    of: None,
                    is_archive: false,
                    is_member: false,
                    new_format: self.format_of_new_data(),
                };
                let revised = |config: &[u8]| {
                    let (mut settings, mut scope) = (settings.clone(), scope);
                    let lag = revise(config, &mut settings, &mut scope);
                    ((settings, scope), lag)
                };
                let load = |never_evict: &dyn Fn(&[u8]) -> Prefixes, limits_of: LimitsOf<'_>| {
                    let (settings, components) = (settings.clone(), components.clone());
                    open::open(
                        settings,
                        components,
                        purpose,
                        self.tier.as_ref(),
                        never_evict,
                        limits_of,
                        progress,
                    )
                };
                let (mut core, mut first) =
                    load(&|config| self.never_evict.prefixes(config), &|config| revised(config).0)?;
                let (limits, lag) = revised(&core.config.get().bytes);
                // The log may protect keys that the snapshot did not.
                let prefixes = self.never_evict.prefixes(&core.config.get().bytes);
                let loaded_scope = *core.scope.lock().expect("no panic while it is copied");
                if core.report.evicted > 0 && !prefixes.is_empty()
                    || (&core.settings, loaded_scope) != (&limits.0, limits.1)
                {
                    // Evictions reach the log only when the run begins.
                    drop(core);
                    (core, first) = load(&|_| prefixes.clone(), &|_| limits.clone())?;
                }
                self.check_fit(&core)?;
                self.mark_format(&core)?;
                core.rewind_time(lag);
                let begun = core.begin_run(first);
                begun.map_err(|e| core.wal.halt().cause().cloned().unwrap_or(e))?;
                core.report.run = first;
                core
            }
        };
        let engine = Engine::new(core, self)?;
        engine.core.start_threads(&engine.running.threads)?;
        Ok(engine)
    }

    /// As [`Engine::open_replica`].
    ///
    /// # Errors
    /// As there.
    pub fn replica(
        &self,
        settings: Settings,
        components: Components,
        of: Option<DataSet>,
        progress: &dyn Fn(Progress),
    ) -> Result<Engine> {
        self.follower(settings, components, of, false, progress)
    }

    /// As [`replica`](Self::replica), for a member of a replica set. Loads all data even if it exceeds the memory limit: the set may
    /// have a higher one, and only its primary evicts.
    ///
    /// # Errors
    /// As there.
    pub fn member(
        &self,
        settings: Settings,
        components: Components,
        of: Option<DataSet>,
        progress: &dyn Fn(Progress),
    ) -> Result<Engine> {
        self.follower(settings, components, of, true, progress)
    }

    fn follower(
        &self,
        settings: Settings,
        components: Components,
        of: Option<DataSet>,
        is_member: bool,
        progress: &dyn Fn(Progress),
    ) -> Result<Engine> {
        if settings.fsync == Fsync::Off {
            return Err(Error::invalid("a replica needs a log, and this engine keeps nothing on a disk"));
        }
        // A copy takes a later version from its source.
        let new_format = FORMAT_VERSION_WRITTEN_MIN;
        let purpose = Purpose { role: Role::Replica, of, is_archive: false, is_member, new_format };
        self.copy(settings, components, purpose, progress)
    }

    /// Opens a replica or an archive.
    pub(super) fn copy(
        &self,
        settings: Settings,
        components: Components,
        purpose: Purpose,
        progress: &dyn Fn(Progress),
    ) -> Result<Engine> {
        let never_evict = |config: &[u8]| self.never_evict.prefixes(config);
        let limits_of = |_: &[u8]| (settings.clone(), Scope::default());
        let (core, _) = open::open(
            settings.clone(),
            components,
            purpose,
            self.tier.as_ref(),
            &never_evict,
            &limits_of,
            progress,
        )?;
        self.check_fit(&core)?;
        // An archive only holds the frames of others, and may be opened just to read it.
        if !purpose.is_archive {
            core.raise_format_at_open(FORMAT_VERSION_WRITTEN_MIN)?;
        }
        let store = core.lock_manifest()?;
        core.note_complete(&mut core.lock_following(), &store);
        drop(store);
        Engine::new(core, self)
    }
}

impl Engine {
    fn new(mut core: Core, options: &OpenOptions) -> Result<Engine> {
        core.min_gain = options.min_gain.unwrap_or(core.min_gain);
        core.config.sizes = SizeLimits::new(options.sizes_of, &core.config.get().bytes);
        core.config.never_evict = Mutex::new(options.never_evict.clone());
        core.apply_never_evict();
        let core = Arc::new(core);
        let running = Arc::new(Running { core: core.clone(), threads: Threads::default() });
        core.start_scrubber(&running.threads)?;
        core.start_spiller()?;
        let engine = Engine { core, running };
        options.share_of.into_iter().for_each(|share_of| engine.share_keys(share_of));
        Ok(engine)
    }
}
