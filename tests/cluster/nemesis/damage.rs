//! A set and a cluster with damage in every kind of file, kills, pauses and lost quorums. No acknowledged write is lost, each set
//! becomes whole by itself, and the verdict is true. `EMBERKEEP_NEMESIS_SECONDS` repeats the faults, and `EMBERKEEP_NEMESIS_SEED`
//! changes them.

use std::{
    path::{Path, PathBuf},
    sync::{
        Arc,
        mpsc::{self, Receiver, RecvTimeoutError},
    },
    thread,
    time::{Duration, Instant},
};

use emberkeep::tool::crash_test::random::Random;
use emberkeep_client::Connection;

use super::witness::Witness;
use crate::{
    cluster::Set,
    support::{
        faults::{FAULTS, Target, number},
        process::{DEFAULT_ELECTION_TIMEOUT, Process},
        wait::{eventually, wait_for},
    },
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
    suffer(vec![Set::start_with(FLAGS)]);
}

#[test]
#[ignore = "needs an idle machine: .ci/run nemesis"]
fn a_cluster_heals_and_its_verdict_is_true() {
    let first = Set::start_with(FLAGS);
    let second = first.join(FLAGS);
    suffer(vec![first, second]);
}

fn suffer(mut sets: Vec<Set>) {
    let mut random = Random::new(number("EMBERKEEP_NEMESIS_SEED").unwrap_or(1));
    let end = Instant::now() + Duration::from_secs(number("EMBERKEEP_NEMESIS_SECONDS").unwrap_or(0));
    let (witness, (stop, stopped)) = (Arc::<Witness>::default(), mpsc::channel());
    let ports: Vec<u16> = sets.iter().flat_map(|set| &set.ports).map(|(http, _)| *http).collect();
    *witness.nodes.lock().unwrap() = ports.iter().map(|port| ([127, 0, 0, 1], *port).into()).collect();
    let watchers = witness.start(&Vec::from_iter((1..=sets.len()).map(|number| sets[0].key_of_set(number))));
    let writer = thread::spawn(move || write(&ports, &stopped));
    for (round, fault) in FAULTS
        .into_iter()
        .cycle()
        .enumerate()
        .take_while(|(round, _)| *round < FAULTS.len() || Instant::now() < end)
    {
        let (at, node) = (random.within(0..sets.len() as u64) as usize, random.within(0..3) as usize);
        println!("{round}: {fault:?} on node{node} of set {}", at + 1);
        fault.inject(&mut sets[at], node, &mut random);
        let begun = Instant::now();
        sets.iter().for_each(Set::until_whole);
        println!("whole after {:.1?}", begun.elapsed());
        witness.check();
    }
    drop(stop);
    witness.stop();
    watchers.into_iter().for_each(|watcher| watcher.join().unwrap());
    let (acknowledged, agreed) = (writer.join().unwrap(), witness.check());
    println!(
        "{} acknowledged writes; right verdicts that writes fail, and work: {agreed:?}",
        acknowledged.len()
    );
    assert!(!acknowledged.is_empty() && agreed.iter().all(|count| *count > 0));
    let written = acknowledged.into_iter().map(|n| (format!("key{n}"), value(n))).collect();
    sets.iter().for_each(|set| set.expect(&written));
}

fn value(n: usize) -> Vec<u8> {
    format!("{n:4000}").into_bytes()
}

/// Writes new keys through all nodes in turn. Returns the numbers of those that were acknowledged.
fn write(ports: &[u16], stopped: &Receiver<()>) -> Vec<usize> {
    let is_acknowledged = |n: &usize| {
        let node = Connection::open(("127.0.0.1", ports[n % ports.len()]), Duration::from_secs(1));
        node.and_then(|mut node| node.request("PUT", &format!("/v1/keys/key{n}"), &[], &value(*n)))
            .is_ok_and(|reply| reply.status < 300)
    };
    (0..)
        .take_while(|_| stopped.recv_timeout(Duration::from_millis(50)) == Err(RecvTimeoutError::Timeout))
        .filter(is_acknowledged)
        .collect()
}

impl Target for Set {
    fn data_dir(&self, node: usize) -> PathBuf {
        self.dir.path().join(node.to_string())
    }

    fn snapshot(&mut self, node: usize) {
        eventually(|| {
            self.ask(node, "POST", "/v1/snapshots?wait=true", &[], b"")
                .is_some_and(|reply| reply.status == 201)
        });
    }

    fn back_up(&mut self, node: usize, to: &Path) {
        let from = format!("http://localhost:{}", self.ports[node].0);
        let mut backup = Process::run(&["backup", &from, to.to_str().unwrap(), "--one-set"]);
        assert!(backup.wait().success(), "{}", backup.output());
    }

    fn signal(&mut self, node: usize, name: &str) {
        self.nodes[node].as_ref().unwrap().signal(name);
    }

    fn crash(&mut self, node: usize) {
        self.kill(node);
    }

    fn revive(&mut self, node: usize) {
        self.begin(node);
    }

    fn wait_for_primary(&mut self, _: usize) {
        self.primary();
    }
}

impl Set {
    fn until_whole(&self) {
        for node in 0..3 {
            wait_for("a whole set", || {
                let health = self.json(node, "/health");
                let said =
                    || self.nodes.iter().flatten().map(Process::output).collect::<Vec<_>>().join("\n---\n");
                (health["verdict"]["level"] == "ok")
                    .then_some(())
                    .ok_or_else(|| format!("{health}\n{}", said()))
            });
        }
    }
}
