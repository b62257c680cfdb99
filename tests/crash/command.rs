//! `emberkeep crash-test` as a user calls it: messages, JSON, exit codes, and what is left on disk.

use std::fs;

use crate::support::{Site, budget, process::Process, wait::eventually};

/// Starts it over the directory `scratch`.
fn crash_test(site: &Site, flags: &str) -> Process {
    Process::start(&mut site.tool(&format!("crash-test --data-dir scratch {flags}")))
}

#[test]
fn a_run_that_held_ends_with_0_says_what_it_did_and_leaves_nothing() {
    budget::reserve(4);
    let site = Site::new();
    let words = ["every acknowledged write was kept", "2 rounds", "seed 7", "power cut", "0 keys lost"];
    crash_test(&site, "--rounds=2 --seed=7 --fsync=interval").end().is(0, &words);
    assert_eq!(fs::read_dir(site.dir()).unwrap().count(), 0);
}

#[test]
fn the_verdict_comes_as_data_too() {
    budget::reserve(4);
    let site = Site::new();
    let json = crash_test(&site, "--rounds=1 --seed=18446744073709551615 --json").end().is(0, &[]).json();
    assert_eq!(json["held"], true);
    assert_eq!(json["seed"], "18446744073709551615");
    assert_eq!(json["rounds"], 1);
    assert_eq!(json["lost"], 0);
    assert!(json["verified"].as_u64().unwrap() > 0, "{json}");
}

#[test]
fn a_foreign_directory_ends_with_5_and_is_not_touched() {
    let site = Site::new();
    fs::create_dir(site.path("scratch")).unwrap();
    fs::write(site.path("scratch/thesis.tex"), "do not touch").unwrap();
    crash_test(&site, "").end().is(5, &["thesis.tex"]);
    assert_eq!(fs::read_dir(site.path("scratch")).unwrap().count(), 1);
}

#[test]
fn an_interrupted_run_ends_its_server_and_leaves_nothing() {
    let site = Site::new();
    let mut command = crash_test(&site, "--seconds=600");
    // The first server is there once it has a data directory.
    eventually(|| {
        let runs = fs::read_dir(site.path("scratch")).into_iter().flatten().flatten();
        runs.into_iter().any(|run| run.path().join("data").exists())
    });
    command.signal("TERM");
    command.end().is(5, &["interrupted"]);
    // A server that still ran would create its files again, or hold them.
    assert_eq!(fs::read_dir(site.dir()).unwrap().count(), 0);
}

#[test]
fn wrong_flags_end_with_2() {
    let site = Site::new();
    for (flag, right) in
        [("--clients=0", "1..=16"), ("--fsync=often", "always"), ("--max-items=0", "at least 1")]
    {
        crash_test(&site, flag).end().is(2, &[right]);
    }
    assert_eq!(fs::read_dir(site.dir()).unwrap().count(), 0);
}

#[test]
fn help_says_what_a_kill_does_not_show() {
    Site::new().run("crash-test --help").is(0, &["--rounds", "--seconds", "--seed", "--json", "power cut"]);
}
