//! Each forced command with real processes, TLS and keys. `src/cluster/tests/schedules.rs` has the faults around them.

use std::fs;

use crate::support::{
    Cluster, Node, ReplyExt, Security, Site, budget, endpoint::key_target, wait::eventually,
};

const REPLACED: &str = "other nodes have replaced its set";

fn site(nodes: usize) -> Site {
    budget::reserve(nodes);
    Site::with(Security::TlsAndKeys)
}

/// For a test of the news at a startup. A node waits only two seconds for it, which the nodes of other tests can use up.
fn idle_site() -> Site {
    budget::reserve_all();
    Site::with(Security::TlsAndKeys)
}

fn put(node: &Node, key: &str, value: &str) -> bool {
    node.request("PUT", &key_target(key), value.as_bytes()).status < 300
}

fn has(node: &Node, key: &str, value: &str) -> bool {
    let read = node.request("GET", &key_target(key), b"");
    read.status == 200 && read.text() == value
}

/// A read replica that has copied `key`.
fn replica_of(node: &Node, key: &str) -> Node {
    eventually(|| put(node, key, "before"));
    let replica = node.start_replica(&[]);
    eventually(|| has(&replica, key, "before"));
    replica
}

/// Starts the members of a replaced set, and waits until each says so. None may take a write meanwhile.
fn expect_replaced(members: &mut [Node], key: &str) {
    members.iter_mut().for_each(Node::spawn);
    members.iter_mut().for_each(|member| member.wait_serving());
    // A member that is elected restarts.
    let says =
        |member: &Node, text| member.ask("GET", "/health", &[], b"").is_ok_and(|it| it.text().contains(text));
    eventually(|| {
        assert!(!members[0].ask("PUT", &key_target(key), &[], b"lost").is_ok_and(|reply| reply.status < 300));
        members.iter().all(|member| says(member, REPLACED))
            && members.iter().any(|member| says(member, "detached copy"))
    });
}

#[test]
fn only_force_replaces_a_lost_primary_and_one_command_goes_back() {
    let mut old = idle_site().start("old", &["--format-version=4"]);
    let [mut new, sibling] = [(); 2].map(|()| replica_of(&old, "key"));
    old.kill();
    new.run("promote").is(2, &["does not hand over", "promote --force"]);
    new.run("promote --force").is(0, &["later ones are lost", "until it hears", "format version 5"]);
    sibling.run("promote --force").is(2, &["takes writes for this data"]);
    // It keeps its role although its flag names the old primary.
    new.restart();
    assert!(put(&new, "key", "new"));
    assert_eq!(new.status()["format_version"], 5);

    // Only the sibling can tell the old primary.
    new.kill();
    old.serve();
    assert_eq!(old.info("role"), "slave");
    assert!(sibling.health().contains("has replaced the primary"));

    old.run("promote --force").is(0, &[]);
    assert!(has(&old, "key", "before") && put(&old, "key", "back"));
    new.serve();
    assert_eq!(new.info("role"), "slave");
    eventually(|| new.health().contains("--discard-after"));
}

/// Regression: the command succeeded, and both nodes took writes.
#[test]
fn no_command_replaces_a_primary_that_has_only_moved() {
    let mut primary = site(2).start("primary", &[]);
    let replica = replica_of(&primary, "key");
    primary.kill();
    primary.renumber();
    primary.serve();
    replica.run("promote").is(2, &["If it has moved"]);
    let port = format!(":{}\"", primary.http.port());
    eventually(|| fs::read_to_string(replica.data_dir.join("ROLE")).unwrap().contains(&port));
    replica.run("promote --force").is(2, &["takes writes for this data"]);
    assert!(replica.say("REPLICAOF NO ONE").contains("takes writes for this data"));
}

#[test]
fn no_command_replaces_a_primary_that_refuses_the_peer_key() {
    let mut primary = site(2).start("primary", &[]);
    let replica = replica_of(&primary, "key");
    fs::write(primary.site.path("other-key"), "another-peer-key-of-the-tests").unwrap();
    primary.set_flags(&["--peer-key-file=other-key"]).restart();
    replica.run("promote --force").is(2, &["refuses the peer key"]);
    assert!(replica.say("REPLICAOF NO ONE").contains("refuses the peer key"));
}

#[test]
fn a_recovered_member_knows_the_members_that_have_joined_after_it() {
    let mut set = Cluster::plan(&site(5), &[3], &[]).start();
    set.transfer(0);
    for old in [1, 2] {
        let new = set.plan_spare();
        set[new].spawn();
        set[new].says("waiting for the other members");
        set[0].run(&format!("cluster replace node{old} {}", set[new].url())).is(0, &[]);
        set[old].kill();
    }
    set[0].kill();
    set[0].run_offline("cluster recover --accept-data-loss").is(0, &[]);
    set[0].peers.clear();
    set[0].serve();
    assert!(set[0].health().contains("while a member answers") && !put(&set[0], "key", "lost"));
}

