//! A part of what the crash laboratory does with more time (`emberkeep crash-explore`): the same scenarios in every run, for
//! each mode; small runs with every legal image of a cut that has at most 256, and otherwise with a random choice. It must also
//! find the bugs that are planted for it.
//!
//! A failure prints a scenario, an operation and an image; `EMBERKEEP_CRASH="<that line>"` with
//! `cargo test -p emberkeep-storage --test main crash::replay_one -- --ignored` repeats it.

use std::{env, panic};

use emberkeep_storage::{
    Fsync,
    internal::{
        lab::{
            Machine,
            check::Tally,
            explore::{Failure, describe, explore, find, replay},
            history::{History, difference, state_of},
            planted::Planted,
            record::{BEGIN, Run},
            scenario::{Scenario, Size},
            shrink::shrink,
            step::Step,
        },
        sim::{
            choice::{Choice, Plan},
            crash::CrashPoint,
        },
    },
};

use crate::lab::{is_full_size, seeds};

/// Explores the scenarios: small ones only until it has seen enough, except at full size. A failure is reported with a short list of steps.
fn explored(scenarios: impl Iterator<Item = Scenario>, at_least: u64) {
    let mut sum = Tally::default();
    // The workloads must reach these cases.
    let is_enough = |sum: &Tally| sum.images >= at_least && sum.torn > 0 && sum.snapshots > 0 && sum.deep > 0;
    for scenario in scenarios {
        if is_enough(&sum) && !is_full_size() && scenario.size == Size::Small {
            break;
        }
        match explore(&scenario, None) {
            Ok(tally) => sum.add(tally),
            Err(failure) => {
                let short = shrink(failure.clone(), None);
                panic!("{failure}\nmade short: {short}\n{}", describe(&short.scenario));
            }
        }
    }
    eprintln!("{sum:?}");
    assert!(is_enough(&sum), "{sum:?}");
}

/// Without the scenarios that try thousands of images at one point.
fn small(fsync: Fsync, seeds: std::ops::Range<u64>) -> impl Iterator<Item = Scenario> {
    let quick = seeds.filter(|seed| !seed.is_multiple_of(8));
    quick.map(move |seed| Scenario::new(fsync, Size::Small, seed))
}

#[test]
fn sampled_images_of_small_runs_in_always_mode_keep_what_was_acknowledged_or_observed() {
    explored(small(Fsync::Always, 17..24), 5_000);
}

#[test]
fn sampled_images_of_small_runs_in_interval_mode_are_prefixes_within_the_window() {
    explored(small(Fsync::Interval, 1..16), 5_000);
}

#[test]
fn sampled_images_of_small_runs_in_never_mode_are_prefixes() {
    explored(small(Fsync::Never, 1..8), 5_000);
}

#[test]
fn sampled_images_of_a_large_run_keep_every_promise() {
    let mut scenario = Scenario::new(Fsync::Always, Size::Large, 4);
    if !is_full_size() {
        let snapshot = scenario.steps().iter().position(|step| matches!(step, Step::Checkpoint)).unwrap();
        scenario.kept = Some((snapshot.saturating_sub(40)..).take(80).collect());
    }
    explored([scenario].into_iter(), 10_000);
}

#[test]
#[ignore = "slow: .ci/deep collections"]
fn sampled_images_of_large_runs_with_collections_keep_every_promise() {
    // The remainders by 5, 7 and 8 choose the kind of a scenario, so a new seed keeps them.
    let base = seeds(1).next().unwrap() * 5 * 7 * 8;
    let scenarios = [(Fsync::Always, 5), (Fsync::Interval, 10)]
        .map(|(fsync, seed)| Scenario::new(fsync, Size::Large, base + seed));
    assert!(scenarios.iter().all(Scenario::has_collections));
    explored(scenarios.into_iter(), 10_000);
}

