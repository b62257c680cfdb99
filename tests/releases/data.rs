//! Data that a release wrote opens whole, takes new writes, and opens again after a kill.

use std::{collections::BTreeSet, process::Command};

use emberkeep_client::resp::Value;

use super::{
    fixture::{Entry, Fixture},
    node::{ADMIN_KEY, Node, successful},
};
use crate::support::{
    client::{Connection, Reply, connect},
    process::binary,
    wait::wait_for,
};

const RELEASES: &[&str] = &["84258ad"];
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
        replica.start(binary());
        replica.wait_listening();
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
fn a_backup_directory_restores() {
    fixtures("backup").for_each(|fixture| check_restore(fixture, "backup"));
}

#[test]
fn a_backup_file_restores() {
    fixtures("backup").for_each(|fixture| check_restore(fixture, "backup.ekb"));
}

fn fixtures(name: &str) -> impl Iterator<Item = Fixture> {
    RELEASES.iter().map(move |release| Fixture::unpack(release, name))
}

fn check_restore(fixture: Fixture, backup: &str) {
    let arguments = ["restore", backup, "--to", &fixture.nodes[0].name];
    let restored = Command::new(binary()).current_dir(&fixture.place.dir).args(arguments).output().unwrap();
    assert!(restored.status.success(), "{restored:?}");
    check_upgrade(fixture);
}

fn check_upgrade(mut fixture: Fixture) {
    for round in ["upgraded", "restarted"] {
        fixture.nodes.iter_mut().for_each(|node| node.start(binary()));
        fixture.nodes.iter_mut().for_each(Node::wait_listening);
        write(&mut fixture, round);
        let mut found = BTreeSet::new();
        for node in &fixture.nodes {
            check_http(node, &fixture.entries);
            found.extend(check_redis(node, &fixture));
            check_api_keys(node, &fixture);
            assert!(!node.output().contains("copies the data"), "{} did not use its own data", node.name);
        }
        assert_eq!(found.len(), fixture.entries.len());
        fixture.nodes.iter_mut().for_each(Node::kill);
    }
}

/// Writes new keys through the last node, enough to reach every set. A node that shows them has applied all earlier writes.
fn write(fixture: &mut Fixture, round: &str) {
    for number in 0..6 {
        let key = format!("shop:{round}{number}");
        let (target, last) = (format!("/v1/keys/{key}"), fixture.nodes.last().unwrap());
        let put = || successful(request(last, &fixture.api_keys["shop"], "PUT", &target, b"new"));
        let version = wait_for("a write", put).version();
        for node in &fixture.nodes {
            wait_for("replication", || {
                let read = successful(request(node, ADMIN_KEY, "GET", &target, b""))?;
                (read.version() == version).then_some(()).ok_or(format!("{read:?}"))
            });
        }
        let (key, value, content_type) = (key.into(), "new".into(), Some("application/octet-stream".into()));
        fixture.entries.push(Entry { db: 0, key, value, deadline: None, content_type, version });
    }
}

fn check_http(node: &Node, entries: &[Entry]) {
    for entry in entries.iter().filter(|entry| entry.db == 0) {
        let read = request(node, ADMIN_KEY, "GET", &entry.target(), b"");
        assert_eq!(
            (read.status, &read.body, read.header("content-type"), read.version()),
            (200, &entry.value, entry.content_type.as_deref(), entry.version),
            "node={} key={}",
            node.name,
            entry.key.escape_ascii()
        );
    }
    assert_eq!(request(node, ADMIN_KEY, "GET", "/v1/keys/deleted", b"").status, 404);
}

/// Checks values and deadlines, and that the node has no other keys. Returns the indexes of the entries in its set.
fn check_redis(node: &Node, fixture: &Fixture) -> Vec<usize> {
    let entries = &fixture.entries;
    let mut connection = connect(node.redis.address).unwrap();
    let mut ask = |words: &[&[u8]]| connection.command(words).unwrap();
    assert!(!ask(&[b"AUTH", ADMIN_KEY.as_bytes()]).is_error());
    // Without this, a replica in a cluster redirects reads. Other nodes may refuse it.
    ask(&[b"READONLY"]);
    let mut found = Vec::new();
    for db in 0..=entries.iter().map(|entry| entry.db).max().unwrap() {
        assert!(!ask(&[b"SELECT", db.to_string().as_bytes()]).is_error());
        let before = found.len();
        for (index, entry) in entries.iter().enumerate().filter(|(_, entry)| entry.db == db) {
            let value = ask(&[b"GET", &entry.key]);
            if matches!(&value, Value::Error(why) if why.starts_with("MOVED")) {
                continue;
            }
            assert_eq!(
                value,
                Value::Bulk(entry.value.clone()),
                "node={} db={db} key={}",
                node.name,
                entry.key.escape_ascii()
            );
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
fn check_deadlines(connection: &mut Connection, fixture: &Fixture, found: &[usize]) {
    // The shift changes when the node adjusts its time.
    let shifts = wait_for("the stored deadlines", || {
        let mut shifts = BTreeSet::<i64>::new();
        for entry in found.iter().map(|index| &fixture.entries[*index]) {
            connection.command(&["SELECT".to_owned(), entry.db.to_string()]).unwrap();
            let reported = connection.command(&[&b"PEXPIRETIME"[..], &entry.key[..]]).unwrap();
            match (entry.deadline, reported) {
                (None, Value::Int(-1)) => {}
                (Some(stored), Value::Int(reported @ 0..)) => {
                    shifts.insert(reported - stored);
                }
                other => panic!("key={} deadlines={other:?}", entry.key.escape_ascii()),
            }
        }
        if shifts.len() <= 1 { Ok(shifts) } else { Err(format!("they are off by {shifts:?} ms")) }
    });
    let limit = fixture.clock_behind_ms + SKEW_MS_MAX;
    assert!(shifts.iter().all(|shift| shift.unsigned_abs() <= limit), "deadlines are off by {shifts:?} ms");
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
        let reply = request(node, &fixture.api_keys[name], method, target, b"");
        assert_eq!(reply.status, status, "node={} key={name} {method} {target}", node.name);
    }
    let listed = request(node, ADMIN_KEY, "GET", "/v1/api-keys", b"");
    let listed: serde_json::Value = serde_json::from_slice(&listed.body).unwrap();
    let shop = listed["keys"].as_array().unwrap().iter().find(|key| key["name"] == "shop").unwrap();
    assert_eq!(shop["databases"], serde_json::json!([0]));
}

/// Retries 503, as a client does during an election.
#[track_caller]
fn request(node: &Node, key: &str, method: &str, target: &str, body: &[u8]) -> Reply {
    wait_for(target, || {
        let reply =
            connect(node.http.address).unwrap().request(method, target, &[("x-api-key", key)], body).unwrap();
        if reply.status == 503 { successful(reply) } else { Ok(reply) }
    })
}
