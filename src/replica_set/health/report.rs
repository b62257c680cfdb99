//! What members report about themselves. Each asks all others three times a second.
//!
//! A report needs neither Raft nor a disk, so it also comes from a member whose disk hangs. Reports grant no vote and no
//! commit. A member uses them to abstain, give up the lead, campaign early, find the others, and tell the operator what is wrong.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::disk::Disk;
use crate::{
    node::{
        operations::Operation, replication::view::Trouble, set_settings::Values, sizing::Sizing, skew::Skew,
    },
    replica_set::{
        raft::{Lag, ledger::Place},
        timing::{HEARTBEAT, REPORT_EVERY, Timing},
    },
    sync::Mutex,
};

/// The state of a member. Unknown fields are ignored, and missing ones have their default.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Report {
    /// Random, and new at each start.
    pub run: u64,
    /// The address of its `--advertise`.
    pub advertise: Option<String>,
    /// The member's Redis port, as in `Names`.
    pub resp: Option<String>,
    /// The member's `--sentinel-port`.
    pub sentinel: Option<u16>,
    /// The member's `--zone`.
    pub zone: Option<String>,
    /// These members, the sender among them, have left the set to found it again.
    pub recovered_by: BTreeSet<u64>,
    pub disk: Disk,
    /// The bytes of data that its disks can hold. `None`: no limit is known, or its release does not report it.
    pub disk_capacity: Option<u64>,
    /// The longest write for which its ledger has reserved disk space. `None`: its release reserves none.
    pub reserved: Option<u64>,
    /// The longest write for which it has a reserve, or can spare one. `None`: its release reserves none.
    pub reservable: Option<u64>,
    /// As the primary this member would refuse producers, because too few other voters have room.
    pub are_peers_full: bool,
    /// The time since the member last received or stored entries.
    pub idle_ms: u64,
    /// The index and the term of `Consensus::durable_entry`.
    pub durable: u64,
    pub durable_term: u64,
    /// The last frame that the member has applied.
    pub applied: u64,
    pub flags: Values,
    /// The member runs with `--min-write-level one`.
    pub allows_one: bool,
    /// Clients of the member need an API key. `None`: its release does not report it.
    pub is_closed: Option<bool>,
    /// The member's `--max-resident`.
    pub max_resident: Option<u64>,
    /// The format version of its data directory.
    pub format: u16,
    /// The member's system clock.
    pub clock_ms: Option<u64>,
    /// The skew of that clock, as measured by the receiver.
    #[serde(skip)]
    pub skew: Skew,
    /// Why the member must not vote.
    pub fault: Option<String>,
    /// The member has been the leader for an election timeout without taking writes.
    pub is_unable: bool,
    /// The member's engine is stepping down, which may reload all data.
    pub is_resigning: bool,
    /// Describes which of the member's serving threads is stuck.
    pub stuck: Option<String>,
    /// Why the member's log has stopped.
    pub halted: Option<String>,
    /// Damage in the member's files that is not repaired yet.
    pub damage: Option<String>,
    /// The member would refuse to lead, as it does just after a restart.
    pub is_ineligible: bool,
    /// The member's `--redeliver`. `None`: its release does not report it.
    pub redeliver: Option<Vec<String>>,
    /// Sizing data, which only the primary reports.
    pub sizing: Option<Sizing>,
    /// The long-running operations that the member drives.
    pub operations: Vec<Operation>,
    /// This member's view of the other members.
    pub sees: BTreeMap<u64, Seen>,
    /// On the primary: its term, and how it judges the set.
    pub primary: Option<(u64, Assessment)>,
}

/// The state of a member, as `cluster status` shows it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum State {
    /// The member is the primary.
    Ready,
    Following,
    Copying,
    /// The member answers, and there is no primary.
    Waiting,
    Silent,
    /// The member answers, but cannot do its part.
    Broken,
    #[default]
    #[serde(other)]
    Unknown,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Condition {
    pub state: State,
    pub problem: Option<String>,
    pub lag: Option<Lag>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Assessment {
    pub members: BTreeMap<u64, Condition>,
    pub trouble: Option<Trouble>,
}

/// What one member knows of another.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Seen {
    /// The address at which the member last answered, and the process that answered.
    pub http: String,
    pub run: u64,
    /// The time since that request was sent.
    pub age_ms: u64,
    /// The highest `durable` that the member has reported, with its term.
    pub durable: u64,
    pub durable_term: u64,
}

