//! Runs the crash laboratory of the engine on several threads, within limits of time and images. It cuts the power of simulated
//! disks after every operation, and checks every image that the disk may then hold.
//!
//! The checks are in [`emberkeep_storage::internal::lab`]; this file has the threads and the limits. A seed always gives the same
//! scenarios; how many of them a run reaches depends on the time.

#![expect(clippy::disallowed_methods, reason = "it decides when to stop, in real time")]

use std::{
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
    thread,
    time::{Duration, Instant},
};

use emberkeep_storage::internal::lab::{
    check::Tally,
    explore::{self, Failure, describe},
    planted::Planted,
    scenario::Scenario,
    shrink::shrink,
};

use crate::sync::Mutex;

/// Scenarios that are tried for each planted bug.
const SCENARIOS_MAX: u64 = 300;

/// What to explore, and for how long.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Options {
    /// Decides the scenarios.
    pub seed: u64,
    /// No scenario begins after this time.
    pub stop_after: Option<Duration>,
    /// No scenario begins after this number of images.
    pub images: Option<u64>,
    /// Threads that explore.
    pub threads: usize,
}

/// Results of a run.
#[derive(Clone, Debug, Default)]
pub(crate) struct Explored {
    /// Scenarios that were explored.
    pub scenarios: u64,
    /// The images of all of them.
    pub tally: Tally,
    /// The time that it took.
    pub took: Duration,
    /// The first scenario, by its number, that broke a promise.
    pub found: Option<Finding>,
}

/// A broken promise.
#[derive(Clone, Debug)]
pub(crate) struct Finding {
    /// The number of the scenario.
    pub scenario: u64,
    /// The failure as it was found.
    pub failure: Box<Failure>,
    /// The failure, shrunk to as few steps as possible.
    pub short: Box<Failure>,
}

impl Finding {
    fn of(scenario: u64, failure: Box<Failure>) -> Finding {
        let short = shrink(failure.clone(), None);
        Finding { scenario, failure, short }
    }

    /// The failure, the short one, and its steps.
    pub(crate) fn text(&self) -> String {
        let steps = describe(&self.short.scenario);
        format!("BROKEN: {}\nmade short: {}\n{steps}", self.failure, self.short)
    }
}

/// Explores until time or images are used up, or a promise is broken. Calls `progress` after each scenario.
pub(crate) fn run(options: Options, progress: &(dyn Fn(&Explored) + Sync)) -> Explored {
    let begun = Instant::now();
    let (next, stop) = (AtomicU64::new(0), AtomicBool::new(false));
    let sum = Mutex::new(Explored::default());
    let work = || {
        while !stop.load(Ordering::SeqCst) {
            let n = next.fetch_add(1, Ordering::SeqCst);
            let explored = explore::explore(&Scenario::nth(options.seed, n), None);
            let mut sum = sum.lock();
            sum.took = begun.elapsed();
            match explored {
                Ok(tally) => {
                    sum.scenarios += 1;
                    sum.tally.add(tally);
                    progress(&sum);
                }
                Err(failure) if sum.found.as_ref().is_none_or(|found| n < found.scenario) => {
                    sum.found = Some(Finding { scenario: n, short: failure.clone(), failure });
                }
                Err(_) => {}
            }
            let enough = options.images.is_some_and(|images| sum.tally.images >= images)
                || options.stop_after.is_some_and(|span| sum.took >= span);
            if enough || sum.found.is_some() {
                stop.store(true, Ordering::SeqCst);
            }
        }
    };
    thread::scope(|scope| {
        for _ in 0..options.threads.max(1) {
            scope.spawn(|| silently(work));
        }
    });
    let mut sum = sum.into_inner();
    sum.found = sum.found.map(|found| silently(|| Finding::of(found.scenario, found.failure)));
    sum
}

/// Why a replay fails.
#[derive(Debug)]
pub(crate) enum ReplayError {
    /// The promise that it breaks.
    Broken(String),
    /// The text is not what a failure prints.
    NotOurs(String),
}

/// Repeats one power cut.
///
/// # Errors
/// The promise that it breaks, or that `text` is not what a failure prints.
pub fn replay(text: &str) -> Result<Tally, String> {
    try_replay(text).map_err(|(ReplayError::Broken(why) | ReplayError::NotOurs(why))| why)
}

/// As [`replay`], with the kind of the error.
pub(crate) fn try_replay(text: &str) -> Result<Tally, ReplayError> {
    let wrong = || {
        ReplayError::NotOurs(format!(
            "not what a failure prints after `replay:`, such as: always small 17 @ 31 prefix:2; got: {text}"
        ))
    };
    let (scenario, cut) = match text.split_once(" @ ") {
        Some((scenario, cut)) => (scenario, Some(cut)),
        None => (text, None),
    };
    let scenario: Scenario = scenario.parse().map_err(ReplayError::NotOurs)?;
    let outcome = match cut {
        None => silently(|| explore::explore(&scenario, None)),
        Some(cut) => {
            let (k, choice) = cut.split_once(' ').ok_or_else(wrong)?;
            let (k, choice) =
                (k.parse().map_err(|_| wrong())?, choice.parse().map_err(ReplayError::NotOurs)?);
            silently(|| explore::replay(&scenario, k, &choice))
        }
    };
    outcome.map_err(|failure| ReplayError::Broken(format!("BROKEN: {failure}\n{}", describe(&scenario))))
}

/// Whether the laboratory finds a bug that is planted for it.
#[derive(Clone, Debug)]
pub(crate) struct Checked {
    /// The bug.
    pub planted: Planted,
    /// In which scenario it showed, counted from 1, and how; `None`: it was not found.
    pub found: Option<(u64, Box<Failure>)>,
}

/// Plants each bug and looks for it. Each scenario that reveals a bug must pass without it.
///
/// # Errors
/// The failure of a scenario that breaks a promise although nothing is planted.
pub(crate) fn self_check(seed: u64, progress: &dyn Fn(&Checked)) -> Result<Vec<Checked>, Box<Failure>> {
    let mut all = Vec::new();
    for planted in Planted::ALL {
        let found = silently(|| explore::find(planted, seed, SCENARIOS_MAX));
        if let Some((_, failure)) = &found {
            silently(|| explore::explore(&failure.scenario, None))?;
        }
        let checked = Checked { planted, found };
        progress(&checked);
        all.push(checked);
    }
    Ok(all)
}

/// Runs `work` without log lines: simulated disks are torn and full all the time, and the engine reports that.
fn silently<T>(work: impl FnOnce() -> T) -> T {
    tracing::subscriber::with_default(tracing::subscriber::NoSubscriber::default(), work)
}
