//! The nodes that are joining this replica set, and the members that they replace. `replica_set::membership::newcomers` acts on
//! them.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use serde::{Deserialize, Serialize};

use super::ConfigStore;
use crate::{error::Result, node::blocking::run_blocking};

/// The plan of a set for one new member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Join {
    /// The HTTP address at which the new member answered.
    pub http: String,
    /// The members that leave when the new member follows the log.
    pub replaces: BTreeSet<u64>,
    /// No operator has named those members, so they stay if they return.
    pub only_if_gone: bool,
}

/// The joins, by the id of the new member.
pub(crate) type Joins = BTreeMap<u64, Join>;

impl ConfigStore {
    pub(crate) fn stored_joins(&self) -> Joins {
        self.cached_document().joins.clone()
    }

    /// Replaces the stored joins, and waits for the commit.
    ///
    /// # Errors
    /// The errors of a write.
    pub(crate) async fn store_joins(self: &Arc<Self>, joins: Joins) -> Result<()> {
        if self.stored_joins() == joins {
            return Ok(());
        }
        let config = self.clone();
        let store = move || {
            config.change_document(|document| {
                document.joins = joins;
                Ok(())
            })
        };
        let ((), barrier) = run_blocking(store).await?;
        self.log.wait_for(barrier).await.map(drop)
    }
}
