//! Clusters of several replica sets, as real processes.

mod collections;
mod inheritance;
mod messages;

use std::{
    collections::BTreeMap,
    thread,
    time::{Duration, Instant},
};

use axum::body::Bytes;
use serde_json::Value;
use tempfile::TempDir;

use super::ask;
use crate::{
    grpc::{
        self,
        messages::{BatchRequest, GetRequest, Operation, operation::Kind},
    },
    support::{
        ports::free_ports,
        process::{Process, election_timeout},
        size::sized,
        wait::wait_for,
    },
};

/// Mostly sets of one node each. That is enough for nearly everything that sets do with each other.
pub struct Cluster {
    dir: TempDir,
    /// Ports of HTTP and of the Redis protocol.
    ports: Vec<(u16, u16)>,
    /// Flags of each node, beside its ports and its directory.
    flags: Vec<Vec<String>>,
    pub nodes: Vec<Option<Process>>,
}

impl Cluster {
    pub fn of_one() -> Cluster {
        Cluster::of_one_with(&[])
    }

    fn of_one_with(flags: &[&str]) -> Cluster {
        let dir = tempfile::tempdir().unwrap();
        let mut cluster = Cluster { dir, ports: vec![], flags: vec![], nodes: vec![] };
        cluster.add(free_ports(2), flags);
        cluster.begin(0);
        cluster
    }

    /// Starts one more set, which joins the first one.
    pub fn join(&mut self) {
        let node = self.add(free_ports(2), &["--join", &self.url(0)]);
        self.begin(node);
    }

    fn add(&mut self, ports: Vec<u16>, flags: &[&str]) -> usize {
        self.ports.push((ports[0], ports[1]));
        self.flags.push(flags.iter().map(|flag| (*flag).to_owned()).collect());
        self.nodes.push(None);
        self.nodes.len() - 1
    }

    pub fn url(&self, node: usize) -> String {
        format!("http://localhost:{}", self.ports[node].0)
    }

    pub fn begin(&mut self, node: usize) {
        self.start(node);
        self.wait_for(node);
    }

    fn start(&mut self, node: usize) {
        let data_dir = self.dir.path().join(node.to_string());
        let flags: Vec<&str> = self.flags[node].iter().map(String::as_str).collect();
        self.nodes[node] = Some(Process::serve_at(self.ports[node], &data_dir, &flags));
    }

    fn wait_for(&self, node: usize) {
        wait_for(&format!("node {node} to be ready"), || {
            let reply = ask(self.ports[node].0, "GET", "/readyz", &[], b"");
            reply.filter(|reply| reply.status == 200).ok_or_else(|| self.said())
        });
    }

    fn said(&self) -> String {
        self.nodes.iter().flatten().map(Process::output).collect::<Vec<_>>().join("\n---\n")
    }

    fn status(&self, node: usize) -> Value {
        let reply = ask(self.ports[node].0, "GET", "/cluster/status", &[], b"");
        reply.and_then(|reply| serde_json::from_slice(&reply.body).ok()).unwrap_or_default()
    }

    /// Waits until these sets have these numbers of slots, as all of them know, and no slot is moving.
    pub fn settle(&self, slots: &[u64]) {
        let begun = Instant::now();
        let is_settled = |status: &Value| {
            let sets = status["cluster"]["sets"].as_array();
            let counts: Vec<u64> =
                sets.into_iter().flatten().map(|set| set["slots"].as_u64().unwrap_or_default()).collect();
            counts == slots && status["cluster"]["moves"].as_array().is_some_and(Vec::is_empty)
        };
        let running = || (0..self.nodes.len()).filter(|node| self.nodes[*node].is_some());
        while !running().all(|node| is_settled(&self.status(node))) {
            let said = || running().map(|node| self.status(node).to_string()).collect::<Vec<_>>();
            assert!(begun.elapsed() < Duration::from_secs(90), "{:?}\n{}", said(), self.said());
            thread::sleep(Duration::from_millis(50));
        }
    }

    fn put(&self, node: usize, key: &str, value: &str) {
        let reply =
            ask(self.ports[node].0, "PUT", &format!("/v1/keys/{key}"), &[], value.as_bytes()).unwrap();
        let said = || String::from_utf8_lossy(&reply.body).into_owned() + "\n" + &self.said();
        assert!(reply.status / 100 == 2, "node={node} key={key} status={} {}", reply.status, said());
    }

    /// Checks that every node returns all of these values.
    fn expect(&self, written: &BTreeMap<String, String>) {
        for (http, _) in &self.ports {
            let mut connection = crate::support::client::connect(([127, 0, 0, 1], *http).into()).unwrap();
            for (key, value) in written {
                let read = connection.request("GET", &format!("/v1/keys/{key}"), &[], b"").unwrap();
                let found = String::from_utf8_lossy(&read.body);
                assert_eq!((read.status, &*found), (200, value.as_str()), "key={key}");
            }
        }
    }
}

