//! The client of applications against real servers.

#![expect(
    clippy::disallowed_methods,
    reason = "these tests look at real processes from outside, in real time"
)]

mod collections;
mod examples;
mod failover;
mod watch;

use std::{collections::BTreeMap, time::Duration};

use emberkeep_client::{Answer, Cache, Consistency, Durability, EncryptionKey, ErrorKind, Op};
use tokio::runtime::Runtime;

use crate::support::{Cluster, Load, Node, Site, budget, wait::eventually};

/// Runs a client. The servers are other processes, so it may block.
fn run<T>(client: impl Future<Output = T>) -> T {
    Runtime::new().unwrap().block_on(client)
}

#[test]
fn each_call_does_what_its_name_says() {
    let server = Node::start(&[]);
    run(async {
        let cache = Cache::new(&server.url()).unwrap();
        assert!(
            cache.get("a/b c").await.unwrap().is_none() && cache.delete("a/b c").await.unwrap().is_none()
        );
        let first = cache.put("a/b c", "1").content_type("text/plain").await.unwrap();
        assert!(first.durability == Durability::Disk && first.acks.is_none());
        let entry = cache.get("a/b c").await.unwrap().unwrap();
        assert_eq!((entry.text(), entry.version, entry.ttl), (Ok("1"), first.version, None));
        assert_eq!(entry.content_type.as_deref(), Some("text/plain"));

        let conflict = |error: emberkeep_client::Error| error.kind() == ErrorKind::Conflict;
        assert!(conflict(cache.put("a/b c", "2").if_absent().await.unwrap_err()));
        assert!(conflict(cache.put("a/b c", "2").if_version(first.version + 1).await.unwrap_err()));
        let hour = Duration::from_secs(3600);
        let second = cache.put("a/b c", "2").if_version(first.version).ttl(hour).await.unwrap();
        assert!(second.version > first.version);
        cache.put("a/b c", "3").keep_ttl().await.unwrap();
        let entry = cache.get("a/b c").await.unwrap().unwrap();
        assert!(entry.value == "3" && entry.ttl.unwrap() <= hour && entry.ttl.unwrap() > hour / 2);

        assert!(conflict(cache.delete("a/b c").if_version(first.version).await.unwrap_err()));
        assert!(cache.delete("a/b c").await.unwrap().unwrap().version > second.version);
        assert!(cache.get("a/b c").await.unwrap().is_none());

        for key in [&b"\xff\0"[..], b"..", b"%", "é".as_bytes(), &[b'x'; 4000]] {
            cache.put(key, key).await.unwrap();
            assert_eq!(cache.get(key).await.unwrap().unwrap().value, key, "{key:?}");
        }
        let error = cache.put("", "1").await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Invalid, "{error}");
    });
}

#[test]
fn a_confirmed_write_says_which_levels_it_has_reached() {
    let server = Node::start(&["--fsync", "never"]);
    run(async {
        let cache = Cache::new(&server.url()).unwrap();
        let written = cache.put("k", "1").await.unwrap();
        assert_eq!((written.durability, written.acks), (Durability::Os, None));
        let cache = cache.with_durability(Durability::Disk).with_consistency(Consistency::All);
        let deleted = cache.delete("k").await.unwrap().unwrap();
        assert_eq!(deleted.durability, Durability::Disk);
        assert_eq!(deleted.acks.map(|acks| acks.to_string()).as_deref(), Some("1/1"));
        // Less than the server promises to everyone.
        let error = cache.with_durability(Durability::Memory).put("k", "1").await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Invalid, "{error}");
    });
}

#[test]
fn a_client_needs_the_key_that_the_server_asks_for() {
    let (site, admin) = (Site::new(), "an-admin-key-of-a-test-0123456789");
    std::fs::write(site.path("admin-key"), admin).unwrap();
    let server = site.start("data", &["--admin-key-file", "admin-key"]);
    run(async {
        let error = Cache::new(&server.url()).unwrap().get("k").await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Denied, "{error}");
        let cache = Cache::builder(&server.url()).api_key(admin).build().unwrap();
        cache.put("k", "1").await.unwrap();
    });
}

/// Otherwise a client that can write to the server could show one user the data of another.
#[test]
fn an_encrypted_value_cannot_be_swapped_between_keys() {
    let server = Node::start(&[]);
    run(async {
        let key: EncryptionKey = "5a".repeat(32).parse().unwrap();
        let (plain, sealed) = (
            Cache::new(&server.url()).unwrap(),
            Cache::builder(&server.url()).encrypt_with([key]).build().unwrap(),
        );
        sealed.put("user/1", "Ada").await.unwrap();
        let batch = sealed.batch([Op::put("user/2", "Bob"), Op::get("user/1")]).await;
        assert!(matches!(&batch[1], Ok(Answer::Entry(Some(entry))) if entry.value == "Ada"), "{batch:?}");
        assert_eq!(sealed.get("user/2").await.unwrap().unwrap().value, "Bob");
        let stored = plain.get("user/1").await.unwrap().unwrap().value;
        assert!(!stored.windows(3).any(|part| part == b"Ada"));
        plain.put("user/2", &stored).await.unwrap();
        assert_eq!(sealed.get("user/2").await.unwrap_err().kind(), ErrorKind::Undecryptable);
        assert_eq!(sealed.get_many(["user/2"]).await.unwrap_err().kind(), ErrorKind::Undecryptable);
        assert_eq!(sealed.get("user/1").await.unwrap().unwrap().value, "Ada");
    });
}

