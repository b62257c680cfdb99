//! The scripts that clients have sent to this node, by their digests. They are neither stored nor replicated: after `NOSCRIPT` a
//! client sends the text again.

use std::{
    collections::HashMap,
    sync::{
        Arc,
        atomic::{AtomicU64, AtomicUsize},
    },
};

use super::lua::Source;
use crate::sync::Mutex;

/// The most cached scripts that only `EVAL` has sent. Some programs generate a new text for each call.
const EVALUATED_MAX: usize = 500;
const COUNT_MAX: usize = 10_000;
const BYTES_MAX: usize = 64 << 20;

#[derive(Debug, Default)]
pub(crate) struct Scripts {
    cache: Mutex<Cache>,
    /// The number of scripts and functions that are running.
    pub running: AtomicUsize,
    /// Counts the calls of `SCRIPT KILL`.
    pub kills: Arc<AtomicU64>,
}

#[derive(Debug, Default)]
struct Cache {
    by_digest: HashMap<String, Kept>,
    evaluated: usize,
    bytes: usize,
    /// A logical clock that advances at each use.
    clock: u64,
}

#[derive(Debug)]
struct Kept {
    source: Arc<Source>,
    /// The script came from `SCRIPT LOAD`.
    is_loaded: bool,
    used_at: u64,
}

impl Scripts {
    /// Looks up a script by its digest, which must be in lower case.
    pub(crate) fn get(&self, digest: &str) -> Option<Arc<Source>> {
        let cache = &mut *self.cache.lock();
        let kept = cache.by_digest.get_mut(digest)?;
        cache.clock += 1;
        kept.used_at = cache.clock;
        Some(kept.source.clone())
    }

    /// Adds a script. Makes room by dropping the least recently used scripts, those of `EVAL` first.
    pub(crate) fn add(&self, source: Arc<Source>, is_loaded: bool) {
        let mut cache = self.cache.lock();
        let is_loaded = cache.remove(&source.digest).is_some_and(|kept| kept.is_loaded) || is_loaded;
        while (!is_loaded && cache.evaluated == EVALUATED_MAX
            || cache.by_digest.len() == COUNT_MAX
            || cache.bytes + source.body.len() > BYTES_MAX)
            && let Some(coldest) = cache.by_digest.values().min_by_key(|kept| (kept.is_loaded, kept.used_at))
        {
            let coldest = coldest.source.clone();
            cache.remove(&coldest.digest);
        }
        cache.clock += 1;
        cache.evaluated += usize::from(!is_loaded);
        cache.bytes += source.body.len();
        let used_at = cache.clock;
        cache.by_digest.insert(source.digest.clone(), Kept { source, is_loaded, used_at });
    }

    pub(crate) fn clear(&self) {
        *self.cache.lock() = Cache::default();
    }

    /// The number of cached scripts, and their total bytes.
    pub(crate) fn size(&self) -> (usize, usize) {
        let cache = self.cache.lock();
        (cache.by_digest.len(), cache.bytes)
    }
}

impl Cache {
    fn remove(&mut self, digest: &str) -> Option<Kept> {
        let kept = self.by_digest.remove(digest)?;
        self.evaluated -= usize::from(!kept.is_loaded);
        self.bytes -= kept.source.body.len();
        Some(kept)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_of_evaluated_scripts_drops_neither_a_loaded_one_nor_one_in_use() {
        let scripts = Scripts::default();
        let add = |name: &str, is_loaded| {
            scripts.add(Arc::new(Source::parse(name.to_owned(), b"--").unwrap()), is_loaded)
        };
        add("loaded", true);
        add("in use", false);
        for number in 0..2 * EVALUATED_MAX {
            add(&number.to_string(), false);
            assert!(scripts.get("in use").is_some());
        }
        assert!(scripts.get("loaded").is_some() && scripts.get("0").is_none());
        assert_eq!(scripts.size(), (EVALUATED_MAX + 1, 2 * (EVALUATED_MAX + 1)));
    }
}
