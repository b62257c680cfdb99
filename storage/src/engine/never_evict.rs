//! Decides which prefixes of keys are protected from eviction.
//!
//! They come from the configuration of the data set, so every copy protects the same keys before it can become a primary.
//!
//! Not here: how the configuration encodes them. The owner of the engine knows that.

use crate::index::prefixes::Prefixes;

/// Reads the protected prefixes from a configuration.
type PrefixesOf = fn(config: &[u8]) -> Vec<Vec<u8>>;

/// The sources of the protected prefixes.
#[derive(Clone, Debug, Default)]
pub(super) struct NeverEvict {
    pub prefixes_of: Option<PrefixesOf>,
    /// Prefixes that apply although no configuration has had them yet.
    pub unstored: Vec<Vec<u8>>,
}

impl NeverEvict {
    /// The prefixes that would apply with this configuration.
    pub(super) fn prefixes(&self, config: &[u8]) -> Prefixes {
        self.clone().adopt(config)
    }

    /// Returns the prefixes that apply from now on. A later configuration can remove those that this one has.
    pub(super) fn adopt(&mut self, config: &[u8]) -> Prefixes {
        let mut prefixes = self.prefixes_of.map(|prefixes_of| prefixes_of(config)).unwrap_or_default();
        self.unstored.retain(|prefix| !prefixes.contains(prefix));
        prefixes.extend_from_slice(&self.unstored);
        Prefixes::new(prefixes)
    }
}
