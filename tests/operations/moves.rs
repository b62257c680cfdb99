//! Slot moves and autoscaling.

use std::{
    io::{self, Read, Write},
    net::{Shutdown, SocketAddr, TcpListener, TcpStream},
    thread,
    time::Duration,
};

use emberkeep_client::internal::slot_of;
use serde_json::{Value, json};

use crate::{
    grpc,
    support::{
        Book, Cluster, Load, Node, Site,
        book::noise,
        disk::Disk,
        endpoint::{JSON, key_target},
        wait::eventually,
    },
};

const KEEP_ALL: [&str; 3] = ["--eviction=noeviction", "--compress=none", "--autoscale-grow-after=10s"];

/// A relay that carries at most 800 KB/s.
fn slow_link(target: SocketAddr) -> SocketAddr {
    fn copy(mut from: &TcpStream, mut to: &TcpStream) -> io::Result<()> {
        let mut buffer = [0; 16_000];
        to.set_nodelay(true)?;
        while let Ok(len @ 1..) = from.read(&mut buffer) {
            thread::sleep(Duration::from_millis(20));
            to.write_all(&buffer[..len])?;
        }
        to.shutdown(Shutdown::Both)
    }
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let Ok(node) = TcpStream::connect(target) else { continue };
            let (from, to) = (node.try_clone().unwrap(), client.try_clone().unwrap());
            thread::spawn(move || copy(&from, &to));
            thread::spawn(move || copy(&client, &node));
        }
    });
    address
}

/// The second set has the higher address, so that the autoscaler can drain it.
fn plan_two_sets(site: &Site, flags: &[&str]) -> Cluster {
    let mut cluster = Cluster::plan(site, &[1, 1], flags);
    let flag = format!("--advertise=http://{}", cluster[0].http);
    cluster[0].flags.push(flag);
    cluster
}

/// Two sets. The second is behind a slow link.
fn distant_sets() -> Cluster {
    let mut cluster = plan_two_sets(&Site::new(), &["--compress=none", "--max-memory=64MiB"]);
    let relay = slow_link(cluster[1].http);
    cluster[1].flags.push(format!("--advertise=http://localhost:{}", relay.port()));
    cluster.start()
}

/// A hash tag of this node, which is in the first move from it.
fn first_tag(node: &Node) -> String {
    let mut tags = Vec::from_iter((0..200).map(|n| format!("{{{n}}}")));
    tags.sort_by_key(|tag| slot_of(tag.as_bytes()));
    tags.into_iter().find(|tag| node.say(&format!("EXISTS {tag}")) == ":0").unwrap()
}

/// Keys with 20 KB each.
fn ballast(prefix: &str, count: u64) -> impl Iterator<Item = (String, Vec<u8>)> {
    (0..count).map(move |n| (format!("{prefix}{n}"), noise(n, 20_000)))
}

#[track_caller]
fn wait_for_operation(node: &Node, kind: &str, holds: impl Fn(&Value) -> bool) -> Value {
    let find = |status: &Value| {
        status["operations"].as_array()?.iter().find(|it| it["kind"] == kind && holds(it)).cloned()
    };
    find(&node.wait_status(kind, |status| find(status).is_some())).unwrap()
}

#[track_caller]
fn wait_for_reason(node: &Node, words: &str) {
    node.wait_status(words, |status| status["autoscale"]["reason"].to_string().contains(words));
}

