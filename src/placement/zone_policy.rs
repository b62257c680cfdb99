//! Which zones vote and lead, and whether a replica set can follow that rule. A zone is a data centre, or a part of one.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// With two voters, neither could continue without the other.
pub(crate) const VOTERS_MIN: usize = 3;
/// The limit of a Kubernetes label.
const NAME_LEN_MAX: usize = 63;

/// Checks the name of a zone, which then needs no escaping in a URL, a metric or `INFO`.
pub(crate) fn parse_zone(name: &str) -> Result<String, String> {
    let is_plain = |b: u8| b.is_ascii_alphanumeric() || b"._-".contains(&b);
    match (1..=NAME_LEN_MAX).contains(&name.len()) && name.bytes().all(is_plain) {
        true => Ok(name.to_owned()),
        false => Err(format!(
            "a zone has a name of 1 to {NAME_LEN_MAX} letters, digits, dots, dashes and underscores"
        )),
    }
}

/// The operator's setting for all sets of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct ZonePolicy {
    /// Raised by every command, also by a repeated one.
    pub revision: u64,
    /// The zone in which primaries belong.
    pub primary: Option<String>,
    /// The zones that vote. Empty means all.
    pub voting: BTreeSet<String>,
}

impl ZonePolicy {
    /// Whether the members of this zone should vote.
    pub(crate) fn lets_vote(&self, zone: Option<&String>) -> bool {
        self.voting.is_empty() || zone.is_some_and(|zone| self.voting.contains(zone))
    }

    /// Whether a primary may stay in this zone.
    pub(crate) fn lets_lead(&self, zone: Option<&String>) -> bool {
        self.lets_vote(zone) && self.primary.as_ref().is_none_or(|primary| zone == Some(primary))
    }

    /// The policy that leads from `zone`. If that does not vote yet, it replaces the voting zones.
    pub(crate) fn switched_to(&self, zone: &String) -> ZonePolicy {
        let voting = if self.lets_vote(Some(zone)) { self.voting.clone() } else { [zone.clone()].into() };
        ZonePolicy { revision: self.revision, primary: Some(zone.clone()), voting }
    }

    /// The members that should not vote. If the voting zones have too few members, as after a wrong `--zone`, no vote is taken away.
    pub(crate) fn remote(
        &self,
        zones: &BTreeMap<u64, Option<String>>,
        voters: &BTreeSet<u64>,
    ) -> BTreeSet<u64> {
        let outside: BTreeSet<u64> =
            zones.iter().filter(|(_, zone)| !self.lets_vote(zone.as_ref())).map(|(id, _)| *id).collect();
        let without_vote = &outside - voters;
        [outside, without_vote]
            .into_iter()
            .find(|remote| zones.len() - remote.len() >= VOTERS_MIN)
            .unwrap_or_default()
    }

    /// Why a set of these members can never follow this policy.
    pub(crate) fn misfit(&self, members: &[ZoneMember]) -> Option<String> {
        let known: BTreeSet<&String> = members.iter().flat_map(|member| &member.zone).collect();
        let voting = members.iter().filter(|member| self.lets_vote(member.zone.as_ref())).count();
        if let Some(zone) = self.primary.iter().chain(&self.voting).find(|zone| !known.contains(zone)) {
            Some(format!("no member is in zone {zone}, known=[{}]", list(known)))
        } else if self.voting.is_empty() {
            None
        } else if let Some(member) = members.iter().find(|member| member.zone.is_none()) {
            Some(format!("{} has no zone: start it with --zone", member.name))
        } else {
            (voting < VOTERS_MIN).then(|| {
                format!("a quorum that survives a failure needs {VOTERS_MIN} members in the voting zones, found={voting}")
            })
        }
    }

    /// Why a set of these members cannot change to this policy now.
    pub(crate) fn refusal(&self, members: &[ZoneMember]) -> Option<String> {
        if let Some(misfit) = self.misfit(members) {
            return Some(misfit);
        }
        let voting = || members.iter().filter(|member| self.lets_vote(member.zone.as_ref()));
        if let Some(member) = voting().find(|member| !member.votes && !member.is_current) {
            Some(format!("{} cannot get a vote, because it is down or behind", member.name))
        } else if 2 * voting().filter(|member| member.is_current).count() <= voting().count() {
            Some("the members of the voting zones that are up to date are no quorum".to_owned())
        } else {
            let can_lead = voting().any(|member| member.is_current && self.lets_lead(member.zone.as_ref()));
            (!can_lead).then(|| "no member of the primary zone is up to date".to_owned())
        }
    }

