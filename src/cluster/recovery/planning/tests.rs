use serde_json::json;

use super::*;
use crate::placement::Map;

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
    map.plan(|_| true);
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
fn it_is_refused_while_a_set_works_elsewhere_or_all_work() {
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
