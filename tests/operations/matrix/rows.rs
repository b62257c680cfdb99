//! The operations of the matrix: their topologies, how they begin, and the states in which they end.

use serde_json::Value;

use super::scene::Scene;
use crate::support::{
    Cluster, Site,
    cluster::is_balanced,
    damage::{files, flip},
    wait::wait_for,
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Row {
    Add,
    Replace,
    Remove,
    Takeover,
    Healing,
    Move,
    Growth,
    Shrink,
    Switch,
    Recovery,
    Backup,
    Upgrade,
}

const ZONES: &[&str] = &["east", "east", "east", "west", "west", "west"];
/// The member that is replaced, removed or damaged. Node 0 leads the first set, and node 3 the second.
const OLD: usize = 2;

impl Row {
    fn flags(self) -> &'static [&'static str] {
        match self {
            Row::Takeover => &["--replace-after=3s"],
            Row::Growth => &[
                "--autoscale=1..2",
                "--autoscale-grow-after=10s",
                "--max-memory=15MiB",
                "--eviction=noeviction",
            ],
            Row::Shrink => &["--autoscale=1..2", "--autoscale-shrink-after=10s"],
            Row::Upgrade => &["--format-version=4"],
            _ => &[],
        }
    }

    /// Starts the nodes that run before the data is written.
    pub fn start(self, site: &Site) -> Cluster {
        let (sizes, zones): (&[usize], &[&str]) = match self {
            Row::Remove => (&[4], &[]),
            Row::Move | Row::Backup | Row::Upgrade => (&[3, 3], &[]),
            Row::Switch | Row::Recovery => (&[6], ZONES),
            _ => (&[3], &[]),
        };
        let cluster = Cluster::plan(site, sizes, self.flags()).in_zones(zones).start();
        if !zones.is_empty() {
            wait_for("the zones", || cluster[0].run("cluster zones --primary east --voting east").ok());
        }
        (0..sizes.len()).for_each(|set| cluster.transfer(3 * set));
        cluster
    }

    /// The node that no fault hits. The tool, the writer and the checks use it.
    pub fn witness(self) -> usize {
        if self == Row::Recovery { 5 } else { 1 }
    }

    /// A new member needs a copy only if there is more data than a Raft log keeps.
    pub fn value_kilobytes(self) -> u32 {
        if self.transfer() == Some("copy") { 350 } else { 100 }
    }

    /// The kind of operation in the status that transfers its data, if it transfers any.
    pub fn transfer(self) -> Option<&'static str> {
        match self {
            Row::Add | Row::Replace | Row::Takeover | Row::Healing => Some("copy"),
            Row::Move | Row::Growth | Row::Shrink => Some("slot_move"),
            Row::Backup => Some("backup"),
            Row::Remove | Row::Switch | Row::Recovery | Row::Upgrade => None,
        }
    }
}

impl Scene {
    /// Names the source and the receivers, and starts the operation.
    pub fn begin(&mut self) {
        match self.row {
            Row::Add | Row::Replace => {
                let new = self.start_spare();
                self.cast(0, &[new]);
                let verb = if self.row == Row::Add { "add" } else { "replace node2" };
                self.order(&format!("{verb} {}", self.cluster[new].url()));
            }
            Row::Remove => {
                self.cast(0, &[OLD]);
                self.order("remove node2");
            }
            Row::Takeover => {
                let new = self.start_spare();
                self.cast(0, &[new]);
                self.cluster[OLD].kill();
            }
            Row::Healing => {
                self.cluster[OLD].stop();
                let dir = &self.cluster[OLD].data_dir;
                let all = [files(dir, "wal/00"), files(dir, "snap/")].concat();
                all.iter()
                    .filter(|file| file.metadata().unwrap().len() > 20_000)
                    .for_each(|file| flip(file, 20_000));
                self.cast(0, &[OLD]);
                self.cluster[OLD].spawn();
                self.cluster[OLD].says("its damaged files are in lost/");
            }
            Row::Move => {
                self.cast(0, &[3, 4, 5]);
                self.order("weight 2 7");
            }
            Row::Growth => {
                self.witness().wait_status("a second set", |status| status["autoscale"]["wanted_nodes"] == 6);
                let new = Vec::from_iter(self.cluster.plan_set(3, self.row.flags()));
                self.cast(0, &new);
                new.iter().for_each(|node| self.cluster[*node].spawn());
                let primary = self.cluster.primary_of(&new);
                self.receivers.sort_by_key(|node| *node != primary);
            }
            Row::Shrink => {
                let new = Vec::from_iter(self.cluster.join(3, self.row.flags()));
                self.cluster.wait_for_weights(&[1, 1]);
                self.cast(self.cluster.primary_of(&new), &[0, 1, 2]);
                self.witness().wait_status("the drain", |status| status["cluster"]["sets"][1]["weight"] == 0);
            }
            Row::Switch => {
                self.cast(0, &[3, 4, 5]);
                self.order("switch west");
            }
            Row::Recovery => {
                self.lose_site(&[0, 1, 2]);
                self.cast(3, &[4]);
                wait_for("the report", || self.cluster[3].run("cluster recover --zone west").ok());
                self.start_tool(format!(
                    "cluster recover --zone west --accept-data-loss --url {}",
                    self.cluster[3].url()
                ));
            }
            Row::Backup => {
                self.cast(0, &[]);
                self.start_tool(self.backup_command());
            }
            Row::Upgrade => {
                self.cast(0, &[3, 4, 5]);
                self.order("upgrade --to 5");
            }
        }
    }

