//! A set and a cluster with damage in every kind of file, kills, pauses and lost quorums. No acknowledged write is lost, each set
//! becomes whole by itself, and the verdict is true. `EMBERKEEP_NEMESIS_SECONDS` repeats the faults, and `EMBERKEEP_SEED`
//! changes them.

use std::time::{Duration, Instant};

use emberkeep::internal::tool::crash_test::random::Random;

use super::witness;
use crate::support::{
    Cluster, Writer,
    faults::{DamagedPaths, FAULTS},
    node::DEFAULT_ELECTION_TIMEOUT,
    size::{number, seed},
    wait::TIMEOUT,
};

const FLAGS: &[&str] = &[
    "--segment-size=256KiB",
    "--compress=none",
    "--replica-log=0",
    "--heal-interval=1ms",
    DEFAULT_ELECTION_TIMEOUT,
];

#[test]
#[ignore = "needs an idle machine: .ci/run nemesis"]
fn a_set_heals_and_its_verdict_is_true() {
    suffer(Cluster::set(FLAGS));
}

#[test]
#[ignore = "needs an idle machine: .ci/run nemesis"]
fn a_cluster_heals_and_its_verdict_is_true() {
    let cluster = Cluster::of(&[3, 3], FLAGS);
    cluster.wait_for_slots(&[8192, 8192]);
    suffer(cluster);
}

fn suffer(mut cluster: Cluster) {
    let (mut random, sets) = (Random::new(seed()), cluster.len() / 3);
    let end = Instant::now() + Duration::from_secs(number("EMBERKEEP_NEMESIS_SECONDS").unwrap_or(0));
    let keys = Vec::from_iter((1..=sets).map(|id| cluster.key_of_set(id)));
    let mut witness = witness::start(cluster.iter().map(|node| node.at).map(|at| move || at), &keys);
    let clients = cluster.iter().map(|node| node.client().with_timeout(Duration::from_secs(1)));
    let writer = Writer::start("key", clients, &[], 4000);
    // Twenty writes a second in all.
    writer.load.set_pause(Duration::from_millis(50) * cluster.len() as u32);
    let mut damaged = DamagedPaths::default();
    for round in (0..).take_while(|round| *round < FAULTS.len() || Instant::now() < end) {
        let fault = FAULTS[round % FAULTS.len()];
        let node = (3 * random.within(0..sets as u64) + random.within(0..3)) as usize;
        println!("{round}: {fault:?} on node{node}");
        fault.inject(&mut cluster, node, &mut random);
        damaged.note(fault, node);
        let begun = Instant::now();
        for node in cluster.iter() {
            node.wait_json(TIMEOUT, "/health", "a whole set", |health| {
                let verdict = &health["verdict"];
                // Another set reports only its worst finding, so a repair could hide a missing member.
                verdict["survives_failures"] == 1
                    && verdict["findings"]
                        .as_array()
                        .unwrap()
                        .iter()
                        .all(|finding| finding["level"] == "ok" || damaged.is_repair(finding))
            });
        }
        println!("whole after {:.1?}", begun.elapsed());
        // Ends a long run at the first wrong verdict.
        witness.wait_for_more(1);
    }
    let (book, right) = (writer.finish(), witness.finish());
    println!("{} acknowledged writes, {} right verdicts", book.acknowledged.len(), right.len());
    assert!(right.contains(&false) && right.contains(&true));
    cluster.expect(&book);
}
