//! The runbook as printed, under load, at a round trip of 80 ms with jitter and 1 % of loss.

use std::{fs, thread, time::Duration};

use serde_json::Value;

use super::sites::{Sites, TWO_SITES, printed};
use crate::support::{
    ReplyExt,
    book::Ack,
    endpoint::{ONE, key_target},
    size::sized,
    wait::{eventually, wait_for},
};

const LINK: &[&str] = &["-d", "40+5", "-l", "1"];
const EAST: usize = 0;
const WEST: usize = 3;

#[test]
#[ignore = "needs namespaces: .ci/deep all_zones"]
fn a_set_in_two_sites() {
    two_sites(1);
}

#[test]
#[ignore = "needs namespaces: .ci/deep all_zones"]
fn a_cluster_in_two_sites() {
    two_sites(2);
}

#[test]
#[ignore = "needs namespaces: .ci/deep all_zones"]
fn a_cluster_in_three_sites_survives_the_loss_of_each() {
    let mut sites = Sites::start(2, &["east", "west", "north"], LINK);
    wait_for("the setting", || sites.run(EAST, &printed("--voting").replace("--voting east", "")));
    (3..6).for_each(|node| sites.begin(node));
    until_moved(&sites, EAST, 8192);
    let mut acks = Vec::new();
    for (zone, other) in [("west", 0), ("north", 0), ("east", 1)] {
        let writer = sites.write(zone, &[0, 1, 2, 3 + other]);
        sites.cut_off(zone);
        sites.nodes[other].wait_status("a failover", |status| {
            status["verdict"]["writes"] == true && status["verdict"]["survives_failures"] == 0
        });
        writer.load.wait_for_progress();
        sites.in_zone(zone).into_iter().for_each(|node| sites.nodes[node].kill());
        acks.extend(writer.finish().acknowledged);
        sites.expect_all(other, &acks);
        sites.heal();
        sites.in_zone(zone).into_iter().for_each(|node| sites.begin(node));
        sites.nodes[other].wait_status("its return", |status| status["verdict"]["survives_failures"] == 1);
    }
    // The rest of the minute fits into the next wait.
    thread::sleep(Duration::from_secs(30));
    assert_eq!(sites.until_well(EAST)["primary"], "node0");
    sites.expect_all(EAST, &acks);
}

fn two_sites(sets: usize) {
    let mut sites = Sites::start(sets, TWO_SITES, LINK);
    wait_for("the setting", || sites.run(EAST, printed("--voting")));
    let mut acks = outlast_a_cut(&mut sites);

    let writer = sites.write("switch", &[EAST, WEST]);
    for (command, leaders) in
        [(printed("cluster switch"), 3..6), ("emberkeep cluster switch east --url $EAST", 0..3)]
    {
        sites.run(WEST, command).unwrap();
        writer.load.wait_for_progress();
        let status = sites.until_well(EAST);
        assert!(leaders.into_iter().any(|node| status["primary"] == format!("node{node}")), "{status}");
    }
    acks.extend(writer.finish().acknowledged);
    sites.expect_all(EAST, &acks);

    let lost = recover(&sites, &mut acks);
    bring_back(&mut sites, &lost);
    sites.expect_all(EAST, &acks);
    assert_eq!(sites.lost(EAST, &lost).len(), lost.len());
}

fn is_cluster(sites: &Sites) -> bool {
    sites.nodes.len() > TWO_SITES.len()
}

fn slots_of_second(status: &Value) -> u64 {
    status["cluster"]["sets"][1]["slots"].as_u64().unwrap_or_default()
}

fn until_moved(sites: &Sites, node: usize, slots: u64) {
    sites.nodes[node].wait_status("the moves", |status| {
        slots_of_second(status).abs_diff(slots) < slots / 10 && status["cluster"]["moves"][0].is_null()
    });
}

