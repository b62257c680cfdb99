//! A read replica is promoted in a cluster. No other set can announce the address of the first one.

use std::{fs, time::Duration};

use super::{
    Live, REFUSED, REPLACED, cut_off_replica, has, lists, map, promote, put, replace_and_kill, store_own_key,
    url, wait_for_end_of_promotion,
};
use crate::support::{Cluster, Node, ReplyExt, Security, Site, wait::eventually};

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
fn the_successor_of_a_lost_first_set_warns_until_the_other_sets_join_it() {
    let Live { sets: [mut first, mut second], keys, site } = Live::start();
    let replica = site.start("replica", &["--replica-of", &url(&first)]);
    eventually(|| has(&replica, &keys[0], "live"));
    first.kill();
    promote(&replica);
    eventually(|| replica.health().contains("with --join"));
    second.set_flags(&["--join", &url(&replica)]).restart();
    eventually(|| has(&second, &keys[0], "live") && replica.run("status").code == Some(0));
}

/// Regression: its members said nothing, and detached at their next election.
#[test]
fn a_returned_first_set_warns_or_detaches_if_another_set_has_joined_its_successor() {
    let mut live = Cluster::plan(&Site::with(Security::TlsAndKeys), &[3, 1, 1], &[]).start();
    let key = live.key_of_set(1);
    assert!(put(&live[0], &key, "live") < 300);
    let mut successor = live.site.start("successor", &["--replica-of", &live[0].url()]);
    eventually(|| has(&successor, &key, "live"));
    [0, 1, 2, 4].into_iter().for_each(|node| live[node].kill());
    live.site.run(&format!("promote --force {}", successor.url())).is(0, &[]);
    live[3].set_flags(&["--join", &successor.url()]).restart();
    eventually(|| has(&live[3], &key, "live"));
    live[3].kill();
    successor.kill();

    [0, 1, 2, 4].into_iter().for_each(|node| live[node].serve());
    eventually(|| put(&live[4], &key, "later") < 300);
    // After five seconds of reports it is in service, and stops looking for a successor. No reply of a member shows that.
    std::thread::sleep(Duration::from_secs(7));
    live[3].serve();
    let knows = |health: &str| health.contains("does not reach this set") || health.contains(REPLACED);
    eventually(|| live[..3].iter().all(|member| knows(&member.health())));
}

#[test]
fn a_replaced_set_takes_no_write_while_the_successor_in_the_map_is_down() {
    for set in [0, 1] {
        let mut live = Live::start();
        let mut successor = replace_and_kill(&mut live, set);
        let (original, key) = (&mut live.sets[set], &live.keys[set]);
        original.serve();
        assert!(put(original, key, "lost") >= 400);
        successor.serve();
        eventually(|| live.sets.iter().all(|node| has(node, key, "later")));
    }
}

#[test]
fn a_replaced_set_steps_down_when_a_set_with_the_later_map_returns() {
    for (set, was_promoted) in [(1, false), (0, false), (0, true)] {
        let mut live = Live::with(Security::Keys);
        if was_promoted {
            live.sets[set] = replace_and_kill(&mut live, set);
            live.sets[set].serve();
            eventually(|| put(&live.sets[set], &live.keys[set], "live") < 300);
        }
        let mut successor = replace_and_kill(&mut live, set);
        let [original, other] = live.sets.get_disjoint_mut([set, 1 - set]).unwrap();
        other.kill();
        original.serve();
        assert_eq!(original.info("role"), "master");
        if set == 0 {
            // An outdated flag leads it to the original.
            other.set_flags(&["--join", &url(original)]);
        }
        other.serve();
        eventually(|| original.info("role") == "slave");
        assert!(lists(other, set, &successor));
        successor.serve();
        eventually(|| has(other, &live.keys[set], "later"));
    }
}

#[test]
fn a_forced_promotion_of_a_replaced_set_survives_a_restart_before_the_map_changes() {
    for set in [0, 1] {
        let mut live = Live::start();
        let mut successor = replace_and_kill(&mut live, set);
        let [original, other] = live.sets.get_disjoint_mut([set, 1 - set]).unwrap();
        original.serve();
        assert_eq!(original.info("role"), "slave");
        other.kill();
        live.site.run(&format!("promote --force {}", url(original))).is(0, &[]);
        original.kill();
        other.serve();
        original.serve();
        assert_eq!(original.info("role"), "master");
        if set == 0 {
            other.set_flags(&["--join", &url(original)]).restart();
        }
        eventually(|| has(other, &live.keys[set], "live"));

        // Both were promoted from the same term.
        successor.set_flags(&["--replica-of", &url(original)]).serve();
        assert_eq!(successor.info("role"), "slave");
        eventually(|| successor.health().contains("--discard-after"));
    }
}

#[test]
fn a_set_goes_back_to_the_original_first_set_only_after_a_forced_promotion() {
    let mut live = Live::start();
    let third = add_third_set(&mut live);
    replace_and_kill(&mut live, 0);
    let [first, second] = &mut live.sets;
    second.kill();
    first.serve();
    eventually(|| is_in_service(first));
    second.set_flags(&["--join", &url(first)]).serve();
    eventually(|| second.health().contains(REFUSED));

    first.restart();
    live.site.run(&format!("promote --force {}", url(first))).is(0, &[]);
    let has_all = |node: &Node| live.keys.iter().all(|key| has(node, key, "live"));
    eventually(|| has_all(first) && has_all(second) && has_all(&third));
}