#[test]
fn a_replica_set_stops_when_it_hears_of_its_promoted_replica() {
    let mut set = Cluster::plan(&site(4), &[3], &[]).start();
    let replica = replica_of(&set[0], "key");
    set[0].kill();
    replica.run("promote --force").is(2, &["while a member answers"]);
    set.iter_mut().for_each(Node::kill);
    assert!(replica.say("REPLICAOF NO ONE").contains("promote --force"));
    replica.run("promote --force").is(0, &[]);
    expect_replaced(&mut set, "key");
    assert!(has(&replica, "key", "before") && put(&replica, "key", "new"));
}

#[test]
fn a_promoted_replica_replaces_a_later_set_with_a_bare_quorum_in_the_first() {
    let mut live = Cluster::plan(&idle_site(), &[3, 1], &["--format-version=4"]).start();
    let key = live.key_of_set(2);
    let mut replica = replica_of(&live[3], &key);
    live[2].kill();
    live[3].kill();
    live.primary_of(&[0, 1]);
    replica.run("promote --force").is(0, &[]);
    assert!(put(&replica, &key, "new"));
    live[2].serve();
    eventually(|| has(&live[2], &key, "new") && live[2].status()["format_version"] == 5);

    replica.kill();
    live[3].serve();
    assert_eq!(live[3].info("role"), "slave");
    assert!(!put(&live[3], &key, "lost") && !has(&live[3], &key, "before"));
    replica.serve();
    eventually(|| has(&live[3], &key, "new"));
}

#[test]
fn a_recovered_member_founds_the_first_set_again_and_the_lost_members_stop() {
    let mut live = Cluster::plan(&site(4), &[3, 1], &[]).start();
    let key = live.key_of_set(1);
    let last = live.primary_of(&[0, 1, 2]);
    eventually(|| put(&live[last], &key, "before"));
    live[..3].iter_mut().for_each(Node::kill);
    live[last]
        .run_offline("cluster recover --accept-data-loss")
        .is(0, &["Later writes of that set are lost"]);
    let use_directories = |live: &mut Cluster, extension| {
        let lost = live[..3].iter_mut().enumerate().filter(|(at, _)| *at != last);
        lost.for_each(|(_, node)| node.data_dir.set_extension(extension).then_some(()).unwrap());
    };
    use_directories(&mut live, "new");
    live[..3].iter_mut().for_each(Node::spawn);
    eventually(|| has(&live[3], &key, "before"));
    eventually(|| put(&live[3], &key, "new"));
    eventually(|| live[..3].iter().all(|node| node.is_ready()));

    live[..3].iter_mut().for_each(Node::kill);
    use_directories(&mut live, "");
    live.swap(last, 2);
    expect_replaced(&mut live[..2], &key);
}

#[test]
fn an_attached_backup_replaces_the_first_set_at_a_new_address_once_the_original_is_gone() {
    let mut live = Cluster::plan(&idle_site(), &[1, 1], &[]).start();
    let (key, site) = (live.key_of_set(1), live.site.clone());
    eventually(|| put(&live[0], &key, "before"));
    site.run(&format!("backup --one-set {} backup", live[0].url())).is(0, &[]);
    site.run("restore backup --to restored").is(0, &[]);
    let mut copy = site.node("restored", &[]);
    copy.run_offline("cluster attach").is(0, &["are lost"]);
    copy.serve();
    assert!(copy.health().contains("takes writes for this data") && !put(&copy, &key, "lost"));

    // The refusal holds until the command is repeated.
    live[0].kill();
    copy.restart();
    assert!(copy.health().contains("detached copy"));
    copy.run_offline("cluster attach").is(0, &[]);
    copy.restart();
    eventually(|| has(&live[1], &key, "before") && put(&live[1], &key, "new"));

    live[0].serve();
    assert_eq!(live[0].info("role"), "slave");
    assert!(has(&copy, &key, "new"));
}

/// A restored backup has the data set of its original, and may get an address that the original still calls.
#[test]
fn a_promotion_in_a_drill_does_not_stop_the_original() {
    let site = idle_site();
    let mut original = site.start("original", &["--format-version=4"]);
    let mut replica = replica_of(&original, "key");
    site.run(&format!("backup {} backup", original.url())).is(0, &[]);
    site.run("restore backup --to drill").is(0, &[]);
    let mut drill = site.start("drill", &[]);
    replica.kill();
    replica.lose_disk();
    replica.set_flags(&["--replica-of", &drill.url()]).serve();
    eventually(|| has(&replica, "key", "before"));
    drill.kill();
    assert_eq!(replica.say("REPLICAOF NO ONE"), "+OK");

    // A startup asks every read replica.
    original.restart();
    assert!(put(&original, "key", "live"));
    drill.serve();
    assert_eq!([original.info("role"), drill.info("role")], ["master", "slave"]);
}

#[test]
fn a_successor_tells_its_news_while_it_starts() {
    let mut old = idle_site().start("old", &[]);
    let mut new = replica_of(&old, "key");
    old.kill();
    new.run("promote --force").is(0, &[]);
    new.kill();
    // It waits for these nodes, and answers meanwhile as during a long load.
    let peers = [(); 2].map(|()| format!("https://{}", crate::support::ports::free_address())).join(",");
    new.set_flags(&["--peers", &peers]).spawn();
    new.says("waiting for the other members");
    old.serve();
    assert_eq!(old.info("role"), "slave");
}
