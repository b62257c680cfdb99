//! The Raft log and the vote: openraft's `RaftLogStorage`.
//!
//! All entries that are not purged are kept in memory, and reads are served from there.
//!
//! An entry is readable when [`append`](RaftLogStorage::append) returns, and durable when its callback is
//! called. When `save_vote` returns, the vote and all earlier appends are durable: a vote is granted on the
//! strength of the local log, so a power cut must not shorten that log afterwards.
//!
//! Not here: the writing (`writer`), and the files (`emberkeep_storage::internal::ledger`).

use std::{
    collections::VecDeque,
    fmt::Debug,
    io,
    ops::{Bound, RangeBounds},
    sync::{Arc, Mutex, MutexGuard, mpsc},
};

use emberkeep_storage::{Lsn, internal::ledger::LONG_WRITE_BYTES};
use openraft::{
    EntryPayload, LogState, OptionalSend, RaftLogReader,
    storage::{IOFlushed, RaftLogStorage},
};
use serde::{Deserialize, Serialize};
use tokio::{
    sync::{oneshot, watch},
    time::Instant,
};

use super::{
    codec::{decode_entry, log_id, place},
    ledger::{Found, Ledger},
    types::{Appended, Covered, Entry, Group, LogId, State, Types, Vote, invalid, memory_of},
    writer,
    writer::{Activity, Command, Done, newer},
};

/// Limit for one message to a follower. A lost message is sent again, so it should take milliseconds only. A
/// longer entry is sent alone.
pub(super) const READ_BYTES_MAX: u64 = 4 << 20;

/// The log of a member. Clones share it.
#[derive(Clone)]
pub(crate) struct Log {
    kept: Arc<Mutex<Kept>>,
    commands: mpsc::Sender<Command>,
    activity: Arc<Activity>,
    appended: Arc<watch::Sender<Appended>>,
    /// See [`Ledger::is_stored`].
    is_stored: bool,
}

/// Reads the log.
#[derive(Clone)]
pub(crate) struct Reader {
    kept: Arc<Mutex<Kept>>,
}

/// What a member lacks that this one has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Lag {
    /// How many changes.
    pub frames: u64,
    /// Their size.
    pub bytes: u64,
    /// Age of the oldest of them, in milliseconds.
    pub ms: u64,
}

#[derive(Default)]
struct Kept {
    state: State,
    purged: Option<LogId>,
    entries: VecDeque<Entry>,
    bytes: u64,
    /// The index and the bytes of each long entry.
    long: Vec<(u64, u64)>,
    last_long: u64,
    /// When entries were appended, by the last index of each append.
    times: VecDeque<(u64, Instant)>,
    /// The entries up to this index are to be purged, even if a follower lacks them.
    given_up: Option<u64>,
}

impl Kept {
    fn push(&mut self, entry: Entry) {
        let bytes = memory_of(&entry);
        self.bytes += bytes;
        if bytes > LONG_WRITE_BYTES {
            self.last_long = entry.log_id.index;
            self.long.push((self.last_long, bytes));
        }
        self.entries.push_back(entry);
    }

    fn last(&self) -> Option<LogId> {
        self.entries.back().map(|entry| entry.log_id).or(self.purged)
    }
}

impl Log {
    /// Takes an open ledger and what it held.
    ///
    /// # Errors
    /// `InvalidData` if a newer version wrote it, or if it is damaged; an error of the system if it has no
    /// thread left.
    pub(crate) fn new(ledger: impl Ledger, found: Found) -> io::Result<Log> {
        let state = State::decode(&found.state)?;
        let purged = found.purged.map(log_id);
        // The covered position is saved before a purge. If it is older, the data may lack purged entries.
        if purged.as_ref() > state.covered.as_ref().and_then(|covered| covered.meta.last_log_id.as_ref()) {
            return Err(invalid(format!("entries were purged that the data may lack purged={purged:?}")));
        }
        let mut kept = Kept { state, purged, ..Kept::default() };
        for entry in &found.entries {
            kept.push(decode_entry(entry)?);
        }
        Self::start(ledger, kept)
    }

    fn start(ledger: impl Ledger, kept: Kept) -> io::Result<Log> {
        let is_stored = ledger.is_stored();
        let (commands, activity) = writer::start(ledger, kept.state.clone())?;
        let kept = Arc::new(Mutex::new(kept));
        Ok(Log { kept, commands, activity, appended: Arc::new(watch::Sender::default()), is_stored })
    }

    /// The state of the ledger's thread.
    pub(super) fn activity(&self) -> &Activity {
        &self.activity
    }

    /// The last entry, also if it was purged.
    pub(super) fn last(&self) -> Option<LogId> {
        self.kept().last()
    }

    /// The term of the last vote that was saved.
    pub(super) fn term(&self) -> u64 {
        self.kept().state.vote.map_or(0, |vote| vote.leader_id.term)
    }

