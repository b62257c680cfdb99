//! Faults from which a set of three real processes must recover by itself.

use std::{thread, time::Duration};

use emberkeep::internal::tool::crash_test::random::Random;
use serde_json::Value;

use self::Fault::*;
use super::{Cluster, Run, damage::corrupt, wait::wait_up_to};

/// Longer than the 10 s within which every node must report a lost quorum.
const OUTAGE: Duration = Duration::from_secs(13);
/// Enough for a gigabyte.
const SNAPSHOT_MAX: Duration = Duration::from_secs(300);

#[derive(Clone, Copy, Debug)]
pub enum Fault {
    /// Damages the files with this prefix, while the node is down.
    Damage(&'static str),
    /// Damages the files with this prefix on a running node, where a backup finds the damage.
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

/// The other members of a node's set, where all sets have three.
pub fn others(node: usize) -> [usize; 2] {
    [1, 2].map(|step| node / 3 * 3 + (node + step) % 3)
}

impl Fault {
    /// Returns when all nodes run again.
    pub fn inject(self, cluster: &mut Cluster, node: usize, random: &mut Random) {
        let mut client = cluster[node].client();
        let snapshot =
            wait_up_to(SNAPSHOT_MAX, "a snapshot", || client.ok("POST", "/v1/snapshots?wait=true", &[], b""));
        assert_eq!(snapshot.status, 201);
        thread::sleep(Duration::from_millis(random.within(500..1500)));
        match self {
            Damage(prefix) => {
                cluster[node].kill();
                // Damage to the last record looks like a torn write, which is safe once the others have a primary.
                cluster.primary_of(&others(node));
                corrupt(&cluster[node].data_dir, prefix, random);
                cluster[node].spawn();
            }
            LiveDamage(prefix) => {
                corrupt(&cluster[node].data_dir, prefix, random);
                let (dir, line) =
                    (tempfile::tempdir().unwrap(), format!("backup --one-set {}", cluster[node].url()));
                Run::of(cluster.site.tool(&line).arg(dir.path().join("backup"))).is(0, &[]);
            }
            Pause => {
                cluster[node].signal("STOP");
                thread::sleep(Duration::from_millis(random.within(500..6000)));
                cluster[node].signal("CONT");
            }
            LostQuorum => {
                others(node).into_iter().for_each(|other| cluster[other].kill());
                thread::sleep(OUTAGE);
                others(node).into_iter().for_each(|other| cluster[other].spawn());
            }
        }
    }
}

/// The paths that were damaged on running nodes. The warning about such a disk outlasts the repair.
#[derive(Default)]
pub struct DamagedPaths(Vec<String>);

impl DamagedPaths {
    pub fn note(&mut self, fault: Fault, node: usize) {
        if let LiveDamage(prefix) = fault {
            self.0.push(format!("node{node}/{prefix}"));
        }
    }

    /// Whether a finding of the verdict reports the repair of one of these paths.
    pub fn is_repair(&self, finding: &Value) -> bool {
        let text = finding.to_string();
        text.contains("It is repaired") && self.0.iter().any(|path| text.contains(path))
    }
}
