//! Whole clusters in one process, over simulated disks, and in simulated time: keys move between the sets while clients write
//! and read, and one fault happens at a chosen message.
//!
//! What must hold, whatever fails: for each key there is one order of all operations that explains every answer, and no version
//! names two writes. In the end every slot has an owner, the slots are spread evenly, and nothing is left of the moves.
//!
//! The sets have one node each: how several nodes of a set agree is tested in `replica_set::tests::simulation`.

mod clients;
mod forced;
mod schedules;
mod stalls;
mod wire;
mod world;
mod zones;

use std::{
    panic::catch_unwind,
    sync::{Arc, Mutex, atomic::Ordering},
    time::Duration,
};

use emberkeep_client::internal::SLOTS;
use emberkeep_storage::{Expiry, Write, internal::random::Random};
use tokio::time::{sleep, timeout};

pub(super) use self::world::Bug;
use self::{
    clients::{Clients, Failure, KEYS, Symptom},
    world::{Fault, Kind, World},
};
use crate::{
    tests::{number, sized},
    tool::crash_test::history::{Ask, KeyId},
};

/// The cluster recovers within this time.
const SETTLE_MAX: Duration = Duration::from_secs(120);
/// Three parties and four kinds, before the message and after it.
const FAULTS_PER_MESSAGE: u64 = 24;

/// What moves the slots.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Change {
    /// A third set joins.
    Growth,
    /// The third set leaves.
    Shrink,
}

/// Returns the number of messages since the change has begun. A run whose fault never happens fails.
fn run(change: Change, seed: u64, fault: Option<Fault>, bug: Option<Bug>) -> Result<u64, Failure> {
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build().unwrap();
    runtime.block_on(async {
        let world = World::new(seed, bug, &[0; 3]);
        world.state().fault = fault;
        let (before, after) = if change == Change::Growth { (2, 3) } else { (3, 2) };
        let clients = Clients::new(world.clone());
        start_in_order(&world, before).await?;
        let mut random = Random::from_seed(std::array::from_fn(|at| (seed >> (at % 8 * 8)) as u8));
        let working: Vec<_> = (0..4)
            .map(|_| {
                let seeds = std::array::from_fn(|_| random.next_u64() as u8);
                tokio::spawn(clients.clone().work(Random::from_seed(seeds)))
            })
            .collect();
        sleep(Duration::from_millis(500)).await;
        match change {
            Change::Growth => world.start(2),
            Change::Shrink => world.running(0).unwrap().0.weigh(3, 0).await.unwrap(),
        }
        world.state().messages = Some(0);
        // The sets keep reporting to each other, so the message of the fault comes even if the moves of this run need fewer.
        until(SETTLE_MAX, "the fault", || world.state().fault.is_none()).await?;
        settle(&world, after).await?;
        clients.are_done.store(true, Ordering::Relaxed);
        for client in working {
            client.await.unwrap();
        }
        for key in 0..KEYS as KeyId {
            let read = async {
                while !clients.ask(key, Ask::Get, 0).await {
                    sleep(Duration::from_millis(10)).await;
                }
            };
            timeout(SETTLE_MAX, read)
                .await
                .map_err(|_| (Symptom::Unfinished, format!("key {key} cannot be read")))?;
        }
        let messages = world.state().messages.unwrap();
        clients.check()?;
        until(SETTLE_MAX, "the end of the moves", || world.clusters().count() == 3 && world.is_at_rest())
            .await?;
        (0..3).for_each(|at| drop(world.state().machines[at].running.take()));
        Ok(messages)
    })
}

