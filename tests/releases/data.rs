//! Data that a release wrote opens whole, takes new writes, and opens again after a kill.

use std::collections::BTreeSet;

use emberkeep_client::internal::resp::Value;

use super::{
    collection::as_json,
    fixture::{Entry, Fixture},
};
use crate::support::{Node, ReplyExt, client::Reply, endpoint::Http, wait::wait_for, wire::Client};

const RELEASES: &[&str] = &["84258ad", "23ada547", "3ec12258", "0.3.0", "af1d45ce"];
/// The time of a node trails that of its primary by the delay of a message, which is far less than this.
const SKEW_MS_MAX: u64 = 60_000;

#[test]
fn a_node_opens_after_a_clean_stop() {
    fixtures("stopped").for_each(check_upgrade);
}

#[test]
fn a_node_opens_after_a_kill() {
    fixtures("killed").for_each(check_upgrade);
}

#[test]
fn a_replica_opens_by_itself_and_follows_its_primary_again() {
    for mut fixture in fixtures("replica") {
        // The primary is down, so the contents come from the replica's own directory.
        let replica = &mut fixture.nodes[1];
        replica.serve();
        check_http(replica, &fixture.entries);
        assert_eq!(check_redis(&fixture.nodes[1], &fixture).len(), fixture.entries.len());
        fixture.nodes[1].stop();
        check_upgrade(fixture);
    }
}

#[test]
fn the_members_of_a_set_open_and_elect_a_primary() {
    fixtures("replica_set").for_each(check_upgrade);
}

#[test]
fn a_cluster_opens_with_each_key_in_its_set() {
    fixtures("cluster").for_each(check_upgrade);
}

#[test]
fn the_survivor_of_a_zone_recovery_opens() {
    // Zones came with format version 3.
    RELEASES[2..].iter().for_each(|release| check_upgrade(Fixture::unpack(release, "recovered")));
}

#[test]
fn cold_values_open_whole_and_are_cold_again() {
    for release in &RELEASES[2..] {
        let fixture = Fixture::unpack(release, "tier");
        assert!(fixture.cold_bytes > Some(0));
        check_upgrade(fixture);
    }
}

#[test]
fn a_promoted_replica_stays_the_primary_although_the_flags_say_otherwise() {
    for release in &RELEASES[4..] {
        let mut fixture = Fixture::unpack(release, "promoted");
        fixture.nodes.iter_mut().for_each(Node::spawn);
        fixture.nodes.iter_mut().for_each(Node::wait_serving);
        assert_eq!(Vec::from_iter(fixture.nodes.iter().map(|node| node.info("role"))), ["slave", "master"]);
        fixture.nodes.iter_mut().for_each(Node::kill);
        check_upgrade(fixture);
    }
}

#[test]
fn a_cluster_keeps_the_replica_that_has_taken_over_a_set() {
    RELEASES[4..].iter().for_each(|release| check_upgrade(Fixture::unpack(release, "takeover")));
}

#[test]
fn a_backup_directory_restores() {
    RELEASES.iter().for_each(|release| check_restore(release, "backup"));
}

#[test]
fn a_backup_file_restores() {
    RELEASES.iter().for_each(|release| check_restore(release, "backup.ekb"));
}

#[test]
fn the_backups_of_a_cluster_restore_as_a_new_cluster() {
    // Preview 2 backs up only single sets.
    for release in &RELEASES[1..] {
        for backup in ["backup", "backup.ekb"] {
            let mut fixture = Fixture::without_nodes(release, "cluster");
            fixture.site.run(&format!("restore {backup} --to copy")).is(0, &[]);
            let first = fixture.site.node("copy/set-1", &[]);
            let second = fixture.site.node("copy/set-2", &["--join", &first.url()]);
            fixture.nodes = vec![first, second];
            check_upgrade(fixture);
        }
    }
}

fn fixtures(name: &str) -> impl Iterator<Item = Fixture> {
    RELEASES.iter().map(move |release| Fixture::unpack(release, name))
}