#[test]
fn a_client_reads_its_own_writes_from_replicas() {
    let primary = Node::start(&[]);
    let replica = primary.start_replica(&[]);
    // It finds the primary through the replica.
    run(async { Cache::new(&replica.url()).unwrap().put("k", "0").await.unwrap() });
    // A new client prefers the node that it has not measured yet, and that is the replica once the primary knows it.
    let new_client = || Cache::new(&primary.url()).unwrap().with_replicas();
    eventually(|| run(new_client().get("k")).unwrap().is_some_and(|entry| entry.staleness.is_some()));
    run(async {
        for n in 0..100 {
            let (writer, remover) = (new_client(), new_client());
            writer.put("k", n.to_string()).await.unwrap();
            let entry = writer.get("k").await.unwrap().unwrap();
            assert_eq!((entry.text(), entry.staleness.is_some()), (Ok(&*n.to_string()), true));
            remover.delete("k").await.unwrap();
            assert!(remover.get("k").await.unwrap().is_none());
        }
    });
}

#[test]
fn keys_that_move_to_a_new_set_are_served_all_the_time() {
    budget::reserve(4);
    let mut cluster = Cluster::of(&[1], &[]);
    // The client learns of the second set by itself.
    let cache = Cache::new(&cluster[0].url()).unwrap().with_timeout(Duration::from_secs(10));
    let runtime = Runtime::new().unwrap();
    runtime.block_on(async {
        for answer in cache.batch((0..500).map(|n| Op::put(format!("key{n}"), "0"))).await {
            answer.unwrap();
        }
    });
    let mut load = Load::new(Duration::ZERO);
    for _ in 0..4 {
        let (cache, runtime) = (cache.clone(), runtime.handle().clone());
        load.spawn(move |client, round| {
            runtime.block_on(async {
                let value = (round + 1).to_string();
                for key in (client..500).step_by(4).map(|n| format!("key{n}")) {
                    cache.put(&key, &value).await.unwrap();
                    assert_eq!(cache.get(&key).await.unwrap().unwrap().text(), Ok(&*value), "{key}");
                }
                Some((client, value))
            })
        });
    }
    cluster.join(1, &[]);
    cluster.wait_for_slots(&[8192, 8192]);
    let last = BTreeMap::from_iter(load.finish());
    runtime.block_on(async {
        let found = cache.get_many((0..500).map(|n| format!("key{n}"))).await.unwrap();
        for (n, entry) in found.iter().enumerate() {
            assert_eq!(entry.as_ref().unwrap().text(), Ok(&*last[&(n % 4)]), "key{n}");
        }
    });
}

#[test]
fn a_large_batch_is_answered_in_its_order() {
    budget::reserve(4);
    let cluster = Cluster::of(&[1, 1], &[]);
    cluster.wait_for_slots(&[8192, 8192]);
    run(async {
        let cache = Cache::new(&cluster[1].url()).unwrap().with_timeout(Duration::from_secs(60));
        let count = 12_000;
        let answers = cache.batch((0..count).map(|n| Op::put(format!("k{n}"), n.to_string()))).await;
        assert!(answers.iter().all(|answer| matches!(answer, Ok(Answer::Written(_)))));
        let entries = cache.get_many((0..=count).map(|n| format!("k{n}"))).await.unwrap();
        for (n, entry) in entries[..count].iter().enumerate() {
            assert_eq!(entry.as_ref().unwrap().text(), Ok(&*n.to_string()));
        }
        assert!(entries[count].is_none());
        // One key, many times: each operation sees those before it.
        let (get, put) = (|| Op::get("one"), |value: &str| Op::put("one", value));
        let answers = cache.batch([get(), put("1"), get(), put("2"), get(), Op::delete("one"), get()]).await;
        let read = |at: usize| match &answers[at] {
            Ok(Answer::Entry(entry)) => entry.as_ref().map(|entry| entry.text().unwrap().to_owned()),
            other => panic!("{other:?}"),
        };
        assert_eq!([0, 2, 4, 6].map(read), [None, Some("1".to_owned()), Some("2".to_owned()), None]);
        // More than a server puts into one reply. Mostly letters: JSON escapes each control character with six bytes.
        let large = |n: u8| [vec![n; 100], vec![b'a' + n; 3 << 20]].concat();
        for n in 0..12 {
            cache.put(format!("large{n}"), large(n)).await.unwrap();
        }
        let entries = cache.get_many((0..12).map(|n| format!("large{n}"))).await.unwrap();
        assert!((0..12).zip(entries).all(|(n, entry)| entry.unwrap().value == large(n)));
    });
}
