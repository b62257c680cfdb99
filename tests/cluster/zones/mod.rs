//! Zones on loopback. `runbook` has the slow link and the cuts.

mod measure;
mod runbook;
mod sites;

use std::time::Duration;

use self::sites::TWO_SITES;
use crate::support::{
    Book, Cluster, Node, Site, budget,
    damage::files,
    endpoint::{ALL, ONE, QUORUM, key_target},
    wait::{eventually, wait_for, wait_up_to},
    wire::ValueExt,
};

fn in_zones(zones: &[&str], flags: &[&str]) -> Cluster {
    let set = Cluster::plan(&Site::new(), &[zones.len()], flags).in_zones(zones).start();
    set.primary();
    set[0].wait_status("all zones", |status| {
        (0..zones.len()).all(|node| status["nodes"][node]["zone"].is_string())
    });
    set
}

/// Only the east votes.
fn in_two_sites(zones: &[&str], flags: &[&str]) -> Cluster {
    let set = in_zones(zones, flags);
    wait_for("the setting", || set[0].run("cluster zones --primary east --voting east").ok());
    set
}

fn start_spare(set: &mut Cluster, zone: &str) {
    let spare = set.plan_spare();
    set[spare].flags.retain(|flag| !flag.starts_with("--zone"));
    set[spare].flags.push(format!("--zone={zone}"));
    set[spare].spawn();
}

/// Requires that `emberkeep cluster` fails with these arguments.
#[track_caller]
fn refuses(node: &Node, arguments: &str, reason: &str) {
    let refusal = node.run(&format!("cluster {arguments}")).ok().unwrap_err();
    assert!(refusal.contains(reason), "{refusal}");
}

#[track_caller]
fn until_finding(node: &Node, text: &str) {
    node.wait_status(text, |status| status["verdict"].to_string().contains(text));
}

fn write_some(set: &Cluster, node: usize) -> Book {
    let written = Book::filled(set[node].at, (0..10).map(|n| (format!("key{n}"), [n; 1000])));
    set.expect(&written);
    written
}

#[test]
fn a_setting_that_cannot_work_is_refused_and_health_names_a_zone_with_a_quorum() {
    let set = in_zones(&["east", "east", "west"], &[]);
    until_finding(&set[2], "the loss of zone east would stop writes");
    refuses(&set[0], "switch north", "no member is in zone north, known=[east,west]");
    refuses(&set[1], "zones --voting east", "found=2");
    refuses(&set[2], "zones --primary west --voting east", "must be one of the voting zones");
    refuses(&set[2], "zones --primary a&b", "letters, digits");
    refuses(&set[0], "recover --zone west", "no member in zone west");
    wait_for("the switch", || set[0].run("cluster switch west").ok());
    assert_eq!(set.primary(), 2);
    refuses(&set[2], "transfer node0", "outside the primary zone");
    set[0].run("cluster zones --reset").is(0, &[]);
    set.transfer(0);
}

#[test]
fn a_remote_member_reads_locally_only_at_the_level_one_and_the_voters_do_not_wait_for_it() {
    let set = in_two_sites(&TWO_SITES[..4], &["--compress", "none"]);
    until_finding(&set[3], "on the disk of 2 of 3 nodes");
    for (value, level) in [(b"1", None), (b"2", Some(QUORUM)), (b"3", Some(ONE))] {
        assert!(set[3].try_put("key", value));
        let read = set[3].ask("GET", "/v1/keys/key", level.as_slice(), b"").unwrap();
        assert_eq!(
            (&read.body[..], read.header("emberkeep-possibly-stale").is_some()),
            (&value[..], level == Some(ONE))
        );
    }
    set[3].signal("STOP");
    until_finding(&set[0], "Zone west is not up to date");
    // More than the ledger keeps.
    for _ in 0..30 {
        wait_for("a write", || {
            set[0]
                .ask("PUT", "/v1/keys/key", &[ALL], &[0; 1 << 20])
                .ok()
                .filter(|reply| reply.status == 204)
                .ok_or("refused")
        });
    }
    for primary in [1, 2] {
        set[primary].run(&format!("cluster transfer node{primary}")).is(0, &[]);
        wait_for("the lag", || {
            let lag = set[primary].status()["nodes"][3]["lag"].take();
            (lag["bytes"].as_u64() > Some(25 << 20)).then_some(()).ok_or(lag)
        });
    }
    set[3].signal("CONT");
    until_finding(&set[0], "on the disk of 2 of 3 nodes");
    (0..3).for_each(|node| set[node].signal("STOP"));
    assert_eq!(set[3].request("GET", "/v1/keys/key", b"").status, 503);
    assert!(set[3].get("key").is_some());
}