async fn until(within: Duration, what: &str, mut holds: impl FnMut() -> bool) -> Result<(), Failure> {
    let held = async {
        while !holds() {
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(within, held).await.map_err(|_| (Symptom::Unfinished, format!("timed out waiting for {what}")))
}

/// Starts this many sets, so that each has the number of its machine plus one, and waits until they have their shares.
async fn start_in_order(world: &Arc<World>, sets: usize) -> Result<(), Failure> {
    for at in 0..sets {
        world.start(at);
        let has_joined =
            || world.running(at).unwrap().0.node.topology().placement().is_none_or(|it| !it.is_awaited());
        until(SETTLE_MAX, "a join", has_joined).await?;
    }
    settle(world, sets).await
}

/// Waits until the slots are spread over this number of sets, and all of them know it.
async fn settle(world: &World, sets: usize) -> Result<(), Failure> {
    let fair = usize::from(SLOTS) / sets;
    let epoch = |at: usize| {
        let placement = world.running(at)?.0.node.topology().placement()?;
        let counts: Vec<usize> = placement.map.sets.values().map(|set| set.slots.len()).collect();
        let is_spread =
            counts.len() == sets && counts.iter().all(|count| count.abs_diff(fair) <= fair / 20 + 1);
        (is_spread && placement.map.moves.is_empty()).then_some(placement.map.epoch)
    };
    let settled = async {
        while epoch(0).is_none() || (1..sets).any(|at| epoch(at) != epoch(0)) {
            sleep(Duration::from_millis(10)).await;
        }
    };
    let seen = || {
        let seen = |at| {
            let placement = world.running(at)?.0.node.topology().placement()?;
            let sets: Vec<usize> = placement.map.sets.values().map(|set| set.slots.len()).collect();
            let moves: Vec<_> =
                placement.map.moves.iter().map(|(id, listed)| (*id, listed.from, listed.to)).collect();
            Some((placement.own, placement.map.epoch, sets, moves, placement.frozen.clone()))
        };
        (0..sets).map(seen).collect::<Vec<_>>()
    };
    timeout(SETTLE_MAX, settled)
        .await
        .map_err(|_| (Symptom::Unfinished, format!("the slots are not spread: {:?}", seen())))
}

/// The fault with this number: each party, each kind, and each message, before and after it.
fn fault(number: u64) -> Fault {
    let kind = [Kind::Kill, Kind::PowerCut, Kind::CutOff, Kind::CutLink][(number / 3 % 4) as usize];
    Fault {
        party: (number % 3) as usize,
        kind,
        is_before: (number / 12).is_multiple_of(2),
        message: 1 + number / FAULTS_PER_MESSAGE,
    }
}

/// The number of faults that fit into an undisturbed run.
fn fault_count(change: Change, seed: u64) -> u64 {
    let messages = run(change, seed, None, None)
        .unwrap_or_else(|(_, why)| panic!("EMBERKEEP_SEED={seed}, without a fault: {why}"));
    assert!(messages > 30, "{messages}");
    messages * FAULTS_PER_MESSAGE
}

/// Runs pairs of a seed and a fault number on all cores, until one fails.
fn check_cases(change: Change, cases: impl IntoIterator<Item = (u64, u64)>) {
    let left = Mutex::new(Vec::from_iter(cases));
    let work = || {
        for (seed, case) in std::iter::from_fn(|| left.lock().unwrap().pop()) {
            let why = match catch_unwind(|| run(change, seed, Some(fault(case)), None)) {
                Ok(Ok(_)) => continue,
                Ok(Err((_, why))) => why,
                Err(_) => "the run panicked".to_owned(),
            };
            left.lock().unwrap().clear();
            panic!(
                "{change:?} {:?}: {why}\nreplay: EMBERKEEP_SEED={seed} EMBERKEEP_CASE={case} \
                 cargo test --workspace --lib at_any_message_of_a_ -- --ignored",
                fault(case)
            );
        }
    };
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    std::thread::scope(|scope| (0..threads).for_each(|_| drop(scope.spawn(work))));
}

#[test]
fn no_write_is_lost_when_a_set_fails_at_sampled_messages_of_a_move() {
    let first = number("EMBERKEEP_SEED").unwrap_or(1);
    for change in [Change::Growth, Change::Shrink] {
        let all = fault_count(change, 0);
        // A prime spreads the samples over all messages.
        check_cases(change, (first..first + sized(3, 8)).map(|seed| (seed, seed * 7927 % all)));
    }
}

#[test]
#[ignore = "takes minutes: .ci/deep all_moves"]
fn no_write_is_lost_when_a_set_fails_at_any_message_of_a_move() {
    check_all(Change::Growth);
}

#[test]
#[ignore = "takes minutes: .ci/deep all_drains"]
fn no_write_is_lost_when_a_set_fails_at_any_message_of_a_drain() {
    check_all(Change::Shrink);
}

/// Each fault has a workload of its own. `EMBERKEEP_CASE` runs one fault.
///
/// Blocking jobs run on real threads, so a replay may need several attempts.
fn check_all(change: Change) {
    let seed = number("EMBERKEEP_SEED").unwrap_or(1);
    if let Some(case) = number("EMBERKEEP_CASE") {
        return check_cases(change, [(seed, case)]);
    }
    let all = fault_count(change, seed);
    println!("EMBERKEEP_SEED={seed}: {all} faults");
    check_cases(change, (0..all).map(|case| (seed + case, case)));
}

#[test]
#[ignore = "takes minutes: .ci/deep self_checks"]
fn the_simulation_finds_planted_bugs() {
    for (bug, expected) in [
        (Bug::NotNumbered, Symptom::AmbiguousVersion),
        (Bug::NotFrozen, Symptom::LostWrite),
        (Bug::NotDropped, Symptom::RevivedKey),
    ] {
        let fault = |seed| match bug {
            // Any will do.
            Bug::NotNumbered => fault(seed * 7919 % 3000),
            // The new set is killed while it copies.
            _ => Fault { party: 2, kind: Kind::Kill, is_before: true, message: 4 + seed },
        };
        let found = (0..60).find(|&seed| {
            run(Change::Growth, seed, Some(fault(seed)), Some(bug)).is_err_and(|(symptom, why)| {
                println!("{bug:?} seed={seed} {symptom:?}: {:.200}", why.lines().next().unwrap_or_default());
                symptom == expected
            })
        });
        let seed = found.unwrap_or_else(|| panic!("{bug:?} never causes {expected:?}"));
        run(Change::Growth, seed, Some(fault(seed)), None).expect("the same run passes without the bug");
    }
}

#[tokio::test(start_paused = true)]
async fn a_moved_key_keeps_its_ttl_whatever_the_clocks_say() {
    const TTL: Duration = Duration::from_secs(3600);
    for skew_ms in [0, 86_400_000, -86_400_000] {
        let world = World::new(0, None, &[0, skew_ms]);
        (0..2).for_each(|at| world.start(at));
        let [old, new] = [0, 1].map(|at| world.running(at).unwrap().0.node.engine().clone());
        let (keys, deadline) = ((0..KEYS).map(|key| key.to_string()), old.now().after(TTL));
        for key in keys.clone() {
            old.put(&*key, Write { expiry: Expiry::At(deadline), ..Write::new(b"v") })
                .unwrap()
                .wait()
                .unwrap();
        }
        settle(&world, 2).await.unwrap();
        let moved: Vec<_> = keys.filter_map(|key| new.get(&*key).wait().ok()).collect();
        assert!(!moved.is_empty());
        for entry in moved {
            let found = entry.expect("it has not expired").deadline().unwrap();
            let error_ms = found.0.abs_diff(deadline.0.saturating_add_signed(skew_ms));
            assert!(error_ms <= if skew_ms == 0 { 0 } else { 50 }, "skew_ms={skew_ms} error_ms={error_ms}");
        }
        (0..2).for_each(|at| drop(world.state().machines[at].running.take()));
    }
}

#[tokio::test(start_paused = true)]
async fn a_read_replica_does_not_gossip_in_the_name_of_its_primary() {
    let world = World::new(1, None, &[0; 3]);
    start_in_order(&world, 2).await.unwrap();
    let (second, _) = world.running(1).unwrap();
    assert!(second.nodes().unwrap().0.is_some());
    second.node.engine().demote().unwrap();
    assert_eq!(second.nodes().unwrap().0, None);
    (0..2).for_each(|at| drop(world.state().machines[at].running.take()));
}