fn check_restore(release: &str, backup: &str) {
    let mut fixture = Fixture::without_nodes(release, "backup");
    fixture.site.run(&format!("restore {backup} --to copy")).is(0, &[]);
    fixture.nodes = vec![fixture.site.node("copy", &[])];
    check_upgrade(fixture);
}

fn check_upgrade(mut fixture: Fixture) {
    for round in ["upgraded", "restarted"] {
        fixture.nodes.iter_mut().for_each(Node::spawn);
        fixture.nodes.iter_mut().for_each(Node::wait_serving);
        write(&mut fixture, round);
        let mut found = BTreeSet::new();
        for node in &fixture.nodes {
            match fixture.cold_bytes {
                Some(cold_bytes) => check_cold(node, &fixture.entries, cold_bytes),
                None => check_http(node, &fixture.entries),
            }
            found.extend(check_redis(node, &fixture));
            check_api_keys(node, &fixture);
            check_users(node, &fixture);
            check_zones(node, &fixture);
            assert!(!node.output().contains("copies the data"), "{} did not use its own data", node.name);
        }
        assert_eq!(found.len(), fixture.entries.len());
        check_replies(&fixture);
        edit_lists(&mut fixture, round);
        fixture.nodes.iter_mut().for_each(Node::kill);
    }
}

/// Replaces the head of each list, so that the next start applies a new edit to a collection of the release.
fn edit_lists(fixture: &mut Fixture, head: &str) {
    for entry in fixture.entries.iter_mut().filter(|entry| entry.key.ends_with(b":list")) {
        let accepts = |node: &&Node| {
            let mut connection = redis(node);
            connection.say(&format!("SELECT {}", entry.db));
            !connection.command(&[b"LSET", &entry.key[..], b"0", head.as_bytes()]).unwrap().is_error()
        };
        let primary = wait_for("an edit", || fixture.nodes.iter().find(accepts).ok_or("no node accepts it"));
        entry.collection.as_mut().unwrap().reply[0] = head.into();
        if entry.db == 0 {
            entry.version = request(&mut primary.client(), "GET", &entry.target(), b"").version();
        }
    }
}

fn check_replies(fixture: &Fixture) {
    let mut connections: Vec<_> = fixture.nodes.iter().map(redis).collect();
    for (line, expected) in &fixture.replies {
        let replies = connections.iter_mut().map(|connection| connection.say(line));
        let replies: Vec<_> = replies.filter(|reply| !is_moved(reply)).collect();
        assert!(!replies.is_empty(), "no node answers {line}");
        replies.iter().for_each(|reply| assert_eq!(as_json(reply), *expected, "{line}"));
    }
}

/// Writes new keys through the last node, enough to reach every set. A node that shows them has applied all earlier writes.
fn write(fixture: &mut Fixture, round: &str) {
    let mut shop = fixture.nodes.last().unwrap().client().with_key(Some(&fixture.api_keys["shop"]));
    let mut readers = Vec::from_iter(fixture.nodes.iter().map(|node| node.client()));
    for number in 0..6 {
        let key = format!("shop:{round}{number}");
        let target = format!("/v1/keys/{key}");
        let version = wait_for("a write", || request(&mut shop, "PUT", &target, b"new").ok()).version();
        for reader in &mut readers {
            wait_for("replication", || {
                let read = request(reader, "GET", &target, b"").ok()?;
                (read.version() == version).then_some(()).ok_or(format!("{read:?}"))
            });
        }
        let (key, value, content_type) = (key.into(), "new".into(), Some("application/octet-stream".into()));
        fixture.entries.push(Entry {
            db: 0,
            key,
            value,
            collection: None,
            deadline: None,
            content_type,
            version,
        });
    }
}

