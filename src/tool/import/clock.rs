//! The system clock of a server, by which it sends and takes deadlines.

use std::time::{Duration, Instant};

use emberkeep_client::internal::resp::Value as Reply;
use emberkeep_storage::{Clock, UnixMillis, internal::SystemClock};

use super::{
    connection::{Connection, Trouble},
    source::field,
};
use crate::node::skew::Skew;

/// A file ages anyway, so a smaller skew between a server and this machine is not reported.
const FILE_SKEW_MAX: Duration = Duration::from_secs(30);

/// A server's time, and when it was read.
#[derive(Clone, Copy, Debug)]
pub(super) struct ServerTime {
    time: UnixMillis,
    asked: Instant,
    answered: Instant,
}

impl ServerTime {
    /// The server's current time, late by at most the round trip.
    pub(super) fn now(&self) -> UnixMillis {
        self.time.after(self.answered.elapsed())
    }

    /// How the clock of a later reading differs from this one.
    pub(super) fn skew_of(&self, later: &ServerTime) -> Skew {
        let [earliest, latest] =
            [later.asked - self.answered, later.answered - self.asked].map(|span| self.time.after(span));
        Skew::measure(earliest, later.time, latest)
    }

    pub(super) fn has_jumped(&self, later: &ServerTime) -> bool {
        self.skew_of(later).span() > Skew::BETWEEN_NODES_MAX
    }
}

impl Connection {
    pub(super) fn time(&mut self) -> Result<ServerTime, Trouble> {
        let asked = Instant::now();
        self.stage(&[b"TIME"]);
        let reply = self.send()?.pop().expect("one command has one reply");
        let time = match &reply {
            // A user of Redis may lack `+time`.
            Reply::Error(text) => {
                let micros = field(&self.text("INFO", "server")?, "server_time_usec").map(str::parse::<u64>);
                micros.and_then(Result::ok).ok_or_else(|| self.refused(text))? / 1000
            }
            _ => millis(&reply).ok_or_else(|| self.unexpected("TIME", &reply))?,
        };
        Ok(ServerTime { time: UnixMillis(time), asked, answered: Instant::now() })
    }

    pub(super) fn jump_doubt(&self) -> String {
        format!("the clock of {} has jumped, so TTLs may be wrong", self.name)
    }

    /// A warning if the server's clock may distort the deadlines of a file. This machine's clock may be the wrong one, so
    /// nothing is converted.
    pub(crate) fn clock_doubt(&mut self) -> Result<Option<String>, Trouble> {
        let skew = Skew::measure(SystemClock.wall(), self.time()?.time, SystemClock.wall());
        let what = "this machine's, so TTLs may be wrong";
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
    fn a_time_reply_is_parsed_as_seconds_and_microseconds() {
        let of =
            |parts: &[&str]| millis(&Reply::Array(parts.iter().map(|p| Reply::Bulk((*p).into())).collect()));
        assert_eq!(of(&["1700000000", "123999"]), Some(1_700_000_000_123));
        for parts in [&["1"][..], &["-1", "0"], &["18446744073709551615", "0"], &["now", "0"]] {
            assert_eq!(of(parts), None, "{parts:?}");
        }
    }
}
