//! Copies that are attached, or put in the place of their original: they serve no key until the cluster has confirmed their map.

use super::*;

#[test]
fn a_restored_set_replaces_a_lost_one_once_it_is_attached() {
    budget::reserve(4);
    let mut live = Live::start();
    let dirs = [0, 1].map(|set| restore(&live.sets[set], ""));
    // Starts the first set at its old address.
    live.sets[0].data_dir.clone_from(&dirs[0]);
    live.sets[0].restart();
    assert_eq!(put(&live.sets[1], &live.keys[0], "forwarded"), 503);
    live.sets[1].kill();
    attach(&mut live.sets[0]);
    // Starts the second set as three nodes at new addresses.
    let mut set = Cluster::plan(&live.site, &[3], &[]);
    fs::rename(&dirs[1], &set[0].data_dir).unwrap();
    set[0].spawn();
    set[0].says("detached copy");
    set[0].kill();
    set[0].run_offline("cluster attach").is(0, &[]);
    set.iter_mut().for_each(Node::spawn);
    eventually(|| map(&live.sets[0])["sets"][1]["nodes"].as_array().unwrap().len() == 3);
    eventually(|| live.keys.iter().all(|key| has(&live.sets[0], key, "live")));
}

#[test]
fn a_restored_first_set_keeps_an_address_that_it_got_after_its_backup() {
    let Live { sets: [mut first, mut second], keys, .. } = Live::start();
    let restored = restore(&first, "");
    first.kill();
    first.renumber();
    first.serve();
    second.set_flags(&["--join", &url(&first)]).restart();
    eventually(|| lists(&second, 0, &first) && put(&second, &keys[1], "later") < 300);
    second.set_flags(&[]).restart();
    first.data_dir = restored;
    attach(&mut first);
    eventually(|| first.is_ready() && map(&first)["epoch"] == map(&second)["epoch"]);
    assert!(lists(&second, 0, &first));
    eventually(|| has(&second, &keys[0], "live"));
}

#[test]
fn an_attached_set_names_the_slots_that_it_got_after_its_backup() {
    let mut live = Live::start();
    let restored = restore(&live.sets[1], "");
    assert_eq!(post(&live.sets[0], "/cluster/sets/2?weight=3", "").status, 200);
    eventually(|| live.sets.iter().all(|set| map(set)["sets"][0]["slots"] == 4096));
    live.sets[1].data_dir = restored;
    attach(&mut live.sets[1]);
    live.sets[1].says("their keys may be missing");
    let output = live.sets[1].output();
    let named = output.split("older ones, slots=").nth(1).unwrap().split('"').next().unwrap();
    assert_eq!(named.parse::<emberkeep::internal::placement::Slots>().unwrap().len(), 4096);
}

#[test]
fn a_restored_cluster_takes_no_address_that_its_first_set_cannot_reach() {
    let live = Cluster::of(&[1, 1], &[]);
    let (key, site) = (live.key_of_set(2), &live.site);
    site.run(&format!("backup {} backup", live[0].url())).is(0, &[]);
    site.run("restore backup --to new").is(0, &[]);
    let first = site.start("new/set-1", &[]);
    let wrong = format!("--advertise={}", crate::support::ports::free_address());
    let mut second = site.start("new/set-2", &["--join", &first.url(), &wrong]);
    second.says("check its --advertise");
    assert_eq!(second.status()["verdict"]["writes"], false);
    second.flags.pop();
    second.restart();
    eventually(|| first.get(&key).is_some());
}

/// Regression: the set acknowledged writes for slots that had moved since its backup.
#[test]
fn an_attached_set_serves_no_key_until_its_old_map_is_confirmed() {
    for (lost, other) in [(0, 1), (1, 0)] {
        let mut live = Live::start();
        let restored = restore(&live.sets[lost], "");
        let weigh = format!("/cluster/sets/{}?weight=3", other + 1);
        assert_eq!(post(&live.sets[0], &weigh, "").status, 200);
        eventually(|| live.sets.iter().all(|set| map(set)["sets"][lost]["slots"] == 4096));
        // The status shows a map before it is durable.
        assert!(put(&live.sets[other], &live.keys[other], "live") < 300);
        live.sets[other].kill();
        live.sets[lost].data_dir = restored;
        attach(&mut live.sets[lost]);
        live.sets[lost].restart();
        assert_eq!(put(&live.sets[lost], &live.keys[lost], "early"), 503);
        assert!(live.sets[lost].health().contains("serves no key until the cluster has granted"));

        live.sets[other].restart();
        eventually(|| live.sets[lost].is_ready());
        assert_eq!(map(&live.sets[lost])["sets"][lost]["slots"], 4096);
        eventually(|| live.keys.iter().all(|key| has(&live.sets[lost], key, "live")));
    }
}

