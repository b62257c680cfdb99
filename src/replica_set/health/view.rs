//! Judges the set from what one member knows: who leads, how each member is, and why writes cannot commit.
//!
//! The primary judges for all, and the others take its assessment from its report. Without a primary each member judges alone.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use serde_json::{Value, json};

use super::{
    disk::Disk,
    report::{Assessment, Condition, Report, State},
};
use crate::{
    node::{
        Status,
        replication::{
            REMOVED,
            view::{Cause, Trouble},
        },
        role::Member,
        skew::Skew,
    },
    replica_set::{
        membership::identity::is_memory_only,
        raft::{Lag, Progress, uid},
        timing::Timing,
        zones::layout::Layout,
    },
    replies::{self, cluster::SetStatus},
};

/// A member is fit to take over if its disk is this many times faster.
const FASTER: u32 = 4;

/// What one member knows at one moment.
#[derive(Clone, Debug, Default)]
pub(crate) struct Facts {
    pub own: u64,
    pub timing: Timing,
    pub term: u64,
    /// The others have removed this member.
    pub is_removed: bool,
    /// This member copies all data. It learns the current members only afterwards.
    pub is_copying: bool,
    pub members: BTreeMap<u64, Member>,
    pub voters: BTreeSet<u64>,
    /// The member that takes writes, if it has been heard within an election timeout.
    pub primary: Option<u64>,
    /// The reports of the members that answer, this one included. `None`: the member runs a release without reports.
    pub reports: BTreeMap<u64, Option<Report>>,
    /// Why the others do not answer.
    pub errors: BTreeMap<u64, String>,
    /// On the leader: the progress of the others.
    pub progress: BTreeMap<u64, Progress>,
    /// On the primary: for how long a write has been waiting for a quorum, and its length.
    pub waiting: Option<(Duration, usize)>,
    pub layout: Layout,
    /// With zones: the lag of each member if it has received nothing since it was last known.
    pub last_lags: BTreeMap<u64, Lag>,
}

/// Why a leader steps down.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct StepDownReason {
    pub why: String,
    /// Writes still commit.
    pub is_slow_only: bool,
    /// The write that the leader is waiting for will not commit.
    pub is_stuck: bool,
    pub successor: u64,
}

impl Facts {
    pub(crate) fn report(&self, id: u64) -> Option<&Report> {
        self.reports.get(&id)?.as_ref()
    }

    pub(crate) fn disk(&self, id: u64) -> Disk {
        self.report(id).map(|report| report.disk).unwrap_or_default()
    }

    pub(crate) fn name(&self, id: u64) -> &str {
        self.members
            .get(&id)
            .map_or(if id == self.own { "this node" } else { "a former member" }, |member| &member.name)
    }

    /// Whether a member follows without a vote, and is meant to.
    pub(crate) fn is_remote(&self, id: u64) -> bool {
        self.layout.remote.contains(&id) && !self.voters.contains(&id)
    }

    pub(crate) fn quorum(&self) -> usize {
        self.voters.len() / 2 + 1
    }

    /// A warning if one member requires API keys, and another serves the same data without them.
    pub(crate) fn keys_check(&self) -> Option<(Status, String)> {
        // A new member gets the keys with its copy of the data.
        let settled = || self.members.keys().filter(|id| self.voters.contains(id) || self.is_remote(**id));
        let find = |is_closed| {
            settled().find(|id| self.report(**id).is_some_and(|report| report.is_closed == Some(is_closed)))
        };
        let (closed, open) = (self.name(*find(true)?), self.name(*find(false)?));
        let remedy = "start every member with the same --admin-key-file, and without --insecure-no-auth";
        Some((Status::Warn, format!("{closed} requires API keys, but {open} does not: {remedy}")))
    }

    /// What is wrong with a member that answers.
    pub(crate) fn problem(&self, id: u64) -> Option<String> {
        let report = self.report(id)?;
        report
            .fault
            .clone()
            .or(report.stuck.clone())
            .or_else(|| self.halt(id))
            .or_else(|| Some(format!("its disk {}", report.disk.problem(self.timing)?)))
    }

