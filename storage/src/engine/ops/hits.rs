//! A sample of the keys that readers ask for. It shows which keys are hot. The other members of a replica set need it too:
//! a follower that becomes the primary must know which entries are worth keeping.

use crate::{format::op::Key, sync::Mutex};

/// One hit in this many is sampled.
const SAMPLED: u64 = 8;
/// Maximum size of the sample between two calls of [`Hits::take`].
const BYTES_MAX: usize = 256 << 10;
/// Longer keys are left out.
const KEY_LEN_MAX: usize = 1 << 10;

/// Sampled keys, each as u16 namespace, u16 length, key; little-endian.
#[derive(Debug, Default)]
pub(crate) struct Hits(Mutex<Vec<u8>>);

impl Hits {
    /// Samples or skips the hit with this number.
    pub(crate) fn note(&self, number: u64, key: Key<'_>) {
        // Not every eighth hit: readers may ask for the same eight keys in turn.
        let drawn = number.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32;
        if !drawn.is_multiple_of(SAMPLED) || key.bytes.len() > KEY_LEN_MAX {
            return;
        }
        // Skips the sample instead of waiting for the lock.
        let Ok(mut noted) = self.0.try_lock() else { return };
        if noted.len() < BYTES_MAX {
            noted.extend(key.namespace.to_le_bytes());
            noted.extend((key.bytes.len() as u16).to_le_bytes());
            noted.extend(key.bytes);
        }
    }

    /// The sample since the last call.
    pub(crate) fn take(&self) -> Vec<u8> {
        std::mem::take(&mut *self.0.lock().expect("no panic with the samples"))
    }
}

/// The first key of a sample, and the rest. `None` at the end, and if the bytes are not a key.
pub(crate) fn next(keys: &[u8]) -> Option<(Key<'_>, &[u8])> {
    let (namespace, rest) = keys.split_first_chunk()?;
    let (len, rest) = rest.split_first_chunk()?;
    let (bytes, rest) = rest.split_at_checked(u16::from_le_bytes(*len).into())?;
    Some((Key { namespace: u16::from_le_bytes(*namespace), bytes }, rest))
}

/// The keys in the result of [`Engine::take_hits`](crate::Engine::take_hits).
pub fn hit_keys(mut keys: &[u8]) -> impl Iterator<Item = Key<'_>> {
    std::iter::from_fn(move || {
        let (key, rest) = next(keys)?;
        keys = rest;
        Some(key)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn about_one_hit_of_eight_is_noted_whatever_the_order_until_there_is_no_more_room() {
        let hits = Hits::default();
        let names: Vec<[u8; 1]> = (0..8).map(|name| [name]).collect();
        let key = |number: u64| Key { namespace: 3, bytes: &names[number as usize % 8] };
        (0..8000).for_each(|number| hits.note(number, key(number)));
        let (noted, mut counts) = (hits.0.lock().unwrap().clone(), [0; 8]);
        let mut rest = &noted[..];
        while let Some((key, more)) = next(rest) {
            assert_eq!(key.namespace, 3);
            counts[usize::from(key.bytes[0])] += 1;
            rest = more;
        }
        assert!(rest.is_empty() && counts.iter().all(|count| (90..160).contains(count)), "{counts:?}");
        assert!(next(&noted[..4]).is_none(), "a key that is cut off");
        (0..1_000_000).for_each(|number| hits.note(number, key(number)));
        assert!(hits.0.lock().unwrap().len() < BYTES_MAX + KEY_LEN_MAX);
    }
}
