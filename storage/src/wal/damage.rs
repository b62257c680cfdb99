//! Damage that readers of the log have met, until the engine takes it (`engine::maintenance::repair`).

use std::collections::BTreeMap;

use crate::{
    error::Error,
    format::file_name,
    sync::{Mutex, MutexGuard},
};

/// The first error of each segment, by its first LSN.
#[derive(Debug, Default)]
pub(crate) struct Reported(Mutex<BTreeMap<u64, Error>>);

impl Reported {
    /// Keeps an error that means damage. `reading`: the segment to blame if the error names none.
    pub(crate) fn note(&self, error: &Error, reading: Option<u64>) {
        let named =
            error.place().and_then(|place| file_name::parse_segment(place.file.file_name()?.to_str()?));
        if let Some(segment) = named.or(reading).filter(|_| error.is_damage()) {
            self.lock().entry(segment).or_insert_with(|| error.clone());
        }
    }

    /// The oldest segment. It stays until [`remove`](Self::remove), so that a stop in between sees it.
    pub(crate) fn first(&self) -> Option<(u64, Error)> {
        self.lock().first_key_value().map(|(segment, error)| (*segment, error.clone()))
    }

    pub(crate) fn remove(&self, segment: u64) {
        self.lock().remove(&segment);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.lock().is_empty()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, Error>> {
        self.0.lock().expect("no panic with errors")
    }
}