/// Regression: the map got a Redis address without a host, could not be read again, and every client was refused.
#[test]
fn a_first_set_that_advertises_only_http_keeps_a_readable_map() {
    let Live { sets: [mut first, second], keys, .. } = Live::start();
    first.flags.push(format!("--advertise={}", url(&first)));
    for was_damaged in [false, true] {
        first.kill();
        // No Redis address, or the one that preview 2 stored.
        let resp = was_damaged.then(|| format!("http://:{}", first.resp.port()));
        configure(&first.data_dir, |config| {
            config["placement"]["map"]["sets"]["1"]["nodes"][0]["resp"] = json!(resp)
        });
        first.serve();
        eventually(|| {
            assert!(has(&first, &keys[0], "live"));
            first.say("CLUSTER NODES").contains(&first.resp.to_string())
        });
        eventually(|| has(&second, &keys[0], "live"));
    }
}

#[test]
fn a_stale_first_set_changes_nothing_until_a_silent_set_is_given_up() {
    let Live { sets: [mut first, mut second], keys, .. } = Live::start();
    second.kill();
    first.kill();
    // An old copy is put back at the same address, without `cluster attach`.
    first.data_dir = clone(&first.data_dir, "old");
    first.restart();
    let epoch = map(&first)["epoch"].take();
    assert_eq!(post(&first, "/cluster/sets/2?weight=3", "").status, 503);
    assert_eq!(post(&first, "/v1/api-keys", r#"{"name":"new","role":"admin"}"#).status, 503);
    assert_eq!(first.request("GET", "/v1/keys", b"").status, 503);
    // Each command waits five seconds for an owner, so together they outlast the wait of every new first set.
    for command in ["FLUSHALL", "SCAN 0"] {
        assert!(first.say(command).starts_with("-TRYAGAIN"), "{command}");
    }
    assert_eq!(map(&first)["epoch"], epoch);

    let forget = "cluster forget 2 --accept-data-loss";
    let early = first.run(forget);
    assert!(early.err.contains("no longer waits"), "{early:?}");
    eventually(|| has(&first, &keys[0], "live"));
    first.run(forget).is(0, &[]);
    assert_eq!(put(&first, &keys[1], "new"), 201);
}

/// Regression: the refusal counted as a key that had just moved, so the request was repeated for ever.
#[test]
fn a_fenced_first_set_refuses_changes_also_during_a_move() {
    let Live { sets: [mut first, mut second], .. } = Live::start();
    second.kill();
    first.kill();
    first.data_dir = clone(&first.data_dir, "old");
    configure(&first.data_dir, |config| {
        let map = &mut config["placement"]["map"];
        map["moves"] = json!({ "1": { "from": 2, "to": 1, "slots": map["sets"]["2"]["slots"] } });
    });
    attach(&mut first);
    assert_eq!(post(&first, "/cluster/sets/2?weight=3", "").status, 503);
}

/// Regression: a higher LSN of its own history counted as having caught up.
#[test]
fn a_copy_that_cannot_follow_its_primary_keeps_distrusting_its_map() {
    budget::reserve(4);
    let live = Live::start();
    let restored = restore(&live.sets[1], "");
    let stranger = live.site.start("stranger", &[]);
    let mut copy = live.site.start(&restored, &["--replica-of", &url(&stranger)]);
    // The command waits five seconds for an owner, which outlasts many checks.
    assert!(copy.say("SCAN 0").starts_with("-TRYAGAIN"));
    copy.kill();
    assert!(fs::read_to_string(restored.join("ORIGIN")).unwrap().contains(r#""attached":true"#));
}

/// Regression: only single nodes were fenced. A copy that founded a set, and a set of copies, served their old maps.
#[test]
fn a_set_that_begins_from_copies_serves_no_key_until_its_map_is_confirmed() {
    budget::reserve(4);
    let site = Site::new();
    let mut first = site.start("first", &[]);
    let mut set = Cluster::plan(&site, &[3], &[]);
    let dirs = [0, 1, 2].map(|node| set[node].data_dir.clone());
    let replace_by_copy = |dir: &Path| {
        let copy = clone(dir, "copy");
        fs::remove_dir_all(dir).unwrap();
        fs::rename(copy, dir).unwrap();
    };
    let mut founder = site.node(&dirs[0], &["--join", &url(&first)]);
    founder.at = set[0].at;
    founder.serve();
    eventually(|| [&first, &founder].iter().all(|node| map(node)["sets"][1]["slots"] == 8192));
    let key = store_own_key(&founder);
    let all_have = |set: &Cluster, value: &[u8]| {
        let has_it = |node: &Node| {
            node.client().ok("GET", &key_target(&key), &[ONE], b"").is_ok_and(|read| read.body == value)
        };
        eventually(|| set.iter().all(has_it));
    };
    founder.kill();
    // As after a reboot, the socket does not show that the copy has replaced its original.
    let origin = fs::read_to_string(dirs[0].join("ORIGIN")).unwrap();
    fs::write(dirs[0].join("ORIGIN"), origin.replace("127.0.0.1", "elsewhere")).unwrap();
    for copies in [&dirs[..1], &dirs] {
        first.kill();
        copies.iter().for_each(|dir| replace_by_copy(dir));
        set.iter_mut().for_each(Node::spawn);
        eventually(|| set.iter().all(|node| node.status()["primary"].is_string()));
        let has_fence = |node: &Node| {
            let refused = node.request("PUT", &key_target(&key), b"early");
            assert_eq!(refused.status, 503);
            refused.text().contains("confirms its map")
        };
        let is_settled = |dir: &PathBuf| {
            let origin = fs::read_to_string(dir.join("ORIGIN")).unwrap();
            !origin.contains(r#""attached":true"#) && !origin.contains(r#""file":null"#)
        };
        eventually(|| dirs.iter().all(is_settled) && set.iter().all(has_fence));
        first.restart();
        all_have(&set, b"live");
        // Every member votes, and has a ledger, before it is copied.
        eventually(|| map(&first)["sets"][1]["nodes"].as_array().unwrap().len() == 3);
        set.iter_mut().for_each(Node::kill);
    }

    // A single copy among originals takes their map, and needs no first set.
    first.kill();
    set[..2].iter_mut().for_each(Node::spawn);
    eventually(|| set[0].try_put(&key, b"later"));
    replace_by_copy(&dirs[2]);
    set[2].spawn();
    all_have(&set, b"later");

    // So does a replica that is seeded from a backup, even if it follows a member that does not lead.
    let follower = set.iter().find(|node| node.status()["primary"] != node.name).unwrap();
    let replica = site.start(restore(follower, ""), &["--replica-of", &url(follower)]);
    eventually(|| has(&replica, &key, "later"));
}

#[test]
fn the_map_keeps_a_set_that_is_starting() {
    let mut live = Live::start();
    let restored = restore(&live.sets[1], "");
    let [first, second] = &mut live.sets;
    let epoch = map(first)["epoch"].take();
    second.kill();
    // A node that waits for peers answers as one that loads its data does, for as long as the test needs.
    let peers = format!("--peers=http://{},http://{}", free_address(), free_address());
    let mut starting = live.site.node("waits", &[&peers]);
    starting.at = second.at;
    starting.spawn();
    eventually(|| starting.ask("GET", "/readyz", &[], b"").is_ok());
    let mut copy = live.site.node(&restored, &[]);
    attach(&mut copy);
    eventually(|| {
        assert_eq!(map(first)["epoch"], epoch);
        copy.output().contains("is starting")
    });
    assert_eq!(put(&copy, &live.keys[1], "early"), 503);
    for command in ["SET {key} early", "GET {key}"] {
        assert!(copy.say(&command.replace("{key}", &live.keys[1])).starts_with("-TRYAGAIN"));
    }
    let batch = json!({ "ops": [{ "op": "delete", "key": live.keys[1] }] });
    assert!(post(&copy, "/v1/batch", &batch.to_string()).text().contains("serves no key"));
    let refused = block_on(async {
        let request = GetRequest { key: live.keys[1].clone().into(), ..GetRequest::default() };
        grpc::client(copy.http).await.get(request).await.unwrap_err()
    });
    assert!(refused.message().contains("serves no key"), "{refused}");
}

/// Sends what a copy sends under a release that does not detach it.
#[test]
fn the_map_ignores_the_requests_of_a_copy_that_runs_an_older_release() {
    let live = Live::start();
    let [first, second] = &live.sets;
    let mut old = configure(&restore(&live.sets[1], ""), |_| ())["placement"]["map"].take();
    let epoch = old["epoch"].as_u64().unwrap();
    let copy = format!("http://{}", free_address());
    let report = |http: &str, epoch| {
        let nodes = json!([{ "http": http, "resp": null }]);
        json!({ "Report": { "number": 2, "data_set": old["sets"]["2"]["data_set"], "nodes": nodes, "epoch": epoch } })
    };
    let of_second = vec![
        report(&copy, epoch),
        report(&copy, epoch + 1),
        report(&url(second), epoch),
        json!({ "Complete": 1 }),
    ];
    old["epoch"] = json!(epoch + 1);
    old["sets"]["1"]["nodes"][0]["http"] = json!(copy);
    let of_first = vec![json!({ "Learn": { "map": old, "keys": [], "is_protected": false } })];
    for (to, requests) in [(first, of_second), (second, of_first)] {
        block_on(async {
            let link = Link::new(url(to).parse().unwrap(), "/v1/cluster/link".to_owned(), None);
            for request in requests {
                let reply = link.call(1, request.to_string().into_bytes(), Duration::from_secs(60)).await;
                assert!(reply.as_ref().is_err_and(|why| why.to_string().contains(REFUSED)), "{reply:?}");
            }
        });
        assert_eq!(map(to)["epoch"], epoch);
    }
}
