//! Rounds of load, kill and restart.
//!
//! `EMBERKEEP_SEED` and `EMBERKEEP_KILL_ROUNDS` repeat a run, or make it longer.

use std::{path::Path, time::Duration};

use emberkeep::internal::{
    node::Fsync,
    tool::crash_test::{self, Options, ReplicaSet, Verdict},
};

use crate::support::{
    budget,
    process::binary,
    size::{number, seed, sized},
};

fn options(test: &str) -> Options {
    // The clients never pause.
    budget::reserve(4);
    Options {
        program: binary().to_owned(),
        server_flags: Vec::new(),
        set: None,
        modes: vec![Fsync::Always, Fsync::Interval, Fsync::Never],
        evicts: false,
        rounds: 0,
        stop_after: None,
        clients: 4,
        keys: 32,
        load_max: Duration::from_millis(250),
        heavy_every: 0,
        seed: seed(),
        scratch: Path::new(env!("CARGO_TARGET_TMPDIR")).join(test),
    }
}

/// Runs all rounds; a broken promise fails the test, and its directory is kept.
#[track_caller]
fn run(test: &str, change: impl FnOnce(&mut Options)) -> Verdict {
    let mut options = options(test);
    change(&mut options);
    options.rounds = number("EMBERKEEP_KILL_ROUNDS").unwrap_or(options.rounds);
    let verdict = crash_test::run(options, &mut |_| (), std::future::pending()).unwrap();
    eprint!("{}", verdict.text());
    assert!(
        verdict.held,
        "{}again: EMBERKEEP_SEED={} cargo test --workspace --test scenarios {test} -- --nocapture",
        verdict.text(),
        verdict.seed
    );
    assert!(verdict.counts.acknowledged > 0, "no write was acknowledged: this has tested nothing");
    verdict
}

fn has_default_length() -> bool {
    std::env::var_os("EMBERKEEP_KILL_ROUNDS").is_none()
}

#[test]
fn a_killed_server_has_everything_that_was_acknowledged_and_its_answers_fit_one_order() {
    let name = "a_killed_server_has_everything_that_was_acknowledged_and_its_answers_fit_one_order";
    let verdict = run(name, |options| options.rounds = 70);
    let counts = verdict.counts;
    if has_default_length() {
        let kills = [counts.kills_under_load, counts.kills_in_recovery, counts.kills_in_shutdown];
        assert!(kills.iter().all(|kills| *kills > 0), "some kind of kill never happened: {counts:?}");
        assert!(counts.unknown > 0, "no kill hit an operation under way: {counts:?}");
    }
}

#[test]
fn a_server_killed_while_the_log_rotates_and_snapshots_are_written_has_everything() {
    let name = "a_server_killed_while_the_log_rotates_and_snapshots_are_written_has_everything";
    let run = || {
        run(name, |options| {
            // Not a multiple of the modes, so that each of them has its heavy rounds.
            (options.rounds, options.heavy_every) = (14, sized(0, 2));
            // A heavy round fills a segment of the default size. Tiny ones rotate in ordinary rounds.
            let flags = sized(&["--segment-size=64KiB", "--checkpoint-size=64KiB"][..], &[]);
            options.server_flags = flags.iter().map(Into::into).collect();
            options.load_max *= sized(2, 1);
        })
    };
    // On a busy machine the server may be killed before any snapshot is whole.
    let has_loaded_one = (0..4).any(|_| run().counts.snapshots_loaded > 0);
    assert!(has_loaded_one || !has_default_length(), "no start from a snapshot");
}

#[test]
fn a_killed_server_that_evicts_never_serves_a_stale_value() {
    let run = || {
        run("a_killed_server_that_evicts_never_serves_a_stale_value", |options| {
            (options.rounds, options.keys, options.evicts) = (sized(9, 16), sized(40, 300), true);
            options.server_flags = ["--max-items", sized("10", "100")].map(Into::into).to_vec();
        })
    };
    // On a busy machine the rounds may end before the cache is full. Every run is checked.
    assert!((0..4).any(|_| run().counts.evicted > 0), "nothing was evicted: this has tested nothing");
}

/// The crash test sent SIGTERM before a new process had its signal handlers, and reported its death as a broken promise.
#[test]
fn a_node_that_was_just_started_is_stopped_cleanly() {
    // Without rounds, the nodes are stopped right after their start.
    let mut options = options("a_node_that_was_just_started_is_stopped_cleanly");
    let mut set = ReplicaSet::here(1, 3, options.seed).unwrap();
    set.machines[0].launcher = ["sh", "-c", r#"sleep 1; exec "$0" "$@""#].map(Into::into).to_vec();
    options.set = Some(set);
    let verdict = crash_test::run(options, &mut |_| (), std::future::pending()).unwrap();
    assert!(verdict.held && verdict.counts.clean_stops == 3, "{}", verdict.text());
}
