//! Parses the lifetime of an entry: `3600`, `1.5`, `250ms`, `30s`, `5m`, `2h`, `7d`, `none`, or an instant in milliseconds since
//! 1970.
//!
//! Zero, negative and overflowing lifetimes are refused, because they are mistakes of the caller. A lifetime is exact to the
//! millisecond, so there is no floating point here.

use std::time::Duration;

use emberkeep_storage::{Expiry as EngineExpiry, UnixMillis, internal::limits::DEADLINE_MAX};

use crate::error::{Code, Error, Result};

const NO_DEADLINE: &str = "expires_at must be a future instant in milliseconds since 1970";

/// Reads `ttl=`.
///
/// # Errors
/// `InvalidTtl`, with the valid forms.
pub fn parse_ttl(text: &str) -> Result<EngineExpiry> {
    if text == "none" {
        return Ok(EngineExpiry::Never);
    }
    let right = "ttl must be a positive number of seconds, a span such as 250ms 30s 5m 2h 7d, or none";
    millis(text).and_then(|ms| ttl_of(ms).ok()).ok_or_else(|| invalid(right, text))
}

/// A TTL in milliseconds. `InvalidTtl` if it is zero or too long.
pub(crate) fn ttl_of(ms: u64) -> Result<EngineExpiry> {
    match ms > 0 && ms < DEADLINE_MAX {
        true => Ok(EngineExpiry::In(Duration::from_millis(ms))),
        false => Err(invalid("ttl_ms must be positive, and end before the year 10889", &ms.to_string())),
    }
}

/// A deadline in milliseconds since 1970. `InvalidTtl` unless it is later than `now`.
pub(crate) fn deadline_of(ms: u64, now: UnixMillis) -> Result<EngineExpiry> {
    match ms > now.0 && ms < DEADLINE_MAX {
        true => Ok(EngineExpiry::At(UnixMillis(ms))),
        false => Err(invalid(NO_DEADLINE, &ms.to_string())),
    }
}

/// Reads `expires_at=`.
///
/// # Errors
/// `InvalidTtl` if it is not a number or not later than `now`.
pub fn parse_expires_at(text: &str, now: UnixMillis) -> Result<EngineExpiry> {
    deadline_of(digits(text).ok_or_else(|| invalid(NO_DEADLINE, text))?, now)
}

/// Turns a span into a deadline, so that the reply shows the deadline that is stored.
///
/// # Errors
/// `InvalidTtl` if it is too far in the future.
pub fn resolved(expiry: EngineExpiry, now: UnixMillis) -> Result<EngineExpiry> {
    let EngineExpiry::In(span) = expiry else { return Ok(expiry) };
    let at = now.after(span);
    if at.0 >= DEADLINE_MAX {
        return Err(invalid("ttl reaches too far into the future", &span.as_secs().to_string()));
    }
    Ok(EngineExpiry::At(at))
}

fn invalid(right: &str, got: &str) -> Error {
    let got: String = got.chars().take(40).collect();
    Error::new(Code::InvalidTtl, format!("{right}, got={got:?}"))
}

/// Milliseconds in `12`, `1.5`, `250ms`, `1.5h`; `None` if it is anything else or overflows.
fn millis(text: &str) -> Option<u64> {
    let number_len = text.bytes().take_while(|b| b.is_ascii_digit() || *b == b'.').count();
    let (number, unit) = text.split_at(number_len);
    let unit_ms: u64 = match unit {
        "ms" => 1,
        "" | "s" => 1_000,
        "m" => 60_000,
        "h" => 3_600_000,
        "d" => 86_400_000,
        _ => return None,
    };
    let (whole, fraction) = match number.split_once('.') {
        Some((whole, fraction)) => (whole, Some(fraction)),
        None => (number, None),
    };
    let ms = digits(whole)?.checked_mul(unit_ms)?;
    match fraction {
        None => Some(ms),
        Some(fraction) => ms.checked_add(fraction_of(fraction, unit_ms)?),
    }
}

/// `0.<fraction> * unit`, rounded down. Digits past the ninth are less than a millisecond.
fn fraction_of(fraction: &str, unit: u64) -> Option<u64> {
    let all_digits = !fraction.is_empty() && fraction.bytes().all(|b| b.is_ascii_digit());
    let head = all_digits.then(|| &fraction[..fraction.len().min(9)])?;
    Some(digits(head)? * unit / 10u64.pow(head.len() as u32))
}

/// Plain decimal digits: no sign, no blanks.
fn digits(text: &str) -> Option<u64> {
    let plain = !text.is_empty() && text.bytes().all(|b| b.is_ascii_digit());
    plain.then(|| text.parse().ok())?
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(text: &str) -> u64 {
        match parse_ttl(text) {
            Ok(EngineExpiry::In(span)) => span.as_millis() as u64,
            other => panic!("{text}: {other:?}"),
        }
    }

    #[test]
    fn seconds_decimals_and_units_are_understood() {
        let table = [
            ("1", 1_000),
            ("3600", 3_600_000),
            ("1.5", 1_500),
            ("0.001", 1),
            ("250ms", 250),
            ("30s", 30_000),
            ("5m", 300_000),
            ("2h", 7_200_000),
            ("7d", 604_800_000),
            ("1.5h", 5_400_000),
            ("3600.0", 3_600_000),
            ("0.123456789999", 123),
        ];
        for (text, expected) in table {
            assert_eq!(ms(text), expected, "{text}");
        }
        assert_eq!(parse_ttl("none").unwrap(), EngineExpiry::Never);
    }

    #[test]
    fn a_ttl_that_is_not_a_positive_duration_is_refused() {
        for text in [
            "",
            "0",
            "0s",
            "0.0",
            "0.0001",
            "-1",
            "+1",
            " 1",
            "1 ",
            "1e3",
            "abc",
            "NaN",
            "inf",
            "1x",
            "1.",
            ".5",
            "1.2.3",
            "ms",
            "5M",
            "99999999999999999999",
            "18446744073709551615d",
            "281474976711",
            "NONE",
            "１",
        ] {
            let error = parse_ttl(text).expect_err(text);
            assert_eq!(error.code(), Code::InvalidTtl, "{text}");
        }
    }

    #[test]
    fn a_deadline_must_be_in_the_future() {
        let now = UnixMillis(1_000);
        assert_eq!(parse_expires_at("1001", now).unwrap(), EngineExpiry::At(UnixMillis(1_001)));
        for text in ["1000", "0", "-5", "x", "", "281474976710655", "99999999999999999999"] {
            assert!(parse_expires_at(text, now).is_err(), "{text}");
        }
    }

    #[test]
    fn a_deadline_that_overflows_is_refused() {
        let now = UnixMillis(DEADLINE_MAX - 10);
        let within = |millis| resolved(EngineExpiry::In(Duration::from_millis(millis)), now);
        assert!(within(10).is_err());
        assert_eq!(within(9).unwrap(), EngineExpiry::At(UnixMillis(DEADLINE_MAX - 1)));
    }
}
