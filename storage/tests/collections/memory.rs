//! Eviction keeps what its scope protects, and never leaves a part of a collection.

use emberkeep_storage::{
    Eviction,
    internal::{Scope, What},
};

use super::*;
use crate::{copy::copy_whole, follow::ship};

const SCOPES: [Scope; 3] = [Scope::Standard, Scope::All, Scope::Volatile];
const LIMIT: u64 = 256 << 10;

fn limited(max_bytes: u64) -> Settings {
    Settings { max_bytes: Some(max_bytes), staging_bytes: 16 << 10, ..settings() }
}

fn open_in(lab: &Lab, settings: Settings, scope: Scope) -> Engine {
    OpenOptions::default()
        .primary(settings, scope, lab.components(7), &|_| {}, &|_, _, _| Default::default())
        .unwrap()
}

/// Whether the scope may evict a key, judged by the prefix of its name.
fn may_evict(scope: Scope, key: &str) -> bool {
    scope == Scope::All || key.starts_with("timed") || scope == Scope::Standard && key.starts_with("string")
}

/// Pushes until the cache is full. Returns the number of elements.
fn fill(engine: &Engine, key: impl Fn(usize) -> String) -> usize {
    let refused = |number| {
        try_run(engine, |tx| push_in(tx, &key(number), &[7; 100], 1)).err().map(|kind| (number, kind))
    };
    let (count, kind) = (0..100_000).find_map(refused).unwrap();
    assert_eq!(kind, ErrorKind::CacheFull);
    count
}

/// Strings and collections with and without a deadline. The log behind the snapshot edits them and changes their types.
fn mixed(strings: usize, string_len: usize) -> (Lab, State, u64) {
    let lab = Lab::new(settings());
    let engine = unrecorded(&lab);
    for number in 0..20 {
        for key in
            [format!("list-{number}"), format!("timed-list-{number}"), format!("string-was-list-{number}")]
        {
            push(&engine, &key, b"old", 10 * number + 1);
        }
        expire_in(&engine, &format!("timed-list-{number}"), MINUTE);
        put(&engine, &format!("list-was-string-{number}"), b"old");
        put(&engine, &format!("string-patched-{number}"), &[1; 5000]);
        push(&engine, &format!("list-was-timed-{number}"), b"old", 1);
        expire_in(&engine, &format!("list-was-timed-{number}"), MINUTE);
    }
    let put_strings = |half| {
        for number in (half..strings).step_by(2) {
            let (key, expiry) =
                if number % 3 == 0 { ("timed", Expiry::In(MINUTE)) } else { ("string", Expiry::Never) };
            drop(
                engine
                    .put(
                        format!("{key}-{number}").as_str(),
                        Write { expiry, ..Write::new(&vec![2; string_len]) },
                    )
                    .unwrap(),
            );
        }
    };
    put_strings(0);
    engine.checkpoint().unwrap();
    (0..20).for_each(|number| put(&engine, &format!("string-was-list-{number}"), b"new"));
    put_strings(1);
    for number in 0..20 {
        run(&engine, |tx| {
            tx.delete(format!("list-was-string-{number}").as_str().into());
            tx.touch(format!("list-was-timed-{number}").as_str().into(), Expiry::Never);
            tx.patch(format!("string-patched-{number}").as_str().into(), &[(number, b"new")])?;
            ["list", "timed-list", "list-was-string"]
                .iter()
                .try_for_each(|key| push_in(tx, &format!("{key}-{number}"), b"new", 2))
        });
    }
    let (wanted, bytes) = (state(&engine), engine.stats().bytes);
    engine.close().unwrap();
    (lab, wanted, bytes)
}