#[test]
fn a_set_joins_while_clients_write_and_any_node_answers_for_all_keys() {
    let mut cluster = Cluster::of_one();
    let mut written: BTreeMap<String, String> =
        (0..sized(100, 500)).map(|n| (format!("key{n}"), n.to_string())).collect();
    written.iter().for_each(|(key, value)| cluster.put(0, key, value));
    cluster.join();
    let begun = Instant::now();
    for round in 0.. {
        for n in 0..50 {
            let (key, value) = (format!("key{}", (round * 50 + n) % sized(140, 700)), format!("{round}"));
            cluster.put(n % 2, &key, &value);
            written.insert(key, value);
        }
        if begun.elapsed() > Duration::from_secs(2)
            && cluster.status(0)["cluster"]["sets"][1]["slots"].as_u64() == Some(8192)
        {
            break;
        }
        assert!(begun.elapsed() < Duration::from_secs(90), "{}", cluster.said());
    }
    cluster.settle(&[8192, 8192]);
    cluster.expect(&written);
    // The slots and the keys survive a kill of all nodes.
    cluster.nodes.iter_mut().for_each(|node| *node = None);
    (0..2).for_each(|node| cluster.begin(node));
    cluster.settle(&[8192, 8192]);
    cluster.expect(&written);
}

/// The text of a reply to one line of the Redis protocol.
pub(super) fn redis(port: u16, line: &str) -> String {
    use std::io::{Read, Write};
    let mut stream = std::net::TcpStream::connect(("127.0.0.1", port)).unwrap();
    stream.write_all(format!("{line}\r\nQUIT\r\n").as_bytes()).unwrap();
    let mut text = String::new();
    stream.read_to_string(&mut text).unwrap();
    text
}

/// One batch over both sets, and a call for each key.
async fn grpc_reads_all(port: u16) {
    let mut cache = grpc::client(([127, 0, 0, 1], port).into()).await;
    let keys: Vec<Bytes> = (0..40).map(|n| format!("k{n}").into()).collect();
    let operation =
        |key: &Bytes| Operation { kind: Kind::Get.into(), key: key.clone(), ..Operation::default() };
    let request =
        BatchRequest { operations: keys.iter().map(operation).collect(), ..BatchRequest::default() };
    let outcomes = cache.batch(request).await.unwrap().into_inner().outcomes;
    for (n, (key, outcome)) in keys.into_iter().zip(outcomes).enumerate() {
        let alone = cache.get(GetRequest { key, ..GetRequest::default() }).await.unwrap().into_inner();
        assert_eq!((outcome.value, alone.value), (n.to_string().into(), n.to_string().into()));
    }
}

