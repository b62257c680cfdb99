//! A replaced set starts again, and does not know its successor.
//!
//! Regression: while the successor was down, the original took its place in the map, and the successor's writes read as their old
//! values.

use std::thread;

use super::*;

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

/// Replaces the second set by a copy, and stops both. Of the original's requests, only its report will reach the first set.
fn replace_behind(gate: &Gate) -> (Cluster, Node, String) {
    budget::reserve(3);
    let mut live = Cluster::plan(&Site::new(), &[1, 1], &["--format-version=4"]);
    let first = gate.before(&live[0]);
    live[0].flags.push(format!("--advertise={first}"));
    live[1].set_flags(&["--join", &first]);
    let mut live = live.start();
    let key = live.key_of_set(2);
    let copy = replace_by_copy(&mut live, &key);
    gate.close_for("GET /v1/log/status?backup");
    live[1].set_flags(&[]);
    (live, copy, key)
}

#[test]
fn an_original_follows_its_successor_if_only_its_report_reaches_the_first_set() {
    let gate = Gate::default();
    let (mut live, mut copy, key) = replace_behind(&gate);
    live[1].serve();
    live[1].says(&format!("its successor is {}", url(&copy)));
    copy.serve();
    eventually(|| live[1].info("role") == "slave" && has(&live[1], &key, "later"));
}

/// Regression: it followed itself, and the cluster read its old values.
#[test]
fn an_original_at_the_address_of_its_successor_detaches_if_only_its_report_reaches_the_first_set() {
    let gate = Gate::default();
    let (mut live, copy, key) = replace_behind(&gate);
    live[1].at = copy.at;
    live[1].serve();
    eventually(|| live[1].health().contains(REPLACED));
    assert!(!has(&live[0], &key, "") && put(&live[0], &key, "lost") >= 400);

    // The way back.
    attach(&mut live[1]);
    eventually(|| has(&live[0], &key, "") && put(&live[0], &key, "last") < 300);
}

/// This is also the state after a kill between stepping down and detaching.
#[test]
fn an_original_that_follows_its_dead_successor_detaches_when_it_gets_that_address() {
    for set in [1, 0] {
        let mut live = Live::with(Security::Keys);
        let successor = replace_and_kill(&mut live, set);
        let (key, [original, other]) = (&live.keys[set], live.sets.get_disjoint_mut([set, 1 - set]).unwrap());
        starts_behind(original, &successor, key);
        original.kill();
        original.at = successor.at;
        original.serve();
        eventually(|| original.health().contains(REPLACED));
        assert!(!has(other, key, "live") && put(other, key, "lost") >= 400);

        // Only `cluster attach` removes this mark.
        original.set_flags(&["--replica-of", &url(other)]).restart();
        assert!(original.health().contains(REPLACED));
    }
}

/// Lets the original of the second set follow its dead successor, stops it, and gives it the successor's address.
fn move_to_successor(live: &mut Live) {
    let successor = replace_and_kill(live, 1);
    let original = &mut live.sets[1];
    starts_behind(original, &successor, &live.keys[1]);
    original.kill();
    original.at = successor.at;
}

/// Regression: no map lists the proxy, so the cluster went on reading its old values.
#[test]
fn an_original_that_follows_itself_through_a_proxy_detaches_and_stays_detached() {
    let mut live = Live::start();
    move_to_successor(&mut live);
    let (key, [first, original]) = (&live.keys[1], &mut live.sets);
    let proxy = Gate::default().before(original);
    original.set_flags(&["--replica-of", &proxy]).serve();
    eventually(|| original.health().contains(REPLACED));
    assert!(!has(first, key, "live"));
    original.restart();
    assert!(original.health().contains(REPLACED));
}

/// Regression: it took the flag for that of a promoted node, and took over with its old data.
#[test]
fn a_detached_original_that_is_attached_with_replica_of_waits_for_its_successor() {
    let mut live = Live::start();
    let home = live.sets[1].at;
    move_to_successor(&mut live);
    let original = &mut live.sets[1];
    original.serve();
    eventually(|| original.health().contains(REPLACED));
    original.kill();
    let successor = std::mem::replace(&mut original.at, home).url();
    original.run_offline("cluster attach").is(0, &[]);
    original.set_flags(&["--replica-of", &successor]).serve();
    assert_eq!(original.info("role"), "slave");
}

/// Regression: it could still be promoted, and its next startup then detached the primary.
#[test]
fn an_original_at_the_address_of_its_successor_detaches_if_it_cannot_store_its_role() {
    let mut live = Live::start();
    move_to_successor(&mut live);
    let [first, original] = &mut live.sets;
    // The startup stores the role too. The node then learns from the first set that it was replaced.
    first.signal("STOP");
    original.serve();
    fs::create_dir(original.data_dir.join("ROLE.tmp")).unwrap();
    first.signal("CONT");
    eventually(|| original.health().contains(REPLACED));
}

