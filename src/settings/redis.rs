//! The values of settings in the words of Redis, and their conversion into the values of flags.

use crate::config::units::parse_redis_bytes;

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