#[test]
fn each_protocol_finds_the_set_of_a_key_and_a_set_without_weight_can_be_stopped() {
    let mut cluster = Cluster::of_one();
    cluster.join();
    cluster.settle(&[8192, 8192]);
    let ports = cluster.ports.clone();
    // Of Redis Cluster: the slot of `foo` is 12182, that of `bar` 5061.
    let replies: Vec<(u16, String)> =
        ports.iter().map(|(_, resp)| (*resp, redis(*resp, "SET foo 1"))).collect();
    let (own, moved): (Vec<_>, Vec<_>) = replies.into_iter().partition(|(_, reply)| reply.starts_with("+OK"));
    assert_eq!((own.len(), moved.len()), (1, 1));
    let own = own[0].0;
    let moved = moved[0].1.lines().next().unwrap();
    assert!(moved.starts_with("-MOVED 12182 ") && moved.ends_with(&format!(":{own}")), "{moved}");
    assert!(redis(own, "MGET foo bar").starts_with("-CROSSSLOT"));
    assert!(redis(own, "MGET foo {foo}bar").starts_with("*2"));
    let strays =
        redis(own, "EVAL \"redis.call('del', KEYS[1]) redis.pcall('get', 'baz')\" 1 foo\r\nEXISTS foo");
    assert!(strays.contains("a non local key") && strays.contains("\r\n:1\r\n"), "{strays}");
    assert!(redis(own, "CLUSTER INFO").contains("cluster_size:2"));
    // HTTP: any node, and a batch over both sets.
    let ops: Vec<String> = (0..40).map(|n| format!(r#"{{"op":"put","key":"k{n}","value":"{n}"}}"#)).collect();
    let batch = |node: usize, ops: &[String]| {
        let body = format!(r#"{{"ops":[{}]}}"#, ops.join(","));
        let reply = ask(ports[node].0, "POST", "/v1/batch", &[super::JSON], body.as_bytes()).unwrap();
        serde_json::from_slice::<Value>(&reply.body).unwrap()["results"].clone()
    };
    let written = batch(1, &ops);
    assert!((0..40).all(|n| written[n]["status"] == 201), "{written}");
    let mut ops: Vec<String> = (0..40).map(|n| format!(r#"{{"op":"get","key":"k{n}"}}"#)).collect();
    ops.push(r#"{"op":"get","key":"none"}"#.to_owned());
    ops.push(r#"{"op":"delete","key":"k1","if_version":"7"}"#.to_owned());
    let read = batch(0, &ops);
    let values: Vec<_> = (0..40).filter_map(|n| read[n]["value"].as_str()?.parse::<usize>().ok()).collect();
    assert_eq!(values, (0..40).collect::<Vec<_>>(), "{read}");
    assert_eq!((&read[40]["code"], &read[41]["status"]), (&"key-not-found".into(), &412.into()));
    // Each node serves all keys over gRPC too.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    ports.iter().for_each(|(http, _)| runtime.block_on(grpc_reads_all(*http)));
    // A client reads its own write in the other set too.
    let seq =
        ask(ports[0].0, "PUT", "/v1/keys/k1", &[], b"1").unwrap().header("emberkeep-seq").unwrap().to_owned();
    for n in 0..10 {
        let read =
            ask(ports[0].0, "GET", &format!("/v1/keys/k{n}"), &[("emberkeep-min-seq", &seq)], b"").unwrap();
        assert_eq!(read.status, 200, "{}", String::from_utf8_lossy(&read.body));
    }
    // A popular key is reported by the node that has it.
    let begun = Instant::now();
    let names_it = |port: u16| {
        let keys = ask(port, "GET", "/v1/hotkeys", &[], b"").unwrap();
        serde_json::from_slice::<Value>(&keys.body).unwrap()["keys"][0]["key"] == "k7"
    };
    while !ports.iter().any(|(port, _)| names_it(*port)) {
        assert!(begun.elapsed() < Duration::from_secs(60));
        (0..200).for_each(|_| drop(ask(ports[0].0, "GET", "/v1/keys/k7", &[], b"").unwrap()));
    }
    // The node that forwards the reads of a key reports its database too.
    ask(ports[0].0, "PUT", "/v1/keys/private?db=3", &[], b"1").unwrap();
    for (port, _) in &ports {
        let db = crate::support::wait::wait_for("a hot key", || {
            (0..200).for_each(|_| drop(ask(*port, "GET", "/v1/keys/private?db=3", &[], b"").unwrap()));
            let hot: Value =
                serde_json::from_slice(&ask(*port, "GET", "/v1/hotkeys", &[], b"").unwrap().body).unwrap();
            hot["keys"]
                .as_array()
                .unwrap()
                .iter()
                .find(|key| key["key"] == "private")
                .map(|key| key["db"].clone())
                .ok_or(hot)
        });
        assert_eq!(db, 3);
    }
    // The second set returns its keys and can be stopped.
    let weighed = ask(ports[1].0, "POST", "/cluster/sets/2?weight=0", &[], b"").unwrap();
    assert_eq!(weighed.status, 200, "{}", String::from_utf8_lossy(&weighed.body));
    cluster.settle(&[16384]);
    cluster.nodes[1] = None;
    for n in 0..40 {
        assert_eq!(ask(ports[0].0, "GET", &format!("/v1/keys/k{n}"), &[], b"").unwrap().status, 200, "k{n}");
    }
}

#[test]
fn a_lost_set_is_reported_and_can_be_removed_with_its_keys() {
    let mut cluster = Cluster::of_one();
    cluster.join();
    cluster.settle(&[8192, 8192]);
    (0..50).for_each(|n| cluster.put(0, &format!("key{n}"), "old"));
    let port = cluster.ports[0].0;
    let forget = || ask(port, "DELETE", "/cluster/sets/2", &[], b"").unwrap().status;
    assert_eq!(forget(), 400, "it answers");
    cluster.nodes[1] = None;
    cluster.ports.pop();
    let begun = Instant::now();
    let warns = || String::from_utf8(ask(port, "GET", "/health", &[], b"").unwrap().body).unwrap();
    while !warns().contains("do not answer") || forget() != 200 {
        assert!(begun.elapsed() < Duration::from_secs(60), "{}", warns());
        thread::sleep(Duration::from_millis(100));
    }
    let left =
        (0..50).filter(|n| ask(port, "GET", &format!("/v1/keys/key{n}"), &[], b"").unwrap().status == 200);
    assert!((10..40).contains(&left.count()), "those of the first set");
    let written: BTreeMap<String, String> = (0..50).map(|n| (format!("key{n}"), n.to_string())).collect();
    written.iter().for_each(|(key, value)| cluster.put(0, key, value));
    cluster.expect(&written);
}

/// It would lose its own data, or bring back deleted keys.
#[test]
fn a_set_with_data_of_its_own_does_not_join_and_says_why() {
    let mut cluster = Cluster::of_one();
    let data_dir = cluster.dir.path().join("1");
    let mut alone = Process::serve(&data_dir, &[]);
    assert_eq!(ask(alone.address().unwrap().port(), "PUT", "/v1/keys/own", &[], b"1").unwrap().status, 201);
    drop(alone);
    let flags = ["--join", &cluster.url(0)].map(str::to_owned);
    let node = cluster.add(free_ports(2), &[&flags[0], &flags[1]]);
    cluster.start(node);
    let begun = Instant::now();
    while !cluster.said().contains("this replica set has data of its own") {
        assert!(begun.elapsed() < Duration::from_secs(60), "{}", cluster.said());
        thread::sleep(Duration::from_millis(50));
    }
    assert!(cluster.status(0)["cluster"].is_null());
}

#[test]
fn a_node_that_waits_takes_the_place_of_a_dead_one_in_any_set() {
    let mut cluster = Cluster::of_one();
    let first = cluster.url(0);
    let ports = [(); 3].map(|()| free_ports(2));
    let peers = ports.each_ref().map(|ports| format!("http://localhost:{}", ports[0])).join(",");
    let flags = ["--join", &first, "--peers", &peers, "--replace-after", "2s", election_timeout()];
    for ports in ports {
        let node = cluster.add(ports, &flags);
        cluster.start(node);
    }
    (1..4).for_each(|node| cluster.wait_for(node));
    cluster.settle(&[8192, 8192]);
    let written: BTreeMap<String, String> =
        (0..sized(20, 100)).map(|n| (format!("key{n}"), n.to_string())).collect();
    written.iter().for_each(|(key, value)| cluster.put(0, key, value));
    // It does not know the set that will need it.
    let ports = free_ports(2);
    let peers = format!("{first},http://localhost:{}", ports[0]);
    let spare = cluster.add(ports, &["--peers", &peers, election_timeout()]);
    cluster.start(spare);
    cluster.nodes[2] = None;
    cluster.wait_for(spare);
    cluster.ports.remove(2);
    cluster.expect(&written);
    let spare = format!(":{}", cluster.ports[3].0);
    let begun = Instant::now();
    loop {
        let status = cluster.status(0);
        let nodes = status["cluster"]["sets"][1]["nodes"].as_array().unwrap();
        // The first set hears of the death and of the replacement some seconds later.
        let has_spare = nodes.iter().any(|node| node["url"].as_str().unwrap().ends_with(&spare));
        if has_spare && nodes.len() == 3 && nodes.iter().all(|node| node["state"] == "up") {
            return;
        }
        assert!(begun.elapsed() < Duration::from_secs(60), "{status}");
        thread::sleep(Duration::from_millis(50));
    }
}

/// Regression: it joined, and evicted a sixth of the keys without a warning.
#[test]
fn a_set_with_a_tier_takes_no_slots_whose_keys_do_not_fit_into_its_memory() {
    let mut cluster = Cluster::of_one();
    let written: BTreeMap<_, _> = (0..700).map(|n| (format!("{n:0>3500}"), n.to_string())).collect();
    written.iter().for_each(|(key, value)| cluster.put(0, key, value));
    let small = cluster.add(free_ports(2), &["--join", &cluster.url(0), "--max-resident", "1MiB"]);
    cluster.begin(small);
    crate::support::wait::eventually(|| {
        cluster.status(0)["cluster"]["problem"].to_string().contains("raise its --max-resident")
    });
    cluster.expect(&written);
}

#[test]
fn a_set_that_is_too_small_for_its_share_takes_no_slots_that_do_not_fit_and_says_so() {
    let mut cluster = Cluster::of_one();
    let (count, len) = sized((300, 1000), (600, 500));
    let value = |n: usize| format!("{n:0>len$}");
    let written: BTreeMap<_, _> = (0..count).map(|n| (format!("key{n}"), value(n))).collect();
    written.iter().for_each(|(key, value)| cluster.put(0, key, value));
    let small = cluster.add(free_ports(2), &["--join", &cluster.url(0), "--max-memory", "100KiB"]);
    cluster.begin(small);
    for node in [small, 0] {
        let health = || ask(cluster.ports[node].0, "GET", "/health", &[], b"").unwrap().body;
        crate::support::wait::eventually(|| {
            String::from_utf8_lossy(&health()).contains("set 2 has too little memory")
        });
    }
    assert!(cluster.status(0)["cluster"]["problem"].is_string());
    let raised = ask(cluster.ports[small].0, "PATCH", "/v1/config", &[], br#"{"max_memory":"10MiB"}"#);
    assert_eq!(raised.unwrap().status, 200);
    crate::support::wait::eventually(|| {
        cluster.status(0)["cluster"]["sets"][1]["slots"].as_u64() > Some(7000)
    });
    cluster.expect(&written);
}
