//! The switch to another zone, and the recovery from the loss of one.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use emberkeep_client::internal::slot_of;

use crate::support::{
    Book, Cluster, Node, Security, Site, Writer,
    endpoint::{ONE, QUORUM, key_target},
    process::{Process, Run},
    wait::{eventually, wait_for},
};

const TWO_SITES: &[&str] = &["east", "east", "east", "west", "west", "west"];
const THREE_SITES: &[&str] = &["east", "north", "west"];
const RECOVER_ROUTE: &str = "/cluster/recover?zone=west&accept_data_loss=true";
const RECOVER: &str = "cluster recover --zone west --accept-data-loss";

/// Each node has an empty configuration file, without which it does not start.
fn start(site: &Site, sets: usize, zones: &[&str], flags: &[&str]) -> Cluster {
    let mut nodes = Cluster::plan(site, &vec![zones.len(); sets], flags).in_zones(zones);
    for node in nodes.iter_mut() {
        node.flags.push(format!("--config={}.toml", node.name));
        allow_startup(node, true);
    }
    let (nodes, voting) = (nodes.start(), if zones == THREE_SITES { "" } else { " --voting east" });
    wait_for("the setting", || nodes[0].run(&format!("cluster zones --primary east{voting}")).ok());
    nodes
}

fn allow_startup(node: &Node, is_allowed: bool) {
    let file = node.site.path(&format!("{}.toml", node.name));
    if is_allowed { fs::write(file, "") } else { fs::remove_file(file) }.unwrap();
}

fn fill(nodes: &Cluster) -> Book {
    let book = Book::filled(nodes[0].at, (0..60).map(|n| (format!("key{n}"), [n; 100])));
    nodes.expect(&book);
    book
}

fn lose(nodes: &mut Cluster, lost: &[usize], survivor: usize) {
    lost.iter().for_each(|node| nodes[*node].kill());
    wait_for("the report", || nodes[survivor].run("cluster recover --zone west").ok());
}

/// Orders a recovery, without waiting for the outcome.
fn order_recovery(node: &Node) {
    node.client().ok("POST", RECOVER_ROUTE, &[], b"").unwrap();
}

fn bring_back_east(set: &mut Cluster, book: &mut Book) {
    (0..3).for_each(|node| set[node].spawn());
    book.fill(set[set.primary_of(&[0, 1, 2])].at, [("returned", "1")]);
}

#[track_caller]
fn until_well(node: &Node) {
    node.wait_status("good health", |status| {
        status["verdict"]["level"] == "ok" && status["operations"][0].is_null()
    });
}

/// Waits for a stalled operation of this kind, and returns its remedy without the URL.
#[track_caller]
fn remedy(node: &Node, kind: &str) -> String {
    let status = node.wait_status("a stalled operation", |status| {
        status["operations"][0]["kind"] == kind && status["operations"][0]["stalled"] == true
    });
    status["operations"][0]["remedy"].as_str().unwrap().replace(" --url THIS-NODE", "")
}

#[test]
fn a_stored_plan_does_not_replace_a_site_that_has_returned() {
    let mut set = start(&Site::new(), 1, &TWO_SITES[..5], &[]);
    let mut book = fill(&set);
    lose(&mut set, &[0, 1, 2], 3);
    (3..5).for_each(|node| allow_startup(&set[node], false));
    order_recovery(&set[3]);
    (3..5).for_each(|node| drop(set[node].end()));
    bring_back_east(&mut set, &mut book);
    // The west cannot see that the east is back.
    (0..3).for_each(|node| set[node].kill());
    for node in 3..5 {
        allow_startup(&set[node], true);
        set[node].spawn();
    }
    (3..5).for_each(|node| set[node].wait_serving());
    (0..3).for_each(|node| set[node].spawn());
    set.expect(&book);
    until_well(&set[3]);
}

