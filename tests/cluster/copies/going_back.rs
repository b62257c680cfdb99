//! An operator goes back to a replaced node, and starts the two nodes in the wrong order or with outdated flags.

use super::*;

/// Whether this very node runs as a replaced copy. Its verdict also quotes other nodes.
fn is_replaced(node: &Node) -> bool {
    node.json("/health")["checks"]["detached"].to_string().contains(REPLACED)
}

#[track_caller]
fn ends_up_read_only(node: &Node, key: &str) {
    eventually(|| is_replaced(node));
    assert!(put(node, key, "lost") >= 400);
}

/// Replaces the node of `set`, and attaches the original after it was detached at the successor's address. Both end up stopped.
fn replace_and_attach(live: &mut Live, set: usize) -> Node {
    let successor = replace_and_kill(live, set);
    let original = &mut live.sets[set];
    starts_behind(original, &successor, &live.keys[set]);
    original.kill();
    let home = std::mem::replace(&mut original.at, successor.at);
    original.serve();
    eventually(|| is_replaced(original));
    original.kill();
    original.at = home;
    original.run_offline("cluster attach").is(0, &[]);
    successor
}

/// Regression: it waited, and took over with its old data at the next outage of the successor.
#[test]
fn an_attached_original_is_detached_again_while_its_successor_runs() {
    for set in [1, 0] {
        let mut live = Live::with(Security::Keys);
        let mut successor = replace_and_attach(&mut live, set);
        let (key, [original, other]) = (&live.keys[set], live.sets.get_disjoint_mut([set, 1 - set]).unwrap());
        successor.serve();
        original.serve();
        ends_up_read_only(original, key);
        successor.restart();
        eventually(|| has(other, key, "later"));
    }
}

#[test]
fn attached_members_are_detached_again_while_a_restored_successor_runs() {
    let mut live = Cluster::of(&[1, 3], &[]);
    let key = live.key_of_set(2);
    let mut successor = replace_by_copy(&mut live, &key);
    successor.serve();
    for member in &mut live[1..] {
        member.run_offline("cluster attach").is(0, &[]);
        member.spawn();
    }
    // The last member has no quorum.
    let detached = || live[1..].iter().filter(|member| is_replaced(member));
    eventually(|| detached().count() >= 2);
    assert!(detached().all(|member| put(member, &key, "lost") >= 400));
    eventually(|| has(&live[0], &key, "later"));
}

#[test]
fn an_original_on_a_new_disk_follows_its_restored_successor_or_is_read_only_once_attached() {
    for is_attached in [false, true] {
        let mut live = Cluster::of(&[1, 1], &[]);
        let key = live.key_of_set(2);
        let mut successor = replace_by_copy(&mut live, &key);
        successor.serve();
        live[1].data_dir = clone(&live[1].data_dir, "moved");
        if is_attached {
            attach(&mut live[1]);
            ends_up_read_only(&live[1], &key);
        } else {
            starts_behind(&mut live[1], &successor, &key);
        }
    }
}

/// Regression: it obeyed the flag from before its promotion, and the cluster lost its writes.
#[test]
fn a_successor_does_not_follow_an_attached_original_that_the_cluster_has_not_accepted() {
    for set in [1, 0] {
        let mut live = Live::with(Security::Keys);
        let mut successor = replace_and_attach(&mut live, set);
        let (key, [original, other]) = (&live.keys[set], live.sets.get_disjoint_mut([set, 1 - set]).unwrap());
        // Nothing tells the original of its successor, and nothing accepts it.
        other.kill();
        original.serve();
        successor.set_flags(&["--replica-of", &url(original)]).serve();
        assert_eq!(successor.info("role"), "master");
        other.serve();
        eventually(|| has(other, key, "later") && is_replaced(original));
    }
}

