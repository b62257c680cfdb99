//! Transactions that lock stripes in any order, and clients that wait for elements. After a deadlock or a lost wake-up all threads
//! sleep, which shuttle reports.

use std::sync::Arc;

use emberkeep_storage::{
    AckBarrier, Action, Background, BatchOp, Components, DataType, Engine, Error, Fsync, Key, Settings,
    Transaction, Write,
    internal::{
        lab::history::state_of,
        sim::{clock::SimClock, disk::SimDisk},
    },
};
use shuttle::{
    future::block_on,
    rand::{Rng, thread_rng},
    thread,
};

use super::{explore_pct, explore_random};

/// More than there are stripes.
const KEYS: [&str; 6] = ["a", "b", "c", "d", "e", "f"];

fn open(disk: &SimDisk) -> Engine {
    let components = Components {
        vfs: Arc::new(disk.clone()),
        clock: Arc::new(SimClock::new()),
        // The seed decides which keys share a stripe.
        seed: [thread_rng().gen_range(0..=u8::MAX); 32],
        background: Background::Manual,
        policy: None,
    };
    let settings = Settings {
        fsync: Fsync::Always,
        segment_bytes: 16 << 10,
        staging_bytes: 16 << 10,
        max_key_bytes: 64,
        max_value_bytes: 1 << 10,
        stripes: Some(4),
        ..Settings::new("/data")
    };
    Engine::open(settings, components).unwrap()
}

pub(super) fn spawn(engine: &Engine, times: usize, act: fn(&Engine)) -> thread::JoinHandle<()> {
    let engine = engine.clone();
    thread::spawn(move || (0..times).for_each(|_| act(&engine)))
}

fn run<T>(engine: &Engine, work: impl FnMut(&mut Transaction<'_>) -> Result<T, Error>) -> T {
    engine.transact(&mut AckBarrier::default(), work).unwrap()
}

fn any_key() -> Key<'static> {
    KEYS[thread_rng().gen_range(0..KEYS.len())].into()
}

/// A random key in the namespace that batches and flushes use.
fn any_string() -> Key<'static> {
    Key { namespace: 1, ..any_key() }
}

fn push(tx: &mut Transaction<'_>, key: Key<'_>, element: &[u8]) -> Result<(), Error> {
    tx.edit(key, DataType::List).map(|mut list| list.splice(0, 0, [element]))
}

fn pop(tx: &mut Transaction<'_>, key: Key<'_>) -> Result<Option<Vec<u8>>, Error> {
    let mut list = tx.edit(key, DataType::List)?;
    let first = list.view().at(0).map(|element| element.name.to_vec());
    list.remove_range(0..first.iter().len());
    Ok(first)
}

/// Moves an element, and another one on from there.
fn transfer(engine: &Engine) {
    let (keys, flushes) = ([any_key(), any_key(), any_key()], thread_rng().gen_bool(0.2));
    run(engine, |tx| {
        for pair in keys.windows(2) {
            if let Some(element) = pop(tx, pair[0])? {
                push(tx, pair[1], &element)?;
            }
        }
        if flushes {
            tx.flush(Some(1));
        }
        Ok(())
    });
}

/// Asserts that each element is in exactly one list.
fn audit(engine: &Engine) {
    let mut found = run(engine, |tx| {
        let mut found = Vec::new();
        for key in KEYS {
            found.extend(
                tx.edit(key.into(), DataType::List)?.view().iter().map(|element| element.name.to_vec()),
            );
        }
        Ok(found)
    });
    found.sort();
    assert_eq!(found, KEYS.map(str::as_bytes));
}

fn batch(engine: &Engine) {
    let ops = [(); 3].map(|()| BatchOp { key: any_string(), action: Action::Put(Write::new(b"1")) });
    drop(engine.batch(&ops, None).unwrap());
}

/// Transactions run against each other, a batch, a flush and a snapshot. Each sees one moment, and the log has the same result.
fn crossing() {
    let disk = SimDisk::new();
    let engine = open(&disk);
    run(&engine, |tx| KEYS.iter().try_for_each(|key| push(tx, (*key).into(), key.as_bytes())));
    let threads = [
        spawn(&engine, 2, transfer),
        spawn(&engine, 2, transfer),
        spawn(&engine, 2, audit),
        spawn(&engine, 2, batch),
        spawn(&engine, 1, |engine| drop(engine.flush(Some(1), None).unwrap())),
        spawn(&engine, 1, |engine| _ = engine.checkpoint().unwrap()),
    ];
    threads.into_iter().for_each(|thread| thread.join().unwrap());
    engine.sync().wait().unwrap();
    engine.check();
    audit(&engine);
    assert_eq!(state_of(&open(&disk.after_kill())).unwrap(), state_of(&engine).unwrap());
}

const QUEUES: [&str; 2] = ["a", "b"];

/// Waits until it gets an element of either queue.
fn consume(engine: &Engine) {
    let waiter = engine.waiter(QUEUES.map(Key::from), DataType::List);
    let take = |tx: &mut Transaction<'_>| {
        QUEUES.iter().find_map(|key| pop(tx, (*key).into()).transpose()).transpose()
    };
    while run(engine, take).is_none() {
        block_on(waiter.woken());
    }
}

/// Leaves without an element, as at a timeout or when its connection ends. It may have been woken by then.
fn give_up(engine: &Engine) {
    let waiter = engine.waiter(QUEUES.map(Key::from), DataType::List);
    (0..thread_rng().gen_range(0..6)).for_each(|_| thread::yield_now());
    drop(waiter);
}

fn produce(engine: &Engine) {
    let key = QUEUES[thread_rng().gen_range(0..QUEUES.len())];
    run(engine, |tx| push(tx, key.into(), b"job"));
}

/// There is an element for each consumer, so all of them must end.
fn leaving() {
    let engine = open(&SimDisk::new());
    let threads = [
        spawn(&engine, 2, give_up),
        spawn(&engine, 1, consume),
        spawn(&engine, 2, consume),
        spawn(&engine, 1, produce),
        spawn(&engine, 2, produce),
    ];
    threads.into_iter().for_each(|thread| thread.join().unwrap());
    assert_eq!(engine.stats().items, 0);
}

#[test]
fn transactions_batches_and_flushes_never_deadlock_or_see_half_of_each_other_random() {
    explore_random(1000, crossing);
}

#[test]
fn transactions_batches_and_flushes_never_deadlock_or_see_half_of_each_other_pct() {
    explore_pct(1000, crossing);
}

#[test]
fn no_wake_up_is_lost_when_a_waiter_leaves_during_a_push_random() {
    explore_random(1000, leaving);
}

#[test]
fn no_wake_up_is_lost_when_a_waiter_leaves_during_a_push_pct() {
    explore_pct(1000, leaving);
}
