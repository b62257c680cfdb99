//! What operators do after a failure, and what fails meanwhile. [`forced`](super::forced) checks its four properties after each.

use emberkeep_storage::internal::random::Random;

use super::{
    Bug,
    clients::Symptom,
    forced::{
        MACHINES,
        Outcome::{Any, Done, Fails},
        Step::{self, *},
        run,
    },
};
use crate::tests::{number, sized};

const NO_HANDOVER: &str = "does not hand over";
const RIVAL: &str = "takes writes for this data";
const STILL_ANSWERS: &str = "still answers";

/// One test for each schedule: its name, the number of sets, and the steps.
macro_rules! schedules {
    ($($name:ident: $sets:literal $steps:expr;)*) => {$(
        #[test]
        fn $name() {
            run($sets, &$steps, 0, None).unwrap();
        }
    )*};
}

const LOST_REFUSAL: [Step; 9] =
    [Restore(3, 1), Cut(3, 1), LoseRefusals, Attach(3, Done), Wait(5), Kill(1), Wait(12), Deliver, Start(1)];
const REFUSED_COPY: [Step; 5] = [Restore(3, 1), Cut(3, 1), Attach(3, Done), Wait(5), Heal];
/// The news of a copy that waits for its grant would reach the original.
const WAITING_COPY: [Step; 8] =
    [Restore(3, 1), Isolate(3), Attach(3, Done), Heal, Cut(3, 0), Wait(3), Serves(1), Heal];
/// The first set restarts, because otherwise it cancels the move of the silent set before the grant.
const MISSED_FREEZE: [Step; 11] = [
    Replica(3, 1),
    Cut(3, 1),
    HoldMove(1),
    Kill(1),
    Kill(0),
    Start(0),
    Force(3, Done),
    Wait(4),
    Deliver,
    Wait(1),
    StartsStopped(1),
];

