//! Slow tests run at a small size, unless `EMBERKEEP_FULL_SIZE=1` is set.

/// Chooses between the two sizes of a test.
pub fn sized<T>(small: T, full: T) -> T {
    if std::env::var_os("EMBERKEEP_FULL_SIZE").is_some_and(|value| value == "1") { full } else { small }
}
