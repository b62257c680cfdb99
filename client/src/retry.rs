//! Decides whether a request is sent again. Pure: no network, no time.
//!
//! A request is retried if nothing was done, or if a second execution does no harm:
//!
//! | the last attempt | a read | a write with `if_version` | any other write |
//! |---|---|---|---|
//! | was not sent, or was refused before anything was done | retry | retry | retry |
//! | may have been executed | retry | retry; only a success is certain | [`OutcomeUnknown`](ErrorKind::OutcomeUnknown) |
//!
//! A write with `if_version` cannot happen twice, because the first execution changes the version. If the condition does not hold
//! at the retry, the cause can be the first attempt or another client. Then the outcome stays unknown.
//!
//! A write with `if_absent` can happen twice: between the two attempts the new entry can expire, or another client can delete it.
//!
//! Retries are limited by a [`Budget`], so that clients do not overload servers that are already in trouble.

use std::time::Duration;

use crate::error::{Error, ErrorKind, Result};

/// Number of requests that add one retry to the budget.
const REQUESTS_PER_RETRY: u32 = 10;
/// Maximum number of saved retries: enough for a failover under a low load.
const RETRIES_MAX: u32 = 100;
/// The longest pause before the first retry. It doubles with each further one.
const PAUSE_FIRST: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// A token bucket that allows one retry for ten requests in the long run.
#[derive(Debug)]
pub(crate) struct Budget {
    /// In tenths of a retry.
    tenths: u32,
}

impl Budget {
    pub(crate) fn new() -> Budget {
        Budget { tenths: RETRIES_MAX * REQUESTS_PER_RETRY }
    }

    /// Must be called once for each request, not for each attempt.
    pub(crate) fn earn(&mut self) {
        self.tenths = (self.tenths + 1).min(RETRIES_MAX * REQUESTS_PER_RETRY);
    }

    /// Takes one retry. Returns false if there is none.
    pub(crate) fn spend(&mut self) -> bool {
        let left = self.tenths.checked_sub(REQUESTS_PER_RETRY);
        self.tenths = left.unwrap_or(self.tenths);
        left.is_some()
    }
}

/// The pause before a retry, after `retries` earlier ones: exponential backoff with full jitter, so that clients that failed at
/// the same time do not return at the same time.
pub(crate) fn pause(retries: u32) -> Duration {
    let limit = PAUSE_FIRST.saturating_mul(1 << retries.min(10)).min(PAUSE_MAX);
    Duration::from_micros(fastrand::u64(..=limit.as_micros() as u64))
}

/// What happens if a request is executed twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Effect {
    /// Nothing.
    Read,
    /// Nothing either, because the first execution changes the version that the second one requires.
    CompareAndSet,
    /// The second execution can undo a write that another client has made in between.
    Write,
}

/// The outcome of one attempt.
#[derive(Debug)]
pub(crate) enum Outcome<T> {
    /// The request was executed.
    Done(T),
    /// The request was valid, and there was nothing to do: the key is absent.
    Nothing(T),
    /// Nothing was done, and a retry would not change that.
    Refused(Error),
    /// Nothing was done. A retry can succeed, perhaps on another node.
    NotDone(Error),
    /// The request may have been executed.
    Unknown(Error),
}

/// What to do after an attempt.
#[derive(Debug)]
pub(crate) enum Next<T> {
    /// Return this result.
    End(Result<T>),
    /// Send the request again, or return the error of [`Attempts::give_up`].
    Again(Error),
}

/// The attempts of one request.
#[derive(Debug)]
pub(crate) struct Attempts {
    effect: Effect,
    /// An earlier attempt may have been executed.
    is_unsettled: bool,
}

impl Attempts {
    pub(crate) fn new(effect: Effect) -> Attempts {
        Attempts { effect, is_unsettled: false }
    }

    /// Decides what to do after an attempt.
    pub(crate) fn after<T>(&mut self, outcome: Outcome<T>) -> Next<T> {
        match outcome {
            Outcome::Done(answer) => Next::End(Ok(answer)),
            Outcome::Nothing(answer) if !self.is_unsettled => Next::End(Ok(answer)),
            Outcome::Nothing(_) => Next::End(Err(unsettled("the key is absent now"))),
            Outcome::Refused(error) => Next::End(Err(self.give_up(error))),
            Outcome::NotDone(error) => Next::Again(error),
            Outcome::Unknown(error) => match self.effect {
                Effect::Read => Next::Again(error.with_kind(ErrorKind::Unavailable)),
                Effect::CompareAndSet => {
                    self.is_unsettled = true;
                    Next::Again(error)
                }
                Effect::Write => Next::End(Err(error)),
            },
        }
    }