schedules! {
    // One primary and its read replicas.
    handovers_there_and_back_lose_nothing: 1 [Replica(3, 0), Promote(3, Done), Rests(0), Promote(0, Done), Rests(3)];
    a_replica_does_not_take_over_from_a_primary_that_has_moved: 1
        [Replica(3, 0), Kill(0), Move(0, 5), Start(0), Wait(2), Promote(3, Fails(NO_HANDOVER)), Force(3, Fails(RIVAL))];
    only_force_replaces_a_lost_primary: 1
        [Replica(3, 0), Kill(0), Promote(3, Fails(NO_HANDOVER)), Force(3, Done), StartsStopped(0)];
    a_primary_that_was_cut_off_stops_when_it_hears: 1 [Replica(3, 0), Isolate(0), Force(3, Done), Serves(0), Heal, Rests(0)];
    a_sibling_tells_the_old_primary_of_a_successor_that_is_down: 1 [
        Replica(3, 0), Replica(4, 0), Kill(0), Force(3, Done), Kill(3), Kill(4), Start(4), StartsStopped(0), Start(3), Serves(3),
    ];
    a_sibling_that_was_down_learns_of_the_successor: 1
        [Replica(3, 0), Replica(4, 0), Kill(4), Kill(0), Force(3, Done), Start(4), Wait(2), Kill(3), StartsStopped(0)];
    no_replica_is_promoted_beside_its_promoted_sibling: 1
        [Replica(3, 0), Replica(4, 0), Kill(0), Force(4, Done), Force(3, Fails(RIVAL))];
    of_two_promotions_that_knew_nothing_of_each_other_one_stays: 1
        [Replica(3, 0), Replica(4, 0), Kill(0), Cut(3, 4), Force(3, Done), Force(4, Done), Heal];
    the_end_of_a_broken_chain_is_promoted_only_without_its_primary: 1
        [Replica(3, 0), Replica(4, 3), Kill(3), Force(4, Fails(RIVAL)), Kill(0), Force(4, Done), StartsStopped(0)];
    a_successor_finds_an_old_primary_that_does_not_know_its_address: 1
        [Replica(3, 0), Kill(0), Kill(3), Move(3, 5), Start(3), Force(3, Done), Start(0), Rests(0)];
    an_old_primary_finds_a_successor_at_its_own_former_address: 1
        [Replica(3, 0), Replica(4, 0), Kill(0), Force(3, Done), Kill(3), Move(3, 0), Start(3), Move(0, 5), StartsStopped(0)];
    a_handover_keeps_the_incarnation: 1
        [Replica(3, 0), Kill(0), Force(3, Done), Replica(4, 3), Promote(4, Done), Kill(3), Start(0), Start(3), Rests(0), Serves(4)];
    one_command_goes_back_to_the_old_primary: 1
        [Replica(3, 0), Kill(0), Force(3, Done), StartsStopped(0), Kill(3), Force(0, Done), StartsStopped(3), Serves(0)];

    // A later set of a cluster.
    a_handover_in_a_cluster_loses_nothing: 2 [Replica(3, 1), Promote(3, Done), Wait(2), Kill(1), Serves(3)];
    a_replica_that_the_cluster_refuses_goes_on_following: 2
        [Replica(3, 1), Cut(3, 1), Force(3, Fails(STILL_ANSWERS)), Kill(1), Wait(15), Start(1), Serves(1), Heal, Promote(3, Done)];
    a_refused_replica_does_not_take_over_at_the_next_outage: 2 [
        Replica(3, 1), Isolate(3), Force(3, Fails("until the cluster has granted")), Heal, Wait(4), Kill(1), Wait(15), Rests(3),
        Start(1), Serves(1),
    ];
    a_refused_command_succeeds_when_it_is_repeated: 2
        [Restore(3, 1), Cut(3, 1), Attach(3, Done), Wait(5), Rests(3), Kill(1), Heal, Force(3, Done), StartsStopped(1)];
    a_refusal_is_final_although_its_reply_is_lost: 2 LOST_REFUSAL;
    a_copy_that_was_refused_stops_no_one: 2 REFUSED_COPY;
    a_copy_that_waits_for_its_grant_stops_no_one: 2 WAITING_COPY;
    a_copy_is_not_attached_beside_its_original: 2 [Restore(3, 1), Attach(3, Fails(RIVAL))];
    a_replaced_set_asks_the_others_while_its_successor_and_the_first_set_are_down: 3
        [Restore(3, 1), Kill(1), Attach(3, Done), Serves(3), Wait(2), Kill(3), Kill(0), StartsStopped(1)];
    a_replaced_set_stops_at_the_address_of_its_successor: 2
        [Replica(3, 1), Kill(1), Force(3, Done), Kill(3), Move(1, 3), StartsStopped(1), Kill(1), Move(1, 1)];
    a_successor_at_the_old_address_can_be_replaced: 2
        [Restore(3, 1), Kill(1), Move(3, 1), Attach(3, Done), Serves(3), Kill(3), Move(1, 5), StartsStopped(1), Force(1, Done)];
    an_original_follows_the_successor_of_its_successor: 2
        [Replica(3, 1), Kill(1), Force(3, Done), Replica(4, 3), Kill(3), Force(4, Done), StartsStopped(1), StartsStopped(3)];
    a_successor_waits_for_the_first_set_through_restarts: 2 [
        Replica(3, 1), Kill(0), Kill(1), Force(3, Fails("until the cluster has granted")), Kill(3), StartsStopped(3), Start(0), Serves(3),
    ];
    a_successor_serves_no_slot_that_has_moved_away: 2
        [Replica(3, 1), Cut(3, 1), Weigh(0, 1, 3), Wait(5), Kill(1), Force(3, Done)];
    a_grant_cancels_a_move_whose_freeze_the_successor_has_missed: 3 MISSED_FREEZE;
    a_forgotten_set_stops_while_the_first_set_is_down: 3
        [Kill(1), Wait(6), Forget(0, 2, Done), Wait(2), Kill(0), StartsStopped(1)];
    the_replica_of_a_forgotten_set_brings_no_key_back: 2
        [Replica(3, 1), Kill(1), Wait(6), Forget(0, 2, Done), Force(3, Fails("has left the cluster")), Rests(3)];

    // The first set.
    the_other_sets_follow_a_handover_of_the_first_one: 2 [Replica(3, 0), Promote(3, Done), Wait(3), Kill(0), Weigh(3, 2, 2)];
    a_new_first_set_calls_the_others: 3 [Replica(3, 0), Kill(0), Force(3, Done), Kill(3), StartsStopped(0)];
    a_first_set_that_the_others_hear_is_not_replaced: 2 [Replica(3, 0), Cut(3, 0), Force(3, Fails(STILL_ANSWERS)), Serves(0)];
    a_new_first_set_that_was_cut_off_is_refused_when_it_meets_the_others: 2
        [Replica(3, 0), Isolate(3), Force(3, Fails("until the cluster has granted")), Heal, Wait(4), Kill(0), Wait(10), Rests(3)];
    a_new_first_set_adopts_the_sets_and_moves_that_it_has_missed: 2
        [Restore(3, 0), Grow, Wait(10), Kill(0), Attach(3, Done), Serves(3), StartsStopped(0)];
    a_new_first_set_waits_for_a_silent_set_until_that_is_given_up: 3 [
        Replica(3, 0), Kill(0), Kill(2), Force(3, Fails("until all other sets")), Forget(3, 3, Done), Serves(3), StartsStopped(2),
    ];
    a_new_first_set_that_waits_forgets_no_set_that_answers: 3 [
        Replica(3, 0), Kill(0), Kill(2), Force(3, Fails("until all other sets")), Forget(3, 2, Fails("answers")), Kill(1), Start(2),
        Wait(5), Rests(3), Start(1), Serves(3),
    ];
    a_new_first_set_and_a_fenced_copy_do_not_wait_for_each_other: 2
        [Replica(3, 0), Kill(0), StartCopy(1), Wait(1), Force(3, Done), Serves(1)];
    the_successors_of_two_lost_sets_do_not_wait_for_each_other: 3
        [Replica(3, 0), Replica(4, 1), Kill(0), Kill(1), Force(4, Any), Force(3, Done), Serves(4)];
    the_successors_of_all_sets_find_each_other_by_join: 2
        [Replica(3, 0), Replica(4, 1), Kill(0), Kill(1), Force(4, Any), Force(3, Any), Join(4, 3), Serves(3), Serves(4)];
    a_set_whose_grant_the_new_first_set_lacks_stops: 3 [
        Replica(3, 0), Restore(4, 1), Kill(3), Kill(1), Isolate(2), Attach(4, Done), Serves(4), Kill(0), Heal, Isolate(4),
        Start(1), Start(3), Force(3, Done), Heal, Rests(4),
    ];
    one_command_goes_back_to_the_old_first_set: 2
        [Replica(3, 0), Kill(0), Force(3, Done), Weigh(3, 2, 2), Wait(3), Kill(3), StartsStopped(0), Force(0, Done), StartsStopped(3)];
}

