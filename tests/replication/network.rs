//! Replicas on a network that loses packets and is cut, under a client that writes all the time.
//!
//! At the end of each test the primary is killed, and everything that the replica must have is read from it. The tests are
//! ignored unless asked for, because they need namespaces: `.ci/run network`.

use std::{io::Write, net::TcpStream, time::Duration};

use serde_json::Value;

use crate::support::{
    Book, Node, ReplyExt, Site, Writer,
    endpoint::{Header, NO_FORWARD, key_target},
    lan::{cut, heal},
    wait::{eventually, wait_for},
};

/// A primary and its replica, each on its own host.
fn pair(flags: &[&str]) -> (Node, Node) {
    let primary = Site::new().on_lan().start("primary", flags);
    let replica = primary.start_replica(flags);
    (primary, replica)
}

fn write_to(node: &Node, value_len: usize, headers: &'static [Header]) -> Writer {
    let writer = Writer::start("w", [node.client()], headers, value_len);
    writer.load.set_pause(Duration::from_millis(10));
    writer
}

/// Waits until the node has the last acknowledged write, and so all before it.
#[track_caller]
fn catch_up(node: &Node, book: &Book) {
    let last = &book.acknowledged.last().expect("a write was acknowledged").key;
    wait_for("replication", || book.judge(last, &node.request("GET", &key_target(last), b"")));
}

/// Stops the writer and kills the primary. The replica must have every write that was acknowledged.
#[track_caller]
fn lose_primary(writer: Writer, mut primary: Node, replica: &Node) {
    let book = writer.finish();
    catch_up(replica, &book);
    primary.kill();
    book.verify(replica.at, &[]);
}

fn has_snapshot(node: &Node) -> bool {
    node.data_dir.join("snap").read_dir().is_ok_and(|mut snapshots| snapshots.next().is_some())
}

fn report(node: &Node) -> Value {
    node.json("/v1/replication")
}

fn replica_count(primary: &Node) -> usize {
    report(primary)["replicas"].as_array().unwrap().len()
}

/// The age of the data, as the replica reports it to a client.
fn staleness_ms(replica: &Node) -> u64 {
    let reply = replica.request("GET", "/v1/keys/w-0-0", b"");
    assert_eq!(reply.status, 200, "reads go on");
    reply.header("emberkeep-staleness-ms").unwrap().parse().unwrap()
}

#[test]
#[ignore = "needs namespaces: .ci/run network"]
fn a_replica_keeps_up_while_packets_are_lost() {
    let (primary, replica) = pair(&[]);
    let writer = write_to(&primary, 1000, &[]);
    writer.load.wait_for_more(1);
    primary.host().loses_percent_of(replica.host(), 8);
    replica.host().loses_percent_of(primary.host(), 8);
    for _ in 0..5 {
        writer.load.wait_for_more(100);
        catch_up(&replica, &writer.book());
    }
    lose_primary(writer, primary, &replica);
}

#[test]
#[ignore = "needs namespaces: .ci/run network"]
fn a_replica_that_was_cut_off_for_longer_than_the_log_is_kept_copies_a_snapshot() {
    let (primary, replica) =
        pair(&["--replica-log", "0", "--segment-size", "4MiB", "--checkpoint-size", "4MiB"]);
    let writer = write_to(&primary, 20_000, &[]);
    writer.load.wait_for_more(1);
    catch_up(&replica, &writer.book());
    cut(primary.host(), replica.host());
    // The primary keeps the log for a replica that it considers connected.
    eventually(|| replica_count(&primary) == 0);
    // More than a segment, so that the log behind the replica is in files that can be deleted.
    writer.load.wait_for_more(300);
    // The primary may be taking a snapshot by itself.
    eventually(|| primary.request("POST", "/v1/snapshots?wait=true", b"").status == 201);
    assert!(!has_snapshot(&replica));
    heal(primary.host(), replica.host());
    writer.load.wait_for_more(1);
    catch_up(&replica, &writer.book());
    assert!(has_snapshot(&replica), "it was copied, because the log before it is gone");
    lose_primary(writer, primary, &replica);
}

