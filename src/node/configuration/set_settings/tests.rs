use proptest::prelude::*;

use super::*;

const DERIVED: u64 = 1000;

fn flags(max_bytes: Option<u64>, eviction: Option<&str>) -> Values {
    Values {
        max_bytes,
        eviction: eviction.map(str::to_owned),
        derived_bytes: Some(DERIVED),
        ..Values::default()
    }
}

/// The limit and the policy after the members have reported these flags.
fn after(stored: &mut Stored, flags: &[Values]) -> (u64, String) {
    stored.follow(flags);
    let values = stored.clone().in_force(flags);
    (values.limit(), values.eviction.unwrap())
}

/// The limit after the members have reported these limits.
fn limit_after(stored: Option<(u64, u64)>, limits: [u64; 3]) -> u64 {
    let mut stored =
        Stored { max_bytes: stored.map(|(value, flag)| Chosen { value, flag }), ..Stored::default() };
    after(&mut stored, &limits.map(|max| flags(Some(max), None))).0
}

#[test]
fn new_data_evicts_only_with_a_limit_or_a_policy() {
    let items = Values { max_items: Some(5), ..flags(None, None) };
    for (given, limit, policy) in [
        (flags(None, None), DERIVED, "noeviction"),
        (flags(Some(NO_LIMIT), None), NO_LIMIT, "noeviction"),
        (flags(Some(100), None), 100, "s3fifo"),
        (flags(None, Some("lru")), DERIVED, "lru"),
        (items, DERIVED, "s3fifo"),
    ] {
        assert_eq!(after(&mut Stored::default(), &[given]), (limit, policy.to_owned()));
    }
}

#[test]
fn a_derived_limit_is_that_of_the_smallest_machine() {
    let small = Values { derived_bytes: Some(300), ..flags(None, None) };
    let mut stored = Stored::default();
    assert_eq!(after(&mut stored, &[flags(None, None), small]).0, 300);
    assert_eq!(after(&mut stored, &[flags(None, None), flags(Some(5), None)]).0, DERIVED);
}

#[test]
fn the_limit_follows_the_flags_when_all_members_have_new_ones() {
    assert_eq!(limit_after(None, [101, 100, 103]), 100, "the smallest machine decides");
    assert_eq!(limit_after(None, [100, 50, 100]), 100, "one member does not decide");
    assert_eq!(limit_after(Some((100, 100)), [50, 50, 100]), 100);
    assert_eq!(limit_after(Some((100, 100)), [50; 3]), 50);
    assert_eq!(limit_after(Some((100, 100)), [105, 106, 105]), 105);
}

#[test]
fn a_live_change_outlasts_old_flags_and_slightly_different_machines() {
    for limits in [[100; 3], [97, 100, 101], [200, 100, 100]] {
        assert_eq!(limit_after(Some((400, 100)), limits), 400, "{limits:?}");
    }
    assert_eq!(limit_after(Some((400, 100)), [200; 3]), 200);
}

#[test]
fn of_different_flags_the_safer_ones_are_stored() {
    let (old, new) = (flags(Some(100), Some("noeviction")), flags(Some(10), Some("s3fifo")));
    assert_eq!(after(&mut Stored::default(), &[new.clone(), old]), (100, "noeviction".to_owned()));
    assert_eq!(after(&mut Stored::default(), &[flags(Some(10), Some("allkeys-lru")), new]).1, "s3fifo");
}

#[derive(Clone, Debug)]
enum Step {
    Restart(Vec<Values>),
    /// The primary has not heard the other members.
    RestartAlone(Values),
    Live(Values),
    Promote(Values),
}

fn any_flags() -> impl Strategy<Value = Values> + Clone {
    let limit = prop::sample::select(vec![None, Some(100), Some(105), Some(400), Some(NO_LIMIT)]);
    let policy = prop::sample::select(vec![None, None, Some("noeviction"), Some("lru"), Some("s3fifo")]);
    (limit, policy).prop_map(|(limit, policy)| flags(limit, policy))
}

fn any_step() -> impl Strategy<Value = Step> {
    prop_oneof![
        prop::collection::vec(any_flags(), 1..=3).prop_map(Step::Restart),
        any_flags().prop_map(Step::RestartAlone),
        any_flags().prop_map(Step::Live),
        any_flags().prop_map(Step::Promote),
    ]
}

proptest! {
    /// The rules at the head of the module, over any history.
    #[test]
    fn only_an_operator_makes_the_data_evict_more(first in any_flags(), steps in prop::collection::vec(any_step(), 1..12)) {
        let (mut stored, mut members) = (Stored::default(), vec![first]);
        stored.follow(&members);
        for step in steps {
            let before = stored.values();
            match &step {
                Step::Restart(flags) => {
                    members.clone_from(flags);
                    stored.follow(flags);
                }
                Step::RestartAlone(own) => stored.follow_some(std::slice::from_ref(own)),
                Step::Live(change) => stored.change(change.clone(), Values::common(&members)),
                Step::Promote(own) => {
                    members = vec![own.clone()];
                    stored.adopt(own);
                }
            }
            let now = stored.values();
            let evicts_more = now.eviction.as_deref().map(caution) < before.eviction.as_deref().map(caution);
            let is_lower = now.max_bytes < before.max_bytes;
            match &step {
                Step::Restart(flags) => {
                    prop_assert!(!evicts_more || flags.iter().all(|own| own.eviction == now.eviction));
                    prop_assert!(!is_lower || flags.iter().all(|own| own.max_bytes.is_some()));
                }
                Step::Live(change) => {
                    prop_assert_eq!(&now, &Values { derived_bytes: None, ..change.clone() }.or(before));
                }
                Step::RestartAlone(_) | Step::Promote(_) => prop_assert!(!evicts_more && !is_lower),
            }
            // Neither the same flags nor none at all change anything.
            for flags in [members.clone(), vec![flags(None, None)]] {
                let mut again = stored.clone();
                again.follow(&flags);
                prop_assert_eq!(again.values(), now.clone());
            }
        }
    }
}
