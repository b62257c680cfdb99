//! The last answers of the other sets. `crate::cluster::survey` asks them.

use std::time::Duration;

use super::Topology;
use crate::node::report::set_state::SetState;

/// How long a status waits for the first answer of a set.
const FIRST_ANSWER_MAX: Duration = Duration::from_secs(4);

impl Topology {
    /// The other sets that own slots. `None`: the set was not asked yet.
    pub(crate) fn other_sets(&self) -> Vec<(u16, Option<SetState>)> {
        let Some(placement) = self.joined_placement().filter(|_| !self.is_detached()) else {
            return vec![];
        };
        let answers = self.survey.answers();
        let others = placement
            .map
            .sets
            .iter()
            .filter(|(number, set)| **number != placement.own && !set.slots.is_empty());
        others.map(|(number, _)| (*number, answers.get(&Some(*number)).cloned())).collect()
    }

    /// Waits, just after a startup or a join, until every set was asked.
    pub(crate) async fn until_surveyed(&self) {
        let mut changes = self.survey.subscribe();
        let all = async {
            while self.other_sets().iter().any(|(_, state)| state.is_none()) {
                changes.changed().await.expect("the sender lives in this part");
            }
        };
        tokio::time::timeout(FIRST_ANSWER_MAX, all).await.ok();
    }
}