    /// The entry with this index, if it is kept.
    pub(super) fn id_at(&self, index: u64) -> Option<LogId> {
        Reader { kept: self.kept.clone() }.read(index..=index, 0).first().map(|entry| entry.log_id)
    }

    /// Ends the replication of the entries up to this index. openraft purges no entry that it is sending, so a slow follower
    /// would let the log grow without a limit.
    pub(super) fn give_up(&self, index: u64) {
        let mut kept = self.kept();
        kept.given_up = kept.given_up.max(Some(index));
    }

    /// Whether a follower whose log ends here has to copy the data.
    pub(super) fn has_given_up(&self, last: Option<LogId>) -> bool {
        let kept = self.kept();
        kept.given_up > last.map(|last| last.index) && kept.given_up > kept.purged.map(|purged| purged.index)
    }

    /// Entries before this term, the last one first, at distances that double.
    pub(super) fn recent_before(&self, term: u64) -> Vec<LogId> {
        let kept = self.kept();
        let end = kept.entries.partition_point(|entry| entry.log_id.leader_id.term < term);
        let distances = std::iter::successors(Some(1usize), |distance| distance.checked_mul(2));
        distances.map_while(|distance| end.checked_sub(distance)).map(|at| kept.entries[at].log_id).collect()
    }

    /// The groups that end after this frame.
    pub(super) fn groups_after(&self, lsn: Lsn) -> Vec<Group> {
        let later = |entry: &Entry| match &entry.payload {
            EntryPayload::Normal(group) if group.last > lsn.0 => Some(group.clone()),
            _ => None,
        };
        self.kept().entries.iter().filter_map(later).collect()
    }

    /// Bytes of the entries that are kept in memory.
    pub(crate) fn bytes(&self) -> u64 {
        self.kept().bytes
    }

    /// Bytes of the longest entry that is kept in memory, or 0 if none is long.
    pub(super) fn longest_bytes(&self) -> u64 {
        self.kept().long.iter().map(|(_, bytes)| *bytes).max().unwrap_or(0)
    }

    /// The index of the last long entry since the start, or 0.
    pub(super) fn last_long(&self) -> u64 {
        self.kept().last_long
    }

    /// Asks the ledger to [reserve](Ledger::reserve) disk space, and does not wait.
    pub(super) fn reserve(&self, bytes: u64) {
        // A closed ledger takes no write either.
        self.send(Command::Reserve(bytes)).ok();
    }

    /// The index up to which entries must be purged to keep at most this many bytes. `None` if nothing must.
    pub(crate) fn index_before(&self, bytes: u64) -> Option<u64> {
        let kept = self.kept();
        let mut left = kept.bytes;
        let fits = kept.entries.iter().position(|entry| {
            let before = left;
            left -= memory_of(entry);
            before <= bytes
        });
        let purge = fits.unwrap_or(kept.entries.len());
        purge.checked_sub(1).map(|at| kept.entries[at].log_id.index)
    }

    /// The last frame of a member whose log ends at this index, and what it lacks. `None`: entries were purged that it needs, so
    /// it copies the data.
    pub(crate) fn lag_behind(&self, index: u64) -> Option<(Lsn, Lag)> {
        let kept = self.kept();
        if kept.purged.is_some_and(|purged| index < purged.index) {
            return None;
        }
        let missing = kept.entries.partition_point(|entry| entry.log_id.index <= index);
        let last = |entry: &Entry| match &entry.payload {
            EntryPayload::Normal(group) => Some(Lsn(group.last)),
            _ => None,
        };
        let own = kept.entries.range(..missing).rev().find_map(last);
        let (mut before, mut lag) = (own, Lag::default());
        for entry in kept.entries.range(missing..) {
            lag.bytes += memory_of(entry);
            let Some(last) = last(entry) else { continue };
            // Each term counts its LSNs from the start.
            let is_same_term = |before: &Lsn| before.term() == last.term();
            lag.frames += before.filter(is_same_term).map_or(1, |before| last.0.saturating_sub(before.0));
            before = Some(last);
        }
        let oldest = kept.times.get(kept.times.partition_point(|(last, _)| *last <= index));
        lag.ms = oldest.map_or(0, |(_, at)| at.elapsed().as_millis() as u64);
        Some((own.unwrap_or_default(), lag))
    }

    /// Follows the groups that are appended.
    pub(crate) fn appended(&self) -> watch::Receiver<Appended> {
        self.appended.subscribe()
    }

    /// The position up to which the data are known to be durable.
    pub(crate) fn covered(&self) -> Option<Covered> {
        self.kept().state.covered.clone()
    }

