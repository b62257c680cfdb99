//! A leader loses its quorum while a write waits for it.

use std::sync::{Arc, OnceLock};

use emberkeep_storage::{
    Background, Components, Engine, ErrorKind, Lsn, Result, Settings, Write,
    internal::{
        Agree,
        sim::{clock::SimClock, disk::SimDisk},
        unconfirmed,
    },
};
use shuttle::{future::block_on, thread};

use super::explore_pct;

/// A quorum that accepts only the frame that begins the term.
#[derive(Debug, Default)]
struct Quorum(OnceLock<Lsn>);

impl Agree for Quorum {
    fn agree(&self, last: Lsn, _frames: Vec<u8>) -> Result<()> {
        if last == *self.0.get_or_init(|| last) { Ok(()) } else { Err(unconfirmed()) }
    }
}

fn deposed() {
    let settings = Settings {
        segment_bytes: 64 << 10,
        max_value_bytes: 4 << 10,
        stripes: Some(2),
        ..Settings::new("/data")
    };
    let (vfs, clock) = (Arc::new(SimDisk::new()), Arc::new(SimClock::new()));
    let components = Components { vfs, clock, seed: [7; 32], background: Background::Manual, policy: None };
    let engine = Engine::open_replica(settings, components, None, &|_| {}).unwrap();
    engine.join(Arc::new(Quorum::default()));
    engine.lead(1).unwrap();
    let write = engine.put("a", Write::new(b"1")).unwrap();
    let waiter = thread::spawn(move || block_on(write));
    assert_eq!(engine.sync().wait().unwrap_err().kind(), ErrorKind::Unconfirmed);
    assert_eq!(waiter.join().unwrap().unwrap_err().kind(), ErrorKind::Unconfirmed);
}

#[test]
fn no_wake_up_is_lost_when_a_leader_drops_its_frames_pct() {
    explore_pct(2000, deposed);
}
