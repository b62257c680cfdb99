//! Replay: brings the index up to the end of the log.
//!
//! One thread reads, checks and decodes frames. The changes are gathered per stripe, and any free
//! thread applies them in batches. Only one thread works on a stripe at a time, and it takes the
//! batches in order, so every key sees its frames in the order of the log. Applying is a pure function
//! of state and frame and reads no clock. An expired entry stays until the end, because a later frame
//! may have moved its deadline.
//!
//! Changes in flight, between the reader and the index, are bounded in bytes. At the bound the
//! reader helps to apply them. Below it the reader runs ahead, so that the log is judged, and the
//! last segment rewritten, while the rest is still being applied.
//!
//! The bound also limits how far one stripe can be behind another. That matters as much as the
//! memory of the changes themselves: a removal takes a hundred bytes here, and the entry that it
//! will free may have megabytes.

use std::{
    collections::VecDeque,
    sync::{Condvar, Mutex, MutexGuard},
};

use crate::{
    engine::recovery::start_eviction::{InFlight, StartEviction},
    format::{
        manifest::SnapshotMeta,
        op::{Key, Op},
        payload::{Payload, Reason},
    },
    index::{
        Index,
        apply::Change,
        blob::Blob,
        rebuild::{Record, What},
    },
    lsn::Lsn,
};

/// Changes that are applied under one lock of a stripe. With more, the memory that `Stripe::replay`
/// prefetches would not stay in the processor's cache.
const BATCH_MAX: usize = 256;

/// Takes frames, and queues their changes for the threads that apply them.
pub(crate) struct Replay<'a> {
    queue: &'a Queue<'a>,
    gathered: Vec<Batch>,
    /// Bytes of changes since all batches were last handed over.
    gathered_bytes: usize,
    in_flight: InFlight,
    batch_max: usize,
    /// For each part of the hashes, the last frame that the snapshot contains.
    seen: Vec<u64>,
    /// A buffer for the changes of one frame.
    changes: Vec<(usize, Record)>,
}

#[derive(Default)]
struct Batch {
    records: Vec<Record>,
    bytes: usize,
}

