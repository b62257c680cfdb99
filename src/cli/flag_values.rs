//! Parses the values of the flags of `serve`.

use std::time::Duration;

use emberkeep_client::Address;

use crate::{
    config::units,
    node::error::{Error, Result},
    replica_set::timing::Timing,
};

/// The engine accepts less, but with the longest keys that the server accepts, such a segment could be too small for
/// a write and the removals that it causes.
const SEGMENT_LEN_MIN: u64 = 64 << 10;
/// The maximum of the engine.
const SEGMENT_LEN_MAX: u64 = 1 << 30;

/// The maximum of the engine.
const FSYNC_INTERVAL_MAX: Duration = Duration::from_secs(60);

/// A port or off.
#[derive(Clone, Copy, Debug)]
pub(super) struct RespPort(pub(super) Option<u16>);

/// A span or none.
#[derive(Clone, Copy, Debug)]
pub(super) struct SpanOrNone(pub(super) Option<Duration>);

/// A number or none.
#[derive(Clone, Copy, Debug)]
pub(super) struct Limit(pub(super) Option<u64>);

/// An entry of `--peers`, which may be empty.
#[derive(Clone, Debug)]
pub(super) struct ListedPeer(pub(super) Option<Address>);

impl std::str::FromStr for ListedPeer {
    type Err = <Address as std::str::FromStr>::Err;

    fn from_str(text: &str) -> Result<ListedPeer, Self::Err> {
        Some(text.trim()).filter(|text| !text.is_empty()).map(str::parse).transpose().map(ListedPeer)
    }
}

pub(super) fn parse_port(text: &str) -> Result<u16> {
    let digits = text.strip_prefix(':').unwrap_or(text);
    digits.parse().map_err(|_| Error::invalid("a port is a number from 0 to 65535, such as 8080 or :8080"))
}

pub(super) fn parse_resp_port(text: &str) -> Result<RespPort> {
    if text == "off" { Ok(RespPort(None)) } else { parse_port(text).map(|port| RespPort(Some(port))) }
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

pub(super) fn parse_span_or_none(text: &str) -> Result<SpanOrNone> {
    match text {
        "none" => Ok(SpanOrNone(None)),
        // `parse_span` refuses zero.
        "0" | "0s" | "0ms" => Ok(SpanOrNone(Some(Duration::ZERO))),
        _ => match units::parse_span(text) {
            Ok(span) => Ok(SpanOrNone(Some(span))),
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

pub(super) fn parse_interval(text: &str) -> Result<SpanOrNone> {
    parse_span_or_none(text).map(|SpanOrNone(span)| SpanOrNone(span.filter(|span| !span.is_zero())))
}

pub(super) fn parse_idle_timeout(text: &str) -> Result<Duration> {
    match units::parse_span(text)? {
        span if (1..=86_400).contains(&span.as_secs()) => Ok(span),
        _ => Err(Error::invalid(format!("an idle timeout is from 1s to 1d, got={text:?}"))),
    }
}

pub(super) fn parse_election_timeout(text: &str) -> Result<Duration> {
    let span = units::parse_span(text)?;
    match (Timing::ELECTION_MIN..=Timing::ELECTION_MAX).contains(&span) {
        true => Ok(span),
        false => Err(Error::invalid(format!("an election timeout is from 500ms to 60s, got={text:?}"))),
    }
}
