//! Commands that change the members, and overlap.

use std::thread;

use super::{Set, ask};

/// Asks for two replacements at once: of which follower, and by which new node. Returns how many succeed, and how many nodes remain.
fn replace_twice(pairs: [(usize, usize); 2]) -> (usize, usize) {
    let mut set = Set::start();
    let new = [set.begin_another(), set.begin_another()];
    new.iter().for_each(|node| set.says(*node, "does not know this node"));
    let primary = set.primary_of(&[0, 1, 2]);
    let asked = pairs.map(|(follower, by)| {
        let (old, port) = ((primary + 1 + follower) % 3, set.ports[primary].0);
        let target =
            format!("/cluster/nodes?url=http://localhost:{}&replaces=node{old}", set.ports[new[by]].0);
        thread::spawn(move || ask(port, "POST", &target, &[], b"").unwrap().status)
    });
    let succeeded =
        asked.into_iter().map(|asked| asked.join().unwrap()).filter(|status| *status == 200).count();
    (succeeded, set.status(primary)["nodes"].as_array().unwrap().len())
}

#[test]
fn one_new_node_replaces_only_one_member() {
    assert_eq!(replace_twice([(0, 0), (1, 0)]), (1, 3));
}

#[test]
fn a_member_is_replaced_only_once() {
    assert_eq!(replace_twice([(0, 0), (0, 1)]).0, 1);
}
