//! Nodes that have not learned of a revocation yet, and what happens to their clients when they do.

use std::{slice, thread};

use super::{ALL_RIGHTS, add_key, ask, insist, plan_set, site, try_login, wait_login, wait_refusal};
use crate::support::{
    Cluster, Node, ReplyExt, Security, budget,
    client::{Connection, rest},
    endpoint::ONE,
    relays::{Cut, Relays},
    security::ADMIN_KEY,
    wait::{TIMEOUT, eventually, wait_for},
};

/// Starts a set with the user `app`. Returns its primary and a follower too.
fn start_set(security: Security) -> (Cluster, Relays, usize, usize) {
    let (set, relays) = plan_set(security, &[]);
    let set = set.start();
    insist(&set, security.admin_key().unwrap_or(""), &format!("ACL SETUSER app on >one {ALL_RIGHTS}"));
    set.iter().for_each(|node| drop(wait_login(node, "app one")));
    let primary = set.primary();
    (set, relays, primary, (primary + 1) % 3)
}

/// Logs in on a node that is cut off, and requires that this login is useless once the node has the current password.
fn expect_old_login_to_end(node: &Node, relays: &Relays, old: &str, current: &str) {
    let clients = ["GET a", "DBSIZE", "ACL SETUSER new on"].map(|line| (try_login(node, old), line));
    relays.reconnect();
    insist(slice::from_ref(node), current, "GET a");
    for (client, line) in clients {
        let reply = client.and_then(|mut client| ask(&mut client, line));
        assert!(reply.is_err(), "{line}: {reply:?}");
    }
}

/// Starts a node with `megabytes` of data and replaces its password. Plans another one that names it in `flag`.
fn plan_copy(flag: &str, megabytes: usize) -> (Node, Node, Relays) {
    budget::reserve(2);
    let (site, mut relays) = (site(Security::Plain), Relays::default());
    let [mut first, mut new] =
        ["first", "new"].map(|name| site.node(name, &["--requirepass=one", "--compress=none"]));
    relays.add(slice::from_mut(&mut first));
    first.serve();
    let (mut client, value) = (wait_login(&first, "one"), "x".repeat(1 << 20));
    (0..megabytes).for_each(|_| assert!(!client.run(&["SET", "filler", &value]).is_error()));
    ask(&mut client, "CONFIG SET requirepass two").unwrap();
    new.flags.push(format!("{flag}={}", relays.url(&first)));
    (first, new, relays)
}

#[test]
fn a_login_with_a_replaced_password_ends_on_a_new_replica() {
    // A new replica starts only when it reaches its primary. The data delays the new password until the cut.
    let (mut first, mut new, relays) = plan_copy("--replica-of", 32);
    new.serve();
    relays.cut(&mut first, Cut::Incoming);
    expect_old_login_to_end(&new, &relays, "one", "two");
}

#[test]
fn a_login_with_a_replaced_password_ends_on_a_joining_set() {
    let (mut first, mut new, relays) = plan_copy("--join", 0);
    relays.cut(&mut first, Cut::Incoming);
    new.serve();
    expect_old_login_to_end(&new, &relays, "one", "two");
}

#[test]
fn a_new_password_ends_a_later_login_on_a_follower_but_not_an_established_one() {
    let (mut set, relays, primary, follower) = start_set(Security::Keys);
    let mut established = wait_login(&set[follower], "app one");
    // The removal of a password waits until the primary has confirmed the login of its caller.
    for line in ["ACL SETUSER other >old", "ACL SETUSER other resetpass"] {
        wait_for(line, || ask(&mut established, line));
    }
    relays.cut(&mut set[follower], Cut::Incoming);
    assert_eq!(set[primary].say("ACL SETUSER app resetpass >two"), "+OK");
    expect_old_login_to_end(&set[follower], &relays, "app one", "app two");
    for line in ["GET a", "ACL SETUSER new on"] {
        wait_for(line, || ask(&mut established, line));
    }
}