    /// Why a set of these members does not follow this policy yet.
    pub(crate) fn pending(&self, members: &[ZoneMember]) -> Option<String> {
        let Some(primary) = members.iter().find(|member| member.is_primary) else {
            return Some("there is no primary".to_owned());
        };
        if let Some(member) = members.iter().find(|member| !member.votes && !member.is_remote) {
            Some(format!("{} does not vote yet", member.name))
        } else if !self.lets_lead(primary.zone.as_ref()) {
            Some(format!("the primary {} is in another zone", primary.name))
        } else {
            let member = members.iter().find(|member| member.votes && member.is_remote)?;
            Some(format!("{} still votes", member.name))
        }
    }
}

impl fmt::Display for ZonePolicy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let voting = if self.voting.is_empty() { "all".to_owned() } else { list(&self.voting) };
        write!(f, "primary zone: {}; voting zones: {voting}", self.primary.as_deref().unwrap_or("any"))
    }
}

fn list<'a>(zones: impl IntoIterator<Item = &'a String>) -> String {
    Vec::from_iter(zones.into_iter().map(String::as_str)).join(",")
}

/// A member, as its set describes it to the others. Unknown fields are ignored.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct ZoneMember {
    pub name: String,
    pub uid: String,
    pub url: String,
    pub zone: Option<String>,
    pub votes: bool,
    /// The member should follow without a vote.
    pub is_remote: bool,
    pub is_primary: bool,
    /// The member works, and is at most seconds behind.
    pub is_current: bool,
    /// The member's lag, in milliseconds and in bytes.
    pub lag: Option<(u64, u64)>,
}

/// The zones of one set.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct ZoneState {
    pub policy: ZonePolicy,
    /// Empty if the set does not use zones.
    pub members: Vec<ZoneMember>,
}

impl ZoneState {
    /// The members of each zone.
    pub(crate) fn by_zone(&self) -> BTreeMap<&str, Vec<&ZoneMember>> {
        let mut zones = BTreeMap::<_, Vec<_>>::new();
        for member in &self.members {
            member.zone.iter().for_each(|zone| zones.entry(zone.as_str()).or_default().push(member));
        }
        zones
    }

    /// The lag of the best member of each zone: what a recovery there would lose.
    pub(crate) fn lags(&self) -> impl Iterator<Item = (&str, (u64, u64))> {
        self.by_zone()
            .into_iter()
            .filter_map(|(zone, members)| Some((zone, members.iter().filter_map(|member| member.lag).min()?)))
    }

    /// A voting zone, among several, whose loss would leave no quorum.
    pub(crate) fn critical_zone(&self) -> Option<&str> {
        let all = self.members.iter().filter(|member| member.votes).count();
        let is_critical = |members: &[&ZoneMember]| {
            let voters = members.iter().filter(|member| member.votes).count();
            voters < all && 2 * voters >= all
        };
        self.by_zone().into_iter().find(|(_, members)| is_critical(members)).map(|(zone, _)| zone)
    }