/// The highest term and the highest index, taken separately because a report may lack the term.
pub(crate) fn highest(one: Place, other: Place) -> Place {
    Place { term: one.term.max(other.term), index: one.index.max(other.index) }
}

/// The last answer of a member.
#[derive(Clone, Debug)]
pub(crate) struct Answered {
    /// `None` if the member runs a release without reports.
    pub report: Option<Report>,
    pub http: String,
    pub asked_at: Instant,
    pub round_trip: Duration,
    durable_max: Place,
}

impl Answered {
    /// The time since the answer arrived.
    pub(crate) fn age(&self) -> Duration {
        self.asked_at.elapsed().saturating_sub(self.round_trip)
    }
}

#[derive(Clone, Debug, Default)]
struct LastReport {
    answered: Option<Answered>,
    /// Why the last request failed, if it did.
    error: Option<String>,
}

/// The last reports of the other members.
#[derive(Debug)]
pub(crate) struct Reports {
    timing: Timing,
    known: Mutex<BTreeMap<u64, LastReport>>,
}

impl Reports {
    pub(crate) fn new(timing: Timing) -> Reports {
        Reports { timing, known: Mutex::default() }
    }

    /// The last answer of each member, however old.
    pub(crate) fn all(&self) -> BTreeMap<u64, Answered> {
        self.known.lock().iter().filter_map(|(id, known)| Some((*id, known.answered.clone()?))).collect()
    }

    /// The members that answer.
    pub(crate) fn fresh(&self) -> BTreeMap<u64, Answered> {
        let is_fresh = |answered: &&Answered| answered.age() < self.timing.election + REPORT_EVERY;
        let known = self.known.lock();
        let answering = known.iter().filter(|(_, known)| known.error.is_none());
        answering
            .filter_map(|(id, known)| Some((*id, known.answered.as_ref().filter(is_fresh)?.clone())))
            .collect()
    }

    /// Whether a member answers that a write waits for room on its disk.
    pub(crate) fn awaits_room(&self, id: u64) -> bool {
        let is_full = |known: &LastReport| {
            Some(known.error.is_none() && known.answered.as_ref()?.report.as_ref()?.disk.awaits_room)
        };
        self.known.lock().get(&id).and_then(is_full).unwrap_or(false)
    }

    /// The most data for which `needed` of these members have room. Those that are silent or cannot store writes for another
    /// reason do not count. `None`: no limit is known, or too few are left.
    pub(crate) fn capacity_of(&self, needed: usize, members: impl IntoIterator<Item = u64>) -> Option<u64> {
        self.reached_by(needed, members, |report| match report.disk {
            disk if disk.is_full => Some(0),
            disk if disk.is_blocked(self.timing) => None,
            _ => Some(report.disk_capacity.unwrap_or(u64::MAX)),
        })
        .filter(|bytes| *bytes != u64::MAX)
    }

    /// The last frame that `needed` of these members have applied. Those that are silent or cannot store writes do not count, and
    /// one that has no known capacity or reloads its data is never behind. `None`: none of them can be behind, or too few are left.
    pub(crate) fn applied_by(&self, needed: usize, members: impl IntoIterator<Item = u64>) -> Option<u64> {
        self.reached_by(needed, members, |report| {
            let can_store = !report.disk.is_full && !report.disk.is_blocked(self.timing);
            can_store.then(|| {
                if report.disk_capacity.is_none() || report.is_resigning { u64::MAX } else { report.applied }
            })
        })
        .filter(|frame| *frame != u64::MAX)
    }

    /// The longest write for which `needed` of these members have an [`unspent`] reserve.
    pub(crate) fn reserved_by(
        &self,
        needed: usize,
        members: impl IntoIterator<Item = u64>,
        last_long: u64,
    ) -> u64 {
        let reserved =
            |report: &Report| Some(unspent(report.durable, report.reserved.unwrap_or(u64::MAX), last_long));
        self.reached_by(needed, members, reserved).unwrap_or(0)
    }

    /// The longest write for which `needed` of these members have a reserve, or can spare one. If too few answer, that is no
    /// fault of the disks, and there is no limit.
    pub(crate) fn reservable_by(&self, needed: usize, members: impl IntoIterator<Item = u64>) -> u64 {
        let possible = |report: &Report| report.reservable.or(Some(u64::MAX));
        self.reached_by(needed, members, possible).unwrap_or(u64::MAX)
    }

