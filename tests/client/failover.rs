//! What applications see when the primary of a replica set dies again and again.

use std::{
    collections::BTreeSet,
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
    thread,
    time::{Duration, Instant},
};

use emberkeep_client::{Cache, Consistency, ErrorKind};

use crate::{cluster::Set, support::size::sized};

/// What the writers of one test know.
#[derive(Default)]
struct Counts {
    confirmed: AtomicU64,
    unknown: AtomicU64,
    refused: AtomicU64,
    is_over: AtomicBool,
}

impl Counts {
    fn add(&self, kind: Option<ErrorKind>) {
        let count = match kind {
            None => &self.confirmed,
            Some(ErrorKind::OutcomeUnknown) => &self.unknown,
            Some(ErrorKind::Unavailable) => &self.refused,
            Some(kind) => panic!("no failover causes this: {kind:?}"),
        };
        count.fetch_add(1, Ordering::Relaxed);
    }
}

/// The values that a key may have in the end: the last confirmed one, and those of unknown outcome, which can still happen later.
async fn write_own_key(cache: &Cache, key: &str, counts: &Counts) -> BTreeSet<u64> {
    let (mut possible, mut last) = (BTreeSet::new(), None);
    for value in 1.. {
        if counts.is_over.load(Ordering::Relaxed) {
            break;
        }
        let error = cache.put(key, value.to_string()).await.err().map(|error| error.kind());
        counts.add(error);
        match error {
            None => last = Some(value),
            Some(ErrorKind::OutcomeUnknown) => drop(possible.insert(value)),
            // Nothing was done, so this value must never be seen.
            Some(_) => tokio::time::sleep(Duration::from_millis(5)).await,
        }
    }
    possible.extend(last);
    possible
}

/// Adds one to a counter that others change too. A repetition that is wrong counts twice, or loses one.
async fn count_up(cache: &Cache, counts: &Counts) {
    while !counts.is_over.load(Ordering::Relaxed) {
        let Ok(Some(entry)) = cache.get("counter").await else { continue };
        let next = entry.text().unwrap().parse::<u64>().unwrap() + 1;
        let written = cache.put("counter", next.to_string()).if_version(entry.version).await;
        match written.map_err(|error| error.kind()) {
            Err(ErrorKind::Conflict) => {}
            written => counts.add(written.err()),
        }
    }
}

#[test]
fn a_failover_under_load_loses_no_confirmed_write_and_names_unknown_outcomes() {
    let mut set = Set::start();
    let cache = Cache::new(&set.urls()).unwrap();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(async { cache.put("counter", "0").await.unwrap() });
    let (puts, increments): (&Counts, &Counts) = (Box::leak(Box::default()), Box::leak(Box::default()));
    let writers: Vec<_> = (0..8)
        .map(|n| {
            let cache = cache.clone();
            runtime.spawn(async move { write_own_key(&cache, &format!("own{n}"), puts).await })
        })
        .collect();
    let counters: Vec<_> = (0..4)
        .map(|_| {
            let cache = cache.clone();
            runtime.spawn(async move { count_up(&cache, increments).await })
        })
        .collect();
    for _ in 0..sized(2, 3) {
        let primary = set.primary();
        let before = puts.confirmed.load(Ordering::Relaxed);
        set.kill(primary);
        // The others take its place, and the client finds them.
        let begun = Instant::now();
        while puts.confirmed.load(Ordering::Relaxed) < before + sized(60, 200) {
            assert!(begun.elapsed() < Duration::from_secs(60), "the client does not find the new primary");
            thread::sleep(Duration::from_millis(20));
        }
        set.begin(primary);
    }
    set.primary();
    for counts in [puts, increments] {
        counts.is_over.store(true, Ordering::Relaxed);
    }
    runtime.block_on(async {
        let cache = cache.with_consistency(Consistency::Quorum).with_timeout(Duration::from_secs(30));
        for (n, writer) in writers.into_iter().enumerate() {
            let possible = writer.await.unwrap();
            let entry = cache.get(format!("own{n}")).await.unwrap().unwrap();
            let value = entry.text().unwrap().parse().unwrap();
            assert!(possible.contains(&value), "own{n} is {value}, and can only be {possible:?}");
        }
        for counter in counters {
            counter.await.unwrap();
        }
        let entry = cache.get("counter").await.unwrap().unwrap();
        let [confirmed, unknown] =
            [&increments.confirmed, &increments.unknown].map(|count| count.load(Ordering::Relaxed));
        let counted = entry.text().unwrap().parse::<u64>().unwrap();
        assert!(
            (confirmed..=confirmed + unknown).contains(&counted),
            "counted={counted} confirmed={confirmed} unknown={unknown}"
        );
    });
    let [confirmed, unknown, refused] =
        [&puts.confirmed, &puts.unknown, &puts.refused].map(|count| count.load(Ordering::Relaxed));
    eprintln!("writes: confirmed={confirmed} unknown={unknown} refused={refused}");
}
