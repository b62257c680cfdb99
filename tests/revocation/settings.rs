//! Flags and ACL files that differ between nodes, or from the stored users.

use std::fs;

use super::{ask, expect_logins, insist, site, try_login, wait_login, wait_refusal, write_users};
use crate::support::{
    Cluster, Node, Security, budget,
    security::ADMIN_KEY,
    wait::{eventually, rounds, wait_for},
    wire::{Value, ValueExt},
};

/// Starts the nodes with these flags, and kills them all as soon as one has acknowledged a write. Restarts them without flags.
fn lose_flags_after_first_write(set: &mut Cluster, flags: &[&str], login: &str) {
    set.iter_mut().for_each(|node| node.set_flags(flags).spawn());
    set.iter_mut().for_each(Node::wait_serving);
    let mut clients = Vec::from_iter(set.iter().map(|node| wait_login(node, login)));
    let write = format!("SET written {login}");
    // Without a pause: the write must arrive just after the election.
    rounds("the first write").find(|round| ask(&mut clients[round % 3], &write).is_ok());
    set.iter_mut().for_each(Node::kill);
    set.iter_mut().for_each(|node| node.set_flags(&[]).spawn());
    set.iter_mut().for_each(Node::wait_serving);
}

#[test]
fn a_set_has_stored_the_password_of_its_flags_when_it_acknowledges_the_first_write() {
    let mut set = Cluster::plan(&site(Security::Plain), &[3], &[]);
    for (password, revoked) in [("one", &[""][..]), ("two", &["", "one"])] {
        lose_flags_after_first_write(&mut set, &[&format!("--requirepass={password}")], password);
        set.iter().for_each(|node| revoked.iter().for_each(|login| wait_refusal(node, login)));
        let primary = insist(&set, password, "SET probe 1");
        assert_eq!(wait_login(&set[primary], password).say("GET written").text(), password);
        set.iter_mut().for_each(Node::kill);
    }
}

#[test]
fn a_set_that_was_written_with_an_operators_key_stays_closed_without_the_flag() {
    let site = site(Security::Plain);
    fs::write(site.path("admin-key"), ADMIN_KEY).unwrap();
    let mut set = Cluster::plan(&site, &[3], &[]);
    lose_flags_after_first_write(&mut set, &["--admin-key-file=admin-key"], ADMIN_KEY);
    for node in set.iter() {
        wait_refusal(node, "");
        assert_eq!(node.request("GET", "/v1/keys/written", b"").status, 401);
        eventually(|| node.health().contains("this node serves no client"));
    }
    // The way to open it again.
    set[0].set_flags(&["--insecure-no-auth"]).restart();
    assert_eq!(set[0].insist("GET", "/v1/keys/written", b"").body, ADMIN_KEY.as_bytes());
}

#[test]
fn a_write_in_the_pipeline_of_a_promotion_follows_the_mark_of_the_operators_key() {
    budget::reserve(2);
    let site = site(Security::Plain);
    fs::write(site.path("admin-key"), ADMIN_KEY).unwrap();
    let mut primary = site.start("primary", &[]);
    let mut replica = primary.start_replica(&["--admin-key-file=admin-key"]);
    assert_eq!(primary.say("SET copied 1"), "+OK");
    let mut client = wait_login(&replica, ADMIN_KEY);
    eventually(|| ask(&mut client, "GET copied").is_ok_and(|value| value == Value::Bulk("1".into())));
    primary.stop();
    client.send("REPLICAOF NO ONE\r\nSET written 1\r\n");
    assert_eq!([client.next().text(), client.next().text()], ["OK"; 2]);
    replica.kill();
    replica.set_flags(&[]).serve();
    assert_eq!(replica.request("GET", "/v1/keys/written", b"").status, 401);
}

