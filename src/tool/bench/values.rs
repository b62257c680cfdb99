//! The values of a load. They are slices of a pool that is generated up front, so a request costs only a copy.

use base64::{Engine, engine::general_purpose::STANDARD};

use super::json;
use crate::tool::crash_test::random::Random;

/// Number of different values of random bytes or base64. They overlap in the pool.
const OVERLAPPING_VALUES: usize = 64 << 10;
/// Documents cannot overlap, so both their number and their total size are limited. There is always at least one.
const DOCUMENTS_MAX: usize = 4096;
const DOCUMENT_BYTES_MAX: usize = 4 << 20;
/// A prime above the number of values. Neighbouring keys get distant slices, and every value is used.
const KEY_STEP: u64 = 106_033;

/// The contents of values, which decide how well they compress.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum ValueKind {
    #[default]
    Random,
    Base64,
    Json,
}

impl ValueKind {
    pub(crate) fn name(self) -> &'static str {
        match self {
            ValueKind::Random => "random",
            ValueKind::Base64 => "base64",
            ValueKind::Json => "json",
        }
    }
}

/// Values of one kind and length.
#[derive(Debug)]
pub(super) struct Values {
    pool: Vec<u8>,
    value_len: usize,
    count: usize,
    /// Bytes between the starts of two values.
    stride: usize,
}

impl Values {
    pub(super) fn new(kind: ValueKind, value_len: usize, random: Random) -> Values {
        let overlapping = |pool| Values { pool, value_len, count: OVERLAPPING_VALUES, stride: 1 };
        let pool_len = value_len + OVERLAPPING_VALUES;
        match kind {
            ValueKind::Random => overlapping(random_bytes(pool_len, random)),
            ValueKind::Base64 => {
                overlapping(STANDARD.encode(random_bytes(pool_len.div_ceil(4) * 3, random)).into_bytes())
            }
            ValueKind::Json => {
                let count = (DOCUMENT_BYTES_MAX / value_len.max(1)).clamp(1, DOCUMENTS_MAX);
                let pool: String =
                    (0..count as u64).map(|number| json::document(number, value_len)).collect();
                Values { pool: pool.into_bytes(), value_len, count, stride: value_len }
            }
        }
    }

    /// Returns the value of this key.
    pub(super) fn of(&self, key: u64) -> &[u8] {
        let number = key.wrapping_mul(KEY_STEP) % self.count as u64;
        &self.pool[number as usize * self.stride..][..self.value_len]
    }
}

fn random_bytes(len: usize, mut random: Random) -> Vec<u8> {
    let mut bytes = vec![0; len];
    for chunk in bytes.chunks_mut(8) {
        chunk.copy_from_slice(&random.next().to_le_bytes()[..chunk.len()]);
    }
    bytes
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    #[test]
    fn each_kind_varies_and_compresses_as_the_help_says() {
        for (kind, percent) in
            [(ValueKind::Random, 100..101), (ValueKind::Base64, 74..78), (ValueKind::Json, 15..25)]
        {
            let values = Values::new(kind, 10_000, Random::new(1));
            let compressed = zstd::bulk::compress(values.of(0), 1).unwrap().len();
            assert!(percent.contains(&(compressed / 100)), "{kind:?}: {compressed}");
            assert_eq!((0..400).map(|key| values.of(key)).collect::<HashSet<_>>().len(), 400, "{kind:?}");
        }
    }

    #[test]
    fn documents_of_any_length_are_valid_json() {
        for len in 1..1000 {
            let document = json::document(len as u64, len);
            assert_eq!(document.len(), len);
            serde_json::from_str::<serde_json::Value>(&document).expect(&document);
        }
    }

    #[test]
    fn a_document_may_be_empty_or_exceed_the_pool_limit() {
        for len in [0, DOCUMENT_BYTES_MAX + 1] {
            assert_eq!(Values::new(ValueKind::Json, len, Random::new(1)).of(7).len(), len);
        }
    }

    #[test]
    fn values_have_the_length_asked_for_and_use_every_byte_alike() {
        let values = Values::new(ValueKind::Random, 1000, Random::new(1));
        let mut seen = [0u32; 256];
        for key in 0..256 {
            assert_eq!(values.of(key).len(), 1000);
            values.of(key).iter().for_each(|&byte| seen[usize::from(byte)] += 1);
        }
        assert!(seen.iter().all(|&count| (500..1500).contains(&count)), "{seen:?}");
        assert_eq!(Values::new(ValueKind::Random, 0, Random::new(1)).of(7), b"");
    }
}
