//! One fault at a time, on a set that works:
//!
//! * While a healthy majority exists, writes resume within 5 s.
//! * While they do not, no member is healthy.
//! * A fault that all members share changes no primary.

use std::{sync::atomic::Ordering, thread, time::Duration};

use emberkeep_lockstep::elapsed;
use emberkeep_storage::Write;
use tokio::time::timeout;

use super::{Set, clients::BURST, member::Death, network::id, run_with, seeds};
use crate::{node::Status, replica_set::timing::VOTE_HOLDOFF};

const RESUME_MAX: Duration = Duration::from_secs(5);
const TELL_MAX: Duration = Duration::from_secs(10);
/// Longer than any timeout of a member, so that a false alarm would show.
const WATCHED: Duration = Duration::from_secs(6);
const POLL: Duration = Duration::from_millis(20);

#[derive(Clone, Copy, Debug)]
enum Fault {
    // The primary gives way.
    Stall,
    Slowness,
    FullDisk,
    Deafness,
    LostEntries,
    // All members are restarted at other addresses.
    Move,
    // The primary stays.
    AllSlow,
    FarAndNarrow,
    Resize,
    // No majority is left.
    MostStall,
    MostFull,
    AllCut,
    // A vote takes longer than an election timeout.
    DeathWhileAllSlow,
    // A vote takes most of an election timeout, and the candidate's own is faster.
    DeathWhileUneven,
    // The successor is dead, and the smallest majority is left, in which the old primary has the longest log.
    FailedHandOver,
    // Each takes one term, and no timeout.
    HandOvers,
}
use Fault::*;

const FAULTS: [Fault; 16] = [
    Stall,
    AllSlow,
    MostStall,
    Slowness,
    FarAndNarrow,
    MostFull,
    FullDisk,
    Resize,
    AllCut,
    Deafness,
    LostEntries,
    Move,
    DeathWhileAllSlow,
    DeathWhileUneven,
    FailedHandOver,
    HandOvers,
];

impl Set {
    fn suffer(&mut self, fault: Fault) -> Result<(), String> {
        self.until_healthy()?;
        let (old, size) = (self.leader().ok_or("no member leads")?, self.members.len());
        let most = || (0..size).filter(move |at| *at != old).take(size.div_ceil(2));
        let term = self.term();
        tracing::info!("{fault:?} primary={old}");
        self.network.bursts.notify_waiters();
        match fault {
            Stall => self.members[old].is_stalled.store(true, Ordering::Relaxed),
            Slowness => self.members[old].sync_micros.store(800_000, Ordering::Relaxed),
            FullDisk => self.members[old].fill_disk(),
            Deafness => self.network.wires().cut.extend((0..size).map(|other| (other, old))),
            LostEntries => self.network.wires().loses_entries = Some(old),
            Move => {
                (0..size).for_each(|at| self.end_member(at, &Death::Killed));
                (0..size).for_each(|at| self.move_member(at));
                self.heal()?;
            }
            AllSlow => {
                self.members.iter().for_each(|member| member.sync_micros.store(1_700_000, Ordering::Relaxed))
            }
            DeathWhileAllSlow => {
                self.members.iter().for_each(|member| member.sync_micros.store(900_000, Ordering::Relaxed));
                self.end_member(old, &Death::Killed);
            }
            DeathWhileUneven => {
                self.members.iter().for_each(|member| member.sync_micros.store(550_000, Ordering::Relaxed));
                self.members[(old + 1) % size].sync_micros.store(270_000, Ordering::Relaxed);
                // Waits until the slower members know of the faster one, and let it campaign first.
                thread::sleep(WATCHED);
                self.end_member(old, &Death::Killed);
            }
            HandOvers => {
                for round in 1..=10 {
                    self.network.wires().latency = Duration::from_millis(self.random.below(5));
                    self.network.bursts.notify_waiters();
                    thread::sleep(BURST / 2);
                    let begun = elapsed();
                    self.hand_over();
                    self.until(RESUME_MAX, "no member takes writes", |set| set.write(None))?;
                    if elapsed() - begun > VOTE_HOLDOFF || self.term() != term + round {
                        return Err(format!(
                            "handover {round} took {:?}, term={}",
                            elapsed() - begun,
                            self.term()
                        ));
                    }
                    self.until_healthy()?;
                }
            }
            FailedHandOver => {
                (1..size.div_ceil(2)).for_each(|after| self.end_member((old + after) % size, &Death::Killed));
                self.network.wires().loses_entries = Some(old);
                self.write_within(None, POLL);
                let primary = self.network.wires().running[&old].clone();
                let primary = primary.driver.inner();
                primary.data.leave();
                self.network.courier.block_on(primary.consensus.hand_over(id((old + 1) % size))).unwrap();
                self.network.wires().loses_entries = None;
            }
            FarAndNarrow => {
                let mut wires = self.network.wires();
                (wires.latency, wires.bytes_per_tick) = (Duration::from_millis(100), Some(200));
            }
            Resize => {
                let max = Some(self.resize((old + 1) % size).ok_or("a follower does not change the limit")?);
                let has_it = |set: &Set| {
                    set.network
                        .wires()
                        .running
                        .values()
                        .all(|member| member.node.storage().stats().max_bytes == max)
                };
                self.until(RESUME_MAX, "a member keeps its limit", has_it)?;
            }
            MostStall => most().for_each(|at| self.members[at].is_stalled.store(true, Ordering::Relaxed)),
            MostFull => most().for_each(|at| self.members[at].fill_disk()),
            AllCut => self
                .network
                .wires()
                .cut
                .extend((0..size).flat_map(|from| (0..size).map(move |to| (from, to)))),
        }
        if matches!(fault, FullDisk | MostFull) {
            // The log has room that it has prepared before.
            self.until(RESUME_MAX + TELL_MAX, "a full disk takes all writes", |set| {
                !set.write(None) || set.term() > term
            })?;
        }
        match fault {
            Stall | Slowness | FullDisk | Deafness | LostEntries => {
                self.until(RESUME_MAX, "no other member takes writes", |set| set.write(Some(old)))?;
            }
            Move | FailedHandOver | HandOvers => {
                self.until(RESUME_MAX, "no member takes writes", |set| set.write(None))?
            }
            DeathWhileAllSlow | DeathWhileUneven => {
                self.until(4 * TELL_MAX, "no member is elected", |set| set.write_within(None, TELL_MAX))?;
            }
            AllSlow | FarAndNarrow | Resize => {
                thread::sleep(WATCHED);
                self.until(TELL_MAX, "no write commits", |set| set.write_within(None, TELL_MAX))?;
                if self.term() != term || self.leader() != Some(old) {
                    return Err(format!("the primary has changed, term={term} now={}", self.term()));
                }
            }
            MostStall | MostFull | AllCut => {
                let tells = |set: &Set| {
                    let running = set.network.wires().running.clone();
                    running.values().all(|member| {
                        member.node.log().set_view().trouble.is_some()
                            && member.node.monitor().health().status != Status::Ok
                    })
                };
                self.until(TELL_MAX, "a member is healthy while nothing commits", tells)?;
                self.heal()?;
                self.until(RESUME_MAX, "writes do not resume", |set| set.write(None))?;
            }
        }
        self.heal()?;
        self.until_healthy()
    }

