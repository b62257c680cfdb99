use std::{sync::Arc, time::Duration};

use super::*;
use crate::{
    AckBarrier, Background, Components, Condition, Expiry, Fsync, Settings, Write,
    random::Random,
    sim::{clock::SimClock, disk::SimDisk},
};

fn open(eviction: Eviction, max_items: u64) -> (Engine, SimClock) {
    open_striped(eviction, max_items, None)
}

fn open_striped(eviction: Eviction, max_items: u64, stripes: Option<usize>) -> (Engine, SimClock) {
    let clock = SimClock::new();
    let components = Components {
        vfs: Arc::new(SimDisk::new()),
        clock: Arc::new(clock.clone()),
        seed: [1; 32],
        background: Background::Manual,
        policy: None,
    };
    let settings = Settings {
        fsync: Fsync::Off,
        eviction,
        max_items: Some(max_items),
        stripes,
        ..Settings::new("/data")
    };
    (Engine::open(settings, components).unwrap(), clock)
}

/// Reads these keys, and writes the missing ones. Returns the predicted percentages of hits.
fn run(engine: &Engine, keys: impl Iterator<Item = u64>, expiry: Expiry) -> [f64; 4] {
    for key in keys.map(u64::to_le_bytes) {
        if engine.get(&key[..]).wait().unwrap().is_none() {
            engine.put(&key[..], Write { expiry, ..Write::new(b"value") }).unwrap().wait().unwrap();
        }
    }
    let Prediction { reads, hits, .. } = engine.predict().unwrap();
    hits.map(|hits| (100.0 * hits / reads as f64).round())
}

#[test]
fn more_memory_gains_nothing_from_keys_that_expire_or_are_deleted() {
    let (engine, clock) = open(Eviction::Lru, 100);
    let round = || run(&engine, 0..300, Expiry::In(Duration::from_secs(10)));
    assert_eq!([round(), round(), round()][2], [0.0, 0.0, 0.0, 100.0]);
    clock.advance(Duration::from_secs(11));
    assert_eq!(round(), [0.0; 4]);
    // The real cache has evicted them already.
    for key in (0..150).map(u64::to_le_bytes) {
        engine.delete(&key[..], Condition::Always, None).unwrap().wait().unwrap();
    }
    assert_eq!(round(), [0.0, 0.0, 0.0, 50.0]);
    engine.flush(None, None).unwrap().wait().unwrap();
    run(&engine, 0..50, Expiry::Never);
    assert_eq!(run(&engine, 50..300, Expiry::Never), [0.0; 4]);
}

#[test]
fn a_cache_with_room_is_not_sampled_and_one_that_never_evicts_has_no_prediction() {
    let (engine, _) = open(Eviction::S3Fifo, 100);
    run(&engine, 0..20, Expiry::Never);
    assert_eq!((run(&engine, 0..40, Expiry::Never), engine.core.predictor.is_on()), ([50.0; 4], false));
    assert_eq!(open(Eviction::NoEviction, 100).0.predict(), None);
}

#[test]
fn uniform_reads_hit_in_proportion_to_the_memory_under_every_policy() {
    let policies = Eviction::ALL.into_iter().filter(|eviction| *eviction != Eviction::NoEviction);
    // The last one is sampled in part.
    for (eviction, items) in policies.map(|eviction| (eviction, 500)).chain([(Eviction::S3Fifo, 12_000)]) {
        let ((engine, _), mut random) = (open(eviction, items), Random::from_seed([2; 32]));
        run(&engine, 0..items, Expiry::Never);
        run(&engine, items..5 * items, Expiry::Never);
        let predicted = run(&engine, (0..30_000).map(|_| random.below(5 * items)), Expiry::Never);
        let is_near = predicted
            .iter()
            .zip(MEMORY_FACTORS)
            .all(|(percent, factor)| (percent - 20.0 * factor).abs() <= 1.0);
        assert!(is_near, "{eviction:?} {predicted:?}");
    }
}

#[test]
fn a_sampled_read_of_a_busy_stripe_is_retried_and_counts_no_miss() {
    let (engine, _) = open_striped(Eviction::Lru, 100, Some(2));
    run(&engine, 0..60, Expiry::Never);
    let index = &engine.core.index;
    let stripe_of = |key: &[u8; 8]| index.stripe_of(index.hash(Key::from(&key[..])));
    let keys = || (0..60u64).map(u64::to_le_bytes);
    let (low, high) = (keys().min_by_key(stripe_of).unwrap(), keys().max_by_key(stripe_of).unwrap());
    assert!(stripe_of(&low) < stripe_of(&high));
    assert!(engine.core.predictor.samples(rank(index.hash(Key::from(&low[..])))));
    let misses = engine.stats().misses;

    // A transaction cannot wait for a stripe below one that it holds, so its first attempt goes without.
    let (mut busy, mut attempts) = (Some(index.lock(stripe_of(&low))), Vec::new());
    let read = engine.transact(&mut AckBarrier::default(), |tx| {
        attempts.push([high, low].map(|key| tx.get(Key::from(&key[..])).is_some()));
        busy.take();
        Ok::<_, ()>(())
    });
    assert!(read.is_ok());
    assert_eq!((attempts, engine.stats().misses), (vec![[true, false], [true, true]], misses));
}
