//! Counts set bits. The baseline of x86-64 has no instruction for that, so the choice is made at run time.

#![cfg_attr(
    target_arch = "x86_64",
    expect(unsafe_code, reason = "only unsafe code can call a function with more target features")
)]

pub(super) fn of_words(words: &[[u8; 8]]) -> u64 {
    #[cfg(target_arch = "x86_64")]
    if is_x86_feature_detected!("avx2") {
        // SAFETY: this processor has AVX2.
        return unsafe { with_avx2(words) };
    }
    portable(words)
}

#[cfg(target_arch = "x86_64")]
#[target_feature(enable = "avx2")]
fn with_avx2(words: &[[u8; 8]]) -> u64 {
    portable(words)
}

#[inline(always)]
fn portable(words: &[[u8; 8]]) -> u64 {
    // The overflow check of `sum` would prevent vectorisation.
    words.iter().map(|word| u64::from(u64::from_ne_bytes(*word).count_ones())).fold(0, u64::wrapping_add)
}
