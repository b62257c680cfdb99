//! Reads parts of a string, and keeps the compressed ones that were read last in inflated form.

use std::{
    borrow::Cow,
    collections::{HashMap, VecDeque},
    ops::Range,
};

use crate::{
    compress,
    engine::value::Value,
    error::{Error, Result},
    format::{collection::Step, op::Put},
    index::blob::Blob,
    sync::Mutex,
};

/// The memory of the cache, which no key is charged for. It takes the longest string of the default settings, or one longer string.
const CACHED_BYTES_MAX: u64 = 24 << 20;

/// A string at one moment. The default is empty.
#[derive(Debug, Default)]
pub struct StringView {
    base: Option<Value>,
    /// The patches of an open transaction.
    steps: Vec<u8>,
    len: usize,
}

impl StringView {
    pub(super) fn patched(base: Value, steps: Vec<u8>, len: usize) -> StringView {
        StringView { base: Some(base), steps, len }
    }

    /// The length of the string in bytes.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether the string is empty.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// These bytes, as far as they exist.
    pub fn slice(&self, range: Range<usize>) -> Cow<'_, [u8]> {
        let (base, end) = (self.base.as_deref().unwrap_or_default(), range.end.min(self.len));
        let start = range.start.min(end);
        let mut bytes = Cow::Borrowed(&base[start.min(base.len())..end.min(base.len())]);
        if bytes.len() < end - start {
            bytes.to_mut().resize(end - start, 0);
        }
        for (at, patch) in Step::patches(&self.steps) {
            let (from, to) = (at.start.max(start), at.end.min(end));
            if from < to {
                bytes.to_mut()[from - start..to - start]
                    .copy_from_slice(&patch[from - at.start..to - at.start]);
            }
        }
        bytes
    }
}

/// Inflated strings. The oldest leaves first.
#[derive(Debug, Default)]
pub(crate) struct InflatedCache(Mutex<Cached>);

#[derive(Debug, Default)]
struct Cached {
    /// Keyed by the address of the compressed bytes. Those never change, and `order` keeps their address from being reused.
    inflated: HashMap<usize, Blob>,
    order: VecDeque<Blob>,
    bytes: u64,
}

fn address(compressed: &Blob) -> usize {
    compressed.value().as_ptr().addr()
}

impl InflatedCache {
    /// # Errors
    /// As [`Entry::value`](crate::Entry::value).
    pub(super) fn view(&self, blob: &Blob) -> Result<StringView> {
        let lock = || self.0.lock().expect("nothing panics under this lock");
        let raw = match blob.encoding() {
            _ if blob.type_tag() != 0 => return Err(Error::wrong_type()),
            _ if blob.is_cold() => return Err(Error::cold()),
            None => blob.clone(),
            Some(_) if let Some(raw) = lock().inflated.get(&address(blob)) => raw.clone(),
            Some(encoding) => {
                let raw = Blob::of_string(
                    &Put { encoding: None, ..blob.as_put(None) },
                    compress::inflate(blob.value(), encoding)?,
                );
                lock().add(blob, &raw);
                raw
            }
        };
        Ok(StringView::patched(Value::shared(raw), Vec::new(), blob.raw_len()))
    }
}

impl Cached {
    fn add(&mut self, compressed: &Blob, raw: &Blob) {
        if self.inflated.contains_key(&address(compressed)) {
            return;
        }
        self.bytes += compressed.charge_bytes() + raw.charge_bytes();
        while self.bytes > CACHED_BYTES_MAX
            && let Some(oldest) = self.order.pop_front()
        {
            self.bytes -= oldest.charge_bytes()
                + self.inflated.remove(&address(&oldest)).expect("both have each string").charge_bytes();
        }
        // The clone is the key, because a blob with very many references is cloned to another address.
        let kept = compressed.clone();
        self.inflated.insert(address(&kept), raw.clone());
        self.order.push_back(kept);
    }
}