    pub fn start_spare(&mut self) -> usize {
        let new = self.cluster.plan_spare();
        self.cluster[new].spawn();
        self.cluster[new].insist("GET", "/livez", b"");
        new
    }

    fn order(&mut self, arguments: &str) {
        self.start_tool(format!("cluster {arguments} --url {}", self.witness().url()));
    }

    pub fn backup_command(&self) -> String {
        format!("backup {} {}", self.witness().url(), self.operator.data_dir.display())
    }

    /// The operation that runs at the same time.
    pub fn second_command(&self) -> String {
        let arguments = match self.row {
            Row::Add | Row::Replace => "transfer node2",
            Row::Recovery => "recover --zone west --accept-data-loss",
            Row::Backup => "weight 2 3",
            _ => return self.backup_command(),
        };
        format!("cluster {arguments} --url {}", self.witness().url())
    }

    /// Whether the requested state is reached. A backup changes no state, so a restore checks it.
    pub fn is_done(&self, status: &Value) -> bool {
        match self.row {
            Row::Add => has_members(status, &[0, 1, 2, 3], 0),
            Row::Replace | Row::Remove | Row::Takeover => {
                has_members(status, &[0, 1, self.cluster.len() - 1], 0)
            }
            Row::Healing => has_members(status, &[0, 1, 2], 0) && self.cluster[OLD].is_ready(),
            Row::Move => is_balanced(status, &[1, 7]),
            Row::Growth => is_balanced(status, &[1, 1]),
            Row::Shrink => is_balanced(status, &[1]),
            Row::Switch => has_members(status, &[3, 4, 5], 3),
            Row::Recovery => has_members(status, &[3, 4, 5], 0),
            Row::Backup => false,
            Row::Upgrade => self.all_have_format(5),
        }
    }

    /// Whether the state is that before the command. An operation that began by itself must also finish by itself.
    pub fn is_undone(&self, status: &Value) -> bool {
        match self.row {
            Row::Add | Row::Replace => has_members(status, &[0, 1, 2], 0),
            Row::Remove => has_members(status, &[0, 1, 2, 3], 0),
            Row::Switch | Row::Recovery => has_members(status, &[0, 1, 2], 3),
            Row::Backup => true,
            Row::Upgrade => self.all_have_format(4),
            Row::Takeover | Row::Healing | Row::Move | Row::Growth | Row::Shrink => false,
        }
    }

    fn all_have_format(&self, version: u16) -> bool {
        self.cluster.running().all(|node| self.cluster[node].status()["format_version"] == version)
    }
}

/// Whether exactly these nodes vote, beside this number of other members.
fn has_members(status: &Value, voters: &[usize], others: usize) -> bool {
    let Some(members) = status["nodes"].as_array() else { return false };
    let voting = members.iter().filter(|member| member["votes"] == true);
    members.len() == voters.len() + others
        && voting
            .map(|member| member["id"].as_str().unwrap())
            .eq(voters.iter().map(|node| format!("node{node}")))
}