/// Regression: it acknowledged writes as a detached copy, also after `cluster attach` with `--replica-of`.
#[test]
fn a_successor_whose_address_the_original_has_taken_is_read_only_and_obeys_replica_of_once_attached() {
    for set in [1, 0] {
        let mut live = Live::with(Security::Keys);
        let mut successor = replace_and_attach(&mut live, set);
        let (key, [original, other]) = (&live.keys[set], live.sets.get_disjoint_mut([set, 1 - set]).unwrap());
        std::mem::swap(&mut original.at, &mut successor.at);
        original.serve();
        eventually(|| put(other, key, "last") < 300);

        successor.set_flags(&[]).serve();
        ends_up_read_only(&successor, key);
        attach(&mut successor);
        ends_up_read_only(&successor, key);

        successor.set_flags(&["--replica-of", &url(original)]).restart();
        successor.says("has no effect while this server is detached");
        successor.kill();
        successor.run_offline("cluster attach").is(0, &[]);
        successor.serve();
        eventually(|| successor.health().contains("--discard-after"));
        assert!(has(other, key, "last"));
    }
}

/// Regression: it ignored the flag, and took over with its old data.
#[test]
fn an_attached_successor_with_replica_of_refuses_to_start_while_the_original_is_down() {
    let mut live = Live::with(Security::Keys);
    let mut successor = replace_and_attach(&mut live, 1);
    let (key, [other, original]) = (&live.keys[1], live.sets.get_disjoint_mut([0, 1]).unwrap());
    original.serve();
    eventually(|| put(other, key, "last") < 300);
    original.kill();
    successor.run_offline("cluster attach").is(0, &[]);
    successor.refused().is(2, &["leave out --replica-of", "cannot connect"]);
    original.serve();
    successor.serve();
    eventually(|| successor.health().contains("--discard-after"));
    eventually(|| has(other, key, "last"));
}

/// Replaces a set of three by the read replica of its first member, which stores "later" in the key. Both end up stopped.
fn replace_set_by_read_replica(mut live: Cluster) -> (Cluster, Node, String) {
    let key = live.key_of_set(2);
    let mut successor = live.site.start("successor", &["--replica-of", &live[1].url()]);
    eventually(|| put(&live[0], &key, "live") < 300 && has(&successor, &key, "live"));
    live[1..].iter_mut().for_each(Node::kill);
    successor.insist("POST", "/v1/promote", b"");
    eventually(|| put(&live[0], &key, "later") < 300);
    wait_for_end_of_promotion(&successor);
    successor.kill();
    (live, successor, key)
}

/// Regression: it followed them, and the set had no writer.
#[test]
fn an_attached_successor_does_not_follow_old_members_that_the_cluster_has_not_accepted() {
    let (mut live, mut successor, key) = replace_set_by_read_replica(Cluster::of(&[1, 3], &[]));
    successor.run_offline("cluster attach").is(0, &[]);
    // Without the first set, the old members do not learn of their successor.
    live[0].kill();
    live[1].serve();
    successor.refused().is(2, &["leave out --replica-of"]);
    live[2].serve();
    eventually(|| live[1..3].iter().any(|member| member.info("role") == "master"));
    successor.refused().is(2, &["leave out --replica-of", "not a later primary"]);
    live[1..3].iter_mut().for_each(Node::kill);
    live[0].serve();
    successor.set_flags(&[]).serve();
    eventually(|| has(&live[0], &key, "later") && put(&live[0], &key, "last") < 300);
}

/// Sets of these sizes in the term of this hour, which a restored node begins and its slots pass on. A promotion adds only one.
fn in_a_high_term(sizes: &[usize]) -> Cluster {
    let mut live = Cluster::plan(&Site::with(Security::TlsAndKeys), sizes, &[]);
    let mut restored = live.site.start(restore(&live.site.start("source", &[]), ""), &[]);
    restored.stop();
    live[0].data_dir = restored.data_dir.clone();
    live.start()
}

/// Starts two members, and makes the first their primary in a higher term than `successor_term`.
fn elect_beyond(members: &mut [Node], successor_term: u64) {
    members.iter_mut().for_each(Node::serve);
    eventually(|| {
        for member in members.iter().rev() {
            member.take_lead();
            eventually(|| member.info("role") == "master");
        }
        term(&members[0]) > successor_term
    });
}