#[test]
fn after_a_start_with_a_fifth_of_the_memory_keys_are_exact_or_stay_gone_in_each_scope() {
    // Short strings are evicted by age, long ones one by one.
    for (strings, string_len) in [(6000, 10), (400, 2000)] {
        let (whole, wanted, bytes) = mixed(strings, string_len);
        for scope in SCOPES {
            let lab = killed(&whole);
            let engine = open_in(&lab, limited(bytes / 5), scope);
            assert_eq!(engine.recovery().evicted == 0, scope == Scope::Volatile);
            missing(&engine, &wanted);
            (0..20).for_each(|_| engine.step().unwrap());
            engine.sync().wait().unwrap();
            let gone = missing(&engine, &wanted);
            assert!(gone.iter().all(|key| may_evict(scope, key)), "{scope:?} {gone:?}");
            match scope {
                Scope::Volatile => assert!(state(&engine).values().all(|known| known.deadline.is_none())),
                _ => assert!(engine.stats().bytes - engine.stats().tombstone_bytes <= bytes / 5),
            }
            assert_holds(&open_in(&killed(&lab), settings(), scope), &state(&engine));
        }
    }
}

#[test]
fn a_start_ends_although_protected_collections_alone_exceed_the_limit() {
    let lab = Lab::new(settings());
    let engine = unrecorded(&lab);
    (0..40).for_each(|number| push(&engine, &format!("list-{number}"), &[7; 100], 200));
    (0..2000)
        .for_each(|number| drop(engine.put(format!("string-{number}").as_str(), Write::new(b"1")).unwrap()));
    engine.checkpoint().unwrap();
    let wanted = state(&engine);
    let engine = open_in(&killed(&lab), limited(LIMIT), Scope::Standard);
    engine.step().unwrap();
    assert_eq!(missing(&engine, &wanted).len(), 2000);
    assert_eq!(engine.put("new", Write::new(b"1")).unwrap_err().kind(), ErrorKind::CacheFull);
    assert!(pop(&engine, "list-0").is_some());
}

#[test]
fn explain_blames_an_eviction_by_age_for_a_string_and_never_for_a_collection() {
    let lab = Lab::new(settings());
    let engine = unrecorded(&lab);
    push(&engine, "flushed", b"1", 1);
    engine.flush(None, None).unwrap().wait().unwrap();
    ["pushed", "touched"].iter().for_each(|key| push(&engine, key, b"1", 1));
    expire_in(&engine, "touched", MINUTE);
    (0..6000)
        .for_each(|number| drop(engine.put(format!("string-{number}").as_str(), Write::new(b"1")).unwrap()));
    engine.sync().wait().unwrap();
    let engine = open_in(&killed(&lab), limited(engine.stats().bytes / 5), Scope::Standard);
    let last = |key: &str| engine.explain(0, key.as_bytes()).unwrap().last.unwrap().what;
    assert!(matches!(last("string-0"), What::EvictBefore(_)), "{:?}", last("string-0"));
    assert!(matches!(last("pushed"), What::Put(_)), "{:?}", last("pushed"));
    assert!(matches!(last("touched"), What::Touch(..)), "{:?}", last("touched"));
    assert!(matches!(last("flushed"), What::Flush), "{:?}", last("flushed"));
}

#[test]
fn every_policy_evicts_only_what_the_scope_allows_also_after_both_have_changed() {
    let policies: Vec<_> = Eviction::ALL
        .into_iter()
        .filter(|policy| !matches!(policy, Eviction::NoEviction | Eviction::Custom))
        .collect();
    for (index, &eviction) in policies.iter().enumerate() {
        let lab = Lab::new(Settings { eviction, ..limited(64 << 10) });
        let engine = unrecorded(&lab);
        for (round, scope) in
            [Scope::Standard, Scope::Volatile, Scope::All, Scope::Standard].into_iter().enumerate()
        {
            engine.set_scope(scope);
            engine.set_eviction(policies[(index + round) % policies.len()]).unwrap();
            let key = |kind: &str| format!("{kind}-{round}");
            push(&engine, &key("list"), b"1", 5);
            expire_in(&engine, &key("list"), MINUTE);
            run(&engine, |tx| Ok(tx.touch(key("list").as_str().into(), Expiry::Never)));
            put(&engine, &key("string"), b"1");
            let before = state(&engine);
            for number in 0..150 {
                let key = format!("timed-{round}-{number}");
                run(&engine, |tx| {
                    push_in(tx, &key, &[7; 1000], 1)
                        .map(|()| tx.touch(key.as_str().into(), Expiry::In(MINUTE)))
                });
            }
            let now = state(&engine);
            let gone: Vec<_> = before
                .keys()
                .filter(|name| !now.contains_key(name))
                .map(|name| String::from_utf8_lossy(&name.1))
                .collect();
            assert!(gone.iter().all(|key| may_evict(scope, key)), "{eviction:?} {scope:?} {gone:?}");
            assert!(engine.stats().items < 70, "{eviction:?} {scope:?}");
            engine.checkpoint().unwrap();
        }
    }
}

