//! The users of flags and files on one node, across restarts and beyond the room for users.

#![expect(clippy::disallowed_methods, reason = "it writes settings for a real process")]

use std::fs;

use super::users::expect;
use crate::support::{Node, Site, client::is_closed, security::ADMIN_KEY, wait::eventually};

/// Starts or restarts a node with this ACL file.
fn start_with(node: &mut Node, users: &str) {
    fs::write(node.site.path("users.acl"), users).unwrap();
    node.set_flags(&["--aclfile", "users.acl"]).restart();
}

fn tenants(numbers: impl Iterator<Item = usize>) -> String {
    numbers.map(|n| format!("user u{n} on >p ~t{n}:* +@read +@write\n")).collect()
}

#[test]
fn a_removed_flag_opens_a_node_only_if_its_password_was_current() {
    let mut node = Node::start(&["--requirepass", "one"]);
    node.set_flags(&[]).restart();
    expect(&mut node.connect(), "PING => PONG");
    node.says("need no password now");
    node.set_flags(&["--requirepass", "one"]).restart();
    expect(&mut node.connect(), "AUTH one => OK\nCONFIG SET requirepass two => OK");
    node.set_flags(&[]).restart();
    expect(&mut node.connect(), "PING => NOAUTH\nAUTH one => WRONGPASS\nAUTH two => OK");
    node.says("stays in effect");
}

#[test]
fn a_node_that_is_given_a_password_asks_for_it_after_a_command_has_opened_it() {
    let mut node = Node::start(&["--requirepass", "one"]);
    expect(
        &mut node.connect(),
        "AUTH one => OK\nCONFIG SET requirepass  => OK\nRESET => RESET\nPING => PONG",
    );
    node.restart();
    expect(&mut node.connect(), "PING => NOAUTH\nAUTH one => OK");
}

#[test]
fn an_unrelated_edit_undoes_no_revocation() {
    let mut node = Node::new(&[]);
    start_with(&mut node, "user shop on >one ~* +@all\nuser ann on >one");
    expect(&mut node.connect(), "ACL SETUSER shop resetpass >two => OK\nACL SETUSER ann off => OK");
    start_with(&mut node, "user shop on >one ~* +@all -keys\nuser ann on >two");
    expect(
        &mut node.connect(),
        "AUTH shop one => WRONGPASS\nAUTH ann two => WRONGPASS\nAUTH shop two => OK\nKEYS * => NOPERM",
    );
    node.says("differ from this node's settings");
}

#[test]
fn acl_load_keeps_a_password_that_the_file_does_not_define() {
    let mut node = Node::new(&[]).with_variables(&[("EMBERKEEP_REQUIREPASS", "one")]);
    start_with(&mut node, "user shop on >one");
    expect(
        &mut node.connect(),
        "AUTH one => OK\nCONFIG SET requirepass two => OK\nACL DELUSER shop => 1\nACL LOAD => OK
         AUTH one => WRONGPASS\nAUTH two => OK\nAUTH shop one => OK",
    );
    expect(
        &mut node.connect(),
        "AUTH two => OK\nCONFIG SET requirepass  => OK\nACL LOAD => OK\nRESET => RESET\nPING => PONG",
    );
}

#[test]
fn a_node_with_a_damaged_record_adopts_the_stored_users() {
    let mut node = Node::start(&["--requirepass", "one"]);
    fs::write(node.data_dir.join("exports/.applied-users"), "{\"def").unwrap();
    node.set_flags(&[]).restart();
    expect(&mut node.connect(), "PING => NOAUTH\nAUTH one => OK");
    node.says("adopts the stored users");
}

const REVOKE: &str = "ACL SETUSER u2 off => OK\nACL SETUSER u3 resetpass >new -get => OK\nACL SETUSER u5 off resetkeys ~t5:a ~t5:b => OK\nCONFIG SET requirepass pw => OK\nACL DELUSER u1 => 1";
const REVOKED: &str = "PING => NOAUTH\nAUTH u1 p => WRONGPASS\nAUTH u2 p => WRONGPASS\nAUTH u3 p => WRONGPASS\nAUTH u3 new => OK\nAUTH u499 p => OK";

