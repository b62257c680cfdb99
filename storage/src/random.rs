//! Randomness from a seed: SipHash of a counter. Good for identifiers, salts and hash keys as
//! long as the seed is secret; with a known seed every run of a simulation is the same.

use siphasher::sip::SipHasher24;
use std::{hash::Hasher, io};

/// An unpredictable seed from the operating system.
///
/// # Errors
/// The error of the operating system.
pub fn os_seed() -> io::Result<[u8; 32]> {
    let mut seed = [0; 32];
    getrandom::fill(&mut seed).map_err(io::Error::other)?;
    Ok(seed)
}

/// The next number of SplitMix64 (Steele, Lea, Flood, OOPSLA 2014): fast, predictable, and the same in every release.
pub fn splitmix64(state: &mut u64) -> u64 {
    *state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let z = (*state ^ (*state >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

/// A stream of random numbers.
#[derive(Clone, Debug)]
pub struct Random {
    keys: [[u8; 16]; 2],
    counter: u64,
}

impl Random {
    /// Starts the stream of this seed.
    pub fn from_seed(seed: [u8; 32]) -> Self {
        let (a, b) = seed.split_at(16);
        Random { keys: [a.try_into().expect("16 bytes"), b.try_into().expect("16 bytes")], counter: 0 }
    }

    /// The next number.
    pub fn next_u64(&mut self) -> u64 {
        self.counter += 1;
        let hash = |key: &[u8; 16]| {
            let mut hasher = SipHasher24::new_with_key(key);
            hasher.write_u64(self.counter);
            hasher.finish()
        };
        hash(&self.keys[0]) ^ hash(&self.keys[1]).rotate_left(32)
    }

    /// A uniform number below `end` (bias below 2^-64); 0 if `end` is 0.
    pub fn below(&mut self, end: u64) -> u64 {
        ((u128::from(self.next_u64()) * u128::from(end)) >> 64) as u64
    }

    /// The next 16 bytes.
    pub fn next_id(&mut self) -> [u8; 16] {
        let mut id = [0; 16];
        id[..8].copy_from_slice(&self.next_u64().to_le_bytes());
        id[8..].copy_from_slice(&self.next_u64().to_le_bytes());
        id
    }
}
