use serde_json::json;

use super::*;
use crate::placement::{Map, Move};

/// A member of set 1 or 2. Members 1 to 3 of each vote in the east, and 4 to 6 follow in the west.
fn member(set: u64, number: u64, lsn: u64, map: &Map) -> Answer {
    let ids = || (1..=6).map(|number| 10 * set + number);
    let (id, zone) = (10 * set + number, |id| if id % 10 > 3 { "west" } else { "east" }.to_owned());
    let survivor = Survivor {
        id,
        zone: Some(zone(id)),
        data_set: set.to_string(),
        members: ids().map(|id| (id, Member { name: format!("n{id}"), ..Member::default() })).collect(),
        zones: ids().map(|id| (id, zone(id))).collect(),
        voters: ids().take(3).collect(),
        lsn,
        common: serde_json::from_value(json!({ "map": map, "keys": [], "is_protected": false })).unwrap(),
        ..Survivor::default()
    };
    (Address::new("localhost", id as u16), survivor)
}

/// Slots are on their way from set 1 to set 2.
fn moving() -> Map {
    let mut map = Map::of_one("1".to_owned(), vec![]);
    map.join("2", 1, vec![]).unwrap();
    map.plan(|_, _| true);
    map
}

fn west() -> Answers {
    [(1, 4), (1, 5), (2, 4), (2, 5)].map(|(set, number)| member(set, number, number, &moving())).into()
}

fn situation(answers: &Answers) -> Situation<'_> {
    Situation::of("west", &answers[0].1, answers).unwrap()
}

#[test]
fn each_set_keeps_its_longest_log_and_all_take_the_newest_map() {
    let mut completed = moving();
    completed.complete(completed.epoch);
    for map in [moving(), completed] {
        let answers = [west(), vec![member(2, 6, 7 << 44, &map)]].concat();
        let mut ids = 100..;
        let plans = situation(&answers).plans("new".to_owned(), || ids.next().unwrap());
        assert_eq!(plans.len(), 5);
        for (_, RecoveryPlan { set, cluster, .. }) in plans {
            let ((own, common), founder) = (cluster.unwrap(), &set.members[&set.founder]);
            assert_eq!(
                (&*founder.name, founder.base),
                (if own == 1 { "n15" } else { "n26" }, 7 + TERMS_SKIPPED)
            );
            assert_eq!(
                (&*common.map.cluster, &common.map.sets[&2].slots, common.map.moves.len()),
                ("new", &map.sets[&2].slots, 0)
            );
        }
    }
}

#[test]
fn a_recovery_is_refused_while_a_set_works_elsewhere_or_all_sets_work() {
    let refusal = |change: &dyn Fn(&mut Answers)| {
        let mut answers = west();
        change(&mut answers);
        situation(&answers).check_lost().err().unwrap_or_default()
    };
    assert_eq!(refusal(&|all| all.push(member(1, 1, 9, &moving()))), "");
    assert!(
        refusal(&|all| all.extend([1, 2].map(|at| member(2, at, 9, &moving()))))
            .contains("most of its voters")
    );
    assert!(refusal(&|all| all[1].1.primary = Some(11)).contains("n11 answers"));
    assert_eq!(refusal(&|all| all[0].1.primary = Some(14)), "", "only one set had switched");
    let both_lead = |all: &mut Answers| (all[0].1.primary, all[2].1.primary) = (Some(14), Some(24));
    assert!(refusal(&both_lead).contains("no recovery is needed"));
    assert_eq!(
        refusal(&|all| {
            both_lead(all);
            all[1].1.is_stopped = true
        }),
        "",
        "a survivor has no plan yet"
    );
}

#[test]
fn too_few_survivors_need_a_second_consent_and_the_first_set_needs_one() {
    for (left, reason) in [(0..3, "only 1 of its 3"), (0..2, "no member with data")] {
        let answers = west()[left].to_vec();
        assert!(situation(&answers).check_survivors(false).unwrap_err().contains(reason));
        assert_eq!(situation(&answers).check_survivors(true), Ok(()));
    }
    assert!(situation(&west()[2..].to_vec()).check_survivors(true).unwrap_err().contains("set 1 cannot"));
}

