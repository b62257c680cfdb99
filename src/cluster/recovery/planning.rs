//! Decides a recovery from the answers of the members. Pure functions.
//!
//! Each set keeps the longest log of its survivors, and the cluster keeps the newest map that any of them has. If that map has
//! completed a move, the survivors of its new set have the keys (`slot_import`). If not, those of its old set have not deleted them.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use emberkeep_client::Address;
use emberkeep_storage::Lsn;
use serde::Serialize;

use crate::{
    node::{
        cluster::Common,
        recovery::{RecoveryPlan, Survivor},
        role::{Formed, Member},
    },
    placement::{Advertised, FIRST, zones::ZonePolicy},
};

/// The lost site may still hold elections. Its terms stay below the new ones, so that no version names two values.
const TERMS_SKIPPED: u64 = 1024;

type Answer = (Address, Survivor);
pub(super) type Answers = Vec<Answer>;

/// What a recovery keeps of one set.
#[derive(Debug, Serialize)]
pub(crate) struct SetReport {
    set: u16,
    /// Its members in the zone, and how many of them answer.
    members: usize,
    answering: usize,
    /// The member with the longest log.
    source: Option<String>,
    last_seq: Option<String>,
    last_write_ms: Option<u64>,
    /// The time since any of them heard a primary.
    last_contact_age_ms: Option<u64>,
    /// Why it needs `--allow-missing`.
    problem: Option<String>,
}

pub(super) struct Situation<'a> {
    zone: &'a str,
    /// The survivor with the newest map and policy.
    newest: &'a Survivor,
    sets: BTreeMap<u16, Remains<'a>>,
}

/// The members of one set that answer.
struct Remains<'a> {
    all: Vec<&'a Answer>,
    /// Those in the zone.
    survivors: Vec<&'a Answer>,
    /// The one of them with the longest usable log.
    founder: Option<&'a Answer>,
    /// The number of members in the zone, whether they answer or not.
    size: usize,
}

