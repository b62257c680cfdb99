//! A read replica is promoted in a cluster. No other set can announce the address of the first one.

use std::{fs, thread::sleep, time::Duration};

use super::{Live, REFUSED, cut_off_replica, has, promote, put, store_own_key, url};
use crate::support::wait::eventually;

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

#[test]
fn a_set_in_service_does_not_step_down_for_a_refused_replica_that_reaches_it_later() {
    for (set, has_dead_set) in [(1, false), (0, false), (0, true)] {
        let mut live = Live::start();
        if has_dead_set {
            let first = &live.sets[0];
            let mut third = live.site.start("third", &["--join", &url(first)]);
            first.wait_status("the moves", |status| {
                let slots = |set: usize| status["cluster"]["sets"][set]["slots"].as_u64();
                (0..3).all(|set| matches!(slots(set), Some(5461..=5462)))
            });
            third.kill();
            live.keys = live.sets.each_ref().map(store_own_key);
        }
        let (original, key) = (&mut live.sets[set], &live.keys[set]);
        let mut replica = cut_off_replica(original, key);
        promote(&replica);
        eventually(|| {
            replica.health().contains(REFUSED) && replica.request("GET", "/readyz", b"").status == 503
        });
        assert!(put(original, key, "later") < 300);
        // A set is in service after five seconds of reports. The last report of a dead set counts for up to ten.
        sleep(Duration::from_secs(if has_dead_set { 13 } else { 8 }));

        // The cut ends.
        replica.kill();
        let role = replica.data_dir.join("ROLE");
        let mut stored: serde_json::Value = serde_json::from_slice(&fs::read(&role).unwrap()).unwrap();
        (stored["left"], stored["left_knows"]) = (url(original).into(), false.into());
        fs::write(&role, stored.to_string()).unwrap();
        replica.set_flags(&[]).serve();
        eventually(|| fs::read_to_string(&role).unwrap().contains(r#""left_knows":true"#));
        assert_eq!(original.info("role"), "master");
        original.restart();
        assert_eq!(original.info("role"), "master");
        eventually(|| live.sets.iter().all(|node| has(node, key, "later")));
    }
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
