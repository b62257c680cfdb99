//! The state of an open engine, and the checks that all operations share.
//!
//! The files beside this one add the use cases to [`Engine`] and [`Core`].

use std::{
    fmt,
    sync::{Arc, OnceLock},
};

use crate::{
    clock::{Clock, SystemClock, Timeline},
    engine::{
        config::ConfigCell,
        counters::Counters,
        inflated::InflatedCache,
        maintenance::{
            checkpointer::Checkpointer, disk_gauges::DiskGauges, scrubber::Scrubber, threads::Threads,
        },
        ops::hits::Hits,
        predictor::Predictor,
        removal::Removals,
        report::RecoveryReport,
    },
    error::{Error, ErrorKind, Result},
    evict::PolicyFactory,
    format::{op::Key, payload::Payload},
    index::{Index, share::Chosen},
    lsn::Lsn,
    manifest::ManifestStore,
    random::{Random, os_seed},
    settings::{Eviction, Fsync, Level, Scope, Settings},
    sync::{AtomicBool, AtomicU64, Mutex, Ordering},
    vfs::{DirLock, Vfs, os::OsVfs},
    wal::Wal,
};

/// How background work runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Background {
    /// Threads of the engine.
    Threads,
    /// The caller drives [`Engine::step`], and a waiting caller commits inline. For repeatable tests.
    Manual,
}

/// The disk, the clock, the randomness and the threads that an engine uses.
#[derive(Clone, Debug)]
pub struct Components {
    /// The file system.
    pub vfs: Arc<dyn Vfs>,
    /// The clocks.
    pub clock: Arc<dyn Clock>,
    /// Randomness. Secret: hash keys and salts come from it.
    pub seed: [u8; 32],
    /// How background work runs.
    pub background: Background,
    /// Creates the policy of `Eviction::Custom`, which is refused without it.
    pub policy: Option<PolicyFactory>,
}

impl Components {
    /// The operating system: its files, its clocks, its random numbers, and threads.
    ///
    /// # Errors
    /// `Io` if the system returns no random bytes.
    pub fn os() -> Result<Components> {
        let seed = os_seed().map_err(|e| Error::io("cannot get random bytes", e))?;
        Ok(Components {
            vfs: Arc::new(OsVfs),
            clock: Arc::new(SystemClock),
            seed,
            background: Background::Threads,
            policy: None,
        })
    }
}

/// The role of a node for its data set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// It writes, expires and evicts.
    Primary,
    /// It serves reads and writes no frame of its own.
    Replica,
}

/// An open data directory. Cheap to clone; all clones are the same engine.
///
/// ```
/// use emberkeep_storage::{Components, Engine, Settings, Write};
///
/// let dir = tempfile::tempdir()?;
/// let settings = Settings { segment_bytes: 1 << 20, ..Settings::new(dir.path().join("data")) };
/// let engine = Engine::open(settings.clone(), Components::os()?)?;
///
/// let put = engine.put("user:123", Write::new(b"John Doe"))?.wait()?;
/// assert_eq!(engine.get("user:123").wait()?.unwrap().version(), put.lsn.0);
/// engine.close()?;
///
/// // Closed or killed: what was acknowledged is there.
/// let engine = Engine::open(settings, Components::os()?)?;
/// assert_eq!(engine.get("user:123").wait()?.unwrap().value()?[..], *b"John Doe");
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug)]
pub struct Engine {
    pub(crate) core: Arc<Core>,
    pub(super) running: Arc<Running>,
}

/// Closes the engine when its last clone is dropped. The core cannot do that, because the threads
/// hold it too.
#[derive(Debug)]
pub(super) struct Running {
    pub(super) core: Arc<Core>,
    pub(super) threads: Threads,
}

