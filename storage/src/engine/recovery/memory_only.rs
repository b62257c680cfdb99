//! Opening an engine that has no log: nothing is read, nothing is written, and nothing survives.
//!
//! It is the same engine over a log that numbers frames and forgets them ([`Wal::discarding`]). No file and
//! no directory is touched.

use std::{sync::Arc, time::Duration};

use crate::{
    clock::{Timeline, UnixMillis},
    engine::{
        config::ConfigCell,
        core::{Background, Components, Core},
        counters::Counters,
        maintenance::{checkpointer::Checkpointer, scrubber::Scrubber},
        ops::hits::Hits,
        recovery::open::check_policy,
        removal::Removals,
        report::RecoveryReport,
    },
    error::Result,
    format::manifest::Manifest,
    index::Index,
    random::Random,
    settings::Settings,
    sync::{AtomicBool, AtomicU64, Mutex},
    wal::{self, Wal},
};

pub(crate) fn open(settings: Settings, components: Components) -> Result<Core> {
    settings.validate()?;
    check_policy(settings.eviction, components.policy.is_some())?;
    let Components { vfs, clock, seed, background, policy } = components;
    let mut random = Random::from_seed(seed);
    let cores = crate::engine::maintenance::threads::cores();
    let index = Index::new(&settings, &random.next_id(), cores, policy);
    let manual = background == Background::Manual;
    let config =
        wal::Config::new(&settings, vfs.clone(), clock.clone(), random.next_id(), manual, index.halt());
    Ok(Core {
        eviction: Mutex::new(settings.eviction),
        switching: Mutex::default(),
        following: Mutex::default(),
        config: ConfigCell::default(),
        checkpointer: Checkpointer::new(&Manifest::default(), UnixMillis(0), 0),
        scrubber: Scrubber::new(Duration::ZERO),
        settings,
        vfs,
        index,
        wal: Arc::new(Wal::discarding(config, wal::run::first_without_disk(0, &mut random))),
        timeline: Timeline::start(clock, UnixMillis(0)),
        random: Mutex::new(random),
        manifest: None,
        counters: Counters::default(),
        hits: Hits::default(),
        predictor: Default::default(),
        inflated: Default::default(),
        min_gain: crate::compress::MIN_GAIN_DEFAULT,
        consumer_keys: Default::default(),
        disk: Default::default(),
        removals: Removals::default(),
        is_archive: false,
        report: RecoveryReport { created: true, ..RecoveryReport::default() },
        scope: Mutex::default(),
        format: AtomicU64::new(crate::format::FORMAT_VERSION_WRITTEN_MIN.into()),
        closed: AtomicBool::new(false),
        background,
        lock: Mutex::new(None),
    })
}