#[test]
fn five_hundred_users_are_stored_and_can_be_revoked_when_no_more_fit() {
    let mut node = Node::new(&[]);
    start_with(&mut node, &tenants(1..=500));
    assert!(!node.health().contains("apply only here"));
    let mut admin = node.connect();
    let refusal =
        (0..100).map(|n| admin.say(&format!("ACL SETUSER more{n}")).to_string()).find(|reply| reply != "+OK");
    assert!(refusal.unwrap().contains("max=96256"));
    expect(&mut admin, REVOKE);
    node.restart();
    expect(&mut node.connect(), REVOKED);
    fs::write(node.site.path("users.acl"), tenants(1..=600)).unwrap();
    expect(&mut node.connect(), "AUTH pw => OK\nACL LOAD => max=96256");
    fs::write(node.site.path("users.acl"), tenants(5..=504)).unwrap();
    expect(&mut node.connect(), "AUTH pw => OK\nACL LOAD => OK\nAUTH u4 p => WRONGPASS\nAUTH u504 p => OK");
    assert!(!node.health().contains("apply only here"));
}

/// Release 0.2.0 started with such a file.
#[test]
fn the_users_of_a_file_that_does_not_fit_log_in_and_can_be_revoked() {
    let mut node = Node::new(&[]);
    start_with(&mut node, &tenants(1..=4500));
    eventually(|| node.health().contains("apply only here"));
    let [mut admin, mut gone, mut kept] = [(); 3].map(|()| node.connect());
    expect(&mut gone, "AUTH u1 p => OK");
    expect(&mut kept, "AUTH u5 p => OK");
    expect(&mut admin, REVOKE);
    assert!(is_closed(&mut gone));
    expect(&mut kept, "SET t5:a 1 => OK");
    // The full digests of these users do not fit.
    expect(
        &mut admin,
        &format!("ACL DELUSER{} => 3800", String::from_iter((701..=4500).map(|n| format!(" u{n}")))),
    );
    node.restart();
    expect(&mut node.connect(), &format!("{REVOKED}\nAUTH u701 p => WRONGPASS"));
    fs::write(node.site.path("users.acl"), tenants(5..=800)).unwrap();
    expect(&mut node.connect(), "AUTH pw => OK\nACL LOAD => OK\nAUTH u4 p => WRONGPASS\nAUTH u701 p => OK");
}

#[test]
fn a_restart_takes_what_has_changed_in_the_settings_and_keeps_other_changes() {
    let site = Site::new();
    let file = site.path("users.acl");
    let start = |users: &str, password: &str| {
        fs::write(&file, users).unwrap();
        let variables = [("EMBERKEEP_REQUIREPASS", password), ("EMBERKEEP_ADMIN_KEY", ADMIN_KEY)];
        let mut node = site.node("data", &["--aclfile", "users.acl"]).with_variables(&variables);
        node.serve();
        node
    };
    let first = "AUTH one => OK\nACL SETUSER a <a >rotated => OK\nACL SETUSER later on >l => OK";
    expect(&mut start("user a on >a\r\nuser b on >b >old\nuser c on >c\n", "one").connect(), first);
    let second = "PING => NOAUTH\nAUTH one => WRONGPASS\nAUTH a a => WRONGPASS\nAUTH b old => WRONGPASS\nAUTH c c => WRONGPASS
                  AUTH a rotated => OK\nAUTH b b => OK\nAUTH later l => OK";
    expect(&mut start("user a on >a\nuser b on >b\n", "").connect(), second);
    expect(&mut site.start("data", &[]).connect(), "AUTH b b => WRONGPASS\nAUTH later l => OK");

    for line in ["a on >s3cret <s3cret2", ">s3cret wrong", "a +get>s3cret", "a > -s3cret"] {
        fs::write(&file, format!("\nuser {line}\n")).unwrap();
        let refusal = site.run("config check --aclfile users.acl").err;
        assert!(refusal.contains("users.acl:2") && !refusal.contains("s3cret"), "{refusal}");
    }
    assert!(!site.run("config show --requirepass s3cret").is(0, &[]).text().contains("s3cret"));
}
