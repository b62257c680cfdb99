//! Runs transactions while a snapshot is written, so that it is fuzzy although the engine has one thread.

use std::{
    io::{self, IoSlice},
    path::Path,
    sync::{Arc, Mutex},
};

use crate::{engine::Engine, format::op::Key, random::Random, sim::around::Around, vfs::File};

use super::transactions::{begin, choices};

/// The keys of the transactions. Steps use them too.
pub(super) const KEYS: [Key<'static>; 3] = [
    Key { namespace: 0, bytes: b"key-0" },
    Key { namespace: 1, bytes: b"key-1" },
    Key { namespace: 0, bytes: b"key-2" },
];

/// Runs a transaction before each write to a file of a snapshot, while it has an engine.
#[derive(Clone, Debug, Default)]
pub(super) struct Meanwhile(Arc<Mutex<Option<(Engine, Random)>>>);

impl Meanwhile {
    pub(super) fn set(&self, writer: Option<(Engine, Random)>) {
        *self.0.lock().expect("a panic ends the run") = writer;
    }
}

impl Around for Meanwhile {
    fn write_at(
        &self,
        path: &Path,
        inner: &dyn File,
        offset: u64,
        bufs: &[IoSlice<'_>],
    ) -> io::Result<usize> {
        if path.extension().is_some_and(|ext| ext == "snap")
            && let Some((engine, random)) = &mut *self.0.lock().expect("a panic ends the run")
        {
            // The cache may be full, or the disk may fail. The answer is not awaited.
            drop(begin(engine, &KEYS, &choices(random)));
        }
        inner.write_at(offset, bufs)
    }
}
