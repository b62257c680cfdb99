//! The system clock of a server, by which it sends and takes deadlines.

use std::time::Duration;

use emberkeep_client::resp::Value as Reply;
use emberkeep_storage::{Clock, SystemClock, UnixMillis};

use super::connection::{Connection, Trouble};
use crate::node::skew::Skew;

/// A file ages anyway, so a smaller skew between a server and this machine is not reported.
const FILE_SKEW_MAX: Duration = Duration::from_secs(30);

impl Connection {
    /// The server's time.
    pub(super) fn time(&mut self) -> Result<UnixMillis, Trouble> {
        let reply = self.ask(&[b"TIME"])?;
        millis(&reply).map(UnixMillis).ok_or_else(|| self.unexpected("TIME", &reply))
    }

    /// Why it may write or read the deadlines of a file wrongly. The wrong clock may be this machine's, so nothing is converted.
    pub fn clock_doubt(&mut self) -> Result<Option<String>, Trouble> {
        let skew = Skew::measure(SystemClock.wall(), self.time()?, SystemClock.wall());
        let what = "this machine's, so TTLs may be wrong: correct the clock, and run this again";
        Ok((skew.span() > FILE_SKEW_MAX).then(|| format!("the clock of {} is {skew} {what}", self.name)))
    }
}

/// The time in a reply to TIME: seconds and microseconds.
fn millis(reply: &Reply) -> Option<u64> {
    let Reply::Array(parts) = reply else { return None };
    let [Reply::Bulk(seconds), Reply::Bulk(micros)] = &parts[..] else { return None };
    let number = |bytes| std::str::from_utf8(bytes).ok()?.parse::<u64>().ok();
    number(seconds)?.checked_mul(1000)?.checked_add(number(micros)? / 1000)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_is_seconds_and_microseconds() {
        let of =
            |parts: &[&str]| millis(&Reply::Array(parts.iter().map(|p| Reply::Bulk((*p).into())).collect()));
        assert_eq!(of(&["1700000000", "123999"]), Some(1_700_000_000_123));
        for parts in [&["1"][..], &["-1", "0"], &["18446744073709551615", "0"], &["now", "0"]] {
            assert_eq!(of(parts), None, "{parts:?}");
        }
    }
}
