//! The configuration of the data set: bytes that all its nodes share, apart from the entries.
//!
//! It contains the access rights, so it must be the same on every replica and in every backup, and it is never evicted,
//! flushed or scanned. Each change is one frame with the whole new content. Snapshots carry the last one. The engine
//! reads only whether it needs format version 2.
//!
//! After a crash the configuration is that of the last recovered frame. No change that was acknowledged as durable is
//! lost.

use std::sync::{Arc, OnceLock};

use crate::{
    engine::never_evict::NeverEvict,
    engine::size_limits::SizeLimits,
    format::manifest::ConfigMeta,
    index::share::{Share, ShareOf},
    lsn::Lsn,
    sync::{AtomicU64, Mutex, MutexGuard, Ordering},
};

/// The configuration of a data set at some moment. The default is that of a new one: empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Config {
    /// The frame that wrote it; zero if none has.
    pub lsn: Lsn,
    /// Its content.
    pub bytes: Arc<[u8]>,
}

/// Holds the current configuration.
#[derive(Debug, Default)]
pub(crate) struct ConfigCell {
    current: Mutex<Config>,
    /// Its LSN, readable without a lock.
    lsn: AtomicU64,
    /// Not zero while a replica has a newer one in its log, and has yet to apply it.
    arriving: AtomicU64,
    /// Reads from it which keys this data set serves.
    share_of: OnceLock<ShareOf>,
    pub(super) sizes: SizeLimits,
    /// Locked while the stripes get the protected prefixes, so that they end with those of the last configuration.
    pub(super) never_evict: Mutex<NeverEvict>,
}

impl ConfigCell {
    pub(super) fn new(config: Config) -> ConfigCell {
        ConfigCell {
            lsn: AtomicU64::new(config.lsn.0),
            current: Mutex::new(config),
            arriving: AtomicU64::new(0),
            share_of: OnceLock::new(),
            sizes: SizeLimits::default(),
            never_evict: Mutex::default(),
        }
    }

    /// The LSN of the last one.
    pub(super) fn lsn(&self) -> Lsn {
        Lsn(self.lsn.load(Ordering::Acquire))
    }

    pub(super) fn is_arriving(&self) -> bool {
        self.arriving.load(Ordering::Acquire) != 0
    }

    pub(super) fn set_arriving(&self, is_arriving: bool) {
        self.arriving.store(is_arriving.into(), Ordering::Release);
    }

    pub(super) fn get(&self) -> Config {
        self.lock().clone()
    }

    /// The share of the keys that this data set serves according to this configuration; `None` means all.
    pub(super) fn share(&self, bytes: &[u8]) -> Option<Arc<dyn Share>> {
        self.share_of.get().and_then(|share_of| share_of(bytes))
    }

    /// Sets the function that reads the share. Call it once.
    pub(super) fn read_share_by(&self, share_of: ShareOf) {
        self.share_of.set(share_of).expect("this is decided once");
    }

    /// While it is locked, no other thread replaces it.
    pub(super) fn lock(&self) -> MutexGuard<'_, Config> {
        self.current.lock().expect("no panic while it is copied")
    }

    pub(super) fn put(&self, current: &mut Config, config: Config) {
        self.sizes.update(&config.bytes);
        self.lsn.store(config.lsn.0, Ordering::Release);
        *current = config;
    }
}

impl Config {
    /// In the form that snapshots store.
    pub(crate) fn meta(&self) -> ConfigMeta {
        ConfigMeta { lsn: self.lsn.0, bytes: self.bytes.to_vec() }
    }

    /// Applies a frame behind a snapshot, unless the configuration in the snapshot is newer.
    pub(crate) fn replay(&mut self, lsn: Lsn, bytes: &[u8]) {
        if lsn > self.lsn {
            *self = Config { lsn, bytes: bytes.into() };
        }
    }
}

impl From<&ConfigMeta> for Config {
    fn from(meta: &ConfigMeta) -> Config {
        Config { lsn: Lsn(meta.lsn), bytes: meta.bytes.as_slice().into() }
    }
}
