//! Writes the ledger.
//!
//! Commands wait in one queue, and run in its order. All waiting appends share a sync, so a batch grows with the load. On a full
//! disk a write is retried until there is room. Any other error is final: the ledger repeats it, and openraft stops the member.
//!
//! A thread of its own runs the commands. While syncs are quick, the Raft thread runs short appends itself (`executor`).

use std::{
    io,
    sync::{
        Arc, Mutex, OnceLock, Weak,
        atomic::{AtomicBool, Ordering},
        mpsc::{self, Receiver, Sender},
    },
    thread,
    time::Duration,
};

use emberkeep_storage::Result;
use openraft::storage::IOFlushed;
use tokio::{sync::oneshot, time::Instant};

use super::{
    codec::{Encoded, encode_entry},
    executor,
    ledger::{Ledger, Place},
    types::{Appended, Covered, Entry, State, Types, Vote, memory_of},
};
use crate::replica_set::disk::{Disk, Meter};

/// A longer sync would delay Raft's messages, and two context switches are small in comparison.
const QUICK_APPEND: Duration = Duration::from_millis(1);
/// A longer append does not begin an inline sync, which would delay sending its entries. It may join one that is about to begin.
const INLINE_BYTES_MAX: u64 = 256 << 10;

pub(super) enum Command {
    Append(Vec<Entry>, IOFlushed<Types>),
    Vote(Vote, Done),
    Covered(Box<Covered>, Done),
    Truncate(Option<u64>, Done),
    Purge(Place),
    Close(Done),
}

pub(super) type Done = oneshot::Sender<io::Result<()>>;

/// What the ledger is doing.
#[derive(Default)]
pub(super) struct Activity {
    meter: Meter,
    is_stopping: AtomicBool,
    /// The last append has taken at most [`QUICK_APPEND`].
    is_quick: AtomicBool,
    /// Called with the last group of each sync.
    pub(super) on_sync: OnceLock<Box<dyn Fn(Appended) + Send + Sync>>,
}

impl Activity {
    pub(super) fn disk(&self) -> Disk {
        self.meter.read()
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
        self.meter.write(bytes, &self.is_stopping, write)
    }
}

/// The queue of commands. The ledger is closed when its last clone is dropped.
#[derive(Clone)]
pub(super) struct Queue {
    commands: Sender<Command>,
    wakes: Sender<()>,
    /// Owned by the thread. `None` once it is closed.
    writer: Weak<Mutex<Option<Writer>>>,
    activity: Arc<Activity>,
}

/// The ledger, and the receiving end of the queue.
struct Writer {
    ledger: Box<dyn Ledger>,
    state: State,
    commands: Receiver<Command>,
    /// The first command of the queue, if it was received already.
    first: Option<Command>,
    activity: Arc<Activity>,
}

/// Appends that openraft has not been told about yet.
#[derive(Default)]
struct Written {
    waiting: Vec<IOFlushed<Types>>,
    failure: Option<String>,
}

impl Queue {
    /// Starts the thread. `state` is what the ledger holds.
    pub(super) fn start(ledger: impl Ledger, state: State) -> io::Result<Queue> {
        let ((commands, taken), (wakes, woken)) = (mpsc::channel(), mpsc::channel());
        let (ledger, activity) = (Box::new(ledger), Arc::<Activity>::default());
        let writer = Writer { ledger, state, commands: taken, first: None, activity: activity.clone() };
        let writer = Arc::new(Mutex::new(Some(writer)));
        let queue = Queue { commands, wakes, writer: Arc::downgrade(&writer), activity };
        thread::Builder::new().name("ledger".into()).spawn(move || run(&writer, &woken))?;
        Ok(queue)
    }

    pub(super) fn activity(&self) -> &Activity {
        &self.activity
    }

    /// Adds a command. Returns false if the ledger is closed.
    pub(super) fn push(&self, command: Command) -> bool {
        let is_short = matches!(&command, Command::Append(entries, _)
            if entries.iter().map(memory_of).sum::<u64>() <= INLINE_BYTES_MAX);
        if self.commands.send(command).is_err() {
            return false;
        }
        let is_inline = is_short && self.activity.is_quick.load(Ordering::Relaxed) && {
            let queue = self.clone();
            executor::inline(move || queue.append_here(), Written::report)
        };
        // Fails only if the thread has closed the ledger meanwhile, which drops the command.
        is_inline || self.wakes.send(()).is_ok()
    }

    /// Writes the appends at the head of the queue. Any other command has woken the thread, which also runs those behind it.
    fn append_here(&self) -> Written {
        let mut fallback = WakeOnDrop(Some(&self.wakes));
        let written =
            self.writer.upgrade().and_then(|writer| Some(writer.try_lock().ok()?.as_mut()?.append()));
        // If the thread has the lock, it is woken: it may already have made its last check of the queue.
        fallback.0.take_if(|_| written.is_some());
        written.unwrap_or_default()
    }
}

/// Wakes the thread, also after a panic: it then closes the ledger.
struct WakeOnDrop<'a>(Option<&'a Sender<()>>);

impl Drop for WakeOnDrop<'_> {
    fn drop(&mut self) {
        if let Some(wakes) = self.0 {
            wakes.send(()).ok();
        }
    }
}

fn run(writer: &Mutex<Option<Writer>>, woken: &Receiver<()>) {
    // After a panic in an inline append the state of the ledger is unknown.
    while woken.recv().is_ok()
        && let Ok(mut writer) = writer.lock()
    {
        if let Some(closed) = writer.as_mut().and_then(Writer::run_until_close) {
            *writer = None;
            closed.send(Ok(())).ok();
            return;
        }
    }
}

impl Writer {
    fn pop(&mut self) -> Option<Command> {
        self.first.take().or_else(|| self.commands.try_recv().ok())
    }

    /// Runs all commands. Stops at a `Close`, and returns its caller.
    fn run_until_close(&mut self) -> Option<Done> {
        loop {
            let command = self.pop()?;
            let Writer { ledger, state, activity, .. } = self;
            let (result, done) = match command {
                Command::Append(..) => {
                    self.first = Some(command);
                    self.append().report();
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
                Command::Close(done) => return Some(done),
            };
            // Fails only if the caller no longer waits.
            done.send(result.map_err(io::Error::other)).ok();
        }
    }

    /// Writes the appends at the head of the queue, with one sync.
    fn append(&mut self) -> Written {
        let (mut entries, mut waiting) = (Vec::new(), Vec::new());
        self.first = loop {
            match self.pop() {
                Some(Command::Append(more, done)) => {
                    entries.extend(more);
                    waiting.push(done);
                }
                other => break other,
            }
        };
        if waiting.is_empty() {
            return Written::default();
        }
        let encoded: Vec<_> = entries.iter().map(encode_entry).collect();
        let encoded: Vec<_> = encoded.iter().map(Encoded::borrowed).collect();
        let (bytes, begun) = (encoded.iter().map(|entry| entry.content_len()).sum(), Instant::now());
        let failure = self.activity.write(bytes, || self.ledger.append(&encoded)).err();
        self.activity.is_quick.store(begun.elapsed() <= QUICK_APPEND, Ordering::Relaxed);
        if failure.is_none() {
            self.activity.note_synced(&entries);
        }
        Written { waiting, failure: failure.map(|error| error.to_string()) }
    }
}

impl Written {
    fn report(self) {
        for done in self.waiting {
            done.io_completed(self.failure.clone().map_or(Ok(()), |error| Err(io::Error::other(error))));
        }
    }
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
