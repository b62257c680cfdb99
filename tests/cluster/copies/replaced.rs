//! A replaced set starts again, and does not know its successor.
//!
//! Regression: while the successor was down, the original took its place in the map, and the successor's writes read as their old
//! values.

use super::*;

/// Starts a single node, which must follow the listed `successor` from its first request.
fn starts_behind(original: &mut Node, successor: &Node, key: &str) {
    original.serve();
    original.says(&format!("{} has replaced this server", url(successor)));
    assert_eq!(original.info("role"), "slave");
    assert!(successor.is_running() || put(original, key, "lost") >= 400);
}

#[test]
fn an_original_follows_the_successor_of_its_successor() {
    for set in [1, 0] {
        let mut live = Live::with(Security::Keys);
        let mut successor = replace_and_kill(&mut live, set);
        successor.serve();
        eventually(|| put(&successor, &live.keys[set], "live") < 300);
        let mut original = std::mem::replace(&mut live.sets[set], successor);
        let mut last = replace_and_kill(&mut live, set);
        starts_behind(&mut original, &last, &live.keys[set]);
        last.serve();
        eventually(|| {
            [&original, &live.sets[1 - set]].iter().all(|node| has(node, &live.keys[set], "later"))
        });
    }
}

#[test]
fn an_original_without_replicas_follows_the_restored_copy_that_has_replaced_it() {
    for is_down in [true, false] {
        let Live { sets: [first, mut second], keys: [_, key], site } = Live::start();
        let mut copy = site.node(restore(&second, ""), &[]);
        second.kill();
        attach(&mut copy);
        eventually(|| put(&first, &key, "later") < 300);
        if is_down {
            copy.kill();
        }
        starts_behind(&mut second, &copy, &key);
        copy.restart();
        eventually(|| has(&first, &key, "later"));
    }
}

#[test]
fn a_successor_that_was_given_up_follows_the_original() {
    for set in [1, 0] {
        let mut live = Live::start();
        let mut successor = replace_and_kill(&mut live, set);
        let (key, [original, other]) = (&live.keys[set], live.sets.get_disjoint_mut([set, 1 - set]).unwrap());
        original.serve();
        live.site.run(&format!("promote --force {}", url(original))).is(0, &[]);
        if set == 0 {
            other.set_flags(&["--join", &url(original)]).restart();
        }
        eventually(|| lists(other, set, original) && put(other, key, "last") < 300);
        original.kill();
        starts_behind(&mut successor, original, key);
        original.serve();
        eventually(|| has(other, key, "last"));
    }
}

#[test]
fn an_original_follows_a_refused_replica_that_has_replaced_it_later() {
    let Live { sets: [first, mut second], keys: [_, key], .. } = Live::start();
    let replica = cut_off_replica(&second, &key);
    promote(&replica);
    eventually(|| {
        fs::read_to_string(replica.data_dir.join("ROLE")).unwrap().contains(r#""left_knows":true"#)
    });
    eventually(|| replica.health().contains(REFUSED));
    second.kill();
    eventually(|| lists(&first, 1, &replica) && put(&first, &key, "later") < 300);
    starts_behind(&mut second, &replica, &key);
}

#[test]
fn a_node_that_has_missed_its_own_move_serves_there_and_needs_a_promotion_elsewhere() {
    let Live { sets: [first, mut second], keys: [_, key], .. } = Live::start();
    second.kill();
    let before = configure(&second.data_dir, |_| ());
    second.renumber();
    second.serve();
    eventually(|| lists(&first, 1, &second) && lists(&second, 1, &second));
    second.kill();
    configure(&second.data_dir, |config| *config = before.clone());
    second.serve();
    eventually(|| lists(&second, 1, &second) && put(&first, &key, "later") < 300);

    // At a third address, it cannot tell its second one from that of a successor.
    second.kill();
    configure(&second.data_dir, |config| *config = before);
    second.renumber();
    second.serve();
    second.site.run(&format!("promote --force {}", url(&second))).is(0, &[]);
    eventually(|| lists(&first, 1, &second) && has(&first, &key, "later"));
}

#[test]
fn the_members_of_a_replaced_set_detach_until_they_are_attached() {
    for (sizes, set, is_recovered) in [([1, 3], 1, false), ([1, 3], 1, true), ([3, 1], 0, false)] {
        let mut live = Cluster::plan(&Site::with(Security::Keys), &sizes, &[]).start();
        let (key, other, mut members) =
            (live.key_of_set(set + 1), live.members(1 - set)[0], live.members(set).to_vec());
        let mut replica = live.site.node("replica", &["--replica-of", &url(&live[members[0]])]);
        replica.serve();
        eventually(|| has(&replica, &key, ""));
        members.iter().for_each(|member| live[*member].kill());
        let mut successor = if is_recovered {
            let mut survivor = live.site.node(&live[members.remove(0)].data_dir, &[]);
            survivor.run_offline("cluster recover --accept-data-loss").is(0, &[]);
            replica.kill();
            survivor.serve();
            survivor
        } else {
            eventually(|| live.site.run(&format!("promote --force {}", url(&replica))).code == Some(0));
            replica
        };
        if set == 0 {
            live[other].set_flags(&["--join", &url(&successor)]).restart();
        }
        eventually(|| lists(&live[other], set, &successor) && put(&live[other], &key, "later") < 300);
        successor.kill();

        members.iter().for_each(|member| live[*member].spawn());
        let is_detached = |member: &&usize| live[**member].health().contains("has replaced its replica set");
        eventually(|| members.iter().filter(is_detached).count() == members.len() - 1);
        assert!(lists(&live[other], set, &successor));
        successor.serve();
        eventually(|| has(&live[other], &key, "later"));

        // The way back.
        successor.kill();
        for member in &members {
            live[*member].kill();
            live[*member].run_offline("cluster attach").is(0, &[]);
        }
        members.iter().for_each(|member| live[*member].spawn());
        if set == 0 {
            let join = url(&live[0]);
            live[other].set_flags(&["--join", &join]).restart();
        }
        eventually(|| has(&live[other], &key, ""));
    }
}
