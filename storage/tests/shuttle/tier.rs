//! A late spill, load or compaction must not bring an old value back.

use std::{sync::Arc, time::Duration};

use emberkeep_storage::{
    AckBarrier, Background, Components, Condition, Engine, Expiry, Settings, Write,
    internal::{
        OpenOptions, Scope, TierSettings,
        lab::history::state_of,
        sim::{clock::SimClock, disk::SimDisk},
    },
};
use shuttle::{
    future::block_on,
    rand::{Rng, thread_rng},
    thread,
};

use super::{explore_pct, explore_random, transactions::spawn};

const KEYS: [&str; 2] = ["a", "b"];

fn open(disk: &SimDisk, tier: Option<TierSettings>) -> Engine {
    let components = Components {
        vfs: Arc::new(disk.clone()),
        clock: Arc::new(SimClock::new()),
        seed: [1; 32],
        background: Background::Manual,
        policy: None,
    };
    let settings = Settings {
        segment_bytes: 128 << 10,
        max_key_bytes: 64,
        stripes: Some(2),
        compress: None,
        ..Settings::new("/data")
    };
    OpenOptions::default()
        .tier(tier)
        .primary(settings, Scope::default(), components, &|_| {}, &|_, _, _| Duration::ZERO)
        .unwrap()
}

fn act(engine: &Engine) {
    let (key, byte) = (KEYS[thread_rng().gen_range(0..KEYS.len())], thread_rng().gen_range(b'a'..=b'z'));
    match thread_rng().gen_range(0..12) {
        0..3 => drop(engine.put(key, Write::new(&[byte; 30])).unwrap()),
        3 => drop(engine.touch(key, Expiry::Never, Condition::Always, None).unwrap()),
        4 => drop(engine.flush(None, None).unwrap()),
        5..8 => engine
            .transact(&mut AckBarrier::default(), |tx| {
                tx.patch(key.into(), &[(4096 + usize::from(byte), &[byte])])
            })
            .unwrap(),
        _ => {
            let mut pins = engine.pins();
            pins.add(key.into());
            block_on(pins.load_some()).unwrap();
            thread::yield_now();
            assert!(!engine.peek(key).defer(&mut AckBarrier::default()).is_some_and(|entry| entry.is_cold()));
        }
    }
}

fn race() {
    let (disk, mut tier) = (SimDisk::new(), TierSettings::new("/data", 1 << 20));
    tier.spills_all = true;
    let engine = open(&disk, Some(tier));
    // Each lookup spills one value to a page of its own, so compaction is due. It begins with the shortest values.
    for (number, key) in
        KEYS.map(String::from).into_iter().chain((0..34).map(|number| number.to_string())).enumerate()
    {
        drop(engine.put(key.as_str(), Write::new(&vec![b'v'; 1 + number])).unwrap());
        drop(engine.peek(key.as_str()));
    }
    let threads =
        [spawn(&engine, 4, act), spawn(&engine, 4, act), spawn(&engine, 3, |engine| engine.spill().unwrap())];
    threads.into_iter().for_each(|thread| thread.join().unwrap());
    engine.sync().wait().unwrap();
    engine.check();
    assert!(
        state_of(&engine).unwrap() == state_of(&open(&disk.after_kill(), None)).unwrap(),
        "the index is that of the log"
    );
}

#[test]
fn spills_loads_and_compaction_race_with_writes() {
    explore_random(300, race);
    explore_pct(300, race);
}
