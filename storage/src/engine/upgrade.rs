//! The format version of a data set.
//!
//! An engine writes two versions: that of the last release, so that it can take the data back, and the newest. The MANIFEST is marked
//! before any byte of a version is written, followed or copied, so an older release refuses the whole directory instead of a frame
//! in it.

use crate::{
    engine::core::{Core, Engine},
    error::{Error, Result},
    format::{
        FORMAT_VERSION_LATEST,
        manifest::{Manifest, version_bits},
    },
    sync::Ordering,
};

impl Engine {
    /// The format version of the data.
    pub fn format_version(&self) -> u16 {
        self.core.format_version()
    }

    /// Raises existing data to the newest format version, which new data has from the start. There is no way back: earlier releases
    /// cannot open the directory afterwards, or follow its log. Blocks for the disk; does nothing the second time.
    ///
    /// # Errors
    /// `Io`, `Halted`, `Closed`.
    pub fn upgrade_format(&self) -> Result<()> {
        self.core.upgrade_format_to(FORMAT_VERSION_LATEST)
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

    /// Raises the version while the engine opens. Unlike an upgrade, it keeps the rest of the MANIFEST, because the engine's time
    /// may still be rewound.
    pub(crate) fn raise_format_at_open(&self, version: u16) -> Result<()> {
        if version > self.format_version() && self.manifest.is_some() {
            let mut store = self.lock_manifest()?;
            let current = store.current().clone();
            store.commit(Manifest { features: current.features | version_bits(version), ..current })?;
        }
        self.format.fetch_max(version.into(), Ordering::Release);
        Ok(())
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
