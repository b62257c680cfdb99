//! Faults from which a set of three real processes must recover by itself.

use std::{
    path::{Path, PathBuf},
    thread,
    time::Duration,
};

use emberkeep::tool::crash_test::random::Random;

use self::Fault::*;
use super::damage::corrupt;

/// Longer than the 10 s within which every node must report a lost quorum.
const OUTAGE: Duration = Duration::from_secs(13);

#[derive(Clone, Copy, Debug)]
pub enum Fault {
    /// In the files that begin so, while the node is down.
    Damage(&'static str),
    /// In such files of a running node, where a backup finds it.
    LiveDamage(&'static str),
    Pause,
    LostQuorum,
}

pub const FAULTS: [Fault; 10] = [
    Damage("wal/00"),
    LiveDamage("wal/00"),
    Damage("set/0"),
    LostQuorum,
    Damage("snap/"),
    LiveDamage("snap/"),
    Damage("MANIFEST"),
    Pause,
    Damage("set/STATE"),
    Damage("ORIGIN"),
];

/// Nodes of which each three in a row are a set.
pub trait Target {
    fn data_dir(&self, node: usize) -> PathBuf;
    fn snapshot(&mut self, node: usize);
    fn back_up(&mut self, node: usize, to: &Path);
    fn signal(&mut self, node: usize, name: &str);
    fn crash(&mut self, node: usize);
    fn revive(&mut self, node: usize);
    /// Waits until the set of a dead node has a live primary.
    fn wait_for_primary(&mut self, dead: usize);
}

/// A number from the environment.
pub fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().expect("a number"))
}

/// The other members of a node's set.
pub fn others(node: usize) -> [usize; 2] {
    [1, 2].map(|step| node / 3 * 3 + (node + step) % 3)
}

impl Fault {
    /// Returns when all nodes run again.
    pub fn inject(self, target: &mut impl Target, node: usize, random: &mut Random) {
        target.snapshot(node);
        thread::sleep(Duration::from_millis(random.within(500..1500)));
        match self {
            Damage(prefix) => {
                target.crash(node);
                // Damage to the last record looks like a torn write, which is safe once the others have a primary.
                target.wait_for_primary(node);
                corrupt(&target.data_dir(node), prefix, random);
                target.revive(node);
            }
            LiveDamage(prefix) => {
                corrupt(&target.data_dir(node), prefix, random);
                target.back_up(node, &tempfile::tempdir().unwrap().path().join("backup"));
            }
            Pause => {
                target.signal(node, "STOP");
                thread::sleep(Duration::from_millis(random.within(500..6000)));
                target.signal(node, "CONT");
            }
            LostQuorum => {
                others(node).into_iter().for_each(|other| target.crash(other));
                thread::sleep(OUTAGE);
                others(node).into_iter().for_each(|other| target.revive(other));
            }
        }
    }
}
