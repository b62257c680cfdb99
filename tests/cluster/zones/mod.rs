//! Zones on loopback. `runbook` has the slow link and the cuts.

mod measure;
mod runbook;
mod sites;

use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard, PoisonError},
};

use self::sites::TWO_SITES;
use super::Set;
use crate::{
    resp::wire::ValueExt,
    support::{
        process::Process,
        wait::{eventually, wait_for},
    },
};

/// Tests with two sites run one at a time. Together their thirty nodes starve a small machine, which causes elections.
fn take_turn() -> MutexGuard<'static, ()> {
    static TURN: Mutex<()> = Mutex::new(());
    TURN.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Set {
    fn in_zones(zones: &[&str], flags: &'static [&'static str]) -> Set {
        let mut set = Set::of_three(flags);
        (3..zones.len()).for_each(|_| set.make_room());
        zones.iter().enumerate().for_each(|(node, zone)| set.begin_in(node, zone));
        set.settle();
        eventually(|| (0..zones.len()).all(|node| set.status(0)["nodes"][node]["zone"].is_string()));
        set
    }

    /// Only the east votes.
    fn in_two_sites(zones: &[&str], flags: &'static [&'static str]) -> Set {
        let set = Set::in_zones(zones, flags);
        wait_for("the setting", || set.command(0, "zones --primary east --voting east"));
        set
    }

    fn begin_in(&mut self, node: usize, zone: &str) {
        self.begin_with(node, &[self.flags, &["--zone", zone]].concat());
    }

    /// Runs `emberkeep cluster` against a node.
    fn command(&self, node: usize, arguments: &str) -> Result<String, String> {
        let line = format!("cluster {arguments} --url http://localhost:{}", self.ports[node].0);
        let mut command = Process::run(&Vec::from_iter(line.split(' ')));
        if command.wait().success() { Ok(command.output()) } else { Err(command.output()) }
    }

    #[track_caller]
    fn refuses(&self, node: usize, arguments: &str, reason: &str) {
        let refusal = self.command(node, arguments).unwrap_err();
        assert!(refusal.contains(reason), "{refusal}");
    }

    #[track_caller]
    fn until_finding(&self, node: usize, text: &str) {
        wait_for(text, || {
            let verdict = self.status(node)["verdict"].to_string();
            verdict.contains(text).then_some(()).ok_or(verdict)
        });
    }

    fn write_some(&self, node: usize) -> BTreeMap<String, Vec<u8>> {
        let written = BTreeMap::from_iter((0..10).map(|n| (format!("key{n}"), vec![n; 1000])));
        written.iter().for_each(|(key, value)| assert!(self.put(node, key, value)));
        self.expect(&written);
        written
    }
}

#[test]
fn a_setting_that_cannot_work_is_refused_and_health_names_a_zone_with_a_quorum() {
    let set = Set::in_zones(&["east", "east", "west"], &["--format-version", "2"]);
    set.until_finding(2, "the loss of zone east would stop writes");
    set.refuses(0, "switch west", "cluster upgrade --to 3");
    wait_for("the upgrade", || set.command(0, "upgrade --to 3"));
    set.refuses(0, "switch north", "no member is in zone north, known=[east,west]");
    set.refuses(1, "zones --voting east", "found=2");
    set.refuses(2, "zones --primary west --voting east", "must be one of the voting zones");
    set.refuses(2, "zones --primary a&b", "letters, digits");
    set.refuses(0, "recover --zone west", "no member in zone west");
    wait_for("the switch", || set.command(0, "switch west"));
    assert_eq!(set.primary(), 2);
    set.refuses(2, "transfer node0", "outside the primary zone");
    set.command(0, "zones --reset").unwrap();
    set.transfer(0);
}

#[test]
fn a_remote_member_reads_locally_and_the_voters_do_not_wait_for_it() {
    let _turn = take_turn();
    let set = Set::in_two_sites(&TWO_SITES[..4], &["--compress", "none"]);
    set.until_finding(3, "on the disk of 2 of 3 nodes");
    for (value, level) in [(b"1", None), (b"2", Some(("x-consistency-level", "QUORUM")))] {
        assert!(set.put(3, "key", value));
        let read = set.ask(3, "GET", "/v1/keys/key", level.as_slice(), b"").unwrap();
        assert_eq!(
            (&read.body[..], read.header("emberkeep-possibly-stale").is_some()),
            (&value[..], level.is_none())
        );
    }
    set.nodes[3].as_ref().unwrap().signal("STOP");
    set.until_finding(0, "Zone west is not up to date");
    // More than the ledger keeps.
    for _ in 0..30 {
        wait_for("a write", || {
            set.ask(0, "PUT", "/v1/keys/key", &[("x-consistency-level", "ALL")], &[0; 1 << 20])
                .filter(|reply| reply.status == 204)
                .ok_or("refused")
        });
    }
    for primary in [1, 2] {
        set.command(primary, &format!("transfer node{primary}")).unwrap();
        wait_for("the lag", || {
            let lag = set.status(primary)["nodes"][3]["lag"].take();
            (lag["bytes"].as_u64() > Some(25 << 20)).then_some(()).ok_or(lag)
        });
    }
    set.nodes[3].as_ref().unwrap().signal("CONT");
    set.until_finding(0, "on the disk of 2 of 3 nodes");
}

