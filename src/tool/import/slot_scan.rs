//! Reads each slot of a source once, from the primary that has it. A single server is a cluster with one primary.
//!
//! A *visit* scans one primary. A slot is done only if it has stayed there from the beginning of the scan to its end. One that has
//! moved is read again at its new primary, so a key that exists all the time is never missed, but may come twice. While slots
//! move faster than they are read, visits take fewer of them, and so end sooner.

use std::{
    thread,
    time::{Duration, Instant},
};

use emberkeep_client::internal::{SLOTS, slot_of};
use serde::{Deserialize, Serialize};

use super::{
    address::Address,
    connection::Trouble,
    source::{About, Source},
};
use crate::{
    name,
    placement::{ServedSince, Slots},
};

/// How long the scan waits while all remaining slots are moving, and the polling interval.
const MOVING_MAX: Duration = Duration::from_secs(120);
const MOVING_POLL: Duration = Duration::from_millis(200);
/// The maximum number of consecutive visits that complete no slot.
const FRUITLESS_MAX: u32 = 20;

/// Which slots were read.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct SlotScan {
    done: Slots,
    /// The slots of the current visit that have not moved so far.
    visiting: Slots,
    /// The last change of the primary's slots that the current visit knows.
    since: u64,
    /// The number of slots that the primary had when the current visit began.
    served: usize,
    /// The number of visits that were begun.
    visits: u64,
    /// How often the number of slots in a visit is halved.
    halvings: u32,
    /// Slots that had no primary at the last look. The next run looks again.
    #[serde(skip)]
    uncovered: Slots,
    /// Why a node that was read may lack writes.
    stale: Option<String>,
    fruitless: u32,
}

/// The primary of a visit.
pub(crate) struct Visit {
    pub source: Source,
    pub about: About,
    /// Other primaries have keys too.
    pub is_one_of_many: bool,
}

impl SlotScan {
    /// Begins the next visit, or continues an interrupted one. `None`: all slots are done.
    pub(crate) fn next(&mut self, seed: &Address) -> Result<Option<Visit>, Trouble> {
        let begun = Instant::now();
        self.uncovered = Slots::default();
        while self.left() > 0 {
            if self.fruitless >= FRUITLESS_MAX || begun.elapsed() > MOVING_MAX {
                self.fruitless = 0;
                let left = self.left();
                return Err(Trouble::fatal(format!(
                    "{left} slots of {seed} keep moving, or are not served: try again later"
                )));
            }
            if let Some(visit) = self.try_next(seed)? {
                return Ok(Some(visit));
            }
            if self.left() > 0 {
                thread::sleep(MOVING_POLL);
            }
        }
        Ok(None)
    }

    fn left(&self) -> usize {
        usize::from(SLOTS) - self.done.len() - self.uncovered.len()
    }

    /// After the last visit: why keys may be missing.
    pub(crate) fn doubt(&self, seed: &Address) -> Option<String> {
        let count = self.uncovered.len();
        (count > 0)
            .then(|| format!("no node that {seed} knows serves {count} of the slots"))
            .or_else(|| self.stale.clone())
    }

    fn try_next(&mut self, seed: &Address) -> Result<Option<Visit>, Trouble> {
        let mut source = Source::open(seed)?;
        let about = source.about()?;
        if !about.is_cluster {
            self.uncovered = Slots::default();
            self.halvings = 0;
            self.visit(&Slots::all().into());
            self.stale = self.stale.take().or(about.doubt(seed));
            return Ok(Some(Visit { source, about, is_one_of_many: false }));
        }
        let shards = source.shards()?;
        self.uncovered =
            (0..SLOTS).filter(|slot| !self.done.has(*slot) && shards.owner(*slot).is_none()).collect();
        let mut nodes: Vec<_> = shards.nodes().iter().collect();
        let resumed = self.visiting.iter().next().and_then(|slot| shards.owner(slot));
        nodes.sort_by_key(|node| Some(*node) != resumed);
        let is_needed =
            |node| (0..SLOTS).any(|slot| !self.done.has(slot) && shards.owner(slot) == Some(node));
        nodes.retain(|node| is_needed(*node));
        let (is_one_of_many, is_seed) = (shards.nodes().len() > 1, source.is_only_primary(&shards)?);
        for node in nodes {
            let address = if is_seed { seed.clone() } else { seed.at(node) };
            let mut source = Source::open(&address)?;
            let about = source.about()?;
            if self.visit(&source.served_slots()?) {
                self.stale = self.stale.take().or(about.doubt(&address));
                return Ok(Some(Visit { source, about, is_one_of_many }));
            }
        }
        Ok(None)
    }