    /// The highest number that the reports of `needed` working members reach. `u64::MAX` stands for no limit, and `None` for too few members.
    fn reached_by(
        &self,
        needed: usize,
        members: impl IntoIterator<Item = u64>,
        number: impl Fn(&Report) -> Option<u64>,
    ) -> Option<u64> {
        let known = self.known.lock();
        let of_member = |id| {
            let answered = known.get(&id).filter(|known| known.error.is_none())?.answered.as_ref()?;
            match &answered.report {
                Some(report) if report.halted.is_some() || report.fault.is_some() => None,
                Some(report) => number(report),
                None => Some(u64::MAX),
            }
        };
        let mut numbers = Vec::from_iter(members.into_iter().filter_map(of_member));
        numbers.sort_unstable();
        needed.checked_sub(1).map_or(Some(u64::MAX), |others| numbers.into_iter().nth_back(others))
    }

    /// The zone in the last answer of a member. `None`: it has never answered.
    pub(crate) fn zone(&self, id: u64) -> Option<Option<String>> {
        Some(
            self.known
                .lock()
                .get(&id)?
                .answered
                .as_ref()?
                .report
                .as_ref()
                .and_then(|report| report.zone.clone()),
        )
    }

    /// The last frame that a member has reported as applied.
    pub(crate) fn applied(&self, id: u64) -> Option<u64> {
        Some(self.known.lock().get(&id)?.answered.as_ref()?.report.as_ref()?.applied)
    }

    /// Whether a member has reported a zone other than `zone`.
    pub(crate) fn is_outside(&self, id: u64, zone: &str) -> bool {
        self.zone(id).flatten().is_some_and(|its| its != zone)
    }

    /// Whether a request to this member has been answered, or has failed.
    pub(crate) fn has_tried(&self, id: u64) -> bool {
        self.known.lock().contains_key(&id)
    }

    /// Why a member did not answer the last time.
    pub(crate) fn error(&self, id: u64) -> Option<String> {
        self.known.lock().get(&id)?.error.clone()
    }

    /// When the latest answer has arrived.
    pub(crate) fn latest(&self) -> Option<Instant> {
        self.known
            .lock()
            .values()
            .filter_map(|known| known.answered.as_ref())
            .map(|answered| answered.asked_at + answered.round_trip)
            .max()
    }

    /// The round trip to a member, and the time that its disk needs for a write at worst.
    pub(crate) fn delays(&self, id: u64) -> Option<(Duration, Duration)> {
        let known = self.known.lock();
        let answered = known.get(&id)?.answered.as_ref()?;
        let disk = answered.report.as_ref()?.disk;
        Some((answered.round_trip, Duration::from_millis(disk.worst_ms.max(disk.pending_ms))))
    }

    /// How long a working member can be expected to be quiet.
    pub(crate) fn patience(&self, id: u64) -> Duration {
        let round_trip =
            self.known.lock().get(&id).and_then(|known| Some(known.answered.as_ref()?.round_trip));
        // Three heartbeats are missing.
        (HEARTBEAT * 7 / 2 + 3 * round_trip.unwrap_or_default()).min(self.timing.election)
    }

    /// Whether a member has reported that it has been idle for this time, all of it after `since`.
    pub(crate) fn is_idle(&self, id: u64, since: Instant, time: Duration) -> bool {
        let known = self.known.lock();
        known.get(&id).and_then(|known| known.answered.as_ref()).is_some_and(|answered| {
            let is_idle = |report: &Report| u128::from(report.idle_ms) >= time.as_millis();
            answered.asked_at >= since + time && answered.report.as_ref().is_some_and(is_idle)
        })
    }

    /// This member's observations of the other members, for its own report.
    pub(crate) fn seen(&self) -> BTreeMap<u64, Seen> {
        let seen = |(id, answered): (u64, Answered)| {
            let (run, age_ms) = (answered.report?.run, answered.asked_at.elapsed().as_millis() as u64);
            let Place { term: durable_term, index: durable } = answered.durable_max;
            Some((id, Seen { http: answered.http, run, age_ms, durable, durable_term }))
        };
        self.all().into_iter().filter_map(seen).collect()
    }

    /// Forgets all but these members.
    pub(crate) fn retain(&self, is_member: impl Fn(&u64) -> bool) {
        self.known.lock().retain(|id, _| is_member(id));
    }

    /// Records the outcome of a request.
    pub(crate) fn note(
        &self,
        id: u64,
        http: String,
        asked_at: Instant,
        answer: Result<Option<Report>, String>,
    ) {
        let mut all = self.known.lock();
        let known = all.entry(id).or_default();
        known.error = answer.as_ref().err().cloned();
        if let Ok(report) = answer {
            let before = known.answered.as_ref().map(|answered| answered.durable_max);
            let now =
                report.as_ref().map(|report| Place { term: report.durable_term, index: report.durable });
            let durable_max = highest(before.unwrap_or_default(), now.unwrap_or_default());
            known.answered =
                Some(Answered { report, http, asked_at, round_trip: asked_at.elapsed(), durable_max });
        }
    }
}