    /// A zone of the cluster in which this set still needs a member: a remote zone, or any second zone.
    pub(crate) fn lacking<'a>(&self, all: &BTreeSet<&'a str>) -> Option<&'a str> {
        let own = self.by_zone();
        let needs_all = own.len() == 1 || !self.policy.voting.is_empty();
        all.iter().copied().find(|zone| needs_all && !own.contains_key(zone))
    }

    /// The member at this address.
    pub(crate) fn at(&self, url: &str) -> Option<&ZoneMember> {
        self.members.iter().find(|member| member.url == url)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A zone is one letter. An upper-case member votes, and `!` marks one that is down.
    fn members(text: &str) -> Vec<ZoneMember> {
        let member = |(at, word): (usize, &str)| ZoneMember {
            name: format!("n{at}"),
            zone: Some(word[..1].to_lowercase()).filter(|zone| zone != "?"),
            votes: word.starts_with(char::is_uppercase),
            is_current: !word.ends_with('!'),
            ..ZoneMember::default()
        };
        text.split(' ').enumerate().map(member).collect()
    }

    fn policy(primary: &str, voting: &str) -> ZonePolicy {
        ZonePolicy {
            revision: 1,
            primary: Some(primary.to_owned()),
            voting: voting.chars().map(String::from).collect(),
        }
    }

    #[test]
    fn a_policy_that_a_set_cannot_follow_is_refused_with_the_reason() {
        for (set, primary, voting, reason) in [
            ("E E E w", "x", "", "no member is in zone x, known=[e,w]"),
            ("E E E w", "e", "ex", "no member is in zone x"),
            ("E E E w w", "w", "w", "found=2"),
            ("E E E ?", "e", "e", "n3 has no zone"),
            ("E E E w w w!", "w", "w", "n5 cannot get a vote"),
            ("E E! E! W W W", "e", "e", "no quorum"),
            ("E W! N", "w", "", "no member of the primary zone"),
        ] {
            let refusal = policy(primary, voting).refusal(&members(set)).unwrap();
            assert!(refusal.contains(reason), "{refusal}");
        }
        assert_eq!(policy("e", "e").refusal(&members("E E E! w!")), None);
    }

    #[test]
    fn a_wrong_zone_neither_takes_a_vote_nor_gives_one_to_another_site() {
        let remote = |set| {
            let set = BTreeMap::from_iter((0..).zip(members(set)));
            let voters = set.keys().copied().filter(|id| set[id].votes).collect();
            Vec::from_iter(
                policy("e", "e")
                    .remote(&set.into_iter().map(|(id, member)| (id, member.zone)).collect(), &voters),
            )
        };
        assert_eq!(["E E E W w", "E E X w", "X x x"].map(remote), [vec![3, 4], vec![3], vec![]]);
    }

    #[test]
    fn a_zone_is_critical_if_the_other_voting_ones_are_no_quorum() {
        let critical = |set| {
            ZoneState { members: members(set), ..ZoneState::default() }.critical_zone().map(String::from)
        };
        assert_eq!(["E W N", "E E W W N", "E E E w"].map(critical), [None, None, None]);
        assert_eq!(["E W W", "E E E W W W"].map(|set| critical(set).unwrap()), ["w", "e"]);
    }

    #[test]
    fn a_zone_has_a_short_plain_name() {
        for name in ["a", "eu-West_1.b", &"a".repeat(63)] {
            assert_eq!(parse_zone(name).as_deref(), Ok(name));
        }
        assert!(["", "a b", "a,b", "é", &"a".repeat(64)].iter().all(|name| parse_zone(name).is_err()));
    }

    #[test]
    fn a_switch_replaces_the_voting_zones_only_if_the_new_zone_has_no_vote() {
        for (before, after) in [("e", "w"), ("ew", "ew"), ("", "")] {
            assert_eq!(policy("e", before).switched_to(&"w".to_owned()), policy("w", after));
        }
    }

    #[test]
    fn a_new_policy_needs_more_than_half_of_its_voters() {
        let is_refused = |set| policy("e", "e").refusal(&members(set)).is_some();
        assert_eq!(["E E E! E!", "E E E E! E!"].map(is_refused), [true, false]);
    }

    #[test]
    fn a_switch_gives_votes_then_moves_the_primary_then_takes_votes() {
        for (set, primary, pending) in [
            ("E W W W", None, Some("there is no primary")),
            ("E W W w", Some(0), Some("n3 does not vote yet")),
            ("E W W W", Some(0), Some("the primary n0 is in another zone")),
            ("E W W W", Some(1), Some("n0 still votes")),
            ("e W W W", Some(1), None),
        ] {
            let mut members = members(set);
            members[0].is_remote = true;
            primary.into_iter().for_each(|at: usize| members[at].is_primary = true);
            assert_eq!(policy("w", "w").pending(&members).as_deref(), pending);
        }
    }

    #[test]
    fn a_set_needs_a_second_zone_and_with_remote_zones_all_of_them() {
        for (set, voting, lacking) in
            [("E E E", "", Some("n")), ("E E W", "", None), ("E E E w", "e", Some("n")), ("E w n", "e", None)]
        {
            let state = ZoneState { policy: policy("e", voting), members: members(set) };
            assert_eq!(state.lacking(&["e", "n", "w"].into()), lacking, "{set}");
        }
    }

    #[test]
    fn the_lag_of_a_zone_is_that_of_its_best_member() {
        let mut state = ZoneState { members: members("E w w w"), ..ZoneState::default() };
        (state.members[1].lag, state.members[2].lag) = (Some((9, 90)), Some((5, 50)));
        assert_eq!(Vec::from_iter(state.lags()), [("w", (5, 50))]);
    }

    #[test]
    fn a_member_is_found_by_its_url() {
        let mut state = ZoneState { members: members("E w"), ..ZoneState::default() };
        state.members[1].url = "http://w".to_owned();
        assert_eq!([state.at("http://w"), state.at("http://n")], [Some(&state.members[1]), None]);
    }
}