impl<'a> Remains<'a> {
    fn of(zone: &str, data_set: &str, answers: &'a Answers) -> Remains<'a> {
        let all: Vec<_> = answers.iter().filter(|(_, member)| member.data_set == data_set).collect();
        let survivors: Vec<_> = all.iter().copied().filter(|(_, member)| is_in(zone, member)).collect();
        let usable =
            survivors.iter().copied().filter(|(_, member)| member.defect.is_none() && member.lsn > 0);
        let founder = usable.max_by_key(|(_, member)| (member.lsn, member.id));
        let size =
            founder.map_or(0, |(_, founder)| founder.zones.values().filter(|its| *its == zone).count());
        // An incomplete copy may be ahead of the founder, and could not follow it.
        let fits = |(_, member): &&Answer| founder.is_none_or(|(_, founder)| member.lsn <= founder.lsn);
        Remains {
            size: size.max(survivors.len()),
            survivors: survivors.into_iter().filter(fits).collect(),
            all,
            founder,
        }
    }

    /// Why the set still works, and whether it does so in this zone.
    fn sign_of_life(&self, zone: &str) -> Option<(String, bool)> {
        let running: Vec<&Survivor> =
            self.all.iter().map(|(_, member)| member).filter(|member| !member.is_stopped).collect();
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

    /// Why keys may be missing that were written long before the loss.
    fn problem(&self, zone: &str, is_sharded: bool) -> Option<String> {
        let usable = self.survivors.iter().filter(|(_, member)| member.defect.is_none()).count();
        match (self.founder, self.survivors.iter().find_map(|(at, member)| Some((at, member.defect.as_ref()?)))) {
            (None, Some((at, defect))) => Some(format!("{at} cannot continue it: {defect}")),
            (None, None) => Some(format!("no member with data answers in zone {zone}")),
            _ => (is_sharded && 2 * usable <= self.size).then(|| {
                format!("only {usable} of its {} members in zone {zone} answer with data, so keys of a recent slot move may be missing", self.size)
            }),
        }
    }
}

fn is_in(zone: &str, member: &Survivor) -> bool {
    member.zone.as_deref() == Some(zone) && member.members.contains_key(&member.id)
}

impl<'a> Situation<'a> {
    /// `own`: the member that coordinates.
    pub fn of(zone: &'a str, own: &Survivor, answers: &'a Answers) -> Result<Situation<'a>, String> {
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
        let newest = related.max_by_key(|member| {
            (member.policy.revision, member.common.as_ref().map(|common| common.map.epoch))
        });
        let newest = newest.ok_or("this node does not answer at its own address")?;
        let sets = match &newest.common {
            Some(common) => common
                .map
                .sets
                .iter()
                .map(|(number, set)| (*number, Remains::of(zone, &set.data_set, answers)))
                .collect(),
            None => [(FIRST, Remains::of(zone, &own.data_set, answers))].into(),
        };
        Ok(Situation { zone, newest, sets })
    }

    /// Refuses while a set works elsewhere, or all work. Some may work in this zone, after half of a switch or of a recovery.
    pub fn check_lost(&self) -> Result<(), String> {
        let signs: Vec<_> = self
            .sets
            .iter()
            .filter_map(|(number, set)| Some((number, set.sign_of_life(self.zone)?)))
            .collect();
        let is_interrupted =
            self.sets.values().flat_map(|set| &set.survivors).any(|(_, member)| member.is_stopped);
        let all_work = signs.len() == self.sets.len() && !is_interrupted;
        match signs.iter().find(|(_, (_, is_here))| !is_here).or(signs.first().filter(|_| all_work)) {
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

    pub fn check_survivors(&self, allows_missing: bool) -> Result<(), String> {
        for SetReport { set, source, problem, .. } in self.report() {
            match problem {
                // It keeps the map.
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
    pub fn survivors(&self) -> impl Iterator<Item = &Address> {
        self.sets
            .values()
            .filter(|set| set.founder.is_some())
            .flat_map(|set| &set.survivors)
            .map(|(at, _)| at)
    }

    pub fn report(&self) -> Vec<SetReport> {
        let report = |(number, set): (&u16, &Remains<'_>)| {
            let founder = set.founder.map(|(_, founder)| founder);
            SetReport {
                set: *number,
                members: set.size,
                answering: set.survivors.len(),
                source: founder.map(|founder| founder.members[&founder.id].name.clone()),
                last_seq: founder.map(|founder| founder.lsn.to_string()),
                last_write_ms: founder.map(|founder| founder.last_write_ms),
                last_contact_age_ms: set.survivors.iter().filter_map(|(_, member)| member.silence_ms).min(),
                problem: set.problem(self.zone, self.newest.common.is_some()),
            }
        };
        self.sets.iter().map(report).collect()
    }

    /// The plan of each survivor. `name` is that of the new cluster, so that neither site adopts the other's map.
    pub fn plans(&self, name: String, mut new_id: impl FnMut() -> u64) -> Vec<(Address, RecoveryPlan)> {
        let policy = &self.newest.policy;
        let policy =
            ZonePolicy { revision: policy.revision + 1, ..policy.switched_to(&self.zone.to_owned()) };
        let common = self.newest.common.clone().map(|common| self.new_cluster(common, name, &policy));
        // Of all sets, because a move gives its new set the terms of the old one.
        let terms = self.sets.values().flat_map(|set| &set.survivors).flat_map(|(_, member)| {
            [Lsn(member.lsn).term(), member.members[&member.id].base, member.planned_base]
        });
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
    fn new_cluster(&self, mut common: Common, name: String, policy: &ZonePolicy) -> Common {
        (common.map.cluster, common.zones) = (name, policy.clone());
        common.map.epoch += 1;
        common.map.moves.clear();
        for (number, set) in &mut common.map.sets {
            set.nodes = Vec::from_iter(self.sets[number].founder.map(|(at, founder)| Advertised {
                http: at.clone(),
                resp: founder.members[&founder.id].resp.as_ref().and_then(|resp| resp.parse().ok()),
            }));
        }
        common
    }
}
