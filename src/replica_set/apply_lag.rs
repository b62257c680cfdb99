//! Holds producers back while the followers that a quorum needs are far behind in applying committed groups.
//!
//! Other files can fill the disk of a follower at any moment, and the primary learns of that only from a later report. The follower
//! then stores further entries in the reserved files of its ledger. This limit keeps the writes in between so few that they fit
//! there, and leave room for deletes and consumers: [`LAG_BYTES_MAX`], and the staging buffer of the engine.
//!
//! Not here: the refusal of producers once the primary knows that the disks are full (`health::polling`), and the reserve for a long
//! write ([`Engine::set_quorum_reserve`]).

use std::collections::VecDeque;

use emberkeep_storage::{Engine, Lsn};
use tokio::{sync::watch, time::sleep};

use super::timing::REPORT_EARLY_AFTER;
use crate::sync::Mutex;

/// Producers wait once the lag reaches this many bytes.
const LAG_BYTES_MAX: u64 = 8 << 20;
/// At this lag, reports are requested early, so that producers rarely wait for one.
const LAG_BYTES_HIGH: u64 = LAG_BYTES_MAX / 4;

/// The groups that this member has committed as the primary, and that its followers are not known to have applied.
#[derive(Debug)]
pub(super) struct ApplyLag {
    engine: Engine,
    state: Mutex<State>,
    is_high: watch::Sender<bool>,
}

#[derive(Debug, Default)]
struct State {
    /// The last frame and the length of each group, oldest first.
    groups: VecDeque<(Lsn, u64)>,
    bytes: u64,
    /// Groups are counted only while enough followers report their progress and have a disk.
    is_limited: bool,
    holds_producers: bool,
}

impl ApplyLag {
    pub(super) fn new(engine: Engine) -> ApplyLag {
        ApplyLag { engine, state: Mutex::default(), is_high: watch::Sender::new(false) }
    }

    /// Counts a committed group that ends with the frame `last`.
    pub(super) fn note_committed(&self, last: Lsn, len: usize) {
        let mut state = self.state.lock();
        if state.is_limited {
            state.groups.push_back((last, len as u64));
            state.bytes += len as u64;
            self.enforce(&mut state);
        }
    }

    /// Notes the last frame that enough followers have applied. `None` lifts the limit.
    pub(super) fn note_applied(&self, applied: Option<Lsn>) {
        let mut state = self.state.lock();
        state.is_limited = applied.is_some();
        while let Some((_, len)) =
            state.groups.pop_front_if(|(last, _)| applied.is_none_or(|upto| *last <= upto))
        {
            state.bytes -= len;
        }
        self.enforce(&mut state);
    }

    fn enforce(&self, state: &mut State) {
        let (holds, is_high) = (state.bytes >= LAG_BYTES_MAX, state.bytes >= LAG_BYTES_HIGH);
        if std::mem::replace(&mut state.holds_producers, holds) != holds {
            self.engine.hold_producers(holds);
        }
        self.is_high.send_if_modified(|was_high| std::mem::replace(was_high, is_high) != is_high);
    }

    pub(super) fn holds_producers(&self) -> bool {
        self.state.lock().holds_producers
    }

    /// Resolves when the next report should not wait for its usual time.
    pub(super) async fn wants_report(&self) {
        // The sender lives as long as `self`, so the wait cannot fail.
        drop(self.is_high.subscribe().wait_for(|is_high| *is_high).await);
        sleep(REPORT_EARLY_AFTER).await;
    }
}
