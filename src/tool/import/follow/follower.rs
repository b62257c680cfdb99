//! Follows one shard of the source: loads its dump if necessary, and then repeats its stream on the sets of the target.

use std::{
    convert::Infallible,
    io::{self, BufReader},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
        mpsc,
    },
    thread,
};

use emberkeep_client::{SLOTS, peer::nonce, resp::Value as Reply, slot_of};

use super::{
    psync::Link,
    sets::{RETRY_PAUSE, Set, Sets},
    shards::{Position, RESHARDED, Shard, Source, needs_recopy},
};
use crate::{
    node::{
        DATABASES,
        import::{ImportState, STALE},
    },
    tool::{
        import::{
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

/// A thread for each shard. They run until the process ends.
#[derive(Debug)]
pub(super) struct Followers {
    pub counts: Arc<Counts>,
    /// Why one of them has stopped.
    pub stopped: mpsc::Receiver<Trouble>,
}

impl Followers {
    /// `recopies`: each begins with a dump, whatever the target has. That holds for one dump only.
    pub fn start(source: &Source, sets: &Sets, recopies: bool) -> Result<Followers, Trouble> {
        let ((stop, stopped), counts) = (mpsc::channel(), Arc::<Counts>::default());
        for number in 0..source.shards.len() {
            let target = Target {
                sets: sets.fork(),
                ids: sets.all.iter().map(Set::id).collect(),
                told: String::new(),
            };
            let (mut follower, stop) = (
                Follower { source: source.reopen()?, number, target, recopies, counts: counts.clone() },
                stop.clone(),
            );
            thread::spawn(move || stop.send(follower.run()));
        }
        Ok(Followers { counts, stopped })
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
    /// Of its shard.
    number: usize,
    target: Target,
    recopies: bool,
    counts: Arc<Counts>,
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

    /// Lasts as long as one link does.
    fn follow(&mut self) -> Result<Infallible, Trouble> {
        self.target.retrying(Sets::refresh)?;
        let shard = &mut self.source.shards[self.number];
        let head = shard.head()?;
        let from = if self.recopies { None } else { self.target.sets.slowest(shard, &head)? };
        let gone = format!(
            "source {} no longer has the writes behind the imported ones: raise its repl-backlog-size",
            shard.primary
        );
        if from.as_ref().is_some_and(|from| from.offset + 1 < head.backlog_from) {
            return Err(needs_recopy(gone));
        }
        let link = Link::open(&shard.primary, from.as_ref().map(|from| (&*from.history, from.offset)))?;
        let has_data = self.target.sets.all.iter().any(|set| set.position(&shard.name).is_some());
        if has_data && !self.recopies && link.history != head.history {
            return Err(Trouble::Lost(format!("source {} has just changed its history", shard.primary)));
        }
        let start = Position { history: link.history.clone(), offset: 0, db: 0, copy: None };
        let mut applier = Applier { shard, target: &mut self.target, at: start.clone() };
        match (from, link.dump_offset) {
            (Some(_), Some(_)) => return Err(needs_recopy(gone)),
            (Some(from), None) => {
                applier.at = Position { history: start.history.clone(), ..from };
                applier.relabel(|own| {
                    let own = own.filter(|own| {
                        own.copy.is_none() && (own.history == start.history || head.continues(own))
                    });
                    own.map(|own| Position { history: start.history.clone(), ..own })
                })?;
            }
            (None, offset) => {
                let (copy, is_forced) =
                    (Position { copy: Some(nonce()), ..start.clone() }, std::mem::take(&mut self.recopies));
                applier.relabel(|_| Some(copy.clone()))?;
                applier.at = copy.clone();
                applier.load(&link, is_forced || has_data, &self.counts)?;
                let (loaded, end) =
                    (applier.at.clone(), Position { offset: offset.unwrap_or_default(), ..start });
                applier
                    .relabel(|own| own.filter(|own| *own == loaded || *own == end).map(|_| end.clone()))?;
                applier.at = end;
            }
        }
        applier.stream(&link, &self.counts)
    }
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
    /// Replaces the position of each set, without a write. `None`: it is not what this follower has left there.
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

    /// The target is at a position from which this link cannot continue.
    fn overtaken(&self) -> Trouble {
        let mut positions = self.target.sets.all.iter().filter_map(|set| set.position(&self.shard.name));
        match positions.any(|own| own.copy.is_some() && own.copy != self.at.copy) {
            true => Trouble::fatal("another run of this tool has begun a new copy, and continues the import"),
            false => Trouble::Lost("the target is at another position than expected".to_owned()),
        }
    }

    /// `replaces`: the target may have functions of an earlier copy.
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

    fn stream(&mut self, link: &Link, counts: &Counts) -> Result<Infallible, Trouble> {
        let (mut input, mut batch) = (BufReader::with_capacity(BUFFER_LEN, &link.stream), Batch::default());
        let mut commands = Commands { db: self.at.db, offset: self.at.offset, in_transaction: false };
        let error = loop {
            link.stored.store(self.at.offset, Relaxed);
            let is_full = match commands.next(&mut input) {
                Ok(write) => batch.push(write),
                Err(error) => break error,
            };
            if is_full || !commands.in_transaction && input.buffer().is_empty() && link.stream.is_empty() {
                let writes = batch.take();
                self.store(&writes)?;
                counts
                    .commands
                    .fetch_add(writes.iter().filter(|write| !write.is_idle()).count() as u64, Relaxed);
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
        let is_foreign =
            |write: &Write| !write.is_idle() && !is_for_all(write) && !shard.slots.has(slot_of(write.key()));
        if writes
            .iter()
            .any(|write| write.is(&["RESTORE-ASKING", "CLUSTER", "TRIMSLOTS"]) || is_foreign(write))
        {
            return Err(needs_recopy(RESHARDED));
        }
        let (to, mut is_overtaken) = (Position { offset: last.offset, db: last.db, ..at.clone() }, false);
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
    // These two happen before the position moves, so they may be repeated.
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
                write.offset > own.offset && (is_for_all(write) || set.status.slots.has(slot_of(write.key())))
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
