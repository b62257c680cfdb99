//! The limits of redis.conf, and what its errors show.

use std::fs;

use super::{assert_peak_grew_less_than, commands, refused, site, start};

#[test]
fn overridden_directives_take_no_memory() {
    let lines = "hz 10\nsave 60 1\ntimeout 7\n".repeat(1000);
    let node = start(&site(&[("r.conf", &"include b\n".repeat(100)), ("b", &lines)]), "");
    assert!(node.say("CONFIG GET timeout").contains('7'));
    assert_peak_grew_less_than(&node, 30);
}

#[test]
fn the_last_of_two_synonyms_counts_and_overridden_numbers_are_checked() {
    let text = "busy-reply-threshold 111\nlua-time-limit 222\nbusy-reply-threshold 333";
    assert!(start(&site(&[("r.conf", text)]), "").say("CONFIG GET lua-time-limit").contains("333"));
    for text in ["timeout x\ntimeout 1", "save 1\nsave ''"] {
        refused(&site(&[("r.conf", text)]), "").is(2, &["r.conf:1"]);
    }
}

#[test]
fn a_setting_that_is_repeated_100_000_times_starts() {
    start(&site(&[("r.conf", &"emberkeep-zone a\n".repeat(100_000))]), "");
}

#[test]
fn includes_that_multiply_are_refused_with_the_maximum() {
    let [b, c] = ["include b\n", "include c\n"].map(|line| line.repeat(400));
    refused(&site(&[("r.conf", &b), ("b", &c), ("c", "")]), "").is(2, &["too many files", "max=100000"]);
}

#[test]
fn includes_that_are_too_long_together_are_refused_with_the_maximum() {
    let site = site(&[("r.conf", &"include b\n".repeat(32)), ("b", &"#".repeat(4 << 20))]);
    refused(&site, "").is(2, &["too long together", "max=128MiB"]);
}

#[test]
fn wildcards_that_search_too_much_are_refused_with_the_maximum() {
    let site = site(&[("r.conf", &"include x*\n".repeat(1000))]);
    (0..1000).for_each(|name| fs::write(site.path(&name.to_string()), "").unwrap());
    refused(&site, "").is(2, &["directory entries", "max=1000000"]);
}

#[test]
fn directives_that_need_too_much_memory_are_refused_with_the_maximum() {
    let [a, b] = ["hz", "dynamic-hz"].map(|name| name.to_owned() + &" 1".repeat(1_200_000));
    refused(&site(&[("r.conf", "include ?"), ("a", &a), ("b", &b)]), "").is(2, &["b:1", "max=128MiB"]);
}

#[test]
fn a_cycle_a_device_and_long_paths_are_refused_with_the_maximum() {
    for (text, max) in [
        ("include r.conf", "max=16"),
        ("include /dev/zero", "4 MiB"),
        (&"dir .\n".repeat(3000), "max=4096"),
        (&format!("include {}", "x".repeat(5000)), "max=4096"),
        (&format!("include {}", "*".repeat(2000)), "max=1024"),
    ] {
        refused(&site(&[("r.conf", text)]), "").is(2, &[max]);
    }
}

#[test]
fn an_error_names_its_place_and_not_a_misplaced_password() {
    let cases = [
        ("s3cret", "", "r.conf:1: there is no such directive"),
        ("s3cret==", "", "r.conf:1: a space"),
        ("masterauth\ns3cret", "", "r.conf:2"),
        ("requirepass:s3cret", "", "did you mean requirepass?"),
        ("requirepass\"s3cret\"", "", "did you mean requirepass?"),
        ("requirepass\u{a0}s3cret", "", "did you mean requirepass?"),
        ("emberkeep-requirepass:s3cret", "", "did you mean emberkeep-requirepass?"),
        ("emberkeep-replica-of ftp://u:s3cret@127.0.0.1", "", "emberkeep-replica-of: its value is invalid"),
        ("emberkeep-memory-only s3cret", "", "true or false"),
        ("maxmemory-policy s3cret", "", "lru"),
        ("", "--masterauth --s3cret", "command line, argument 9"),
    ];
    for (text, arguments, said) in cases {
        let run = refused(&site(&[("r.conf", text)]), arguments);
        assert!(!run.text().contains("s3cret"), "{run:?}");
        run.is(2, &[said]);
    }
}

#[test]
fn a_wrong_address_is_named_by_its_position() {
    // No resolver is asked for a name with a null byte.
    let run = refused(&site(&[("b", "bind 127.0.0.1 s3cret\0")]), "--include b");
    assert!(!run.is(2, &["value number 2"]).text().contains("s3cret"));
}

#[test]
fn the_log_omits_a_password_that_is_stuck_to_an_ignored_directive() {
    let node = start(&site(&[("r.conf", "hz 10\ntls-client-key-file-pass\"s3cret\"")]), "");
    node.says("have no effect here");
    assert!(node.output().contains("(r.conf:2) hz") && !node.output().contains("s3cret"));
}

#[test]
fn more_databases_start_with_a_warning_and_only_their_use_is_refused() {
    let node = start(&site(&[("r.conf", "databases 100000")]), "");
    node.says("this server has the databases 0 to 15");
    assert_eq!([node.say("SELECT 15"), node.say("SELECT 16")], ["+OK", "-ERR DB index is out of range"]);
    let site = site(&[
        ("r.conf", "databases 32\nappendonly yes"),
        ("appendonly.aof", &commands("SELECT 20; SET a 1")),
    ]);
    refused(&site, "").is(5, &["in database 20", "out of range"]);
}

#[test]
fn the_server_starts_with_redis_8_directives_and_logs_what_it_does_not_support() {
    let text = "include conf.d/*.conf\nsupervised upstart\nmaxmemory-policy allkeys-lrm\nnotify-keyspace-events ExocaSTIV";
    let node = start(&site(&[("r.conf", text)]), "");
    ["LRU in place of LRM", "no events for the letters ocaSTIV"].iter().for_each(|text| node.says(text));
    assert!(node.say("CONFIG GET maxmemory-policy").contains("allkeys-lru"));
    assert!(node.say("CONFIG GET notify-keyspace-events").contains("Ex"));
}

#[test]
fn the_log_level_can_be_set_and_rewrite_advises_a_restart() {
    let node = start(&site(&[]), "");
    assert!(node.say("CONFIG GET loglevel").contains("notice"));
    for level in ["warning", "nothing", "debug", "notice"] {
        assert_eq!(node.say(&format!("CONFIG SET loglevel {level}")), "+OK");
        assert!(node.say("CONFIG GET loglevel").contains(level), "{level}");
    }
    assert!(node.say("CONFIG SET loglevel loud").contains("must be one of"));
    assert!(node.say("CONFIG REWRITE").ends_with("restart the server"));
}
