//! Finds another node to continue an export at, after a failover.

use std::{
    thread,
    time::{Duration, Instant},
};

use crate::tool::import::{address::Address, connection::Trouble, source::Source};

/// How long an election may take.
const ELECTION_MAX: Duration = Duration::from_secs(30);
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// Every node that an export has heard of, the named one first.
pub(super) struct Nodes(Vec<Address>);

impl Nodes {
    pub fn of(seed: &Address, source: &mut Source) -> Result<Nodes, Trouble> {
        let mut nodes = Nodes(vec![seed.clone()]);
        nodes.learn(source)?;
        Ok(nodes)
    }

    /// A single server has no successor.
    pub fn are_several(&self) -> bool {
        self.0.len() > 1
    }

    pub fn learn(&mut self, source: &mut Source) -> Result<(), Trouble> {
        for node in source.neighbours()? {
            let node = self.0[0].at(&node);
            if !self.0.contains(&node) {
                self.0.push(node);
            }
        }
        Ok(())
    }

    /// Waits for a primary, since the first failure in a row. In a cluster, that of any set knows where the slots are.
    pub fn find_primary(&mut self, since: Instant) -> Option<Address> {
        while since.elapsed() < ELECTION_MAX {
            thread::sleep(RETRY_PAUSE);
            for node in self.0.clone() {
                let Ok(mut source) = Source::open_soon(&node) else { continue };
                if source.about().is_ok_and(|about| self.learn(&mut source).is_ok() && !about.is_replica) {
                    return Some(node);
                }
            }
        }
        None
    }
}
