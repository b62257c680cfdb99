//! One wrong clock does not become the time of the set.

use emberkeep_storage::{Expiry, Lsn};
use futures_util::FutureExt;

use super::*;
use crate::{
    replica_set::raft::Data,
    replication::{follower::Follower, record::Record},
};

const HOUR: Duration = Duration::from_millis(HOUR_MS as u64);

impl Set {
    fn engine(&self, at: usize) -> Engine {
        self.network.wires().running[&at].node.engine().clone()
    }

    /// Writes a key with a TTL, and kills all members. Returns a smallest majority, which can elect only its first member.
    fn kill_all(&mut self) -> Vec<usize> {
        let (primary, size) = (self.leader().unwrap(), self.members.len());
        let node = self.network.wires().running[&primary].node.clone();
        let write = Write { expiry: Expiry::In(HOUR / 2), ..Write::new(b"1") };
        node.engine().put("session", write).unwrap().wait().unwrap();
        let others = || (0..size).filter(move |at| *at != primary);
        others().for_each(|at| self.end_member(at, &Death::Killed));
        let mut barrier = AckBarrier::default();
        node.engine().put("longest log", Write::new(b"1")).unwrap().defer(&mut barrier);
        self.network.courier.block_on(node.log().wait_for_own_disk(barrier)).unwrap();
        self.end_member(primary, &Death::Killed);
        [primary].into_iter().chain(others().take(size / 2)).collect()
    }

    fn start_with_clock(&mut self, at: usize, wrong_ms: i64) {
        self.members[at].clock.0.store(wrong_ms, Ordering::Relaxed);
        self.start(at).unwrap();
    }

    fn expect_session(mut self) {
        self.settle().unwrap();
        let session = self.engine(self.leader().unwrap()).get("session").wait().unwrap();
        self.end().unwrap();
        assert!(session.is_some(), "it has expired early");
    }
}

#[test]
fn a_new_leader_does_not_adopt_its_fast_clock_while_its_time_queries_are_lost() {
    on_settled_set(3, |mut set| {
        let majority = set.kill_all();
        set.network.wires().time_queries_to_lose.insert(majority[0], 2 * set.members.len());
        set.start_with_clock(majority[0], HOUR_MS);
        majority[1..].iter().for_each(|at| set.start(*at).unwrap());
        set.settle().unwrap();
        assert_eq!(set.leader(), Some(majority[0]));
        set.expect_session();
    });
}

#[test]
fn a_clock_that_was_corrected_before_the_election_counts_as_right() {
    on_settled_set(4, |mut set| {
        let majority = set.kill_all();
        set.network.wires().faulty = 100;
        for at in majority {
            set.start_with_clock(at, HOUR_MS);
            set.members[at].clock.0.store(0, Ordering::Relaxed);
        }
        set.network.wires().faulty = 0;
        set.expect_session();
    });
}

#[test]
fn the_first_report_replaces_a_fast_clock_but_does_not_go_behind_the_log() {
    on_settled_set(5, |mut set| {
        let at = set.kill_all()[0];
        set.start_with_clock(at, HOUR_MS);
        let engine = set.engine(at);
        // Makes the fast time the floor, as the MANIFEST of an earlier release can.
        engine.set_time(engine.now(), Duration::ZERO).unwrap();
        let data = set.network.wires().running[&at].driver.inner().data.clone();
        data.set_time(0, Duration::MAX);
        let (logged, now) = (engine.last_frame_at(), engine.now());
        set.end().unwrap();
        assert!((logged..logged.after(HOUR / 2)).contains(&now), "logged={logged} now={now}");
    });
}

/// A new leader serves copies before it knows the time of the set.
#[test]
fn a_member_does_not_take_the_time_from_the_source_of_a_copy() {
    on_settled_set(6, |mut set| {
        let at = set.kill_all()[1];
        set.start(at).unwrap();
        let engine = set.engine(at);
        let fast = engine.now().after(HOUR);
        Follower::new(engine.clone()).take(Record::Position(Lsn::ZERO, fast, Duration::ZERO)).unwrap();
        let now = engine.now();
        set.end().unwrap();
        assert!(fast.since(now) > HOUR / 2);
    });
}

