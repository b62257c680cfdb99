//! The format version of a data set.
//!
//! It stays 1, byte for byte, until it is upgraded. The MANIFEST is marked before the first byte of version 2 is written, followed
//! or copied, so an older release refuses the whole directory instead of a frame in it.

use crate::{
    engine::core::{Core, Engine},
    error::{Error, ErrorKind, Result},
    format::{FORMAT_VERSION, FORMAT_VERSION_MAX, manifest::COLLECTIONS},
    sync::Ordering,
};

impl Engine {
    /// The format version of the data directory. Without one it is the latest.
    pub fn format_version(&self) -> u16 {
        if self.core.is_upgraded() { FORMAT_VERSION_MAX } else { FORMAT_VERSION }
    }

    /// Allows collections, and logs partial writes of long strings as such. There is no way back: releases without collections cannot
    /// open the directory afterwards, or follow its log. Blocks for the disk; does nothing the second time.
    ///
    /// # Errors
    /// `Io`, `Halted`, `Closed`.
    pub fn upgrade_format(&self) -> Result<()> {
        self.core.upgrade_format()
    }
}

impl Core {
    #[inline]
    pub(crate) fn is_upgraded(&self) -> bool {
        self.is_upgraded.load(Ordering::Acquire)
    }

    /// # Errors
    /// `NeedsUpgrade`.
    pub(crate) fn check_upgraded(&self) -> Result<()> {
        let what = "collections need format version 2, and the data set has version 1";
        if self.is_upgraded() { Ok(()) } else { Err(Error::new(ErrorKind::NeedsUpgrade, what)) }
    }

    pub(crate) fn upgrade_format(&self) -> Result<()> {
        if self.is_upgraded() {
            return Ok(());
        }
        let mut store = self.lock_manifest()?;
        if store.current().features & COLLECTIONS == 0 {
            self.record(&mut store, |manifest| manifest.features |= COLLECTIONS)?;
        }
        self.is_upgraded.store(true, Ordering::Release);
        Ok(())
    }
}