/// A second set joins just before the cut.
fn outlast_a_cut(sites: &mut Sites) -> Vec<Ack> {
    let writer = sites.write("cut", &[EAST, EAST + 1]);
    if is_cluster(sites) {
        (6..12).for_each(|node| sites.begin(node));
        sites.nodes[EAST].wait_status("a move", |status| {
            slots_of_second(status) > 0 && status["zones"]["pending"][0].is_null()
        });
    }
    sites.cut_off("west");
    for _ in 0..sized(1, 12) {
        thread::sleep(Duration::from_secs(5));
        writer.load.wait_for_progress();
    }
    let status = sites.nodes[EAST]
        .wait_status("the lag", |status| status["nodes"][WEST]["lag"]["ms"].as_u64() > Some(4000));
    assert!(
        status["verdict"]["writes"] == true
            && status["verdict"].to_string().contains("Zone west is not up to date"),
        "{status}"
    );
    sites.heal();
    if is_cluster(sites) {
        until_moved(sites, EAST, 8192);
    }
    sites.until_well(EAST);
    writer.finish().acknowledged
}

/// The east continues behind a cut, in the middle of a move. Returns the writes that are lost, and adds the others to `acks`.
fn recover(sites: &Sites, acks: &mut Vec<Ack>) -> Vec<Ack> {
    assert!(sites.run(WEST, printed("--accept-data-loss")).unwrap_err().contains("is not lost"));
    let writer = sites.write("disaster", &[EAST, EAST + 1]);
    if is_cluster(sites) {
        sites.run(EAST, "emberkeep cluster weight 2 7 --url $EAST").unwrap();
        sites.nodes[EAST].wait_status("a move", |status| slots_of_second(status) > 9000);
    }
    sites.cut_off("west");
    let shown = wait_for("the report", || sites.run(WEST, printed("recover --zone west --url")));
    assert_eq!(
        shown.matches("3 of 3 members answer; last write at").count(),
        sites.nodes.len() / 6,
        "{shown}"
    );
    writer.load.wait_for_progress();
    sites.run(WEST, printed("--accept-data-loss")).unwrap();
    let (last, new) = (writer.finish().acknowledged, sites.write("recovered", &[WEST]).finish().acknowledged);
    if is_cluster(sites) {
        until_moved(sites, WEST, 14_336);
    }
    let lost: Vec<Ack> = sites.lost(WEST, &last).into_iter().cloned().collect();
    assert!((1..last.len()).contains(&lost.len()));
    for kept in last.iter().filter(|ack| lost.iter().all(|lost| lost.key != ack.key)) {
        assert!(
            lost.iter().all(|lost| lost.set != kept.set || lost.version.unwrap() > kept.version.unwrap()),
            "no prefix: {kept:?} {lost:?}"
        );
        acks.push(kept.clone());
    }
    assert!(new.iter().map(|ack| ack.version).min() > last.iter().map(|ack| ack.version).max());
    acks.extend(new);
    sites.expect_all(WEST, acks);
    lost
}

fn bring_back(sites: &mut Sites, lost: &[Ack]) {
    sites.heal();
    let mut exported = String::new();
    for node in sites.in_zone("east") {
        let mut client = sites.nodes[node].client();
        eventually(|| {
            client
                .ok("GET", "/health", &[], b"")
                .is_ok_and(|health| health.text().contains("Export the writes"))
        });
        client.ok("PUT", &key_target(&lost[0].key), &[ONE], b"").unwrap_err();
        let warning = sites.run(node, printed("emberkeep export")).unwrap_err();
        assert!(warning.contains("without contact to a primary"), "{warning}");
        exported +=
            &fs::read_to_string(sites.nodes[node].data_dir.join(format!("node{node}.ndjson"))).unwrap();
        sites.nodes[node].kill();
        sites.run(node, printed("mv data")).unwrap();
        sites.begin(node);
        assert!(
            wait_for("its startup", || sites.run(node, printed("cluster add"))).contains("without a vote")
        );
    }
    assert!(lost.iter().all(|ack| exported.contains(&format!("{:?}", ack.key))));
    sites.until_well(WEST);
    sites.run(EAST, "emberkeep cluster switch east --url $WEST").unwrap();
}
