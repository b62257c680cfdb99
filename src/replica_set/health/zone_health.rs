//! Says whether the set would survive the loss of a zone, and whether it follows its policy.

use std::collections::BTreeMap;

use super::{
    report::{Assessment, Condition, State},
    view::Facts,
};
use crate::{
    node::{
        Status,
        finding::{Finding, Severity::Warn},
    },
    placement::zone_policy::{ZoneMember, ZoneState},
    replica_set::{
        membership::identity::is_memory_only,
        raft::{Lag, uid},
    },
};

impl Facts {
    pub(crate) fn zone_state(&self, assessment: &Assessment) -> ZoneState {
        let policy = self.layout.policy.clone();
        let has_zones = !self.layout.zones.is_empty() || policy.revision > 0;
        let members = self.members.iter().filter(|_| has_zones).map(|(id, member)| {
            let condition = assessment.members.get(id);
            ZoneMember {
                name: member.name.clone(),
                uid: uid(*id),
                url: member.http.clone(),
                zone: self.layout.zones.get(id).cloned(),
                votes: self.voters.contains(id),
                is_remote: self.layout.remote.contains(id),
                is_primary: self.primary == Some(*id),
                is_current: condition.is_some_and(|condition| self.is_current(*id, condition)),
                lag: condition.and_then(|condition| condition.lag).map(|lag| (lag.ms, lag.bytes)),
            }
        });
        ZoneState { members: members.collect(), policy }
    }

    /// The zone of this member, if it depends on the voters of other zones.
    pub(crate) fn zone_without_quorum(&self) -> Option<&String> {
        let own = self.layout.zones.get(&self.own)?;
        let is_elsewhere = |id: &&u64| self.layout.zones.get(id).is_some_and(|zone| zone != own);
        let here = self.voters.len() - self.voters.iter().filter(is_elsewhere).count();
        (here < self.quorum() && !is_memory_only(self.own)).then_some(own)
    }

    /// The lag of each member by the ledger of this leader, or as the primary reports it. The report may lack `recent_bytes` of writes.
    pub(crate) fn measured_lags(&self, recent_bytes: u64) -> BTreeMap<u64, Option<Lag>> {
        let at_most = |lag: Lag| Lag { bytes: lag.bytes + recent_bytes, ..lag };
        let measured = |id: u64, told: Condition| match self.progress.get(&id) {
            Some(own) => own.behind.map(|(_, lag)| lag),
            // The lag of a silent member only grows, even if the reports stop.
            None if told.state == State::Silent => told
                .lag
                .map(at_most)
                .into_iter()
                .chain(self.last_lags.get(&id).copied())
                .max_by_key(|lag| lag.bytes),
            None => told.lag.map(at_most),
        };
        self.assessment().members.into_iter().map(|(id, told)| (id, measured(id, told))).collect()
    }

    /// The members without a known lag that copy the data, or have failed to answer.
    pub(crate) fn unmeasured(&self) -> impl Iterator<Item = u64> {
        let unknown = self.assessment().members.into_iter().filter(|(_, told)| told.lag.is_none());
        unknown
            .filter(|(id, told)| told.state == State::Copying || self.errors.contains_key(id))
            .map(|(id, _)| id)
    }

    /// The findings about zones. Empty without a primary, because no member is then known to be current.
    pub(crate) fn zone_findings(&self, assessment: &Assessment) -> Vec<Finding> {
        let state = self.zone_state(assessment);
        if self.primary.is_none() || state.members.is_empty() {
            return vec![];
        }
        let behind = state.by_zone().into_iter().filter_map(|(zone, members)| of_remote_zone(zone, &members));
        behind.chain(of_policy(&state)).collect()
    }

    /// The health check of the zones, if the set has any.
    pub(crate) fn zones_check(&self, assessment: &Assessment) -> Option<(Status, String)> {
        match self.zone_findings(assessment).first() {
            Some(finding) => Some((Status::Warn, finding.to_string())),
            None if self.layout.zones.is_empty() => None,
            None if self.primary.is_none() => {
                Some((Status::Warn, "their state is unknown without a primary".to_owned()))
            }
            None => Some((Status::Ok, self.layout.policy.to_string())),
        }
    }
}

fn of_remote_zone(zone: &str, members: &[&ZoneMember]) -> Option<Finding> {
    let sentence = match members.iter().filter(|member| member.is_current).count() {
        current if members.iter().any(|member| !member.is_remote) || 2 * current > members.len() => {
            return None;
        }
        0 => format!("Zone {zone} is not up to date: a recovery there would lose the latest writes."),
        _ => format!("Safe, but most members of zone {zone} are not up to date."),
    };
    Some(Finding::new(Warn, sentence).next("Check its nodes and the link. Slots do not move meanwhile."))
}

fn of_policy(state @ ZoneState { policy, members }: &ZoneState) -> Option<Finding> {
    if let Some(misfit) = policy.misfit(members) {
        let finding =
            Finding::new(Warn, "Safe, but the members do not fit the zone setting.").because(misfit);
        return Some(
            finding.next("Add members, correct their --zone, or change the setting with `cluster zones`."),
        );
    }
    // A member that is down or behind is the cause, and has its own finding.
    let all_work = members.iter().all(|member| member.is_current || member.is_remote);
    if let Some(pending) = policy.pending(members).filter(|_| policy.revision > 0 && all_work) {
        let finding =
            Finding::new(Warn, "Safe, but the set does not follow its zone setting yet.").because(pending);
        return Some(
            finding.next(
                "It does so by itself, once the members of those zones have been healthy for a minute.",
            ),
        );
    }
    let finding = Finding::new(
        Warn,
        format!("Safe, but the loss of zone {} would stop writes.", state.critical_zone()?),
    );
    Some(
        finding
            .because("the other zones are no quorum")
            .next("Spread the voters over three zones, or let one vote with `cluster zones --voting`."),
    )
}
