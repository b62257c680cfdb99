//! Follows one shard of the source: loads its dump if necessary, and then repeats its stream on the sets of the target.

use std::{
    io::{self, BufReader},
    sync::{
        Arc, Weak,
        atomic::{AtomicU64, Ordering::Relaxed},
        mpsc,
    },
    thread,
};

use emberkeep_client::internal::{SLOTS, peer::nonce, resp::Value as Reply, slot_of};

use super::{
    backlog::Backlog,
    position::{Head, Position},
    psync::Link,
    sentinel::HELLO,
    sets::{RETRY_PAUSE, Set, Sets},
    shards::{Authority, RESHARDED, Shard, Source, needs_recopy},
    verify,
};
use crate::{
    databases::DATABASES,
    node::import_mode::{ATTEMPT, ImportState, STALE},
    sync::Mutex,
    tool::{
        import::{
            address::Address,
            connection::Trouble,
            writes::{Batch, Commands, Dump, Sink, Write, encode},
        },
        progress::say,
    },
};

const BUFFER_LEN: usize = 256 << 10;
/// A batch is sent in arguments of this length, which every server takes.
const ARG_LEN: usize = 1 << 20;

/// What the followers of this process have stored.
#[derive(Debug, Default)]
pub(super) struct Counts {
    pub keys: AtomicU64,
    pub commands: AtomicU64,
}

/// When a follower may replace what the target has with a new copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Recopy {
    Never,
    /// When Sentinel has promoted a replica that lacks writes of the old primary. Redis discards those too.
    AfterFailover,
    /// Once at startup, whatever the target has, and then like `AfterFailover`.
    AtOnce,
}

/// The last link of a follower.
type LastLink = Arc<Mutex<Weak<Link>>>;

/// A thread for each shard. They run until the process ends.
#[derive(Debug)]
pub(super) struct Followers {
    pub counts: Arc<Counts>,
    /// Receives the reason why a follower has stopped.
    pub stopped: mpsc::Receiver<Trouble>,
    links: Vec<LastLink>,
}

impl Followers {
    pub(super) fn start(source: &Source, sets: &Sets, recopy: Recopy) -> Result<Followers, Trouble> {
        let ((stop, stopped), counts) = (mpsc::channel(), Arc::<Counts>::default());
        let links = Vec::from_iter(source.shards.iter().map(|_| LastLink::default()));
        for (number, link) in links.iter().cloned().enumerate() {
            let target = Target {
                sets: sets.fork(),
                ids: sets.all.iter().map(Set::id).collect(),
                told: String::new(),
            };
            let (source, counts, stop) = (source.reopen()?, counts.clone(), stop.clone());
            let mut follower = Follower { source, number, target, recopy, counts, link, followed: None };
            thread::spawn(move || stop.send(follower.run()));
        }
        Ok(Followers { counts, stopped, links })
    }

    /// Ends the links to nodes that are no longer the primaries of this source.
    pub(super) fn leave_old_primaries(&self, source: &Source) {
        for (link, primary) in self.links.iter().zip(source.primaries()) {
            let link = link.lock().upgrade();
            link.iter().filter(|link| link.primary != *primary).for_each(|link| link.leave());
        }
    }
}

/// The sets, for as long as they run one import.
struct Target {
    sets: Sets,
    ids: Vec<String>,
    /// The last problem that was reported.
    told: String,
}

impl Target {
    fn tell(&mut self, why: String) {
        if why != self.told && why != STALE {
            say(format_args!("{why}; trying again"));
            self.told = why;
        }
        thread::sleep(RETRY_PAUSE);
    }

    /// Retries without end, while the stream of the source waits in its queue.
    fn retrying<T>(&mut self, mut step: impl FnMut(&mut Sets) -> Result<T, Trouble>) -> Result<T, Trouble> {
        loop {
            let is_ours = |sets: &Sets| {
                sets.are(ImportState::Running) && sets.all.iter().map(Set::id).eq(self.ids.iter().cloned())
            };
            match self.sets.attempt(|sets| {
                if is_ours(sets) {
                    step(sets)
                } else {
                    Err(Trouble::fatal("the target has left import mode"))
                }
            }) {
                Err(Trouble::Lost(why)) => self.tell(why),
                done => return done,
            }
        }
    }
}

