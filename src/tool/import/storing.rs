//! Writes the entries of one page to the target, and counts the results.

use std::{borrow::Cow, mem, path::Path};

use emberkeep_storage::Element;

use super::{
    connection::Trouble,
    fingerprint::Fingerprint,
    interrupt::Unfinished,
    omissions::Omission,
    state::{Counts, State, name},
    target::{Entry, ResumeProbe, Stored, Target},
    upload::{CHANGED, Upload},
};
use crate::{export::Part, rdb::payload};

/// The progress of a collection that comes in several parts. It carries over to the next page.
#[derive(Debug, Default)]
pub(super) enum Progress {
    /// No part is written.
    #[default]
    Waiting,
    /// Some parts are written, with `bytes` in total. `sent` is the offset of the last part that was sent.
    Written {
        bytes: u64,
        sent: u64,
    },
    Expired,
    /// The collection has its outcome, and its remaining parts are skipped.
    Ended(Stored),
}

/// A page that is being stored. After a failure the whole page is repeated.
pub(super) struct Storing<'a> {
    pub target: &'a mut Target,
    pub state: &'a mut State,
    /// The state file. `None` if no later run can resume.
    pub state_file: Option<&'a Path>,
    pub overwrite: bool,
    pub progress: &'a mut Progress,
    /// Of the parts of that collection so far.
    pub fingerprint: &'a mut Fingerprint,
    pub unfinished: &'a Unfinished,
    /// The counts of the state, with this page so far.
    pub counts: Counts,
}

/// Entries of one database that go to the target together.
pub(super) type Batch<'k> = Vec<Entry<'k>>;

