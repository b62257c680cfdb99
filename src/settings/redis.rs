//! The values of settings in the words of Redis, and their conversion into the values of flags.

use std::time::Duration;

use crate::{node::Node, settings::units::parse_redis_bytes};

/// The values of `loglevel`, each with our level.
const LOG_LEVELS: [(&str, &str); 5] =
    [("debug", "debug"), ("notice", "info"), ("verbose", "info"), ("warning", "warn"), ("nothing", "off")];
/// The letters of `notify-keyspace-events` that this server accepts.
pub(super) const LETTERS: &str = "KEg$lshzxetdmnA";
/// The letters of `notify-keyspace-events` in Redis 8 whose events this server never publishes.
pub(crate) const UNPUBLISHED: &str = "ocaSTIV";

/// Whether `text` is a valid value of `notify-keyspace-events`.
pub(crate) fn are_letters(text: &str) -> bool {
    text.chars().all(|letter| LETTERS.contains(letter))
}

/// Returns our level for a value of `loglevel`.
pub(crate) fn level_of(loglevel: &str) -> Option<&'static str> {
    LOG_LEVELS.iter().find(|(known, _)| known.eq_ignore_ascii_case(loglevel)).map(|(_, level)| *level)
}

pub(super) fn unchanged(text: &str) -> Result<String, String> {
    Ok(text.to_owned())
}

pub(super) fn from_loglevel(text: &str) -> Result<String, String> {
    let wrong = || format!("its value is one of {}", LOG_LEVELS.map(|(name, _)| name).join(", "));
    level_of(text).map(str::to_owned).ok_or_else(wrong)
}

pub(super) fn from_maxmemory(text: &str) -> Result<String, String> {
    match parse_redis_bytes(text) {
        Some(0) => Ok("none".to_owned()),
        Some(bytes @ 65_536..) => Ok(format!("{bytes}B")),
        _ => Err("it takes 0, or a size from 64kb, such as 256mb".to_owned()),
    }
}

pub(super) fn from_maxmemory_policy(text: &str) -> Result<String, String> {
    Ok(text.to_ascii_lowercase().replace("-lrm", "-lru"))
}

pub(super) fn published_letters(text: &str) -> Result<String, String> {
    Ok(text.replace(|letter| UNPUBLISHED.contains(letter), ""))
}

/// The timed snapshots as a `save` rule of Redis: seconds, and the number of changes.
pub(crate) fn save_rule(node: &Node) -> String {
    node.live()
        .checkpoint_interval()
        .map(|interval| format!("{} 1", interval.as_millis().div_ceil(1000)))
        .unwrap_or_default()
}

/// The interval of a `save` rule, or zero. The engine does not count changes, so it can follow only a rule for one change.
pub(super) fn parse_save_rule(text: &str) -> Result<Duration, &'static str> {
    let wrong = "argument must be 'SECONDS 1' with SECONDS above zero, or empty: changes are not counted";
    match text.split_ascii_whitespace().collect::<Vec<_>>()[..] {
        [] => Ok(Duration::ZERO),
        [seconds, "1"] => match seconds.parse::<u32>() {
            Ok(seconds @ 1..) => Ok(Duration::from_secs(seconds.into())),
            _ => Err(wrong),
        },
        _ => Err(wrong),
    }
}
