//! Users and passwords on one node. `.ci/run switch` compares their rules with those of Valkey.

#![expect(clippy::disallowed_methods, reason = "it writes settings for a real process")]

use std::fs;

use super::{Connection, ask, request_as, run_as};
use crate::support::{
    Node, Site,
    client::is_closed,
    ports::free_address,
    security::ADMIN_KEY,
    wait::{eventually, rounds},
};

/// Runs lines of the form `command => a part of its reply`.
#[track_caller]
pub fn expect(connection: &mut Connection, script: &str) {
    for (line, wanted) in script.lines().map(|line| line.trim().split_once(" => ").unwrap()) {
        let reply = ask(connection, line);
        assert!(reply.contains(wanted), "{line}: {reply}");
    }
}

#[test]
fn a_password_closes_every_port_survives_a_kill_and_is_shown_nowhere() {
    let mut server = Node::start(&["--insecure-no-auth", "--log-level", "trace"]);
    let mut early = server.connect();
    expect(&mut early, "CONFIG SET slowlog-log-slower-than 0 requirepass s3cret => OK\nSET k v => OK");
    expect(
        &mut server.connect(),
        "GET k => NOAUTH\nHELLO 3 => NOAUTH\nAUTH s3cre => WRONGPASS\nAUTH s3cret => OK\nGET k => v\nRESET => RESET\nGET k => NOAUTH",
    );
    let shown =
        ["SLOWLOG GET -1", "CONFIG GET *", "ACL LOG", "ACL LIST"].map(|line| ask(&mut early, line)).concat();
    server.kill();
    assert!(!(shown + &server.output()).contains("s3cre"));

    server.set_flags(&["--insecure-no-auth"]).serve();
    for (target, key) in [("/v1/keys/k", None), ("/v1/keys/k", Some("s3cret")), ("/v1/log/status", None)] {
        assert_eq!(request_as(&server, key, "GET", target, b"").status, 401, "{target}");
    }
    expect(
        &mut server.connect(),
        "GET k => NOAUTH\nAUTH default s3cret => OK\nCONFIG SET requirepass  => OK",
    );
    assert_eq!(server.request("GET", "/v1/keys/k", b"").status, 200);
}

#[test]
fn changed_rules_apply_to_open_connections_queued_commands_and_subscriptions() {
    let server = Node::start(&[]);
    let [mut admin, mut shop, mut listener] = [(); 3].map(|()| server.connect());
    expect(
        &mut admin,
        "ACL SETUSER shop on >pw ~a:* %R~b:* &news +@all -@dangerous => OK\nACL SETUSER shop ~* -flushal => Unknown command",
    );
    expect(&mut listener, "AUTH shop pw => OK\nSUBSCRIBE other => NOPERM\nSUBSCRIBE news => subscribe");
    expect(
        &mut shop,
        "AUTH shop pw => OK
         GET c => NOPERM No permissions to access a key
         SET b:1 v => NOPERM
         KEYS * => NOPERM User shop has no permissions to run the 'keys' command
         EVAL return(redis.call('get','c')) 0 => ACL failure in script
         IMPORT STATUS => NOPERM
         MULTI => OK
         SET a:1 v => QUEUED",
    );
    expect(
        &mut admin,
        "MULTI => OK\nACL SETUSER shop -set resetchannels => QUEUED\nPUBLISH news secret => QUEUED\nEXEC => OK\nACL LOG => lua",
    );
    assert!(is_closed(&mut listener));
    expect(&mut shop, "EXEC => NOPERM\nEXISTS a:1 => 0");
    expect(&mut admin, "ACL DELUSER shop nobody => 1\nACL SETUSER shop on nopass ~* +@all => OK");
    assert!(is_closed(&mut shop));
}

#[test]
fn the_first_api_key_turns_default_off_and_only_an_admin_key_manages_users() {
    let server = Node::start(&[]);
    let mut early = server.connect();
    expect(&mut early, "ACL SETUSER default on nopass => OK");
    let add = |role, by: &str| {
        let output = run_as(&server, by, &format!("key add --name {role} --role {role}")).is(0, &[]).text();
        output.split_whitespace().find(|word| word.starts_with("ek_")).unwrap().to_owned()
    };
    let admin = add("admin", "");
    expect(
        &mut early,
        &format!(
            "PING => NOAUTH\nAUTH default any => WRONGPASS\nAUTH {} => OK\nACL WHOAMI => write",
            add("write", &admin)
        ),
    );
    for line in [
        "SHUTDOWN",
        &format!("MIGRATE 127.0.0.1 {} k 0 1", free_address().port()),
        "ACL SETUSER x",
        "ACL DELUSER x",
        "ACL GETUSER admin",
        "ACL LOG",
        "ACL DRYRUN admin PING",
        "IMPORT BEGIN",
    ] {
        expect(&mut early, &format!("{line} => NOPERM"));
    }
    expect(
        &mut early,
        &format!(
            "AUTH {admin} => OK\nACL SETUSER write +@all => is an API key\nACL SETUSER default on -@all +ping => OK"
        ),
    );
    expect(&mut server.connect(), "PING => PONG\nGET k => NOPERM");
    assert_eq!(server.request("GET", "/v1/keys/k", b"").status, 401);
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

    fs::write(&file, "\nuser a on >s3cret <s3cret2\n").unwrap();
    let refusal = site.run("config check --aclfile users.acl").err;
    assert!(refusal.contains("users.acl:2") && !refusal.contains("s3cret"), "{refusal}");
    assert!(!site.run("config show --requirepass s3cret").is(0, &[]).text().contains("s3cret"));
}

#[test]
fn on_an_older_format_the_password_of_the_settings_holds_and_health_says_that_it_is_not_stored() {
    let server = Node::start(&["--format-version", "2", "--requirepass", "pw"]);
    expect(
        &mut server.connect(),
        "PING => NOAUTH\nAUTH pw => OK\nACL SETUSER shop => cluster upgrade --to 3",
    );
    eventually(|| server.health().contains("apply only here"));
}

#[test]
fn guesses_of_one_password_do_not_lock_out_another_user() {
    let server = Node::start(&["--requirepass", "pw"]);
    let mut client = server.connect();
    rounds("the lockout").find(|_| ask(&mut client, "AUTH shop stale").contains("too many wrong"));
    expect(&mut client, "AUTH pw => OK");
}
