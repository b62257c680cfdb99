//! Throttles guesses of passwords and of the operator's key.
//!
//! A repeated guess teaches an attacker nothing, so it counts once. A client with an outdated password therefore does not lock out
//! the others behind its address.

use std::{collections::HashSet, hash::BuildHasher, net::IpAddr, time::Duration};

use super::throttle::Throttle;
use crate::{
    error::{Code, Error, Result},
    sync::Mutex,
};

/// How many different wrong secrets a guesser may send in a burst. After that, one per second.
pub(super) const WRONG_MAX: u32 = 20;
/// Beyond this number all wrong guesses are forgotten, and count once more.
const KNOWN_MAX: usize = 100_000;

/// An address, and on the Redis port the hash of a user's name.
pub(super) type Guesser = (IpAddr, Option<[u8; 32]>);

pub(super) struct Guesses {
    throttle: Throttle<Guesser>,
    /// A keyed hash of each guesser with its wrong secret.
    known: Mutex<HashSet<u64>>,
}

impl Default for Guesses {
    fn default() -> Guesses {
        Guesses { throttle: Throttle::new(1, WRONG_MAX), known: Mutex::default() }
    }
}

impl Guesses {
    /// # Errors
    /// `RateLimited`: the secret must not be compared.
    pub(super) fn check(&self, guesser: &Guesser, now: Duration) -> Result<()> {
        self.throttle.check(guesser, now).map_err(|wait| {
            let what = "too many wrong keys or passwords from this address";
            Error::new(Code::RateLimited, format!("{what}, try again in {} ms", wait.as_millis() + 1))
        })
    }

    /// Counts a wrong secret. Returns whether it is new.
    pub(super) fn count(&self, guesser: Guesser, secret: &[u8], now: Duration) -> bool {
        let mut known = self.known.lock();
        if known.len() >= KNOWN_MAX {
            known.clear();
        }
        let guess = known.hasher().hash_one((guesser, secret));
        let is_new = known.insert(guess);
        if is_new {
            self.throttle.take(guesser, now);
        }
        is_new
    }
}
