//! Keys with a prefix that the configuration protects expire, but are never evicted.

use emberkeep_storage::{
    Eviction,
    internal::{OpenOptions, Scope, TierSettings},
};

use super::*;
use crate::{copy::copy_whole, follow::ship};

fn limited(max_bytes: u64, eviction: Eviction) -> Settings {
    Settings {
        max_bytes: Some(max_bytes),
        eviction,
        replica_log_bytes: 1 << 30,
        staging_bytes: 16 << 10,
        ..settings()
    }
}

fn small_lru() -> Lab {
    Lab::new(limited(64 << 10, Eviction::Lru))
}

/// The configuration is the only prefix.
fn options() -> OpenOptions {
    OpenOptions::default().never_evict(|config| Vec::from_iter((!config.is_empty()).then(|| config.to_vec())))
}

fn open(lab: &Lab, options: &OpenOptions) -> Engine {
    lab.disk.stop_recording();
    options
        .primary(lab.settings.clone(), Scope::Standard, lab.components(7), &|_| {}, &|_, _, _| Duration::ZERO)
        .unwrap()
}

fn protect(engine: &Engine, prefix: &str) {
    engine.set_config(prefix.as_bytes(), None).unwrap().wait().unwrap();
    engine.check();
}

/// Writes three times what a small cache holds.
fn flood(engine: &Engine) {
    let before = engine.stats().evictions;
    for number in 0..100 {
        let write = Write { expiry: Expiry::In(60 * MINUTE), ..Write::new(&[7; 2000]) };
        engine.put(format!("page:{number}").as_str(), write).unwrap().wait().unwrap();
    }
    assert!(engine.stats().evictions > before);
    engine.check();
}

fn has(engine: &Engine, key: &str) -> bool {
    engine.peek(key).wait().unwrap().is_some()
}

/// The protected keys have the earliest deadlines, which the policy `ttl` would choose.
#[test]
fn every_policy_in_every_scope_evicts_other_keys_and_lets_protected_ones_expire() {
    for eviction in Eviction::ALL.into_iter().filter(|policy| *policy != Eviction::NoEviction) {
        for scope in [Scope::Standard, Scope::All, Scope::Volatile] {
            let lab = Lab::new(limited(64 << 10, eviction));
            let engine = open(&lab, &options());
            engine.set_scope(scope);
            put(&engine, "keep:before", b"1");
            protect(&engine, "keep:");
            engine.put(Key { namespace: 3, bytes: b"keep:" }, Write::new(b"1")).unwrap().wait().unwrap();
            push(&engine, "keep:list", b"1", 3);
            for key in (0..20).map(|number| format!("keep:{number}")) {
                put(&engine, &key, b"1");
                expire_in(&engine, &key, MINUTE);
            }
            let mut kept = state(&engine);
            flood(&engine);
            let now = state(&engine);
            kept.retain(|name, _| !now.contains_key(name));
            assert!(kept.is_empty(), "{eviction:?} {scope:?} {:?}", kept.keys());
            lab.clock.advance(2 * MINUTE);
            engine.remove_expired().unwrap();
            assert_eq!(engine.protected_items(), 3);
        }
    }
}

#[test]
fn protection_follows_a_flush_a_rename_and_a_change_of_the_prefix() {
    let lab = small_lru();
    let engine = open(&lab, &options());
    protect(&engine, "keep:");
    flood(&engine);
    engine.flush(None, None).unwrap().wait().unwrap();
    for (from, to) in [("a", "keep:a"), ("keep:b", "b")] {
        put(&engine, from, &[1; 5000]);
        run(&engine, |tx| Ok(tx.rename(from.into(), to.into())));
    }
    for engine in [open(&killed(&lab), &options()), engine] {
        flood(&engine);
        assert_eq!(["keep:a", "b"].map(|key| has(&engine, key)), [true, false]);
        protect(&engine, "other:");
        flood(&engine);
        assert!(!has(&engine, "keep:a"));
    }
}