#[track_caller]
fn stays_a_replica_at_the_followed_address(node: &Node) {
    let reports_it = || node.health().contains("this node has that address itself");
    eventually(reports_it);
    // Longer than it waits for the other sets.
    thread::sleep(Duration::from_secs(3));
    assert!(reports_it());
    // Regression: it relayed its own findings, and gained four each second.
    assert!(!node.health().contains("reported upstream"), "{}", node.health());
}

#[test]
fn a_former_primary_with_the_writes_of_its_successor_can_be_promoted_at_that_address() {
    let mut live = Live::start();
    let mut successor = replace_and_kill(&mut live, 1);
    let (key, [other, original]) = (&live.keys[1], &mut live.sets);
    starts_behind(original, &successor, key);
    successor.serve();
    eventually(|| has(original, key, "later"));
    successor.kill();
    original.kill();
    original.at = successor.at;
    original.serve();
    stays_a_replica_at_the_followed_address(original);
    promote(original);
    eventually(|| has(other, key, "later") && put(other, key, "last") < 300);
}

#[test]
fn a_replica_at_the_address_of_the_replica_that_it_has_followed_can_follow_the_primary() {
    let live = Live::start();
    let (key, primary) = (&live.keys[1], &live.sets[1]);
    let mut near = live.site.start("near", &["--replica-of", &url(primary)]);
    let mut far = live.site.start("far", &["--replica-of", &url(primary)]);
    let follow = |node: &Node| format!("REPLICAOF {} {}", node.resp.ip(), node.resp.port());
    assert_eq!(far.say(&follow(&near)), "+OK");
    eventually(|| has(&far, key, "live"));
    near.kill();
    far.kill();
    far.at = near.at;
    far.set_flags(&[]).serve();
    stays_a_replica_at_the_followed_address(&far);
    assert_eq!(far.say(&follow(primary)), "+OK");
    eventually(|| put(primary, key, "last") < 300 && has(&far, key, "last"));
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

/// Regression: a member took the address with the lowest id for its own.
#[test]
fn a_member_finds_a_successor_at_the_address_of_another_member() {
    let mut live = Cluster::of(&[3, 1], &[]);
    live[..3].iter_mut().for_each(Node::kill);
    let role = |node: &Node| serde_json::from_slice::<Value>(&fs::read(node.data_dir.join("ROLE")).unwrap());
    let successor =
        (0..3).min_by_key(|n| role(&live[*n]).unwrap()["membership"]["id"].as_u64().unwrap()).unwrap();
    let member = (successor + 1) % 3;
    recover_alone(&mut live[successor]);
    eventually(|| map(&live[3])["sets"][0]["nodes"].as_array().unwrap().len() == 1);
    live[successor].kill();

    // The answer must arrive after the member has loaded the addresses of its set.
    live[3].signal("STOP");
    live[member].serve();
    live[member].wait_status("its set", |status| status["nodes"][2].is_object());
    live[3].signal("CONT");
    eventually(|| live[member].health().contains(REPLACED));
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
    wait_for_end_of_promotion(&replica);
    eventually(|| replica.health().contains(REFUSED));
    second.kill();
    eventually(|| lists(&first, 1, &replica) && put(&first, &key, "later") < 300);
    starts_behind(&mut second, &replica, &key);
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
fn an_original_that_was_replaced_between_two_reports_follows_its_successor() {
    let Live { sets: [mut first, second], keys: [_, key], site } = Live::start();
    let mut copy = site.node(restore(&second, ""), &[]);
    copy.run_offline("cluster attach").is(0, &[]);
    second.signal("STOP");
    // It forgets the reports of the original, and so accepts the copy at once.
    first.restart();
    copy.serve();
    eventually(|| lists(&first, 1, &copy));
    second.signal("CONT");
    eventually(|| second.info("role") == "slave" && put(&first, &key, "later") < 300);
}

#[test]
fn a_successor_of_the_first_set_that_has_missed_maps_does_not_follow_the_lost_nodes() {
    for (is_recovered, has_missed_moves) in [(false, false), (true, false), (true, true)] {
        let mut live = Cluster::of(&[if is_recovered { 3 } else { 1 }, 1], &[]);
        let (key, second) = (live.key_of_set(1), live.len() - 1);
        let mut successor = if is_recovered {
            eventually(|| live[2].client().ok("GET", &key_target(&key), &[ONE], b"").is_ok());
            live[2].kill();
            live.site.node(&live[2].data_dir, &[])
        } else {
            let mut replica = live.site.start("replica", &["--replica-of", &url(&live[0])]);
            eventually(|| has(&replica, &key, ""));
            replica.kill();
            replica
        };
        if has_missed_moves {
            live[0].insist("POST", "/cluster/sets/2?weight=2", b"");
            live.wait_for_weights(&[1, 2]);
            // A write to the second set makes its map durable.
            live.key_of_set(2);
        }
        live.iter_mut().for_each(Node::kill);
        configure(&live[second].data_dir, |config| skip_epochs(config, 4));
        live[second].serve();
        if is_recovered {
            successor.run_offline("cluster recover --accept-data-loss").is(0, &[]);
        }
        let advertise = format!("--advertise={}", url(&successor));
        successor.set_flags(&[&advertise]).serve();
        if !is_recovered {
            live.site.run(&format!("promote --force {}", url(&successor))).is(0, &[]);
        }
        eventually(|| match has_missed_moves {
            true => successor.health().contains("confirms its map"),
            false => lists(&successor, 0, &successor),
        });
        // A node that rightly ignores the other maps shows no event. It would step down in its next round, within a second.
        thread::sleep(Duration::from_secs(2));
        assert_eq!(successor.info("role"), "master");
        live[second].set_flags(&["--join", &url(&successor)]).restart();
        eventually(|| lists(&live[second], 0, &successor) && put(&live[second], &key, "later") < 300);
    }
}

#[test]
fn a_successor_does_not_follow_its_predecessor_in_the_map_of_a_rolled_back_first_set() {
    for lead in [0, 1] {
        let mut live = Live::start();
        live.sets[0].kill();
        let mut before = configure(&live.sets[0].data_dir, |_| ());
        live.sets[0].serve();
        let mut successor = replace_and_kill(&mut live, 1);
        let [first, _] = &mut live.sets;
        before["placement"]["map"]["epoch"] = json!(map(first)["epoch"].as_u64().unwrap() + lead);
        first.kill();
        configure(&first.data_dir, |config| *config = before);
        first.serve();
        successor.serve();
        eventually(|| has(first, &live.keys[1], "later"));
    }
}

#[test]
fn a_successor_at_the_old_address_can_be_replaced() {
    budget::reserve(3);
    let site = Site::new();
    let mut sets = Cluster::plan(&site, &[1, 1], &[]).start();
    let key = sets.key_of_set(2);
    let mut replica = site.start("replica", &["--replica-of", &url(&sets[1])]);
    eventually(|| has(&replica, &key, ""));
    sets[1].kill();
    replica.kill();
    sets[0].kill();
    replica.serve();
    site.run(&format!("promote --force {}", url(&replica))).is(0, &[]);
    replica.kill();
    replica.at = sets[1].at;
    sets[0].serve();
    replica.set_flags(&[]).serve();
    let mut last = site.start("last", &["--replica-of", &url(&replica)]);
    eventually(|| put(&sets[0], &key, "first") < 300 && has(&last, &key, "first"));
    replica.kill();
    promote(&last);
    eventually(|| lists(&sets[0], 1, &last));
    last.kill();
    starts_behind(&mut replica, &last, &key);
}

#[test]
fn a_term_that_a_move_has_begun_is_no_takeover() {
    let mut live = Live::start();
    let successor = replace_and_kill(&mut live, 1);
    let original = &mut live.sets[1];
    configure(&original.data_dir, |config| {
        let map = &mut config["placement"]["map"];
        map["moves"] = json!({ "1": { "from": 1, "to": 2, "slots": map["sets"]["1"]["slots"] } });
    });
    let engine = Engine::open(Settings::new(&original.data_dir), Components::os().unwrap()).unwrap();
    engine.demote().unwrap();
    engine.promote().unwrap();
    engine.close().unwrap();
    drop(engine);
    starts_behind(original, &successor, &live.keys[1]);
}

#[test]
fn a_forced_promotion_stands_although_the_node_stores_a_setting() {
    let mut live = Live::start();
    replace_and_kill(&mut live, 0);
    let [first, second] = &mut live.sets;
    first.serve();
    live.site.run(&format!("promote --force {}", url(first))).is(0, &[]);
    first.kill();
    configure(&first.data_dir, |_| ());
    first.serve();
    assert_eq!(first.info("role"), "master");
    second.set_flags(&["--join", &url(first)]).restart();
    eventually(|| has(second, &live.keys[0], "live"));
}

/// Replaces the node of `set` by a restored copy at its address, which takes the write `later`. Returns the stopped original.
fn replace_in_place(live: &mut Live, set: usize) -> Node {
    let original = live.site.node(&live.sets[set].data_dir, &[]);
    live.sets[set].data_dir = restore(&live.sets[set], "");
    attach(&mut live.sets[set]);
    eventually(|| put(&live.sets[1 - set], &live.keys[set], "later") < 300);
    eventually(|| map(&live.sets[0])["epoch"] == map(&live.sets[1])["epoch"]);
    // Makes that map durable.
    assert!(put(&live.sets[1], &live.keys[1], "later") < 300);
    original
}

#[test]
fn an_original_is_read_only_if_its_successor_has_its_address() {
    for (set, is_up, has_moved) in [(1, false, true), (1, true, true), (1, false, false), (0, false, true)] {
        let mut live = Live::with(Security::Keys);
        let mut original = replace_in_place(&mut live, set);
        if !is_up {
            live.sets[set].kill();
        }
        if !has_moved {
            original.at = live.sets[set].at;
        }
        for _ in 0..2 {
            original.serve();
            assert!(put(&original, &live.keys[set], "lost") >= 400);
            assert!(original.health().contains(REPLACED), "{}", original.health());
            original.kill();
        }
        live.sets[set].restart();
        eventually(|| has(&live.sets[1 - set], &live.keys[set], "later"));

        // The way back.
        live.sets[set].data_dir.clone_from(&original.data_dir);
        attach(&mut live.sets[set]);
        eventually(|| has(&live.sets[1 - set], &live.keys[set], "live"));
    }
}

#[test]
fn an_original_that_starts_first_at_the_address_of_its_successor_detaches_later() {
    for set in [0, 1] {
        let mut live = Live::start();
        let original = replace_in_place(&mut live, set);
        live.sets.iter_mut().for_each(Node::kill);
        live.sets[set].data_dir.clone_from(&original.data_dir);
        live.sets[set].serve();
        live.sets[1 - set].serve();
        eventually(|| live.sets[set].health().contains(REPLACED));
        assert!(put(&live.sets[1 - set], &live.keys[set], "lost") >= 400);
    }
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
        eventually(|| members.iter().all(|member| live[*member].health().contains(REPLACED)));
        eventually(|| members.iter().any(|member| live[*member].health().contains("detached copy")));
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

#[test]
fn lost_members_detach_when_they_return_to_the_addresses_of_their_recovered_set() {
    lost_members_return(false);
}

#[test]
fn lost_members_detach_if_their_recovered_set_has_restarted_before_the_first_set_answered() {
    lost_members_return(true);
}

fn lost_members_return(restarts: bool) {
    let mut live = Cluster::of(&[1, 3], &[]);
    let key = live.key_of_set(2);
    live[1..].iter_mut().for_each(Node::kill);
    live[1].run_offline("cluster recover --accept-data-loss").is(0, &[]);
    let swap_directories = |lost: &mut [Node], extension| {
        lost.iter_mut().for_each(|node| node.data_dir = node.data_dir.with_extension(extension));
    };
    swap_directories(&mut live[2..], "new");
    let epoch = map(&live[0])["epoch"].as_u64();
    if restarts {
        live[0].kill();
        live[1..].iter_mut().for_each(Node::spawn);
        live[1..].iter_mut().for_each(|node| node.wait_serving());
        eventually(|| live[1..].iter().all(|node| node.is_ready()));
        live[1..].iter_mut().for_each(Node::kill);
        live[0].serve();
    }
    live[1..].iter_mut().for_each(Node::spawn);
    eventually(|| put(&live[0], &key, "later") < 300 && map(&live[0])["epoch"].as_u64() > epoch);
    live[1..].iter_mut().for_each(Node::kill);

    swap_directories(&mut live[2..], "");
    live[2..].iter_mut().for_each(Node::spawn);
    eventually(|| {
        assert!(put(&live[0], &key, "lost") >= 400);
        live[2..].iter().any(|node| node.health().contains("detached copy"))
    });
    assert!(live[2..].iter().all(|node| node.health().contains(REPLACED)));
}

#[test]
fn a_member_that_has_missed_the_takeover_of_its_own_set_catches_up() {
    let mut live = Cluster::of(&[1, 3], &[]);
    let key = live.key_of_set(2);
    live[1..].iter_mut().for_each(Node::kill);
    let epoch = map(&live[0])["epoch"].as_u64();
    for node in &mut live[1..3] {
        node.run_offline("cluster attach").is(0, &[]);
        node.spawn();
    }
    eventually(|| put(&live[0], &key, "later") < 300 && map(&live[0])["epoch"].as_u64() > epoch);
    live[3].serve();
    eventually(|| has(&live[3], &key, "later") && live[3].is_ready());
}