#[test]
fn an_edit_of_the_coldest_list_in_a_full_cache_keeps_all_old_elements_or_none() {
    let lab = Lab::new(Settings { eviction: Eviction::Lru, stripes: Some(1), ..limited(LIMIT) });
    let engine = open_in(&lab, lab.settings.clone(), Scope::All);
    push(&engine, "coldest", b"old", 200);
    for number in 0.. {
        if engine.stats().bytes + 3000 > LIMIT {
            break;
        }
        put(&engine, &format!("string-{number}"), &[7; 1000]);
    }
    assert_eq!(len(&engine, "coldest"), 200);
    let reported = run(&engine, |tx| {
        push_in(tx, "coldest", &[7; 1000], 10)?;
        Ok(tx.edit("coldest".into(), DataType::List)?.view().len())
    });
    assert!([10, 210].contains(&reported) && len(&engine, "coldest") == reported, "{reported}");
    assert!(engine.stats().bytes - engine.stats().tombstone_bytes <= LIMIT);
    assert_holds(&open_in(&killed(&lab), settings(), Scope::All), &state(&engine));
}

#[test]
fn a_full_cache_restarts_and_fills_a_replica_without_an_eviction() {
    let lab = Lab::new(Settings { segment_bytes: 64 << 10, ..limited(LIMIT) });
    let (engine, random) = (unrecorded(&lab), &mut Random::from_seed([3; 32]));
    let keys: Vec<_> = (0..10).map(|number| format!("key-{number}")).collect();
    (0..300).for_each(|_| change(&engine, &keys, random));
    fill(&engine, |number| format!("list-{}", number % 7));
    let (wanted, bytes) = (state(&engine), engine.stats().bytes - engine.stats().tombstone_bytes);
    let check = |other: Engine| {
        other.step().unwrap();
        assert_holds(&other, &wanted);
        assert!(
            other.recovery().warnings.is_empty() && other.stats().bytes <= bytes,
            "{:?}",
            other.recovery()
        );
    };
    check(open_in(&killed(&lab), lab.settings.clone(), Scope::All));
    engine.checkpoint().unwrap();
    check(open_in(&killed(&lab), lab.settings.clone(), Scope::All));
    let replica = Lab::new(lab.settings.clone()).open_copy(engine.data_set().unwrap(), 100).unwrap();
    let position = copy_whole(&engine.snapshot_source().unwrap().unwrap(), &replica);
    ship(&mut engine.read_log(position).unwrap(), &replica, 5000);
    check(replica);
}

#[test]
fn a_queue_that_fills_the_cache_is_kept_and_drains_also_through_another_list() {
    for eviction in [Eviction::S3Fifo, Eviction::NoEviction] {
        let engine = unrecorded(&Lab::new(Settings { eviction, ..limited(64 << 10) }));
        let count = fill(&engine, |_| "waiting".to_owned());
        assert!(count > 400 && len(&engine, "waiting") == count, "{count}");
        assert_eq!(engine.put("string", Write::new(&[7; 200])).unwrap_err().kind(), ErrorKind::CacheFull);
        for _ in 0..count {
            run(&engine, |tx| pop_in(tx, "waiting").and_then(|job| push_in(tx, "active", &job.unwrap(), 1)));
            assert!(pop(&engine, "active").is_some());
        }
        assert_eq!(engine.stats().items, 0);
    }
}