struct Follower {
    source: Source,
    /// The index of this follower's shard.
    number: usize,
    target: Target,
    recopy: Recopy,
    counts: Arc<Counts>,
    link: LastLink,
    /// The primary of the last link.
    followed: Option<Address>,
}

impl Follower {
    fn run(&mut self) -> Trouble {
        loop {
            match self.follow() {
                Err(Trouble::Lost(why)) => self.target.tell(why),
                Err(fatal) => return fatal,
            }
            match self.source.reopen() {
                Ok(source) => self.source = source,
                Err(Trouble::Lost(_)) => {}
                Err(fatal) => return fatal,
            }
        }
    }

    /// Whether Sentinel has replaced the primary of the last link with a replica that lacks writes which the target has. A primary that
    /// has merely restarted from an older dump looks the same, except for its address.
    fn has_lost_writes_in_failover(&self, head: &Head) -> bool {
        let shard = &self.source.shards[self.number];
        let positions =
            Vec::from_iter(self.target.sets.all.iter().filter_map(|set| set.position(&shard.name)));
        matches!(self.source.authority, Authority::Sentinels(..))
            && self.followed.as_ref().is_some_and(|followed| *followed != shard.primary)
            && positions.iter().any(|own| own.history == head.earlier.0 && head.resume(own).is_none())
    }

    /// Follows the shard over one replication link, until that link ends.
    fn follow(&mut self) -> Result<!, Trouble> {
        self.target.retrying(Sets::refresh)?;
        let head = self.source.shards[self.number].head()?;
        if self.recopy == Recopy::AfterFailover && self.has_lost_writes_in_failover(&head) {
            say("the failover of the source has lost writes that the target has, so the copy begins again");
            self.recopy = Recopy::AtOnce;
        }
        let (shard, recopies) = (&mut self.source.shards[self.number], self.recopy == Recopy::AtOnce);
        let from = if recopies { None } else { shard.slowest(&self.target.sets, &head)? };
        if from.as_ref().is_some_and(|from| from.offset + 1 < head.backlog_from) {
            return Err(overrun(shard));
        }
        let link =
            Link::open(&shard.primary, head.offset, from.as_ref().map(|from| (&*from.history, from.offset)))?;
        *self.link.lock() = Arc::downgrade(&link);
        self.followed = Some(shard.primary.clone());
        let has_data = self.target.sets.all.iter().any(|set| set.position(&shard.name).is_some());
        if has_data && !recopies && link.history != head.history {
            return Err(Trouble::Lost(format!("source {} has just changed its history", shard.primary)));
        }
        if from.is_some() && link.dump_offset.is_some() {
            return Err(overrun(shard));
        }
        let start = Position { history: link.history.clone(), offset: 0, written: 0, db: 0, copy: None };
        let mut applier = Applier { shard, target: &mut self.target, at: start.clone() };
        match from {
            Some(from) => {
                applier.at = Position { history: start.history.clone(), ..from };
                applier.relabel(|own| {
                    let own = own.filter(|own| own.copy.is_none())?;
                    let own = if own.history == start.history { own } else { head.resume(&own)? };
                    Some(Position { history: start.history.clone(), ..own })
                })?;
            }
            None => {
                let (copy, offset) =
                    (Position { copy: Some(nonce()), ..start.clone() }, link.dump_offset.unwrap_or_default());
                applier.relabel(|_| Some(copy.clone()))?;
                applier.at = copy;
                if recopies {
                    self.recopy = Recopy::AfterFailover;
                }
                applier.void_checks()?;
                applier.load(&link, recopies || has_data, &self.counts)?;
                let (loaded, end) = (applier.at.clone(), Position { offset, written: offset, ..start });
                applier
                    .relabel(|own| own.filter(|own| *own == loaded || *own == end).map(|_| end.clone()))?;
                applier.at = end;
            }
        }
        applier.stream(&link, &self.counts)
    }
}

fn overrun(shard: &mut Shard) -> Trouble {
    let advice = Backlog::of(shard).map(|backlog| format!("; {}", backlog.advice())).unwrap_or_default();
    needs_recopy(format_args!(
        "the backlog of source {} no longer has the writes behind the imported ones{advice}",
        shard.primary
    ))
}

/// Stores the writes of one link.
struct Applier<'a> {
    shard: &'a Shard,
    target: &'a mut Target,
    /// The position before the next write. A set may be further, by an earlier run or another tool.
    at: Position,
}

