//! Reading and replacing the configuration of the data set (`engine::config`).

use crate::{
    engine::{
        config::Config,
        core::{Core, Engine},
        ops::ack::{Commit, Gate},
    },
    error::{Error, Result},
    format::frame::Kind,
    index::share::ShareOf,
    limits::CONFIG_LEN_MAX,
    lsn::Lsn,
    settings::Level,
    wal::staging::{Body, Urgency},
};

#[doc(hidden)]
impl Engine {
    /// The configuration of the data set.
    pub fn config(&self) -> Config {
        self.core.config.get()
    }

    /// The LSN of [`config`](Self::config). One atomic load: a cheap way to notice a change.
    pub fn config_lsn(&self) -> Lsn {
        self.core.config.lsn()
    }

    /// Whether readers of this replica's log may already see frames after a configuration that [`config`](Self::config) does not
    /// return yet. That lasts for one sync.
    pub fn is_config_arriving(&self) -> bool {
        self.core.config.is_arriving()
    }

    /// The configuration, once it is committed.
    pub fn committed_config(&self) -> Gate<Config> {
        let config = self.config();
        let lsn = config.lsn;
        self.core.gate(config, lsn)
    }

    /// Restricts this data set to its share of the keys, which `share_of` reads from the configuration. Operations on other
    /// keys fail with `Elsewhere`. Call it once, before clients are served.
    pub fn share_keys(&self, share_of: ShareOf) {
        self.core.config.read_share_by(share_of);
        self.core.take_config(self.config());
    }

    /// The longest key in bytes: that of the settings, unless the configuration has [raised](crate::internal::OpenOptions::size_limits) it.
    pub fn max_key_bytes(&self) -> usize {
        self.core.config.sizes.key(&self.core.settings)
    }

    /// The longest value in bytes: that of the settings, unless the configuration has [raised](crate::internal::OpenOptions::size_limits) it.
    pub fn max_value_bytes(&self) -> usize {
        self.core.max_value_bytes()
    }

    /// The most bytes that one transaction may write.
    pub fn max_transaction_bytes(&self) -> usize {
        self.core.max_transaction_bytes()
    }

    /// Replaces the configuration of the data set. At most 256 KiB. Other nodes receive it with the frame. Outside a replica set it
    /// blocks while the log makes room.
    ///
    /// # Errors
    /// `Invalid` if it is too long. `NotPrimary`, `Overloaded`, `DiskFull`, `Halted`, `Closed`.
    pub fn set_config(&self, bytes: &[u8], level: Option<Level>) -> Result<Commit<()>> {
        self.core.set_config(bytes, level)
    }
}

impl Core {
    fn set_config(&self, bytes: &[u8], level: Option<Level>) -> Result<Commit<()>> {
        if bytes.len() > CONFIG_LEN_MAX {
            let what = "the configuration of the data set is too long";
            return Err(Error::invalid(format!("{what}, len={} max={CONFIG_LEN_MAX}", bytes.len())));
        }
        self.check_open()?;
        let level = self.level(level)?;
        let body = Body::copied(bytes);
        let mut permit = self.wal.admit_blocking(body.frame_len(), Urgency::Delete)?.at_level(level);
        let share = self.config.share(bytes);
        // A write to a key that is served elsewhere from now on is in the log before this frame, or it is refused.
        let mut stripes = self.index.lock_all();
        // Held while the frame is appended, so that the last frame is also the last content.
        let mut current = self.config.lock();
        let lsn = self.wal.append(&mut permit, Kind::Config, body, self.timeline.now());
        self.config.put(&mut current, Config { lsn, bytes: bytes.into() });
        stripes.iter_mut().for_each(|stripe| stripe.share.clone_from(&share));
        drop((current, stripes, permit));
        self.apply_never_evict();
        Ok(self.commit((), lsn, level))
    }

    /// Applies a configuration that came from another node or from the disk.
    pub(crate) fn take_config(&self, config: Config) {
        self.index.set_share(self.config.share(&config.bytes).as_ref());
        self.config.put(&mut self.config.lock(), config);
        self.apply_never_evict();
    }

    /// Protects the keys that the current configuration names. A change visits every entry, so it locks one stripe at a time.
    pub(crate) fn apply_never_evict(&self) {
        let mut never_evict = self.config.never_evict.lock().expect("no panic while the prefixes change");
        self.index.set_never_evict(&never_evict.adopt(&self.config.get().bytes));
    }
}