#[test]
fn a_set_goes_back_to_the_original_first_set_although_their_maps_have_the_same_epoch() {
    let Live { sets: [mut first, mut second], keys, site } = Live::with(Security::Keys);
    let mut successor = site.start("replica", &["--replica-of", &url(&first)]);
    eventually(|| has(&successor, &keys[0], "live") && map(&successor)["epoch"] == map(&first)["epoch"]);
    second.kill();
    successor.kill();
    // Raises the epoch, and begins no move that would raise it again.
    first.run("key add --name shop --role write").is(0, &[]);
    first.kill();
    successor.serve();
    promote(&successor);
    second.set_flags(&["--join", &url(&successor)]).serve();
    eventually(|| lists(&second, 0, &successor));
    successor.kill();
    first.serve();
    assert_eq!((first.info("role").as_str(), &map(&first)["epoch"]), ("slave", &map(&second)["epoch"]));

    site.run(&format!("promote --force {}", url(&first))).is(0, &[]);
    second.set_flags(&["--join", &url(&first)]).restart();
    eventually(|| lists(&second, 0, &first) && has(&second, &keys[0], "live"));
}

#[test]
fn a_forced_promotion_stands_although_the_map_lists_a_dead_sibling() {
    let mut live = Live::start();
    let (key, follow) = (live.keys[1].clone(), url(&live.sets[1]));
    let mut sibling = live.site.start("sibling", &["--replica-of", &follow]);
    eventually(|| has(&sibling, &key, "live"));
    sibling.kill();
    let successor = replace_and_kill(&mut live, 1);
    // As in older formats, which store a sibling among the replicas.
    let role = sibling.data_dir.join("ROLE");
    let mut stored: serde_json::Value = serde_json::from_slice(&fs::read(&role).unwrap()).unwrap();
    stored["replicas"] = serde_json::json!([url(&successor)]);
    fs::write(&role, stored.to_string()).unwrap();
    sibling.serve();
    live.site.run(&format!("promote --force {}", url(&sibling))).is(0, &[]);
    eventually(|| lists(&live.sets[0], 1, &sibling) && put(&live.sets[0], &key, "last") < 300);
}

fn add_third_set(live: &mut Live) -> Node {
    let first = &live.sets[0];
    let third = live.site.start("third", &["--join", &url(first)]);
    for node in &live.sets {
        node.wait_status("the moves", |status| {
            let slots = |set: usize| status["cluster"]["sets"][set]["slots"].as_u64();
            (0..3).all(|set| matches!(slots(set), Some(5461..=5462)))
        });
    }
    live.keys = live.sets.each_ref().map(store_own_key);
    third
}

/// Sends a notice with a term that is too low, which is refused in any case.
fn is_in_service(node: &Node) -> bool {
    let data_set = node.json("/v1/log/status")["data_set"].clone();
    let notice = format!("/v1/log/successor?http=:1&data_set={}&term=0", data_set.as_str().unwrap());
    node.request("POST", &notice, b"").text().contains("still serves its cluster")
}

#[test]
fn a_set_in_service_does_not_step_down_for_a_refused_replica_that_reaches_it_later() {
    for (set, has_dead_set) in [(1, false), (0, false), (0, true)] {
        let mut live = Live::start();
        if has_dead_set {
            add_third_set(&mut live).kill();
            // It forgets the reports of the dead set.
            live.sets[0].restart();
        }
        let (original, key) = (&mut live.sets[set], &live.keys[set]);
        let mut replica = cut_off_replica(original, key);
        promote(&replica);
        eventually(|| {
            replica.health().contains(REFUSED) && replica.request("GET", "/readyz", b"").status == 503
        });
        assert!(put(original, key, "later") < 300);
        eventually(|| is_in_service(original));

        // The cut ends.
        replica.kill();
        let role = replica.data_dir.join("ROLE");
        let mut stored: serde_json::Value = serde_json::from_slice(&fs::read(&role).unwrap()).unwrap();
        (stored["left"], stored["left_knows"]) = (url(original).into(), false.into());
        fs::write(&role, stored.to_string()).unwrap();
        replica.set_flags(&[]).serve();
        wait_for_end_of_promotion(&replica);
        assert_eq!(original.info("role"), "master");
        let health = original.health();
        assert!(health.contains(&format!("{} was promoted", url(&replica))), "{health}");
        original.restart();
        assert_eq!(original.info("role"), "master");
        eventually(|| live.sets.iter().all(|node| has(node, key, "later")));
        // It takes no writes, and would take over if an operator stopped the original.
        assert!(!replica.health().contains("another server takes writes"), "{}", replica.health());
    }
}

#[test]
fn a_read_replica_notices_that_another_set_is_down() {
    let mut live = Live::start();
    let replica = live.site.start("replica", &["--replica-of", &url(&live.sets[0])]);
    eventually(|| has(&replica, &live.keys[0], "live"));
    live.sets[1].kill();
    eventually(|| replica.say("CLUSTER NODES").contains("fail"));
}

#[test]
fn a_read_replica_in_a_cluster_names_no_successor_because_the_map_decides() {
    let Live { sets: [_first, second], keys, site } = Live::start();
    let replica = site.start("replica", &["--replica-of", &url(&second)]);
    eventually(|| has(&replica, &keys[1], "live"));
    let data_set = second.json("/v1/log/status")["data_set"].clone();
    let notice = format!("/v1/log/status?successor=:1&data_set={}&term=9", data_set.as_str().unwrap());
    assert!(replica.json(&notice)["successor"].is_null());
}
