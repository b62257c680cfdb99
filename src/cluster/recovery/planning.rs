//! Decides a recovery from the answers of the members. Pure functions.
//!
//! Each set keeps the longest log of its survivors, and the cluster keeps the newest map that any of them has. A slot goes back to
//! an earlier set if only that one has its keys.

mod slots;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use emberkeep_client::internal::Address;
use emberkeep_storage::Lsn;

use self::slots::{Log, recency};
use super::inquiry::{Answer, Answers};
use crate::{
    authority::{Grant, Incarnation},
    node::{
        cluster::ClusterMetadata,
        recovery::{RecoveryPlan, Survivor},
        role::{Formed, Member},
    },
    placement::{Advertised, FIRST, Slots, zone_policy::ZonePolicy},
    replies::cluster::SetReport,
};

/// The lost site may still hold elections. That site's terms stay below the new ones, so that no version names two values.
const TERMS_SKIPPED: u64 = 1024;

/// The report of a recovery on the data that it keeps.
#[derive(Debug)]
pub(crate) struct Report {
    /// The revision of the newest policy, which the recovery raises by one.
    pub revision: u64,
    pub sets: Vec<SetReport>,
}

pub(super) struct Situation<'a> {
    zone: &'a str,
    /// The survivor with the newest map and policy.
    newest: &'a Survivor,
    sets: BTreeMap<u16, Remains<'a>>,
    /// The newest cluster, with each slot in the set that has its keys.
    common: Option<ClusterMetadata>,
    missing: BTreeMap<u16, Slots>,
}

/// The members of one set that answer.
struct Remains<'a> {
    /// As [`sign_of_life`].
    life: Option<(String, bool)>,
    /// A member in the zone has stopped for a recovery.
    is_interrupted: bool,
    /// The members in the zone that can follow the founder.
    survivors: Vec<&'a Answer>,
    /// The survivor with the longest usable log.
    founder: Option<&'a Answer>,
    /// The number of members in the zone, whether they answer or not.
    size: usize,
}

impl<'a> Remains<'a> {
    fn of(zone: &str, data_set: &str, answers: &'a Answers) -> Remains<'a> {
        let is_survivor = |(_, member): &&Answer| member.data_set == data_set && is_in(zone, member);
        let survivors: Vec<_> = answers.iter().filter(is_survivor).collect();
        let usable =
            || survivors.iter().copied().filter(|(_, member)| member.defect.is_none() && member.lsn > 0);
        let candidates = usable().filter(|(_, member)| !usable().any(|(_, other)| overrules(other, member)));
        let founder = candidates.max_by_key(|(_, member)| (member.end(), member.id));
        let size =
            founder.map_or(0, |(_, founder)| founder.zones.values().filter(|its| *its == zone).count());
        let fits = |(_, member): &&Answer| founder.is_none_or(|(_, founder)| can_follow(member, founder));
        Remains {
            life: sign_of_life(zone, data_set, answers),
            is_interrupted: survivors.iter().any(|(_, member)| member.is_stopped),
            size: size.max(survivors.len()),
            survivors: survivors.into_iter().filter(fits).collect(),
            founder,
        }
    }

    fn usable(&self) -> usize {
        self.survivors.iter().filter(|(_, member)| member.defect.is_none()).count()
    }

    /// A move waits for most members of each zone without votes. `policy` is the newest one.
    fn log(&self, set: u16, policy: &ZonePolicy) -> Option<Log<'a>> {
        let (_, founder) = self.founder?;
        let is_remote = !founder.policy.lets_vote(founder.zone.as_ref())
            && !founder.voters.contains(&founder.id)
            && !policy.voting.is_empty();
        Some(Log { set, founder, is_awaited: is_remote && 2 * self.usable() > self.size })
    }

    /// Why keys may be missing that were written long before the loss.
    fn problem(&self, zone: &str, is_sharded: bool) -> Option<String> {
        let usable = self.usable();
        match (self.founder, self.survivors.iter().find_map(|(at, member)| Some((at, member.defect.as_ref()?)))) {
            (None, Some((at, defect))) => Some(format!("{at} cannot continue it: {defect}")),
            (None, None) => Some(format!("no member with data answers in zone {zone}")),
            _ => (is_sharded && 2 * usable <= self.size).then(|| {
                format!("only {usable} of its {} members in zone {zone} answer with data, so keys of a recent slot move may be missing", self.size)
            }),
        }
    }
}