/// Starts a stopped node once to learn its term.
fn term_of_stopped(node: &mut Node) -> u64 {
    node.serve();
    let term = term(node);
    node.kill();
    term
}

/// Starts a node that cannot tell whether it was replaced.
#[track_caller]
fn starts_fenced(node: &mut Node, key: &str) {
    node.serve();
    assert_eq!(put(node, key, "lost"), 503);
    assert!(node.health().contains(UNCONFIRMED), "{}", node.health());
}

/// Regression: it took their election for a later promotion and followed them, and the set had no writer.
#[test]
fn a_successor_waits_for_the_cluster_if_cut_off_old_members_have_passed_its_term() {
    let (mut live, mut successor, key) = replace_set_by_read_replica(in_a_high_term(&[1, 3]));
    let successor_term = term_of_stopped(&mut successor);
    live[0].kill();
    elect_beyond(&mut live[1..3], successor_term);
    starts_fenced(&mut successor, &key);
    live[0].serve();
    eventually(|| has(&live[0], &key, "later") && put(&live[0], &key, "last") < 300);
}

/// Replaces the second set, whose old members then pass the term of their successor while the first set is down. A former read replica
/// of the successor follows them. Returns the stopped successor, that replica and the key.
fn mislead_replica(live: Cluster) -> (Cluster, Node, Node, String) {
    let (mut live, mut successor, key) = replace_set_by_read_replica(live);
    successor.set_flags(&[]).serve();
    let mut replica = live.site.start("replica", &["--replica-of", &successor.url()]);
    eventually(|| has(&replica, &key, "later"));
    let successor_term = term(&successor);
    successor.kill();
    live[0].kill();
    elect_beyond(&mut live[1..3], successor_term);
    replica.kill();
    replica.lose_disk();
    replica.set_flags(&["--replica-of", &live[1].url()]).serve();
    eventually(|| term(&replica) > successor_term);
    (live, successor, replica, key)
}

/// Regression: it followed them, and the set had no writer.
#[test]
fn a_successor_waits_for_the_cluster_if_its_former_replica_follows_cut_off_old_members() {
    let (mut live, mut successor, _replica, key) = mislead_replica(in_a_high_term(&[1, 3]));
    starts_fenced(&mut successor, &key);
    live[0].serve();
    eventually(|| has(&live[0], &key, "later") && put(&live[0], &key, "last") < 300);

    // The replica still names the old members, which are detached by now.
    successor.restart();
    eventually(|| has(&live[0], &key, "last") && put(&live[0], &key, "again") < 300);
}

/// The data of an older release has no stored sources.
#[test]
fn a_successor_does_not_follow_an_old_member_that_a_replica_without_sources_names() {
    let (mut live, mut successor, mut replica, key) = mislead_replica(in_a_high_term(&[1, 3]));
    live[1..3].iter_mut().for_each(Node::kill);
    replica.kill();
    let role = replica.data_dir.join("ROLE");
    let mut stored: Value = serde_json::from_slice(&fs::read(&role).unwrap()).unwrap();
    stored.as_object_mut().unwrap().remove("sources").unwrap();
    fs::write(&role, stored.to_string()).unwrap();
    replica.serve();
    live[0].serve();
    successor.serve();
    eventually(|| has(&live[0], &key, "later") && put(&live[0], &key, "last") < 300);
}

/// Regression: it followed them, because their map had no other set.
#[test]
fn a_successor_does_not_follow_old_members_from_before_its_cluster() {
    let mut live = in_a_high_term(&[3]);
    let mut successor = live.site.start("successor", &["--replica-of", &live[0].url()]);
    eventually(|| put(&live[0], "key", "live") < 300 && has(&successor, "key", "live"));
    live.iter_mut().for_each(Node::kill);
    successor.insist("POST", "/v1/promote", b"");
    let second = live.site.start("second", &["--join", &successor.url()]);
    successor.wait_status("the moves", |status| status["cluster"]["sets"][1]["slots"] == 8192);
    let (key, successor_term) = (store_own_key(&successor), term(&successor));
    successor.kill();
    elect_beyond(&mut live[..2], successor_term);
    successor.serve();
    assert_eq!(successor.info("role"), "master");
    eventually(|| has(&second, &key, "live") && put(&second, &key, "last") < 300);
}

