//! Reads of many keys in a transaction. They see its writes.

use std::time::Duration;

use super::Transaction;
use crate::{
    engine::{About, Cursor, cursor::ScanPosition},
    format::{collection::DataType, op::Key},
    index::{
        blob::Blob,
        stripe::{NAMESPACES_COUNTED, charge_of},
    },
    lsn::Lsn,
};

/// A scan looks at its limit after this many slots.
const CHUNK: usize = 64;

impl Transaction<'_> {
    /// As [`Engine::scan`](crate::Engine::scan), with the same cursors: calls `visit` with about `limit` keys of a namespace and
    /// their types. The first page also has all keys that this transaction has created.
    pub fn scan(
        &mut self,
        cursor: Cursor,
        namespace: u16,
        limit: usize,
        mut visit: impl FnMut(&[u8], Option<DataType>),
    ) -> Option<Cursor> {
        if cursor == Cursor::START {
            for (name, state) in self.overlay.present(namespace).filter(|(_, state)| state.before.is_none()) {
                visit(name, state.value.as_ref().and_then(Blob::data_type));
            }
        }
        cursor.advance(&self.core.index, |place| self.scan_from(place, namespace, limit, visit))
    }

    fn scan_from(
        &mut self,
        (mut number, mut slot): ScanPosition,
        namespace: u16,
        limit: usize,
        mut visit: impl FnMut(&[u8], Option<DataType>),
    ) -> Option<ScanPosition> {
        let (core, now, is_flushed) = (self.core, self.expired_until(), self.is_flushed(namespace));
        let mut seen = 0;
        while number < core.index.stripe_count() && !is_flushed {
            if seen >= limit.max(1) {
                return Some((number, slot));
            }
            let stripe = &*self.locks.take(number)?;
            let mut rests_on = if stripe.is_loading() { Lsn::LOADING } else { stripe.flushed_at() };
            let next = stripe.visit(stripe.skip_to(Some(namespace), slot), CHUNK, |_, view| {
                let key = view.blob.key();
                if key.namespace != namespace || !stripe.serves(key) {
                    return;
                }
                rests_on = rests_on.max(view.lsn);
                let state =
                    self.overlay.find(core.index.hash(key), key).map(|place| &self.overlay.states[place]);
                let value = state.map_or(Some(view.blob), |state| state.value.as_ref());
                if let Some(value) = value.filter(|_| !view.is_hidden(now)) {
                    seen += 1;
                    visit(key.bytes, value.data_type());
                }
            });
            self.barrier.and(core.read_barrier(rests_on));
            (number, slot) = next.map_or((number + 1, 0), |slot| (number, slot));
        }
        None
    }

    /// Locks all keys, and calls `visit` with the name of each that exists in this namespace, until it returns false.
    pub fn visit_keys(&mut self, namespace: u16, mut visit: impl FnMut(&[u8]) -> bool) {
        self.locks.take_all();
        let (mut cursor, mut goes_on) = (Some(Cursor::START), true);
        while let Some(from) = cursor.filter(|_| goes_on) {
            cursor = self.scan(from, namespace, CHUNK, |name, _| goes_on = goes_on && visit(name));
        }
    }

    /// A key of a namespace, chosen by `seed`. Not all are equally likely.
    pub fn any_key(&mut self, namespace: u16, seed: u64) -> Option<Vec<u8>> {
        let number = (seed >> 32) as usize % self.core.index.stripe_count();
        let slot = seed as u32 as usize % self.locks.take(number)?.slots().max(1);
        let mut names = Vec::new();
        self.scan_from((number, slot as u32), namespace, 1, |name, _| names.push(name.to_vec()));
        if names.is_empty() {
            self.scan(Cursor::START, namespace, 1, |name, _| names.push(name.to_vec()));
        }
        let chosen = ((seed >> 16) as usize).checked_rem(names.len())?;
        Some(names.swap_remove(chosen))
    }

    /// As [`Engine::count`](crate::Engine::count). Locks all keys.
    ///
    /// # Panics
    /// For a namespace above 15.
    pub fn count(&mut self, namespace: u16) -> u64 {
        assert!(usize::from(namespace) < NAMESPACES_COUNTED, "namespace={namespace}");
        self.locks.take_all();
        let last = self.core.wal.appended();
        let (is_flushed, mut count) = (self.is_flushed(namespace), 0);
        for stripe in self.locks.all().filter(|_| !is_flushed) {
            count += stripe.count(namespace);
            self.barrier.and(self.core.read_barrier(if stripe.is_loading() { Lsn::LOADING } else { last }));
        }
        let own =
            self.overlay.states.iter().filter(|state| state.key(&self.overlay.names).namespace == namespace);
        own.fold(count, |count, state| {
            count + u64::from(state.value.is_some())
                - u64::from(state.before.is_some() || state.expired.is_some())
        })
    }

    /// The time since a key was last read or written, counted from the startup at most. `None` if it was absent before this
    /// transaction, and under the policies `s3fifo` and `lfu`.
    pub fn idle_time(&mut self, key: Key<'_>) -> Option<Duration> {
        let place = self.place(key);
        let state = &self.overlay.states[place];
        let slot = state.before?.slot;
        Some(Duration::from_secs(self.locks.stripe(state.stripe).idle_seconds(slot)?.into()))
    }

    /// As [`Engine::about`](crate::Engine::about).
    pub fn about(&mut self, key: Key<'_>) -> Option<About> {
        let place = self.place(key);
        let state = &mut self.overlay.states[place];
        let hint = state.before.map_or(0, |before| self.locks.stripe(state.stripe).hint(before.slot));
        let is_timed = state.deadline.is_some();
        state.current().map(|value| About { bytes: charge_of(value, is_timed), hint })
    }
}