/// Each writer alone is faster than the link.
#[test]
fn a_busy_slot_moves_over_a_slow_link_whichever_protocol_writes_to_it() {
    let (cluster, mut load) = (distant_sets(), Load::new(Duration::from_millis(30)));
    let (old, tag) = (cluster[1].at, &*first_tag(&cluster[1]).leak());
    let value = &*"v".repeat(40_000).leak();
    let script = &*format!("return redis.call('set', '{tag}script', ARGV[1])").leak();
    for command in [vec!["SET", tag, value], vec!["EVAL", script, "0", value]] {
        let mut client = old.connect();
        load.spawn(move |_, _| {
            let reply = client.run(&command).to_string();
            assert!(["+OK", "-MOVED", "non local key"].iter().any(|word| reply.contains(word)), "{reply}");
            Some(())
        });
    }
    let batch = json!({ "ops": [{ "op": "put", "key": tag, "value": value }] }).to_string();
    for (method, target) in [("PUT", key_target(tag)), ("POST", "/v1/batch".to_owned())] {
        let (mut client, body) = (old.client(), batch.clone());
        load.spawn(move |_, _| {
            client.ok(method, &target, &[JSON], body.as_bytes()).unwrap();
            Some(())
        });
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let mut cache = runtime.block_on(grpc::client(old.http));
    load.spawn(move |_, _| {
        runtime.block_on(cache.put(grpc::put(tag, value))).unwrap();
        Some(())
    });
    cluster[0].run("cluster weight 2 0").is(0, &[]);
    cluster[0].wait_status("the first move", |status| status["cluster"]["sets"][0]["slots"] != 8192);
    load.finish();
    assert_eq!(cluster[0].say(&format!("STRLEN {tag}script")), ":40000");
}

#[test]
fn a_running_move_shows_its_bytes_and_yields_to_a_weight_and_to_a_flush_of_either_set() {
    let cluster = distant_sets();
    let written = Book::filled(cluster[1].at, ballast(&first_tag(&cluster[1]), 600));
    let wait_for_copy =
        || eventually(|| cluster[0].json("/v1/stats")["entries"]["bytes"].as_u64() > Some(100_000));
    cluster[0].run("cluster weight 2 0").is(0, &[]);
    wait_for_copy();
    assert_eq!(cluster[0].say("FLUSHALL"), "+OK");
    wait_for_operation(&cluster[0], "shrink", |it| it["bytes_left"].as_u64() > Some(10_000_000));
    wait_for_operation(&cluster[0], "slot_move", |it| it["bytes_done"] != 0 && it["bytes_left"].is_u64());

    cluster[0].run("cluster weight 2 1").is(0, &[]);
    cluster[0].wait_status("the end", |status| {
        assert_eq!(status["cluster"]["sets"][0]["slots"], 8192);
        status["operations"] == json!([])
    });
    written.verify(cluster[1].at, &[]);

    cluster[0].run("cluster weight 2 0").is(0, &[]);
    wait_for_copy();
    assert_eq!(cluster[1].say("FLUSHALL"), "+OK");
    cluster.wait_for_slots(&[16384]);
    assert_eq!(cluster[0].say("DBSIZE"), ":0");
}

/// Regression: the first set kept the keys that it had given away for as long as any move was listed.
#[test]
fn moved_keys_are_freed_while_the_next_move_runs() {
    let mut cluster = Cluster::plan(&Site::new(), &[1, 1], &[]);
    let flag = format!("--advertise=http://{}", slow_link(cluster[0].http));
    cluster[0].flags.push(flag);
    cluster[0].serve();
    Book::filled(cluster[0].at, ballast("key", 600));
    cluster[1].serve();
    eventually(|| cluster[0].json("/v1/stats")["entries"]["items"] != 600);
    assert_ne!(cluster[0].status()["cluster"]["sets"][0]["slots"], 8192);
}

#[test]
fn a_move_that_does_not_fit_names_its_remedy_and_makes_the_cluster_grow() {
    let flags = [&KEEP_ALL[..], &["--autoscale=1..3", "--max-memory=4MiB"]].concat();
    let mut cluster = Cluster::of(&[1], &flags);
    assert_eq!(cluster[0].say("CONFIG SET maxmemory 10mb"), "+OK");
    let written = Book::filled(cluster[0].at, ballast("key", 430));
    cluster.join(1, &flags);
    wait_for_reason(&cluster[0], "2 of 3 sets");
    wait_for_operation(&cluster[0], "growth", |it| {
        // The second set takes some slots if it does not know the size of the first yet.
        let moves = cluster[0].status()["cluster"]["sets"][1]["slots"].as_u64().unwrap() as usize / 2048;
        it["remedy"] == format!("cluster weight {} --url THIS-NODE", ["2 0", "1 7", "1 3", "1 2"][moves])
    });
    cluster.join(1, &flags);
    cluster.wait_for_weights(&[1; 3]);
    written.verify(cluster[0].at, &[]);
}

#[test]
fn one_full_set_makes_the_cluster_grow_unless_one_hash_tag_fills_it() {
    let cluster = Cluster::of(&[1, 1], &[&KEEP_ALL[..], &["--autoscale=2..4", "--max-memory=2MiB"]].concat());
    Book::filled(cluster[0].at, ballast(&first_tag(&cluster[0]), 85));
    wait_for_reason(&cluster[0], "hash tag fills a set");
    let mut client = cluster[0].connect();
    assert_eq!(client.say("FLUSHALL").to_string(), "+OK");
    let mut replies = ballast("key", 1000).map(|(key, value)| client.run(&[b"SET", key.as_bytes(), &value]));
    assert!(replies.any(|reply| reply.to_string().starts_with("-OOM")));
    wait_for_reason(&cluster[0], "2 of 3 sets");
}

fn begin_to_autoscale(first: &mut Node) {
    first.flags.extend(["--autoscale=1..2", "--autoscale-shrink-after=2s"].map(String::from));
    first.restart();
}

#[test]
fn a_drain_whose_set_dies_is_undone_and_repeated_when_it_returns() {
    let mut cluster = distant_sets();
    let written = Book::filled(cluster[1].at, ballast(&first_tag(&cluster[1]), 150));
    begin_to_autoscale(&mut cluster[0]);
    wait_for_reason(&cluster[0], "gives its keys");
    cluster[1].kill();
    cluster[0].wait_status("its old weight", |status| status["cluster"]["sets"][1]["weight"] == 1);
    cluster[1].serve();
    cluster.wait_for_slots(&[16384]);
    written.verify(cluster[0].at, &[]);
}

#[test]
#[ignore = "needs file systems of its own: .ci/run full"]
fn neither_the_autoscaler_nor_an_operator_moves_keys_onto_a_disk_that_is_too_small() {
    let site = Site::new();
    let disk = Disk::mount(&site.path("ssd"), 32);
    let mut cluster = plan_two_sets(&site, &["--max-memory=128MiB", "--max-resident=4MiB"]);
    cluster[0].flags.push(format!("--tier-dir={}", disk.data_dir().display()));
    let flag = format!("--advertise={}", cluster[1].url());
    cluster[1].flags.push(flag);
    let mut cluster = cluster.start();
    let written = Book::filled(cluster[0].at, ballast("key", 1600));
    begin_to_autoscale(&mut cluster[0]);
    cluster[0].wait_status("a decision", |status| {
        let reason = status["autoscale"]["reason"].to_string();
        assert!(!reason.contains("One set can go"), "{reason}");
        reason.contains("the cache is") || reason.contains("the maximum is reached")
    });
    let refused = cluster[0].run("cluster weight 2 0");
    assert!(refused.ok().is_err() && refused.text().contains("disk space"), "{}", refused.text());

    cluster[0].run("cluster weight 1 100").is(0, &[]);
    let stalled = wait_for_operation(&cluster[0], "slot_move", |it| it["remedy"].is_string());
    assert!(stalled["problem"].to_string().contains("too little disk space"), "{stalled}");
    assert_eq!(cluster[0].status()["verdict"]["writes"], true);
    site.run(&stalled["remedy"].as_str().unwrap().replace("THIS-NODE", &cluster[0].url())).is(0, &[]);
    cluster[0].wait_status("the end", |status| status["operations"] == json!([]));
    written.verify(cluster[0].at, &[]);
}
