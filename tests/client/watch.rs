//! Which keys there are, how they change, and why they are gone.

use std::{
    collections::BTreeMap,
    time::{Duration, SystemTime},
};

use emberkeep_client::{Cache, Change, ErrorKind, Op, State, Watch};
use tokio::runtime::Runtime;

use super::run;
use crate::support::{Cluster, Node, wait::rounds};

async fn next(changes: &mut Watch) -> Change {
    let next = tokio::time::timeout(Duration::from_secs(60), changes.next()).await;
    next.expect("a change comes").unwrap()
}

#[test]
fn a_put_an_expiry_and_a_delete_are_reported_as_what_they_are() {
    let server = Node::start(&[]);
    run(async {
        let cache = Cache::new(&server.url()).unwrap();
        cache.put("a/before", "1").await.unwrap();
        let (mut changes, mut values) =
            (cache.watch("a/").await.unwrap(), cache.watch_values("a/").await.unwrap());
        let written = cache.put("a/k", "1").ttl(Duration::from_millis(300)).await.unwrap();
        cache.put("b/k", "1").await.unwrap();
        let first = next(&mut changes).await;
        let Change::Put { key, version, expires_at, value } = first else { panic!("{first:?}") };
        assert_eq!((&key[..], version, value), (&b"a/k"[..], written.version, None));
        assert!(expires_at.unwrap() < SystemTime::now() + Duration::from_secs(60));
        assert!(matches!(next(&mut values).await, Change::Put { value: Some(value), .. } if value == "1"));
        let expired = next(&mut changes).await;
        assert!(matches!(expired, Change::Expire { .. }) && expired.key() == Some(&key), "{expired:?}");
        assert!(expired.lsn() > version);
        let deleted = cache.delete("a/before").await.unwrap().unwrap();
        let expected = Change::Delete { key: "a/before".into(), lsn: deleted.version };
        assert_eq!(next(&mut changes).await, expected);
    });
}

#[test]
fn a_watch_has_no_gap_and_no_duplicate_when_servers_restart_and_sets_join() {
    let mut cluster = Cluster::of(&[1], &[]);
    let runtime = Runtime::new().unwrap();
    let cache = Cache::new(&cluster[0].url()).unwrap().with_timeout(Duration::from_secs(20));
    let mut changes = runtime.block_on(cache.watch("n/")).unwrap();
    // Whether each write was confirmed.
    let mut written = BTreeMap::new();
    let mut write = |from: usize| {
        for n in from..from + 200 {
            let key = format!("n/{n:04}");
            let outcome = runtime.block_on(async { cache.put(&key, "1").await });
            assert!(outcome.as_ref().err().is_none_or(|error| error.kind() == ErrorKind::OutcomeUnknown));
            written.insert(key, outcome.is_ok());
        }
    };
    write(0);
    cluster[0].restart();
    cluster[0].wait_ready();
    write(200);
    cluster.join(1, &[]);
    write(400);
    cluster.wait_for_slots(&[8192, 8192]);
    write(600);
    for node in 0..2 {
        cluster[node].restart();
        cluster[node].wait_ready();
    }
    write(800);
    runtime.block_on(async {
        // So many keys that both sets have some of them.
        let last: Vec<String> = (0..64).map(|n| format!("n/last{n}")).collect();
        for key in &last {
            cache.put(key, "1").await.unwrap();
        }
        let mut seen = BTreeMap::<String, usize>::new();
        while !last.iter().all(|key| seen.contains_key(key)) {
            let change = next(&mut changes).await;
            let key = change.key().unwrap_or_else(|| panic!("{change:?}"));
            assert!(matches!(change, Change::Put { .. }), "nothing else has happened: {change:?}");
            *seen.entry(String::from_utf8(key.to_vec()).unwrap()).or_default() += 1;
        }
        for (key, is_confirmed) in written {
            let count = seen.get(&key).copied().unwrap_or_default();
            assert!(count == 1 || count == 0 && !is_confirmed, "{key} came {count} times");
        }
    });
}

#[test]
fn all_keys_with_a_prefix_are_listed() {
    let cluster = Cluster::of(&[1, 1], &[]);
    cluster.wait_for_slots(&[8192, 8192]);
    run(async {
        let cache = Cache::new(&cluster[0].url()).unwrap();
        let names: Vec<String> = (0..2500).map(|n| format!("list/{n:04}")).collect();
        for answer in
            cache.batch(names.iter().chain([&"other".to_owned()]).map(|key| Op::put(key, "123"))).await
        {
            answer.unwrap();
        }
        let (mut keys, mut found) = (cache.keys("list/"), Vec::new());
        while let Some(key) = keys.next().await.unwrap() {
            assert!(key.len == 3 && key.version > 0 && key.expires_at.is_none());
            found.push(String::from_utf8(key.key.to_vec()).unwrap());
        }
        found.sort_unstable();
        assert!(found == names, "{} of {}", found.len(), names.len());
    });
}

#[test]
fn the_end_of_a_key_is_explained() {
    let server = Node::start(&[]);
    run(async {
        let cache = Cache::new(&server.url()).unwrap();
        assert_eq!(cache.explain("a b").await.unwrap().state, State::NeverSeen);
        cache.put("a b", "1").await.unwrap();
        assert_eq!(cache.explain("a b").await.unwrap().state, State::Present);
        cache.delete("a b").await.unwrap();
        let why = cache.explain("a b").await.unwrap();
        assert!(why.state == State::Deleted && why.at.is_some() && !why.to_string().is_empty(), "{why:?}");
        cache.put("short", "1").ttl(Duration::from_millis(1)).await.unwrap();
        for _ in rounds("the expiry") {
            if cache.explain("short").await.unwrap().state == State::Expired {
                break;
            }
        }
    });
}