/// Reads the entries when about as much is cold as in the release. The exact amount depends on the layout in memory.
fn check_cold(node: &Node, entries: &[Entry], cold_bytes: u64) {
    let tier = |figure: &str| node.json("/v1/stats")["tier"][figure].as_u64().unwrap();
    let least = cold_bytes * 3 / 4;
    wait_for(&format!("{least} cold bytes"), || {
        let found = tier("cold_bytes");
        (found >= least).then_some(()).ok_or(found)
    });
    let before = tier("cold_reads");
    check_http(node, entries);
    let longest = entries.iter().map(|entry| entry.value.len() as u64).max().unwrap();
    let reads = tier("cold_reads") - before;
    assert!(reads >= least / longest, "only {reads} values came from the tier");
}

fn check_http(node: &Node, entries: &[Entry]) {
    let mut client = node.client();
    for entry in entries.iter().filter(|entry| entry.db == 0) {
        let read = request(&mut client, "GET", &entry.target(), b"");
        // `check_redis` compares the elements of a collection.
        assert!(entry.collection.is_some() || read.body == entry.value, "node={} {read:?}", node.name);
        assert_eq!(
            (read.status, read.header("content-type"), read.version()),
            (200, entry.content_type.as_deref(), entry.version),
            "node={} key={}",
            node.name,
            entry.key.escape_ascii()
        );
    }
    assert_eq!(request(&mut client, "GET", "/v1/keys/deleted", b"").status, 404);
}

/// Checks values and deadlines, and that the node has no other keys. Returns the indexes of the entries in its set.
fn check_redis(node: &Node, fixture: &Fixture) -> Vec<usize> {
    let entries = &fixture.entries;
    let mut connection = redis(node);
    let mut ask = |words: &[&[u8]]| connection.command(words).unwrap();
    let mut found = Vec::new();
    for db in 0..=entries.iter().map(|entry| entry.db).max().unwrap() {
        assert!(!ask(&[b"SELECT", db.to_string().as_bytes()]).is_error());
        let before = found.len();
        for (index, entry) in entries.iter().enumerate().filter(|(_, entry)| entry.db == db) {
            let value = match &entry.collection {
                Some(collection) => ask(&Vec::from_iter(collection.read.split(' ').map(str::as_bytes))),
                None => ask(&[b"GET", &entry.key]),
            };
            match &entry.collection {
                _ if is_moved(&value) => continue,
                Some(collection) => collection.check(&node.name, &value),
                None => assert_eq!(
                    value,
                    Value::Bulk(entry.value.clone()),
                    "node={} db={db} key={}",
                    node.name,
                    entry.key.escape_ascii()
                ),
            }
            found.push(index);
        }
        assert_eq!(
            ask(&[b"DBSIZE"]),
            Value::Int((found.len() - before) as i64),
            "node={} db={db}",
            node.name
        );
    }
    assert!(!found.is_empty(), "{} has no keys", node.name);
    check_deadlines(&mut connection, fixture, &found);
    found
}

/// A node converts deadlines from the time of its set to the system clock, which shifts all of them by the same amount.
fn check_deadlines(connection: &mut Client, fixture: &Fixture, found: &[usize]) {
    // The shift changes when the node adjusts its time.
    let shifts = wait_for("the stored deadlines", || {
        let mut shifts = BTreeSet::<i64>::new();
        for entry in found.iter().map(|index| &fixture.entries[*index]) {
            for deadline in deadlines(connection, entry) {
                match deadline {
                    (None, Value::Int(-1)) => {}
                    (Some(stored), Value::Int(reported @ 0..)) => {
                        shifts.insert(reported - stored);
                    }
                    other => panic!("key={} deadlines={other:?}", entry.key.escape_ascii()),
                }
            }
        }
        if shifts.len() <= 1 { Ok(shifts) } else { Err(format!("they are off by {shifts:?} ms")) }
    });
    let limit = fixture.clock_behind_ms + SKEW_MS_MAX;
    assert!(shifts.iter().all(|shift| shift.unsigned_abs() <= limit), "deadlines are off by {shifts:?} ms");
}

