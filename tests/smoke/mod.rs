//! One short test with real processes for each feature. The program `scenarios` has the faults and the rare cases.

mod embedding;

use crate::support::{
    Book, Cluster, Node, ReplyExt, Security, Site, Writer, budget,
    endpoint::QUORUM,
    wait::{eventually, wait_for},
    wire::ValueExt,
};

/// Writes a hundred values of 20 kB.
fn fill(node: &Node) -> Book {
    Book::filled(node.at, (0..100).map(|n| (format!("key{n}"), vec![n; 20_000])))
}

#[test]
fn a_snapshot_and_the_log_survive_a_kill_and_verify() {
    let mut node = Node::start(&[]);
    let mut book = fill(&node);
    node.request("POST", "/v1/snapshots?wait=true", b"").ok().unwrap();
    book.fill(node.at, [("key1", "newer"), ("later", "value")]);
    node.restart();
    book.verify(node.at, &[]);
    node.stop();
    node.run_offline("wal verify").is(0, &["sound"]);
}

#[test]
fn values_beyond_the_resident_limit_come_from_the_tier() {
    let node = Node::start(&["--max-resident", "2MiB", "--compress", "none"]);
    let book = Book::filled(node.at, (0..200).map(|n| (format!("key{n}"), vec![n; 20_000])));
    eventually(|| node.info("emberkeep_tier_cold_bytes") != "0");
    book.verify(node.at, &[]);
    assert_ne!(node.info("emberkeep_tier_cold_reads"), "0");
}

#[test]
fn a_script_calls_commands() {
    let node = Node::start(&[]);
    let mut client = node.connect();
    assert_eq!(client.run(&["EVAL", "return redis.call('incr', 'n')", "0"]).int(), 1);
    assert_eq!(client.say("INCR n").int(), 2);
}

#[test]
fn with_tls_and_keys_only_a_client_with_a_key_is_served() {
    let node = Site::with(Security::TlsAndKeys).start("data", &[]);
    assert_eq!(node.put("key", b"value").status, 201);
    assert_eq!(node.say("GET key"), r#""value""#);
    assert_eq!(node.client().with_key(None).ask("GET", "/v1/keys/key", &[], b"").unwrap().status, 401);
    assert!(node.connect_with(None).unwrap().say("GET key").text().starts_with("NOAUTH"));
}

#[test]
fn a_backup_restores() {
    let site = Site::new();
    let node = site.start("data", &[]);
    let book = fill(&node);
    site.run(&format!("backup {} --file all.ekb", node.url())).is(0, &[]);
    site.run("restore all.ekb --to copy").is(0, &[]);
    book.verify(site.start("copy", &[]).at, &[]);
}

#[test]
fn an_export_is_imported() {
    let [source, target] = [(); 2].map(|()| Node::start(&["--memory-only"]));
    assert_eq!(source.say("RPUSH list a b"), ":2");
    source.site.run(&format!("export all.rdb --from {}", source.resp)).is(0, &[]);
    source.site.run(&format!("import all.rdb --to {}", target.resp)).is(0, &[]);
    assert_eq!(target.say("LRANGE list 0 -1"), r#"["a", "b"]"#);
}

#[test]
fn it_starts_as_redis_server() {
    let site = Site::new();
    let mut node = site.node("emberkeep", &[]);
    let ports = format!("--bind 127.0.0.1 --port {} --http-port {}", node.resp.port(), node.http.port());
    node.spawn_by(&mut site.tool(&format!("redis-server {ports} --lua-time-limit 333")));
    node.says("Ready to accept connections");
    assert!(node.say("CONFIG GET lua-time-limit").contains("333"));
}

#[test]
fn a_read_replica_follows_and_forwards_writes() {
    let primary = Node::start(&[]);
    let book = fill(&primary);
    let replica = primary.start_replica(&[]);
    book.wait_on(replica.at);
    replica.insist("PUT", "/v1/keys/forwarded", b"value");
    assert_eq!(primary.get("forwarded"), Some(b"value".to_vec()));
}

#[test]
fn a_failover_under_load_loses_no_write_and_sentinel_names_the_new_primary() {
    let mut set = Cluster::set(&[]);
    let writer = Writer::start("key", set.iter().map(|node| node.client()), &[QUORUM], 100);
    writer.load.wait_for_progress();
    set.kill_primary();
    let primary = set.primary();
    writer.load.wait_for_progress();
    writer.finish().verify(set[primary].at, &[QUORUM]);
    let port = set[primary].resp.port().to_string();
    eventually(|| set[primary].say("SENTINEL GET-MASTER-ADDR-BY-NAME mymaster").contains(&port));
}

#[test]
fn a_member_in_a_remote_zone_follows_the_voters() {
    let set = Cluster::plan(&Site::new(), &[4], &[]).in_zones(&["east", "east", "east", "west"]).start();
    set.primary();
    set[0].wait_status("all zones", |status| (0..4).all(|node| status["nodes"][node]["zone"].is_string()));
    wait_for("the setting", || set[0].run("cluster zones --primary east --voting east").ok());
    fill(&set[0]).wait_on(set[3].at);
    assert_eq!(set[3].info("availability_zone"), "west");
}

#[test]
fn a_new_set_takes_half_of_the_slots() {
    let mut cluster = Cluster::of(&[1], &[]);
    let book = fill(&cluster[0]);
    cluster.join(1, &[]);
    cluster.wait_for_slots(&[8192, 8192]);
    cluster.iter().for_each(|node| book.verify(node.at, &[]));
}

#[test]
fn bench_measures_a_server() {
    let node = Node::start(&["--memory-only"]);
    let run =
        node.site.run(&format!("bench -url {} --requests 200 -keys 10 --fill --json", node.redis_url()));
    assert_eq!(run.is(0, &[]).json()["requests"], 200);
}

#[test]
fn crash_test_finds_no_lost_write() {
    budget::reserve(4);
    Site::new().run("crash-test --data-dir scratch --rounds=2 --seed=7").is(0, &["0 keys lost"]);
}
