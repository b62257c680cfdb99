use std::collections::BTreeMap;

use emberkeep_client::SLOTS;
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
        map.plan(|_| true);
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
    first.map.plan(|_| true);
    let (id, slots) = first.map.moves.iter().map(|(id, listed)| (*id, listed.slots.clone())).next().unwrap();
    let slot = slots.iter().next().unwrap();
    assert_eq!(owners(&first, &other), (16_384, 0));
    assert!(!other.freeze(id), "it does not know the move, and does not have the slots");
    assert!(other.learn(first.map.clone()) && !other.learn(first.map.clone()));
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
    other.learn(first.map.clone());
    assert_eq!(owners(&first, &other), (16_384 - 2048, 2048));
    assert!(!other.learn(ended.map), "an older map changes nothing");
}