    /// Chooses the slots to visit among the served ones. Returns false if none of them is left to read.
    fn visit(&mut self, served: &ServedSince) -> bool {
        // A cursor is valid only for the slots with which its scan began.
        if self.visiting.is_empty() {
            let mut left = served.all();
            (self.served, self.visits) = (left.len(), self.visits + 1);
            left.remove(&self.done);
            let count = left.len().checked_shr(self.halvings).unwrap_or_default().max(1);
            self.visiting = left.iter().take(count).collect();
        } else {
            self.visiting.keep(&served.since(self.since));
        }
        self.since = served.last_change();
        !self.visiting.is_empty()
    }

    /// Whether a visit is under way, and has slots left.
    pub(crate) fn is_visiting(&self) -> bool {
        !self.visiting.is_empty()
    }

    /// Whether the current visit is the one that was under way `before`, so that its cursor is still valid. A state of preview 2
    /// has a cursor, and no slots.
    pub(crate) fn continues(&self, before: &SlotScan) -> bool {
        self.visits == before.visits || *before == SlotScan::default() && self.visiting == Slots::all()
    }

    /// Whether no slot is done.
    pub(crate) fn is_at_start(&self) -> bool {
        self.done.is_empty()
    }

    /// How many keys the primary has for each one that this visit reads, if they are spread evenly.
    pub(crate) fn names_per_key(&self) -> u64 {
        (self.served / self.visiting.len().max(1)).max(1) as u64
    }

    /// Whether this visit reads the key.
    pub(crate) fn wants(&self, key: &[u8]) -> bool {
        self.has(slot_of(key))
    }

    /// Whether this visit reads the slot.
    pub(crate) fn has(&self, slot: u16) -> bool {
        self.visiting.has(slot)
    }

    /// Gives up the slots that have moved, even if they are back. To be called after each page.
    pub(crate) fn watch(&mut self, visit: &mut Visit) -> Result<(), Trouble> {
        // Another set may join a single Emberkeep at any time.
        if visit.about.is_cluster || visit.about.server_name == name::PRODUCT {
            self.visiting.keep(&visit.source.served_slots()?.since(self.since));
        }
        self.visiting.remove(&visit.source.take_redirected());
        Ok(())
    }

    /// Ends a visit whose primary is lost. Its slots are read again.
    pub(crate) fn abandon(&mut self) {
        self.visiting = Slots::default();
    }

    /// Ends a visit whose scan is complete.
    pub(crate) fn finish(&mut self) {
        (self.fruitless, self.halvings) = match self.visiting.is_empty() {
            true => (self.fruitless + 1, self.halvings + 1),
            false => (0, self.halvings.saturating_sub(1)),
        };
        self.done.add(&std::mem::take(&mut self.visiting));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn served(text: &str) -> ServedSince {
        text.parse().unwrap()
    }

    #[test]
    fn a_cursor_counts_only_for_the_slots_with_which_its_scan_began() {
        let mut scan = SlotScan::default();
        assert!(scan.visit(&served("0:0-9")));
        let before = scan.clone();
        assert!(scan.visit(&served("0:5-20")) && scan.continues(&before) && !scan.has(20));
        // The node has served nothing for a moment.
        assert!(!scan.visit(&served("")));
        assert!(scan.visit(&served("0:5-20")) && !scan.continues(&before));
        assert!(scan.visit(&served("0:5-9;2:10-20")) && !scan.has(10), "it has left and returned");
        let before = scan.clone();
        assert!(!scan.visit(&served("3:5-9")) && scan.visit(&served("3:5-9")));
        assert!(!scan.continues(&before), "all have left and returned");
    }

    #[test]
    fn a_visit_takes_half_as_many_slots_after_one_without_success() {
        let mut scan = SlotScan::default();
        let widths = [false, false, true, true, true].map(|succeeds| {
            assert!(scan.visit(&served("0:0-15")));
            let width = scan.visiting.len();
            assert_eq!(scan.names_per_key(), 16 / width as u64);
            if !succeeds {
                scan.visiting = Slots::default();
            }
            scan.finish();
            width
        });
        assert_eq!(widths, [16, 8, 4, 6, 6]);
    }
}
