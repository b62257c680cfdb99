//! `--max-value-size` and `--max-key-size`. The limit of values is 20 MiB here, and 64 MiB at full size.

use std::{fs, path::Path, sync::LazyLock};

use emberkeep_client::Cache;

use super::Deployment;
use crate::{
    grpc::{
        self,
        messages::{BatchRequest, Operation, PutRequest, operation::Kind},
    },
    support::{
        Cluster, Node, ReplyExt, Security, Site,
        book::noise,
        budget,
        endpoint::key_target,
        node::DEFAULT_ELECTION_TIMEOUT,
        size::sized,
        wait::{TIMEOUT, eventually},
        wire::{Client, Value, ValueExt},
    },
};

const KEY_LEN: usize = 16 << 10;
const DEFAULTS: (usize, usize) = (4 << 10, 16 << 20);

/// A value at the limit, which does not compress.
static VALUE: LazyLock<Vec<u8>> = LazyLock::new(|| noise(1, sized(20 << 20, 64 << 20)));

fn flags(others: &[&'static str]) -> Vec<&'static str> {
    [&["--max-key-size=16KiB", sized("--max-value-size=20MiB", "--max-value-size=64MiB")], others].concat()
}

/// A key at the limit, with this hash tag. Its spaces take three bytes each in a URL.
fn long_key(tag: &str) -> String {
    format!("{:KEY_LEN$}", format!("{{{tag}}}"))
}

fn limits(node: &Node) -> (usize, usize) {
    let config = node.insist("GET", "/v1/config", b"").json();
    ["max_key_bytes", "max_value_bytes"].map(|name| config[name].as_u64().unwrap() as usize).into()
}

fn wait_for_raised_limits(node: &Node) {
    eventually(|| limits(node) == (KEY_LEN, VALUE.len()));
}

fn write(node: &Node, key: &str) {
    node.insist("PUT", &key_target(key), &VALUE);
}

fn has(node: &Node, key: &str) -> bool {
    node.insist("GET", &key_target(key), b"").body == *VALUE
}

/// Runs a command with one more argument.
fn run_with(client: &mut Client, line: &str, last: &[u8]) -> Value {
    client.run(&Vec::from_iter(line.split(' ').map(str::as_bytes).chain([last])))
}

fn is_value(reply: &Value) -> bool {
    matches!(reply, Value::Bulk(bytes) if *bytes == *VALUE)
}

#[track_caller]
fn assert_says(reply: impl ToString, words: &str) {
    let reply = reply.to_string();
    assert!(reply.contains(words), "{reply:.300}");
}

#[test]
fn a_value_at_the_limit_survives_a_kill_a_snapshot_and_the_tier_without_the_flags() {
    let (mut node, key) = (Node::start(&flags(&[])), long_key("a"));
    write(&node, &key);
    node.kill();
    node.set_flags(&["--max-resident", "4MiB"]).serve();
    write(&node, "second");
    eventually(|| node.info("emberkeep_tier_cold_bytes").parse::<usize>().unwrap() >= 2 * VALUE.len());
    eventually(|| node.say("SAVE") == "+OK");
    node.kill();
    node.serve();
    assert!(has(&node, &key) && is_value(&node.connect().say("GET second")));
}

/// Celery stores and publishes a result in one transaction, and Ray stores its packages in a hash.
#[test]
fn a_value_at_the_limit_passes_through_transactions_messages_scripts_and_dumps() {
    let node = Node::start(&["--memory-only", "--redeliver", "jobs"]);
    let (mut client, mut subscriber) = (node.connect(), node.connect());
    subscriber.say("SUBSCRIBE done");
    // The new limit applies to open connections too.
    assert_says(client.say(&format!("CONFIG SET proto-max-bulk-len {}", VALUE.len())), "+OK");
    client.say("MULTI");
    for line in ["HSET hash field", "PUBLISH done"] {
        assert_says(run_with(&mut client, line, &VALUE), "QUEUED");
    }
    client.say("PUBLISH done short");
    assert_says(client.say("EXEC"), "[:1, :1, :1]");
    assert!(is_value(&subscriber.next().items()[2]));
    assert_says(subscriber.next(), "short");

    let Value::Bulk(dump) = client.say("DUMP hash") else { panic!("no dump") };
    assert_says(run_with(&mut client, "RESTORE copy 0", &dump), "+OK");
    client.say("CONFIG SET lua-time-limit 60000");
    let script = "return redis.call('rpush', 'jobs', redis.call('hget', 'copy', 'field'))";
    assert_says(client.run(&["EVAL", script, "0"]), ":1");
    assert!(is_value(&client.say("LPOP jobs")));
    assert_says(client.say(&format!("SETBIT bits {} 1", 8 * VALUE.len() - 1)), ":0");
}

#[test]
fn a_transaction_takes_two_values_of_the_highest_limit_but_not_three() {
    let node = Node::start(&["--memory-only", "--max-value-size=64MiB", "--compress=none"]);
    let mut client = node.connect();
    assert_says(client.say("SETRANGE long 67108863 x"), ":67108864");
    for (copies, expected) in [(3, "max=135266304"), (2, "[:1, :1]")] {
        client.say("MULTI");
        (0..copies).for_each(|copy| drop(client.say(&format!("COPY long {copy}"))));
        assert_says(client.say("EXEC"), expected);
    }
}

#[tokio::test]
async fn grpc_and_the_rust_client_carry_a_key_and_a_value_at_their_limits() {
    let (key, value) = (long_key("a"), VALUE.clone());
    let node = Node::start(&flags(&["--memory-only"]));
    let mut cache = grpc::client(node.http).await.max_decoding_message_size(usize::MAX);
    cache
        .put(PutRequest { key: key.clone().into(), value: value.into(), ..PutRequest::default() })
        .await
        .unwrap();
    let operations =
        vec![Operation { kind: Kind::Get.into(), key: key.clone().into(), ..Operation::default() }];
    let batch = cache.batch(BatchRequest { operations, ..BatchRequest::default() }).await.unwrap();
    assert!(batch.into_inner().outcomes[0].value == *VALUE);
    let too_long = PutRequest { value: vec![0; VALUE.len() + 1].into(), ..grpc::put("k", "") };
    assert_says(cache.put(too_long).await.unwrap_err().message(), "--max-value-size");
    let entry =
        Cache::new(&node.url()).unwrap().with_timeout(TIMEOUT).get(key.as_str()).await.unwrap().unwrap();
    assert!(entry.value == *VALUE);
}

#[test]
fn beyond_a_limit_the_error_names_the_setting() {
    let node = Node::start(&flags(&["--memory-only"]));
    let (key, value) = (long_key("a") + "x", vec![0; VALUE.len() + 1]);
    let mut client = node.connect();
    assert_says(client.run(&["SET", &key, "v"]), "max=16384 setting=--max-key-size");
    assert_says(node.request("PUT", &key_target(&key), b"v").text(), "max=16384 setting=--max-key-size");
    let named = format!("max={} setting=--max-value-size", VALUE.len());
    for line in ["SET k", "HSET h f", "APPEND k"] {
        assert_says(run_with(&mut client, line, &value), &named);
    }
    assert_says(node.request("PUT", "/v1/keys/k", &value).text(), &named);
    client.send("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$100000000\r\n");
    assert_says(client.next(), "setting=--max-value-size");
}

#[test]
fn limits_stay_in_their_range_and_never_fall() {
    let mut node = Node::start(&["--max-value-size=16MiB"]);
    node.stop();
    for (flag, why) in
        [("--max-key-size=17KiB", "4KiB to 16KiB"), ("--max-value-size=1MiB", "16MiB to 64MiB")]
    {
        node.set_flags(&[flag]).refused().is(2, &[why]);
    }
    node.set_flags(&[]).serve();
    assert_eq!(limits(&node), DEFAULTS);
    assert_says(node.say("CONFIG SET max-value-size 65mb"), "16MiB to 64MiB");
    node.insist("PATCH", "/v1/config", br#"{"max_key_size":"8KiB","max_value_size":"32MiB"}"#);
    assert_says(node.say("CONFIG SET proto-max-bulk-len 20mb"), "never falls");
    assert_says(node.request("PATCH", "/v1/config", br#"{"max_key_size":"4KiB"}"#).text(), "never falls");
    node.kill();
    node.set_flags(&["--max-value-size=20MiB"]).serve();
    node.says("never falls");
    assert_eq!(limits(&node), (8 << 10, 32 << 20));
}

#[test]
fn the_highest_limits_cost_no_memory_or_disk_until_they_are_used() {
    fn size_of(path: &Path) -> u64 {
        let below = fs::read_dir(path).into_iter().flatten().flatten().map(|entry| size_of(&entry.path()));
        if path.is_dir() { below.sum() } else { fs::metadata(path).map_or(0, |file| file.len()) }
    }
    let nodes = [&[][..], &["--max-key-size=16KiB", "--max-value-size=64MiB"]].map(Node::start);
    let [usual, high] = nodes.each_ref().map(|node| {
        node.put("a", b"1");
        assert_eq!(node.say("HSET b c 1"), ":1");
        node.process().memory("RssAnon").unwrap()
    });
    assert!(high < usual + (8 << 20), "{high} {usual}");
    // The first four segments take 16 MiB.
    assert!(size_of(&nodes[1].data_dir) < 20 << 20);
}

/// The removal of a key needs room in the log, which is reserved before the key is known.
#[test]
fn the_longest_keys_expire_and_are_evicted_with_the_shortest_segments() {
    let node = Node::start(&flags(&["--segment-size=64KiB", "--max-items=4", "--fsync=never"]));
    let mut client = node.connect();
    for n in 0..20 {
        let key = long_key(&n.to_string());
        for line in [&["SET", &key, "v", "PX", "1"][..], &["SET", &key, "v"], &["SET", &key[..9], "v"]] {
            assert_says(client.run(line), "+OK");
        }
    }
    assert_says(client.say("DBSIZE"), ":4");
    client.say("FLUSHALL");
    let expired = node.info("expired_keys");
    assert_says(client.run(&["SET", &long_key("last"), "v", "PX", "50"]), "+OK");
    eventually(|| node.info("expired_keys") != expired);
}

#[test]
fn a_value_at_the_limit_survives_a_failover() {
    for mode in sized(&[&[][..]][..], &[&[], &["--memory-only"]]) {
        let (mut set, key) = (Cluster::plan(&Site::new(), &[3], mode), long_key("a"));
        // The flags of one member are enough.
        set[2].flags.extend(flags(&[]).into_iter().map(str::to_owned));
        let mut set = set.start();
        set.iter().for_each(wait_for_raised_limits);
        write(&set[(set.primary() + 1) % 3], &key);
        set.kill_primary();
        let primary = &set[set.primary()];
        assert!(has(primary, &key));
        write(primary, "second");
    }
}

#[test]
#[ignore = "an overloaded machine causes elections: .ci/deep"]
fn values_at_the_limit_cause_no_election_and_no_copy_beside_short_writes() {
    let site = Site::with(Security::MutualTls);
    let set = Cluster::plan(&site, &[3], &flags(&[DEFAULT_ELECTION_TIMEOUT])).start();
    set.iter().for_each(wait_for_raised_limits);
    let primary = &set[set.settle()];
    let copies = || set.iter().map(|node| node.output().matches("is far behind").count()).sum::<usize>();
    let before = (primary.status()["term"].take(), copies());
    std::thread::scope(|scope| {
        let [mut long, mut short] = [primary.connect(), primary.connect()];
        let writer = scope
            .spawn(move || (0..5).for_each(|_| assert_says(run_with(&mut long, "SET long", &VALUE), "+OK")));
        while !writer.is_finished() {
            assert_says(short.say("SET short 1"), "+OK");
        }
    });
    assert_says(primary.say("WAIT 2 30000"), ":2");
    assert_eq!((primary.status()["term"].take(), copies()), before);
}

#[test]
fn any_node_raises_the_limits_of_a_cluster_and_a_value_moves_from_a_set_that_has_inherited_them() {
    budget::reserve(4);
    let mut cluster = Cluster::of(&[1, 1], &[]);
    let raise = format!("CONFIG SET max-key-size 16kb max-value-size {}", VALUE.len());
    eventually(|| cluster[1].say(&raise) == "+OK");
    cluster.iter().for_each(wait_for_raised_limits);
    let joined = cluster.join(1, &[]).start;
    cluster.wait_for_weights(&[1, 1, 1]);
    assert_eq!(limits(&cluster[joined]), (KEY_LEN, VALUE.len()));
    let key = long_key(&cluster.key_of_set(3));
    write(&cluster[0], &key);
    assert_eq!(cluster[joined].connect().run(&["EXISTS", &key]).int(), 1);
    cluster[0].insist("POST", "/cluster/sets/3?weight=0", b"");
    cluster.wait_for_weights(&[1, 1]);
    cluster[joined].kill();
    assert!(has(&cluster[0], &key));
}

#[test]
fn a_value_at_the_limit_survives_a_replica_a_backup_an_export_and_an_import() {
    budget::reserve(4);
    let (site, key) = (Site::new(), long_key("a"));
    let source = site.start("source", &flags(&[]));
    write(&source, &key);
    assert_says(run_with(&mut source.connect(), "HSET hash field", &VALUE), ":1");
    let check = |node: &Node| {
        wait_for_raised_limits(node);
        eventually(|| node.say("DBSIZE") == ":2");
        assert!(has(node, &key) && is_value(&node.connect().say("HGET hash field")));
    };
    check(&source.start_replica(&[]));
    site.run(&format!("backup {} --file all", source.url())).is(0, &[]);
    site.run("restore all --to copy").is(0, &[]);
    check(&Deployment::restored(&site, "copy").nodes[0]);

    let from = source.redis_url();
    for file in sized(&["all.rdb"][..], &["all.rdb", "all.ndjson", ""]) {
        if !file.is_empty() {
            site.run(&format!("export {file} --from {from}")).is(0, &[]);
        }
        let target = site.start("target", &flags(&["--memory-only"]));
        let input = if file.is_empty() { &*from } else { *file };
        site.run(&format!("import {input} --to {}", target.redis_url())).is(0, &[]);
        check(&target);
    }
    let small = site.start("small", &["--memory-only"]);
    site.run(&format!("import all.rdb --to {}", small.redis_url())).is(1, &["--max-value-size"]);
}

#[test]
fn an_empty_node_with_higher_limits_takes_those_of_the_cluster_that_it_joins() {
    let site = Site::new();
    let (first, mut second) = (site.start("first", &[]), site.start("second", &flags(&[])));
    second.stop();
    second.set_flags(&["--join", &first.url()]).serve();
    second.wait_ready();
    assert_eq!([&first, &second].map(limits), [DEFAULTS; 2]);
}