    fn until_healthy(&self) -> Result<(), String> {
        self.until(RESUME_MAX + TELL_MAX, "the set is not healthy", |set| set.is_healthy() && set.write(None))
    }

    /// Waits until `holds`.
    pub(super) fn until(
        &self,
        within: Duration,
        otherwise: &str,
        holds: impl Fn(&Set) -> bool,
    ) -> Result<(), String> {
        let end = elapsed() + within;
        loop {
            self.check()?;
            let has_held = holds(self);
            if elapsed() > end {
                let running = self.network.wires().running.clone();
                let views: Vec<_> = running.values().map(|member| member.node.log().set_view()).collect();
                return Err(format!("{otherwise} after {within:?}: {views:#?}"));
            }
            if has_held {
                return Ok(());
            }
            thread::sleep(POLL);
        }
    }

    pub(super) fn term(&self) -> u64 {
        self.network
            .wires()
            .running
            .values()
            .map(|member| member.driver.inner().consensus.term())
            .max()
            .unwrap_or(0)
    }

    fn is_healthy(&self) -> bool {
        let running = self.network.wires().running.clone();
        running.values().all(|member| {
            member.node.monitor().health().status == Status::Ok
                && member.node.monitor().readiness().refusal.is_none()
        })
    }

    /// Whether a member other than `except` commits a write at once.
    fn write(&self, except: Option<usize>) -> bool {
        self.write_within(except, Duration::from_secs(1))
    }

    fn write_within(&self, except: Option<usize>, within: Duration) -> bool {
        let running = self.network.wires().running.clone();
        let leaders =
            running.iter().filter(|(at, member)| Some(**at) != except && member.handlers.leads().is_some());
        leaders.into_iter().any(|(_, member)| {
            let Ok(put) = member.node.engine().put("probe", Write::new(&[7; 4000])) else { return false };
            matches!(self.network.courier.block_on(async { timeout(within, put).await }), Ok(Ok(_)))
        })
    }
}

#[test]
#[ignore = "many seeds: .ci/run sets"]
fn writes_resume_while_a_majority_is_healthy_and_otherwise_health_says_so() {
    // A short run also needs a seed for each fault.
    let (all, share) = (seeds::many(1), seeds::many(4));
    let end = (all.start + FAULTS.len() as u64).clamp(share.end, all.end);
    seeds::check(all.start..end, |seed| {
        let fault = FAULTS[seed as usize % FAULTS.len()];
        run_with(seed, None, id, |set| set.suffer(fault).map_err(|why| format!("{fault:?}: {why}")))
    });
}