/// What the use cases and the threads share.
pub(crate) struct Core {
    pub(super) settings: Settings,
    /// The policy in force.
    pub(super) eviction: Mutex<Eviction>,
    /// The scope in force.
    pub(super) scope: Mutex<Scope>,
    /// Held while the policy is switched, and while the index is loaded again.
    pub(super) switching: Mutex<()>,
    pub(super) vfs: Arc<dyn Vfs>,
    pub(super) index: Index,
    pub(crate) wal: Arc<Wal>,
    pub(super) timeline: Timeline,
    /// For the ids of runs.
    pub(super) random: Mutex<Random>,
    /// `None` if there is no log.
    pub(super) manifest: Option<Mutex<ManifestStore>>,
    pub(super) config: ConfigCell,
    pub(super) checkpointer: Checkpointer,
    pub(super) disk: DiskGauges,
    pub(super) scrubber: Scrubber,
    /// Held while frames of a primary are appended and not applied yet.
    pub(super) following: Mutex<Following>,
    pub(super) counters: Counters,
    /// A sample of the keys that readers ask for.
    pub(super) hits: Hits,
    pub(super) predictor: Predictor,
    pub(super) inflated: InflatedCache,
    /// The minimum gain of compression in percent.
    pub(super) min_gain: u8,
    pub(super) consumer_keys: OnceLock<Chosen>,
    pub(super) removals: Removals,
    /// Only the files matter: the index stays empty and is never read.
    pub(super) is_archive: bool,
    pub(super) report: RecoveryReport,
    /// The format version in the MANIFEST.
    pub(super) format: AtomicU64,
    pub(super) closed: AtomicBool,
    pub(super) background: Background,
    pub(super) lock: Mutex<Option<Box<dyn DirLock>>>,
}

/// What a replica knows about its own copy of the data.
#[derive(Debug, Default)]
pub(crate) struct Following {
    /// The end of a copied snapshot: reads are refused until that frame is applied. Zero if none is awaited.
    pub(super) complete_at: Lsn,
    /// How often this member of a replica set had lost frames when its index was last loaded.
    pub(super) losses: u64,
    /// An empty list for decoded frames. A new one would cost a fault per page.
    pub(super) spare: Vec<(Lsn, Payload<'static>)>,
}

/// Without what is secret: salts and hash keys.
impl fmt::Debug for Core {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Core")
            .field("settings", &self.settings)
            .field("report", &self.report)
            .finish_non_exhaustive()
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        if let Err(e) = self.core.close(&self.threads) {
            tracing::warn!(error = %e, "the engine was not closed cleanly");
        }
    }
}

impl Core {
    /// False with `Fsync::Off`: nothing is on a disk.
    pub(super) fn has_log(&self) -> bool {
        self.manifest.is_some()
    }

    /// The eviction policy in force.
    pub(super) fn eviction(&self) -> Eviction {
        *self.eviction.lock().expect("no panic while it is copied")
    }

    pub(super) fn check_open(&self) -> Result<()> {
        self.wal.halt().check()?;
        if self.closed.load(Ordering::SeqCst) {
            return Err(Error::new(ErrorKind::Closed, "the engine is closed"));
        }
        Ok(())
    }

    pub(super) fn check_key(&self, key: Key<'_>) -> Result<()> {
        let max = self.config.sizes.key(&self.settings);
        match key.bytes.len() {
            0 => Err(Error::new(ErrorKind::EmptyKey, "the key is empty, it needs at least one byte")),
            len if len > max => {
                let what = format!("the key is longer than the limit, len={len} max={max}");
                Err(Error::new(ErrorKind::KeyTooLong, what))
            }
            _ => Ok(()),
        }
    }

    #[inline]
    pub(super) fn max_value_bytes(&self) -> usize {
        self.config.sizes.value(&self.settings)
    }

    #[inline]
    pub(super) fn max_transaction_bytes(&self) -> usize {
        self.config.sizes.transaction(&self.settings)
    }

    /// Refuses a string, or a name or value in a collection, of this length.
    pub(super) fn check_value_len(&self, len: usize) -> Result<()> {
        self.check_len("value", len, self.max_value_bytes())
    }

    pub(super) fn check_len(&self, what: &str, len: usize, max: usize) -> Result<()> {
        if len > max {
            return Err(Error::new(
                ErrorKind::ValueTooLong,
                format!("the {what} is longer than the limit, len={len} max={max}"),
            ));
        }
        Ok(())
    }

    /// The level at which to acknowledge.
    pub(super) fn level(&self, asked: Option<Level>) -> Result<Level> {
        let usual = self.settings.fsync.level();
        match asked {
            Some(level) if level > usual && self.settings.fsync == Fsync::Off => {
                Err(Error::invalid("this engine keeps nothing on a disk, so no write can reach one"))
            }
            Some(level) if level < usual && !self.settings.allow_downgrade => {
                let what = format!(
                    "this engine acknowledges at level {usual:?} and allows no less, asked={level:?}"
                );
                Err(Error::invalid(what.to_lowercase()))
            }
            level => Ok(level.unwrap_or(usual)),
        }
    }
}