#[test]
fn an_interrupted_recovery_is_repeated_and_the_old_site_takes_no_write_after_its_restart() {
    let _turn = take_turn();
    let mut set = Set::in_two_sites(TWO_SITES, &[]);
    let mut written = set.write_some(0);
    // Its log is shorter than those of the other survivors.
    set.kill(3);
    assert!(set.put(0, "late", b"1"));
    written.insert("late".to_owned(), b"1".to_vec());
    set.expect(&written);
    (0..3).for_each(|node| set.kill(node));
    set.begin_in(3, "west");
    set.until_finding(3, "cluster recover --zone west");
    wait_for("the report", || set.command(3, "recover --zone west"));
    assert!((3..6).all(|node| set.files(node, "RECOVERY").is_empty()));

    let obstacle = set.dir.path().join("5/RECOVERY.tmp");
    std::fs::create_dir(&obstacle).unwrap();
    set.refuses(3, "recover --zone west --accept-data-loss", "was interrupted");
    set.until_finding(3, "run `cluster recover` again");
    std::fs::remove_dir(obstacle).unwrap();
    // One survivor starts with the plan of that attempt.
    set.kill(3);
    set.begin_in(3, "west");
    wait_for("the recovery", || set.command(3, "recover --zone west --accept-data-loss"));
    set.until_finding(4, "on the disk of 2 of 3 nodes");
    set.expect(&written);
    set.refuses(3, "recover --zone west --accept-data-loss", "no recovery is needed");

    (0..3).for_each(|node| set.begin_in(node, "east"));
    for node in 0..3 {
        set.says(node, "detached copy");
        eventually(|| set.get(node, "late").is_some());
        assert!(!set.nodes[node].as_ref().unwrap().output().contains("is the primary now"));
    }
}

#[test]
fn a_spare_replaces_a_member_of_its_own_zone_only() {
    let _turn = take_turn();
    let mut set = Set::in_two_sites(&TWO_SITES[..5], &["--replace-after", "1s"]);
    let members = |set: &Set| {
        Vec::from_iter(
            set.status(0)["nodes"]
                .as_array()
                .unwrap()
                .iter()
                .map(|node| format!("{} {}", node["id"].as_str().unwrap(), node["votes"])),
        )
    };
    [2, 4].into_iter().for_each(|node| set.kill(node));
    for (spare, zone, third) in [(5, "west", "node2 true"), (6, "east", "node6 true")] {
        set.make_room();
        set.begin_in(spare, zone);
        wait_for("the replacement", || {
            let found = members(&set);
            (found == ["node0 true", "node1 true", third, "node3 false", "node5 false"])
                .then_some(())
                .ok_or_else(|| format!("{found:?} {}", set.status(0)))
        });
    }
}

#[test]
fn redis_clients_learn_the_zone_wait_for_it_and_follow_a_switch() {
    let _turn = take_turn();
    let set = Set::in_two_sites(TWO_SITES, &[]);
    let (mut east, mut west) = (set.redis(set.primary()), set.redis(3));
    assert!(west.say("INFO server").text().contains("availability_zone:west\r\n"));
    assert!(west.say("HELLO").to_string().contains(r#""availability_zone", "west""#));
    // Redisson waits for all that are listed.
    eventually(|| east.say("INFO replication").text().contains("connected_slaves:2"));
    for count in 1..=5 {
        assert_eq!([east.say("INCR count").int(), east.say("WAIT 5 0").int()], [count, 5]);
        assert_eq!(set.get(3, "count"), Some(count.to_string().into_bytes()));
    }

    let mut listener = set.redis(3);
    listener.say("SUBSCRIBE +switch-master");
    wait_for("the switch", || set.command(0, "switch west"));
    let primary = set.primary();
    assert!(primary >= 3);
    while !listener.next().items()[2].text().ends_with(&set.ports[primary].1.to_string()) {}
    set.all_name(primary);
    assert_eq!(set.redis(primary).say("INCR count").int(), 6);
}

#[test]
fn a_set_gets_slots_only_with_a_remote_member_and_that_site_reads_its_own_writes() {
    let _turn = take_turn();
    let first = Set::in_two_sites(&TWO_SITES[..4], &[]);
    let join = format!("--join=http://localhost:{}", first.ports[0].0).leak();
    let mut second = Set::in_zones(&TWO_SITES[..3], vec![&*join].leak());
    let slots = |node| first.status(node)["cluster"]["sets"][1]["slots"].as_u64();
    first.until_finding(0, "Replica set 2 has no member in zone west");
    second.until_finding(0, "Replica set 2 has no member in zone west");
    assert_eq!(slots(0), Some(0));

    second.make_room();
    second.begin_in(3, "west");
    wait_for("its startup", || second.command(0, &format!("add localhost:{}", second.ports[3].0)));
    eventually(|| slots(3) == Some(8192) && first.status(3)["verdict"]["level"] == "ok");
    let key = first.key_of_set(2);
    let read = || first.ask(3, "GET", &format!("/v1/keys/{key}"), &[], b"").unwrap();
    // The map lists the new member a moment later.
    eventually(|| read().header("emberkeep-possibly-stale").is_some());
    for value in 0..50 {
        assert!(first.put(3, &key, &[value]));
        assert_eq!(read().body, [value]);
    }
}

#[test]
fn the_only_survivor_takes_new_members() {
    let mut set = Set::in_zones(&["east", "north", "west"], &[]);
    let written = set.write_some(2);
    (0..2).for_each(|node| set.kill(node));
    wait_for("the recovery", || set.command(2, "recover --zone west --accept-data-loss"));
    for (node, zone) in [(0, "east"), (1, "north")] {
        std::fs::remove_dir_all(set.dir.path().join(node.to_string())).unwrap();
        set.begin_in(node, zone);
        wait_for("its startup", || set.command(2, &format!("add localhost:{}", set.ports[node].0)));
    }
    set.until_finding(0, "on the disk of 2 of 3 nodes");
    set.expect(&written);
}