/// Runs `read`, which passes frames to the [`Replay`]. Returns when all of them are applied, by
/// `threads` threads including this one.
pub(crate) fn replay<R>(
    eviction: &StartEviction<'_>,
    threads: usize,
    in_flight: InFlight,
    read: impl FnOnce(&mut Replay<'_>) -> R,
) -> R {
    let queue = Queue::new(eviction);
    std::thread::scope(|scope| {
        for _ in 1..threads {
            scope.spawn(|| queue.work());
        }
        // Dropped even if this thread panics, or the others would wait for ever.
        let ended = Ended(&queue);
        let mut replay = Replay::new(&queue, in_flight);
        let result = read(&mut replay);
        replay.hand_over();
        drop(ended);
        queue.work();
        result
    })
}

impl<'a> Replay<'a> {
    fn new(queue: &'a Queue<'a>, in_flight: InFlight) -> Self {
        let gathered =
            std::iter::repeat_with(Batch::default).take(queue.eviction.index.stripe_count()).collect();
        Replay {
            queue,
            gathered,
            gathered_bytes: 0,
            in_flight,
            batch_max: BATCH_MAX,
            seen: Vec::new(),
            changes: Vec::new(),
        }
    }

    /// Skips frames that the snapshot already contains. Replaying them would briefly restore entries that
    /// were evicted while the snapshot was taken.
    pub(crate) fn skip_seen(&mut self, snapshot: Option<&SnapshotMeta>) {
        self.seen = snapshot.map(|meta| meta.seen.clone()).unwrap_or_default();
    }

    /// Applies one frame, now or later.
    pub(crate) fn frame(&mut self, lsn: Lsn, payload: &Payload<'_>) {
        let (index, mut changes) = (self.queue.eviction.index, std::mem::take(&mut self.changes));
        records(
            index,
            lsn,
            payload,
            |hash| lsn > last_seen(&self.seen, hash),
            |stripe, record| changes.push((stripe, record)),
        );
        // A rename reads another stripe, which must have all earlier frames and nothing of this one.
        if changes.iter().any(|(_, record)| record.is_rename()) {
            self.hand_over();
            drop(self.queue.drain_to(0, self.queue.lock()));
            let Some(bases) = self
                .queue
                .eviction
                .with_tier(|index| index.pin_bases(changes.iter().map(|(_, record)| record)))
            else {
                return;
            };
            changes.iter_mut().for_each(|(_, record)| index.resolve_rename(record));
            // All at once: in between, the value has both keys, and others would be evicted for it.
            changes.drain(..).for_each(|(stripe, record)| index.lock(stripe).replay(&mut vec![record]));
            drop(bases);
            self.queue.eviction.make_room();
        }
        changes.drain(..).for_each(|(stripe, record)| self.push(stripe, record));
        self.changes = changes;
    }

    fn push(&mut self, stripe: usize, record: Record) {
        let bytes = record.bytes();
        self.gathered_bytes += bytes;
        if self.gathered_bytes > self.in_flight.gathered {
            self.hand_over();
            self.gathered_bytes = bytes;
            if bytes > self.in_flight.gathered {
                // Any of the changes before it may be the removal that made room for it.
                drop(self.queue.drain_to(0, self.queue.lock()));
            }
        }
        let batch = &mut self.gathered[stripe];
        batch.bytes += bytes;
        batch.records.push(record);
        if batch.records.len() >= self.batch_max {
            self.give(stripe);
        }
    }

    /// Queues all gathered changes.
    fn hand_over(&mut self) {
        for stripe in 0..self.gathered.len() {
            if !self.gathered[stripe].records.is_empty() {
                self.give(stripe);
            }
        }
    }

    fn give(&mut self, stripe: usize) {
        let batch = std::mem::take(&mut self.gathered[stripe]);
        self.gathered[stripe].records = self.queue.give(stripe, batch, self.in_flight.waiting);
    }
}

/// The last frame about keys with this hash that the snapshot contains.
fn last_seen(seen: &[u64], hash: u64) -> Lsn {
    let part = hash.checked_shr(u64::BITS - seen.len().trailing_zeros()).unwrap_or(0);
    Lsn(seen.get(part as usize).copied().unwrap_or(0))
}

/// Calls `each` with every change of a frame and its stripe, for keys whose hash `is_wanted`.
pub(crate) fn records(
    index: &Index,
    lsn: Lsn,
    payload: &Payload<'_>,
    is_wanted: impl Fn(u64) -> bool,
    mut each: impl FnMut(usize, Record),
) {
    for namespace in payload.flushes() {
        (0..index.stripe_count())
            .for_each(|stripe| each(stripe, Record { lsn, what: What::Flush(namespace) }));
    }
    let mut about = |key: Key<'_>, what: &dyn Fn(u64) -> What| {
        let hash = index.hash(key);
        if is_wanted(hash) {
            each(index.stripe_of(hash), Record { lsn, what: what(hash) });
        }
    };
    let mut op = |op: &Op<'_>| match op {
        Op::Put(put) => about(put.key, &|hash| match Change::of_put(put) {
            Change::Edit(edit, deadline) => What::Change(hash, edit.clone(), Change::Edit(edit, deadline)),
            Change::Put(blob, deadline) => What::Put(hash, blob, deadline),
            Change::Touch(_) | Change::Remove { .. } => unreachable!("it is a put"),
        }),
        Op::Touch { key, deadline } => {
            about(*key, &|hash| What::Change(hash, Blob::bare(*key), Change::Touch(*deadline)));
        }
        Op::Delete(key) => about(*key, &|hash| removal(hash, *key, false)),
    };
    match payload {
        Payload::Op(one) => op(one),
        Payload::Txn(ops) | Payload::Move(ops) => ops.iter().for_each(|one| op(&one)),
        Payload::Remove(reason, entries) => {
            let evicted = *reason != Reason::Expired;
            entries.iter().for_each(|(key, _version)| about(key, &|hash| removal(hash, key, evicted)));
        }
        Payload::EvictBefore(before) => {
            (0..index.stripe_count())
                .for_each(|stripe| each(stripe, Record { lsn, what: What::EvictBefore(*before) }));
        }
        Payload::Flush(_) | Payload::Config(_) | Payload::RunStart(_) | Payload::Mark(_) => {}
    }
}

fn removal(hash: u64, key: Key<'_>, evicted: bool) -> What {
    What::Change(hash, Blob::bare(key), Change::Remove { evicted })
}

/// Batches that wait to be applied.
struct Queue<'a> {
    eviction: &'a StartEviction<'a>,
    state: Mutex<State>,
    /// Signals that a stripe is ready, or that no more batches will come.
    work: Condvar,
    /// Signals that a stripe is ready, or that fewer bytes are waiting.
    room: Condvar,
}

struct State {
    stripes: Vec<Waiting>,
    /// Empty lists of applied batches, for reuse: allocators are slow if one thread allocates memory and
    /// another frees it.
    empty: Vec<Vec<Record>>,
    /// Stripes that have batches and that no thread works on.
    ready: VecDeque<usize>,
    bytes: usize,
    ended: bool,
    broken: bool,
}

#[derive(Default)]
struct Waiting {
    batches: Vec<Batch>,
    taken: bool,
}

