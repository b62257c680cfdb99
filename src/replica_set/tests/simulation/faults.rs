//! The random faults of a run. They overlap: most last until a later one heals them.

use std::{sync::atomic::Ordering, thread, time::Duration};

use emberkeep_client::internal::Address;
use emberkeep_storage::internal::sim::choice::Choice;

use super::{
    Bug, HOUR_MS, Set,
    clients::BURST,
    member::{Death, LIMIT, Member},
};
use crate::{
    node::set_settings::Values,
    replica_set::{driver::Start, membership::bootstrap::Hello},
};

/// One attempt to replace a member.
const REPLACE_MAX: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    Kill,
    PowerCut,
    Blackout,
    Isolate,
    Reject,
    CutOneWay,
    LoseMessages,
    SlowDisk,
    JumpClock,
    HandOver,
    LoseDisk,
    Heal,
    Stall,
    FillDisk,
    Latency,
    Throttle,
    Move,
    Resize,
    SplitHandOver,
}
use Fault::*;

/// The faults to draw from. For a planted bug they are those that can show it, because others only take time.
fn faults_for(bug: Option<Bug>) -> &'static [Fault] {
    match bug {
        None => &[
            Kill,
            PowerCut,
            PowerCut,
            Blackout,
            Isolate,
            Reject,
            CutOneWay,
            LoseMessages,
            SlowDisk,
            JumpClock,
            HandOver,
            LoseDisk,
            Heal,
            Stall,
            FillDisk,
            Latency,
            Throttle,
            Move,
            Resize,
            SplitHandOver,
        ],
        Some(Bug::EarlyCallback) => &[Blackout, Heal],
        Some(Bug::VoteForgotten | Bug::OwnClock) => &[PowerCut, PowerCut, Blackout, Isolate, Reject],
        Some(Bug::IndexKept | Bug::GroupsOvertake | Bug::LongLease | Bug::LeaseIgnored) => &[Reject, Heal],
        // This bug needs two candidates in one term, which members that hear each other avoid.
        Some(Bug::TwoLeaders) => &[SplitHandOver],
    }
}

impl Set {
    fn power_cut(&mut self) -> Death {
        // A member would notice a hole in its ledger, and not start.
        if self.network.bug == Some(Bug::EarlyCallback) {
            return Death::PowerCut(Choice::None);
        }
        let seed = self.random.next_u64();
        Death::PowerCut([Choice::None, Choice::All, Choice::Seeded(seed)][(seed % 3) as usize].clone())
    }

    /// The wall clock is an hour slow, right, or an hour fast. At most one is fast: two could make the median wrong.
    fn jump_wall(&mut self, at: usize) {
        let is_one_fast = self.members.iter().any(|member| member.clock.0.load(Ordering::Relaxed) > 0);
        let wrong = (self.random.below(if is_one_fast { 2 } else { 3 }) as i64 - 1) * HOUR_MS;
        self.members[at].clock.0.store(wrong, Ordering::Relaxed);
    }

