//! Expiry of the fields of hashes. Reads hide them; here edits remove them, so that replay needs no clock.

use crate::{
    engine::{
        core::Core,
        maintenance::expiry::{Backlog, PORTION, is_moving, portion_bytes},
        ops::{ack::AckBarrier, resolve::Current},
        transaction::Aborted,
    },
    error::{ErrorKind, Result},
    format::{collection::DataType, payload::Reason},
    index::{blob::Blob, stripe::View},
    settings::Level,
    wal::staging::Urgency,
};

/// Hashes whose fields expire in one portion, each under a lock of its own.
const HASHES_PER_PORTION: usize = 32;

impl Core {
    /// Removes expired fields of some hashes, and hashes that have no other fields. A copy waits for the edits of its owner;
    /// one that a move has left behind is removed with its last field.
    pub(super) fn expire_fields(&self, number: usize) -> Result<Backlog> {
        let (now, bytes_max) = (self.timeline.now(), portion_bytes(&self.settings));
        let due: Vec<Blob> = {
            let stripe = self.index.lock(number);
            if stripe.is_importing() {
                return Ok(Backlog::Empty);
            }
            let views = stripe.due_fields(now).map(|slot| stripe.view(slot));
            let is_due = |view: &View<'_>| {
                stripe.serves(view.blob.key()) || !is_moving(&stripe) && view.is_hidden(now)
            };
            views.filter(is_due).take(HASHES_PER_PORTION).map(|view| Blob::bare(view.blob.key())).collect()
        };
        for key in due.iter().map(Blob::key) {
            let mut unused = AckBarrier::default();
            let removed = self.transact(&mut unused, |tx| {
                tx.edit(key, DataType::Hash).map(|mut hash| hash.remove_expired(PORTION, bytes_max))
            });
            match removed {
                Ok(()) | Err(Aborted::Work(_)) => {}
                Err(Aborted::NoRoom(_)) => return Ok(Backlog::More),
                Err(Aborted::Refused(error)) if error.kind() == ErrorKind::Elsewhere => {}
                Err(Aborted::Refused(error)) => return Err(error),
            }
            let mut permit = self.wal.admit(0, self.removal_allowance(), Urgency::Delete)?;
            let mut stripe = self.index.lock(number);
            if let Current::Expired { slot, .. } = Current::held(&stripe, self.index.hash(key), key, now)
                && (stripe.serves(key) || !is_moving(&stripe))
            {
                let freed = self.remove(&mut stripe, &mut permit, Reason::Expired, &[slot], now);
                drop((stripe, permit, freed));
            }
        }
        if due.is_empty() {
            return Ok(Backlog::Empty);
        }
        self.wal.ask(self.wal.appended(), Level::Os);
        Ok(Backlog::More)
    }
}
