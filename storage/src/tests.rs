//! Settings that unit tests and integration tests take from the environment. docs/testing.md lists them.

/// Slow tests run at a small size, unless `EMBERKEEP_FULL_SIZE=1` is set.
pub(crate) fn is_full_size() -> bool {
    std::env::var("EMBERKEEP_FULL_SIZE").as_deref() == Ok("1")
}

/// One in `step` of the cases, or all of them at full size.
pub(crate) fn sampled<T>(cases: impl Iterator<Item = T>, step: usize) -> impl Iterator<Item = T> {
    cases.step_by(if is_full_size() { 1 } else { step })
}

/// `count` seeds from `EMBERKEEP_SEED` on, or from 0. Prints each one, so the last line names the seed of a failure.
pub(crate) fn seeds(count: u64) -> impl Iterator<Item = u64> {
    let first = std::env::var("EMBERKEEP_SEED").map_or(0, |text| text.parse().expect("a number"));
    (first..first + count).inspect(|seed| println!("EMBERKEEP_SEED={seed}"))
}

/// Widens a seed for `Random::from_seed`.
pub(crate) fn seed_bytes(seed: u64) -> [u8; 32] {
    let mut bytes = [seed as u8; 32];
    bytes.iter_mut().zip((seed >> 8).to_le_bytes()).for_each(|(byte, high)| *byte ^= high);
    bytes
}