/// Revokes a login while a follower lags, and then uses it there. The reply may be an error although the change was made.
fn expect_no_change(security: Security, grant: fn(&Node) -> String, revoke: fn(&Node)) {
    let (mut set, relays, primary, follower) = start_set(security);
    let (login, mut operator) = (grant(&set[primary]), set[primary].connect());
    wait_login(&set[follower], &login);
    relays.cut(&mut set[follower], Cut::Incoming);
    revoke(&set[primary]);
    let mut state =
        || ["ACL USERS", "CONFIG GET notify-keyspace-events"].map(|line| operator.say(line).to_string());
    let (before, node, login) = (state(), &set[follower], &login);
    thread::scope(|scope| {
        for line in ["ACL SETUSER new on >pw +@all", "CONFIG SET notify-keyspace-events Eg"] {
            let client = try_login(node, login);
            scope.spawn(move || ask(&mut *client?, line));
        }
    });
    relays.reconnect();
    wait_refusal(node, login);
    assert_eq!(state(), before);
}

fn revoke_key(node: &Node) {
    node.request("DELETE", "/v1/api-keys/shop", b"").ok().unwrap();
}

#[test]
fn a_deleted_user_changes_no_user_or_setting_through_a_follower() {
    expect_no_change(
        Security::Keys,
        |_| "app one".into(),
        |node| assert_eq!(node.say("ACL DELUSER app"), ":1"),
    );
}

#[test]
fn an_anonymous_client_changes_no_user_or_setting_through_a_follower_after_the_first_password() {
    let close = |node: &Node| assert_eq!(node.say("CONFIG SET requirepass pw"), "+OK");
    expect_no_change(Security::Plain, |_| String::new(), close);
}

#[test]
fn a_revoked_key_changes_no_user_or_setting_through_a_follower() {
    expect_no_change(Security::Keys, |node| add_key(node, "shop"), revoke_key);
}

/// Sends a `GET`, and does not wait for the reply.
fn send_get(node: &Node, key: &str, target: &str, headers: &str) -> Connection {
    let connection = node.open(node.http, TIMEOUT).unwrap();
    let head = format!("host: localhost\r\nconnection: close\r\nx-api-key: {key}\r\n{headers}");
    connection.send(format!("GET {target} HTTP/1.1\r\n{head}\r\n").as_bytes()).unwrap();
    connection
}

#[test]
fn reads_and_feeds_that_wait_on_a_follower_show_a_revoked_key_no_later_write() {
    let (mut set, relays, primary, follower) = start_set(Security::Keys);
    let key = add_key(&set[primary], "shop");
    wait_login(&set[follower], &key);
    let mut feed = send_get(&set[follower], &key, "/v1/watch?values=true", "");
    feed.receive().unwrap();
    relays.cut(&mut set[follower], Cut::Incoming);
    revoke_key(&set[primary]);
    let written = set[primary].put("a", b"confidential");
    let min_seq = format!("emberkeep-min-seq: {}\r\n", written.header("emberkeep-seq").unwrap());
    let mut waiting = vec![feed];
    for target in ["/v1/keys/a", "/get?key=a", "/v1/watch?values=true"] {
        waiting.extend(["", &min_seq].map(|headers| send_get(&set[follower], &key, target, headers)));
    }
    // The node has taken those requests when it answers a later one.
    set[follower].get("a");
    relays.reconnect();
    let mut replies =
        Vec::from_iter(waiting.iter_mut().map(|one| String::from_utf8(rest(one).unwrap()).unwrap()));
    replies.retain(|reply| reply.contains("confidential"));
    assert!(replies.is_empty(), "{replies:#?}");
}

#[test]
fn a_deletion_closes_idle_subscribed_and_blocked_connections_on_all_members() {
    let (set, _relays, primary, follower) = start_set(Security::Keys);
    let mut clients = vec![];
    for login in ["app one", &add_key(&set[primary], "shop")] {
        for (node, line) in set.iter().flat_map(|node| [(node, "PING"), (node, "SUBSCRIBE news")]) {
            let mut client = wait_login(node, login);
            ask(&mut client, line).unwrap();
            clients.push((client, format!("{line} of {login} on {}", node.name)));
        }
        let mut blocked = wait_login(&set[primary], login);
        blocked.send("BLPOP jobs 0\r\n");
        clients.push((blocked, format!("BLPOP of {login}")));
    }
    eventually(|| set[primary].info("blocked_clients") == "2");
    insist(&set[follower..=follower], ADMIN_KEY, "ACL DELUSER app");
    revoke_key(&set[follower]);
    assert_eq!(set[primary].say("RPUSH jobs job"), ":1");
    for (mut client, what) in clients {
        let last = String::from_utf8(rest(&mut client).expect(&what)).unwrap();
        assert!(last.is_empty() || last.starts_with('-'), "{what}: {last}");
    }
    assert_eq!(set[primary].say("LLEN jobs"), ":1");
}

