//! The simulation finds each planted bug, by the promise that the bug breaks.

use super::{run, seeds};

/// A bug must show within this many seeds.
const SEEDS_MAX: u64 = 50;

/// A planted bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Bug {
    /// A power cut takes the votes since the last start.
    VoteForgotten,
    /// Entries are acknowledged before they are synced.
    EarlyCallback,
    /// A member that does not lead any more keeps the writes that were lost.
    IndexKept,
    /// Two groups change places on the way to a follower.
    GroupsOvertake,
    /// Members do not take over the time of the primary.
    OwnClock,
    /// Members grant every vote.
    TwoLeaders,
    /// The lease lasts twice as long.
    LongLease,
    /// A primary answers reads without a lease.
    LeaseIgnored,
}

/// Only a failure that names the `expected` violation counts, and no other, such as a timeout.
fn assert_found(bug: Bug, expected: &str) {
    let (simulation, mut others) = (seeds::simulation(move |seed| run(seed, Some(bug))), Vec::new());
    for seed in 1..=SEEDS_MAX {
        let Err(why) = simulation.run(seed).result else { continue };
        let why = why.lines().take(2).collect::<String>();
        if why.contains(expected) {
            return println!("{bug:?}: seed {seed}: {why}");
        }
        others.push(why);
    }
    panic!("no seed shows {expected:?}; other failures: {others:#?}");
}

macro_rules! planted {
    ($($test:ident: $bug:ident => $expected:literal,)*) => {$(
        #[test]
        #[ignore = "many seeds: .ci/run sets"]
        fn $test() {
            assert_found(Bug::$bug, $expected);
        }
    )*};
}

planted! {
    a_forgotten_vote_is_found: VoteForgotten => "TermWentBack:",
    an_acknowledgement_before_the_sync_is_found: EarlyCallback => "NotLinearizable:",
    a_lost_write_in_the_index_is_found: IndexKept => "Diverged:",
    groups_in_the_wrong_order_are_found: GroupsOvertake => "a frame does not continue the log",
    a_member_on_its_own_clock_is_found: OwnClock => "NotLinearizable:",
    a_second_leader_is_found: TwoLeaders => "TwoLeaders:",
    a_lease_that_is_too_long_is_found: LongLease => "LeaseOverlap:",
    a_read_without_a_lease_is_found: LeaseIgnored => "NotLinearizable:",
}
