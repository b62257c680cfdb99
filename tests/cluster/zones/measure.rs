//! Prints the latency, the lag and the pauses for a round trip of 80 ms. The test asserts no timing, only that the remote site
//! catches up and that no write is lost.

use std::{
    thread,
    time::{Duration, Instant},
};

use super::sites::{Sites, TWO_SITES, printed};
use crate::support::{Load, book::noise, endpoint::QUORUM, wait::wait_for};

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
    println!("result: the age of the oldest write that a remote member has not confirmed: {:?}", lag(&sites));
    println!("result: catching up after a cut of a minute: {:?}", cut_under_load(&mut sites));
    println!(
        "result: pauses of switches: {:?}",
        ["west", "east", "west", "east"].map(|zone| pause_of_switch(&sites, zone))
    );

    let acks = sites.write("kept", &[3]).finish().acknowledged;
    sites.cut_off("west");
    wait_for("the report", || sites.run(3, printed("recover --zone west --url")));
    println!("result: recovery: {:?}", time(|| sites.run(3, printed("--accept-data-loss")).unwrap()));
    sites.expect_all(3, &acks);
    assert!(sites.nodes[3].json("/stats")["items"].as_u64() > Some(VALUES.into()));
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

fn primary(sites: &Sites) -> usize {
    sites.until_well(0)["primary"].as_str().unwrap()["node".len()..].parse().unwrap()
}

fn write_latency(sites: &mut Sites, delay: &str) -> Duration {
    sites.link(&["-d", delay]);
    // The members measure the new round trip.
    thread::sleep(Duration::from_secs(3));
    let (mut client, value) = (sites.nodes[primary(sites)].connect(), "v".repeat(100));
    median([(); 2000].map(|()| time(|| assert_eq!(client.run(&["SET", "key", &value]).to_string(), "+OK"))))
}

fn lag(sites: &Sites) -> Duration {
    let (node, _writer) = (primary(sites), sites.write("lag", &[0, 1]));
    median([(); 200].map(|()| {
        thread::sleep(Duration::from_millis(50));
        Duration::from_millis(sites.until_well(node)["nodes"][3]["lag"]["ms"].as_u64().unwrap())
    }))
}

fn cut_under_load(sites: &mut Sites) -> Duration {
    let (mut client, value) = (sites.nodes[primary(sites)].client(), noise(1, VALUE_LEN));
    // The link is a process, and too slow for three copies at this rate.
    [4, 5].into_iter().for_each(|node| sites.nodes[node].kill());
    let (mut load, begun) = (Load::new(Duration::ZERO), Instant::now());
    load.spawn(move |_, number| {
        let target = format!("/v1/keys/bulk{}", number as u32 % VALUES);
        wait_for("a write", || client.ok("PUT", &target, &[QUORUM], &value));
        thread::sleep((VALUE_EVERY * number as u32).saturating_sub(begun.elapsed()));
        Some(())
    });
    thread::sleep(Duration::from_secs(45));
    sites.cut_off("west");
    thread::sleep(Duration::from_secs(60));
    sites.heal();
    let took = time(|| until_current(sites, 3));
    load.finish();
    for node in [4, 5] {
        sites.begin(node);
        until_current(sites, node);
    }
    took
}

fn until_current(sites: &Sites, node: usize) {
    sites.nodes[0].wait_json(Duration::from_secs(300), "/cluster/status", "a member to catch up", |status| {
        let member = &status["nodes"][node];
        member["state"] == "following" && member["lag"]["ms"].as_u64() < Some(500)
    });
}

/// The longest time between two acknowledgements, for a client in the east.
fn pause_of_switch(sites: &Sites, zone: &str) -> Duration {
    sites.until_well(0);
    let (mut client, mut load) = (sites.nodes[1].client(), Load::new(Duration::ZERO));
    load.spawn(move |_, _| {
        Some(time(|| wait_for("a write", || client.ok("PUT", "/v1/keys/key", &[QUORUM], b"value"))))
    });
    sites.run(0, &format!("emberkeep cluster switch {zone} --url $EAST")).unwrap();
    load.finish().into_iter().max().unwrap()
}
