//! Instants as text: date and time in UTC (RFC 3339).

use chrono::{DateTime, SecondsFormat, Utc};
use emberkeep_storage::UnixMillis;

/// Formats an instant like `2026-11-21T13:45:00.123Z`.
pub fn time(at: UnixMillis) -> String {
    if at.0 == 0 {
        // The beginning of a new data set has no time.
        return format!("{:<24}", "-");
    }
    let at = i64::try_from(at.0)
        .ok()
        .and_then(DateTime::from_timestamp_millis)
        .unwrap_or(DateTime::<Utc>::MAX_UTC);
    at.to_rfc3339_opts(SecondsFormat::Millis, true)
}

/// Parses any time of RFC 3339 from 1970 on, such as `2026-11-21T14:45:00+01:00`.
pub(crate) fn parse_time(text: &str) -> Option<UnixMillis> {
    DateTime::parse_from_rfc3339(text).ok()?.timestamp_millis().try_into().ok().map(UnixMillis)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_offset_is_read() {
        for text in
            ["2023-11-14T22:13:20.123Z", "2023-11-14t22:13:20.123456z", "2023-11-14 23:43:20.123+01:30"]
        {
            assert_eq!(parse_time(text), Some(UnixMillis(1_700_000_000_123)), "{text}");
        }
        for text in ["2023-11-14T22:13:20", "2023-02-30T00:00:00Z", "1969-12-31T23:59:59Z"] {
            assert_eq!(parse_time(text), None, "{text}");
        }
    }

    #[test]
    fn instants_are_formatted_as_calendar_times() {
        for (ms, text) in [
            (0, "-                       "),
            (1, "1970-01-01T00:00:00.001Z"),
            (951_782_400_000, "2000-02-29T00:00:00.000Z"),
            (1_700_000_000_123, "2023-11-14T22:13:20.123Z"),
            (4_107_542_399_999, "2100-02-28T23:59:59.999Z"),
            (4_107_542_400_000, "2100-03-01T00:00:00.000Z"),
        ] {
            assert_eq!(time(UnixMillis(ms)), text);
        }
        // A damaged file may hold any value.
        assert!(time(UnixMillis(u64::MAX)).ends_with('Z'));
    }
}
