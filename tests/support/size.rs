//! Slow tests run at a small size, unless `EMBERKEEP_FULL_SIZE=1` is set.

/// Chooses between the two sizes of a test.
pub fn sized<T>(small: T, full: T) -> T {
    if std::env::var_os("EMBERKEEP_FULL_SIZE").is_some_and(|value| value == "1") { full } else { small }
}

/// A size or a seed from the environment.
pub fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().unwrap_or_else(|e| panic!("{name}={text}: {e}")))
}

/// The seed of a random test: `EMBERKEEP_SEED`, or 1. A failed test shows it.
pub fn seed() -> u64 {
    let seed = number("EMBERKEEP_SEED").unwrap_or(1);
    println!("EMBERKEEP_SEED={seed}");
    seed
}
