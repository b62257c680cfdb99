//! Cold values in a transaction. It cannot wait for the disk under its locks, so its work sees such a key as absent and has no effect.
//! The work runs again once the values that it has asked for are pinned.

use super::Transaction;
use crate::{
    engine::{core::Core, value::Entry},
    error::Result,
    index::{Index, blob::Blob, pins::PinSet},
    lsn::Lsn,
    tier::readers::COLD_READ_TIMEOUT,
};

impl Transaction<'_> {
    /// Dooms the transaction if the value of this state is cold.
    #[inline]
    pub(super) fn require_value(&mut self, place: usize) {
        if let Some(stub) = self.overlay.states[place].value.take_if(|value| Blob::is_cold(value)) {
            self.cold.get_or_insert_default().push(Entry::new(stub, Lsn::ZERO, None));
        }
    }

    /// Whether only cold values [doom](Self::is_doomed) the transaction. Work that continues finds more, which load in parallel.
    pub fn only_lacks_values(&self) -> bool {
        self.cold.is_some() && !self.has_failed()
    }

    /// The cold entries that the work needed, for a caller that must not block. If there are any, the work must return an error.
    /// The caller then [pins](crate::internal::Pins) their keys, and repeats the transaction.
    #[inline]
    pub fn take_cold(&mut self) -> Option<Vec<Entry>> {
        self.cold.as_mut().map(std::mem::take)
    }
}

impl Core {
    /// Loads the cold values that the work of a transaction has left to the engine.
    #[cold]
    pub(super) fn pin_all<'e>(
        &'e self,
        pins: &mut Option<Box<PinSet<&'e Index>>>,
        cold: &[Entry],
    ) -> Result<()> {
        let pins = pins.get_or_insert_with(|| Box::new(PinSet::new(&self.index)));
        cold.iter().for_each(|entry| pins.add(entry.key()));
        self.check_pinned(pins.bytes)?;
        pins.wait(COLD_READ_TIMEOUT)
    }
}
