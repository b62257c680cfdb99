use std::{collections::BTreeMap, sync::Arc};

use super::*;
use crate::{
    clock::UnixMillis,
    engine::{
        core::{Background, Components},
        cursor::Cursor,
        value::{Condition, Expiry, Write},
    },
    error::ErrorKind,
    format::op::Key,
    index::share::Share,
    random::Random,
    settings::Settings,
    sim::{clock::SimClock, disk::SimDisk},
    tests::{seed_bytes, seeds},
};

/// Serves the keys that begin with one of these bytes.
#[derive(Debug)]
struct First(Vec<u8>);

impl Share for First {
    fn has(&self, key: &[u8]) -> bool {
        self.0.contains(&key[0])
    }

    fn is_changing(&self) -> bool {
        self.0.contains(&b'!')
    }
}

fn share_of(config: &[u8]) -> Option<Arc<dyn Share>> {
    if config.is_empty() { None } else { Some(Arc::new(First(config.to_vec()))) }
}

fn open(disk: &SimDisk, seed: u8) -> Engine {
    let components = Components {
        vfs: Arc::new(disk.clone()),
        clock: Arc::new(SimClock::new()),
        seed: [seed; 32],
        background: Background::Manual,
        policy: None,
    };
    let settings = Settings { segment_bytes: 1 << 20, stripes: Some(4), ..Settings::new("/data") };
    let engine = Engine::open(settings, components).unwrap();
    engine.share_keys(share_of);
    engine
}

fn chosen() -> Chosen {
    Arc::new(|key| key[0] == b'm')
}

/// The version, the deadline and the length of each key.
type Content = BTreeMap<(u16, Vec<u8>), (u64, Option<UnixMillis>, usize)>;

fn content(engine: &Engine) -> Content {
    let (mut found, mut cursor) = (Content::new(), Some(Cursor::START));
    while let Some(at) = cursor {
        let page = engine.core.scan(at, None, 100, |_, key| key.bytes[0] == b'm').wait().unwrap();
        for entry in &page.entries {
            let key = (entry.key().namespace, entry.key().bytes.to_vec());
            found.insert(key, (entry.version(), entry.deadline(), entry.value_len()));
        }
        cursor = page.next;
    }
    found
}

/// One random change of a key that moves, or of one that stays.
fn change(engine: &Engine, random: &mut Random) {
    let name = format!("{}{}", ["m", "s"][random.below(2) as usize], random.below(300));
    let key = Key { namespace: random.below(2) as u16, bytes: name.as_bytes() };
    let expiry = if random.below(3) == 0 { Expiry::At(UnixMillis(1 << 50)) } else { Expiry::Never };
    let value = vec![b'v'; random.below(2000) as usize];
    match random.below(10) {
        0..6 => drop(engine.put(key, Write { expiry, ..Write::new(&value) }).unwrap()),
        6 | 7 => drop(engine.touch(key, expiry, Condition::Always, None).unwrap()),
        _ => drop(engine.delete(key, Condition::Always, None).unwrap()),
    }
}

#[test]
fn entries_arrive_as_they_are_while_others_write_and_after_a_repetition() {
    for seed in seeds(20) {
        let mut random = Random::from_seed(seed_bytes(seed));
        let (old, new) = (open(&SimDisk::new(), 1), open(&SimDisk::new(), 2));
        (0..1000).for_each(|_| change(&old, &mut random));
        let mut outgoing = old.read_out(chosen()).unwrap();
        let mut writes = 1000;
        loop {
            let piece = outgoing.next(1 + random.below(20_000) as usize).unwrap();
            for _ in 0..1 + random.below(2) {
                new.take_in(&piece).unwrap().wait().unwrap();
            }
            let is_empty = piece.is_empty();
            for _ in 0..random.below(30).min(writes) {
                change(&old, &mut random);
                writes -= 1;
            }
            old.sync().wait().unwrap();
            if writes == 0 && is_empty && outgoing.reached() == Some(old.core.wal.appended()) {
                break;
            }
        }
        assert!(!content(&old).is_empty());
        assert!(content(&old) == content(&new), "seed={seed}");
    }
}

#[test]
fn dropped_keys_are_gone_also_after_a_restart_and_the_others_stay() {
    let disk = SimDisk::new();
    let engine = open(&disk, 1);
    for n in 0..2500 {
        drop(engine.put(format!("m{n}").as_str(), Write::new(b"1")).unwrap());
        drop(engine.put(format!("s{n}").as_str(), Write::new(b"1")).unwrap());
    }
    let mut cursor = Some(Cursor::START);
    while let Some(at) = cursor {
        cursor = engine.drop_keys(at, &chosen()).unwrap().wait().unwrap().outcome;
    }
    assert_eq!(engine.count(0).unwrap(), 2500);
    drop(engine);
    let engine = open(&disk.after_kill(), 1);
    assert_eq!((engine.count(0).unwrap(), content(&engine).len()), (2500, 0));
}

