//! The one way to wait. Every wait is bounded, so that a regression fails instead of hanging.
//!
//! Wait for a state that the product reaches by itself, or repeat a setup step. Never wait for an answer that must be right at once.

use std::{
    fmt::Display,
    thread,
    time::{Duration, Instant},
};

/// Only a hang takes longer, even on a loaded machine.
pub const TIMEOUT: Duration = Duration::from_secs(60);
/// The pause grows with the time waited: short waits end promptly, and long ones leave the CPU to the servers.
const PAUSE_MIN: Duration = Duration::from_millis(1);
const PAUSE_MAX: Duration = Duration::from_millis(100);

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

/// As [`wait_for`], with another bound.
#[track_caller]
pub fn wait_up_to<T, E: Display>(
    timeout: Duration,
    what: &str,
    mut attempt: impl FnMut() -> Result<T, E>,
) -> T {
    let begun = Instant::now();
    loop {
        match attempt() {
            Ok(found) => return found,
            Err(error) => assert!(begun.elapsed() < timeout, "timed out waiting for {what}: {error}"),
        }
        thread::sleep((begun.elapsed() / 8).clamp(PAUSE_MIN, PAUSE_MAX));
    }
}

/// Counts from 0 without a pause, for a loop whose own work causes its end. Fails the test after [`TIMEOUT`].
pub fn rounds(what: &str) -> impl Iterator<Item = usize> {
    let begun = Instant::now();
    (0..).inspect(move |_| assert!(begun.elapsed() < TIMEOUT, "timed out waiting for {what}"))
}
