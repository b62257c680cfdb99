//! Values that are longer than the buffers and margins of the engine.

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