#[test]
fn an_original_becomes_a_replica_if_only_the_end_of_its_chain_knows_of_a_promotion() {
    let Live { sets: [mut first, mut original], keys: [_, key], site } = Live::start();
    let mut successor = site.start("successor", &["--replica-of", &url(&original)]);
    let mut middle = site.start("middle", &["--replica-of", &url(&successor)]);
    let end = site.start("end", &["--replica-of", &url(&middle)]);
    eventually(|| fs::read_to_string(original.data_dir.join("ROLE")).unwrap().contains(&url(&end)));
    let old_term = term(&original);
    eventually(|| term(&end) == old_term);
    original.kill();
    site.run(&format!("promote --force {}", url(&successor))).is(0, &[]);
    eventually(|| {
        term(&end) > old_term && end.json("/v1/log/status")["head"] == format!(":{}", successor.http.port())
    });
    [&mut first, &mut successor, &mut middle].into_iter().for_each(Node::kill);
    // It follows the successor, or the middle node once the last one has noticed that this is gone.
    original.serve();
    assert_eq!(original.info("role"), "slave");
    assert!(put(&original, &key, "lost") >= 400);
}

/// Regression: it acknowledged writes that the cluster never got.
#[test]
fn a_former_successor_takes_no_write_beside_a_cut_off_set_that_the_cluster_has_gone_back_to() {
    let (mut live, mut successor, key) = replace_set_by_read_replica(in_a_high_term(&[1, 3]));
    let successor_term = term_of_stopped(&mut successor);
    for member in &live[1..] {
        member.run_offline("cluster attach").is(0, &[]);
    }
    live[3].serve();
    elect_beyond(&mut live[1..3], successor_term);
    eventually(|| put(&live[0], &key, "last") < 300);
    live.iter_mut().for_each(Node::kill);

    live[1].serve();
    starts_fenced(&mut successor, &key);
    live[1].kill();
    assert_eq!(put(&successor, &key, "lost"), 503);
    live.iter_mut().for_each(Node::serve);
    eventually(|| has(&live[0], &key, "last") && successor.info("role") == "slave");
}

/// Regression: after its restart it no longer called them, so no node reported the writes that they lost.
#[test]
fn a_restarted_successor_reports_cut_off_old_members_that_take_writes() {
    let cluster = Cluster::plan(&Site::with(Security::TlsAndKeys), &[1, 3], &[]).start();
    let (mut live, mut successor, key) = replace_set_by_read_replica(cluster);
    live[0].kill();
    successor.serve();
    // Without the member that it has followed.
    live[2..].iter_mut().for_each(Node::serve);
    eventually(|| put(&live[2], &key, "lost") < 300);
    eventually(|| successor.health().contains("another server takes writes"));
    live[0].serve();
    eventually(|| !successor.health().contains("another server takes writes"));
    assert!(has(&live[0], &key, "later"));
}

/// Regression: both said that writes would be lost, and advised to stop either of them.
#[test]
fn a_fenced_old_member_and_its_successor_report_no_second_writer() {
    let mut live = Cluster::plan(&Site::with(Security::TlsAndKeys), &[1, 3], &[]).start();
    let key = live.key_of_set(2);
    let successor = live.site.start("successor", &["--replica-of", &live[1].url()]);
    eventually(|| put(&live[0], &key, "live") < 300 && has(&successor, &key, "live"));
    live[1..].iter_mut().for_each(Node::kill);
    successor.insist("POST", "/v1/promote", b"");
    eventually(|| put(&live[0], &key, "later") < 300);

    live[1].serve();
    successor.says("the old primary does not step down");
    assert!(!successor.health().contains("two servers take writes"), "{}", successor.health());
    eventually(|| {
        live[1].health().contains(REPLACED) && !live[1].health().contains("two servers take writes")
    });
}

