use std::collections::BTreeMap;

use emberkeep_client::internal::{Address, SLOTS};
use proptest::prelude::*;

use super::*;

fn counts(weights: &BTreeMap<u16, u32>, owners: &[u16]) -> BTreeMap<u16, usize> {
    let count = |set: u16| owners.iter().filter(|owner| **owner == set).count();
    weights.keys().map(|set| (*set, count(*set))).collect()
}

/// Each set has at most 105 % of its fair share.
fn check_balance(weights: &BTreeMap<u16, u32>, owners: &[u16]) {
    let total: u32 = weights.values().sum();
    for (set, count) in counts(weights, owners) {
        let fair = f64::from(weights[&set]) * f64::from(SLOTS) / f64::from(total);
        assert!(count as f64 <= fair * 1.05 + 1.0, "set={set} count={count} fair={fair}");
    }
}

fn moved(before: &[u16], after: &[u16]) -> f64 {
    before.iter().zip(after).filter(|(before, after)| before != after).count() as f64
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(crate::tests::sized(12, 60)))]

    /// Sets join and leave, one after the other.
    #[test]
    fn slots_are_spread_by_weight_and_few_move(changes in proptest::collection::vec((0u16..12, 0u32..4), 1..12)) {
        let mut weights = BTreeMap::from([(FIRST, 1)]);
        let mut owners = vec![FIRST; usize::from(SLOTS)];
        for (set, weight) in changes {
            if set == FIRST {
                continue;
            }
            let before = weights.clone();
            match weight {
                0 => drop(weights.remove(&set)),
                weight => drop(weights.insert(set, weight)),
            }
            let next = target(&weights, &owners);
            check_balance(&weights, &next);
            // Ideally only the gains of the shares move. 10 % more are allowed, because the shares were not exact.
            let share = |weights: &BTreeMap<u16, u32>, set: &u16| {
                let total: u32 = weights.values().sum();
                f64::from(weights.get(set).copied().unwrap_or(0)) / f64::from(total)
            };
            let all = before.keys().chain(weights.keys()).collect::<BTreeSet<_>>();
            let gains = all.into_iter().map(|set| (share(&weights, set) - share(&before, set)).max(0.0));
            let ideal = gains.sum::<f64>() * f64::from(SLOTS);
            prop_assert!(moved(&owners, &next) <= ideal * 1.1 + f64::from(SLOTS) * 0.05, "{ideal}");
            prop_assert_eq!(&target(&weights, &next), &next, "then nothing moves any more");
            owners = next;
        }
    }
}

#[test]
fn a_set_that_joins_takes_its_fair_share_and_nothing_else_moves() {
    let mut weights = BTreeMap::from([(FIRST, 1)]);
    let mut owners = vec![FIRST; usize::from(SLOTS)];
    for set in 2..=30 {
        weights.insert(set, 1);
        let next = target(&weights, &owners);
        let ideal = f64::from(SLOTS) / f64::from(set);
        assert!(moved(&owners, &next) <= ideal * 1.1, "set={set} moved={}", moved(&owners, &next));
        assert!(counts(&weights, &next)[&set] as f64 >= ideal * 0.95 - 1.0);
        let ranges = 1 + next.windows(2).filter(|pair| pair[0] != pair[1]).count();
        assert!(ranges <= 200 * usize::from(set), "set={set} ranges={ranges}");
        owners = next;
    }
}

#[test]
fn slots_as_text_are_read_back() {
    let slots: Slots = [0, 1, 2, 7, 16_383].into_iter().collect();
    assert_eq!(slots.to_string(), "0-2,7,16383");
    assert_eq!("0-2,7,16383".parse(), Ok(slots));
    assert_eq!("".parse(), Ok(Slots::default()));
    assert_eq!("0-16383".parse(), Ok(Slots::all()));
    for wrong in ["16384", "5-3", "a", "1-2-3", "-1"] {
        assert!(wrong.parse::<Slots>().is_err(), "{wrong}");
    }
}

fn cluster_of_two() -> Map {
    let mut map = Map::of_one("a".to_owned(), vec![]);
    assert_eq!(map.join("b", 1, vec![]), Ok(2));
    map
}

/// Carries out all moves.
fn settle(map: &mut Map) {
    for _ in 0..200 {
        map.plan(|_, _| true);
        let under_way: Vec<u64> = map.moves.keys().copied().collect();
        if under_way.is_empty() {
            return;
        }
        under_way.into_iter().for_each(|id| assert!(map.complete(id)));
    }
    panic!("the moves do not end");
}

#[test]
fn a_cluster_spreads_its_slots_by_small_moves_and_a_set_without_weight_leaves() {
    let mut map = cluster_of_two();
    assert_eq!(map.join("b", 1, vec![]), Ok(2), "once is enough");
    settle(&mut map);
    assert_eq!([1, 2].map(|set| map.sets[&set].slots.len()), [8192, 8192]);
    map.join("c", 2, vec![]).unwrap();
    settle(&mut map);
    assert_eq!([1, 2, 3].map(|set| map.sets[&set].slots.len()), [4096, 4096, 8192]);
    assert!(map.weigh(1, 0).is_err() && map.weigh(9, 1).is_err() && map.weigh(2, 101).is_err());
    map.weigh(3, 0).unwrap();
    settle(&mut map);
    assert_eq!([1, 2].map(|set| map.sets[&set].slots.len()), [8192, 8192]);
    assert!(!map.sets.contains_key(&3));
    assert_eq!(map.join("c", 1, vec![]), Ok(4), "its number is not used again");
}

