//! The thread that owns the ledger.
//!
//! The thread runs commands in order, and writes all waiting appends with one sync, so batches grow with load. On a full disk it
//! retries until there is room. Any other error is final: the ledger repeats it, and openraft stops the member.

use std::{
    io,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering},
        mpsc::{self, Receiver, Sender},
    },
    thread,
};

use emberkeep_storage::{
    Error, Result,
    internal::{histogram::Histogram, ledger::LONG_WRITE_BYTES},
};
use openraft::storage::IOFlushed;
use tokio::sync::oneshot;

use super::{
    codec::{Encoded, encode_entry},
    ledger::{EntryRef, Ledger, Place},
    types::{Appended, Covered, Entry, State, Types, Vote},
};
use crate::replica_set::health::disk::{Disk, Meter};

pub(super) enum Command {
    Append(Vec<Entry>, IOFlushed<Types>),
    Vote(Vote, Done),
    Covered(Box<Covered>, Done),
    Truncate(Option<u64>, Done),
    Purge(Place),
    Reserve(u64),
    Close(Done),
}

pub(super) type Done = oneshot::Sender<io::Result<()>>;

/// The state that the ledger's thread shares with the Raft thread.
#[derive(Default)]
pub(super) struct Activity {
    meter: Meter,
    is_stopping: AtomicBool,
    reserved: AtomicU64,
    /// The first error of the ledger. Openraft keeps only its text.
    pub(super) failure: OnceLock<Error>,
    /// Called with the last group of each sync.
    pub(super) on_sync: OnceLock<Box<dyn Fn(Appended) + Send + Sync>>,
    /// Times each append, for the metrics.
    pub(super) sync_times: OnceLock<Arc<Histogram>>,
}

impl Activity {
    pub(super) fn disk(&self) -> Disk {
        self.meter.read()
    }

    /// See [`Ledger::reserved`].
    pub(super) fn reserved(&self) -> u64 {
        self.reserved.load(Ordering::Relaxed)
    }

    /// From now on a full disk is an error, so that the member can stop.
    pub(super) fn stop_waiting(&self) {
        self.is_stopping.store(true, Ordering::Relaxed);
    }

    /// Reports that these entries are durable.
    pub(super) fn note_synced(&self, entries: &[Entry]) {
        if let (Some(on_sync), Some(last)) = (self.on_sync.get(), Appended::last_of(entries)) {
            on_sync(last);
        }
    }

    fn write(&self, bytes: usize, write: impl FnMut() -> Result<()>) -> Result<()> {
        self.meter.write(bytes, &self.is_stopping, write).inspect_err(|error| {
            self.failure.get_or_init(|| error.clone());
        })
    }
}

/// Starts the thread. `state` is what the ledger holds.
pub(super) fn start(ledger: impl Ledger, state: State) -> io::Result<(Sender<Command>, Arc<Activity>)> {
    let ((commands, taken), activity) = (mpsc::channel(), Arc::<Activity>::default());
    let own = activity.clone();
    thread::Builder::new().name("ledger".into()).spawn(move || run(ledger, state, &taken, &own))?;
    Ok((commands, activity))
}

fn run(mut ledger: impl Ledger, mut state: State, commands: &Receiver<Command>, activity: &Activity) {
    let mut next = None;
    loop {
        activity.reserved.store(ledger.reserved(), Ordering::Relaxed);
        let Some(command) = next.take().or_else(|| commands.recv().ok()) else { return };
        let (result, done) = match command {
            Command::Append(entries, done) => {
                next = append(&mut ledger, entries, done, commands, activity);
                continue;
            }
            Command::Vote(vote, done) => {
                state.vote = Some(vote);
                (activity.write(0, || ledger.save_state(&state.encode())), done)
            }
            Command::Covered(covered, done) => {
                newer(&mut state.covered, *covered);
                (activity.write(0, || ledger.save_state(&state.encode())), done)
            }
            Command::Truncate(index, done) => (activity.write(0, || ledger.truncate_after(index)), done),
            Command::Purge(upto) => {
                // The next command fails with the same error.
                activity.write(0, || ledger.purge(upto)).ok();
                continue;
            }
            Command::Reserve(bytes) => {
                let reserve = || {
                    ledger.reserve(bytes);
                    Ok(())
                };
                // Timed like any write, because it can hang. It never waits for room.
                activity.write(bytes as usize, reserve).ok();
                continue;
            }
            Command::Close(done) => {
                drop(ledger);
                done.send(Ok(())).ok();
                return;
            }
        };
        // Fails only if the caller no longer waits.
        done.send(result.map_err(io::Error::other)).ok();
    }
}

/// Writes these entries and all waiting appends, usually with one sync. Returns the next command of another kind.
fn append(
    ledger: &mut impl Ledger,
    mut entries: Vec<Entry>,
    done: IOFlushed<Types>,
    commands: &Receiver<Command>,
    activity: &Activity,
) -> Option<Command> {
    let mut waiting = vec![done];
    let next = loop {
        match commands.try_recv() {
            Ok(Command::Append(more, done)) => {
                entries.extend(more);
                waiting.push(done);
            }
            other => break other.ok(),
        }
    };
    let encoded: Vec<_> = entries.iter().map(encode_entry).collect();
    let encoded: Vec<_> = encoded.iter().map(Encoded::borrowed).collect();
    let begun = tokio::time::Instant::now();
    let failure = write_records(ledger, &encoded, activity).err().map(|error| error.to_string());
    // This store precedes the completion, so the primary never counts a reserve that durable entries have used.
    activity.reserved.store(ledger.reserved(), Ordering::Relaxed);
    if failure.is_none() {
        activity.sync_times.get().into_iter().for_each(|times| times.add_time(begun.elapsed()));
        activity.note_synced(&entries);
    }
    for done in waiting {
        done.io_completed(failure.clone().map_or(Ok(()), |error| Err(io::Error::other(error))));
    }
    next
}

/// Splits the entries into records that fit into a segment, and gives a longer entry a record of its own. On a full disk the ledger
/// has no file for any other record.
fn write_records(ledger: &mut impl Ledger, entries: &[EntryRef<'_>], activity: &Activity) -> Result<()> {
    let (mut first, mut bytes) = (0, 0);
    for (at, entry) in entries.iter().enumerate() {
        if at > first && (bytes + entry.content_len()) as u64 > LONG_WRITE_BYTES {
            activity.write(bytes, || ledger.append(&entries[first..at]))?;
            (first, bytes) = (at, 0);
        }
        bytes += entry.content_len();
    }
    activity.write(bytes, || ledger.append(&entries[first..]))
}

/// Snapshots may end in another order than they began. An older position must not replace a newer one, up to
/// which entries may be purged already.
pub(super) fn newer(covered: &mut Option<Covered>, new: Covered) {
    if covered.as_ref().is_none_or(|old| old.meta.last_log_id < new.meta.last_log_id) {
        *covered = Some(new);
    }
}

#[cfg(test)]
mod tests;
