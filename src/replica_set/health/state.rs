//! Describes the state of this member's set for the verdict.

use super::{
    report::{Assessment, Condition, State},
    view::Facts,
};
use crate::{
    node::{
        finding::{
            Finding,
            Severity::{Bad, Warn},
        },
        replication::view::{Cause, Trouble},
        set_state::{Guarantee, MemberState, SetState},
    },
    replica_set::{membership::identity::is_memory_only, timing::UNREADY_AFTER},
};

impl Facts {
    /// The state of the set. `is_lasting`: an outage has lasted longer than a failover.
    pub(crate) fn state(&self, assessment: &Assessment, is_lasting: bool) -> SetState {
        let needs_one =
            self.voters.len() < 2 || self.reports.values().flatten().any(|report| report.allows_one);
        let guarantee = match (is_memory_only(self.own), needs_one) {
            (true, true) => Guarantee::Memory,
            (true, false) => Guarantee::QuorumMemory,
            (false, true) => Guarantee::Disk,
            (false, false) => Guarantee::Quorum,
        };
        let working = self.count_voters(assessment, |id, member| self.is_current(id, member));
        let survives_failures = working.saturating_sub(self.quorum());
        let mut state = SetState {
            reads: true,
            writes: true,
            guarantee,
            survives_failures,
            zones: self.zone_state(assessment),
            members: self.member_states(assessment),
            ..SetState::default()
        };
        state.findings.extend(self.zone_findings(assessment));
        match &assessment.trouble {
            Some(trouble) => {
                let mut finding = self.of_trouble(trouble, assessment, is_lasting);
                finding.reason.get_or_insert_with(|| trouble.why.clone());
                state.refuse_writes(finding)
            }
            None => state.findings.extend(
                assessment
                    .members
                    .iter()
                    .filter_map(|(id, member)| self.of_member(*id, member, survives_failures)),
            ),
        }
        let others = self.reports.iter().filter(|(id, _)| **id != self.own);
        for (id, damage) in others.filter_map(|(id, report)| Some((id, report.as_ref()?.damage.as_ref()?))) {
            let damaged = Finding::new(
                Warn,
                format!("{} has damaged files that it has not repaired yet.", self.name(*id)),
            );
            state.findings.push(
                damaged
                    .because(damage)
                    .next("Stop no member until it has. Its log says what the repair waits for."),
            );
        }
        state
    }

    fn member_states(&self, assessment: &Assessment) -> Vec<MemberState> {
        let states = self.members.iter().map(|(id, member)| {
            let Condition { state, problem, lag } = assessment.members.get(id).cloned().unwrap_or_default();
            MemberState {
                name: member.name.clone(),
                url: Some(member.http.clone()),
                zone: self.layout.zones.get(id).cloned(),
                is_primary: self.primary == Some(*id),
                votes: self.voters.contains(id),
                state: serde_json::json!(state).as_str().expect("a state is a name").to_owned(),
                problem,
                lag_ms: lag.map(|lag| lag.ms),
            }
        });
        states.collect()
    }

    /// Names the silent members. Their addresses and errors are in their own rows, and in the health checks.
    fn silent_members(&self, assessment: &Assessment) -> String {
        let silent = assessment.members.iter().filter(|(_, member)| member.state == State::Silent);
        let mut names = Vec::from_iter(silent.map(|(id, _)| self.name(*id)));
        names.sort_unstable();
        match &names[..] {
            [] => "the replica set has no primary".to_owned(),
            [only] => format!("{only} is silent"),
            [others @ .., last] => format!("{} and {last} are silent", others.join(", ")),
        }
    }

    /// Whether a member stores writes, and is at most seconds behind.
    pub(crate) fn is_current(&self, id: u64, member: &Condition) -> bool {
        matches!(member.state, State::Ready | State::Following)
            && !self.disk(id).is_full
            && !is_far_behind(member)
    }

    /// The number of voters that answer.
    pub(crate) fn answering(&self, assessment: &Assessment) -> usize {
        self.count_voters(assessment, |_, member| member.state != State::Silent)
    }