#[test]
fn an_interrupted_recovery_is_repeated_and_the_old_site_takes_no_write_after_its_restart() {
    let mut set = in_two_sites(TWO_SITES, &[]);
    let mut written = write_some(&set, 0);
    // This node's log is shorter than those of the other survivors.
    set[3].kill();
    written.fill(set[0].at, [("late", "1")]);
    set.expect(&written);
    (0..3).for_each(|node| set[node].kill());
    set[3].spawn();
    until_finding(&set[3], "cluster recover --zone west");
    wait_for("the report", || set[3].run("cluster recover --zone west").ok());
    assert!((3..6).all(|node| files(&set[node].data_dir, "RECOVERY").is_empty()));

    let obstacle = set[5].data_dir.join("RECOVERY.tmp");
    std::fs::create_dir(&obstacle).unwrap();
    refuses(&set[3], "recover --zone west --accept-data-loss", "was interrupted");
    until_finding(&set[3], "run `cluster recover` again");
    std::fs::remove_dir(obstacle).unwrap();
    // One survivor starts with the plan of that attempt.
    set[3].kill();
    set[3].spawn();
    wait_for("the recovery", || set[3].run("cluster recover --zone west --accept-data-loss").ok());
    until_finding(&set[4], "on the disk of 2 of 3 nodes");
    set.expect(&written);
    refuses(&set[3], "recover --zone west --accept-data-loss", "no recovery is needed");

    (0..3).for_each(|node| set[node].spawn());
    for node in 0..3 {
        set[node].says("detached copy");
        eventually(|| set[node].client().ok("GET", "/v1/keys/late", &[ONE], b"").is_ok());
        assert!(!set[node].output().contains("is the primary now"));
    }
}

#[test]
fn a_spare_replaces_a_member_of_its_own_zone_only() {
    let mut set = in_two_sites(&TWO_SITES[..5], &["--replace-after", "1s"]);
    let members = |set: &Cluster| {
        Vec::from_iter(
            set[0].status()["nodes"]
                .as_array()
                .unwrap()
                .iter()
                .map(|node| format!("{} {}", node["id"].as_str().unwrap(), node["votes"])),
        )
    };
    [2, 4].into_iter().for_each(|node| set[node].kill());
    for (zone, third) in [("west", "node2 true"), ("east", "node6 true")] {
        start_spare(&mut set, zone);
        wait_for("the replacement", || {
            let found = members(&set);
            (found == ["node0 true", "node1 true", third, "node3 false", "node5 false"])
                .then_some(())
                .ok_or_else(|| format!("{found:?} {}", set[0].status()))
        });
    }
}

#[test]
fn redis_clients_learn_the_zone_wait_for_it_and_follow_a_switch() {
    let set = in_two_sites(TWO_SITES, &[]);
    let (mut east, mut west) = (set[set.primary()].connect(), set[3].connect());
    assert!(west.say("INFO server").text().contains("availability_zone:west\r\n"));
    assert!(west.say("HELLO").to_string().contains(r#""availability_zone", "west""#));
    // Redisson waits for all that are listed.
    eventually(|| east.say("INFO replication").text().contains("connected_slaves:2"));
    for count in 1..=5 {
        assert_eq!([east.say("INCR count").int(), east.say("WAIT 5 0").int()], [count, 5]);
        assert_eq!(set[3].get("count"), Some(count.to_string().into_bytes()));
    }

    let mut listener = set[3].connect();
    listener.say("SUBSCRIBE +switch-master");
    wait_for("the switch", || set[0].run("cluster switch west").ok());
    let primary = set.primary();
    assert!(primary >= 3);
    while !listener.next().items()[2].text().ends_with(&set[primary].resp.port().to_string()) {}
    let address = format!(r#"["localhost", "{}"]"#, set[primary].resp.port());
    wait_up_to(Duration::from_secs(30), "all nodes to name the primary", || {
        let mut answers = set.iter().map(|node| node.say("SENTINEL GET-MASTER-ADDR-BY-NAME mymaster"));
        answers.find(|answer| *answer != address).map_or(Ok(()), Err)
    });
    assert_eq!(set[primary].connect().say("INCR count").int(), 6);
}

#[test]
fn a_set_gets_slots_only_with_a_remote_member_and_that_site_reads_its_own_writes() {
    budget::reserve(8);
    let first = in_two_sites(&TWO_SITES[..4], &[]);
    let mut second = in_zones(&TWO_SITES[..3], &["--join", &first[0].url()]);
    let slots = |node: usize| first[node].status()["cluster"]["sets"][1]["slots"].as_u64();
    until_finding(&first[0], "Replica set 2 has no member in zone west");
    until_finding(&second[0], "Replica set 2 has no member in zone west");
    assert_eq!(slots(0), Some(0));

    start_spare(&mut second, "west");
    wait_for("its startup", || {
        second[0].run(&format!("cluster add localhost:{}", second[3].http.port())).ok()
    });
    eventually(|| slots(3) == Some(8192) && first[3].status()["verdict"]["level"] == "ok");
    let key = first.key_of_set(2);
    let read = || first[3].insist("GET", &key_target(&key), b"");
    // The map lists the new member a moment later.
    first[3].wait_status("the new member", |status| status["cluster"]["sets"][1]["nodes"][3].is_object());
    for value in 0..50 {
        // A write in the voting site does not wait for the remote member.
        let node = if value % 2 == 0 { &first[3] } else { &second[0] };
        assert!(node.try_put(&key, &[value]));
        assert_eq!(read().body, [value]);
    }
}

#[test]
fn the_only_survivor_takes_new_members() {
    let mut set = in_zones(&["east", "north", "west"], &[]);
    let written = write_some(&set, 2);
    (0..2).for_each(|node| set[node].kill());
    wait_for("the recovery", || set[2].run("cluster recover --zone west --accept-data-loss").ok());
    for node in 0..2 {
        set[node].lose_disk();
        set[node].spawn();
        wait_for("its startup", || {
            set[2].run(&format!("cluster add localhost:{}", set[node].http.port())).ok()
        });
    }
    until_finding(&set[0], "on the disk of 2 of 3 nodes");
    set.expect(&written);
}