#[test]
fn the_schedules_find_planted_bugs() {
    for (bug, sets, steps, expected) in [
        (Bug::ForgottenRefusal, 2, &LOST_REFUSAL[..], Symptom::LostWrite),
        (Bug::EarlyAnnouncement, 2, &REFUSED_COPY, Symptom::NoWriter),
        (Bug::KeptMove, 3, &MISSED_FREEZE, Symptom::LostWrite),
    ] {
        let found = run(sets, steps, 0, Some(bug));
        assert!(found.as_ref().is_err_and(|(symptom, _)| *symptom == expected), "{bug:?}: {found:?}");
    }
}

/// Two read replicas and a backup, and then any faults and commands.
fn random_schedule(seed: u64) -> (usize, Vec<Step>) {
    let mut random = Random::from_seed(std::array::from_fn(|at| (seed >> (at % 8 * 8)) as u8));
    let mut below = |end: usize| random.below(end as u64) as usize;
    let (sets, may_force) = (1 + below(3), below(4) > 0);
    let (mut steps, mut backup) = (vec![Replica(3, below(sets)), Replica(4, below(sets))], None);
    if may_force && sets > 1 {
        steps.push(Restore(5, below(sets)));
        backup = Some(Attach(5, Any));
    }
    let machines = Vec::from_iter((0..sets).chain(3..MACHINES - 1));
    for _ in 0..12 {
        let [one, other] = [(); 2].map(|()| machines[below(machines.len())]);
        steps.push(match below(12) {
            0 | 1 => Kill(one),
            2 => Start(one),
            3 if one != other => Cut(one, other),
            4 => Isolate(one),
            5 => Heal,
            6 => Promote(3 + below(2), Any),
            7 | 8 if may_force => Force(if below(3) == 0 { one } else { 3 + below(2) }, Any),
            9 if backup.is_some() => backup.take().unwrap(),
            10 if sets > 1 => Weigh(0, 1 + below(sets) as u16, 1 + below(2) as u32),
            _ => Wait(1 + below(7) as u64),
        });
    }
    (sets, steps)
}

#[test]
fn random_faults_and_commands_keep_the_four_properties() {
    let first = number("EMBERKEEP_SEED").unwrap_or(1);
    for seed in first..first + number("EMBERKEEP_SEEDS").unwrap_or(sized(3, 20)) {
        let (sets, steps) = random_schedule(seed);
        run(sets, &steps, seed, None)
            .unwrap_or_else(|failure| panic!("EMBERKEEP_SEED={seed} {sets} {steps:?}: {failure:?}"));
    }
}
