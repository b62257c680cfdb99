//! The groups that have left the staging buffer, and are not written yet.
//!
//! Usually the committer takes one group, and writes it before it takes the next. A leader may propose further groups while the
//! committer waits for a majority. They are agreed on, written, or lost in order.

use std::collections::VecDeque;

use crate::{
    agreement::{Agree, unconfirmed},
    error::Result,
    lsn::Lsn,
    wal::staging::Group,
};

/// A group on its way to the log.
#[derive(Debug)]
pub(crate) struct Taken {
    pub group: Group,
    /// The outcome of its proposal; `None` if it needs no majority.
    proposed: Option<Result<()>>,
}

impl Taken {
    /// Blocks until a majority has the group, if it needs one.
    ///
    /// # Errors
    /// `Unconfirmed` if this node cannot learn whether one has it.
    pub(crate) fn wait(&mut self, agreement: Option<&dyn Agree>) -> Result<()> {
        let Some(proposed) = self.proposed.take() else { return Ok(()) };
        proposed?;
        agreement.ok_or_else(unconfirmed)?.wait(self.group.last)
    }
}

/// The pipeline's lock is held from taking a group until that is proposed, so proposals have the order of the log.
#[derive(Debug, Default)]
pub(crate) struct Pipeline {
    pub waiting: VecDeque<Taken>,
    /// The last frame that was proposed, and is not lost.
    pub proposed: Lsn,
}

impl Pipeline {
    /// Adds the next group. A leader passes its `agreement`, to which the group is proposed.
    pub(crate) fn push(&mut self, group: Group, agreement: Option<&dyn Agree>) {
        let proposed = agreement.filter(|_| group.frames > 0).map(|agreement| {
            self.proposed = group.last;
            agreement.propose(group.last, group.frame_bytes())
        });
        self.waiting.push_back(Taken { group, proposed });
    }

    /// Gives up all groups.
    pub(crate) fn clear(&mut self) -> Vec<Group> {
        std::mem::take(self).waiting.into_iter().map(|taken| taken.group).collect()
    }
}