/// Why the set with this data still works, and whether it does so in this zone.
pub(super) fn sign_of_life(zone: &str, data_set: &str, answers: &Answers) -> Option<(String, bool)> {
    let all = answers.iter().map(|(_, member)| member);
    let running: Vec<_> = all.filter(|member| member.data_set == data_set && !member.is_stopped).collect();
    let sign = |member: &&Survivor| {
        let is_here = |id: &u64| member.zones.get(id).is_some_and(|its| its == zone);
        let voters: Vec<u64> =
            running.iter().map(|voter| voter.id).filter(|id| member.voters.contains(id)).collect();
        match member.primary.and_then(|id| member.members.get_key_value(&id)) {
            Some((id, primary)) => Some((format!("its primary {} answers", primary.name), is_here(id))),
            None => (2 * voters.len() > member.voters.len())
                .then(|| ("most of its voters answer".to_owned(), voters.iter().all(is_here))),
        }
    };
    running.iter().filter_map(sign).min_by_key(|(why, is_here)| (*is_here, why.clone()))
}

/// A ledger with an entry of a later term has all that was committed before, so the tail of the other member adds nothing.
fn overrules(one: &Survivor, other: &Survivor) -> bool {
    other.tail_lsn.is_some() && one.base() == other.base() && one.last_term > other.last_term
}

/// An incomplete copy may be ahead of the founder. So may a member that has followed the old site after an earlier recovery.
fn can_follow(member: &Survivor, founder: &Survivor) -> bool {
    let forked_at = founder.founded_at.filter(|_| member.base() < founder.base());
    // The member may have applied its tail for a recovery, and a later primary of the old site may have dropped that.
    let may_differ = member.base() > founder.base() && Lsn(member.lsn).term() != Lsn(founder.end()).term();
    member.lsn <= forked_at.unwrap_or(founder.end()) && !may_differ
}

fn is_in(zone: &str, member: &Survivor) -> bool {
    member.zone.as_deref() == Some(zone) && member.members.contains_key(&member.id)
}

