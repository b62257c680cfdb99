//! Flags and ACL files that differ between nodes, or from the stored users.

use super::{expect_logins, insist, site, try_login, wait_login, wait_refusal, write_users};
use crate::support::{Cluster, Security, budget, security::ADMIN_KEY, wait::wait_for};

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
