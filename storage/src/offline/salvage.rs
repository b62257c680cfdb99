//! Finds valid frames behind the damage, although the chain to them is broken.
//!
//! They show what a repair gives up, and are never applied. Between them unknown frames are missing.
//! If one of those is a delete, applying the rest would bring back a value that a client saw deleted.

use std::collections::HashSet;

use crate::{
    clock::UnixMillis,
    format::{
        checksum::Salt,
        frame::{self, ALIGN},
        op::{Key, Op},
        payload::{self, Payload, Reason},
    },
};

/// Changes beyond this number are counted, but not listed.
const CHANGES_MAX: usize = 100_000;

/// What a frame did to a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// A new value.
    Put,
    /// A user deleted it. Without this frame an older value stays.
    Delete,
    /// A new deadline.
    Touch,
    /// It was removed because its time had passed.
    Expired,
    /// It was removed because the cache was full.
    Evicted,
}

/// A change to a key, found behind the damage.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LostChange {
    /// The frame.
    pub lsn: u64,
    /// What it did.
    pub change: Change,
    /// The key's namespace.
    pub namespace: u16,
    /// The key.
    pub key: Vec<u8>,
}

/// What was found behind the damage.
#[derive(Clone, Debug, Default)]
pub struct Salvage {
    /// The changes, in the order of the log, at most the first 100,000.
    pub changes: Vec<LostChange>,
    /// The number of changes, including those that are not listed.
    pub changes_total: u64,
    /// Flushes: each emptied a namespace, or everything.
    pub flushes: u64,
    /// Different keys among them.
    pub keys: u64,
    /// The highest LSN.
    pub last_lsn: u64,
    /// The latest time.
    pub clock: UnixMillis,
    seen: HashSet<(u16, Vec<u8>)>,
}

impl Salvage {
    /// Looks through the bytes for frames with an LSN above `after`, in steps of the alignment.
    pub(super) fn look(&mut self, bytes: &[u8], salt: Salt, after: u64) {
        let mut at = 0;
        while at < bytes.len() {
            let rest = &bytes[at..];
            let Ok(frame) = frame::decode(rest, salt) else {
                at += ALIGN;
                continue;
            };
            at += frame.disk_len();
            self.clock = self.clock.max(frame.header.ts);
            if frame.header.lsn <= after || !frame.header.kind.is_replicated() {
                continue;
            }
            self.last_lsn = self.last_lsn.max(frame.header.lsn);
            if let Ok(payload) = payload::decode(&frame) {
                self.take(frame.header.lsn, &payload);
            }
        }
    }

    fn take(&mut self, lsn: u64, payload: &Payload<'_>) {
        self.flushes += u64::from(payload.flushes().next().is_some());
        match payload {
            Payload::Op(op) => self.op(lsn, op),
            Payload::Txn(ops) | Payload::Move(ops) => ops.iter().for_each(|op| self.op(lsn, &op)),
            Payload::Remove(reason, entries) => {
                let change = match reason {
                    Reason::Expired => Change::Expired,
                    Reason::Evicted(_) | Reason::Elsewhere => Change::Evicted,
                };
                entries.iter().for_each(|(key, _)| self.change(lsn, change, key));
            }
            Payload::Flush(_) => {}
            // It names no keys, and only means that the cache was full.
            Payload::EvictBefore(_) | Payload::RunStart(_) | Payload::Config(_) | Payload::Mark(_) => {}
        }
    }

    fn op(&mut self, lsn: u64, op: &Op<'_>) {
        let change = match op {
            Op::Put(_) => Change::Put,
            Op::Delete(_) => Change::Delete,
            Op::Touch { .. } => Change::Touch,
        };
        self.change(lsn, change, op.key());
    }

    fn change(&mut self, lsn: u64, change: Change, key: Key<'_>) {
        self.changes_total += 1;
        if self.changes.len() >= CHANGES_MAX {
            return;
        }
        let (namespace, key) = (key.namespace, key.bytes.to_vec());
        if self.seen.insert((namespace, key.clone())) {
            self.keys += 1;
        }
        self.changes.push(LostChange { lsn, change, namespace, key });
    }
}