impl<'a> Queue<'a> {
    fn new(eviction: &'a StartEviction<'a>) -> Self {
        let stripes = std::iter::repeat_with(Waiting::default).take(eviction.index.stripe_count()).collect();
        let state = State {
            stripes,
            empty: Vec::new(),
            ready: VecDeque::new(),
            bytes: 0,
            ended: false,
            broken: false,
        };
        let (work, room) = (Condvar::new(), Condvar::new());
        Queue { eviction, state: Mutex::new(state), work, room }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no panic with the queue")
    }

    /// Queues a batch, and applies batches until at most `bytes_max` bytes are waiting. Returns an empty list for reuse.
    fn give(&self, stripe: usize, batch: Batch, bytes_max: usize) -> Vec<Record> {
        let mut state = self.lock();
        state.bytes += batch.bytes;
        let waiting = &mut state.stripes[stripe];
        waiting.batches.push(batch);
        if waiting.batches.len() == 1 && !waiting.taken {
            state.ready.push_back(stripe);
            self.work.notify_one();
        }
        self.drain_to(bytes_max, state).empty.pop().unwrap_or_default()
    }

    /// Applies batches, the oldest first, until at most `bytes` of them are left.
    fn drain_to<'s>(&'s self, bytes: usize, mut state: MutexGuard<'s, State>) -> MutexGuard<'s, State> {
        while state.bytes > bytes {
            assert!(!state.broken, "another thread has panicked while it applied frames");
            state = match state.ready.pop_front() {
                Some(stripe) => self.apply(stripe, state),
                None => self.room.wait(state).expect("no panic with the queue"),
            };
        }
        state
    }

    /// Applies batches until no more will come.
    fn work(&self) {
        let mut state = self.lock();
        loop {
            state = match state.ready.pop_front() {
                Some(stripe) => self.apply(stripe, state),
                // Other threads finish the batches that they have taken.
                None if state.ended => return,
                None => self.work.wait(state).expect("no panic with the queue"),
            };
        }
    }

    /// Applies all batches of a stripe that was ready.
    fn apply<'s>(&'s self, number: usize, mut state: MutexGuard<'s, State>) -> MutexGuard<'s, State> {
        let (taken, mut batches) = self.take(number, &mut state);
        drop(state);
        batches.iter_mut().for_each(|batch| self.apply_batch(number, &mut batch.records));
        drop(taken);
        self.eviction.make_room();
        let mut state = self.lock();
        state.empty.extend(batches.into_iter().map(|batch| batch.records));
        state
    }

    /// Empties `records`. Those that edit cold values are applied in portions, so that memory stays bounded.
    fn apply_batch(&self, number: usize, records: &mut Vec<Record>) {
        while let Some((bases, count)) =
            self.eviction.with_tier(|index| index.pin_first_bases(records.iter()))
        {
            let mut rest = records.split_off(count);
            self.eviction.index.lock(number).replay(records);
            drop(bases);
            if rest.is_empty() {
                break;
            }
            records.append(&mut rest);
            self.eviction.make_room();
        }
        records.clear();
    }

    /// Takes the batches of a stripe. No other thread takes this stripe until `Taken` is dropped.
    fn take(&self, number: usize, state: &mut State) -> (Taken<'_>, Vec<Batch>) {
        let waiting = &mut state.stripes[number];
        waiting.taken = true;
        let batches = std::mem::take(&mut waiting.batches);
        let bytes = batches.iter().map(|b| b.bytes).sum();
        (Taken { queue: self, number, bytes }, batches)
    }
}

/// A stripe that a thread works on. Released even if applying panics.
struct Taken<'a> {
    queue: &'a Queue<'a>,
    number: usize,
    bytes: usize,
}

impl Drop for Taken<'_> {
    fn drop(&mut self) {
        let mut state = self.queue.lock();
        state.broken |= std::thread::panicking();
        state.bytes -= self.bytes;
        let waiting = &mut state.stripes[self.number];
        waiting.taken = false;
        if !waiting.batches.is_empty() {
            state.ready.push_back(self.number);
            self.queue.work.notify_one();
        }
        self.queue.room.notify_one();
    }
}

/// Signals on drop that no more batches will come.
struct Ended<'a>(&'a Queue<'a>);

