//! Settings that the slow unit tests take from the environment. docs/testing.md lists them.

/// The number in an environment variable.
pub(crate) fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok()?.parse().ok()
}

/// Chooses between the two sizes of a test.
pub(crate) fn sized<T>(small: T, full: T) -> T {
    if number("EMBERKEEP_FULL_SIZE") == Some(1) { full } else { small }
}
