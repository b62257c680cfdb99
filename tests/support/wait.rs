//! Polling with a deadline.

use std::{
    fmt::Display,
    thread,
    time::{Duration, Instant},
};

/// Only a hang takes longer, even on a loaded machine.
const TIMEOUT: Duration = Duration::from_secs(120);

/// Retries until `attempt` succeeds. At the deadline it fails the test with the last error.
#[track_caller]
#[expect(clippy::disallowed_methods, reason = "waits for real processes")]
pub fn wait_for<T, E: Display>(what: &str, mut attempt: impl FnMut() -> Result<T, E>) -> T {
    let begun = Instant::now();
    loop {
        match attempt() {
            Ok(found) => return found,
            Err(error) => assert!(begun.elapsed() < TIMEOUT, "timed out waiting for {what}: {error}"),
        }
        thread::sleep(Duration::from_millis(20));
    }
}
