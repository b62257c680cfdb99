//! Programs and command lines written for preview 1 still work. `.ci/examples` compiles its examples.

#![expect(deprecated, reason = "the deprecated items are the subject")]

mod crash_explore;
mod paths;
mod server;
mod storage;

use std::sync::Arc;

use emberkeep_storage::{
    Background, Components, Fsync, Settings,
    sim::{clock::SimClock, disk::SimDisk},
};

const DATA_DIR: &str = "/data";

fn settings(fsync: Fsync) -> Settings {
    Settings { fsync, allow_downgrade: true, ..Settings::new(DATA_DIR) }
}

/// Without background threads, only the call under test can commit.
fn components(disk: &SimDisk, clock: &SimClock) -> Components {
    Components {
        vfs: Arc::new(disk.clone()),
        clock: Arc::new(clock.clone()),
        seed: [1; 32],
        background: Background::Manual,
        policy: None,
    }
}