/// The commands and routes by which a node returns data to `app` or the operator.
fn served_reads(node: &Node) -> Vec<&'static str> {
    const SCRIPT: &str = "EVAL_RO return(redis.call('get','a')) 0";
    let commands = ["GET a", "KEYS *", "SCAN 0", "DUMP a", "RANDOMKEY", SCRIPT, "FUNCTION DUMP"];
    let routes = ["/v1/keys/a", "/v1/keys", "/get?key=a", "/v1/explain/a", "/v1/hotkeys"];
    let runs =
        |line: &&str| try_login(node, "app one").is_ok_and(|mut client| ask(&mut client, line).is_ok());
    let answers = |target: &&str| node.client().ok("GET", target, &[ONE], b"").is_ok();
    let mut served =
        Vec::from_iter(commands.into_iter().filter(runs).chain(routes.into_iter().filter(answers)));
    let batch = node.ask("POST", "/v1/batch", &[ONE], br#"{"ops":[{"op":"get","key":"a"}]}"#).unwrap();
    served.extend(batch.text().contains("confidential").then_some("/v1/batch"));
    served
}

#[test]
fn a_replaced_member_serves_no_data_even_after_a_restart_alone_until_it_is_recovered() {
    budget::reserve(4);
    let mut set = Cluster::plan(&site(Security::Keys), &[3], &[]).start();
    insist(&set, ADMIN_KEY, &format!("ACL SETUSER app on >one {ALL_RIGHTS}"));
    let primary = insist(&set, ADMIN_KEY, "SET a confidential");
    let (old, new) = ((primary + 1) % 3, set.plan_spare());
    wait_for("all reads", || {
        Some(served_reads(&set[old])).filter(|served| served.len() == 13).ok_or("some fail")
    });
    set[new].spawn();
    set[primary].insist("POST", &format!("/cluster/nodes?url={}&replaces=node{old}", set[new].url()), b"");
    assert_eq!(set[primary].say("ACL DELUSER app"), ":1");
    set[old].wait_status("the removal", |status| status["removed"] == true);
    let running = served_reads(&set[old]);
    set.iter_mut().for_each(Node::kill);
    set[old].serve();
    assert_eq!((running, served_reads(&set[old])), (vec![], vec![]));

    set[old].kill();
    set[old].run_offline("cluster recover --accept-data-loss").is(0, &[]);
    set[old].peers.clear();
    set[old].serve();
    set[old].run("export - --format ndjson").is(0, &["confidential"]);
}

#[test]
fn a_set_that_was_down_asks_the_first_set_before_it_takes_a_write() {
    let mut cluster = Cluster::plan(&site(Security::Keys), &[1, 1], &[]).start();
    let (key, target) = (add_key(&cluster[0], "old"), format!("/v1/keys/{}", cluster.key_of_set(2)));
    let mut client = cluster[1].client().with_key(Some(&key));
    wait_for("the key", || client.ok("PUT", &target, &[], b""));
    cluster[1].kill();
    cluster[0].insist("DELETE", "/v1/api-keys/old", b"");
    cluster[0].signal("STOP");
    cluster[1].serve();
    let mut early = crate::support::client::connect(cluster[1].http).unwrap();
    early
        .send(format!("DELETE {target} HTTP/1.1\r\nhost: localhost\r\nx-api-key: {key}\r\n\r\n").as_bytes())
        .unwrap();
    cluster[0].signal("CONT");
    early.receive().unwrap();
    assert!(early.received().starts_with(b"HTTP/1.1 401 "), "{}", early.received().escape_ascii());
}
