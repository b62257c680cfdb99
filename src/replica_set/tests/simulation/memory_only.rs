//! Sets without disks: one member at a time restarts and is taken back, while links are cut and leaders hand over.

use std::{collections::BTreeSet, thread, time::Duration};

use super::{SETTLE_MAX, Set, member::Death, network::id, run_with, seeds};
use crate::replica_set::membership::identity::memory_only_id;

const RESTARTS: u64 = 3;

impl Set {
    /// Returns the new id.
    fn restart(&mut self, at: usize) -> Result<u64, String> {
        self.end_member(at, &Death::Killed);
        let (start, new) = (&mut self.members[at].start, memory_only_id(self.random.next_u64()));
        (start.hello.id, start.founds) = (new, None);
        self.start(at).map(|()| new)
    }

    fn voters(&self) -> Vec<BTreeSet<u64>> {
        let running = self.network.wires().running.clone();
        running.values().map(|member| member.driver.inner().consensus.voters()).collect()
    }

    fn restart_without_disk(&mut self, at: usize, is_crash_loop: bool) -> Result<(), String> {
        let mut new = self.restart(at)?;
        if is_crash_loop {
            // Long enough that it dies between two steps of its return.
            self.network.wires().latency = Duration::from_millis(40);
            let is_promoted = |set: &Set| set.voters().iter().any(|voters| voters.contains(&new));
            self.until(SETTLE_MAX, "the restarted member does not vote", is_promoted)?;
            new = self.restart(at)?;
        }
        // Not enough to lose a majority for good.
        let other = self.random.below(self.members.len() as u64) as usize;
        match self.random.below(3) {
            0 => self.hand_over(),
            1 => self.network.wires().cut.extend((0..self.members.len()).map(|from| (from, other))),
            _ => self.network.wires().faulty = 5,
        }
        thread::sleep(Duration::from_millis(self.random.below(2500)));
        self.heal()?;
        let has_replaced = |set: &Set| {
            set.voters().iter().all(|voters| voters.contains(&new) && voters.len() == set.members.len())
                && set
                    .network
                    .leaders()
                    .iter()
                    .any(|leader| leader.driver.inner().consensus.members().len() == set.members.len())
        };
        self.until(SETTLE_MAX, "the restarted member is not taken back", has_replaced)
    }
}

#[test]
fn a_member_without_a_disk_reports_none_of_its_snapshots_and_syncs() {
    let check = |set: &mut Set| {
        let node = set.network.wires().running[&0].node.clone();
        let engine = node.engine();
        engine.checkpoint().unwrap();
        engine.sync_log().unwrap();
        assert!(
            engine.stats().checkpoints > 0 && engine.restart().bytes() > 0 && engine.sync_times().count() > 0
        );
        let stats = node.storage().reported_stats();
        assert_eq!((stats.checkpoints, stats.last_checkpoint, stats.last_checkpoint_at), (0, None, None));
        assert_eq!(node.sync_times().count(), 0);
        assert_eq!(node.restart().bytes(), 0);
        Ok(())
    };
    seeds::check(1..2, move |seed| run_with(seed, None, |at| memory_only_id(2 * id(at)), check));
}

#[test]
#[ignore = "many seeds: .ci/run sets"]
fn a_set_without_disks_keeps_its_promises_while_one_member_at_a_time_restarts() {
    seeds::check(seeds::many(10), |seed| {
        let restart = |set: &mut Set| {
            (0..RESTARTS).try_for_each(|round| {
                let any = set.random.below(set.members.len() as u64) as usize;
                set.restart_without_disk(set.leader().filter(|_| round % 2 == 0).unwrap_or(any), round > 0)
            })
        };
        run_with(seed, None, |at| memory_only_id(2 * id(at)), restart)
    });
}
