//! A cache of decompressed strings, so that a hot value is not decompressed for each read.
//!
//! The key is the address of the compressed bytes. Those never change, and the cache holds them, so no other value can get their
//! address. A write therefore invalidates nothing, and a read never finds an outdated value.
//!
//! A whole read admits a string on its second miss, if the misses in between fit into the cache. So a scan displaces nothing.
//! Eviction is CLOCK. Hits lock only a shard; admissions lock the queue first.

use std::collections::VecDeque;

use hashbrown::HashTable;

use crate::{
    compress,
    engine::value::{Entry, Value},
    error::{Error, Result},
    format::op::{Encoding, Put},
    index::blob::Blob,
    sync::{AtomicU64, Mutex, MutexGuard, Ordering},
};

/// The memory of the cache, which no key is charged for. It takes the longest string of the default settings, or one longer string.
pub(super) const BYTES_MAX: u64 = 24 << 20;
/// The memory of a string in the table and in the queue, which may both be half empty.
const OVERHEAD: u64 = 80;
const SHARDS: usize = 16;
/// The misses that a shard remembers.
const MISSES: usize = 512;

#[derive(Debug, Default)]
pub(crate) struct InflatedCache {
    shards: [Mutex<Shard>; SHARDS],
    queue: Mutex<Queue>,
    /// The bytes of all whole reads that have missed. It measures the distance between two reads.
    missed_bytes: AtomicU64,
}

#[derive(Debug, Default)]
struct Shard {
    strings: HashTable<Cached>,
    /// Recent misses, by their hash. Empty until the first one.
    misses: Vec<Miss>,
}

#[derive(Debug)]
struct Cached {
    id: u64,
    raw: Blob,
    /// It was read since the clock hand passed it.
    is_used: bool,
}

#[derive(Clone, Copy, Debug, Default)]
struct Miss {
    tag: u64,
    /// The value of `missed_bytes` before it.
    at: u64,
}

/// The compressed form of each cached string, from the clock hand on.
#[derive(Debug, Default)]
struct Queue {
    compressed: VecDeque<Blob>,
    bytes: u64,
}

/// The read for which a string is admitted.
#[derive(Clone, Copy, Debug)]
enum Read {
    /// It may displace any string.
    Part,
    /// It displaces no string that is in use, and does not let the cache grow beyond `limit`.
    Whole { limit: u64 },
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("nothing panics under this lock")
}

/// The address of the compressed bytes, mixed to serve as a hash. Both steps are bijective, so ids are unique.
fn id_of(compressed: &Blob) -> u64 {
    (compressed.value().as_ptr().addr() as u64).wrapping_mul(0x9E37_79B9_7F4A_7C15).rotate_left(24)
}

fn charge_of(compressed: &Blob, raw: &Blob) -> u64 {
    compressed.charge_bytes() + raw.charge_bytes() + OVERHEAD
}

impl InflatedCache {
    /// The uncompressed form of a string, to read parts of it. Admits it at once, because a part costs as much as the whole.
    ///
    /// # Errors
    /// As [`Entry::value`].
    pub(super) fn for_parts(&self, blob: &Blob) -> Result<Blob> {
        match blob.encoding() {
            _ if blob.type_tag() != 0 => Err(Error::wrong_type()),
            _ if blob.is_cold() => Err(Error::cold()),
            None => Ok(blob.clone()),
            Some(encoding) => self.get(blob).map_or_else(|| self.admit(blob, encoding, Read::Part), Ok),
        }
    }

    pub(super) fn bytes(&self) -> u64 {
        lock(&self.queue).bytes
    }

    /// The string of a compressed entry. The cache does not grow beyond `limit` for it.
    pub(super) fn whole(
        &self,
        entry: &Entry,
        encoding: Encoding,
        limit: impl FnOnce() -> u64,
    ) -> Result<Value> {
        if let Some(raw) = self.get(entry.blob()) {
            return Ok(Value::shared(raw));
        }
        let limit = limit();
        if !self.note_miss(entry, limit) {
            return entry.value();
        }
        self.admit(entry.blob(), encoding, Read::Whole { limit }).map(Value::shared)
    }