/// No other set is left that could confirm it.
#[test]
fn a_promoted_node_obeys_replica_of_the_last_set_of_a_cluster_in_a_later_term() {
    let mut live = in_a_high_term(&[3, 1]);
    live[3].kill();
    eventually(|| live[0].run("cluster forget 2 --accept-data-loss").code == Some(0));
    let mut promoted = live.site.start("promoted", &["--replica-of", &live[0].url()]);
    eventually(|| put(&live[0], "key", "live") < 300 && has(&promoted, "key", "live"));
    live[..3].iter_mut().for_each(Node::kill);
    promoted.insist("POST", "/v1/promote", b"");
    let promoted_term = term(&promoted);
    promoted.kill();
    elect_beyond(&mut live[..2], promoted_term);
    promoted.serve();
    assert_eq!(promoted.info("role"), "slave");
}

/// Regression: it became a replica of that node for good.
#[test]
fn an_attached_successor_does_not_follow_other_data_at_the_address_of_its_old_primary() {
    let site = Site::new();
    let mut primary = site.start("primary", &[]);
    let mut successor = site.start("successor", &["--replica-of", &url(&primary)]);
    successor.insist("POST", "/v1/promote", b"");
    wait_for_end_of_promotion(&successor);
    primary.kill();
    successor.kill();
    let mut other = site.node("other", &[]);
    other.at = primary.at;
    other.serve();
    successor.run_offline("cluster attach").is(0, &[]);
    successor.refused().is(2, &["leave out --replica-of"]);
}

/// Regression: it ignored the flag, because the old set was in a lower term.
#[test]
fn an_attached_successor_needs_an_empty_directory_to_follow_the_set_that_the_cluster_has_gone_back_to() {
    let (mut live, mut successor, key) = replace_set_by_read_replica(Cluster::of(&[1, 3], &[]));
    for member in &mut live[1..] {
        member.run_offline("cluster attach").is(0, &[]);
        member.spawn();
    }
    live[1..].iter_mut().for_each(Node::wait_serving);
    eventually(|| put(&live[0], &key, "last") < 300);
    successor.run_offline("cluster attach").is(0, &[]);
    successor.refused().is(2, &["use an empty directory"]);
    successor.lose_disk();
    successor.serve();
    eventually(|| has(&successor, &key, "last"));
}

/// Regression: it looked only for a successor at other addresses, and took over at the next outage of this one.
#[test]
fn an_attached_original_is_detached_again_while_a_successor_runs_at_its_old_address() {
    let mut live = Cluster::of(&[1, 1], &[]);
    let key = live.key_of_set(2);
    let mut successor = live.site.node(restore(&live[1], ""), &[]);
    live[1].kill();
    std::mem::swap(&mut live[1].at, &mut successor.at);
    attach(&mut successor);
    eventually(|| put(&live[0], &key, "later") < 300);
    // The original does not see its successor at its startup, and nothing accepts it.
    successor.kill();
    live[0].kill();
    attach(&mut live[1]);
    successor.serve();
    live[0].serve();
    ends_up_read_only(&live[1], &key);
    eventually(|| has(&live[0], &key, "later"));
}

/// Regression: each startup waited ten seconds for its own answer.
#[test]
fn a_primary_at_the_address_of_its_replica_does_not_ask_itself() {
    budget::reserve(2);
    let site = Site::new();
    let mut primary = site.start("primary", &[]);
    let key = store_own_key(&primary);
    let mut replica = site.start("replica", &["--replica-of", &url(&primary)]);
    eventually(|| has(&replica, &key, "live"));
    replica.kill();
    primary.kill();
    assert!(fs::read_to_string(primary.data_dir.join("ROLE")).unwrap().contains(&replica.http.to_string()));
    primary.at = replica.at;
    primary.serve();
    assert!(!primary.output().contains("cannot ask"), "{}", primary.output());
}