/// Heartbeats do not correct a follower whose clock runs fast. As the next primary it would expire entries early.
#[test]
fn a_follower_that_runs_ahead_returns_to_the_time_of_its_primary() {
    on_settled_set(1, |mut set| {
        let running = set.network.wires().running.clone();
        let spread_ms = || {
            let times: Vec<u64> = running.values().map(|member| member.node.engine().now().0).collect();
            times.iter().max().unwrap() - times.iter().min().unwrap()
        };
        // Twice, because a follower must keep asking.
        for _ in 0..2 {
            let hurry = |engine: &Engine| {
                engine.set_time(engine.now().after(Duration::from_secs(3600)), Duration::ZERO)
            };
            assert!(
                running.values().any(|member| hurry(member.node.engine()).is_ok()),
                "only a primary refuses"
            );
            let end = elapsed() + SETTLE_MAX;
            while spread_ms() > 1000 {
                assert!(elapsed() < end, "the members differ by {} ms", spread_ms());
                thread::sleep(Duration::from_millis(50));
            }
        }
        set.end().unwrap();
    });
}

#[test]
fn every_member_warns_of_a_wrong_clock_until_it_is_corrected() {
    on_settled_set(7, |mut set| {
        let running = set.network.wires().running.clone();
        for wrong_ms in [HOUR_MS, 0, -HOUR_MS] {
            for (at, member) in set.members.iter().enumerate() {
                member.clock.0.store(if at == 0 { wrong_ms } else { 0 }, Ordering::Relaxed);
            }
            let end = elapsed() + SETTLE_MAX;
            for member in running.values() {
                let health = || format!("{:?}", member.node.monitor().health());
                while health().contains("synchronise the system clocks") != (wrong_ms != 0) {
                    assert!(elapsed() < end, "wrong_ms={wrong_ms} {}", health());
                    thread::sleep(Duration::from_millis(50));
                }
            }
        }
        set.end().unwrap();
    });
}

#[test]
fn a_restart_after_all_clocks_were_set_forward_expires_nothing() {
    on_settled_set(8, |mut set| {
        let primary = set.leader().unwrap();
        let node = set.network.wires().running[&primary].node.clone();
        let lag_after = |is_set: &dyn Fn(usize) -> bool| {
            for (at, member) in set.members.iter().enumerate() {
                member.clock.0.store(if is_set(at) { HOUR_MS } else { 0 }, Ordering::Relaxed);
            }
            let (end, differ) = (elapsed() + SETTLE_MAX, !(0..set.members.len()).all(is_set));
            while !node
                .log()
                .set_view()
                .quorum_skews
                .is_some_and(|skews| skews.iter().all(|skew| (skew.span() > HOUR / 2) == differ))
            {
                assert!(elapsed() < end, "the clocks are not compared");
                thread::sleep(Duration::from_millis(50));
            }
            set.network.courier.block_on(node.config().store_clock_lag()).unwrap();
            node.config().clock_lag().span()
        };
        let write = Write { expiry: Expiry::In(HOUR / 2), ..Write::new(b"1") };
        node.engine().put("session", write).unwrap().wait().unwrap();
        assert_eq!(lag_after(&|at| at == primary), Duration::ZERO, "one clock proves nothing");
        let end = elapsed() + SETTLE_MAX;
        while lag_after(&|_| true) < HOUR / 2 {
            assert!(elapsed() < end, "the lag is not stored");
            thread::sleep(Duration::from_millis(50));
        }
        drop(node);
        set.kill_all().into_iter().for_each(|at| set.start_with_clock(at, HOUR_MS));
        set.expect_session();
    });
}

#[test]
fn a_stopping_follower_waits_for_the_primary_to_store_a_change_of_its_clock() {
    on_settled_set(9, |mut set| {
        let follower = (set.leader().unwrap() + 1) % set.members.len();
        let node = set.network.wires().running[&follower].node.clone();
        for ahead_ms in [-HOUR_MS, HOUR_MS] {
            set.members[follower].clock.0.store(ahead_ms, Ordering::Relaxed);
            let flushed =
                set.network.courier.block_on(async { node.config().flush_clock_lag().now_or_never() });
            assert_eq!(flushed.is_none(), ahead_ms > 0);
        }
        set.end().unwrap();
    });
}