#[cfg(test)]
impl Answered {
    pub(crate) fn now(report: Report) -> Answered {
        let (http, round_trip, durable_max) = Default::default();
        Answered { report: Some(report), http, asked_at: Instant::now(), round_trip, durable_max }
    }
}

/// The reserve of a member that has stored the entries up to `durable`. The entry `last_long` may still use it up.
pub(super) fn unspent(durable: u64, reserved: u64, last_long: u64) -> u64 {
    if durable >= last_long || reserved == u64::MAX { reserved } else { 0 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_highest_entry_of_a_member_is_remembered_with_or_without_its_term() {
        let reports = Reports::new(Timing::default());
        let after = |json| {
            reports.note(1, String::new(), Instant::now(), Ok(serde_json::from_str(json).unwrap()));
            let seen = &reports.seen()[&1];
            (seen.durable_term, seen.durable)
        };
        assert_eq!(after(r#"{"durable":100,"durable_term":5}"#), (5, 100));
        assert_eq!(after(r#"{"durable":50,"durable_term":4}"#), (5, 100));
        assert_eq!(after(r#"{"durable":900}"#), (5, 900));
    }

    #[test]
    fn a_full_follower_or_one_of_an_older_release_holds_no_producer_back() {
        let at = |applied| Report { applied, disk_capacity: Some(1), ..Report::default() };
        let beside_a_slow_one = |report| {
            let reports = Reports::new(Timing::default());
            reports.note(1, String::new(), Instant::now(), Ok(Some(at(10))));
            reports.note(2, String::new(), Instant::now(), Ok(Some(report)));
            [1, 2].map(|needed| reports.applied_by(needed, [1, 2]))
        };
        let disk = Disk { is_full: true, ..Disk::default() };
        assert_eq!(beside_a_slow_one(at(90)), [Some(90), Some(10)]);
        assert_eq!(beside_a_slow_one(Report { disk, ..at(90) }), [Some(10), None]);
        assert_eq!(beside_a_slow_one(Report { disk_capacity: None, ..at(5) }), [None, Some(10)]);
    }

    #[test]
    fn a_reserve_counts_only_if_it_was_reported_after_the_last_long_entry() {
        let reports = Reports::new(Timing::default());
        for (id, durable, reserved) in [(1, 5, Some(30)), (2, 4, Some(90)), (3, 0, None)] {
            reports.note(
                id,
                String::new(),
                Instant::now(),
                Ok(Some(Report { durable, reserved, ..Report::default() })),
            );
        }
        assert_eq!([4, 5, 6].map(|last_long| reports.reserved_by(1, [1, 2], last_long)), [90, 30, 0]);
        assert_eq!(reports.reserved_by(1, [3], 6), u64::MAX, "an older release reserves nothing");
        assert_eq!(reports.reserved_by(0, [], 6), u64::MAX, "the only voter");
    }

    #[test]
    fn the_capacity_of_a_quorum_counts_only_members_that_can_store_writes() {
        let holding = |bytes| Report { disk_capacity: Some(bytes), ..Report::default() };
        let beside_a_small_one = |answer| {
            let reports = Reports::new(Timing::default());
            reports.note(1, String::new(), Instant::now(), Ok(Some(holding(10))));
            reports.note(2, String::new(), Instant::now(), answer);
            [0, 1, 2].map(|needed| reports.capacity_of(needed, [1, 2, 3]))
        };
        let with_disk = |disk| Ok(Some(Report { disk, ..holding(90) }));
        assert_eq!(beside_a_small_one(with_disk(Disk::default())), [None, Some(90), Some(10)]);
        assert_eq!(beside_a_small_one(Ok(Some(Report::default()))), [None, None, Some(10)]);
        assert_eq!(
            beside_a_small_one(with_disk(Disk { is_full: true, ..Disk::default() })),
            [None, Some(10), Some(0)]
        );
        for unable in [
            Err("refused".to_owned()),
            Ok(Some(Report { halted: Some("why".to_owned()), ..holding(90) })),
            with_disk(Disk { pending_ms: 60_000, ..Disk::default() }),
        ] {
            assert_eq!(beside_a_small_one(unable), [None, Some(10), None]);
        }
    }
}
