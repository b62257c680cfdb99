//! The share of all keys that a data set serves, if the keys are spread over several data sets.
//!
//! Each stripe has a reference to the share. All stripes are locked while it changes, so the change has one position in the
//! order of every key.
//!
//! Not here: how keys are spread. The owner of the engine knows that.

use std::{fmt, sync::Arc};

/// Decides which keys are served here.
pub trait Share: fmt::Debug + Send + Sync {
    /// Whether this data set serves the key, in every namespace.
    fn has(&self, key: &[u8]) -> bool;

    /// Whether keys are moving to or from another data set. Then a flush is refused: moving keys would survive it, or be lost.
    fn is_changing(&self) -> bool;

    /// Whether the keys mirror those of another server. Then nothing expires or is evicted, and only transactions that
    /// [import](crate::Transaction::import) may write.
    fn is_importing(&self) -> bool {
        false
    }
}

/// Reads the share from the configuration of the data set. `None`: it serves all keys. Must depend on nothing else, so that
/// every copy of the data set has the same share.
pub(crate) type ShareOf = fn(config: &[u8]) -> Option<Arc<dyn Share>>;

/// Chooses keys, whatever their namespace.
pub type Chosen = Arc<dyn Fn(&[u8]) -> bool + Send + Sync>;
