//! Moves that cannot advance: a fault is never repaired, or the writers are faster than the link.

use emberkeep_client::internal::slot_of;
use emberkeep_storage::Condition;
use tokio::time::Instant;

use super::*;
use crate::node::{
    Node, Put,
    operations::{self, UNDO_AFTER},
};

/// A move has fewer messages than this.
const MESSAGES: u64 = 12;

async fn put(node: &Node, key: &str, value: Vec<u8>) -> bool {
    let (expiry, condition) = (Expiry::Never, Condition::Always);
    let put =
        Put { key: key.as_bytes(), value: value.into(), content_type: None, expiry, condition, level: None };
    let Ok(written) = node.put(&put).await else { return false };
    node.log().wait_for(written.barrier).await.is_ok()
}

/// Drains the third set into the second, and follows the advice of the first after a fault that lasts.
async fn end_after(fault: Fault) -> Result<(), Failure> {
    let world = World::new(0, None, &[0; 3]);
    start_in_order(&world, 3).await?;
    for cluster in world.clusters() {
        for key in 0..KEYS {
            put(&cluster.node, &key.to_string(), vec![]).await;
        }
    }
    let first = world.running(0).unwrap().0;
    let drain = [(2, 2), (3, 0)];
    first
        .decide(|it| drain.into_iter().for_each(|(set, weight)| it.map.weigh(set, weight).unwrap()))
        .await
        .unwrap();
    world.state().fault = Some(fault);
    world.state().is_final = true;
    world.state().messages = Some(0);
    until(SETTLE_MAX, "the fault", || world.state().fault.is_none()).await?;
    sleep(UNDO_AFTER + Duration::from_secs(1)).await;
    assert!(world.is_clean(), "{fault:?}");
    let stalled =
        || first.node.monitor().own_operations().into_iter().find(|it| it.stalled && it.remedy.is_some());
    until(SETTLE_MAX, "a remedy", || stalled().is_some()).await?;
    assert_eq!(stalled().unwrap().kind, operations::Kind::Shrink);
    let lost = first.node.topology().placement().unwrap().map.sets[&(fault.party as u16 + 1)].slots.clone();
    let remedy = stalled().unwrap().remedy.unwrap();
    match remedy.split(' ').collect::<Vec<_>>()[1..] {
        ["forget", set, ..] if fault.kind != Kind::CutLink => {
            first.forget(set.parse().unwrap()).await.unwrap()
        }
        ["weight", set, weight, ..] => {
            first.weigh(set.parse().unwrap(), weight.parse().unwrap()).await.unwrap()
        }
        _ => panic!("{fault:?}: {remedy}"),
    }
    until(SETTLE_MAX, &remedy, || world.is_at_rest()).await?;
    for key in (0..KEYS).map(|key| key.to_string()) {
        let is_found = world.clusters().any(|it| matches!(it.node.engine().get(&*key).wait(), Ok(Some(_))));
        let is_lost = fault.kind == Kind::Kill && lost.has(slot_of(key.as_bytes()));
        assert_ne!(is_found, is_lost, "{fault:?} key={key}");
    }
    (0..3).for_each(|at| drop(world.state().machines[at].running.take()));
    Ok(())
}

/// Kills the new set, kills the old one, and cuts the link between them.
async fn end_after_faults_at(message: u64) {
    for (party, kind) in [(1, Kind::Kill), (2, Kind::Kill), (1, Kind::CutLink)] {
        let fault = Fault { message, party, kind, is_before: false };
        end_after(fault).await.unwrap_or_else(|(_, why)| panic!("{fault:?}: {why}"));
    }
}

#[tokio::test(start_paused = true)]
async fn a_lasting_fault_during_the_copy_undoes_the_move_and_the_named_command_ends_the_drain() {
    end_after_faults_at(MESSAGES / 2).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "takes minutes: .ci/deep all_drains"]
async fn the_named_command_works_after_a_lasting_fault_at_any_message_of_a_drain() {
    for message in 1..=MESSAGES {
        end_after_faults_at(message).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_move_that_is_undone_deletes_no_key_of_the_slots_of_a_set_that_was_forgotten_meanwhile() {
    let world = World::new(0, None, &[0; 3]);
    start_in_order(&world, 3).await.unwrap();
    let [first, third] = [0, 2].map(|at| world.running(at).unwrap().0);
    let keys = || (0..KEYS).map(|key| key.to_string());
    for key in keys() {
        put(&third.node, &key, vec![]).await;
    }
    let lost = first.node.topology().placement().unwrap().map.sets[&2].slots.clone();
    drop(world.state().machines[1].running.take());
    until(SETTLE_MAX, "its silence", || !first.is_heard(2)).await.unwrap();
    world.state().piece_delay = Duration::from_secs(2);
    first.decide(|it| it.map.weigh(3, 0).unwrap()).await.unwrap();
    let copies = |it: &operations::Operation| it.kind == operations::Kind::SlotMove && it.bytes_done > 0;
    until(SETTLE_MAX, "the copy", || first.node.monitor().own_operations().iter().any(copies)).await.unwrap();
    first.forget(2).await.unwrap();
    let key = keys().find(|key| lost.has(slot_of(key.as_bytes()))).unwrap();
    assert!(put(&first.node, &key, vec![]).await);
    drop(world.state().machines[2].running.take());
    until(SETTLE_MAX, "the undo", || !first.node.monitor().own_operations().iter().any(copies))
        .await
        .unwrap();
    assert!(first.node.get(key.as_bytes()).await.unwrap().is_some());
}

#[tokio::test(start_paused = true)]
async fn a_busy_slot_moves_over_a_slow_link_and_no_write_waits_for_a_second() {
    const LEN: usize = 900;
    let world = World::new(0, None, &[0; 2]);
    start_in_order(&world, 2).await.unwrap();
    world.state().piece_delay = Duration::from_millis(150);
    let [new, old] = [0, 1].map(|at| world.running(at).unwrap().0);
    let is_served =
        |key: &String| old.node.topology().placement().unwrap().served().has(slot_of(key.as_bytes()));
    let key = (0..KEYS)
        .map(|key| key.to_string())
        .filter(is_served)
        .min_by_key(|key| slot_of(key.as_bytes()))
        .unwrap();
    new.weigh(2, 0).await.unwrap();
    let write = async |_| {
        let mut longest = Duration::ZERO;
        loop {
            let begun = Instant::now();
            if old.node.topology().throttle().covers(slot_of(key.as_bytes())) {
                old.node.topology().throttle().pass(LEN).await;
            }
            old.node.topology().wait_for_owner(slot_of(key.as_bytes())).await.unwrap();
            longest = longest.max(begun.elapsed());
            if !put(&old.node, &key, vec![0; LEN]).await {
                return longest;
            }
            sleep(Duration::from_millis(5)).await;
        }
    };
    let waits = timeout(UNDO_AFTER, futures_util::future::join_all((0..20).map(write))).await;
    let longest = waits.expect("the slot moves").into_iter().max().unwrap();
    assert!(longest < Duration::from_secs(1) && !is_served(&key), "{longest:?}");
    (0..2).for_each(|at| drop(world.state().machines[at].running.take()));
}
