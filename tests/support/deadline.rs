//! Bounds the loops in which a test waits, so that a regression fails instead of hanging.

#![expect(clippy::disallowed_methods, reason = "tests wait in real time")]

use std::time::{Duration, Instant};

/// Far longer than any wait takes on a busy machine.
const WAIT_MAX: Duration = Duration::from_secs(60);

pub struct Deadline(Instant);

impl Deadline {
    pub fn start() -> Deadline {
        Deadline(Instant::now())
    }

    /// Fails the test if the deadline has passed.
    #[track_caller]
    pub fn check(&self) {
        assert!(self.0.elapsed() < WAIT_MAX, "still waiting after {WAIT_MAX:?}");
    }
}

/// Polls until `holds` is true.
#[track_caller]
pub fn eventually(mut holds: impl FnMut() -> bool) {
    let deadline = Deadline::start();
    while !holds() {
        deadline.check();
        std::thread::sleep(Duration::from_millis(20));
    }
}