#[test]
#[ignore = "needs namespaces: .ci/run network"]
fn a_replica_notices_that_one_direction_is_cut_and_connects_again() {
    let (primary, replica) = pair(&[]);
    let writer = write_to(&primary, 1000, &[]);
    writer.load.wait_for_more(1);
    catch_up(&replica, &writer.book());
    for (deaf, to) in [(replica.host(), primary.host()), (primary.host(), replica.host())] {
        eventually(|| report(&replica)["primary"]["state"] == "following");
        deaf.is_deaf_to(to);
        eventually(|| report(&replica)["primary"]["state"] == "connecting");
        let before = staleness_ms(&replica);
        eventually(|| staleness_ms(&replica) > before + 1000);
        deaf.hears_all();
        writer.load.wait_for_more(1);
        catch_up(&replica, &writer.book());
        eventually(|| staleness_ms(&replica) < before);
        assert_eq!(replica_count(&primary), 1, "the old connection of the same replica does not count");
    }
    lose_primary(writer, primary, &replica);
}

#[test]
#[ignore = "needs namespaces: .ci/run network"]
fn a_primary_that_was_cut_off_during_a_promotion_steps_down_and_keeps_what_it_has() {
    let (mut old, mut new) = pair(&[]);
    let to_old = write_to(&old, 1000, &[NO_FORWARD]);
    to_old.load.wait_for_more(100);
    let shared = {
        let book = to_old.book();
        catch_up(&new, &book);
        cut(old.host(), new.host());
        book.clone()
    };
    to_old.load.wait_for_more(100);
    let reply = new.request("POST", "/v1/promote/force", b"");
    let text = reply.text();
    assert!(reply.status == 200 && text.contains("\"handed_over\":false"), "{text}");
    new.put("new", b"1");
    // It still remembers that when it is restarted before it can notify the old primary.
    new.set_flags(&[]).restart();
    to_old.load.wait_for_more(100);
    heal(old.host(), new.host());

    eventually(|| to_old.book().refused > 0);
    let book = to_old.finish();
    // While it syncs the end of its log, it refuses writes but does not name its successor yet.
    let refused = wait_for("its successor", || {
        let reply = old.ask("PUT", "/v1/keys/x", &[NO_FORWARD], b"1").unwrap();
        if reply.status == 503 { Err(reply.text()) } else { Ok(reply) }
    });
    let successor = format!("http://{}/v1/keys/x", new.http);
    assert_eq!((refused.status, refused.header("location")), (421, Some(&*successor)));
    assert_eq!(old.request("PUT", "/v1/keys/y", b"2").status, 201, "forwarded");
    assert_eq!(new.get("y"), Some(b"2".to_vec()));
    eventually(|| old.health().contains("frames that are not in the history"));

    shared.verify(new.at, &[]);
    new.kill();
    book.verify(old.at, &[]);
    old.restart();
    assert_eq!(report(&old)["role"], "replica");
    book.verify(old.at, &[]);
}

#[test]
#[ignore = "needs namespaces: .ci/run network"]
fn a_replica_that_is_cut_off_serves_reads_and_refuses_writes() {
    let (mut primary, replica) = pair(&[]);
    // Through the replica.
    let writer = write_to(&replica, 1000, &[]);
    writer.load.wait_for_more(100);
    cut(primary.host(), replica.host());
    let before = staleness_ms(&replica);
    eventually(|| staleness_ms(&replica) > before + 1000);
    eventually(|| writer.book().refused >= 3);
    heal(primary.host(), replica.host());
    writer.load.wait_for_more(100);
    let book = writer.finish();
    catch_up(&replica, &book);
    book.verify(primary.at, &[]);
    primary.kill();
    book.verify(replica.at, &[]);
}

#[test]
#[ignore = "needs namespaces: .ci/run network"]
fn a_promotion_waits_for_what_a_slow_network_still_has_to_bring() {
    let (mut old, new) = pair(&[]);
    let writer = write_to(&old, 50_000, &[NO_FORWARD]);
    writer.load.wait_for_more(1);
    catch_up(&new, &writer.book());
    new.host().hears_slowly(old.host(), 500);
    writer.load.wait_for_more(100);
    // The operator cancels the request.
    let mut operator = TcpStream::connect(new.http).unwrap();
    write!(operator, "POST /v1/promote HTTP/1.1\r\nHost: {}\r\n\r\n", new.http).unwrap();
    eventually(|| report(&old)["role"] == "replica");
    drop(operator);
    eventually(|| report(&new)["role"] == "primary");
    let book = writer.finish();
    assert!(book.refused > 0);
    old.kill();
    book.verify(new.at, &[]);
}
