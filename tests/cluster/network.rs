//! Replica sets on a network that is cut and loses packets, while their nodes are killed and paused. The harness is that of
//! `emberkeep crash-test --nodes`.
//!
//! `EMBERKEEP_NEMESIS_SECONDS`, `EMBERKEEP_NEMESIS_NODES` (of each set) and `EMBERKEEP_SEED` make a run longer, or repeat it.

use std::time::Duration;

use emberkeep::internal::{
    node::Fsync,
    tool::crash_test::{self, Machine, Network, Options, ReplicaSet, random::Random},
};

use crate::support::{
    Cluster, Security, Site, Writer, budget,
    endpoint::QUORUM,
    lan::{Host, Lan},
    node::DEFAULT_ELECTION_TIMEOUT,
    process::binary,
    size::{number, seed},
};

#[derive(Debug)]
struct Faulty(Vec<Host>);

impl Network for Faulty {
    fn disturb(&mut self, random: &mut Random, primary: usize) -> String {
        let hosts = &self.0;
        let split = |group: &[&Host], hear: bool, heard: bool| {
            let is_inside = |host: &Host| group.iter().any(|inside| inside.address() == host.address());
            for (inside, outside) in
                group.iter().flat_map(|inside| hosts.iter().map(move |host| (*inside, host)))
            {
                if is_inside(outside) {
                    continue;
                }
                if !hear {
                    inside.is_deaf_to(outside);
                }
                if !heard {
                    outside.is_deaf_to(inside);
                }
            }
        };
        let (primary, next) = (&hosts[primary], &hosts[(primary + 1) % hosts.len()]);
        let what = match random.within(0..6) {
            0 | 1 => {
                split(&[primary], false, false);
                "the primary is cut off"
            }
            2 => {
                split(&[primary], false, true);
                "the primary hears no other node"
            }
            3 => {
                split(&[primary], true, false);
                "no other node hears the primary"
            }
            4 => {
                split(&[primary, next], false, false);
                "the primary and the next node are cut off"
            }
            _ => {
                let percent = random.within(5..40) as u32;
                for (to, from) in hosts.iter().flat_map(|to| hosts.iter().map(move |from| (to, from))) {
                    to.loses_percent_of(from, percent);
                }
                return format!("{percent} % of the packets are lost");
            }
        };
        what.to_owned()
    }

    fn heal(&mut self) {
        self.0.iter().for_each(Host::hears_all);
    }
}

#[test]
#[ignore = "needs namespaces: .ci/run network"]
fn a_set_on_a_bad_network_keeps_every_confirmed_write_and_its_answers_fit_one_order() {
    disturb(1);
}

/// Keys move between the sets all the time.
#[test]
#[ignore = "needs namespaces: .ci/run network"]
fn two_sets_on_a_bad_network_keep_every_confirmed_write_and_their_answers_fit_one_order() {
    disturb(2);
}

#[test]
#[ignore = "needs namespaces: .ci/run network"]
fn a_set_in_zones_with_tls_and_keys_keeps_its_writes_through_a_failover_over_a_slow_link() {
    let site = Site::with(Security::TlsAndKeys).on_lan();
    let set = Cluster::plan(&site, &[3], &[DEFAULT_ELECTION_TIMEOUT]).in_zones(&["east", "west", "north"]);
    // Every quorum crosses one of them.
    let _links = [1, 2].map(|node| set[node].host().delay(20));
    let mut set = set.start();
    assert_eq!(set[1].info("availability_zone"), "west");
    assert_eq!(set[1].client().with_key(None).ask("GET", "/v1/keys", &[], b"").unwrap().status, 401);

    let primary = set.primary();
    let writer = Writer::start("key", [set[(primary + 1) % 3].client()], &[QUORUM], 100);
    writer.load.wait_for_progress();
    set[primary].kill();
    writer.load.wait_for_progress();
    writer.finish().verify(set[set.primary()].at, &[QUORUM]);
}

fn disturb(sets: u64) {
    let lan = Lan::new();
    let nodes = sets * number("EMBERKEEP_NEMESIS_NODES").unwrap_or(3);
    budget::reserve(nodes as usize);
    let hosts: Vec<_> = (0..nodes).map(|_| lan.host()).collect();
    let machine =
        |host: &Host| Machine { launcher: host.launcher().map(Into::into).to_vec(), address: host.address() };
    let machines = hosts.iter().map(machine).collect();
    let key_file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(key_file.path(), "0123456789abcdef").unwrap();
    let flags =
        ["--bind", "0.0.0.0", "--insecure-no-auth", "--peer-key-file", key_file.path().to_str().unwrap()];
    let options = Options {
        program: binary().to_owned(),
        server_flags: flags.map(Into::into).to_vec(),
        set: Some(ReplicaSet { machines, sets: sets as usize, network: Some(Box::new(Faulty(hosts))) }),
        modes: vec![Fsync::Always],
        evicts: false,
        rounds: u64::MAX,
        stop_after: Some(Duration::from_secs(number("EMBERKEEP_NEMESIS_SECONDS").unwrap_or(100))),
        clients: 6,
        keys: 16,
        load_max: Duration::from_millis(500),
        heavy_every: 5,
        seed: seed(),
        scratch: std::env::temp_dir().join(format!("emberkeep-nemesis-{sets}")),
    };
    let verdict = crash_test::run(options, &mut |_| (), std::future::pending()).unwrap();
    eprint!("{}", verdict.text());
    assert!(verdict.held, "{}again: EMBERKEEP_SEED={} .ci/run network", verdict.text(), verdict.seed);
    assert!(verdict.counts.acknowledged > 0, "no write was acknowledged: this has tested nothing");
}