impl Drop for Ended<'_> {
    fn drop(&mut self) {
        self.0.lock().ended = true;
        self.0.work.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{format::op::Put, index::Index, random::Random, settings::Settings};

    /// The expected content: keys by number, with the LSN of their last put.
    type Model = std::collections::BTreeMap<u64, Lsn>;

    fn settings() -> Settings {
        Settings { stripes: Some(4), max_bytes: None, ..Settings::new("unused") }
    }

    fn index() -> Index {
        Index::new(&settings(), &[7; 16], 2, None)
    }

    fn replay_into<R>(
        index: &Index,
        threads: usize,
        in_flight: usize,
        read: impl FnOnce(&mut Replay<'_>) -> R,
    ) -> R {
        let in_flight = InFlight::up_to(in_flight);
        replay(
            &StartEviction::new(index, &settings(), in_flight, crate::engine::Role::Primary),
            threads,
            in_flight,
            read,
        )
    }

    fn put<'a>(key: &'a [u8], value: &'a [u8]) -> Payload<'a> {
        Payload::Op(Op::Put(Put {
            key: Key::from(key),
            type_tag: 0,
            deadline: None,
            version: None,
            encoding: None,
            content_type: b"",
            value,
        }))
    }

    /// Puts and deletes of few keys, and now and then a flush.
    fn frame(replay: &mut Replay<'_>, model: &mut Model, lsn: Lsn, random: &mut Random) {
        let number = random.next_u64() % 50;
        let bytes = number.to_le_bytes();
        let key = Key::from(&bytes);
        match random.next_u64() % 1000 {
            0 => {
                model.clear();
                replay.frame(lsn, &Payload::Flush(None));
            }
            1..300 => {
                model.remove(&number);
                replay.frame(lsn, &Payload::Op(Op::Delete(key)));
            }
            _ => {
                model.insert(number, lsn);
                replay.frame(lsn, &put(&bytes, b"value"));
            }
        }
    }

    /// Two threads in one stripe would apply changes out of order, but too rarely for the test below to notice.
    #[test]
    fn while_a_thread_is_at_a_stripe_nobody_else_gets_to_it() {
        let index = index();
        let eviction =
            StartEviction::new(&index, &settings(), InFlight::up_to(0), crate::engine::Role::Primary);
        let queue = Queue::new(&eviction);
        let give = |stripe| queue.give(stripe, Batch { records: Vec::new(), bytes: 10 }, usize::MAX);
        give(1);
        give(1);
        let (taken, batches) = {
            let mut state = queue.lock();
            let number = state.ready.pop_front().unwrap();
            queue.take(number, &mut state)
        };
        assert_eq!(batches.len(), 2);
        give(1);
        give(2);
        let meanwhile = queue.lock().ready.clone();
        drop(taken);
        let state = queue.lock();
        assert_eq!((meanwhile, &state.ready, state.bytes), ([2].into(), &[2, 1].into(), 20));
    }

    /// The number of changes was limited, not their bytes: with values of 40 KB a start took the memory of the whole log.
    #[test]
    fn changes_in_flight_take_a_bounded_number_of_bytes_whatever_the_size_of_the_values() {
        const BYTES: usize = 1 << 20;
        for value_len in [10, 40_000, 3 << 20] {
            let (index, value) = (index(), vec![7; value_len]);
            replay_into(&index, 1, BYTES, |replay| {
                let mut most = 0;
                for number in 0..(16 << 20) / value_len as u64 {
                    replay.frame(Lsn(number + 1), &put(&number.to_le_bytes(), &value));
                    let gathered: usize = replay.gathered.iter().map(|batch| batch.bytes).sum();
                    most = most.max(gathered + replay.queue.lock().bytes);
                }
                assert!(most <= BYTES.max(value_len + 4200), "value_len={value_len} most={most}");
            });
        }
    }

    #[test]
    fn every_key_sees_its_frames_in_their_order_in_one_or_several_threads_and_with_little_room() {
        for threads in [1, 2, 5] {
            for in_flight in [0, 10_000, usize::MAX] {
                let (index, mut model) = (index(), Model::new());
                let mut random = Random::from_seed([threads as u8; 32]);
                replay_into(&index, threads, in_flight, |replay| {
                    // Many small batches, so that threads meet at a stripe.
                    replay.batch_max = 2;
                    for lsn in 1..=20_000 {
                        frame(replay, &mut model, Lsn(lsn), &mut random);
                    }
                });
                let what = format!("threads={threads} in_flight={in_flight}");
                assert_eq!(index.budget().used().items, model.len() as u64, "{what}");
                for (number, lsn) in &model {
                    let bytes = number.to_le_bytes();
                    let hash = index.hash(Key::from(&bytes));
                    let stripe = index.lock(index.stripe_of(hash));
                    let slot = stripe.find(hash, Key::from(&bytes)).unwrap_or_else(|| panic!("{what}"));
                    assert_eq!(stripe.view(slot).lsn, *lsn, "{what}");
                    drop(stripe);
                }
                (0..index.stripe_count()).for_each(|stripe| index.lock(stripe).check());
            }
        }
    }
}
