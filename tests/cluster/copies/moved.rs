//! A set keeps its place when its directories or its addresses change without a forced command.

use super::*;

#[test]
fn the_other_sets_find_the_successor_of_the_first_one_after_a_handover() {
    let Live { sets: [mut first, second], keys, site } = Live::start();
    let replica = site.start("replica", &["--replica-of", &url(&first)]);
    eventually(|| has(&replica, &keys[0], "live"));
    promote(&replica);
    eventually(|| put(&second, &keys[0], "later") < 300);
    first.kill();
    assert!(has(&second, &keys[0], "later"));
}

#[test]
fn a_read_replica_notices_that_another_set_is_down() {
    let mut live = Live::start();
    let replica = live.site.start("replica", &["--replica-of", &url(&live.sets[0])]);
    eventually(|| has(&replica, &live.keys[0], "live"));
    live.sets[1].kill();
    eventually(|| replica.say("CLUSTER NODES").contains("fail"));
}

/// Regression: it ignored the flag, and started as a member that may take over.
#[test]
fn an_attached_member_refuses_replica_of() {
    let mut live = Cluster::of(&[3], &[]);
    live[0].kill();
    live[0].run_offline("cluster attach").is(0, &[]);
    let mut replica = live.site.node(&live[0].data_dir, &["--replica-of", &url(&live[1])]);
    replica.refused().is(2, &["cannot become a read replica"]);
}

#[test]
fn a_node_that_has_missed_its_own_move_serves_there_and_elsewhere() {
    let mut live = Cluster::of(&[1, 1], &[]);
    let key = live.key_of_set(2);
    let [first, second] = live.get_disjoint_mut([0, 1]).unwrap();
    second.kill();
    let before = configure(&second.data_dir, |_| ());
    second.renumber();
    second.serve();
    eventually(|| lists(first, 1, second) && lists(second, 1, second));
    second.kill();
    configure(&second.data_dir, |config| *config = before.clone());
    second.serve();
    eventually(|| lists(second, 1, second) && put(first, &key, "later") < 300);

    second.kill();
    configure(&second.data_dir, |config| *config = before);
    second.renumber();
    second.serve();
    eventually(|| lists(first, 1, second) && has(first, &key, "later"));
}

#[test]
fn a_moved_node_does_not_follow_its_old_address_in_the_map_of_a_rolled_back_first_set() {
    let Live { sets: [mut first, mut second], keys: [_, key], .. } = Live::start();
    first.kill();
    let mut before = configure(&first.data_dir, |_| ());
    first.serve();
    second.kill();
    second.renumber();
    second.serve();
    eventually(|| lists(&second, 1, &second) && put(&first, &key, "later") < 300);
    before["placement"]["map"]["epoch"] = json!(map(&first)["epoch"].as_u64().unwrap() + 1);
    second.kill();
    first.kill();
    configure(&first.data_dir, |config| *config = before);
    first.serve();
    second.serve();
    eventually(|| has(&first, &key, "later"));
}

#[test]
fn attached_members_only_move() {
    let mut live = Cluster::of(&[1, 3], &["--format-version=4"]);
    let key = live.key_of_set(2);
    live[1..].iter_mut().for_each(Node::kill);
    for node in &mut live[1..3] {
        node.data_dir = clone(&node.data_dir, "moved");
        node.run_offline("cluster attach").is(0, &[]);
        node.spawn();
    }
    eventually(|| put(&live[0], &key, "later") < 300);
    live[3].serve();
    eventually(|| has(&live[3], &key, "later") && live[3].is_ready());
    assert_eq!(live[1].status()["format_version"], 4);
}

/// Regression: each took its own answer for that of the other, and said that all was safe.
#[test]
fn two_sets_at_each_others_addresses_report_it_until_the_second_joins_again() {
    let Live { sets: [mut first, mut second], keys, .. } = Live::with(Security::Keys);
    first.kill();
    second.kill();
    std::mem::swap(&mut first.at, &mut second.at);
    first.serve();
    second.serve();
    eventually(|| first.health().contains("a node of replica set 1 has the address"));
    eventually(|| second.health().contains("a node of replica set 2 has the address"));

    second.set_flags(&["--join", &url(&first)]).restart();
    eventually(|| has(&first, &keys[1], "live") && has(&second, &keys[0], "live"));
    eventually(|| [&first, &second].iter().all(|node| !node.health().contains("has the address")));
}
