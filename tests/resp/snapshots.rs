//! `INFO` reports a running snapshot, whichever client has requested it.

use std::{
    io::{self, IoSlice},
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use emberkeep_storage::{
    Components, Settings,
    internal::{
        sim::around::{Around, wrap},
        vfs::File,
    },
};

use super::fixture::{Local, SOON};
use crate::support::{
    wait::{eventually, wait_up_to},
    wire::{Client, ValueExt, field_of},
};

/// A disk on which snapshots wait while this is set.
#[derive(Clone, Debug)]
struct Gate(Arc<AtomicBool>);

impl Around for Gate {
    fn write_at(
        &self,
        path: &Path,
        inner: &dyn File,
        offset: u64,
        bufs: &[IoSlice<'_>],
    ) -> io::Result<usize> {
        eventually(|| path.extension().is_none_or(|ext| ext != "snap") || !self.0.load(Ordering::SeqCst));
        inner.write_at(offset, bufs)
    }
}

fn progress(client: &mut Client) -> String {
    let info = client.say("INFO persistence").text();
    field_of(&info, "rdb_bgsave_in_progress") + &field_of(&info, "aof_rewrite_in_progress")
}

#[track_caller]
fn comes_to(client: &mut Client, wanted: &str) {
    wait_up_to(SOON, wanted, || (progress(client) == wanted).then_some(()).ok_or("INFO differs"));
}

#[test]
fn info_says_that_a_snapshot_runs_from_the_reply_of_bgsave_to_its_end() {
    let dir = tempfile::tempdir().unwrap();
    let gate = Gate(Arc::new(AtomicBool::new(true)));
    let mut components = Components::os().unwrap();
    components.vfs = wrap(components.vfs, gate.clone());
    let settings = Settings {
        segment_bytes: 256 << 10,
        checkpoint_bytes: 256 << 10,
        max_value_bytes: 64 << 10,
        compress: None,
        ..Settings::new(dir.path().join("data"))
    };
    let local = Local::on(settings, components);
    let mut client = local.connect();
    client.say("SET k v");
    assert_eq!(progress(&mut client), "00");
    client.say("BGSAVE");
    assert_eq!(progress(&mut client), "11");
    gate.0.store(false, Ordering::SeqCst);
    comes_to(&mut client, "00");

    // The server takes the next one by itself when enough log has gathered.
    gate.0.store(true, Ordering::SeqCst);
    let value = vec![b'x'; 60_000];
    for _ in 0..8 {
        client.run(&[b"SET", &b"k"[..], &value]);
    }
    comes_to(&mut client, "11");
    gate.0.store(false, Ordering::SeqCst);
    comes_to(&mut client, "00");
}