/// Sends an `IMPORTBATCH`, which ends at `to`. An empty position is none.
pub(super) fn send_batch(set: &mut Set, shard: &str, to: &str, bytes: &[u8]) -> Result<Reply, Trouble> {
    let (id, from) = (set.id(), set.status.positions.get(shard).cloned().unwrap_or_default());
    let head = ["IMPORTBATCH", &id, shard, &from, to].map(str::as_bytes);
    let reply = set.call(&Vec::from_iter(head.into_iter().chain(bytes.chunks(ARG_LEN))))?;
    match &reply {
        Reply::Error(text) if text.contains(STALE) => return Err(Trouble::Lost(STALE.to_owned())),
        Reply::Error(_) => {}
        _ => drop(set.status.positions.insert(shard.to_owned(), to.to_owned())),
    }
    Ok(reply)
}

impl Applier<'_> {
    /// Replaces the position of each set, without a write. `new` returns `None` for a position that this follower did not store.
    fn relabel(&mut self, new: impl Fn(Option<Position>) -> Option<Position>) -> Result<(), Trouble> {
        let name = &self.shard.name;
        let is_done = self.target.retrying(|sets| {
            for set in &mut sets.all {
                let Some(to) = new(set.position(name)) else { return Ok(false) };
                if let Reply::Error(text) = send_batch(set, name, &to.to_string(), b"")? {
                    return Err(set.connection.refused(&text));
                }
            }
            Ok(true)
        })?;
        if is_done { Ok(()) } else { Err(self.overtaken()) }
    }

    /// A new copy voids the last comparison, and a cut-over that has checked the old copy. A later one sees the new position.
    fn void_checks(&mut self) -> Result<(), Trouble> {
        for note in [ATTEMPT, verify::NOTE] {
            self.target.retrying(|sets| sets.all[0].import("NOTE", &[note.as_bytes(), b""]))?;
        }
        Ok(())
    }

    /// The error for a target at a position from which this link cannot continue.
    fn overtaken(&self) -> Trouble {
        let mut positions = self.target.sets.all.iter().filter_map(|set| set.position(&self.shard.name));
        match positions.any(|own| own.copy.is_some() && own.copy != self.at.copy) {
            true => Trouble::fatal("another run of this tool has begun a new copy, and continues the import"),
            false => Trouble::Lost("the target is at another position than expected".to_owned()),
        }
    }

    /// Loads the dump. `replaces` means that the target may have functions of an earlier copy.
    fn load(&mut self, link: &Link, replaces: bool, counts: &Counts) -> Result<(), Trouble> {
        let source = self.shard.primary.clone();
        let failed = |error: io::Error| {
            link.trouble().unwrap_or_else(|| {
                Trouble::fatal(format!("the dump of source {source} cannot be imported: {error}"))
            })
        };
        let mut dump = Dump::new(BufReader::with_capacity(BUFFER_LEN, &link.dump)).map_err(failed)?;
        self.store(&[Write::of(0, 1, &[b"FLUSHALL"])])?;
        if replaces && self.shard.slots.len() == usize::from(SLOTS) {
            self.store(&[Write::of(0, 2, &[b"FUNCTION", b"FLUSH"])])?;
        }
        dump.offset = self.at.offset;
        dump.store(self, failed, |keys| _ = counts.keys.fetch_add(keys, Relaxed))
    }

    fn stream(&mut self, link: &Link, counts: &Counts) -> Result<!, Trouble> {
        let (mut input, mut batch) = (BufReader::with_capacity(BUFFER_LEN, &link.stream), Batch::default());
        let mut commands = Commands { db: self.at.db, offset: self.at.offset, in_transaction: false };
        let error = loop {
            let is_full = match commands.next(&mut input) {
                Ok(write) => batch.push(write),
                Err(error) => break error,
            };
            if is_full || !commands.in_transaction && input.buffer().is_empty() && link.stream.is_empty() {
                let writes = batch.take();
                self.store(&writes)?;
                counts
                    .commands
                    .fetch_add(writes.iter().filter(|write| is_repeated(write)).count() as u64, Relaxed);
            }
        };
        self.store(&batch.take_complete())?;
        let lost = link.trouble().filter(|_| error.kind() == io::ErrorKind::UnexpectedEof);
        Err(lost.unwrap_or_else(|| {
            needs_recopy(format_args!(
                "the stream of source {} cannot be imported: {error}",
                self.shard.primary
            ))
        }))
    }
}