/// Searches for a bug. Except at full size, it first tries a quick scenario that is known to show it.
fn failure_of(planted: Planted) -> Box<Failure> {
    let known = match planted {
        _ if is_full_size() => None,
        Planted::PublishUnsyncedSnapshot | Planted::PruneBeforePublish => Some("always small 67"),
        Planted::IgnoreSyncError => Some("always small 561"),
        Planted::IgnoreShortWrite => Some("interval small 473"),
        _ => None,
    };
    let failure = known.and_then(|scenario| explore(&scenario.parse().unwrap(), Some(planted)).err());
    let search = || find(planted, 1, 100).unwrap_or_else(|| panic!("not found: {planted}")).1;
    failure.unwrap_or_else(search)
}

/// The laboratory finds what it claims to find. Each of these bugs was in a real database.
#[test]
fn every_planted_bug_is_found() {
    let mut sound = Vec::new();
    for planted in Planted::ALL {
        let failure = failure_of(planted);
        println!("{planted}: {}", failure.scenario);
        if !sound.contains(&failure.scenario) {
            assert!(
                explore(&failure.scenario, None).is_ok(),
                "{planted}: it fails without the bug too: {failure}"
            );
            sound.push(failure.scenario);
        }
    }
}

/// A failure of many steps is shrunk to a few.
#[test]
fn a_failure_is_made_short() {
    let bug = Planted::PublishUnsyncedSnapshot;
    let short = shrink(failure_of(bug), Some(bug));
    assert!(short.scenario.steps().len() <= 3, "{}", describe(&short.scenario));
    assert!(short.cut.is_some());
}

/// Sectors that break the assumption about powersafe overwrite: the loss is reported.
#[test]
fn a_disk_that_spoils_durable_bytes_beside_new_ones_is_found_out() {
    let plan = Plan { exhaustive_max: 0, class_max: 0, seeded: 0, garbage: 0, unsafe_overwrite: 4, seed: 5 };
    let mut refused = 0;
    for scenario in small(Fsync::Always, 17..23) {
        let run = Run::record(&scenario, None).unwrap();
        let history = History::of(&run.disk).unwrap();
        for point in run.disk.crash_points() {
            for choice in point.choices(&plan) {
                refused += u64::from(!reports_what_is_spoiled(&run, &history, &point, &choice));
            }
        }
    }
    assert!(refused > 0, "no image broke the assumption");
}

/// Asserts that a loss is reported. Returns false if the start was refused.
fn reports_what_is_spoiled(run: &Run, history: &History, point: &CrashPoint, choice: &Choice) -> bool {
    let machine = Machine::new(point.image(choice), BEGIN, None);
    let Ok(engine) = machine.open(&run.settings, 1) else { return false };
    let report = engine.recovery();
    let kept = report.last_lsn >= run.required_at(point.k(), history);
    assert!(kept || report.torn_bytes > 0, "cut at {} {choice}", point.k());
    let wanted = history.alive_at(report.last_lsn, engine.now()).unwrap();
    assert_eq!(difference(&state_of(&engine).unwrap(), &wanted), "");
    true
}

/// Replays what a failure prints after `replay:`, which is `<mode> <size> <seed>`, and `@ <operation> <image>` if it has a cut.
#[test]
#[ignore = "replays the failure in EMBERKEEP_CRASH"]
fn replay_one() {
    let text =
        env::var("EMBERKEEP_CRASH").expect("set EMBERKEEP_CRASH to what a failure prints after `replay:`");
    let (scenario, cut) = text.split_once(" @ ").unzip();
    let scenario = scenario.unwrap_or(&text).parse().unwrap();
    eprintln!("{}", describe(&scenario));
    let replayed = match cut.map(|cut| cut.split_once(' ').expect("an operation and an image")) {
        Some((k, choice)) => {
            panic::catch_unwind(|| replay(&scenario, k.parse().unwrap(), &choice.parse().unwrap()))
                .expect("the cut is one of this scenario")
        }
        None => explore(&scenario, None),
    };
    if let Err(failure) = replayed {
        panic!("{failure}");
    }
}
