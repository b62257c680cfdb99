//! The order in which the log tries to replace the emergency segment, once deletes have begun to use it.
//!
//! The preparer and the checkpointer take turns, so neither takes the space that the other needs. A delete is refused only if both have
//! tried since the last frame, because each frame may have made the snapshot smaller.

use crate::lsn::Lsn;

/// The next step towards a new emergency segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Renewal {
    /// A segment, if it leaves room for the snapshot.
    Segment,
    /// A snapshot, without the usual pause.
    Snapshot,
    /// A segment from any free space, after a snapshot of the log up to this frame was tried.
    LastResort(Lsn),
    /// That has failed too. The preparer keeps trying.
    Failed(Lsn),
}

impl Renewal {
    /// Whether the snapshot has yet to be tried.
    pub(super) fn awaits_snapshot(self) -> bool {
        matches!(self, Renewal::Segment | Renewal::Snapshot)
    }

    /// No segment could be prepared. An attempt counts only for the step at which it has `begun`.
    pub(super) fn segment_failed(&mut self, begun: Renewal) {
        *self = match *self {
            step if step != begun => step,
            Renewal::Segment => Renewal::Snapshot,
            Renewal::LastResort(last) => Renewal::Failed(last),
            step => step,
        };
    }

    /// A snapshot of the log up to `last` was tried.
    pub(crate) fn snapshot_tried(&mut self, last: Lsn) {
        if *self == Renewal::Snapshot {
            *self = Renewal::LastResort(last);
        }
    }

    /// A delete has found no room behind the frame `last`. Returns whether it should wait, and starts over if that may help.
    pub(super) fn keep_trying(&mut self, last: Lsn) -> bool {
        match *self {
            Renewal::Failed(tried) if tried == last => return false,
            Renewal::Failed(_) => *self = Renewal::Segment,
            _ => {}
        }
        true
    }
}
