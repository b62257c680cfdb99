//! Values that are longer than the buffers and margins of the engine.

use std::{
    pin::pin,
    task::{Context, Waker},
};

use emberkeep_storage::{Background, Components, Engine, ErrorKind, Settings, Write};

const LEN: usize = 20 << 20;

fn open(dir: &tempfile::TempDir) -> Engine {
    let settings = Settings {
        max_value_bytes: LEN,
        segment_bytes: 1 << 20,
        compress: None,
        ..Settings::new(dir.path().join("data"))
    };
    Engine::open(settings, Components { background: Background::Manual, ..Components::os().unwrap() })
        .unwrap()
}

#[test]
fn a_long_value_is_refused_if_the_followers_have_room_only_for_short_ones() {
    let (dir, value) = (tempfile::tempdir().unwrap(), vec![1; LEN]);
    let engine = open(&dir);
    engine.set_peers_capacity(Some(LEN as u64 / 2));
    assert_eq!(engine.put("long", Write::new(&value)).map(drop).unwrap_err().kind(), ErrorKind::DiskFull);
    engine.put("short", Write::new(b"1")).unwrap().wait().unwrap();
    engine.set_peers_capacity(Some(2 * LEN as u64));
    engine.put("long", Write::new(&value)).unwrap().wait().unwrap();
}

#[test]
fn a_long_value_waits_until_the_followers_have_a_reserve_or_are_full() {
    let (dir, value) = (tempfile::tempdir().unwrap(), vec![1; LEN]);
    let engine = open(&dir);
    let refusal = || engine.put("long", Write::new(&value)).err().map(|error| error.kind());
    let waits = || pin!(engine.ready(LEN)).poll(&mut Context::from_waker(Waker::noop())).is_pending();
    for (capacity, reserve, outcome) in
        [(None, 2 * LEN as u64, None), (Some(0), 0, Some(ErrorKind::DiskFull))]
    {
        engine.set_quorum_reserve(0);
        assert_eq!(refusal(), Some(ErrorKind::Overloaded));
        engine.put("short", Write::new(b"1")).unwrap().wait().unwrap();
        assert!(waits() && engine.wanted_reserve() > Some(LEN as u64));
        engine.set_peers_capacity(capacity);
        engine.set_quorum_reserve(reserve);
        assert_eq!((waits(), engine.wanted_reserve(), refusal()), (false, None, outcome));
    }
}