#[test]
fn a_founder_that_fails_before_its_first_write_does_not_replace_a_site_that_has_returned() {
    let mut set = start(&Site::new(), 1, &TWO_SITES[..4], &[]);
    let mut book = fill(&set);
    lose(&mut set, &[0, 1, 2], 3);
    let obstacle = set[3].data_dir.join("ROLE.tmp");
    fs::create_dir(&obstacle).unwrap();
    order_recovery(&set[3]);
    set[3].end();
    fs::remove_dir(obstacle).unwrap();
    bring_back_east(&mut set, &mut book);
    for _ in 0..2 {
        set[3].serve();
        set[3]
            .wait_status("the advice", |status| status["operations"].to_string().contains("empty this node"));
        assert!(set[3].run(RECOVER).ok().unwrap_err().contains("is not lost"));
        set[3].kill();
    }
    set[3].lose_disk();
    set[3].spawn();
    wait_for("its return", || set[0].run(&format!("cluster add {}", set[3].url())).ok());
    set.expect(&book);
}

#[test]
fn a_survivor_restarts_from_a_replaced_binary_and_reports_a_failure_without_one() {
    for is_replaced in [true, false] {
        let mut set = start(&Site::new(), 1, THREE_SITES, &[]);
        let book = fill(&set);
        let (binary, installed) = (crate::support::process::binary(), set[2].site.path("installed"));
        // A copy by this process could be open in a forked child, and would then be too busy to run.
        let script = r#"ln "$0" "$1" || cp "$0" "$1""#;
        let install =
            || Command::new("sh").args(["-c", script]).arg(binary).arg(&installed).status().unwrap();
        assert!(install().success());
        set[2].kill();
        set[2].launcher = ["sh", "-c", r#"exec ./installed "$@""#].map(String::from).into();
        set[2].serve();
        set.expect(&book);
        lose(&mut set, &[0, 1], 2);
        fs::remove_file(&installed).unwrap();
        if is_replaced {
            assert!(install().success());
            wait_for("the recovery", || set[2].run(RECOVER).ok());
            set[2].wait_status("writes", |status| status["writable"] == true);
        } else {
            order_recovery(&set[2]);
            set[2].end().is(5, &["cannot restart itself"]);
        }
    }
}

fn lost_with_a_survivor_that_cannot_restart() -> (Cluster, Book) {
    let mut set = start(&Site::new(), 1, &TWO_SITES[..5], &[]);
    // The other survivor has the shorter log, so node 3 is the founder.
    set[4].kill();
    let book = fill(&set);
    lose(&mut set, &[0, 1, 2], 3);
    set[4].serve();
    allow_startup(&set[4], false);
    (set, book)
}

/// Node 3 founds a set and is killed before node 4 has joined it. The east then returns, and takes a write.
fn returned_behind_a_founder() -> (Cluster, Book) {
    let (mut set, mut book) = lost_with_a_survivor_that_cannot_restart();
    order_recovery(&set[3]);
    set[4].end();
    set[3].insist("PUT", &key_target("founded"), b"1");
    set[3].kill();
    bring_back_east(&mut set, &mut book);
    (set, book)
}

/// Regression: the founder took old nodes that were loading their data for lost, and they then detached with their later writes.
#[test]
fn a_founder_that_restarts_does_not_replace_a_returned_site_that_is_starting() {
    let (mut set, book) = returned_behind_a_founder();
    (0..3).for_each(|node| set[node].kill());
    let segments = [0, 1, 2].map(|node| start_without_end(&mut set[node]));
    set[3].spawn();
    let has_started = set[3].serves();
    restart_whole(&mut set, segments);
    assert!(!has_started, "the founder serves, with returned={:?}", set[3].get("returned"));
    // A supervisor restarts the node after this exit code.
    set[3].end().is(5, &["an old node is starting"]);
    set.expect(&book);
}

#[test]
fn a_founder_is_not_elected_while_a_site_that_returned_after_the_report_is_starting() {
    let mut set = start(&Site::new(), 1, &TWO_SITES[..4], &[]);
    let mut book = fill(&set);
    lose(&mut set, &[0, 1, 2], 3);
    let pipe = order_recovery_and_hold_restart(&set[3]);
    bring_back_east(&mut set, &mut book);
    (0..3).for_each(|node| set[node].kill());
    let segments = [0, 1, 2].map(|node| start_without_end(&mut set[node]));
    release_restart(&set[3], pipe);
    eventually(|| set[3].output().contains("an old node is starting") || set[3].is_ready());
    restart_whole(&mut set, segments);
    assert!(set[3].output().contains("stays in its set"));
    set.expect(&book);
}

#[test]
fn allow_missing_gives_up_a_starting_node_until_the_founder_restarts() {
    let (mut set, book) = lost_with_a_survivor_that_cannot_restart();
    let segment = start_without_end(&mut set[0]);
    assert!(set[3].run(RECOVER).ok().unwrap_err().contains("a node is starting"));
    set[3].client().ok("POST", &format!("{RECOVER_ROUTE}&allow_missing=true"), &[], b"").unwrap();
    set[4].end();
    set[3].insist("PUT", &key_target("founded"), b"1");
    set[3].kill();
    set[3].refused().is(5, &["an old node is starting"]);
    restart_whole(&mut set, [segment]);
    set[0].kill();
    set[3].serve();
    set.expect(&book);
}

/// Regression: the founder of the second set gave up after 5 s, and only the first set was recovered.
#[test]
fn a_founder_waits_for_a_decider_that_restarts_slowly() {
    let mut nodes = start(&Site::new(), 2, THREE_SITES, &[]);
    let book = fill(&nodes);
    lose(&mut nodes, &[0, 1, 3, 4], 2);
    let pipe = order_recovery_and_hold_restart(&nodes[2]);
    std::thread::sleep(Duration::from_secs(8));
    release_restart(&nodes[2], pipe);
    until_recovered(&nodes[2]);
    book.verify(nodes[2].at, &[QUORUM]);
}

#[track_caller]
fn until_recovered(node: &Node) {
    node.wait_status("the end", |status| {
        status["verdict"]["writes"] == true && status["operations"][0].is_null()
    });
}

/// The restart of the node waits for the end of its configuration, which is the returned pipe.
fn order_recovery_and_hold_restart(node: &Node) -> fs::File {
    let config = node.site.path(&format!("{}.toml", node.name));
    replace_by_pipe(&config);
    order_recovery(node);
    fs::File::options().read(true).write(true).open(&config).unwrap()
}

fn release_restart(node: &Node, pipe: fs::File) {
    [false, true].into_iter().for_each(|is_allowed| allow_startup(node, is_allowed));
    drop(pipe);
}

fn replace_by_pipe(file: &Path) {
    fs::remove_file(file).unwrap();
    Run::of(Command::new("mkfifo").arg(file)).is(0, &[]);
}

/// Restarts the first nodes with the segments that [`start_without_end`] took.
fn restart_whole(set: &mut Cluster, segments: impl IntoIterator<Item = (PathBuf, Vec<u8>)>) {
    for (node, (segment, bytes)) in set.iter_mut().zip(segments) {
        node.kill();
        fs::remove_file(&segment).and_then(|()| fs::write(&segment, bytes)).unwrap();
        node.spawn();
    }
}

/// Starts a node with a pipe in place of a log segment, so that it keeps loading. Returns that segment and its bytes.
fn start_without_end(node: &mut Node) -> (PathBuf, Vec<u8>) {
    let files = fs::read_dir(node.data_dir.join("wal")).unwrap().map(|file| file.unwrap().path());
    let segment = files.filter(|path| path.extension().is_some_and(|of| of == "wal")).max().unwrap();
    let bytes = fs::read(&segment).unwrap();
    replace_by_pipe(&segment);
    node.spawn();
    eventually(|| node.client().ask("GET", "/readyz", &[], b"").is_ok_and(|reply| reply.status == 503));
    (segment, bytes)
}

#[test]
fn a_founder_that_fails_before_another_survivor_has_joined_does_not_replace_a_site_that_has_returned() {
    let (mut set, book) = returned_behind_a_founder();
    // A supervisor would restart the node.
    for _ in 0..2 {
        set[3].refused().is(2, &["recovery is not complete", "is not lost any more"]);
    }
    set.expect(&book);
    // The operator may still choose the west.
    (0..3).for_each(|node| set[node].kill());
    allow_startup(&set[4], true);
    (3..5).for_each(|node| set[node].serve());
    eventually(|| (3..5).all(|node| !set[node].data_dir.join("RECOVERY.plan.tmp").exists()));
    eventually(|| set[4].get("founded").is_some());
}

#[test]
fn a_member_that_has_stopped_for_a_recovery_in_vain_follows_its_set_again() {
    let mut set = start(&Site::new(), 1, &TWO_SITES[..4], &[]);
    let mut book = fill(&set);
    lose(&mut set, &[0, 1, 2], 3);
    fs::create_dir(set[3].data_dir.join("RECOVERY.tmp")).unwrap();
    assert!(set[3].run(RECOVER).ok().unwrap_err().contains("was interrupted"));
    assert_eq!(remedy(&set[3], "recovery"), RECOVER);
    bring_back_east(&mut set, &mut book);
    set.expect(&book);
    until_well(&set[3]);
}

#[test]
fn a_set_that_has_missed_the_end_of_a_recovery_keeps_the_later_writes_of_its_old_site() {
    let mut nodes = start(&Site::with(Security::TlsAndKeys), 2, THREE_SITES, &[]);
    let (mut book, key) = (fill(&nodes), nodes.key_of_set(2));
    lose(&mut nodes, &[0, 1, 3, 4], 2);
    allow_startup(&nodes[5], false);
    order_recovery(&nodes[2]);
    nodes[5].end();
    assert_eq!(remedy(&nodes[2], "recovery"), RECOVER);
    (3..5).for_each(|node| nodes[node].spawn());
    eventually(|| nodes[3].try_put(&key, b"first"));
    book.fill(nodes[3].at, [(&key, "later")]);
    allow_startup(&nodes[5], true);
    nodes[5].serve();
    eventually(|| {
        nodes[5].client().ok("GET", &key_target(&key), &[ONE], b"").is_ok_and(|read| read.body == b"later")
    });
    assert!(nodes[2].run(RECOVER).ok().unwrap_err().contains("first stop the nodes"));
    lose(&mut nodes, &[3, 4], 2);
    nodes[2].run(RECOVER).is(0, &[]);
    until_recovered(&nodes[2]);
    book.verify(nodes[2].at, &[QUORUM]);
}

#[test]
fn a_recovery_names_the_slots_of_a_move_that_its_survivor_has_missed() {
    let mut nodes = start(&Site::new(), 2, THREE_SITES, &[]);
    let book = fill(&nodes);
    nodes[5].kill();
    nodes[0].run("cluster weight 2 2").is(0, &[]);
    nodes.wait_for_weights(&[1, 2]);
    [0, 1, 3, 4].into_iter().for_each(|node| nodes[node].kill());
    nodes[5].serve();
    lose(&mut nodes, &[], 2);
    let refusal = nodes[2].run(RECOVER).ok().unwrap_err();
    let slots = refusal.split_once("slots=").and_then(|(_, rest)| rest.split(';').next()).expect(&refusal);
    nodes[2].run(&format!("{RECOVER} --allow-missing")).is(0, &[slots]);
    let named: emberkeep::internal::placement::Slots = slots.parse().unwrap();
    for key in book.present() {
        assert_eq!(nodes[2].get(&key).is_none(), named.has(slot_of(key.as_bytes())), "{key}");
    }
}

#[test]
fn a_recovery_keeps_the_acknowledged_writes_in_the_ledger_of_its_survivor() {
    let mut set = start(&Site::new(), 1, THREE_SITES, &[]);
    set[1].kill();
    let writer = Writer::start("key", (0..8).map(|_| set[0].client()), &[QUORUM], 100);
    writer.load.set_pause(Duration::ZERO);
    writer.load.wait_for_progress();
    // The notice of the last commit stays in the survivor's socket, and is lost with it.
    set[2].signal("STOP");
    // By then the primary has acknowledged all that the survivor had confirmed.
    set[0].wait_status("the loss of its quorum", |status| status["primary"].is_null());
    [0, 2].into_iter().for_each(|node| set[node].kill());
    let book = writer.finish();
    set[2].serve();
    wait_for("the recovery", || set[2].run(RECOVER).ok());
    book.verify(set[2].at, &[QUORUM]);
}

#[test]
fn a_site_with_another_peer_key_or_certificate_is_not_lost() {
    let mut set = start(&Site::with(Security::MutualTls), 1, THREE_SITES, &[]);
    let other = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    fs::write(set.site.path("other.pem"), other.cert.pem()).unwrap();
    fs::write(set.site.path("other.key"), other.signing_key.serialize_pem()).unwrap();
    for variables in [
        &[("EMBERKEEP_PEER_KEY", "another-peer-key-of-the-tests")][..],
        // A node that still trusted the survivor could call it, and be elected with its vote.
        &[("EMBERKEEP_TLS_CLIENT_CA", "other.pem"), ("SSL_CERT_FILE", "other.pem")],
        &[("EMBERKEEP_TLS_CERT", "other.pem"), ("EMBERKEEP_TLS_KEY", "other.key")],
    ] {
        (0..2).for_each(|node| set[node].kill());
        for node in &mut set[..2] {
            node.variables =
                variables.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect();
            node.serve();
        }
        set[2].wait_status("no primary", |status| status["primary"].is_null());
        let refusal = set[2].run(&format!("{RECOVER} --allow-missing")).ok().unwrap_err();
        assert!(refusal.contains("refuses this one"), "{variables:?}: {refusal}");
    }
}

#[test]
fn a_superseded_node_gives_cluster_clients_no_map_and_still_exports_its_keys() {
    for sets in [1, 2] {
        let mut nodes = start(&Site::new(), sets, THREE_SITES, &["--redis-cluster"]);
        let mut written = fill(&nodes).acknowledged;
        written.retain(|ack| ack.set != Some(2));
        lose(&mut nodes, &[0, 1, 3, 4][..2 * sets], 2);
        nodes[2].run(RECOVER).is(0, &[]);
        nodes[0].spawn();
        eventually(|| nodes[0].json("/health").to_string().contains("detached copy"));
        for command in ["CLUSTER SLOTS", "CLUSTER SHARDS", "CLUSTER NODES", "CLUSTER INFO"] {
            assert!(nodes[0].say(command).contains("cluster support disabled"), "{command}");
        }
        let export = nodes.site.run(&format!("export --one-set --from {} old.ndjson", nodes[0].redis_url()));
        let file = fs::read_to_string(nodes.site.path("old.ndjson")).unwrap_or_default();
        let has_all = written.iter().all(|ack| file.contains(&format!("{:?}", ack.key)));
        assert!(written.len() > 1 && has_all, "{}", export.text());
    }
}

#[test]
fn a_switch_that_stalls_names_the_way_back_and_then_fails() {
    let set = start(&Site::new(), 1, THREE_SITES, &[]);
    let book = fill(&set);
    // The primary notices that only after an election timeout.
    set[2].signal("STOP");
    let mut tool = Process::start(&mut set.site.tool(&format!("cluster switch west --url {}", set[0].url())));
    let back = remedy(&set[0], "zone_switch");
    wait_for("the way back", || set[0].run(&back).ok());
    let failure = tool.end().ok().unwrap_err();
    assert!(failure.contains("a later command") && failure.contains("switching the zones"), "{failure}");
    set[2].signal("CONT");
    until_well(&set[0]);
    set.expect(&book);
}

#[test]
fn the_lag_of_a_silent_zone_outlasts_a_restart_of_all_voters() {
    let mut set = start(&Site::new(), 1, &TWO_SITES[..4], &["--compress=none"]);
    set[3].kill();
    Book::filled(set[0].at, [("key", vec![0; 100_000])]);
    (0..3).for_each(|node| set[node].kill());
    (0..3).for_each(|node| set[node].spawn());
    set.settle();
    for node in &set[..3] {
        eventually(|| node.metric(r#"zone_lag_bytes{zone="west"}"#) >= Some(100_000.0));
    }
}