impl Sink for Applier<'_> {
    type Error = Trouble;

    fn try_store(&mut self, writes: &[Write]) -> Result<Option<String>, Trouble> {
        let (Applier { shard, target, at }, last) = (&mut *self, writes.last().expect("a run has a write"));
        let is_foreign = |write: &Write| {
            is_repeated(write) && !is_for_all(write) && !shard.slots.has(slot_of(write.key()))
        };
        if writes
            .iter()
            .any(|write| write.is(&["RESTORE-ASKING", "CLUSTER", "TRIMSLOTS"]) || is_foreign(write))
        {
            return Err(needs_recopy(RESHARDED));
        }
        let changes_data = |write: &&Write| !write.is_idle() && !write.is(&["PUBLISH", "SPUBLISH"]);
        let written = writes.iter().rfind(changes_data).map_or(at.written, |write| write.offset);
        let (to, mut is_overtaken) =
            (Position { offset: last.offset, written, db: last.db, ..at.clone() }, false);
        let refusal = target.retrying(|sets| {
            for set in &mut sets.all {
                match set.position(&shard.name).filter(|own| {
                    (&own.history, &own.copy) == (&at.history, &at.copy) && own.offset >= at.offset
                }) {
                    None => is_overtaken = true,
                    Some(own) if own.offset >= to.offset => {}
                    Some(own) => {
                        if let Reply::Error(text) = store_in(set, shard, writes, [&own, &to])? {
                            // A node that is stopping or stepping down has refusals of its own, and no status afterwards.
                            return sets.refresh().map(|()| Some(text));
                        }
                    }
                }
            }
            Ok(None)
        })?;
        if is_overtaken {
            return Err(self.overtaken());
        }
        if refusal.is_none() {
            self.at = to;
            self.target.told.clear();
        }
        Ok(refusal)
    }

    fn refusal(why: String) -> Trouble {
        needs_recopy(format_args!(
            "the import stops, because a write of the source cannot be repeated: {why}"
        ))
    }
}

/// Whether a write is replayed on the target. Sentinel announcements are not, because they concern only the source.
fn is_repeated(write: &Write) -> bool {
    !(write.is_idle() || write.is(&["PUBLISH"]) && write.key() == HELLO)
}

fn is_for_all(write: &Write) -> bool {
    write.is(&["FLUSHDB", "FLUSHALL", "FUNCTION", "SWAPDB"])
}

/// Takes one set from its own position to the end of these writes.
fn store_in(
    set: &mut Set,
    shard: &Shard,
    writes: &[Write],
    [own, to]: [&Position; 2],
) -> Result<Reply, Trouble> {
    // A function change and a partial flush run before the position advances, so they may be repeated.
    let reply = match writes {
        [write] if write.is(&["FUNCTION"]) => {
            send_batch(set, &shard.name, &own.to_string(), b"")?;
            set.call(&write.function())?
        }
        [write] if write.is(&["FLUSHDB", "FLUSHALL"]) && shard.slots.len() < SLOTS.into() => {
            drop_slots(set, shard, write, own)?
        }
        _ => {
            let is_due = |write: &&Write| {
                write.offset > own.offset
                    && is_repeated(write)
                    && (is_for_all(write) || set.status.slots.has(slot_of(write.key())))
            };
            let bytes = encode(writes.iter().filter(is_due));
            return send_batch(set, &shard.name, &to.to_string(), &bytes);
        }
    };
    match reply {
        Reply::Error(text) if text != "ERR Library not found" => Ok(Reply::Error(text)),
        _ => send_batch(set, &shard.name, &to.to_string(), b""),
    }
}

/// Repeats the flush of one shard among several.
fn drop_slots(set: &mut Set, shard: &Shard, flush: &Write, at: &Position) -> Result<Reply, Trouble> {
    let slots = shard.slots.to_string();
    for db in (0..DATABASES.into()).filter(|db| *db == flush.db || flush.is(&["FLUSHALL"])) {
        let mut cursor = b"0".to_vec();
        loop {
            let bytes = encode([&Write::of(db, 0, &[b"DROPSLOTS", slots.as_bytes(), &cursor])]);
            match send_batch(set, &shard.name, &at.to_string(), &bytes)? {
                Reply::Bulk(next) if next == b"0" => break,
                Reply::Bulk(next) => cursor = next,
                refusal => return Ok(refusal),
            }
        }
    }
    Ok(Reply::Nil)
}