#[test]
fn an_operators_key_that_recovers_a_lost_password_does_not_close_the_set_for_good() {
    let site = site(Security::Plain);
    fs::write(site.path("admin-key"), ADMIN_KEY).unwrap();
    let mut set = Cluster::plan(&site, &[3], &["--requirepass=lost"]).start();
    expect_logins(&set, &["default lost"], &[""]);
    set.iter_mut().for_each(|node| node.set_flags(&["--admin-key-file=admin-key"]).restart());
    insist(&set, &format!("operator {ADMIN_KEY}"), "CONFIG SET requirepass new");
    insist(&set, "new", "SET written 1");
    set.iter_mut().for_each(|node| node.set_flags(&[]).restart());
    insist(&set, "new", "CONFIG SET requirepass ''");
    expect_logins(&set, &[""], &[]);
}

#[test]
fn a_set_keeps_its_password_without_the_flag_and_a_member_with_the_flag_closes_it_again() {
    let mut set = Cluster::plan(&site(Security::Plain), &[3], &["--requirepass=one"]).start();
    expect_logins(&set, &["default one"], &[""]);
    set[0].set_flags(&[]).restart();
    expect_logins(&set, &["default one"], &[""]);
    assert!(set.iter().all(|node| node.request("GET", "/v1/keys/a", b"").status == 401));

    insist(&set, "one", "CONFIG SET requirepass two");
    set[1].set_flags(&[]).restart();
    expect_logins(&set, &["default two"], &["", "one"]);

    insist(&set, "two", "CONFIG SET requirepass ''");
    expect_logins(&set, &[""], &[]);
    set[2].restart();
    assert!(try_login(&set[2], "").is_err());
    expect_logins(&set, &["default one"], &["", "two"]);
}

#[test]
fn a_member_that_was_down_through_two_edits_does_not_restore_the_password_of_the_first() {
    let mut set = Cluster::plan(&site(Security::Plain), &[3], &["--requirepass=one"]).start();
    expect_logins(&set, &["default one"], &[""]);
    set[2].kill();
    for password in ["two", "three"] {
        set[0].set_flags(&[&format!("--requirepass={password}")]).restart();
        expect_logins(&set[..2], &[&format!("default {password}")], &["one"]);
    }
    set[2].set_flags(&["--requirepass=two"]).serve();
    set[2].says("differ from this node's settings");
    expect_logins(&set, &["default three"], &["one", "two"]);
}

#[test]
fn a_member_with_an_unchanged_or_forgotten_file_changes_no_user() {
    let mut set = Cluster::plan(&site(Security::Keys), &[3], &[]);
    set.iter_mut().for_each(|node| write_users(node, &["kept >pw", "gone >pw"]));
    let mut set = set.start();
    expect_logins(&set, &["kept pw", "gone pw"], &[]);
    write_users(&mut set[0], &["kept >pw"]);
    insist(&set[..1], ADMIN_KEY, "ACL LOAD");
    let flags = set[1].flags.clone();
    for flags in [flags.clone(), vec![], flags] {
        set[1].flags = flags;
        set[1].restart();
        set[1].says("differ from this node's settings");
        expect_logins(&set, &["kept pw"], &["gone pw"]);
    }
}

#[test]
fn a_replica_drops_a_user_of_its_file_with_its_primary_and_a_promotion_does_not_restore_it() {
    budget::reserve(2);
    let mut primary = site(Security::Keys).node("primary", &[]);
    write_users(&mut primary, &["kept >pw", "gone >pw"]);
    primary.serve();
    let replica = primary.start_replica(&["--aclfile=primary.acl"]);
    replica.wait_ready();
    wait_login(&replica, "gone pw");
    write_users(&mut primary, &["kept >other", "gone >pw", "late >pw"]);
    assert_eq!([primary.say("ACL LOAD"), replica.say("ACL LOAD")], ["+OK"; 2]);
    write_users(&mut primary, &["kept >pw"]);
    assert_eq!(primary.say("ACL LOAD"), "+OK");
    wait_refusal(&replica, "gone pw");

    wait_for("the promotion", || replica.site.run(&format!("promote {}", replica.url())).ok());
    expect_logins(&[replica], &["kept pw"], &["gone pw", "late pw", "kept other"]);
    assert!(try_login(&primary, "gone pw").is_err());
}
