//! Why a key is not there: the last change of it that the log still has.

use crate::{
    clock::UnixMillis,
    engine::{
        core::{Core, Engine},
        replication::changes::{Change, ChangePlace, ChangeReader, What},
    },
    error::{ErrorKind, Result},
    format::op::Key,
    lsn::Lsn,
    settings::Level,
    wal::Wal,
};

/// Bytes of the log that are read at once.
const READ_LEN: usize = 1 << 20;

/// What the log says about a key.
#[derive(Clone, Debug)]
pub struct Explanation {
    /// What happened last to the key, or to all keys.
    pub last: Option<Change>,
    /// The log has all changes behind this LSN …
    pub since: Lsn,
    /// … which was written at about this time, by the system clock.
    pub since_at: UnixMillis,
}

#[doc(hidden)]
impl Engine {
    /// Looks for the last change of a key, from the newest part of the log to the oldest. Blocks for as long as it takes to
    /// read what is in between: up to a second for each gigabyte of log.
    ///
    /// # Errors
    /// As [`read_log`](Self::read_log).
    pub fn explain(&self, namespace: u16, key: &[u8]) -> Result<Explanation> {
        let wal = &self.core.wal;
        let files = wal.config.files();
        let mut end = wal.reached(Level::Disk);
        let mut found = Explanation { last: None, since: end, since_at: self.core.timeline.moment().now() };
        // The change of all entries that counts, if the key was there before it.
        let mut of_all: Option<Change> = None;
        let is_spared = self.core.holds_collection(Key { namespace, bytes: key });
        for (first_lsn, _) in files.list()?.into_iter().rev() {
            let header = match files.open(first_lsn) {
                Ok(segment) => segment.header,
                Err(error) if error.is_not_found() => break,
                Err(error) => return Err(error),
            };
            let begin = Lsn(header.prev_lsn);
            let changes = match self.read_changes(namespace, Some(ChangePlace { lsn: begin, taken: None })) {
                Ok(changes) => changes,
                // It was deleted meanwhile, or belongs to what was there before a copied snapshot.
                Err(error) if matches!(error.kind(), ErrorKind::Pruned | ErrorKind::Conflict) => break,
                Err(error) => return Err(error),
            };
            (found.since, found.since_at) = (begin, self.core.timeline.moment().to_system(header.created));
            let (of_key, older) = last_in(wal, changes, end, key)?;
            of_all = weightier(older, of_all).filter(|all| is_flush(all) || !is_spared);
            if let Some(last) = of_key {
                found.last = Some(of_all.filter(|all| removes(all, &last)).unwrap_or(last));
                return Ok(found);
            }
            end = begin;
        }
        found.last = of_all;
        Ok(found)
    }
}

impl Core {
    /// Whether the key has a collection, even an expired one. An eviction by age removes none, and the log does not say of which
    /// type a touched key is.
    fn holds_collection(&self, key: Key<'_>) -> bool {
        let hash = self.index.hash(key);
        let stripe = self.index.lock(self.index.stripe_of(hash));
        stripe.find(hash, key).is_some_and(|slot| stripe.view(slot).blob.data_type().is_some())
    }
}

/// The last change of the key up to `end`, and the change of all entries behind it that counts.
fn last_in(
    wal: &Wal,
    mut changes: ChangeReader,
    end: Lsn,
    key: &[u8],
) -> Result<(Option<Change>, Option<Change>)> {
    let (mut of_key, mut of_all) = (None, None);
    while changes.place().lsn < end {
        // A search of a long log must not delay a stop.
        wal.check_running()?;
        let before = changes.place();
        for change in changes.read(READ_LEN, 0, &|other| other == key)? {
            match change.what {
                What::Flush | What::EvictBefore(_) => of_all = weightier(of_all, Some(change)),
                _ => (of_key, of_all) = (Some(change), None),
            }
        }
        if changes.place() == before {
            break;
        }
    }
    Ok((of_key, of_all))
}

fn is_flush(change: &Change) -> bool {
    matches!(change.what, What::Flush)
}

/// The later of two changes of all entries, unless only the earlier is a flush: that leaves nothing to evict.
fn weightier(earlier: Option<Change>, later: Option<Change>) -> Option<Change> {
    if earlier.as_ref().is_some_and(is_flush) {
        later.filter(is_flush).or(earlier)
    } else {
        later.or(earlier)
    }
}

/// Whether a change of all entries has removed the one that `last` has left.
fn removes(all: &Change, last: &Change) -> bool {
    let was_there = matches!(last.what, What::Put(_) | What::Touch(..));
    match all.what {
        What::EvictBefore(before) => was_there && last.place.lsn < before,
        _ => was_there,
    }
}
