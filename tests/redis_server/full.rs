//! Files with more data than `maxmemory`.

use super::{site, start, write_dump};
use crate::support::{Node, Site};

const KEYS: u64 = 40_000;
const LIMIT: u64 = 2 << 20;
const FAR: u64 = 4_000_000_000_000;

fn full_site(expires: impl Fn(u64) -> Option<u64>) -> Site {
    let site = site(&[("r.conf", "maxmemory 2mb")]);
    write_dump(&site, (0..KEYS).map(|n| (format!("key:{n}"), format!("v{n:019}"), expires(n))));
    site
}

fn count(node: &Node) -> u64 {
    node.say("DBSIZE").trim_start_matches(':').parse().unwrap()
}

#[test]
fn a_full_cache_starts_evicts_no_more_than_it_must_and_restarts_with_the_same_keys() {
    for policy in ["allkeys-lru", "allkeys-lfu", "allkeys-random"] {
        let (site, flags) = (full_site(|_| None), format!("--maxmemory-policy {policy}"));
        let mut node = start(&site, &flags);
        node.says("keys were evicted");
        let (kept, used) = (count(&node), node.info("used_memory").parse::<u64>().unwrap());
        assert!(
            kept < KEYS && (LIMIT * 9 / 10..=LIMIT * 65 / 64).contains(&used),
            "{policy}: {kept} keys, {used} bytes"
        );
        assert!(kept > LIMIT / 128, "{policy}: {kept} keys");
        node.kill();
        let node = start(&site, &flags);
        assert_eq!((count(&node), node.info("maxmemory")), (kept, LIMIT.to_string()), "{policy}");
        assert_eq!(node.say("SET new 1"), "+OK");
    }
}

#[test]
fn a_volatile_policy_evicts_only_keys_with_a_ttl() {
    let node = start(&full_site(|n| (n >= 5000).then_some(FAR)), "--maxmemory-policy volatile-lru");
    let keys = String::from_iter((0..5000).map(|n| format!(" key:{n}")));
    assert_eq!(node.say(&format!("EXISTS{keys}")), ":5000");
    assert!(count(&node) < KEYS);
}

#[test]
fn without_eviction_everything_loads_producers_are_refused_and_it_restarts() {
    let site = full_site(|_| None);
    let mut node = start(&site, "");
    node.says("needed_bytes=");
    for round in 0..2 {
        assert_eq!(count(&node), KEYS - round);
        assert!(node.say("RPUSH jobs a").starts_with("-OOM"));
        assert_eq!(node.say(&format!("DEL key:{round}")), ":1");
        node.kill();
        node = start(&site, "");
    }
    assert_eq!(count(&node), KEYS - 2);
}

#[test]
fn expired_keys_make_room_before_a_live_key_is_evicted() {
    for flags in ["--maxmemory-policy allkeys-lru", "--maxmemory-policy noeviction"] {
        let site = full_site(|n| (n >= 5000).then_some(1000));
        let mut node = start(&site, flags);
        assert_eq!((count(&node), node.say("SET new 1")), (5000, "+OK".to_owned()), "{flags}");
        node.kill();
        assert_eq!(count(&start(&site, flags)), 5001, "{flags}");
    }
}

#[test]
fn a_full_cache_starts_without_persistence_and_with_a_tier() {
    for flags in ["--save --appendonly no", "--emberkeep-max-resident 64MiB"] {
        let node = start(&full_site(|_| None), &format!("--maxmemory-policy allkeys-lru {flags}"));
        assert!((LIMIT / 128..KEYS).contains(&count(&node)), "{flags}");
    }
}
