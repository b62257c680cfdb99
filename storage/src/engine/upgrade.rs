//! The format version of a data set.
//!
//! Data stays byte for byte version 1 until upgraded. The MANIFEST is marked before any byte of a version is written, followed
//! or copied, so an older release refuses the whole directory instead of a frame in it.

use crate::{
    engine::core::{Core, Engine},
    error::{Error, ErrorKind, Result},
    format::{FORMAT_VERSION_COLLECTIONS, FORMAT_VERSION_LATEST, manifest::version_bits},
    sync::Ordering,
};

impl Engine {
    /// The format version of the data directory. An engine without a directory begins at 2.
    pub fn format_version(&self) -> u16 {
        self.core.format_version()
    }

    /// Allows collections, and logs partial writes of long strings as such. There is no way back: releases without collections cannot
    /// open the directory afterwards, or follow its log. Blocks for the disk; does nothing the second time.
    ///
    /// # Errors
    /// `Io`, `Halted`, `Closed`.
    pub fn upgrade_format(&self) -> Result<()> {
        self.core.upgrade_format()
    }

    /// As [`upgrade_format`](Self::upgrade_format), to any version. Never lowers it.
    ///
    /// # Errors
    /// Also `Invalid` above [`FORMAT_VERSION_LATEST`].
    pub fn upgrade_format_to(&self, version: u16) -> Result<()> {
        self.core.upgrade_format_to(version)
    }
}

impl Core {
    pub(crate) fn format_version(&self) -> u16 {
        self.format.load(Ordering::Acquire) as u16
    }

    /// Whether the data set may hold collections.
    #[inline]
    pub(crate) fn is_upgraded(&self) -> bool {
        self.format_version() >= FORMAT_VERSION_COLLECTIONS
    }

    /// # Errors
    /// `NeedsUpgrade`.
    pub(crate) fn check_upgraded(&self) -> Result<()> {
        let what = "collections need format version 2, and the data set has version 1";
        if self.is_upgraded() { Ok(()) } else { Err(Error::new(ErrorKind::NeedsUpgrade, what)) }
    }

    pub(crate) fn upgrade_format(&self) -> Result<()> {
        self.upgrade_format_to(FORMAT_VERSION_COLLECTIONS)
    }

    pub(crate) fn upgrade_format_to(&self, version: u16) -> Result<()> {
        if version > FORMAT_VERSION_LATEST {
            return Err(Error::invalid(format!(
                "format version {version} is newer than {FORMAT_VERSION_LATEST}"
            )));
        }
        if version > self.format_version() && self.manifest.is_some() {
            self.record(&mut *self.lock_manifest()?, |manifest| manifest.features |= version_bits(version))?;
        }
        self.format.fetch_max(version.into(), Ordering::Release);
        Ok(())
    }
}
