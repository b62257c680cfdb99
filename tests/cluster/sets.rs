//! Clusters of several replica sets, as real processes. Sets of one node are enough for nearly everything that sets do with each other.

mod collections;
mod inheritance;
mod messages;

use std::{
    net::SocketAddr,
    time::{Duration, Instant},
};

use axum::body::Bytes;

use crate::{
    grpc,
    grpc::messages::{BatchRequest, GetRequest, Operation, operation::Kind},
    support::{
        Book, Cluster, Node, ReplyExt, budget,
        endpoint::JSON,
        size::sized,
        wait::{eventually, rounds, wait_for},
        wire::ValueExt,
    },
};

/// Requires that every running node returns all of these writes at once.
#[track_caller]
fn verify(cluster: &Cluster, written: &Book) {
    for node in cluster.running() {
        written.verify(cluster[node].at, &[]);
    }
}

fn numbered(count: usize) -> impl Iterator<Item = (String, String)> {
    (0..count).map(|n| (format!("key{n}"), n.to_string()))
}

#[test]
fn a_set_joins_while_clients_write_and_any_node_answers_for_all_keys() {
    let mut cluster = Cluster::of(&[1], &[]);
    let mut written = Book::filled(cluster[0].at, numbered(sized(100, 500)));
    cluster.join(1, &[]);
    let (begun, mut clients) = (Instant::now(), [0, 1].map(|node| cluster[node].client()));
    for round in rounds("the slots") {
        for n in 0..50 {
            let (key, value) = (format!("key{}", (round * 50 + n) % sized(140, 700)), format!("{round}"));
            written.put(&mut clients[n % 2], &key, value.as_bytes()).unwrap().ok().unwrap();
        }
        if begun.elapsed() > Duration::from_secs(2)
            && cluster[0].status()["cluster"]["sets"][1]["slots"].as_u64() == Some(8192)
        {
            break;
        }
    }
    cluster.wait_for_slots(&[8192, 8192]);
    verify(&cluster, &written);
    // The slots and the keys survive a kill of all nodes.
    cluster.iter_mut().for_each(Node::kill);
    let cluster = cluster.start();
    cluster.wait_for_slots(&[8192, 8192]);
    verify(&cluster, &written);
}

