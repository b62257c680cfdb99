//! The crash laboratory. It cuts the power after every disk operation of a generated workload, starts the
//! engine on the images that the disk may then hold, and compares each result with the log that was written.
//!
//! A [`Scenario`](scenario::Scenario) derives settings and [`Step`](step::Step)s from a seed.
//! [`Run`](record::Run) runs them on a simulated disk, and records what the client was told and when.
//! [`History`](history::History) replays the log without the engine. [`check`] recovers one image and
//! reports a broken promise. [`explore`] checks the images of a run. [`shrink`] removes steps while
//! the failure remains. [`planted`] holds deliberate bugs, which the laboratory must find.
//!
//! In every fifth scenario each step is followed by one of the [`transactions`] on collections, and more of them run while a
//! snapshot is written.
//!
//! The engine runs step by step in one thread, so a scenario, an operation and an image reproduce a
//! failure on every machine. Not here: threads (`shuttle` tests them) and the real disk.

pub(crate) mod check;
pub(crate) mod explore;
pub(crate) mod history;
mod meanwhile;
pub(crate) mod plain;
pub(crate) mod planted;
pub(crate) mod record;
pub(crate) mod scenario;
pub(crate) mod shrink;
pub(crate) mod step;
#[cfg(test)]
mod tests;
pub(crate) mod transactions;

use std::{sync::Arc, time::Duration};

use crate::{
    clock::UnixMillis,
    engine::{Background, Components, Engine, OpenOptions},
    error::Result,
    settings::{Scope, Settings},
    sim::{clock::SimClock, disk::SimDisk},
    tier::TierSettings,
    vfs::Vfs,
};

use self::planted::Planted;

/// An engine on a disk with this file has a tier, to which everything spills. So each image of that disk has one too.
const TIER_MARKER: &str = "/has-tier";
const TIER_DIR: &str = "/tier";

/// A machine: a disk, a clock, and perhaps a planted bug between the disk and the engine.
#[derive(Clone, Debug)]
pub struct Machine {
    /// What the engine writes to.
    pub disk: SimDisk,
    /// What it reads the time from.
    pub clock: SimClock,
    /// A bug between the two, if one is planted.
    pub planted: Option<Planted>,
}

impl Machine {
    /// A machine with this disk, whose clock starts at `wall`.
    pub fn new(disk: SimDisk, wall: UnixMillis, planted: Option<Planted>) -> Machine {
        Machine { disk, clock: SimClock::at(wall), planted }
    }

    /// Opens the engine. Its random numbers follow from `seed` and the number of disk operations so far.
    ///
    /// # Errors
    /// As [`Engine::open`].
    pub fn open(&self, settings: &Settings, seed: u64) -> Result<Engine> {
        self.open_on(Arc::new(self.disk.clone()), settings, seed)
    }

    /// Opens the engine on a wrapper of the disk.
    pub(crate) fn open_on(&self, disk: Arc<dyn Vfs>, settings: &Settings, seed: u64) -> Result<Engine> {
        let mut bytes = [0; 32];
        bytes[..8].copy_from_slice(&seed.to_le_bytes());
        bytes[8..16].copy_from_slice(&self.disk.op_count().to_le_bytes());
        let components = Components {
            vfs: self.planted.map_or(disk.clone(), |bug| bug.around(disk)),
            clock: Arc::new(self.clock.clone()),
            seed: bytes,
            background: Background::Manual,
            policy: None,
        };
        let tier = TierSettings { spills_all: true, ..TierSettings::new(TIER_DIR, 1 << 30) };
        let options = OpenOptions::default().tier(self.disk.read_file(TIER_MARKER).map(|_| tier));
        options.primary(settings.clone(), Scope::default(), components, &|_| {}, &|_, _, _| Duration::ZERO)
    }
}
