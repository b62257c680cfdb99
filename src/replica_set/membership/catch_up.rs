//! Measures, on the primary, whether a new member gets closer to the live log.

use tokio::time::Instant;

use crate::{
    node::operations::{Kind, Operation, Progress, UNDO_AFTER},
    replica_set::{health::view::Facts, timing::COPY_ACTIVE_WITHIN},
};

/// The progress of one new member.
#[derive(Debug)]
pub(super) struct CatchUp {
    pub progress: Progress,
    /// The last entry that it has stored, and the last frame that it has applied.
    reached: (Option<u64>, u64),
    bytes_done: u64,
    /// The frames that it lacked when the current period of [`UNDO_AFTER`] began, and that time.
    gap: Option<(u64, Instant)>,
    /// For how many periods in a row that gap has not shrunk.
    outrun_for: u32,
}

impl CatchUp {
    pub(super) fn new(progress: Progress) -> CatchUp {
        CatchUp { progress, reached: (None, 0), bytes_done: 0, gap: None, outrun_for: 0 }
    }

    /// Notes the progress of a member that does not follow the log yet. Returns what holds it up.
    pub(super) fn observe(&mut self, id: u64, facts: &Facts) -> Option<String> {
        if !facts.reports.contains_key(&id) {
            return Some("it does not answer".to_owned());
        }
        let known = facts.progress.get(&id).copied().unwrap_or_default();
        let applied = |id| facts.report(id).map_or(0, |report| report.applied);
        if applied(id) > self.reached.1 {
            self.note_gap(applied(facts.own).saturating_sub(applied(id)));
        }
        // The gap also grows once while a snapshot is copied.
        if self.outrun_for > 1 {
            return Some("the set takes writes faster than it copies them".to_owned());
        }
        let reached = (self.reached.0.max(known.index), self.reached.1.max(applied(id)));
        let has_advanced = std::mem::replace(&mut self.reached, reached) != reached;
        let (copy, problem) = (copy_of(id, facts), facts.problem(id));
        if has_advanced || copy.map_or_else(|| awaits_turn(id, facts), is_active) {
            self.progress.advance();
        }
        // A copy that begins again and again is no progress.
        self.bytes_done = self.bytes_done.max(copy.map_or(0, |copy| copy.bytes_done));
        let left = copy.and_then(|copy| copy.bytes_left).or(known.behind.map(|(_, lag)| lag.bytes));
        self.progress.set_bytes(self.bytes_done, left);
        copy.and_then(|copy| copy.problem.clone()).or(problem)
    }

    fn note_gap(&mut self, gap: u64) {
        let (before, since) = *self.gap.get_or_insert((gap, Instant::now()));
        if gap < before {
            self.outrun_for = 0;
        }
        if since.elapsed() >= UNDO_AFTER {
            self.outrun_for += u32::from(gap >= before);
            self.gap = Some((gap, Instant::now()));
        }
    }
}

fn copy_of(id: u64, facts: &Facts) -> Option<&Operation> {
    facts.report(id)?.operations.iter().find(|operation| operation.kind == Kind::Copy)
}

/// Loading a snapshot moves no bytes, so the member's own judgement counts.
fn is_active(copy: &Operation) -> bool {
    copy.problem.is_none() && u128::from(copy.idle_ms) < COPY_ACTIVE_WITHIN.as_millis()
}

/// The members of another zone copy one at a time.
fn awaits_turn(id: u64, facts: &Facts) -> bool {
    let zones = &facts.layout.zones;
    let zone = zones.get(&id).filter(|zone| zones.get(&facts.own) != Some(zone));
    zones.iter().any(|(other, its)| zone == Some(its) && copy_of(*other, facts).is_some_and(is_active))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::{node::operations::Operations, replica_set::health::report::Report};

    /// Takes a report each second for longer than [`UNDO_AFTER`], while the primary writes ten frames a second. Returns whether the
    /// member is overdue, and its obstacle.
    async fn judge(report: impl Fn(u64) -> Report) -> (bool, Option<String>) {
        let mut catch_up = CatchUp::new(Operations::default().begin(Kind::AddMember, "adding"));
        let mut obstacle = None;
        for second in 0..4 * UNDO_AFTER.as_secs() {
            tokio::time::advance(Duration::from_secs(1)).await;
            let own = Report { applied: 1000 + 10 * second, ..Report::default() };
            let reports = [(0, Some(own)), (1, Some(report(second)))].into();
            obstacle = catch_up.observe(1, &Facts { reports, ..Facts::default() });
        }
        (catch_up.progress.idle() >= UNDO_AFTER, obstacle)
    }

    fn copying(copy: Operation) -> Report {
        Report { operations: vec![Operation { kind: Kind::Copy, ..copy }], ..Report::default() }
    }

    #[tokio::test(start_paused = true)]
    async fn a_copy_is_overdue_if_it_hangs_or_keeps_failing_but_not_while_it_loads() {
        assert_eq!(judge(|_| copying(Operation::default())).await, (false, None));
        let hangs = |second| copying(Operation { idle_ms: 1000 * second, ..Operation::default() });
        assert_eq!(judge(hangs).await, (true, None));
        let problem = Some("no room".to_owned());
        let fails = |second| {
            copying(Operation { bytes_done: second % 5, problem: problem.clone(), ..Operation::default() })
        };
        assert_eq!(judge(fails).await, (true, problem));
    }

    #[tokio::test(start_paused = true)]
    async fn a_member_that_is_slower_than_the_writes_is_reported_and_overdue() {
        for (frames_per_second, is_reported) in [(5, true), (15, false)] {
            let (is_overdue, obstacle) =
                judge(|second| Report { applied: frames_per_second * second, ..Report::default() }).await;
            assert_eq!((is_overdue, obstacle.is_some()), (is_reported, is_reported));
        }
    }
}