#[test]
fn a_replica_takes_the_prefix_from_a_snapshot_and_from_the_log_and_keeps_it_through_a_reload() {
    let (lab, other) = (small_lru(), small_lru());
    let engine = open(&lab, &options());
    ["old:1", "old:2", "keep:1"].iter().for_each(|key| put(&engine, key, b"1"));
    protect(&engine, "old:");
    engine.checkpoint().unwrap();
    let of = Some(engine.data_set().unwrap());
    let replica = options().replica(other.settings.clone(), other.components(8), of, &|_| {}).unwrap();
    let mut log = engine.read_log(copy_whole(&engine.snapshot_source().unwrap().unwrap(), &replica)).unwrap();
    ship(&mut log, &replica, 5000);
    assert_eq!((replica.protected_items(), replica.has_evicted()), (2, false));
    protect(&engine, "keep:");
    flood(&engine);
    ship(&mut log, &replica, 5000);
    assert_eq!((replica.protected_items(), replica.has_evicted()), (1, true));
    replica.reload(&|_| {}).unwrap();
    replica.check();
    replica.promote().unwrap();
    flood(&replica);
    assert!(has(&replica, "keep:1"));
}

/// A start evicts such short strings by age, and the protected ones are the oldest.
#[test]
fn a_start_with_tiny_values_and_a_tenth_of_the_limit_keeps_protected_keys() {
    let lab = Lab::new(settings());
    let engine = open(&lab, &options());
    let keys = (0..8000).map(|number| format!("{}:{number}", if number < 100 { "keep" } else { "page" }));
    keys.for_each(|key| drop(engine.put(key.as_str(), Write::new(&[1; 24])).unwrap()));
    engine.checkpoint().unwrap();
    let limit = (engine.stats().bytes / 10).max(64 << 10);
    let loses_protected_keys = |options: OpenOptions| {
        let whole = state(&engine);
        let lab = Lab { settings: limited(limit, Eviction::Lru), ..killed(&lab) };
        let engine = open(&lab, &options);
        engine.set_max_bytes(limit).unwrap();
        engine.sync().wait().unwrap();
        let gone = missing(&open(&killed(&lab), &options), &whole);
        assert!(gone.len() > 6000, "{}", gone.len());
        gone.iter().any(|key| key.starts_with("keep:"))
    };
    assert!(loses_protected_keys(options()), "without a prefix");
    assert!(!loses_protected_keys(options().never_evict_until_stored(vec![b"keep:".to_vec()])));
    protect(&engine, "keep:");
    assert!(!loses_protected_keys(options()), "with the prefix at the end of the log");
    engine.checkpoint().unwrap();
    assert!(!loses_protected_keys(options()), "with the prefix in the snapshot");
}

#[test]
fn a_prefix_of_the_options_can_be_removed_only_after_it_was_stored() {
    let engine = open(&small_lru(), &options().never_evict_until_stored(vec![b"keep:".to_vec()]));
    put(&engine, "keep:1", b"1");
    for (stored, protected) in [("other:", 1), ("keep:", 1), ("other:", 0)] {
        protect(&engine, stored);
        assert_eq!(engine.protected_items(), protected);
    }
}

#[test]
fn protected_values_spill_to_the_tier_and_outlast_evictions_at_the_resident_limit() {
    let lab = Lab::new(Settings { eviction: Eviction::Lru, max_key_bytes: 1000, ..settings() });
    let engine = open(&lab, &options().tier(Some(TierSettings::new("/ssd", 1 << 20))));
    let write = |key: String, value: &[u8]| {
        put(&engine, &key, value);
        engine.step().unwrap();
    };
    (0..200).for_each(|number| write(format!("keep:{number}"), &[7; 8000]));
    protect(&engine, "keep:");
    // Keys cannot spill.
    (0..1500).for_each(|number| write(format!("{number:01000}"), b"1"));
    engine.check();
    assert!(engine.has_evicted() && engine.protected_bytes() > 1 << 20);
    assert!((0..200).all(|number| has(&engine, &format!("keep:{number}"))));
}
