//! A set restarts before the first set has answered it. An operator's decision must outlast that, and a move must not become one.

use super::*;

/// A first set of one node and a second one of `size`. Also returns a key of the second set.
fn start(size: usize) -> (Cluster, String) {
    budget::reserve(size + 2);
    let live = Cluster::of(&[1, size], &[]);
    let key = live.key_of_set(2);
    (live, key)
}

/// Starts copies while the first set is down, and kills them once they have stored their fence.
fn start_and_kill(copies: &mut [Node], key: &str) {
    copies.iter_mut().for_each(Node::spawn);
    copies.iter_mut().for_each(|node| node.wait_serving());
    eventually(|| copies.len() == 1 || copies.iter().all(|node| node.status()["primary"].is_string()));
    eventually(|| copies.iter().all(|node| node.health().contains("confirms its map")));
    // The write waits for an owner, which outlasts the round that stores the fence.
    assert!(copies[0].say(&format!("SET {key} early")).starts_with('-'));
    copies.iter_mut().for_each(Node::kill);
}

/// Waits until a node has removed the mark of `cluster attach`.
fn wait_for_end_of_attach(node: &Node) {
    eventually(|| fs::read_to_string(node.data_dir.join("ORIGIN")).unwrap().contains(r#""attached":false"#));
}

/// Waits until no node of a replaced set can report for it any more.
fn wait_for_step_down(set: &[Node]) {
    eventually(|| match set {
        [single] => single.output().contains("takes no more writes"),
        members => {
            let is_detached = |health: &String| health.contains("detached copy") && health.contains(REPLACED);
            members.iter().map(|node| node.health()).filter(is_detached).count() >= 2
        }
    });
}

#[test]
fn a_replaced_set_does_not_take_over_because_its_directories_were_moved() {
    for size in [1, 3] {
        let (mut live, key) = start(size);
        let mut copy = replace_by_copy(&mut live, &key);
        for node in &mut live[1..] {
            node.data_dir = clone(&node.data_dir, "moved");
            node.spawn();
        }
        wait_for_step_down(&live[1..]);
        assert!(lists(&live[0], 1, &copy));
        copy.serve();
        eventually(|| has(&live[0], &key, "later"));
    }
}

fn a_moved_set_restarts(size: usize, moved: usize) {
    let (mut live, key) = start(size);
    let mut copy = replace_by_copy(&mut live, &key);
    live[0].kill();
    live[1..=moved].iter_mut().for_each(|node| node.data_dir = clone(&node.data_dir, "moved"));
    start_and_kill(&mut live[1..=moved], &key);
    live[1..].iter_mut().for_each(Node::spawn);
    live[0].serve();
    wait_for_step_down(&live[1..]);
    assert!(lists(&live[0], 1, &copy));
    copy.serve();
    eventually(|| has(&live[0], &key, "later"));
}

#[test]
fn a_moved_node_that_was_replaced_does_not_take_over_after_a_restart() {
    a_moved_set_restarts(1, 1);
}

#[test]
fn a_moved_set_that_was_replaced_does_not_take_over_after_a_restart() {
    a_moved_set_restarts(3, 3);
    a_moved_set_restarts(3, 2);
}

#[test]
fn an_attached_copy_takes_over_after_a_restart() {
    for size in [1, 3] {
        let (mut live, key) = start(size);
        replace_by_copy(&mut live, &key);
        live[0].kill();
        live[1..].iter().for_each(|node| _ = node.run_offline("cluster attach").is(0, &[]));
        start_and_kill(&mut live[1..], &key);
        live.iter_mut().for_each(Node::spawn);
        live[0].wait_serving();
        eventually(|| has(&live[0], &key, ""));
    }
}

/// Regression: it took over with the data from before the second replacement, and the cluster lost the successor's writes.
#[test]
fn a_member_that_has_missed_the_takeover_for_which_it_was_attached_displaces_no_later_successor() {
    for restarts in [false, true] {
        let (mut live, key) = start(3);
        replace_by_copy(&mut live, &key);
        live[1..].iter().for_each(|node| _ = node.run_offline("cluster attach").is(0, &[]));
        live[1..3].iter_mut().for_each(Node::spawn);
        eventually(|| put(&live[0], &key, "back") < 300);
        live[1..3].iter().for_each(wait_for_end_of_attach);
        let mut successor = live.site.start("successor", &["--replica-of", &url(&live[1])]);
        eventually(|| has(&successor, &key, "back"));
        live[1..3].iter_mut().for_each(Node::kill);
        successor.insist("POST", "/v1/promote", b"");
        eventually(|| put(&live[0], &key, "last") < 300);
        successor.kill();

        // A primary that doubts its map passes its log on, but confirms nothing. The late member then has the longest log.
        live[1].serve();
        eventually(|| live[1].health().contains(REPLACED));
        live[0].kill();
        live[3].serve();
        eventually(|| live[1].info("role") == "master" && term(&live[3]) == term(&live[1]));
        live[1].kill();
        if restarts {
            wait_for_end_of_attach(&live[3]);
            live[3].restart();
        }
        live[0].serve();
        live[2].spawn();
        live[3].says(REPLACED);
        assert!(lists(&live[0], 1, &successor));
        successor.serve();
        eventually(|| has(&live[0], &key, "last"));
    }
}

#[test]
fn a_move_is_recorded_although_the_first_report_only_updates_the_first_set() {
    let Live { sets: [mut first, mut second], keys: [_, key], .. } = Live::start();
    first.kill();
    second.kill();
    configure(&second.data_dir, |config| skip_epochs(config, 1));
    second.renumber();
    first.serve();
    second.serve();
    eventually(|| lists(&second, 1, &second) && has(&first, &key, "live"));
    first.kill();
    assert!(configure(&first.data_dir, |_| ())["takeovers"]["2"].is_array());
}

/// Release 0.2.0 does not store that a promotion has ended while the old primary is down.
#[test]
fn a_node_that_an_older_release_has_promoted_follows_its_successor() {
    let (mut live, key) = start(1);
    let replace = |old: &mut Node, first: &Node, value| {
        let new = old.site.start(value, &["--replica-of", &url(old)]);
        eventually(|| new.is_ready() && lists(&new, 1, old));
        old.kill();
        promote(&new);
        eventually(|| lists(first, 1, &new) && put(first, &key, value) < 300);
        wait_for_end_of_promotion(&new);
        new
    };
    let [first, second] = live.get_disjoint_mut([0, 1]).unwrap();
    let mut promoted = replace(second, first, "promoted");
    let mut last = replace(&mut promoted, first, "last");
    last.kill();
    let role = promoted.data_dir.join("ROLE");
    let stored = fs::read_to_string(&role).unwrap();
    fs::write(role, stored.replace(r#""left_knows":true"#, r#""left_knows":false"#)).unwrap();
    starts_behind(&mut promoted, &last, &key);
    last.serve();
    eventually(|| has(first, &key, "last"));
}
