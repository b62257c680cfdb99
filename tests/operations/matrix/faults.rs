//! The faults of the matrix. Each lasts at least until the verdict agrees with what a client sees.

use std::ops::Range;

use super::{rows::Row, scene::Scene};
use crate::support::{Run, lan::cut};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    SourceRestarts,
    SourceLost,
    ReceiverRestarts,
    ReceiverLost,
    ToolKilled,
    CutLink,
    FullDisk,
    SecondOperation,
}

const DOWNTIME_MS: Range<u64> = 0..3000;
/// Some outages end before the 20 s after which an operation is undone, and some after.
const OUTAGE_MS: Range<u64> = 5000..35_000;

impl Scene {
    /// Injects a fault, and ends it unless it is permanent.
    pub fn inject(&mut self, fault: Fault) {
        match fault {
            Fault::SourceRestarts => self.restart(self.source),
            Fault::ReceiverRestarts => self.restart(self.receivers[0]),
            Fault::SourceLost => self.lose(self.source),
            Fault::ReceiverLost => self.lose(self.receivers[0]),
            Fault::ToolKilled => drop(self.tool.take().unwrap()),
            Fault::CutLink => {
                for receiver in self.receiving() {
                    self.sending().for_each(|sender| cut(receiver.host(), sender.host()));
                }
                self.pause(OUTAGE_MS);
            }
            Fault::FullDisk => {
                self.receiving().iter().for_each(|receiver| receiver.disk().fill());
                self.hold(OUTAGE_MS);
                self.receiving().iter().for_each(|receiver| receiver.disk().free());
                if self.row == Row::Recovery {
                    self.supervise(self.receivers[0]);
                }
            }
            Fault::SecondOperation => {
                let line = self.second_command();
                let outcome = Run::of(&mut self.on_operator(&line)).ok();
                self.note(format_args!("$ {line}\n{outcome:?}"));
                if line == self.backup_command() {
                    outcome.unwrap();
                    self.check_backup();
                }
            }
        }
        self.check_verdict();
        self.cluster.iter().chain([&self.operator]).for_each(|node| node.host().hears_all());
        self.note("the fault has ended");
    }

    fn restart(&mut self, node: usize) {
        self.cluster[node].kill();
        self.hold(DOWNTIME_MS);
        self.cluster[node].spawn();
    }

    /// Starts a survivor again whose restart has met the full disk, as the verdict asks and a supervisor would.
    fn supervise(&mut self, node: usize) {
        if self.cluster[node].process().memory("VmRSS").is_none() {
            assert!(self.cluster[node].end().ok().unwrap_err().contains("No space left"));
            self.cluster[node].spawn();
        }
    }

    fn lose(&mut self, node: usize) {
        self.cluster[node].kill();
        self.lost = Some(node);
        if self.row == Row::Takeover {
            self.start_spare();
        }
    }

    fn hold(&mut self, millis: Range<u64>) {
        self.pause(millis);
        self.check_verdict();
    }
}
