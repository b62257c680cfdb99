//! Runs a test in virtual time, with one seed or many, and says how to replay a failure.

use std::{ops::Range, sync::Mutex, thread};

use emberkeep_lockstep::{Simulation, elapsed, label};
use tracing::Level;
use tracing_subscriber::{filter::Targets, fmt::format::Writer, prelude::*};

/// The seeds from `EMBERKEEP_SEED` on. A test takes one in `share` of `EMBERKEEP_SET_SEEDS`.
pub(super) fn many(share: u64) -> Range<u64> {
    let number = |name| std::env::var(name).ok().map(|text| text.parse::<u64>().expect("a number"));
    let first = number("EMBERKEEP_SEED").unwrap_or(1);
    first..first + number("EMBERKEEP_SET_SEEDS").unwrap_or(200).div_ceil(share)
}

/// As [`many`], for a test in which this number of consecutive seeds covers all cases.
pub(super) fn of_cases(share: u64, cases: u64) -> Range<u64> {
    let seeds = many(share);
    seeds.start..seeds.end.min(seeds.start + cases)
}

/// Prepares the body of a test. Each line of its log has the virtual time and the number of the member.
pub(super) fn simulation(body: impl FnOnce(u64) -> Result<String, String> + Send + 'static) -> Simulation {
    Simulation::of(|seed| {
        let prefix: fn(&mut Writer<'_>) -> std::fmt::Result = |line| {
            let member = label().map_or("-".to_owned(), |at| at.to_string());
            write!(line, "{:8.4} {member}", elapsed().as_secs_f64())
        };
        let targets = match std::env::var("EMBERKEEP_SET_LOG") {
            Ok(text) => text.parse().expect("targets and levels"),
            Err(_) => Targets::new().with_target("emberkeep", Level::INFO),
        };
        let lines = tracing_subscriber::fmt::layer().with_timer(prefix).with_ansi(false).with_target(false);
        tracing_subscriber::registry().with(targets).with(lines.with_writer(std::io::stderr)).init();
        body(seed)
    })
}

/// Runs the body with each seed, on all cores. Shows the log of the first failure, and the causes of all.
pub(super) fn check(seeds: Range<u64>, body: impl FnOnce(u64) -> Result<String, String> + Send + 'static) {
    let (simulation, left, failures) = (simulation(body), Mutex::new(seeds.clone()), Mutex::new(Vec::new()));
    let work = || {
        for seed in std::iter::from_fn(|| left.lock().unwrap().next()) {
            let outcome = simulation.run(seed);
            failures.lock().unwrap().extend(outcome.result.err().map(|why| (seed, why, outcome.log)));
        }
    };
    let cores = thread::available_parallelism().map_or(1, usize::from);
    thread::scope(|scope| (0..cores).for_each(|_| drop(scope.spawn(work))));
    let (mut failures, test) = (failures.into_inner().unwrap(), simulation.test());
    failures.sort();
    let Some((seed, why, log)) = failures.first() else { return println!("{test}: seeds {seeds:?} pass") };
    println!("{log}{why}");
    for (seed, why, _) in &failures {
        println!("seed {seed}: {}", why.lines().next().unwrap_or_default());
    }
    panic!(
        "replay: EMBERKEEP_SEED={seed} EMBERKEEP_SET_SEEDS=1 cargo test --workspace --lib {test} -- --include-ignored"
    );
}
