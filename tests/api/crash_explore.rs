//! `emberkeep crash-explore` and `crash-test --self-check`: output and exit codes.

use emberkeep::internal::tool::crash_explore;
use emberkeep_storage::internal::lab::planted::Planted;
use serde_json::Value;

use crate::support::{Run, Site};

/// Requires this exit code. Returns stdout after a success, and stderr otherwise.
#[track_caller]
fn output(arguments: &[&str], code: i32) -> String {
    let run = Run::of(&mut Site::new().command(arguments));
    assert_eq!(run.code, Some(code), "{run:?}");
    if code == 0 { run.out } else { run.err }
}

#[test]
fn flags_that_exclude_each_other_are_usage_errors() {
    for command in [
        "crash-explore --json --replay x --minutes 1 --images 1 --seed 1",
        "crash-test --self-check --rounds 1",
    ] {
        let error = output(&command.split(' ').collect::<Vec<_>>(), 2);
        assert!(error.contains("cannot be used with"), "{error}");
    }
}

#[test]
#[ignore = "slow: .ci/deep self_checks"]
fn a_run_reports_as_text_or_json() {
    let text = output(&["crash-explore", "--images", "1", "--minutes", "1"], 0);
    assert!(text.starts_with("every promise held\n") && text.contains("workloads of seed 1 in"), "{text}");

    let json = output(&["crash-explore", "--images", "1", "--seed", "7", "--json"], 0);
    let json: Value = serde_json::from_str(&json).unwrap();
    let keys: Vec<_> = json.as_object().unwrap().keys().map(String::as_str).collect();
    assert_eq!(keys.join(" "), "held seed workloads images torn from_snapshot recoveries_cut seconds broken");
    assert!(json["held"] == true && json["seed"] == "7" && json["images"].as_u64() > Some(0), "{json}");
}

#[test]
fn a_power_cut_is_replayed() {
    let cut = "always small 17 @ 31 prefix:2";
    let images = crash_explore::replay(cut).unwrap().images;
    assert!(images > 0);
    assert_eq!(output(&["crash-explore", "--replay", cut], 0).trim(), format!("held: {images} images"));
}

#[test]
fn a_wrong_replay_is_a_usage_error() {
    let cut = "always small 17 @ x";
    let why = crash_explore::replay(cut).unwrap_err();
    assert!(why.contains(cut), "{why}");
    assert_eq!(output(&["crash-explore", "--replay", cut], 2).trim(), format!("emberkeep: {why}"));
}

#[test]
#[ignore = "slow: .ci/deep self_checks"]
fn the_self_check_of_crash_test_finds_every_planted_bug() {
    let json: Value = serde_json::from_str(&output(&["crash-test", "--self-check", "--json"], 0)).unwrap();
    assert!(json["found"] == Planted::ALL.len() && json["missed"] == 0, "{json}");
}
