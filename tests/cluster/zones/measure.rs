//! Prints the figures of `docs/benchmarks.md` for a round trip of 80 ms. It judges no time, only that the remote site catches up and
//! that no write is lost.

use std::{
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    thread,
    time::{Duration, Instant},
};

use emberkeep_storage::random::Random;

use super::sites::{Sites, TWO_SITES, printed};
use crate::{
    releases::{node::ADMIN_KEY, rolling::https::Https},
    support::wait::wait_for,
};

const ROUNDS: usize = 5;
const VALUE_LEN: usize = 100_000;
const VALUES: u32 = 10_000;
/// 10 MB a second.
const VALUE_EVERY: Duration = Duration::from_millis(10);

#[test]
#[ignore = "needs namespaces and an optimised server: .ci/deep zones_scale"]
fn two_sites_with_a_gigabyte() {
    let mut sites = Sites::start(1, TWO_SITES, &["-d", "0"]);
    wait_for("the setting", || sites.run(0, printed("--voting")));
    let rounds = [(); ROUNDS].map(|()| ["0", "40"].map(|delay| write_latency(&mut sites, delay)));
    println!(
        "result: a write without and with the delay: {:?}",
        [0, 1].map(|at| median(rounds.map(|round| round[at])))
    );
    println!(
        "result: the age of the oldest write that a remote member has not confirmed: {:?}",
        lag(&mut sites)
    );
    println!("result: catching up after a cut of a minute: {:?}", cut_under_load(&mut sites));
    println!(
        "result: pauses of switches: {:?}",
        ["west", "east", "west", "east"].map(|zone| pause_of_switch(&mut sites, zone))
    );

    let acks = sites.load("kept", &[3]).finish();
    sites.cut_off("west");
    wait_for("the report", || sites.run(3, printed("recover --zone west --url")));
    println!("result: recovery: {:?}", time(|| sites.run(3, printed("--accept-data-loss")).unwrap()));
    sites.expect_all(3, &acks);
    assert!(sites.json(3, "/stats", "ONE").unwrap()["items"].as_u64() > Some(VALUES.into()));
}

fn time<T>(work: impl FnOnce() -> T) -> Duration {
    let begun = Instant::now();
    work();
    begun.elapsed()
}

fn median<const N: usize>(mut times: [Duration; N]) -> Duration {
    times.sort();
    times[N / 2]
}

fn primary(sites: &mut Sites) -> usize {
    sites.until_well(0)["primary"].as_str().unwrap()["node".len()..].parse().unwrap()
}

fn redis(sites: &mut Sites, node: usize, line: &str) -> String {
    sites.admin.redis((sites.hosts[node].address().ip(), 6379).into(), line).unwrap().to_string()
}

fn write_latency(sites: &mut Sites, delay: &str) -> Duration {
    sites.link(&["-d", delay]);
    // The members measure the new round trip.
    thread::sleep(Duration::from_secs(3));
    let (node, line) = (primary(sites), format!("SET key {}", "v".repeat(100)));
    median([(); 2000].map(|()| time(|| assert_eq!(redis(sites, node, &line), "+OK"))))
}

fn lag(sites: &mut Sites) -> Duration {
    let (node, _load) = (primary(sites), sites.load("lag", &[0, 1]));
    median([(); 200].map(|()| {
        thread::sleep(Duration::from_millis(50));
        Duration::from_millis(sites.until_well(node)["nodes"][3]["lag"]["ms"].as_u64().unwrap())
    }))
}

/// Repeats `write` with a number in another thread, while `work` runs.
fn beside<T>(
    sites: &mut Sites,
    mut write: impl FnMut(&mut Https, u32) + Send,
    work: impl FnOnce(&mut Sites) -> T,
) -> T {
    /// Also ends the writer after a failure.
    struct Stop<'a>(&'a AtomicBool);
    impl Drop for Stop<'_> {
        fn drop(&mut self) {
            self.0.store(true, Relaxed);
        }
    }
    let (mut client, stops) = (sites.admin.with_key(ADMIN_KEY), AtomicBool::new(false));
    thread::scope(|scope| {
        let _stop = Stop(&stops);
        scope.spawn(|| {
            (0..).take_while(|_| !stops.load(Relaxed)).for_each(|number| write(&mut client, number))
        });
        work(sites)
    })
}

fn cut_under_load(sites: &mut Sites) -> Duration {
    let (node, mut random) = (primary(sites), Random::from_seed([1; 32]));
    let (at, value) =
        (sites.hosts[node].address(), Vec::from_iter((0..VALUE_LEN).map(|_| random.next_u64() as u8)));
    let begun = Instant::now();
    let write = |client: &mut Https, number| {
        wait_for("a write", || {
            client.request(at, "PUT", &format!("/v1/keys/bulk{}", number % VALUES), "QUORUM", &value)
        });
        thread::sleep((VALUE_EVERY * number).saturating_sub(begun.elapsed()));
    };
    // The link is a process, and too slow for three copies at this rate.
    [4, 5].into_iter().for_each(|node| sites.nodes[node] = None);
    let took = beside(sites, write, |sites| {
        thread::sleep(Duration::from_secs(45));
        sites.cut_off("west");
        thread::sleep(Duration::from_secs(60));
        sites.heal();
        time(|| until_current(sites, 3))
    });
    for node in [4, 5] {
        sites.begin(node);
        until_current(sites, node);
    }
    took
}

fn until_current(sites: &mut Sites, node: usize) {
    let begun = Instant::now();
    loop {
        let member = sites.until(0, "a status", |_| true)["nodes"][node].take();
        if member["state"] == "following" && member["lag"]["ms"].as_u64() < Some(500) {
            return;
        }
        assert!(begun.elapsed() < Duration::from_secs(300), "it does not catch up: {member}");
        thread::sleep(Duration::from_millis(200));
    }
}

/// The longest time between two acknowledgements, for a client in the east.
fn pause_of_switch(sites: &mut Sites, zone: &str) -> Duration {
    sites.until_well(0);
    let (at, mut last, mut longest) = (sites.hosts[1].address(), Instant::now(), Duration::ZERO);
    let write = |client: &mut Https, _| {
        wait_for("a write", || client.request(at, "PUT", "/v1/keys/key", "QUORUM", b"value"));
        (longest, last) = (longest.max(last.elapsed()), Instant::now());
    };
    beside(sites, write, |sites| {
        sites.run(0, &format!("emberkeep cluster switch {zone} --url $EAST")).unwrap()
    });
    longest
}