    fn halt(&self, id: u64) -> Option<String> {
        Some(format!("its log has stopped: {}", self.report(id)?.halted.as_ref()?))
    }

    /// As `SetView::relies_on_source`. The verdict of the source must not hide what is wrong with this member.
    pub(crate) fn relies_on_source(&self) -> bool {
        self.is_copying && self.primary.is_none() && !self.is_removed && self.problem(self.own).is_none()
    }

    pub(crate) fn is_broken(&self, id: u64) -> bool {
        self.report(id).is_some_and(|report| {
            report.fault.is_some()
                || report.halted.is_some()
                || report.stuck.is_some()
                || report.disk.is_blocked(self.timing)
        })
    }

    fn is_idle(&self, id: u64, time: Duration) -> bool {
        self.report(id).is_some_and(|report| u128::from(report.idle_ms) >= time.as_millis())
    }

    pub(crate) fn assessment(&self) -> Assessment {
        let told = self.primary.and_then(|primary| self.report(primary)?.primary.as_ref());
        let mut assessment = match told.filter(|_| self.primary != Some(self.own)) {
            Some((_, assessment)) => assessment.clone(),
            None => {
                let members = self.members.keys().map(|id| (*id, self.condition(*id))).collect();
                let trouble = self.trouble(&members);
                Assessment { members, trouble }
            }
        };
        // The primary may be hearing a clone of this member.
        if self.is_broken(self.own) && self.primary != Some(self.own) {
            assessment.members.insert(self.own, self.condition(self.own));
        }
        assessment
    }

    fn condition(&self, id: u64) -> Condition {
        let (progress, answers) = (self.progress.get(&id), self.reports.contains_key(&id));
        let lag = progress.and_then(|progress| progress.behind).map(|(_, lag)| lag);
        let state = match self.primary {
            Some(primary) if primary == id => State::Ready,
            _ if self.is_broken(id) => State::Broken,
            None if answers => State::Waiting,
            Some(primary) if primary != self.own && answers => State::Unknown,
            _ if self.primary != Some(self.own) || !progress.is_some_and(|progress| progress.answers) => {
                State::Silent
            }
            _ if lag.is_some() => State::Following,
            _ => State::Copying,
        };
        let error = || self.errors.get(&id).filter(|_| state == State::Silent).cloned();
        let lag = if state == State::Ready {
            Some(Lag::default())
        } else {
            lag.or(progress.and(self.last_lags.get(&id).copied()))
        };
        Condition { state, problem: self.problem(id).or_else(error), lag }
    }