    fn count_voters(&self, assessment: &Assessment, counts: impl Fn(u64, &Condition) -> bool) -> usize {
        self.voters
            .iter()
            .filter(|id| assessment.members.get(id).is_some_and(|member| counts(**id, member)))
            .count()
    }

    fn of_trouble(&self, trouble: &Trouble, assessment: &Assessment, is_lasting: bool) -> Finding {
        let (answering, size, needed) = (self.answering(assessment), self.voters.len(), self.quorum());
        let is_troubled = assessment
            .members
            .values()
            .any(|member| member.state != State::Silent && member.problem.is_some());
        match trouble.cause {
            _ if self.is_removed => Finding::new(Bad, "This node was removed from its replica set."),
            _ if size == 0 => Finding::new(Warn, "Not ready: this node is joining its replica set."),
            Cause::Transfer => {
                Finding::new(Warn, "Writes wait for a long one that is still being replicated.")
            }
            Cause::Full => Finding::new(Bad, "Writes are refused: the disks are full.")
                .next("Free some space. Reads work, and deletes while their reserve lasts."),
            Cause::Outage if answering < needed => {
                let answer = if answering == 1 { "answers" } else { "answer" };
                // The problem of a member that answers may name the remedy.
                let why = match is_troubled {
                    true => trouble.why.clone(),
                    false => self.silent_members(assessment) + self.rescue(answering),
                };
                let refused = Finding::new(
                    Bad,
                    format!(
                        "Writes are refused: only {answering} of {size} {}nodes {answer}.",
                        self.voting_word()
                    ),
                )
                .because(why);
                let next = format!("{needed} nodes are needed. Start the silent ones, or check the network.");
                match self.zone_without_quorum() {
                    Some(zone) => refused
                        .next(format!("{next} If their site is lost, see what a recovery would keep:"))
                        .run(&format!("cluster recover --zone {zone} --url THIS-NODE")),
                    None => refused.next(next),
                }
            }
            Cause::Outage if self.primary.is_none() && !is_troubled && !is_lasting => {
                Finding::new(Warn, "Writes wait: the nodes are electing a new primary.")
                    .because(self.silent_members(assessment))
                    .next("That takes one or two seconds.")
            }
            Cause::Outage => Finding::new(Bad, "Writes cannot commit.")
                .next(format!("{needed} nodes with working disks must reach each other.")),
        }
    }

    /// The finding for a member that does not do its part, while the others commit writes.
    fn of_member(&self, id: u64, condition: &Condition, survives_failures: usize) -> Option<Finding> {
        let name = self.name(id);
        let (what, remedy) = match condition.state {
            State::Silent => ("does not answer", Some("Start it again")),
            State::Broken => ("is broken", Some("Repair it")),
            _ if condition.problem.is_some() => ("has a problem", None),
            state if state == State::Copying || !self.voters.contains(&id) && !self.is_remote(id) => {
                ("is copying the data", None)
            }
            _ if is_far_behind(condition) => ("is still catching up", None),
            _ => return None,
        };
        let margin = if survives_failures > 0 {
            "Writes survive the loss of another node."
        } else {
            "If another node fails, writes stop."
        };
        let finding = Finding {
            reason: condition.problem.clone(),
            ..Finding::new(Warn, format!("Safe, but {name} {what}."))
        };
        let is_encrypted = self.members.get(&id).is_some_and(|member| member.http.starts_with("https"));
        let scheme = if is_encrypted { "https" } else { "http" };
        Some(match remedy {
            None => finding.next(margin),
            Some(remedy) => finding
                .next(format!("{margin} {remedy}, or start a new node and replace it:"))
                .run(&format!("cluster replace {name} {scheme}://NEW-NODE:8080 --url THIS-NODE")),
        })
    }
}

/// Writes would wait long for this member if another one failed.
fn is_far_behind(member: &Condition) -> bool {
    member.lag.is_some_and(|lag| u128::from(lag.ms) > UNREADY_AFTER.as_millis())
}
