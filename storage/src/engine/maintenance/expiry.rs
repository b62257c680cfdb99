//! Expiry: removes expired entries, so that they stop taking up memory.
//!
//! A read hides an entry whose deadline has passed; only a frame removes it. If no write to the key
//! does so, the rounds in this file do, in portions. A portion is one frame, written under one lock of
//! a stripe. So a million keys with the same deadline hold no lock for long and take little of the log.
//!
//! Not here: how fast the rounds follow each other (`background`).

use crate::{
    engine::{core::Core, ops::apply::REMOVAL_KEY_OVERHEAD, value::is_moved_by_edits},
    error::{ErrorKind, Result},
    format::{frame, op::Key, payload::Reason},
    index::stripe::Stripe,
    settings::{Level, Settings},
    wal::staging::Urgency,
};

/// Entries removed, or timers moved, under one lock of a stripe: some 50 microseconds.
pub(super) const PORTION: usize = 128;
/// Maximum log bytes of one portion, so that long keys do not prolong the lock.
const PORTION_BYTES: usize = 8 << 10;
/// A portion takes at most one part in this many of a segment or of the staging buffer.
const PORTION_PART: u64 = 16;

/// Whether a round has left work to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Backlog {
    /// Everything that was due is removed.
    Empty,
    /// A stripe has more, or the log had no room.
    More,
}

impl Core {
    /// One round through all stripes: removes expired entries, frees tombstones that are durable, and
    /// evicts down to the limits. Each stripe gets a portion.
    ///
    /// # Errors
    /// `Halted`.
    pub(crate) fn expire_step(&self) -> Result<Backlog> {
        let mut left = Backlog::Empty;
        for stripe in 0..self.index.stripe_count() {
            match self.expire_portion(stripe) {
                Ok(Backlog::Empty) => {}
                Ok(Backlog::More) => left = Backlog::More,
                Err(e) if e.kind() == ErrorKind::Halted => return Err(e),
                // No room in the log: writes of users have priority, and the next round retries.
                Err(e) if e.kind() == ErrorKind::Overloaded => {
                    left = Backlog::More;
                    break;
                }
                Err(_) => break,
            }
        }
        match self.evict_excess() {
            Err(e) if e.kind() == ErrorKind::Halted => Err(e),
            _ => Ok(left),
        }
    }

    /// Whether a later round may find work although nothing is written until then.
    pub(crate) fn needs_expiry(&self) -> bool {
        self.wal.has_run()
            && (0..self.index.stripe_count()).any(|stripe| self.index.lock(stripe).needs_expiry())
    }

    /// One portion of one stripe.
    pub(crate) fn expire_portion(&self, number: usize) -> Result<Backlog> {
        let keys = self.expire_keys(number)?;
        Ok(if self.expire_fields(number)? == Backlog::More { Backlog::More } else { keys })
    }

    fn expire_keys(&self, number: usize) -> Result<Backlog> {
        let bytes_max = portion_bytes(&self.settings);
        // A key that is longer than a portion is removed alone.
        let alone = self.config.sizes.key_ceiling(&self.settings) + 2 * REMOVAL_KEY_OVERHEAD;
        let log_bytes = (2 * frame::disk_len(bytes_max)).max(frame::disk_len(alone));
        // Removing what has expired frees space, as a delete does.
        let mut permit = self.wal.admit(0, log_bytes as u64, Urgency::Delete)?;
        let now = self.timeline.now();
        let mut stripe = self.index.lock(number);
        stripe.reap(self.committed());
        if stripe.is_importing() {
            return Ok(Backlog::Empty);
        }
        let mut due = Vec::new();
        let more = stripe.due(now, PORTION, &mut due);
        // The edits that move here need their value, and one of them may bring a later deadline.
        if is_moving(&stripe) {
            due.retain(|&slot| {
                let blob = stripe.view(slot).blob;
                let waits = is_moved_by_edits(blob) && !stripe.serves(blob.key());
                if waits {
                    stripe.postpone(slot);
                }
                !waits
            });
        }
        // The next call finds those that do not fit again.
        let fits = fitting(due.iter().map(|&slot| stripe.view(slot).blob.key()), bytes_max);
        let left = if more || fits < due.len() { Backlog::More } else { Backlog::Empty };
        due.truncate(fits);
        if due.is_empty() {
            return Ok(left);
        }
        let (lsn, values) = self.remove(&mut stripe, &mut permit, Reason::Expired, &due, now);
        drop(stripe);
        drop(permit);
        drop(values);
        // Requests the commit without waiting: no reply depends on it.
        self.wal.ask(lsn, Level::Os);
        Ok(left)
    }
}

/// Whether keys move to or from this data set.
pub(super) fn is_moving(stripe: &Stripe) -> bool {
    stripe.share.as_ref().is_some_and(|share| share.is_changing())
}

/// The longest payload of a removal of many keys. The longest key of the settings always fits.
pub(crate) fn portion_bytes(settings: &Settings) -> usize {
    let part = settings.segment_bytes.min(settings.staging_bytes) / PORTION_PART;
    let one = settings.max_key_bytes + 2 * REMOVAL_KEY_OVERHEAD;
    PORTION_BYTES.min(part as usize).max(one)
}

/// How many of these keys one removal of at most `bytes_max` bytes can name; one at least.
pub(crate) fn fitting<'k>(keys: impl Iterator<Item = Key<'k>>, bytes_max: usize) -> usize {
    let mut bytes = REMOVAL_KEY_OVERHEAD;
    let fits = |key: &Key<'_>| {
        bytes += key.bytes.len() + REMOVAL_KEY_OVERHEAD;
        bytes <= bytes_max
    };
    keys.take_while(fits).count().max(1)
}
