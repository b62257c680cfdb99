//! The progress of a copy on the node that receives it, from its first request until it follows the live log.

use std::time::Duration;

use emberkeep_storage::Lsn;
use tokio::time::Instant;

use crate::node::{
    Node,
    operations::{Kind, Progress},
};

/// A node that is at most this far behind its source follows the live log.
const LIVE_WITHIN: Duration = Duration::from_millis(300);
/// A shorter round says little about whether the lag grows.
const ROUND_MIN: Duration = Duration::from_secs(3);
/// After this many failures, the work of the source on another snapshot is no progress.
const SNAPSHOT_FAILURES_MAX: u32 = 3;

/// Reports a copy as an operation. The report outlives failed attempts.
pub(super) struct Copying {
    progress: Progress,
    /// The bytes of the snapshot that have arrived, and those of the log since.
    snapshot_bytes: u64,
    log_bytes: u64,
    /// The last snapshot progress that the source reported.
    snapshot_steps: Option<u64>,
    snapshot_failures: u32,
    lacks_room: bool,
    has_failed: bool,
    round: Option<Round>,
    /// The duration of the round before.
    last_round: Option<Duration>,
}

/// The time from an announcement of the source's last frame until that frame is here. Rounds get shorter if the copy converges.
struct Round {
    until: Lsn,
    begun: Instant,
    /// The last frame and the bytes of the log at that time.
    from: (Lsn, u64),
}

impl Copying {
    pub(super) fn begin(node: &Node) -> Copying {
        Copying {
            progress: node
                .monitor()
                .operations
                .begin(Kind::Copy, format!("copying the data to node {}", node.log().name())),
            snapshot_bytes: 0,
            log_bytes: 0,
            snapshot_steps: None,
            snapshot_failures: 0,
            lacks_room: false,
            has_failed: false,
            round: None,
            last_round: None,
        }
    }

    /// Whether the last attempt has failed, and nothing has advanced since.
    pub(super) fn has_failed(&self) -> bool {
        self.has_failed
    }

    pub(super) fn lacks_room(&self) -> bool {
        self.lacks_room
    }

    /// Notes work that stores no bytes: a part of a long frame has arrived, or a block was loaded.
    pub(super) fn step(&self) {
        if !self.lacks_room {
            self.progress.advance();
        }
    }

    /// Notes that the source still prepares its snapshot. It is trusted until its lease reports `steps`.
    pub(super) fn waited_for_snapshot(&mut self, steps: Option<u64>) {
        let has_advanced = std::mem::replace(&mut self.snapshot_steps, steps) != steps || steps.is_none();
        if has_advanced && !self.lacks_room && self.snapshot_failures < SNAPSHOT_FAILURES_MAX {
            self.resume();
        }
    }

    pub(super) fn stored_snapshot(&mut self, done: u64, total: u64) {
        (self.snapshot_bytes, self.log_bytes, self.snapshot_failures) = (done, 0, 0);
        (self.round, self.last_round) = (None, None);
        self.progress.set_bytes(done, Some(total - done));
        self.resume();
    }

    pub(super) fn stored_log(&mut self, bytes: u64) {
        self.log_bytes += bytes;
        if self.round.is_none() {
            self.progress.set_bytes(self.snapshot_bytes + self.log_bytes, None);
        }
        self.resume();
    }

    fn resume(&mut self) {
        self.progress.advance();
        if std::mem::take(&mut self.has_failed) {
            self.lacks_room = false;
            self.progress.unblock();
        }
    }

    /// Notes a failed request. A lack of room stays the reported cause, because it needs the operator.
    pub(super) fn failed(&mut self, why: &str, is_for_snapshot: bool) {
        self.snapshot_failures += u32::from(is_for_snapshot);
        (self.has_failed, self.round, self.last_round) = (true, None, None);
        if !self.lacks_room {
            self.progress.block(why, None);
        }
    }

    pub(super) fn found_no_room(&mut self, why: &str) {
        (self.has_failed, self.lacks_room) = (true, true);
        let remedy = "The node keeps its old data. Free or add space on its disk, or, if other nodes have all data, restart it \
                      with an empty directory";
        self.progress.block(format!("{why}. {remedy}"), None);
    }

    /// Notes the last frame of the source, and that of this node. Returns whether this node follows the live log.
    pub(super) fn announced(&mut self, last: Lsn, own: Lsn) -> bool {
        let left = self.round.as_ref().and_then(|round| round.bytes_left(last, (own, self.log_bytes)));
        self.progress.set_bytes(self.snapshot_bytes + self.log_bytes, left);
        let took = self.round.as_ref().map(|round| round.begun.elapsed());
        let falls_behind = took.zip(self.last_round).is_some_and(|(now, before)| now > before.max(ROUND_MIN));
        if falls_behind {
            let why = "writes arrive faster than the node copies them: slow the writers, or give it a faster link or disk";
            self.progress.block(why, None);
        }
        if self.round.as_ref().is_some_and(|round| own < round.until) {
            return false;
        }
        if !falls_behind && !self.has_failed {
            self.progress.unblock();
        }
        self.last_round = took;
        self.round = Some(Round { until: last, begun: Instant::now(), from: (own, self.log_bytes) });
        own >= last || took.is_some_and(|took| took <= LIVE_WITHIN)
    }
}

impl Round {
    /// Estimates the bytes up to `last` from the frames of this round. The LSNs of different terms cannot be subtracted.
    fn bytes_left(&self, last: Lsn, (own, bytes): (Lsn, u64)) -> Option<u64> {
        let per_frame = (bytes - self.from.1).checked_div(own.0.saturating_sub(self.from.0.0))?;
        (last.term() == self.from.0.term()).then(|| per_frame.saturating_mul(last.0.saturating_sub(own.0)))
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    /// Copies for up to a minute from a source that is 500 frames ahead, and writes 100 a second. Returns the lag at the end.
    async fn chase(copying: &mut Copying, frames_per_second: u64) -> u64 {
        let (mut last, mut own) = (500, 0);
        while !copying.announced(Lsn(last), Lsn(own)) && last < 6500 {
            sleep(Duration::from_millis(100)).await;
            (last, own) = (last + 10, last.min(own + frames_per_second / 10));
            copying.stored_log(1000);
        }
        last - own
    }

    #[tokio::test(start_paused = true)]
    async fn a_copy_reaches_the_live_log_or_reports_that_the_writers_are_faster() {
        let node = Node::simulated();
        assert!(chase(&mut Copying::begin(&node), 120).await <= 30);
        let mut copying = Copying::begin(&node);
        chase(&mut copying, 80).await;
        let operation = node.monitor().own_operations().remove(0);
        assert!(operation.stalled && operation.problem.unwrap().contains("writes arrive faster"));
    }

    #[tokio::test(start_paused = true)]
    async fn waiting_for_a_snapshot_is_progress_only_while_it_advances_and_there_is_room() {
        let mut copying = Copying::begin(&Node::simulated());
        for (steps, has_room, is_progress) in
            [(1, true, true), (1, true, false), (2, true, true), (3, false, false)]
        {
            if !has_room {
                copying.found_no_room("full");
            }
            sleep(Duration::from_secs(2)).await;
            copying.waited_for_snapshot(Some(steps));
            assert_eq!(copying.progress.idle().is_zero(), is_progress, "steps={steps}");
        }
    }
}