/// The stored and the reported deadline of a key, and of each of its fields.
fn deadlines(connection: &mut Client, entry: &Entry) -> Vec<(Option<i64>, Value)> {
    connection.say(&format!("SELECT {}", entry.db));
    let mut all = vec![(entry.deadline, connection.command(&[b"PEXPIRETIME", &entry.key[..]]).unwrap())];
    if let Some(fields) = entry.collection.as_ref().map(|collection| &collection.field_deadlines)
        && !fields.is_empty()
    {
        let names = Vec::from_iter(fields.keys().cloned()).join(" ");
        let line = format!("HPEXPIRETIME {} FIELDS {} {names}", entry.key.escape_ascii(), fields.len());
        let Value::Array(reported) = connection.say(&line) else { panic!("{line}") };
        assert_eq!(reported.len(), fields.len());
        all.extend(fields.values().map(|after| after.map(|ms| entry.deadline.unwrap() + ms)).zip(reported));
    }
    all
}

fn check_api_keys(node: &Node, fixture: &Fixture) {
    for (name, method, target, status) in [
        ("reader", "GET", "/v1/keys/overwritten", 200),
        ("reader", "PUT", "/v1/keys/overwritten", 403),
        ("shop", "GET", "/v1/keys/shop:upgraded0", 200),
        ("shop", "GET", "/v1/keys/overwritten", 403),
        ("shop", "GET", "/v1/api-keys", 403),
        ("revoked", "GET", "/v1/keys/overwritten", 401),
    ] {
        let reply = request(&mut node.client().with_key(Some(&fixture.api_keys[name])), method, target, b"");
        assert_eq!(reply.status, status, "node={} key={name} {method} {target}", node.name);
    }
    let listed = request(&mut node.client(), "GET", "/v1/api-keys", b"").json();
    let shop = listed["keys"].as_array().unwrap().iter().find(|key| key["name"] == "shop").unwrap();
    assert_eq!(shop["databases"], serde_json::json!([0]));
}

/// An active user may only read the keys that begin with its name.
fn check_users(node: &Node, fixture: &Fixture) {
    for (user, password) in &fixture.passwords {
        let mut connection = node.connect_with(None).unwrap();
        let mut expect = |line: &str, starts: &[&str]| {
            let reply = connection.say(line).to_string();
            assert!(
                starts.iter().any(|start| reply.starts_with(start)),
                "node={} {line}: {reply}",
                node.name
            );
        };
        let login = format!("AUTH {user} {password}");
        if user == "disabled" || user == "deleted" {
            expect(&login, &["-WRONGPASS"]);
            expect(&format!("GET {user}:json"), &["-NOAUTH"]);
            continue;
        }
        expect(&format!("AUTH {user} wrong"), &["-WRONGPASS"]);
        expect(&login, &["+OK"]);
        expect(&format!("STRLEN {user}:json"), &[":7", "-MOVED"]);
        for denied in [&format!("DEL {user}:json"), "GET overwritten", "KEYS *"] {
            expect(denied, &["-NOPERM"]);
        }
    }
}

fn check_zones(node: &Node, fixture: &Fixture) {
    for (field, stored) in &fixture.zones {
        assert_eq!(node.status()["zones"][field], *stored, "node={} {field}", node.name);
    }
}

fn redis(node: &Node) -> Client {
    let mut connection = node.connect();
    // Without this, a replica in a cluster redirects reads. Other nodes may refuse it.
    connection.say("READONLY");
    connection
}

fn is_moved(reply: &Value) -> bool {
    matches!(reply, Value::Error(why) if why.starts_with("MOVED"))
}

/// Retries 503, as a client does during an election.
#[track_caller]
fn request(client: &mut Http, method: &str, target: &str, body: &[u8]) -> Reply {
    wait_for(target, || {
        let reply = client.ask(method, target, &[], body).unwrap();
        if reply.status == 503 { reply.ok() } else { Ok(reply) }
    })
}
