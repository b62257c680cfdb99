//! Bounds the loops in which a test waits, so that a regression fails instead of hanging.

use std::{
    fmt::Display,
    thread,
    time::{Duration, Instant},
};

/// Only a hang takes longer, even on a loaded machine.
const TIMEOUT: Duration = Duration::from_secs(60);

pub struct Deadline(Instant);

impl Deadline {
    #[expect(clippy::disallowed_methods, reason = "waits for real processes")]
    pub fn start() -> Deadline {
        Deadline(Instant::now())
    }

    /// Fails the test if the deadline has passed.
    #[track_caller]
    pub fn check(&self) {
        assert!(self.0.elapsed() < TIMEOUT, "still waiting after {TIMEOUT:?}");
    }
}

/// Polls until `holds` is true.
#[track_caller]
pub fn eventually(mut holds: impl FnMut() -> bool) {
    wait_for("a condition", || holds().then_some(()).ok_or("it is false"));
}

/// Retries until `attempt` succeeds. At the deadline it fails the test with the last error.
#[track_caller]
pub fn wait_for<T, E: Display>(what: &str, attempt: impl FnMut() -> Result<T, E>) -> T {
    wait_up_to(TIMEOUT, what, attempt)
}

/// As [`wait_for`], for work on much data.
#[track_caller]
pub fn wait_up_to<T, E: Display>(
    timeout: Duration,
    what: &str,
    mut attempt: impl FnMut() -> Result<T, E>,
) -> T {
    let deadline = Deadline::start();
    loop {
        match attempt() {
            Ok(found) => return found,
            Err(error) => assert!(deadline.0.elapsed() < timeout, "timed out waiting for {what}: {error}"),
        }
        thread::sleep(Duration::from_millis(20));
    }
}