#[test]
fn keys_of_another_data_set_are_refused_from_the_frame_that_says_so_on() {
    let disk = SimDisk::new();
    let engine = open(&disk, 1);
    let put = |engine: &Engine, key: &str| engine.put(key, Write::new(b"1")).map(drop).map_err(|e| e.kind());
    put(&engine, "m1").unwrap();
    put(&engine, "s1").unwrap();
    engine.set_config(b"s", None).unwrap().wait().unwrap();
    let check = |engine: &Engine| {
        assert_eq!(put(engine, "m1"), Err(ErrorKind::Elsewhere));
        assert_eq!(engine.get("m1").wait().unwrap_err().kind(), ErrorKind::Elsewhere);
        assert!(engine.get("s1").wait().unwrap().is_some());
        let page = engine.scan(Cursor::START, Key::from(b""), 10).wait().unwrap();
        assert_eq!(page.entries.len(), 1, "it is here, and not listed");
    };
    check(&engine);
    // A flush keeps the share.
    engine.flush(None, None).unwrap().wait().unwrap();
    put(&engine, "s1").unwrap();
    check(&engine);
    drop(engine);
    check(&open(&disk.after_kill(), 1));
}

/// Keys that are being moved would survive the flush, or be lost.
#[test]
fn nothing_is_flushed_while_keys_move() {
    let engine = open(&SimDisk::new(), 1);
    engine.set_config(b"m!", None).unwrap().wait().unwrap();
    assert_eq!(engine.flush(None, None).unwrap_err().kind(), ErrorKind::Invalid);
}

/// Otherwise a later write could get a version that the entry had in the other data set.
#[test]
fn later_writes_have_greater_numbers_than_the_other_data_set_also_after_a_restart() {
    let disk = SimDisk::new();
    let engine = open(&disk, 1);
    let put = |engine: &Engine| engine.put("m1", Write::new(b"1")).unwrap().wait().unwrap().lsn;
    put(&engine);
    let other = Lsn::first_of(7);
    assert!(engine.number_above(other, 7).is_err());
    engine.number_above(other, 8).unwrap().wait().unwrap();
    let last = put(&engine);
    assert_eq!((last.term(), put(&engine)), (8, last.next()));
    engine.number_above(other, 8).unwrap().wait().unwrap();
    assert_eq!(put(&engine), Lsn(last.0 + 2), "they are greater already");
    drop(engine);
    let engine = open(&disk.after_kill(), 1);
    assert!(put(&engine) > Lsn(last.0 + 2));
    assert!(engine.has_frame(last));
}

/// The version stayed that of the other data set, so a client took the changed entry for the old one.
#[test]
fn an_entry_that_has_moved_gets_a_new_version_when_its_deadline_changes() {
    let (old, new) = (open(&SimDisk::new(), 1), open(&SimDisk::new(), 2));
    let version = old.put("m1", Write::new(b"1")).unwrap().wait().unwrap().lsn;
    let piece = old.read_out(chosen()).unwrap().next(100).unwrap();
    new.take_in(&piece).unwrap().wait().unwrap();
    new.number_above(version, 1).unwrap().wait().unwrap();
    let version_now = || new.peek("m1").wait().unwrap().unwrap().version();
    assert_eq!(version_now(), version.0);
    let touched = new.touch("m1", Expiry::At(UnixMillis(1 << 50)), Condition::Always, None).unwrap().wait();
    assert_eq!(version_now(), touched.unwrap().lsn.0);
}

/// Regression: copies of entries that had moved away expired in the old data set, and its feed reported living keys as expired.
#[test]
fn copies_of_entries_that_another_data_set_serves_leave_without_an_event() {
    let (disk, clock) = (SimDisk::new(), SimClock::new());
    let components = Components {
        vfs: Arc::new(disk),
        clock: Arc::new(clock.clone()),
        seed: [1; 32],
        background: Background::Manual,
        policy: None,
    };
    let settings = Settings { segment_bytes: 1 << 20, stripes: Some(1), ..Settings::new("/data") };
    let engine = Engine::open(settings, components).unwrap();
    engine.share_keys(share_of);
    for key in ["moved", "stays"] {
        let soon = Expiry::In(std::time::Duration::from_secs(1));
        engine.put(key, Write { expiry: soon, ..Write::new(b"v") }).unwrap().wait().unwrap();
    }
    engine.set_config(b"s", None).unwrap().wait().unwrap();
    let mut changes = engine.read_changes(0, None).unwrap();
    clock.advance(std::time::Duration::from_secs(2));
    engine.step().unwrap();
    engine.position().wait().unwrap();
    let seen = changes.read(1 << 20, 0, &|_| true).unwrap();
    assert!(
        matches!(&seen[..], [change] if matches!(&change.what, crate::internal::What::Remove(key, _) if key == b"stays")),
        "{seen:?}"
    );
    assert!(content(&engine).is_empty(), "the copy is gone all the same");
}