#[test]
fn a_slot_has_one_owner_at_every_step_of_a_move_and_whatever_a_set_has_heard() {
    let mut first = Placement { own: 1, map: cluster_of_two(), frozen: BTreeSet::new() };
    let mut other = Placement { own: 2, ..first.clone() };
    let owners = |first: &Placement, other: &Placement| {
        let (one, two) = (first.served(), other.served());
        assert!(one.is_disjoint(&two));
        (one.len(), two.len())
    };
    first.map.plan(|_, _| true);
    let (id, slots) = first.map.moves.iter().map(|(id, listed)| (*id, listed.slots.clone())).next().unwrap();
    let slot = slots.iter().next().unwrap();
    assert_eq!(owners(&first, &other), (16_384, 0));
    assert!(!other.freeze(id), "it does not know the move, and does not have the slots");
    other.adopt(first.map.clone());
    assert!(first.freeze(id) && first.is_changing() && other.is_changing());
    assert_eq!(owners(&first, &other), (16_384 - 2048, 0));
    assert_eq!(first.owner(slot), Owner::Undecided);
    // The move is ended, and another one completed.
    let mut ended = first.clone();
    assert!(ended.map.end(id) && !ended.map.complete(id));
    assert_eq!((owners(&ended, &other), ended.owner(slot)), ((16_384, 0), Owner::Own));
    assert!(first.map.complete(id) && !first.map.end(id));
    assert_eq!(owners(&first, &other), (16_384 - 2048, 0), "no set serves them until the other set knows");
    assert!(matches!(first.owner(slot), Owner::Other(2, _)));
    other.adopt(first.map.clone());
    assert_eq!(owners(&first, &other), (16_384 - 2048, 2048));
}

fn slots(text: &str) -> Slots {
    text.parse().unwrap()
}

fn nodes(count: u16) -> Vec<Advertised> {
    (0..count).map(|at| Advertised { http: Address::new("localhost", 8000 + at), resp: None }).collect()
}

const MOVE: u64 = 5;

/// Four sets. Slots 10 to 14 are on their way from the second to the third.
fn moving() -> Map {
    let mut map = cluster_of_two();
    assert_eq!(["c", "d"].map(|name| map.join(name, 1, vec![])), [Ok(3), Ok(4)]);
    for (set, text) in map.sets.values_mut().zip(["30-16383", "10-19", "20-29", "0-9"]) {
        set.slots = slots(text);
    }
    Map { epoch: MOVE, moves: [(MOVE, Move { from: 2, to: 3, slots: slots("10-14") })].into(), ..map }
}

fn view_of(own: u16) -> Placement {
    Placement { own, map: moving(), frozen: BTreeSet::new() }
}

type Change = fn(&mut Map);

#[test]
fn a_set_adopts_no_map_that_is_inconsistent_or_foreign() {
    let faults: [(&str, Change); 8] = [
        ("another cluster", |map| map.cluster = "other".to_owned()),
        ("a huge epoch", |map| map.epoch = 1 << 60),
        ("two owners", |map| map.sets.get_mut(&4).unwrap().slots = slots("0-10")),
        ("no first set", |map| drop(map.sets.remove(&FIRST))),
        ("no old set", |map| drop(map.sets.remove(&2))),
        ("no new set", |map| drop(map.sets.remove(&3))),
        ("a future move", |map| drop(map.moves.insert(map.epoch + 1, map.moves[&MOVE].clone()))),
        ("too many sets", |map| {
            let empty = Set { slots: Slots::default(), ..map.sets[&4].clone() };
            map.sets.extend((5..=101).map(|number| (number, empty.clone())));
        }),
    ];
    let newer = Map { epoch: MOVE + 1, ..moving() };
    for (name, fault) in faults {
        let mut map = newer.clone();
        fault(&mut map);
        assert!(!view_of(2).accepts(&map), "{name}");
    }
    assert!(view_of(2).accepts(&newer));
}

/// Other sets ignore a changed map that has the old epoch.
#[test]
fn the_epoch_rises_exactly_when_the_map_changes() {
    let changes: [(bool, Change); 15] = [
        (true, |map| drop(map.join("e", 1, vec![]))),
        (true, |map| drop(map.weigh(2, 100))),
        (true, |map| drop(map.forget(4))),
        (true, |map| map.report(2, nodes(20))),
        (true, |map| map.plan(|_, _| true)),
        (true, |map| assert!(map.complete(MOVE))),
        (true, |map| assert!(map.end(MOVE))),
        (true, |map| map.restart(MOVE)),
        (false, |map| map.weigh(2, 1).unwrap()),
        (false, |map| assert!(map.forget(FIRST).is_err() && map.forget(9).unwrap_err().contains("number=9"))),
        (false, |map| map.report(2, vec![])),
        (false, |map| map.report(2, nodes(21))),
        (false, |map| map.plan(|from, to| from != 4 && to != 4)),
        (false, |map| assert!(!map.end(1) && !map.complete(1))),
        (false, |map| map.restart(1)),
    ];
    for (row, (is_change, change)) in changes.into_iter().enumerate() {
        let mut map = moving();
        change(&mut map);
        assert_eq!(map.epoch, MOVE + u64::from(is_change), "row={row}");
        assert_eq!(Map { epoch: MOVE, ..map } != moving(), is_change, "row={row}");
    }
}