#[test]
fn neither_an_incomplete_copy_nor_another_cluster_takes_part() {
    let (mut copying, other) =
        (member(1, 6, 99, &moving()), Map { epoch: 99, ..Map::of_one("3".to_owned(), vec![]) });
    copying.1.defect = Some("it is loading".to_owned());
    let answers = [west(), vec![copying, member(3, 4, 99, &other)]].concat();
    assert_eq!(Vec::from_iter(situation(&answers).survivors().map(Address::port)), [14, 15, 24, 25]);
}

#[test]
fn a_repeated_recovery_skips_the_terms_that_the_interrupted_one_planned() {
    let mut answers = west();
    answers[0].1.planned_base = TERMS_SKIPPED;
    let (_, plan) = situation(&answers).plans("new".to_owned(), || 1).remove(0);
    assert_eq!(plan.set.members[&plan.id].base, 2 * TERMS_SKIPPED);
}

/// The only survivor of each set, in a zone that votes.
fn last_voters(maps: [&Map; 2]) -> Answers {
    let mut answers = vec![member(1, 4, 9, maps[0]), member(2, 4, 9, maps[1])];
    for (_, Survivor { id, zones, voters, .. }) in &mut answers {
        zones.retain(|other, _| other <= id);
        voters.insert(*id);
    }
    answers
}

fn completed() -> Map {
    let mut map = moving();
    map.complete(map.epoch);
    map
}

fn slots_of_second(answers: &Answers) -> Slots {
    situation(answers).common.unwrap().map.sets[&2].slots.clone()
}

#[test]
fn moved_slots_that_no_log_has_are_named_unless_the_move_waited_for_the_zone() {
    let (mut answers, moved) = (last_voters([&completed(), &moving()]), completed().sets[&2].slots.clone());
    assert!(situation(&answers).check_survivors(false).unwrap_err().contains(&format!("slots={moved};")));
    assert_eq!(situation(&answers).check_survivors(true), Ok(()));
    for (_, member) in &mut answers {
        member.voters.remove(&member.id);
        member.policy.voting.insert("east".to_owned());
    }
    assert_eq!((situation(&answers).check_survivors(false), slots_of_second(&answers)), (Ok(()), moved));
}

#[test]
fn a_slot_stays_with_the_only_log_that_has_its_keys() {
    let mut before = completed();
    before.join("3", 1, vec![]).unwrap();
    let (mut after, slots) = (before.clone(), before.sets[&2].slots.clone());
    after.moves.insert(1, Move { from: 2, to: 3, slots: slots.clone() });
    after.complete(1);
    let answers = [last_voters([&after, &before]), vec![member(3, 4, 9, &before)]].concat();
    assert_eq!((situation(&answers).missing.len(), slots_of_second(&answers)), (0, slots));
}

#[test]
fn a_map_in_the_tail_of_the_first_set_counts_unless_another_set_has_a_later_committed_one() {
    let (mut returning, slots) = (completed(), completed().sets[&2].slots.clone());
    returning.moves.insert(1, Move { from: 2, to: 1, slots: slots.clone() });
    let (mut in_tail, mut cancelled) = (returning.clone(), returning.clone());
    in_tail.complete(1);
    in_tail.weigh(2, 5).unwrap();
    cancelled.end(1);
    for (of_second, kept) in [(&returning, Slots::default()), (&cancelled, slots)] {
        let mut answers = last_voters([&in_tail, of_second]);
        answers[0].1.committed_epoch = Some(returning.epoch);
        assert_eq!(slots_of_second(&answers), kept);
    }
}

#[test]
fn a_tail_makes_the_founder_unless_another_ledger_has_a_later_term() {
    for (other_term, founder) in [(0, "n14"), (1, "n15")] {
        let mut answers = west();
        (answers[0].1.tail_lsn, answers[1].1.last_term) = (Some(6), other_term);
        assert_eq!(situation(&answers).report().sets[0].source.as_deref(), Some(founder));
    }
}

#[test]
fn a_member_that_has_followed_the_old_site_beyond_a_recovery_is_left_out() {
    for (founded_at, survivors) in [(4, 4), (3, 3)] {
        let mut answers = west();
        answers[1].1.founded_at = Some(founded_at);
        answers[1].1.members.values_mut().for_each(|member| member.base = TERMS_SKIPPED);
        assert_eq!(situation(&answers).survivors().count(), survivors);
    }
}