/// One batch over both sets, and a call for each key.
async fn grpc_reads_all(address: SocketAddr) {
    let mut cache = grpc::client(address).await;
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
    let mut cluster = Cluster::of(&[1, 1], &[]);
    // Of Redis Cluster: the slot of `foo` is 12182, that of `bar` 5061.
    let replies = cluster.iter().map(|node| (node.at, node.say("SET foo 1")));
    let (own, moved): (Vec<_>, Vec<_>) = replies.partition(|(_, reply)| reply == "+OK");
    assert_eq!((own.len(), moved.len()), (1, 1));
    let (own, moved) = (own[0].0, &moved[0].1);
    assert!(
        moved.starts_with("-MOVED 12182 ") && moved.ends_with(&format!(":{}", own.resp.port())),
        "{moved}"
    );
    assert!(own.say("MGET foo bar").starts_with("-CROSSSLOT"));
    assert_eq!(own.connect().say("MGET foo {foo}bar").items().len(), 2);
    let strays =
        own.connect().run(&["EVAL", "redis.call('del', KEYS[1]) redis.pcall('get', 'baz')", "1", "foo"]);
    assert!(strays.text().contains("a non local key") && own.say("EXISTS foo") == ":1", "{strays}");
    assert!(own.say("CLUSTER INFO").contains("cluster_size:2"));
    // HTTP: any node, and a batch over both sets.
    let ops: Vec<String> = (0..40).map(|n| format!(r#"{{"op":"put","key":"k{n}","value":"{n}"}}"#)).collect();
    let batch = |node: usize, ops: &[String]| {
        let body = format!(r#"{{"ops":[{}]}}"#, ops.join(","));
        let reply = cluster[node].ask("POST", "/v1/batch", &[JSON], body.as_bytes()).unwrap();
        reply.json()["results"].clone()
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
    cluster.iter().for_each(|node| runtime.block_on(grpc_reads_all(node.http)));
    // A client reads its own write in the other set too.
    let seq = cluster[0].request("PUT", "/v1/keys/k1", b"1").header("emberkeep-seq").unwrap().to_owned();
    for n in 0..10 {
        let read =
            cluster[0].ask("GET", &format!("/v1/keys/k{n}"), &[("emberkeep-min-seq", &seq)], b"").unwrap();
        assert_eq!(read.status, 200, "{}", read.text());
    }
    // A popular key is reported by the node that has it.
    let read_often = |node: &Node, target| {
        let mut client = node.client();
        (0..200).for_each(|_| drop(client.ask("GET", target, &[], b"").unwrap()));
    };
    eventually(|| {
        read_often(&cluster[0], "/v1/keys/k7");
        cluster.iter().any(|node| node.json("/v1/hotkeys")["keys"][0]["key"] == "k7")
    });
    // The node that forwards the reads of a key reports its database too.
    cluster[0].request("PUT", "/v1/keys/private?db=3", b"1");
    for node in cluster.iter() {
        let db = wait_for("a hot key", || {
            read_often(node, "/v1/keys/private?db=3");
            let hot = node.json("/v1/hotkeys");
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
    let weighed = cluster[1].request("POST", "/cluster/sets/2?weight=0", b"");
    assert_eq!(weighed.status, 200, "{}", weighed.text());
    cluster.wait_for_slots(&[16384]);
    cluster[1].kill();
    for n in 0..40 {
        assert_eq!(cluster[0].request("GET", &format!("/v1/keys/k{n}"), b"").status, 200, "k{n}");
    }
}

#[test]
fn a_lost_set_is_reported_and_can_be_removed_with_its_keys() {
    let mut cluster = Cluster::of(&[1, 1], &[]);
    Book::filled(cluster[0].at, (0..50).map(|n| (format!("key{n}"), "old")));
    let at = cluster[0].at;
    let forget = || at.request("DELETE", "/cluster/sets/2", b"").status;
    assert_eq!(forget(), 400, "it answers");
    cluster[1].kill();
    eventually(|| at.health().contains("do not answer") && forget() == 200);
    let left = (0..50).filter(|n| at.request("GET", &format!("/v1/keys/key{n}"), b"").status == 200);
    assert!((10..40).contains(&left.count()), "those of the first set");
    let written = Book::filled(at, numbered(50));
    assert_eq!(written.refused, 0);
    verify(&cluster, &written);
}

/// Regression: half of the keys moved to one disk.
#[test]
fn a_single_node_joins_a_replicated_cluster_only_if_that_is_allowed() {
    budget::reserve(4);
    let set = Cluster::set(&[]);
    let join = format!("--join={}", set[0].url());
    let mut lone = set.site.start("lone", &[&join]);
    lone.says("--allow-unreplicated");
    assert!(set[set.primary()].status()["cluster"].is_null());
    assert!(lone.ask("GET", "/readyz", &[], b"").unwrap().ok().is_err());

    lone.set_flags(&[&join, "--allow-unreplicated"]).restart();
    set.wait_for_slots(&[8192, 8192]);
    // A node that has joined needs the flag no more.
    let key = set.key_of_set(2);
    lone.set_flags(&[&join]).restart();
    lone.insist("GET", &format!("/v1/keys/{key}"), b"");
}

#[test]
fn a_single_node_does_not_join_a_single_first_one_beside_a_replicated_set() {
    budget::reserve(5);
    let cluster = Cluster::of(&[1, 3], &[]);
    let lone = cluster.site.start("lone", &["--join", &cluster[0].url()]);
    lone.says("--allow-unreplicated");
    assert_eq!(cluster[0].status()["cluster"]["sets"].as_array().unwrap().len(), 2);
}

/// It would lose its own data, or bring back deleted keys.
#[test]
fn a_set_with_data_of_its_own_does_not_join_and_says_why() {
    let mut cluster = Cluster::of(&[1], &[]);
    cluster.plan_set(1, &[]);
    assert_eq!(cluster.site.start(&cluster[1].data_dir, &[]).put("own", b"1").status, 201);
    cluster[1].spawn();
    cluster[1].says("this replica set has data of its own");
    assert!(cluster[0].status()["cluster"].is_null());
}

#[test]
fn a_node_that_waits_takes_the_place_of_a_dead_one_in_any_set() {
    budget::reserve(5);
    let mut cluster = Cluster::of(&[1], &[]);
    cluster.join(3, &["--replace-after", "2s"]);
    cluster.wait_for_slots(&[8192, 8192]);
    let written = Book::filled(cluster[0].at, numbered(sized(20, 100)));
    // It does not know the set that will need it.
    let spare = cluster.plan_spare();
    cluster[spare].spawn();
    cluster[2].kill();
    cluster[spare].wait_ready();
    verify(&cluster, &written);
    let spare = format!(":{}", cluster[spare].http.port());
    cluster[0].wait_status("the spare", |status| {
        let nodes = status["cluster"]["sets"][1]["nodes"].as_array().unwrap();
        // The first set hears of the death and of the replacement some seconds later.
        let has_spare = nodes.iter().any(|node| node["url"].as_str().unwrap().ends_with(&spare));
        has_spare && nodes.len() == 3 && nodes.iter().all(|node| node["state"] == "up")
    });
}

/// Regression: it joined, and evicted a sixth of the keys without a warning.
#[test]
fn a_set_with_a_tier_takes_no_slots_whose_keys_do_not_fit_into_its_memory() {
    let mut cluster = Cluster::of(&[1], &[]);
    let written = Book::filled(cluster[0].at, (0..700).map(|n| (format!("{n:0>3500}"), n.to_string())));
    cluster.join(1, &["--max-resident", "1MiB"]);
    eventually(|| cluster[0].status()["cluster"]["problem"].to_string().contains("raise its --max-resident"));
    verify(&cluster, &written);
}

#[test]
fn a_set_that_is_too_small_for_its_share_takes_no_slots_that_do_not_fit_and_says_so() {
    let mut cluster = Cluster::of(&[1], &[]);
    let (count, len) = sized((300, 1000), (600, 500));
    let value = |n: usize| format!("{n:0>len$}");
    let written = Book::filled(cluster[0].at, (0..count).map(|n| (format!("key{n}"), value(n))));
    let small = cluster.join(1, &["--max-memory", "100KiB"]).start;
    for node in [small, 0] {
        eventually(|| cluster[node].health().contains("set 2 has too little memory"));
    }
    assert!(cluster[0].status()["cluster"]["problem"].is_string());
    let raised = cluster[small].ask("PATCH", "/v1/config", &[], br#"{"max_memory":"10MiB"}"#);
    assert_eq!(raised.unwrap().status, 200);
    eventually(|| cluster[0].status()["cluster"]["sets"][1]["slots"].as_u64() > Some(7000));
    verify(&cluster, &written);
}