#[test]
fn a_set_joins_only_within_the_limits() {
    let mut map = cluster_of_two();
    assert!(map.join(&"x".repeat(65), 1, vec![]).is_err() && map.join("x", 1, nodes(21)).is_err());
    assert_eq!(map.join(&"x".repeat(64), 1, nodes(20)), Ok(3));
    assert!(map.nodes(3) == nodes(20) && map.nodes(4).is_empty());
    (4..=100).for_each(|set| assert_eq!(map.join(&set.to_string(), 1, vec![]), Ok(set)));
    assert!(map.join("x", 1, vec![]).is_err() && map.is_sound());
}

#[test]
fn a_forgotten_set_loses_its_moves_and_the_first_set_gets_its_slots() {
    for (set, slot, moves) in [(2, 10, 0), (3, 20, 0), (4, 0, 1)] {
        let mut map = moving();
        map.forget(set).unwrap();
        assert_eq!((map.owner(slot).unwrap().0, map.moves.len()), (FIRST, moves), "set={set}");
    }
}

#[test]
fn a_drained_set_stays_while_slots_are_on_their_way_to_it() {
    let mut map = moving();
    for set in map.sets.values_mut().skip(2) {
        (set.weight, set.slots) = (0, Slots::default());
    }
    map.plan(|_, _| false);
    assert_eq!((map.epoch, Vec::from_iter(map.sets.into_keys())), (MOVE + 1, vec![1, 2, 3]));
}

#[test]
fn only_the_old_set_freezes_a_move_and_only_the_new_one_expects_it() {
    let roles =
        [2, 3, 4].map(view_of).map(|mut set| (set.is_changing(), set.freeze(MOVE), set.is_migrating_in(14)));
    assert_eq!(roles, [(true, true, false), (true, false, true), (false, false, false)]);
    assert!(!view_of(3).is_migrating_in(15));
    assert!(Placement::awaited().is_awaited() && !view_of(FIRST).is_awaited());
}

#[test]
fn a_restarted_move_is_not_frozen_and_its_earlier_attempt_cannot_complete_it() {
    let (mut old, mut map) = (view_of(2), moving());
    map.report(4, nodes(1));
    assert!(old.freeze(MOVE));
    old.adopt(map.clone());
    assert_eq!(old.served(), slots("15-19"));
    map.restart(MOVE);
    assert!(!map.complete(MOVE));
    old.adopt(map);
    assert_eq!(old.served(), slots("10-19"));
}

#[test]
fn a_detached_copy_knows_only_its_own_address_and_the_slots_that_it_served() {
    let mut placement = view_of(2);
    placement.freeze(MOVE);
    let copy = placement.detached(nodes(1).pop());
    assert_eq!((copy.served(), copy.map.nodes(2)), (slots("15-19"), &nodes(1)[..]));
    assert!(copy.owner(0) == Owner::Undecided && !copy.is_changing());
}

#[test]
fn overlapping_slots_are_added_and_removed_once() {
    let mut own = slots("60-70");
    assert!(own.is_disjoint(&slots("71")) && !own.is_disjoint(&slots("70-71")));
    own.add(&slots("65-130"));
    own.remove(&slots("0-61"));
    assert!((0..SLOTS).filter(|slot| own.has(*slot)).eq(62..=130));
    assert_eq!(serde_json::to_string(&own).unwrap(), r#""62-130""#);
    assert_eq!(serde_json::from_str::<Slots>(r#""62-130,100""#).unwrap(), own);
    assert_eq!(ServedSince::from(own.clone()).all(), own);
}

#[test]
fn slots_move_only_if_a_share_is_more_than_five_percent_off() {
    let weights = (1..=4).map(|set| (set, 1)).collect();
    for (counts, stays) in [
        ([4300, 3892, 4096, 4096], true),
        ([4301, 3991, 3996, 4096], false),
        ([3891, 4201, 4196, 4096], false),
    ] {
        let now = Vec::from_iter((1..).zip(counts).flat_map(|(set, count)| vec![set; count]));
        assert_eq!(target(&weights, &now) == now, stays, "{counts:?}");
    }
}

/// Nodes of different releases plan for one cluster during an upgrade.
#[test]
fn the_ring_is_the_same_in_each_release() {
    let owners = target(&[(1, 1), (2, 1), (3, 2)].into(), &vec![FIRST; SLOTS.into()]);
    let sum: u64 = (0..).zip(owners).map(|(slot, set)| slot * u64::from(set)).sum();
    assert_eq!(sum, 315_596_683);
}
