//! Collections in a cluster.

use std::time::Duration;

use crate::support::{
    Cluster, Endpoint, Load, Node, budget,
    wait::wait_for,
    wire::{Value, ValueExt},
};

/// Elements of a list: several pieces of a move.
const LEN: usize = 5_000;
/// Elements that are compared at once.
const PAGE: usize = 100;
/// One of the slots of these two lists moves: 12182 and 4813.
const LISTS: [&str; 2] = ["foo", "baz"];

fn element(number: usize) -> String {
    format!("{number:0>200}")
}

/// Runs a command on the node that accepts it. Returns that node too.
fn anywhere(nodes: &[Endpoint], command: &[&str]) -> (Endpoint, Value) {
    wait_for("a node that accepts it", || {
        let mut refusals = String::new();
        for node in nodes {
            let Ok(mut client) = node.try_connect() else { continue };
            match client.run(command) {
                reply if reply.is_error() => refusals += &reply.text(),
                reply => return Ok((*node, reply)),
            }
        }
        Err(refusals)
    })
}

#[test]
fn a_large_busy_list_survives_a_slot_move_and_a_failover() {
    budget::reserve(5);
    let mut cluster = Cluster::of(&[1], &[]);
    let mut first = cluster[0].connect();
    for list in LISTS {
        let push = ["RPUSH".to_owned(), list.to_owned()].into_iter().chain((0..LEN).map(element));
        assert_eq!(first.run(&push.collect::<Vec<_>>()).int(), LEN as i64);
    }
    cluster.plan_set(3, &[]);
    let redis = [0, 1, 2, 3].map(|node| cluster[node].at);

    // Each list is a queue. A refused command has no effect, so the model is exact.
    let mut load = Load::new(Duration::ZERO);
    load.spawn(move |_, round| {
        for list in LISTS {
            assert_eq!(anywhere(&redis, &["RPUSH", list, &element(LEN + round)]).1.int(), LEN as i64 + 1);
            assert_eq!(anywhere(&redis, &["LPOP", list]).1.text(), element(round));
        }
        Some(())
    });
    cluster[1..].iter_mut().for_each(Node::spawn);
    cluster.wait_for_slots(&[8192, 8192]);
    load.wait_for_progress();
    let model = (load.finish().len()..).take(LEN);

    let kept = LISTS.into_iter().filter(|list| !first.run(&["LLEN", list]).is_error());
    assert_eq!(kept.count(), 1, "one list has moved");
    let primary = cluster.primary_of(&[1, 2, 3]);
    cluster[primary].kill();
    let expected: Vec<String> = model.chain([0]).map(element).collect();
    for list in LISTS {
        let (primary, _) = anywhere(&redis, &["RPUSH", list, &element(0)]);
        let mut client = primary.connect();
        assert_eq!(client.run(&["LLEN", list]).int(), expected.len() as i64);
        for (page, expected) in expected.chunks(PAGE).enumerate() {
            let [from, to] = [page * PAGE, (page + 1) * PAGE - 1].map(|at| at.to_string());
            let found = client.run(&["LRANGE", list, &from, &to]);
            assert_eq!(found.items().iter().map(ValueExt::text).collect::<Vec<_>>(), expected, "{list}");
        }
    }
}