    fn trouble(&self, members: &BTreeMap<u64, Condition>) -> Option<Trouble> {
        let trouble = |cause, why: String| Some(Trouble { cause, why });
        if self.is_removed {
            return trouble(Cause::Outage, REMOVED.to_owned());
        }
        let (size, needed, listed) = (self.voters.len(), self.quorum(), || self.list(members));
        let state = |id: &u64| members.get(id).map(|member| member.state);
        let Some(primary) = self.primary else {
            let answering = self.voters.iter().filter(|id| state(id) != Some(State::Silent)).count();
            return trouble(
                Cause::Outage,
                match size {
                    0 if self.is_copying => {
                        "this member is copying the data, and knows no primary yet".to_owned()
                    }
                    0 => "this member waits until the primary of its replica set reaches it".to_owned(),
                    _ => format!(
                        "nothing can be written, because this replica set has no primary: {answering} of its {size} {}nodes \
                     answer, {needed} are needed; {}{}",
                        self.voting_word(),
                        listed(),
                        self.rescue(answering)
                    ),
                },
            );
        };
        if primary != self.own {
            return None;
        }
        let (disk, name) = (self.disk(primary), self.name(primary));
        let is_able =
            |id: &&u64| state(id) != Some(State::Silent) && !self.disk(**id).is_blocked(self.timing);
        // A new primary has not heard every member yet.
        let is_known = |id: &&u64| self.reports.contains_key(id) && !self.disk(**id).is_blocked(self.timing);
        let able = self.voters.iter().filter(|id| is_able(id) || is_known(id)).count();
        if able < needed {
            let what = format!("only {able} of the {size} nodes can store writes, {needed} are needed");
            let why = format!("nothing can be written, because {what}; {}{}", listed(), self.rescue(able));
            return trouble(Cause::Outage, why);
        }
        if let Some(halt) = self.halt(primary) {
            return trouble(Cause::Outage, format!("the primary {name} takes no writes, because {halt}"));
        }
        if let Some(stuck) = self.report(primary).and_then(|report| report.stuck.as_ref()) {
            return trouble(
                Cause::Outage,
                format!("requests hang on the primary {name}: {stuck}; {}", listed()),
            );
        }
        if disk.is_blocked(self.timing) || disk.is_full {
            let cause = if disk.is_blocked(self.timing) { Cause::Outage } else { Cause::Full };
            let what =
                format!("the disk of the primary {name} {}", disk.problem(self.timing).unwrap_or_default());
            return trouble(
                cause,
                format!(
                    "nothing can be written, because {what}, and no other node can take over; {}",
                    listed()
                ),
            );
        }
        if self.report(primary).is_some_and(|report| report.are_peers_full) {
            return trouble(Cause::Full, format!("{}; {}", self.full_followers(), listed()));
        }
        let (waited, bytes) = self.waiting.filter(|(waited, _)| *waited >= self.timing.patience())?;
        let works = |id: &&u64| **id == primary || is_able(id) && !self.is_idle(**id, self.timing.patience());
        let what = format!("a write of {bytes} bytes has waited {} s for a majority", waited.as_secs());
        match self.voters.iter().filter(works).count() >= needed {
            true => trouble(
                Cause::Transfer,
                format!("writes wait: {what}, which is still receiving or syncing it; {}", listed()),
            ),
            false => trouble(
                Cause::Outage,
                format!("nothing can be written: {what}, and does not reach it; {}", listed()),
            ),
        }
    }

    /// Says that too few followers have room, and how much each can hold.
    fn full_followers(&self) -> String {
        let describe = |id: &u64| match self.report(*id)?.disk_capacity? {
            0 => Some(format!("{} has no room", self.name(*id))),
            bytes => Some(format!("{} can hold {} MiB of data", self.name(*id), bytes >> 20)),
        };
        let each = Vec::from_iter(self.voters.iter().filter(|id| **id != self.own).filter_map(describe));
        format!("nothing can be added, because a disk is full on too many followers ({})", each.join(", "))
    }