    /// The error of a request that is not sent again.
    pub(crate) fn give_up(&self, last: Error) -> Error {
        if self.is_unsettled && last.kind() != ErrorKind::OutcomeUnknown {
            return unsettled(&last.to_string());
        }
        last
    }
}

fn unsettled(what: &str) -> Error {
    let text = "the connection was lost during an earlier attempt, which may have succeeded";
    Error::new(ErrorKind::OutcomeUnknown, format!("{text}: {what}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retries_are_a_tenth_of_the_requests_at_most() {
        let (mut budget, mut retries) = (Budget::new(), 0);
        for _ in 0..100_000 {
            budget.earn();
            // Every request fails, and is retried as often as the budget allows.
            while budget.spend() {
                retries += 1;
            }
        }
        assert!((10_000..=10_000 + RETRIES_MAX).contains(&retries), "{retries}");
        // A long time without failures does not allow a storm afterwards.
        (0..100_000).for_each(|_| budget.earn());
        assert_eq!((0..1000).filter(|_| budget.spend()).count() as u32, RETRIES_MAX);
    }

    #[test]
    fn pauses_grow_to_a_limit_and_are_spread_over_all_of_it() {
        fastrand::seed(1);
        let longest = |retries| (0..1000).map(|_| pause(retries)).max().unwrap();
        assert!(longest(0) <= PAUSE_FIRST && longest(0) > PAUSE_FIRST * 9 / 10);
        assert!(longest(1) > PAUSE_FIRST);
        assert!(longest(u32::MAX) <= PAUSE_MAX && longest(u32::MAX) > PAUSE_MAX * 9 / 10);
        assert!((0..1000).any(|_| pause(20) < PAUSE_MAX / 10));
    }

    /// What follows from the outcome of the last attempt. `is_unsettled`: an earlier attempt may have been executed.
    fn end(effect: Effect, is_unsettled: bool, last: Outcome<()>) -> String {
        let mut attempts = Attempts { effect, is_unsettled };
        match attempts.after(last) {
            Next::Again(error) => format!("again, or {:?}", attempts.give_up(error).kind()),
            Next::End(Ok(())) => "ok".to_owned(),
            Next::End(Err(error)) => format!("{:?}", error.kind()),
        }
    }

    #[test]
    fn only_harmless_requests_are_sent_again() {
        use Effect::{CompareAndSet, Read, Write};
        let error = |kind| Error::new(kind, "");
        for effect in [Read, CompareAndSet, Write] {
            assert_eq!(end(effect, false, Outcome::Done(())), "ok");
            assert_eq!(end(effect, false, Outcome::Nothing(())), "ok");
            let refused = Outcome::Refused(error(ErrorKind::Conflict));
            assert_eq!(end(effect, false, refused), "Conflict");
            let not_done = Outcome::NotDone(error(ErrorKind::Unavailable));
            assert_eq!(end(effect, false, not_done), "again, or Unavailable");
        }
        let unknown = || Outcome::Unknown(error(ErrorKind::OutcomeUnknown));
        assert_eq!(end(Read, false, unknown()), "again, or Unavailable");
        assert_eq!(end(CompareAndSet, false, unknown()), "again, or OutcomeUnknown");
        assert_eq!(end(Write, false, unknown()), "OutcomeUnknown");
    }

    #[test]
    fn after_an_unknown_outcome_only_success_is_certain() {
        let end = |last| end(Effect::CompareAndSet, true, last);
        assert_eq!(end(Outcome::Done(())), "ok");
        assert_eq!(end(Outcome::Nothing(())), "OutcomeUnknown");
        for kind in [ErrorKind::Conflict, ErrorKind::Denied, ErrorKind::Full] {
            assert_eq!(end(Outcome::Refused(Error::new(kind, ""))), "OutcomeUnknown");
        }
        let not_done = Outcome::NotDone(Error::new(ErrorKind::Unavailable, ""));
        assert_eq!(end(not_done), "again, or OutcomeUnknown");
    }
}
