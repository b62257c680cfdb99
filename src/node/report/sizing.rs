//! The load of a replica set, and the size that its cluster should have.

use serde::{Deserialize, Serialize};

use super::finding::{Finding, Severity};
use crate::placement::autoscale::{Advice, Load};

/// The load and the advice that a primary reports to its followers and to the other sets.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Sizing {
    pub load: Load,
    /// Only the first set reports this field and the following ones.
    pub advice: Option<Advice>,
    pub is_automatic: bool,
    /// The number of wanted nodes, according to the map of `epoch`.
    pub wanted_nodes: usize,
    pub epoch: u64,
    pub set_size: usize,
    /// Why `--autoscale` has no effect.
    pub problem: Option<String>,
}

impl Sizing {
    pub(in crate::node) fn finding(&self) -> Option<Finding> {
        Some(
            Finding::new(Severity::Warn, "Safe, but autoscaling does not work.")
                .because(self.problem.as_ref()?),
        )
    }
}
