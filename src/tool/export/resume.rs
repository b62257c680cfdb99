//! Finds another node to continue an export at, after a failover.

use std::{
    thread,
    time::{Duration, Instant},
};

use crate::tool::import::{
    address::Address,
    connection::Trouble,
    slot_scan::Visit,
    source::{About, Source},
};

/// How long an election may take.
const ELECTION_MAX: Duration = Duration::from_secs(30);
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// Every node that an export has heard of.
pub(super) struct Nodes {
    /// The addresses, beginning with the node that the user named.
    all: Vec<Address>,
    /// The `INFO` of the named node when the export began.
    first: About,
    /// No visit has begun since the named node reported its neighbours.
    is_fresh: bool,
}

impl Nodes {
    pub(super) fn of(seed: &Address, source: &mut Source, about: &About) -> Result<Nodes, Trouble> {
        let mut nodes = Nodes { all: vec![seed.clone()], first: about.clone(), is_fresh: true };
        nodes.learn(source)?;
        Ok(nodes)
    }

    /// Whether a successor can exist, and can be distinguished from an unrelated server.
    pub(super) fn may_fail_over(&self) -> bool {
        self.all.len() > 1 && !self.first.data_set.is_empty()
    }

    pub(super) fn is_cluster(&self) -> bool {
        self.first.is_cluster
    }

    /// Learns the neighbours of a visited node, unless that node has just reported them.
    pub(super) fn learn_at(&mut self, visit: &mut Visit) -> Result<(), Trouble> {
        let has_reported = std::mem::take(&mut self.is_fresh) && visit.about.run_id == self.first.run_id;
        if has_reported { Ok(()) } else { self.learn(&mut visit.source) }
    }

    fn learn(&mut self, source: &mut Source) -> Result<(), Trouble> {
        for node in source.neighbours()? {
            let node = self.all[0].at(&node);
            if !self.all.contains(&node) {
                self.all.push(node);
            }
        }
        Ok(())
    }

    /// Waits for a primary of the same data, since the first failure in a row. A node that has returned empty would end the export
    /// early, as if it were complete.
    pub(super) fn find_primary(&mut self, since: Instant) -> Option<Address> {
        while since.elapsed() < ELECTION_MAX {
            thread::sleep(RETRY_PAUSE);
            for node in self.all.clone() {
                let Ok(mut source) = Source::open_soon(&node) else { continue };
                let is_ours = |about: &About| about.data_set == self.first.data_set;
                if source
                    .about()
                    .ok()
                    .filter(is_ours)
                    .is_some_and(|about| self.learn(&mut source).is_ok() && !about.is_replica)
                {
                    return Some(node);
                }
            }
        }
        None
    }
}
