//! The values of the flags of `serve`, and their parsers.

use std::{str::FromStr, time::Duration};

use clap::{
    ValueEnum,
    builder::{BoolValueParser, EnumValueParser, PathBufValueParser, StringValueParser},
};
use emberkeep_client::internal::Address;

use super::redis::{LETTERS, are_letters};
use crate::{
    error::{Error, Result},
    node::{
        Codec, Fsync,
        replication::read_index::ReadLevel,
        size_limits::{KEY_SIZE, VALUE_SIZE},
    },
    placement::zone_policy::parse_zone,
    replica_set::timing::Timing,
    settings::{log::LogFormat, units},
};

/// The engine accepts less, but with the longest keys that the server accepts, such a segment could be too small for
/// a write and the removals that it causes.
const SEGMENT_LEN_MIN: u64 = 64 << 10;
/// The engine accepts no longer segment.
const SEGMENT_LEN_MAX: u64 = 1 << 30;
/// The engine accepts no longer interval.
const FSYNC_INTERVAL_MAX: Duration = Duration::from_secs(60);

/// A number, or no limit.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limit(pub(crate) Option<u64>);

#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum FsyncFlag {
    /// Acknowledge a write when it is on the disk.
    Always,
    /// Acknowledge a write when the operating system has it; sync every --fsync-interval (Redis: everysec).
    #[value(alias = "everysec")]
    Interval,
    /// Acknowledge a write when the operating system has it, which decides when to sync (Redis: no).
    #[value(alias = "no")]
    Never,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum ReadLevelFlag {
    /// It first catches up with its primary, so the read sees every acknowledged write. Without a primary the read fails.
    Latest,
    /// It tries to catch up for a second, and otherwise answers from its own copy. A remote member does not try.
    PreferLatest,
    /// It answers from its own copy at once, which may be stale.
    One,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum WriteLevel {
    /// A write that asks for ONE is acknowledged when the primary has it; a failover can lose a second's worth of them.
    One,
    /// Every write is acknowledged when a majority has it.
    Quorum,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
pub(super) enum Compression {
    /// Zstandard, fast.
    Zstd,
    /// gzip, which every client understands.
    Gzip,
    /// No compression.
    None,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum OnOff {
    On,
    Off,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
pub(super) enum LogFormatFlag {
    /// Text on a terminal, JSON otherwise.
    Auto,
    /// Text.
    Text,
    /// One JSON object per line.
    Json,
}

impl Compression {
    pub(super) fn codec(self) -> Option<Codec> {
        match self {
            Compression::Zstd => Some(Codec::Zstd),
            Compression::Gzip => Some(Codec::Gzip),
            Compression::None => None,
        }
    }
}

impl From<FsyncFlag> for Fsync {
    fn from(flag: FsyncFlag) -> Self {
        match flag {
            FsyncFlag::Always => Fsync::Always,
            FsyncFlag::Interval => Fsync::Interval,
            FsyncFlag::Never => Fsync::Never,
        }
    }
}

impl From<ReadLevelFlag> for ReadLevel {
    fn from(flag: ReadLevelFlag) -> Self {
        match flag {
            ReadLevelFlag::Latest => ReadLevel::Latest,
            ReadLevelFlag::PreferLatest => ReadLevel::PreferLatest,
            ReadLevelFlag::One => ReadLevel::One,
        }
    }
}

impl From<LogFormatFlag> for LogFormat {
    fn from(flag: LogFormatFlag) -> Self {
        match flag {
            LogFormatFlag::Auto => LogFormat::Auto,
            LogFormatFlag::Text => LogFormat::Text,
            LogFormatFlag::Json => LogFormat::Json,
        }
    }
}

pub(super) fn switch() -> BoolValueParser {
    BoolValueParser::new()
}

pub(super) fn text() -> StringValueParser {
    StringValueParser::new()
}

pub(super) fn path() -> PathBufValueParser {
    PathBufValueParser::new()
}

pub(super) fn choice<T: ValueEnum + Send + Sync + 'static>() -> EnumValueParser<T> {
    EnumValueParser::new()
}

/// Parses an entry of `--peers`, which may be empty.
pub(super) fn parse_peer(text: &str) -> Result<Option<Address>, <Address as FromStr>::Err> {
    Some(text.trim()).filter(|text| !text.is_empty()).map(str::parse).transpose()
}

pub(super) fn parse_zone_or_none(name: &str) -> Result<Option<String>, String> {
    (!name.is_empty()).then(|| parse_zone(name)).transpose()
}

pub(crate) fn parse_port(text: &str) -> Result<u16> {
    let digits = text.strip_prefix(':').unwrap_or(text);
    digits.parse().map_err(|_| Error::invalid("a port is a number from 0 to 65535, such as 8080 or :8080"))
}

pub(super) fn parse_resp_port(text: &str) -> Result<Option<u16>> {
    if text == "off" { Ok(None) } else { parse_port(text).map(Some) }
}

pub(super) fn parse_fsync_interval(text: &str) -> Result<Duration> {
    match units::parse_span(text)? {
        span if span <= FSYNC_INTERVAL_MAX => Ok(span),
        _ if text.bytes().all(|b| b.is_ascii_digit()) => Err(Error::invalid(format!(
            "a number without a unit means seconds: write {text}ms for milliseconds"
        ))),
        _ => Err(Error::invalid("the longest interval is 60s")),
    }
}

pub(super) fn parse_span_or_none(text: &str) -> Result<Option<Duration>> {
    match text {
        "none" => Ok(None),
        // `parse_span` refuses zero.
        "0" | "0s" | "0ms" => Ok(Some(Duration::ZERO)),
        _ => match units::parse_span(text) {
            Ok(span) => Ok(Some(span)),
            Err(e) => Err(Error::invalid(format!("none, 0, or {}", e.detail()))),
        },
    }
}

pub(super) fn parse_segment(text: &str) -> Result<u64> {
    match units::parse_bytes(text)? {
        bytes @ SEGMENT_LEN_MIN..=SEGMENT_LEN_MAX => Ok(bytes),
        _ => Err(Error::invalid("a log file has at least 64KiB and at most 1GiB")),
    }
}

pub(super) fn parse_origin(text: &str) -> Result<String> {
    let host = text.strip_prefix("https://").or_else(|| text.strip_prefix("http://"));
    match host {
        Some(host) if !host.is_empty() && !host.contains(['/', ' ', '*', '@']) => Ok(text.to_owned()),
        _ => Err(Error::invalid(format!(
            "an origin is a scheme and a host, such as https://app.example, got={text:?}"
        ))),
    }
}

pub(super) fn parse_count(text: &str) -> Result<Limit> {
    match (text, text.parse()) {
        ("none", _) => Ok(Limit(None)),
        (_, Ok(count)) => Ok(Limit(Some(count))),
        _ => Err(Error::invalid("a count is a whole number above zero, or none")),
    }
}

pub(super) fn parse_interval(text: &str) -> Result<Option<Duration>> {
    parse_span_or_none(text).map(|span| span.filter(|span| !span.is_zero()))
}

pub(super) fn parse_idle_timeout(text: &str) -> Result<Duration> {
    match units::parse_span(text)? {
        span if (1..=86_400).contains(&span.as_secs()) => Ok(span),
        _ => Err(Error::invalid(format!("an idle timeout is from 1s to 1d, got={text:?}"))),
    }
}

pub(super) fn parse_election_timeout(text: &str) -> Result<Timing> {
    let span = units::parse_span(text)?;
    match (Timing::ELECTION_MIN..=Timing::ELECTION_MAX).contains(&span) {
        true => Ok(Timing { election: span }),
        false => Err(Error::invalid(format!("an election timeout is from 500ms to 60s, got={text:?}"))),
    }
}

pub(super) fn parse_mode(text: &str) -> Result<u32> {
    u32::from_str_radix(text, 8)
        .ok()
        .filter(|mode| *mode <= 0o777)
        .ok_or_else(|| Error::invalid(format!("permissions are octal, up to 777, got={text:?}")))
}

pub(super) fn parse_time_limit(text: &str) -> Result<Duration> {
    let span = Some(units::parse_span(text)?).filter(|span| !span.is_zero());
    span.ok_or_else(|| Error::invalid(format!("this limit is at least 1ms, got={text:?}")))
}

pub(super) fn parse_memory_limit(text: &str) -> Result<usize> {
    let size =
        usize::try_from(units::parse_bytes(text)?).ok().filter(|size| (1 << 20..=1 << 40).contains(size));
    size.ok_or_else(|| Error::invalid(format!("this limit is from 1MiB to 1TiB, got={text:?}")))
}

pub(super) fn parse_key_size(text: &str) -> Result<u64> {
    KEY_SIZE.check(units::parse_bytes(text)?)
}

pub(super) fn parse_value_size(text: &str) -> Result<u64> {
    VALUE_SIZE.check(units::parse_bytes(text)?)
}

pub(super) fn parse_letters(text: &str) -> Result<String> {
    let wrong = || Error::invalid(format!("the letters of notifications are {LETTERS}, got={text:?}"));
    are_letters(text).then(|| text.to_owned()).ok_or_else(wrong)
}

pub(super) fn parse_slow(text: &str) -> Result<Option<Duration>> {
    match text {
        // `parse_span` refuses zero.
        "0" | "0s" | "0ms" => Ok(None),
        _ => match units::parse_span(text) {
            Ok(span) => Ok(Some(span)),
            Err(e) => Err(Error::invalid(format!("0, or {}", e.detail()))),
        },
    }
}

pub(super) fn parse_percent(text: &str) -> Result<u8, &'static str> {
    text.trim_end_matches('%')
        .parse()
        .ok()
        .filter(|percent| *percent <= 100)
        .ok_or("name a whole percentage up to 100, such as 95")
}

/// The memory for HTTP replies that are decompressed or loaded. It bounds them until their clients count as not reading, which takes a
/// second. It exceeds a low `--max-unread`, so that such clients are disconnected before they hold all of it.
pub(super) fn inflated_budget(unread_max: usize) -> u64 {
    (unread_max as u64).saturating_mul(2).clamp(64 << 20, 512 << 20)
}

pub(super) fn parse_gain(text: &str) -> Result<u8, &'static str> {
    let percent = parse_percent(text).ok().filter(|percent| (1..100).contains(percent));
    percent.ok_or("name a whole percentage from 1 to 99, such as 30")
}
