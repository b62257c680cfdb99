//! Switches between sites and the loss of one, while the usual checks hold: no confirmed write is lost.

pub(super) mod recovery;

use std::{thread, time::Duration};

use emberkeep_lockstep::elapsed;

use super::{Death, SETTLE_MAX, Set, Violation, network::id, run_in, seeds};
use crate::placement::zone_policy::ZonePolicy;

const TWO_SITES: &[&str] = &["east", "east", "east", "west", "west", "west"];

impl Set {
    /// Tries once to store a policy.
    fn command(&self, primary: &str, voting: &[&str]) -> bool {
        let policy = ZonePolicy {
            revision: 0,
            primary: Some(primary.to_owned()),
            voting: voting.iter().map(|zone| (*zone).to_owned()).collect(),
        };
        self.network.leaders().first().is_some_and(|leader| {
            let stored = async {
                tokio::time::timeout(Duration::from_secs(2), leader.node.topology().store_zone_policy(policy))
                    .await
            };
            matches!(self.network.courier.block_on(stored), Ok(Ok(_)))
        })
    }

    /// Whether the primary is in this zone, no member has left, and these many vote.
    fn leads_from(&self, zone: &str, voters: usize) -> bool {
        self.network.leaders().iter().any(|leader| {
            let zones = leader.node.monitor().set_state().zones;
            leader.node.topology().zone().is_some_and(|its| its == zone)
                && zones.policy.pending(&zones.members).is_none()
                && zones.members.len() == self.members.len()
                && zones.members.iter().filter(|member| member.votes).count() == voters
        })
    }

    fn within(&self, time: Duration, what: &str, holds: impl Fn(&Set) -> bool) -> Result<(), String> {
        let end = elapsed() + time;
        while !holds(self) {
            self.check()?;
            if elapsed() > end {
                return Err(Violation::Unavailable.because(what));
            }
            thread::sleep(Duration::from_millis(50));
        }
        Ok(())
    }

    fn cut_off_zone(&self, zone: &str) {
        let (size, is_in) = (self.members.len(), |at: usize| self.network.zones[at] == zone);
        let pairs = (0..size).flat_map(|one| (0..size).map(move |other| (one, other)));
        self.network.wires().cut.extend(pairs.filter(|(one, other)| is_in(*one) != is_in(*other)));
    }
}

#[test]
#[ignore = "many seeds: .ci/run sets"]
fn a_switch_ends_by_itself_if_its_primary_dies_or_its_link_fails_at_a_random_moment() {
    seeds::check(seeds::many(16), |seed| {
        run_in(TWO_SITES, seed, None, id, |set| {
            for zone in ["east", "west", "east"] {
                set.network.wires().latency = Duration::from_millis(40);
                set.within(SETTLE_MAX, "no policy is stored", |set| set.command(zone, &[zone]))?;
                thread::sleep(Duration::from_millis(set.random.below(3000)));
                match set.leader().filter(|_| set.random.below(3) > 0) {
                    Some(leader) => set.end_member(leader, &Death::Killed),
                    None => set.cut_off_zone(zone),
                }
                thread::sleep(Duration::from_millis(set.random.below(3000)));
                set.heal()?;
                set.within(SETTLE_MAX, "the switch does not end", |set| set.leads_from(zone, 3))?;
            }
            Ok(())
        })
    });
}

#[test]
#[ignore = "many seeds: .ci/run sets"]
fn switches_keep_every_promise_whatever_fails_in_sampled_runs() {
    seeds::check(seeds::many(25), |seed| {
        run_in(TWO_SITES, seed, None, id, |set| {
            for zone in ["east", "west"].repeat(3) {
                set.command(zone, &[zone]);
                set.fault()?;
                set.check()?;
            }
            Ok(())
        })
    });
}

#[test]
#[ignore = "many seeds: .ci/run sets"]
fn the_lead_leaves_a_lost_site_and_returns_when_that_has_been_healthy_for_a_minute() {
    seeds::check(seeds::many(100), |seed| {
        run_in(&["east", "west", "north"], seed, None, id, |set| {
            set.within(SETTLE_MAX, "no policy is stored", |set| set.command("west", &[]))?;
            set.within(SETTLE_MAX, "the lead does not move", |set| set.leads_from("west", 3))?;
            thread::sleep(Duration::from_secs(1));
            set.cut_off_zone("west");
            set.within(Duration::from_secs(5), "no other site takes over", |set| {
                set.leader().is_some_and(|at| at != 1)
            })?;
            set.heal()?;
            let healed = elapsed();
            set.within(Duration::from_secs(70), "the lead does not return", |set| {
                set.leader() == Some(1) && elapsed() > healed + Duration::from_secs(2)
            })?;
            assert!(elapsed() > healed + Duration::from_secs(58));
            Ok(())
        })
    });
}
