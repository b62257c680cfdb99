//! Scenarios with collections. In unit tests trees are deep and parts are short, so little data reaches both.

use super::{
    check::Tally,
    explore::explore,
    scenario::{Scenario, Size},
};
use crate::{
    index::planted::{Bug, PLANTED},
    settings::Fsync,
};

/// The scenarios with collections, except those that try thousands of images at one point.
fn scenarios() -> impl Iterator<Item = Scenario> {
    let modes = [Fsync::Always, Fsync::Interval, Fsync::Never].into_iter().cycle();
    let all = modes.zip((1..).step_by(2)).map(|(fsync, seed)| Scenario::new(fsync, Size::Small, seed));
    all.filter(Scenario::has_collections)
}

#[test]
fn sampled_images_of_small_runs_with_collections_are_states_of_the_log() {
    let mut sum = Tally::default();
    for scenario in scenarios().take(2) {
        sum.add(explore(&scenario, None).unwrap_or_else(|failure| panic!("{failure}")));
    }
    assert!(sum.torn > 0 && sum.snapshots > 0 && sum.deep > 0, "{sum:?}");
}

#[test]
fn sampled_images_of_runs_with_a_tier_are_states_of_the_log() {
    let mut sum = Tally::default();
    for scenario in scenarios().filter(Scenario::has_tier).take(2) {
        sum.add(explore(&scenario, None).unwrap_or_else(|failure| panic!("{failure}")));
    }
    assert!(sum.torn > 0 && sum.snapshots > 0, "{sum:?}");
}

#[test]
fn every_bug_that_is_planted_in_the_log_of_collections_is_found() {
    for (bug, words) in [
        (Bug::SplitEdit, "twice"),
        (Bug::CreateByEdit, "version=0, which is not there"),
        (Bug::ReplayTwice, "does not fit the value"),
        (Bug::RenameByReference, "which is not there"),
    ] {
        PLANTED.set(Some(bug));
        let failure = scenarios().take(40).find_map(|scenario| explore(&scenario, None).err());
        PLANTED.set(None);
        let failure = failure.unwrap_or_else(|| panic!("not found: {bug:?}"));
        assert!(failure.broken.contains(words), "{bug:?}: {failure}");
        assert!(explore(&failure.scenario, None).is_ok(), "{bug:?}: it fails without the bug too: {failure}");
    }
}