    /// Causes one fault, and waits for some time.
    pub(super) fn fault(&mut self) -> Result<(), String> {
        let size = self.members.len() as u64;
        let (any, other) = (self.random.below(size) as usize, self.random.below(size) as usize);
        // The leader handles writes and reads, so its faults find the most.
        let at =
            self.leader().filter(|_| self.random.below(2) == 0 || self.network.bug.is_some()).unwrap_or(any);
        let mut pause = 200 + self.random.below(2500);
        let faults = faults_for(self.network.bug);
        let fault = faults[self.random.below(faults.len() as u64) as usize];
        // The fault strikes while operations are in flight.
        self.network.bursts.notify_waiters();
        thread::sleep(Duration::from_micros(self.random.below(BURST.as_micros() as u64)));
        tracing::info!("{fault:?} at={at} other={other}");
        match fault {
            Kill => self.end_member(at, &Death::Killed),
            PowerCut => {
                let death = self.power_cut();
                self.end_member(at, &death);
                self.jump_wall(at);
            }
            Blackout => {
                for at in 0..self.members.len() {
                    let death = self.power_cut();
                    self.end_member(at, &death);
                }
            }
            Isolate | Reject => {
                let both = (0..self.members.len()).flat_map(|other| [(at, other), (other, at)]);
                self.network.wires().cut.extend(both);
                self.network.wires().rejects = fault == Reject;
                // Long enough to elect another leader.
                pause += 1500;
            }
            CutOneWay => drop(self.network.wires().cut.insert((at, other))),
            LoseMessages => self.network.wires().faulty = self.random.below(20),
            SlowDisk => self.members[at].sync_micros.store(self.random.below(30_000), Ordering::Relaxed),
            JumpClock => self.jump_wall(at),
            HandOver => self.hand_over(),
            LoseDisk if self.lost.is_none() => self.lose_disk(at),
            Stall => {
                self.members[at].is_stalled.store(true, Ordering::Relaxed);
                pause += 1500;
            }
            FillDisk => self.members[at].fill_disk(),
            Latency => self.network.wires().latency = Duration::from_millis(self.random.below(101)),
            Throttle => self.network.wires().bytes_per_tick = Some(100 + self.random.below(2000) as usize),
            Move if self.lost.is_none() => self.move_member(at),
            Resize => drop(self.resize(any)),
            SplitHandOver => {
                self.split_followers(self.leader().unwrap_or(any));
                self.hand_over();
                pause += 3000;
            }
            Heal | LoseDisk | Move => self.heal()?,
        }
        thread::sleep(Duration::from_millis(pause));
        // Most of the time a majority runs: else little happens.
        let is_missing = |at: &usize| !self.network.wires().running.contains_key(at);
        let missing: Vec<_> = (0..self.members.len()).filter(is_missing).collect();
        for at in missing {
            if self.random.below(3) > 0 {
                self.start(at)?;
            }
        }
        if self.random.below(2) == 0 {
            tracing::info!("links and disks work again");
            self.network.wires().cut.clear();
            self.members.iter().for_each(Member::heal_disk);
        }
        self.replace_lost();
        Ok(())
    }

    /// The followers are split in two halves that both hear the leader. After a hand-over, one half knows nothing of the new term.
    fn split_followers(&self, leader: usize) {
        let others: Vec<_> = (0..self.members.len()).filter(|at| *at != leader).collect();
        let (left, right) = others.split_at(others.len() / 2);
        let pairs =
            left.iter().flat_map(|one| right.iter().flat_map(|other| [(*one, *other), (*other, *one)]));
        self.network.wires().cut.extend(pairs);
    }

    pub(super) fn hand_over(&self) {
        for member in self.network.leaders() {
            self.network.courier.block_on(member.driver.hand_over());
        }
    }

    /// The next start of this member is at another address.
    pub(super) fn move_member(&mut self, at: usize) {
        self.end_member(at, &Death::Killed);
        let me = &mut self.members[at].start.me;
        let port = me.http.parse::<Address>().unwrap().port();
        me.http = format!("http://localhost:{}", port + 10);
    }

    /// Asks a member for another memory limit, which evicts nothing. Returns it if the change was confirmed.
    pub(super) fn resize(&mut self, at: usize) -> Option<u64> {
        let max = LIMIT / 2 + self.random.below(LIMIT);
        let member = self.network.wires().running.get(&at).cloned()?;
        let changed = member.node.live().change_values(
            Values { max_bytes: Some(max), ..Values::default() },
            "the simulation",
            None,
        );
        let changed =
            self.network.courier.block_on(async { tokio::time::timeout(REPLACE_MAX, changed).await });
        matches!(changed, Ok(Ok(()))).then_some(max)
    }

    /// Kills a member, and discards its disk. The node next starts as a new member.
    fn lose_disk(&mut self, at: usize) {
        self.end_member(at, &Death::Killed);
        let Start { hello, me, .. } = self.members[at].start.clone();
        self.lost = Some((at, hello.id));
        let start = Start::new(Hello { id: hello.id + 100, ..hello }, me, None);
        self.members[at] = Member::new(at, start);
    }

    /// Tries once to replace the old member with the new one.
    pub(super) fn replace_lost(&mut self) {
        let Some((at, old)) = self.lost else { return };
        let leader = self.network.leaders().into_iter().next();
        let (Some(leader), true) = (leader, self.network.wires().running.contains_key(&at)) else { return };
        let replaced = leader.handlers.add(self.members[at].start.me.http.parse().unwrap(), None);
        let replaced = async { tokio::time::timeout(REPLACE_MAX, replaced).await };
        if matches!(self.network.courier.block_on(replaced), Ok(Ok(()))) {
            assert!(!leader.driver.inner().consensus.members().contains_key(&old));
            self.lost = None;
        }
    }
}
