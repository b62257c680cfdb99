//! Users and passwords on one node. `.ci/run switch` compares their rules with those of Valkey.

use super::{Connection, ask, request_as, run_as};
use crate::support::{
    Node, Security, Site,
    client::is_closed,
    ports::free_address,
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
fn guesses_of_one_password_do_not_lock_out_another_user() {
    let server = Node::start(&["--requirepass", "pw"]);
    let mut client = server.connect();
    rounds("the lockout")
        .find(|guess| ask(&mut client, &format!("AUTH shop {guess}")).contains("too many wrong"));
    expect(&mut client, "AUTH pw => OK");
}

#[test]
fn a_client_that_repeats_an_outdated_secret_locks_out_no_other() {
    let server = Site::with(Security::Keys).start("data", &["--requirepass", "pw"]);
    let mut client = server.connect_with(None).unwrap();
    let mut outdated = server.client().with_key(Some("old"));
    for _ in 0..100 {
        expect(&mut client, "AUTH old => WRONGPASS\nAUTH pw => OK");
        assert_eq!(outdated.ask("GET", "/stats", &[], b"").unwrap().status, 401);
    }
    assert_eq!(server.request("GET", "/stats", b"").status, 200);
}

#[test]
fn the_audit_log_names_the_caller_and_the_affected_users() {
    let server = Node::start(&["--log-level", "error"]);
    expect(
        &mut server.connect(),
        "ACL SETUSER ada on >pw +@all => OK\nACL SETUSER first => OK\nACL SETUSER other => OK\nAUTH ada pw => OK
         CONFIG SET requirepass x => OK\nACL DELUSER first absent other => 2\nCONFIG SET protected-mode no => OK",
    );
    for line in [
        r#""users":"default","deleted":"""#,
        r#""deleted":"first other""#,
        r#""parameters":"protected-mode""#,
    ] {
        server.says(&format!(r#"{line},"by":"ada""#));
    }
}

#[test]
fn a_deleted_user_neither_keeps_waiting_for_replicas_nor_finishes_its_transaction() {
    let server = Node::start(&[]);
    let [mut waiting, mut shop] = [(); 2].map(|()| server.connect());
    expect(&mut shop, "ACL SETUSER shop on >pw +@all => OK\nAUTH shop pw => OK");
    expect(&mut waiting, "AUTH shop pw => OK");
    waiting.send("WAIT 1 0\r\n");
    eventually(|| server.say("CLIENT LIST").contains("cmd=wait"));
    expect(&mut shop, "MULTI => OK\nACL DELUSER shop => QUEUED\nACL SETUSER heir => QUEUED\nEXEC => NOPERM");
    assert!(is_closed(&mut waiting) && is_closed(&mut shop));
    assert!(!server.say("ACL USERS").contains("heir"));
}
