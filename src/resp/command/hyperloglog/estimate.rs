//! The mathematics: which register an element raises, and the count that registers stand for. Both must equal Redis's, so that
//! values can be exchanged with it.

/// Bits of a hash that select the register.
const INDEX_BITS: u32 = 14;
pub(super) const REGISTERS: usize = 1 << INDEX_BITS;
/// The highest rank of an element.
const RANK_MAX: usize = (u64::BITS - INDEX_BITS) as usize + 1;

/// How many registers hold each number of six bits.
pub(super) type Histogram = [u32; 64];

/// The register of an element, and its rank: the position of the first one in the other bits of its hash.
pub(super) fn place(element: &[u8]) -> (usize, u8) {
    let hash = murmur64a(element, 0xadc8_3b19);
    let rank = (hash >> INDEX_BITS | 1 << (RANK_MAX - 1)).trailing_zeros() + 1;
    (hash as usize % REGISTERS, rank as u8)
}

/// Austin Appleby's MurmurHash64A.
fn murmur64a(bytes: &[u8], seed: u64) -> u64 {
    const FACTOR: u64 = 0xc6a4_a793_5bd1_e995;
    let fold = |word: u64| word ^ word >> 47;
    let (words, tail) = bytes.as_chunks::<8>();
    let mut hash = seed ^ (bytes.len() as u64).wrapping_mul(FACTOR);
    for word in words {
        let word = fold(u64::from_le_bytes(*word).wrapping_mul(FACTOR)).wrapping_mul(FACTOR);
        hash = (hash ^ word).wrapping_mul(FACTOR);
    }
    if !tail.is_empty() {
        let word = tail.iter().rev().fold(0, |word, byte| word << 8 | u64::from(*byte));
        hash = (hash ^ word).wrapping_mul(FACTOR);
    }
    fold(fold(hash).wrapping_mul(FACTOR))
}

/// The estimated number of distinct elements, by Otmar Ertl's improved raw estimator.
pub(super) fn count(histogram: &Histogram) -> i64 {
    const ALPHA: f64 = 0.5 / std::f64::consts::LN_2;
    let all = REGISTERS as f64;
    let full = all * tau((all - f64::from(histogram[RANK_MAX])) / all);
    let between = histogram[1..RANK_MAX].iter().rev().fold(full, |sum, n| (sum + f64::from(*n)) * 0.5);
    let sum = between + all * sigma(f64::from(histogram[0]) / all);
    (ALPHA * all * all / sum).round() as i64
}

/// The [`count`] of these registers.
pub(super) fn count_registers(registers: &[u8; REGISTERS]) -> i64 {
    // Neighbouring registers are often equal, so increments of a single counter would stall each other.
    let mut lanes = [[0u32; 8]; 64];
    for eight in registers.as_chunks::<8>().0 {
        for (lane, rank) in eight.iter().enumerate() {
            let counter = &mut lanes[usize::from(rank % 64)][lane];
            *counter = counter.wrapping_add(1);
        }
    }
    count(&lanes.map(|counters| counters.iter().sum()))
}

/// The correction for the share `x` of registers that are empty: x + Σ x^(2^k) 2^(k-1).
fn sigma(x: f64) -> f64 {
    if x == 1.0 {
        return f64::INFINITY;
    }
    let terms =
        std::iter::successors(Some((x * x, 1.0)), |(power, weight)| Some((power * power, 2.0 * weight)));
    limit(x, terms.map(|(power, weight)| power * weight))
}

/// The correction for the share `x` of registers that are not full: (1 - x - Σ (1 - x^(2^-k))² 2^-k) / 3.
fn tau(x: f64) -> f64 {
    if x == 0.0 {
        return 0.0;
    }
    let terms =
        std::iter::successors(Some((x.sqrt(), 0.5)), |(root, weight)| Some((root.sqrt(), 0.5 * weight)));
    limit(1.0 - x, terms.map(|(root, weight)| -(1.0 - root) * (1.0 - root) * weight)) / 3.0
}

/// Adds terms until one is too small to change the sum.
fn limit(mut sum: f64, terms: impl Iterator<Item = f64>) -> f64 {
    for term in terms {
        if sum + term == sum {
            break;
        }
        sum += term;
    }
    sum
}

#[cfg(test)]
mod tests {
    use super::*;

    fn count_of(elements: u32) -> i64 {
        let mut registers = vec![0; REGISTERS];
        for (index, rank) in (0..elements).map(|n| place(format!("element:{n}").as_bytes())) {
            registers[index] = rank.max(registers[index]);
        }
        let mut histogram = [0; 64];
        registers.iter().for_each(|rank| histogram[usize::from(*rank)] += 1);
        count(&histogram)
    }

    #[test]
    fn counts_equal_those_of_valkey() {
        assert_eq!([0, 1, 1000, 100_000].map(count_of), [0, 1, 997, 100039]);
    }
}