impl Storing<'_> {
    /// Adds a string to a batch.
    pub(super) fn string<'k>(&mut self, db: u32, entry: Entry<'k>, batch: &mut Batch<'k>) {
        match self.target.too_long(entry.key, entry.value.len() as u64) {
            Some(why) => self.counts.refuse(db, entry.key, &why),
            None => batch.push(entry),
        }
    }

    /// Counts a key of a type that is not copied.
    pub(super) fn skip(&mut self, db: u32, key: &[u8], kind: &str) {
        self.counts.skip(db, key, kind);
        self.omit(Omission::Types, db, key);
    }

    pub(super) fn omit(&mut self, kind: Omission, db: u32, key: &[u8]) {
        self.state.omissions.note(kind, name(db, key));
    }

    /// Compares keys that the target has kept.
    fn compare(&mut self, db: u32, kept: &[(&[u8], Fingerprint)]) -> Result<(), Trouble> {
        for key in self.target.differing(db, kept)? {
            self.omit(Omission::Differences, db, key);
        }
        Ok(())
    }

    /// Counts a key that has a string of this length, which was not read.
    pub(super) fn too_long(&mut self, db: u32, key: &[u8], len: u64) -> Result<(), Trouble> {
        self.discard()?;
        let why = self.target.too_long(key, len);
        self.counts.refuse(db, key, why.as_deref().unwrap_or("it is too long"));
        Ok(())
    }

    /// Adds a small collection to a batch. Any other part is stored now, after the batch.
    pub(super) fn part<'k>(
        &mut self,
        key: &'k [u8],
        part: &Part,
        batch: &mut Batch<'k>,
    ) -> Result<(), Trouble> {
        let (db, now, expires) = (part.database, self.target.now(), part.deadline.map(|at| at.0));
        let alive = part.elements.iter().filter(|element| element.deadline.is_none_or(|at| at.0 > now));
        let (bytes, len_max) = (part.elements.content_len(), self.target.bulk_len_max() as usize);
        if !self.overwrite {
            self.fingerprint.add(part);
        }
        if part.is_whole()
            && key.len() <= len_max
            && alive.clone().next().is_some()
            && let Some(dump) = payload::of_collection(part.elements.data_type(), alive.clone(), len_max)
        {
            let lasts_until = alive.filter_map(|field| Some(field.deadline?.0)).chain(expires).min();
            let collection = Some(mem::take(self.fingerprint));
            batch.push(Entry {
                key,
                value: Cow::Owned(dump),
                content_type: None,
                collection,
                bytes,
                expires,
                lasts_until,
            });
            return Ok(());
        }
        self.flush(db, batch)?;
        if part.offset == 0 {
            *self.progress =
                if expires.is_some_and(|at| at <= now) { Progress::Expired } else { Progress::Waiting };
        }
        self.upload(part, alive.collect())?;
        if part.has_more {
            return Ok(());
        }
        self.state.unfinished = None;
        if !self.overwrite && matches!(self.progress, Progress::Ended(Stored::AlreadyThere)) {
            self.compare(db, &[(key, self.fingerprint.clone())])?;
        }
        match &*self.progress {
            Progress::Waiting | Progress::Expired => self.counts.expired += 1,
            Progress::Written { bytes, .. } => count(&mut self.counts, db, key, *bytes, &Stored::Copied),
            Progress::Ended(stored) => count(&mut self.counts, db, key, 0, stored),
        }
        Ok(())
    }

    fn upload<'p>(&mut self, part: &'p Part, elements: Vec<Element<'p>>) -> Result<(), Trouble> {
        let (is_first, before, is_repeated) = match self.progress {
            Progress::Waiting if !elements.is_empty() => (true, 0, false),
            Progress::Written { bytes, sent } => {
                (false, *bytes, mem::replace(sent, part.offset) == part.offset)
            }
            _ => return Ok(()),
        };
        let claim = Some(ResumeProbe::new(part.database, &part.key, None));
        let is_claimed = self.state.unfinished == claim;
        let upload = Upload { part, elements, is_first, is_claimed, is_repeated, overwrite: self.overwrite };
        let mut unfinished = self.unfinished.lock();
        let stored = match self.target.too_long(&part.key, part.elements.longest() as u64) {
            Some(why) => Stored::Refused(why),
            None if !part.has_more => self.target.upload(&upload, || Ok(()))?,
            None => self.target.upload(&upload, || {
                self.state.unfinished.clone_from(&claim);
                unfinished.clone_from(&claim);
                self.state_file.map_or(Ok(()), |path| self.state.save(path)).map_err(Trouble::Fatal)
            })?,
        };
        unfinished.take_if(|_| !part.has_more || stored != Stored::Copied);
        drop(unfinished);
        if stored == Stored::Copied {
            *self.progress =
                Progress::Written { bytes: before + part.elements.content_len(), sent: part.offset };
            return Ok(());
        }
        if is_claimed && !matches!(&stored, Stored::Refused(why) if why == CHANGED) {
            self.discard()?;
        }
        self.state.unfinished = None;
        *self.progress = Progress::Ended(stored);
        Ok(())
    }

    fn discard(&mut self) -> Result<(), Trouble> {
        self.state.discard_unfinished(self.target).inspect(|()| *self.unfinished.lock() = None)
    }

    /// Stores the entries of a batch that have not expired, and empties it.
    pub(super) fn flush(&mut self, db: u32, batch: &mut Batch<'_>) -> Result<(), Trouble> {
        let (now, all) = (self.target.now(), batch.len());
        batch.retain(|entry| entry.expires.is_none_or(|at| at > now));
        self.counts.expired += (all - batch.len()) as u64;
        let results = self.target.store(db, batch, self.overwrite)?;
        let mut kept = Vec::new();
        for (entry, stored) in batch.drain(..).zip(results) {
            count(&mut self.counts, db, entry.key, entry.bytes, &stored);
            if stored == Stored::AlreadyThere {
                kept.push((entry.key, entry.into_fingerprint()));
            }
        }
        self.compare(db, &kept)
    }
}

fn count(counts: &mut Counts, db: u32, key: &[u8], bytes: u64, stored: &Stored) {
    match stored {
        Stored::Copied => {
            counts.copied += 1;
            counts.bytes += bytes;
        }
        Stored::AlreadyThere => counts.already_there += 1,
        Stored::Refused(why) => counts.refuse(db, key, why),
    }
}