impl<'a> Situation<'a> {
    /// Builds the situation from the answers. `own` is the coordinating member.
    pub(super) fn of(zone: &'a str, own: &Survivor, answers: &'a Answers) -> Result<Situation<'a>, String> {
        if !is_in(zone, own) {
            let its = own.zone.as_deref().unwrap_or("none");
            return Err(format!(
                "this node is no member in zone {zone}: name one that is with --url, its_zone={its}"
            ));
        }
        // Another cluster may have taken over the address of a lost node.
        let first_of = |member: &Survivor| match &member.common {
            Some(common) => common.map.sets.get(&FIRST).map(|first| first.data_set.clone()),
            None => Some(member.data_set.clone()),
        };
        let related = answers.iter().map(|(_, member)| member).filter(|member| {
            is_in(zone, member) && (member.data_set == own.data_set || first_of(member) == first_of(own))
        });
        let newest = related.max_by_key(|member| recency(member));
        let newest = newest.ok_or("this node does not answer at its own address")?;
        let sets: BTreeMap<_, _> = match &newest.common {
            Some(common) => common
                .map
                .sets
                .iter()
                .map(|(number, set)| (*number, Remains::of(zone, &set.data_set, answers)))
                .collect(),
            None => [(FIRST, Remains::of(zone, &own.data_set, answers))].into(),
        };
        let logs = sets.iter().filter_map(|(number, set)| set.log(*number, &newest.policy)).collect();
        let mut common = newest.common.clone();
        let missing = common.as_mut().map(|common| slots::assign(&mut common.map, logs)).unwrap_or_default();
        Ok(Situation { zone, newest, sets, common, missing })
    }

    /// Refuses while a set works elsewhere, or all work. Some may work in this zone, after half of a switch or of a recovery.
    pub(super) fn check_lost(&self) -> Result<(), String> {
        let signs: Vec<_> =
            self.sets.iter().filter_map(|(number, set)| Some((number, set.life.clone()?))).collect();
        let name = |member: &'a Survivor| member.common.as_ref().map(|common| &common.map.cluster);
        let is_interrupted = self.sets.values().any(|set| {
            set.is_interrupted || set.founder.is_some_and(|(_, founder)| name(founder) != name(self.newest))
        });
        let all_work = signs.len() == self.sets.len() && !is_interrupted;
        match signs.iter().find(|(_, (_, is_here))| !is_here).or(signs.first().filter(|_| all_work)) {
            Some((number, (why, false))) if is_interrupted => Err(format!(
                "set {number} is not lost, because {why}: to recover it here, first stop the nodes of the other zones"
            )),
            Some((number, (why, false))) => Err(format!(
                "set {number} is not lost, because {why}: run `cluster switch {}`, or first stop the nodes of the other zones",
                self.zone
            )),
            Some((_, (_, true))) => Err(format!(
                "no recovery is needed any more: in every set a primary or a quorum answers in zone {}",
                self.zone
            )),
            None => Ok(()),
        }
    }

    pub(super) fn check_survivors(&self, allows_missing: bool) -> Result<(), String> {
        for SetReport { set, source, problem, .. } in self.report().sets {
            match problem {
                // The first set holds the map.
                Some(problem) if set == FIRST && source.is_none() => {
                    return Err(format!("set {set} cannot be recovered: {problem}"));
                }
                Some(problem) if !allows_missing => {
                    return Err(format!("in set {set}: {problem}; start its nodes, or add --allow-missing"));
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// The members that take part.
    pub(super) fn survivors(&self) -> impl Iterator<Item = &Address> {
        self.sets
            .values()
            .filter(|set| set.founder.is_some())
            .flat_map(|set| &set.survivors)
            .map(|(at, _)| at)
    }

    pub(super) fn report(&self) -> Report {
        let report = |(number, set): (&u16, &Remains<'_>)| {
            let founder = set.founder.map(|(_, founder)| founder);
            let missing = self.missing.get(number);
            let lacking = missing.map(|slots| {
                format!(
                    "no survivor has all keys of {} slots, so old keys are lost too, slots={slots}",
                    slots.len()
                )
            });
            let problems = set.problem(self.zone, self.common.is_some()).into_iter().chain(lacking);
            SetReport {
                set: *number,
                members: set.size,
                answering: set.survivors.len(),
                source: founder.map(|founder| founder.members[&founder.id].name.clone()),
                last_seq: founder.map(|founder| founder.end().to_string()),
                last_write_ms: founder.map(|founder| founder.last_write_ms),
                last_contact_age_ms: set.survivors.iter().filter_map(|(_, member)| member.silence_ms).min(),
                missing_slots: missing.cloned(),
                problem: problems.reduce(|one, other| format!("{one}; {other}")),
            }
        };
        Report { revision: self.newest.policy.revision, sets: self.sets.iter().map(report).collect() }
    }

    /// The plan of each survivor. `name` is that of the new cluster, so that neither site adopts the other's map.
    pub(super) fn plans(
        &self,
        name: String,
        mut new_id: impl FnMut() -> u64,
    ) -> Vec<(Address, RecoveryPlan)> {
        let policy = &self.newest.policy;
        let policy =
            ZonePolicy { revision: policy.revision + 1, ..policy.switched_to(&self.zone.to_owned()) };
        let common = self.common.clone().map(|common| self.new_cluster(common, name, &policy));
        // Covers the terms of all sets, because a move gives its new set the terms of the old one.
        let terms = self
            .sets
            .values()
            .flat_map(|set| &set.survivors)
            .flat_map(|(_, member)| [Lsn(member.end()).term(), member.base(), member.planned_base]);
        let (base, mut plans) = (terms.max().unwrap_or_default() + TERMS_SKIPPED, Vec::new());
        for (number, remains) in &self.sets {
            let Some((_, founder)) = remains.founder else { continue };
            let ids: BTreeMap<u64, u64> =
                remains.survivors.iter().map(|(_, member)| (member.id, new_id())).collect();
            let listed = |(at, member): &&Answer| {
                (ids[&member.id], Member { http: at.to_string(), base, ..member.members[&member.id].clone() })
            };
            let set =
                Formed { members: remains.survivors.iter().map(listed).collect(), founder: ids[&founder.id] };
            plans.extend(remains.survivors.iter().map(|(at, member)| {
                let plan = RecoveryPlan {
                    id: ids[&member.id],
                    former_ids: [member.id].into(),
                    lsn: member.lsn,
                    set: set.clone(),
                    survivors: ids.keys().copied().collect(),
                    policy: policy.clone(),
                    cluster: common.clone().map(|common| (*number, common)),
                    nodes: self.survivors().cloned().collect(),
                };
                (at.clone(), plan)
            }));
        }
        plans
    }

    /// Lists only the founders, which report the others. A set without one has no address, and waits for `cluster forget`.
    fn new_cluster(&self, mut common: ClusterMetadata, name: String, policy: &ZonePolicy) -> ClusterMetadata {
        (common.map.cluster, common.zones) = (name, policy.clone());
        common.map.epoch += 1;
        common.map.moves.clear();
        // The survivors of a set may have missed its last incarnation.
        let founders =
            self.sets.iter().filter_map(|(number, remains)| Some((*number, remains.founder?.1.incarnation)));
        let forced = founders.filter(|(_, granted)| *granted != Incarnation::default());
        common.grants =
            forced.map(|(number, granted)| (number, Grant { granted, decided: granted })).collect();
        for (number, set) in &mut common.map.sets {
            set.nodes = Vec::from_iter(self.sets[number].founder.map(|(at, founder)| Advertised {
                http: at.clone(),
                resp: founder.members[&founder.id].resp.as_ref().and_then(|resp| resp.parse().ok()),
            }));
        }
        common
    }
}