    /// Qualifies a number of voters, if there are other members.
    pub(crate) fn voting_word(&self) -> &'static str {
        if self.layout.remote.is_empty() { "" } else { "voting " }
    }

    /// What to do if only `left` members of a set without disks remain: waiting helps only if the others still run.
    pub(crate) fn rescue(&self, left: usize) -> &'static str {
        if left >= self.quorum() || !is_memory_only(self.own) {
            return "";
        }
        ". Without disks this is final if the processes of the silent nodes have ended: `export` the data from the Redis \
         port of a remaining node, restart all nodes, and `import` it"
    }

    fn list(&self, members: &BTreeMap<u64, Condition>) -> String {
        let mut lines: Vec<String> =
            members.iter().filter_map(|(id, condition)| self.describe(*id, condition)).collect();
        lines.sort();
        lines.join(", ")
    }

    fn describe(&self, id: u64, condition: &Condition) -> Option<String> {
        let Member { name, http, .. } = self.members.get(&id)?;
        let state = if condition.state == State::Silent { "silent" } else { "answers" };
        let problem = condition.problem.as_ref().map(|problem| format!(" ({problem})")).unwrap_or_default();
        Some(format!("{name} at {http} {state}{problem}"))
    }

    /// The health check of the members.
    pub(crate) fn members_check(&self, assessment: &Assessment) -> (Status, String) {
        let mut unwell = assessment.members.clone();
        unwell.retain(|_, member| member.problem.is_some() || member.state == State::Silent);
        let has_port = |id: &u64| self.members.get(id).is_some_and(|member| member.resp.is_some());
        match self.primary {
            // A silent member without an error is one that a new primary has not heard yet.
            _ if unwell.values().any(|member| member.problem.is_some()) => (Status::Warn, self.list(&unwell)),
            _ if let Some(id) =
                self.members.keys().find(|id| !self.voters.contains(id) && !self.is_remote(**id)) =>
            {
                (Status::Warn, format!("{} does not vote until it has copied the data", self.name(*id)))
            }
            Some(primary) if !has_port(&primary) && self.members.keys().any(has_port) => {
                let what = "has no Redis port, so Redis clients cannot write: give each node a --resp-port of its own";
                (Status::Warn, format!("the primary {} {what}", self.name(primary)))
            }
            _ if let Some(clocks) = self.skewed_clocks() => (Status::Warn, clocks),
            _ if unwell.is_empty() => (Status::Ok, format!("all {} answer", self.members.len())),
            _ => (Status::Ok, self.list(&unwell)),
        }
    }

    /// As `SetView::quorum_skews`. `None` if too few members answer.
    pub(crate) fn quorum_skews(&self) -> Option<[Skew; 2]> {
        let mut skews: Vec<Skew> = self.voters.iter().filter_map(|id| Some(self.report(*id)?.skew)).collect();
        skews.sort_unstable();
        Some([skews[skews.len().checked_sub(self.quorum())?], skews[self.quorum() - 1]])
    }

    /// Lists the members with skewed clocks. Omits the measured skew, because each change of the text is logged.
    fn skewed_clocks(&self) -> Option<String> {
        let describe = |id: &u64| {
            let (skew, max) = (self.report(*id)?.skew, Skew::BETWEEN_NODES_MAX);
            let (other, direction, own) = (self.name(*id), skew.direction(), self.name(self.own));
            (skew.span() > max).then(|| format!("{other} is over {} s {direction} {own}", max.as_secs()))
        };
        let skewed: Vec<String> = self.members.keys().filter_map(describe).collect();
        (!skewed.is_empty()).then(|| format!("synchronise the system clocks: {}", skewed.join(", ")))
    }

    /// The members that could take over from this leader, the best one first.
    pub(crate) fn successors(&self) -> Vec<u64> {
        let is_current =
            |id: &u64| self.progress.get(id).is_some_and(|known| known.answers && known.behind.is_some());
        let mut able: Vec<u64> =
            self.voters.iter().copied().filter(|id| is_current(id) && !self.is_broken(*id)).collect();
        let is_ineligible = |id: u64| self.report(id).is_some_and(|report| report.is_ineligible);
        able.sort_by_key(|id| {
            (
                self.problem(*id).is_some(),
                is_ineligible(*id),
                self.layout.rank(*id),
                std::cmp::Reverse(self.progress[id].index),
            )
        });
        able
    }

    /// Why this leader should step down. Only if a majority without it would do better: trouble that all share is no reason.
    pub(crate) fn handicap(&self) -> Option<StepDownReason> {
        let (own, timing) = (self.disk(self.own), self.timing);
        let is_stuck = self.waiting.is_some_and(|(waited, _)| waited >= timing.silence());
        let is_stalled = own.is_full || own.pending() >= timing.election;
        let is_loading = self.report(self.own).is_some_and(|report| report.is_unable && report.is_resigning);
        // A leader cannot begin to take writes while committed groups wait for room.
        let cannot_begin = own.is_full && self.report(self.own).is_some_and(|report| report.is_unable);
        let failure = self.halt(self.own).or_else(|| self.report(self.own)?.stuck.clone());
        let serves_nobody = is_loading || failure.is_some();
        // This member serves no writes then, but still votes, so one successor is enough.
        let needed = if failure.is_some() || cannot_begin { 1 } else { self.quorum() };
        let is_fit = |id: &u64| {
            let (disk, report) = (self.disk(*id), self.report(*id));
            let delay = disk.pending().max(Duration::from_millis(disk.worst_ms));
            self.reports.contains_key(id)
                && !disk.is_full
                && match own.problem(timing) {
                    _ if serves_nobody => {
                        self.problem(*id).is_none() && !report.is_some_and(|report| report.is_resigning)
                    }
                    // The disk of an earlier release is unknown, and may be just as slow.
                    Some(_) if report.is_none() => !own.is_full && own.is_blocked(timing),
                    Some(_) if own.is_full => disk.pending() < timing.election,
                    Some(_) if FASTER * delay <= own.delay() => true,
                    _ => is_stuck && self.is_idle(*id, timing.silence()),
                }
        };
        let fit: Vec<u64> = self.successors().into_iter().filter(is_fit).collect();
        let why = match own.problem(timing) {
            Some(what) => format!("its disk {what}"),
            None if is_loading => "it is reloading its data".to_owned(),
            None => failure.unwrap_or_else(|| "its writes do not reach the others".to_owned()),
        };
        (fit.len() >= needed).then(|| StepDownReason {
            why,
            is_slow_only: !is_stalled && !is_stuck && !serves_nobody,
            is_stuck: is_stuck || serves_nobody,
            successor: fit[0],
        })
    }

    /// The reply to `GET /cluster/status`.
    pub(crate) fn status(&self) -> Value {
        let Assessment { mut members, trouble } = self.assessment();
        let mut sorted: Vec<_> = self.members.iter().collect();
        sorted.sort_by_key(|(id, member)| (self.layout.zones.get(id), &member.name));
        let node = |(id, member): (&u64, &Member)| {
            let Condition { state, problem, lag } = members.remove(id).unwrap_or_default();
            replies::cluster::Member {
                id: member.name.clone(),
                uid: Some(uid(*id)),
                url: Some(member.http.clone()),
                redis: member.resp.clone(),
                role: if self.primary == Some(*id) { "primary" } else { "replica" }.to_owned(),
                zone: self.layout.zones.get(id).cloned(),
                votes: Some(self.voters.contains(id)),
                state: json!(state).as_str().expect("a state is a name").to_owned(),
                problem,
                lag: lag.map(|Lag { frames, bytes, ms }| replies::node::Lag { frames, bytes, ms: Some(ms) }),
            }
        };
        json!(SetStatus {
            primary: self.primary.map(|id| self.name(id).to_owned()),
            term: Some(self.term),
            nodes: Some(sorted.into_iter().map(node).collect()),
            removed: self.is_removed,
            writable: Some(trouble.is_none()),
            problem: trouble.map(|trouble| trouble.why),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WELL: Disk = Disk {
        is_busy: false,
        pending_ms: 0,
        worst_ms: 2,
        usual_ms: 1,
        is_full: false,
        awaits_room: false,
        is_of_tier: false,
    };
    const HUNG: Disk = Disk { is_busy: true, pending_ms: 4000, ..WELL };
    const SLOW: Disk = Disk { worst_ms: 900, usual_ms: 800, ..WELL };
    const FULL: Disk = Disk { is_full: true, ..WELL };

    /// What member 1 knows as the primary of three members with these disks.
    fn of(disks: [Disk; 3]) -> Facts {
        let progress = Progress { answers: true, index: Some(9), behind: Some(Default::default()) };
        let member = |id| (id, Member { name: format!("n{id}"), ..Member::default() });
        Facts {
            own: 1,
            members: [1, 2, 3].map(member).into(),
            voters: [1, 2, 3].into(),
            primary: Some(1),
            reports: (1..).zip(disks.map(|disk| Some(Report { disk, ..Report::default() }))).collect(),
            progress: [(2, progress), (3, progress)].into(),
            ..Facts::default()
        }
    }

    #[test]
    fn a_leader_gives_way_only_to_a_majority_that_does_better() {
        for bad in [HUNG, SLOW, FULL] {
            assert_eq!(of([bad, WELL, WELL]).handicap().unwrap().is_slow_only, bad == SLOW);
            for disks in [[bad; 3], [bad, bad, WELL], [WELL, bad, bad]] {
                assert_eq!(of(disks).handicap(), None, "{disks:?}");
            }
        }
        let mut one_dead = of([HUNG, WELL, WELL]);
        one_dead.reports.remove(&3);
        assert_eq!(one_dead.handicap(), None);
    }

    #[test]
    fn members_of_an_earlier_release_take_over_only_from_a_hung_disk() {
        for bad in [HUNG, SLOW, FULL] {
            let mut facts = of([bad, WELL, WELL]);
            facts.reports.extend([(2, None), (3, None)]);
            assert_eq!(facts.handicap().is_some(), bad == HUNG, "{bad:?}");
        }
    }

    #[test]
    fn a_follower_that_is_full_far_behind_or_damaged_is_a_finding() {
        let state = |facts: &Facts| {
            let state = facts.state(&facts.assessment(), false);
            (state.survives_failures, state.findings.len())
        };
        let [well, mut behind, mut damaged] = [[WELL; 3]; 3].map(of);
        behind.progress.get_mut(&2).unwrap().behind.as_mut().unwrap().1.ms = 9000;
        damaged.reports.insert(2, Some(Report { damage: Some("a segment".to_owned()), ..Report::default() }));
        assert_eq!(
            [&well, &of([WELL, FULL, WELL]), &behind, &damaged].map(state),
            [(1, 0), (0, 1), (0, 1), (1, 1)]
        );
    }

    #[test]
    fn a_copying_member_relies_on_its_source_only_without_a_known_primary_or_a_problem_of_its_own() {
        let copying = |disk| Facts { is_copying: true, primary: None, ..of([disk, WELL, WELL]) };
        assert!(copying(WELL).relies_on_source());
        for facts in [
            copying(FULL),
            copying(HUNG),
            Facts { is_removed: true, ..copying(WELL) },
            Facts { primary: Some(2), ..copying(WELL) },
            Facts { is_copying: false, ..copying(WELL) },
        ] {
            assert!(!facts.relies_on_source(), "{facts:?}");
        }
    }

    #[test]
    fn a_leader_that_reloads_its_data_gives_way() {
        let mut facts = of([WELL; 3]);
        facts.reports.insert(1, Some(Report { is_unable: true, is_resigning: true, ..Report::default() }));
        assert!(facts.handicap().unwrap().is_stuck);
    }

    #[test]
    fn a_large_write_is_a_reason_to_step_down_only_if_it_stalls() {
        let mut facts = Facts { waiting: Some((Duration::from_secs(20), 16 << 20)), ..of([WELL; 3]) };
        assert_eq!((facts.handicap(), facts.assessment().trouble.unwrap().cause), (None, Cause::Transfer));
        facts.reports.values_mut().flatten().for_each(|report| report.idle_ms = 20_000);
        assert!(facts.handicap().unwrap().why.contains("do not reach"));
        assert_eq!(facts.assessment().trouble.unwrap().cause, Cause::Outage);
    }

    #[test]
    fn the_verdict_names_what_stops_writes() {
        let why = |disks| of(disks).assessment().trouble.map(|trouble| (trouble.cause, trouble.why));
        assert_eq!([why([WELL; 3]), why([WELL, HUNG, WELL]), why([SLOW; 3])], [None, None, None]);
        assert_eq!(of([WELL, HUNG, WELL]).assessment().members[&2].state, State::Broken);
        let (cause, text) = why([WELL, HUNG, Disk { awaits_room: true, ..FULL }]).unwrap();
        assert!(
            cause == Cause::Outage && text.contains("a write for 4 s") && text.contains("is full"),
            "{text}"
        );
        assert_eq!(why([FULL; 3]).unwrap().0, Cause::Full);
    }
}
