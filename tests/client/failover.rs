//! What applications see when the primary of a replica set dies again and again.

use std::{sync::mpsc, thread, time::Duration};

use emberkeep_client::{Cache, Consistency, ErrorKind};
use tokio::runtime::Runtime;

use crate::support::{Cluster, Load, budget, size::sized};

const WRITERS: usize = 8;
const COUNTERS: usize = 4;

#[derive(PartialEq)]
enum Outcome {
    Confirmed,
    /// The write can still happen later.
    Unknown,
    /// Nothing was done, so the value must never be seen.
    Refused,
}

impl Outcome {
    fn of<T>(written: Result<T, emberkeep_client::Error>) -> Outcome {
        match written.map_err(|error| error.kind()) {
            Ok(_) => Outcome::Confirmed,
            Err(ErrorKind::OutcomeUnknown) => Outcome::Unknown,
            Err(ErrorKind::Unavailable) => Outcome::Refused,
            Err(kind) => panic!("no failover causes this: {kind:?}"),
        }
    }
}

/// Adds one to a counter that others change too. A repetition that is wrong counts twice, or loses one.
async fn increment(cache: &Cache) -> Option<Outcome> {
    let entry = cache.get("counter").await.ok()??;
    let next = entry.text().unwrap().parse::<u64>().unwrap() + 1;
    match cache.put("counter", next.to_string()).if_version(entry.version).await {
        Err(error) if error.kind() == ErrorKind::Conflict => None,
        written => Some(Outcome::of(written)),
    }
}

#[test]
fn a_failover_under_load_loses_no_confirmed_write_and_names_unknown_outcomes() {
    budget::reserve(6);
    let mut set = Cluster::set(&[]);
    set.primary();
    let (cache, runtime) = (Cache::new(&set.urls()).unwrap(), Runtime::new().unwrap());
    runtime.block_on(async { cache.put("counter", "0").await.unwrap() });
    let (mut puts, mut increments) = (Load::new(Duration::ZERO), Load::new(Duration::ZERO));
    // Each writer has a key of its own, and reports the values whose outcome is unknown.
    let unknown_values = [(); WRITERS].map(|()| {
        let (cache, runtime, (unknown, values)) = (cache.clone(), runtime.handle().clone(), mpsc::channel());
        puts.spawn(move |writer, value| {
            let put = async { cache.put(format!("own{writer}"), value.to_string()).await };
            match Outcome::of(runtime.block_on(put)) {
                Outcome::Confirmed => return Some((writer, value)),
                Outcome::Unknown => unknown.send(value).unwrap(),
                Outcome::Refused => thread::sleep(Duration::from_millis(5)),
            }
            None
        });
        values
    });
    for _ in 0..COUNTERS {
        let (cache, runtime) = (cache.clone(), runtime.handle().clone());
        increments.spawn(move |_, _| runtime.block_on(increment(&cache)));
    }
    for _ in 0..sized(2, 3) {
        let primary = set.primary();
        set[primary].kill();
        // The others take its place, and the client finds them.
        puts.wait_for_more(sized(60, 200));
        set[primary].spawn();
    }
    set.primary();
    let (puts, increments) = (puts.finish(), increments.finish());

    let cache = cache.with_consistency(Consistency::Quorum).with_timeout(Duration::from_secs(30));
    let read = |key: &str| -> usize {
        runtime.block_on(cache.get(key)).unwrap().unwrap().text().unwrap().parse().unwrap()
    };
    for (n, unknown) in unknown_values.iter().enumerate() {
        let last = puts.iter().rfind(|(writer, _)| *writer == n).map(|(_, value)| *value);
        let (possible, value) = (Vec::from_iter(unknown.try_iter().chain(last)), read(&format!("own{n}")));
        assert!(possible.contains(&value), "own{n} is {value}, and can only be {possible:?}");
    }
    let count = |wanted| increments.iter().filter(|outcome| **outcome == wanted).count();
    let (counted, confirmed, unknown) = (read("counter"), count(Outcome::Confirmed), count(Outcome::Unknown));
    assert!(
        (confirmed..=confirmed + unknown).contains(&counted),
        "counted={counted} confirmed={confirmed} unknown={unknown}"
    );
}