    fn shard(&self, id: u64) -> MutexGuard<'_, Shard> {
        lock(&self.shards[(id >> 20) as usize % SHARDS])
    }

    pub(super) fn get(&self, compressed: &Blob) -> Option<Blob> {
        let id = id_of(compressed);
        let mut shard = self.shard(id);
        let cached = shard.strings.find_mut(id, |cached| cached.id == id)?;
        cached.is_used = true;
        Some(cached.raw.clone())
    }

    /// Returns whether the string should be admitted.
    fn note_miss(&self, entry: &Entry, limit: u64) -> bool {
        let (id, bytes) = (id_of(entry.blob()), (entry.stored_len() + entry.value_len()) as u64);
        if bytes > limit / 2 {
            return false;
        }
        // The version tells a value from an earlier one at its address.
        let miss =
            Miss { tag: id ^ entry.version(), at: self.missed_bytes.fetch_add(bytes, Ordering::Relaxed) };
        let mut shard = self.shard(id);
        shard.misses.resize(MISSES, Miss::default());
        let last = &mut shard.misses[(id >> 11) as usize % MISSES];
        let is_recent = last.tag != 0 && miss.at.saturating_sub(last.at) <= limit;
        let is_repeated = is_recent && last.tag == miss.tag;
        // A recent miss keeps its place, or two hot strings could displace each other for ever.
        if is_repeated {
            *last = Miss::default();
        } else if !is_recent {
            *last = miss;
        }
        is_repeated
    }

    /// Decompresses a string and keeps it, if there is room.
    fn admit(&self, compressed: &Blob, encoding: Encoding, read: Read) -> Result<Blob> {
        let head = Put { encoding: None, ..compressed.head() };
        let raw = Blob::of_string(&head, compress::inflate(compressed.value(), encoding)?);
        // The clone has the id, because a blob with very many references is cloned to another address.
        let compressed = compressed.clone();
        let (id, mut queue) = (id_of(&compressed), lock(&self.queue));
        if self.get(&compressed).is_none() {
            let bytes_max = match read {
                Read::Part => BYTES_MAX,
                // Partial reads may have filled more than `limit`.
                Read::Whole { limit } => limit.max(queue.bytes).min(BYTES_MAX),
            };
            let charge = charge_of(&compressed, &raw);
            let others_max = bytes_max.saturating_sub(charge);
            if !self.evict(&mut queue, others_max, true) {
                if matches!(read, Read::Whole { .. }) {
                    return Ok(raw);
                }
                self.evict(&mut queue, others_max, false);
            }
            queue.bytes += charge;
            let cached = Cached { id, raw: raw.clone(), is_used: false };
            self.shard(id).strings.insert_unique(id, cached, |cached| cached.id);
            queue.compressed.push_back(compressed);
        }
        Ok(raw)
    }

    /// Moves the clock hand by at most one turn, until `bytes_max` are left. Returns whether they are.
    fn evict(&self, queue: &mut Queue, bytes_max: u64, spares_used: bool) -> bool {
        for _ in 0..queue.compressed.len() {
            let Some(oldest) = queue.compressed.pop_front_if(|_| queue.bytes > bytes_max) else { break };
            let id = id_of(&oldest);
            let mut shard = self.shard(id);
            let mut found =
                shard.strings.find_entry(id, |cached| cached.id == id).expect("both have each string");
            if std::mem::take(&mut found.get_mut().is_used) && spares_used {
                queue.compressed.push_back(oldest);
            } else {
                let (evicted, _) = found.remove();
                drop(shard);
                queue.bytes -= charge_of(&oldest, &evicted.raw);
            }
        }
        queue.bytes <= bytes_max
    }
}
