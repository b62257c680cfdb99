//! The deadline of a call, from its `grpc-timeout`.

use std::{future::pending, time::Duration};

use axum::http::HeaderMap;
use tokio::time::{Instant, sleep_until};

use crate::error::{Error, Result};

/// When the client gives up a call.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Deadline(Option<Instant>);

impl Deadline {
    /// # Errors
    /// `InvalidArgument` for a malformed `grpc-timeout`.
    pub(super) fn of(request: &HeaderMap) -> Result<Deadline> {
        let Some(text) = request.get("grpc-timeout") else { return Ok(Deadline(None)) };
        let wrong =
            || Error::invalid(format!("grpc-timeout must be up to 8 digits and a unit, got={text:?}"));
        Ok(Deadline(
            Instant::now().checked_add(text.to_str().ok().and_then(parse_timeout).ok_or_else(wrong)?),
        ))
    }

    pub(super) fn has_passed(self) -> bool {
        self.0.is_some_and(|at| at <= Instant::now())
    }

    pub(super) async fn passed(self) {
        match self.0 {
            _ if self.has_passed() => {}
            Some(at) => sleep_until(at).await,
            None => pending().await,
        }
    }
}

fn parse_timeout(text: &str) -> Option<Duration> {
    let (digits, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    let count: u64 =
        (digits.len() <= 8 && digits.bytes().all(|b| b.is_ascii_digit())).then(|| digits.parse().ok())??;
    match unit {
        "H" => Some(Duration::from_secs(3600 * count)),
        "M" => Some(Duration::from_secs(60 * count)),
        "S" => Some(Duration::from_secs(count)),
        "m" => Some(Duration::from_millis(count)),
        "u" => Some(Duration::from_micros(count)),
        "n" => Some(Duration::from_nanos(count)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timeout_is_up_to_eight_digits_and_a_unit() {
        let millis = |text| parse_timeout(text).map(|timeout| timeout.as_millis());
        assert_eq!(
            ["2H", "2M", "2S", "2m", "2000u", "99999999n"].map(millis),
            [7_200_000, 120_000, 2000, 2, 2, 99].map(Some)
        );
        assert_eq!(["", "S", "1", "1s", "+1S", "100000000n", "1é"].map(millis), [None; 7]);
    }
}
