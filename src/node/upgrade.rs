//! Upgrades the format of the data set.

use super::{Node, error::{Error, Result}, run_blocking};

impl Node {
    /// Allows collections.
    pub(crate) async fn upgrade_format(&self) -> Result<()> {
        let engine = self.engine.clone();
        run_blocking(move || engine.upgrade_format().map_err(Error::from_engine)).await
    }
}
