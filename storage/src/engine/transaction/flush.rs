//! Flushes in a transaction. They share one frame with its other changes, so a crash keeps all of them or none.
//!
//! From format version 5 on, that frame names the flushed namespaces. Before, it has a delete for each of their keys.

use std::collections::HashSet;

use super::{DELETE_OVERHEAD, Transaction};
use crate::{
    error::{Error, ErrorKind, Result},
    format::{FORMAT_VERSION_FLUSHES, op::Op},
};

/// How the flushes of a transaction are logged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Logged {
    /// Each has a frame of its own, before the frame of the ops.
    Apart,
    /// The frame of the ops names them.
    Named,
    /// The frame of the ops has this many more, which delete their keys.
    AsDeletes(u64),
}

impl Transaction<'_> {
    /// Empties a namespace, or all of them, including the earlier writes of this transaction.
    ///
    /// Before [format version](crate::Engine::upgrade_format_to) 5, a transaction that changes anything else too logs a delete for
    /// each flushed key. These deletes count against its limit.
    pub fn flush(&mut self, namespace: Option<u16>) {
        self.locks.take_all();
        if namespace.is_none() {
            self.flushes.clear();
        }
        if !self.flushes.contains(&None) && !self.flushes.contains(&namespace) {
            self.flushes.push(namespace);
        }
        self.overlay.forget(namespace);
        self.detach_from_flushed();
    }

    /// Declares that it is harmless if a crash keeps a [flush](Self::flush) without the rest of the transaction. The flush then
    /// has no limit in any format version.
    pub fn allow_split(&mut self) {
        self.may_split = true;
    }

    pub(super) fn is_flushed(&self, namespace: u16) -> bool {
        covers(&self.flushes, namespace)
    }

    /// Chooses how to log the flushes, and adds any deletes to `ops`. Those have the changes of the states at `places`.
    pub(super) fn log_flushes(
        &mut self,
        ops: &mut Vec<u8>,
        places: impl Iterator<Item = usize>,
    ) -> Result<Logged> {
        if self.flushes.len() + usize::from(!ops.is_empty()) <= 1 {
            return Ok(Logged::Apart);
        }
        if self.core.format_version() >= FORMAT_VERSION_FLUSHES {
            return Ok(Logged::Named);
        }
        // Without a log, a crash keeps nothing.
        if self.may_split || !self.core.has_log() {
            return Ok(Logged::Apart);
        }
        let Transaction { locks, overlay, flushes, quota, .. } = self;
        // A frame has at most one op for a key.
        let written: HashSet<_> = places.map(|place| overlay.states[place].key(&overlay.names)).collect();
        let mut count = 0;
        for stripe in locks.all() {
            stripe.visit(0, usize::MAX, |_, view| {
                let key = view.blob.key();
                if !view.is_tombstone
                    && covers(flushes, key.namespace)
                    && !written.contains(&key)
                    && quota.take(key.bytes.len() + DELETE_OVERHEAD)
                {
                    Op::Delete(key).encode(ops);
                    count += 1;
                }
            });
            if quota.refusal.is_some() {
                let what = format!(
                    "a flush of this many keys and other writes in one transaction need format version {FORMAT_VERSION_FLUSHES}: \
                     flush separately, or run `emberkeep cluster upgrade --to {FORMAT_VERSION_FLUSHES}`, max={}",
                    quota.bytes_max
                );
                return Err(Error::new(ErrorKind::TooLarge, what));
            }
        }
        // With no ops at all, the flushes change nothing.
        Ok(if ops.is_empty() { Logged::Apart } else { Logged::AsDeletes(count) })
    }
}

fn covers(flushes: &[Option<u16>], namespace: u16) -> bool {
    flushes.iter().any(|of| of.is_none_or(|flushed| flushed == namespace))
}