    /// Saves the position up to which the data are durable. Ignores a position that is older than the saved
    /// one.
    ///
    /// # Errors
    /// Of the ledger.
    pub(crate) async fn save_covered(&self, covered: Covered) -> io::Result<()> {
        self.ask(|done| Command::Covered(Box::new(covered.clone()), done)).await?;
        newer(&mut self.kept().state.covered, covered);
        Ok(())
    }

    /// Ends the thread and closes the ledger, so that it can be opened again.
    ///
    /// # Errors
    /// `BrokenPipe` if it is closed already.
    pub(crate) async fn close(&self) -> io::Result<()> {
        self.activity().stop_waiting();
        self.ask(Command::Close).await
    }

    async fn ask(&self, command: impl FnOnce(Done) -> Command) -> io::Result<()> {
        let (done, answer) = oneshot::channel();
        self.send(command(done))?;
        answer.await.unwrap_or_else(|_| Err(closed()))
    }

    fn send(&self, command: Command) -> io::Result<()> {
        self.commands.send(command).map_err(|_| closed())
    }

    fn kept(&self) -> MutexGuard<'_, Kept> {
        lock(&self.kept)
    }
}

impl RaftLogStorage<Types> for Log {
    type LogReader = Reader;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        let kept = self.kept();
        Ok(LogState { last_purged_log_id: kept.purged, last_log_id: kept.last() })
    }

    async fn get_log_reader(&mut self) -> Reader {
        Reader { kept: self.kept.clone() }
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        self.ask(|done| Command::Vote(*vote, done)).await?;
        self.kept().state.vote = Some(*vote);
        Ok(())
    }

    async fn append<I>(&mut self, entries: I, done: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<_> = entries.into_iter().collect();
        let last = Appended::last_of(&entries);
        {
            let mut kept = self.kept();
            entries.iter().for_each(|entry| kept.push(entry.clone()));
            let last = entries.last().map(|entry| (entry.log_id.index, Instant::now()));
            kept.times.extend(last);
        }
        if self.is_stored {
            self.send(Command::Append(entries, done))?;
        } else {
            self.activity().note_synced(&entries);
            done.io_completed(Ok(()));
        }
        if let Some(last) = last {
            self.appended.send_replace(last);
        }
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        let last = last.map(|id| id.index);
        {
            let mut kept = self.kept();
            let stay = kept.entries.partition_point(|entry| Some(entry.log_id.index) <= last);
            let removed: u64 = kept.entries.drain(stay..).map(|entry| memory_of(&entry)).sum();
            kept.bytes -= removed;
            kept.last_long = kept.last_long.min(last.unwrap_or(0));
            kept.long.retain(|(index, _)| Some(*index) <= last);
            kept.times.retain(|(appended, _)| Some(*appended) <= last);
        }
        self.ask(|done| Command::Truncate(last, done)).await
    }

    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        {
            let mut kept = self.kept();
            let go = kept.entries.partition_point(|entry| entry.log_id.index <= upto.index);
            let removed: u64 = kept.entries.drain(..go).map(|entry| memory_of(&entry)).sum();
            kept.bytes -= removed;
            kept.long.retain(|(index, _)| *index > upto.index);
            kept.times.retain(|(appended, _)| *appended > upto.index);
            kept.purged = kept.purged.max(Some(upto));
        }
        // Does not wait: openraft would send no heartbeat meanwhile. After a crash the entries are purged again.
        self.send(Command::Purge(place(&upto)))
    }
}

impl Reader {
    /// The entries in a range of indexes, up to this many bytes but at least one.
    fn read(&self, range: impl RangeBounds<u64>, bytes_max: u64) -> Vec<Entry> {
        let kept = lock(&self.kept);
        let start = match range.start_bound() {
            Bound::Included(start) => *start,
            Bound::Excluded(before) => before + 1,
            Bound::Unbounded => 0,
        };
        // The indexes are consecutive.
        let first = kept.entries.front().map_or(0, |first| first.log_id.index);
        let from = start.saturating_sub(first).min(kept.entries.len() as u64) as usize;
        let mut bytes = 0;
        let read = kept.entries.range(from..).take_while(|entry| {
            let first = bytes == 0;
            bytes += memory_of(entry);
            range.contains(&entry.log_id.index) && (first || bytes <= bytes_max)
        });
        read.cloned().collect()
    }
}

impl RaftLogReader<Types> for Reader {
    async fn try_get_log_entries<R>(&mut self, range: R) -> io::Result<Vec<Entry>>
    where
        R: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        Ok(self.read(range, u64::MAX))
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        Ok(self.read(start..end, READ_BYTES_MAX))
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(lock(&self.kept).state.vote)
    }
}

fn lock(kept: &Mutex<Kept>) -> MutexGuard<'_, Kept> {
    kept.lock().expect("no code that holds this lock panics")
}

fn closed() -> io::Error {
    io::Error::new(io::ErrorKind::BrokenPipe, "the ledger is closed")
}
