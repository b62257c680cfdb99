//! Collections in a cluster.

use std::{
    collections::VecDeque,
    sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst},
    thread,
};

use super::{Cluster, Process, free_ports};
use crate::{
    resp::wire::{Client, Value, ValueExt},
    support::wait::{eventually, wait_for},
};

/// Elements of a list: several pieces of a move.
const LEN: u64 = 5_000;
/// Elements that are compared at once.
const PAGE: usize = 100;
/// One of the slots of these two lists moves: 12182 and 4813.
const LISTS: [&str; 2] = ["foo", "baz"];

fn element(number: u64) -> String {
    format!("{number:0>200}")
}

fn connect(port: u16) -> Client {
    Client::connect(([127, 0, 0, 1], port).into())
}

/// Runs a command on the node that accepts it. Returns that node too.
fn anywhere(ports: &[u16], command: &[&str]) -> (u16, Value) {
    wait_for("a node that accepts it", || {
        let mut refusals = String::new();
        for port in ports {
            let Ok(mut client) = Client::try_connect(([127, 0, 0, 1], *port).into()) else { continue };
            match client.run(command) {
                reply if reply.is_error() => refusals += &reply.text(),
                reply => return Ok((*port, reply)),
            }
        }
        Err(refusals)
    })
}

#[test]
fn a_large_busy_list_survives_a_slot_move_and_a_failover() {
    let mut cluster = Cluster::of_one();
    let mut first = connect(cluster.ports[0].1);
    for list in LISTS {
        let push = ["RPUSH".to_owned(), list.to_owned()].into_iter().chain((0..LEN).map(element));
        assert_eq!(first.run(&push.collect::<Vec<_>>()).int(), LEN as i64);
    }
    let ports = [(); 3].map(|()| free_ports(2));
    let peers = ports.each_ref().map(|ports| format!("http://localhost:{}", ports[0])).join(",");
    let url = cluster.url(0);
    for ports in ports {
        cluster.add(ports, &["--join", &url, "--peers", &peers]);
    }
    let redis: Vec<u16> = cluster.ports.iter().map(|(_, redis)| *redis).collect();

    // Each list is a queue. A refused command has no effect, so the model is exact.
    let (is_done, rounds) = (AtomicBool::new(false), AtomicU64::new(0));
    let model = thread::scope(|scope| {
        let load = scope.spawn(|| {
            let mut model: VecDeque<u64> = (0..LEN).collect();
            for next in (LEN..).take_while(|_| !is_done.load(SeqCst)) {
                let oldest = model.pop_front().unwrap();
                model.push_back(next);
                for list in LISTS {
                    assert_eq!(anywhere(&redis, &["RPUSH", list, &element(next)]).1.int(), LEN as i64 + 1);
                    assert_eq!(anywhere(&redis, &["LPOP", list]).1.text(), element(oldest));
                }
                rounds.fetch_add(1, SeqCst);
            }
            model
        });
        let _ends_load = SetOnDrop(&is_done);
        (1..4).for_each(|node| cluster.start(node));
        cluster.settle(&[8192, 8192]);
        let before = rounds.load(SeqCst);
        eventually(|| rounds.load(SeqCst) > before + 10 || load.is_finished());
        is_done.store(true, SeqCst);
        load.join().unwrap()
    });

    let kept = LISTS.into_iter().filter(|list| !first.run(&["LLEN", list]).is_error());
    assert_eq!(kept.count(), 1, "one list has moved");
    let leads = |node: &usize| {
        let status = cluster.status(*node);
        status["primary"] == status["self"]
    };
    let primary = wait_for("a primary", || (1..4).find(leads).ok_or("there is none"));
    cluster.nodes[primary] = None;
    let expected: Vec<String> = model.into_iter().chain([0]).map(element).collect();
    for list in LISTS {
        let (primary, _) = anywhere(&redis, &["RPUSH", list, &element(0)]);
        let mut client = connect(primary);
        assert_eq!(client.run(&["LLEN", list]).int(), expected.len() as i64);
        for (page, expected) in expected.chunks(PAGE).enumerate() {
            let [from, to] = [page * PAGE, (page + 1) * PAGE - 1].map(|at| at.to_string());
            let found = client.run(&["LRANGE", list, &from, &to]);
            assert_eq!(found.items().iter().map(ValueExt::text).collect::<Vec<_>>(), expected, "{list}");
        }
    }
}

struct SetOnDrop<'a>(&'a AtomicBool);

impl Drop for SetOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, SeqCst);
    }
}

#[test]
fn a_move_upgrades_the_set_that_receives_a_collection_and_the_command_upgrades_all() {
    let mut cluster = Cluster::of_one_with(&["--format-version", "1"]);
    let formats = |cluster: &Cluster| {
        let format = |node| cluster.status(node)["format_version"].as_u64().unwrap();
        (0..cluster.nodes.len()).map(format).collect::<Vec<_>>()
    };
    cluster.join();
    cluster.settle(&[8192, 8192]);
    let mut first = connect(cluster.ports[0].1);
    let sets: Vec<_> = (0..100)
        .map(|n| n.to_string())
        .filter(|set| !first.run(&["SADD", set, "member"]).is_error())
        .collect();
    assert_eq!(formats(&cluster), [2, 1]);
    let run = |words: &str| {
        let line = format!("cluster {words} --url {}", cluster.url(0));
        eventually(|| Process::run(&Vec::from_iter(line.split(' '))).wait().success());
    };
    run("weight 2 3");
    cluster.settle(&[4096, 12288]);
    assert_eq!(formats(&cluster), [2, 2]);
    let redis = [cluster.ports[0].1, cluster.ports[1].1];
    sets.iter().for_each(|set| assert_eq!(anywhere(&redis, &["SREM", set, "member"]).1.int(), 1));
    run("upgrade --to 3");
    assert_eq!(formats(&cluster), [3, 3]);
}
