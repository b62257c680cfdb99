//! Which directories start as detached copies, and that these contact no live node.

use super::*;

#[test]
fn a_drill_serves_its_own_keys_and_leads_no_protocol_to_the_live_cluster() {
    let live = Live::start();
    let epoch = map(&live.sets[0])["epoch"].take();
    for (set, flags) in [(0, "--file"), (1, "")] {
        let (own, other) = (&live.keys[set], &live.keys[1 - set]);
        let restored = restore(&live.sets[set], flags);
        if set == 1 {
            // An older release restores no `ORIGIN`.
            fs::remove_file(restored.join("ORIGIN")).unwrap();
        }
        let mut drill = live.site.start(&restored, &[]);
        drill.restart();
        let deleted = drill.request("DELETE", &key_target(other), b"");
        assert!(deleted.status == 409 && deleted.text().contains("detached copy"), "{:?}", deleted.ok());
        assert_detached(&drill, "restored from a backup");
        assert!(has(&drill, own, "live"));
        assert!(put(&drill, own, "drill") < 300);
        assert!(drill.request("GET", "/v1/keys", b"").text().contains(own));
        let batch = json!({ "ops": [{ "op": "get", "key": own }, { "op": "delete", "key": other }] });
        let said = post(&drill, "/v1/batch", &batch.to_string()).text();
        assert!(said.contains("drill") && said.contains("detached copy"), "{said}");
        assert_eq!(post(&drill, "/cluster/sets/2?weight=0", "").status, 409);
        assert_eq!(
            drill.request("GET", "/v1/log/status", b"").status,
            503,
            "a replica would get the live map"
        );

        let refused = block_on(async {
            let request = GetRequest { key: other.clone().into(), ..GetRequest::default() };
            grpc::client(drill.http).await.get(request).await.unwrap_err()
        });
        assert!(refused.code() as i32 == 9 && refused.message().contains("detached copy"), "{refused}");

        assert!(drill.say(&format!("GET {own}")).contains("drill"));
        assert!(drill.say(&format!("DEL {other}")).starts_with("-ERR this server is a detached copy"));
        for command in ["CLUSTER SLOTS", "CLUSTER SHARDS", "CLUSTER NODES"] {
            let said = drill.say(command);
            let names = |node: &Node| said.contains(&format!(":{}", node.resp.port()));
            assert!(names(&drill) && !live.sets.iter().any(names), "{said}");
        }
        attach(&mut drill);
        assert_detached(&drill, "it may not replace its set");
    }
    assert!(live.keys.iter().all(|key| has(&live.sets[0], key, "live")));
    assert_eq!(map(&live.sets[0])["epoch"], epoch);
}

#[test]
fn clones_made_during_a_move_keep_its_freeze_and_call_no_node() {
    let mut live = Live::start();
    for set in &mut live.sets {
        set.kill();
        configure(&set.data_dir, |config| {
            let placement = &mut config["placement"];
            let slots = placement["map"]["sets"]["2"]["slots"].clone();
            placement["map"]["moves"] = json!({ "1": { "from": 2, "to": 1, "slots": slots } });
            placement["frozen"] = if placement["own"] == 2 { json!([1]) } else { json!([]) };
        });
    }
    let wires = live.sets.each_ref().map(|set| Tripwire::at(set.http));
    for (set, original) in live.sets.iter().enumerate() {
        for dir in clones(&original.data_dir) {
            let mut copy =
                live.site.start(&dir, &["--join", &url(&live.sets[0]), "--advertise", &url(original)]);
            assert_detached(&copy, "was copied");
            match set {
                0 => assert!(has(&copy, &live.keys[0], "live")),
                _ => assert_eq!(
                    copy.request("GET", &format!("/v1/keys/{}", live.keys[1]), b"").status,
                    409,
                    "it is frozen"
                ),
            }
            assert_eq!(put(&copy, &live.keys[1 - set], "copy"), 409);
            copy.kill();
            assert_eq!(configure(&dir, |_| ())["placement"]["frozen"] == json!([1]), set == 1);
        }
        // Simulates another machine. Only Linux has this address by default.
        if cfg!(target_os = "linux") {
            let mut copy = live.site.node(clone(&original.data_dir, "far"), &["--bind", "127.0.0.2"]);
            copy.at = original.at;
            copy.serve();
            copy.says("detached copy");
        }
    }
    wires.into_iter().for_each(Tripwire::assert_untouched);
}

#[test]
fn a_set_stays_attached_when_it_moves_is_upgraded_or_hands_over() {
    let Live { sets: [mut first, mut second], keys, site } = Live::start();
    // Other files at the same address, and the same files at another one.
    second.kill();
    first.kill();
    first.data_dir = clones(&first.data_dir).pop().unwrap();
    first.restart();
    let moved = site.path("moved");
    fs::rename(&second.data_dir, &moved).unwrap();
    second = site.start(&moved, &[]);
    eventually(|| has(&first, &keys[1], "live"));

    fs::remove_file(moved.join("ORIGIN")).unwrap();
    second.restart();
    assert!(has(&second, &keys[0], "live"));

    let replica = site.start("replica", &["--replica-of", &url(&second)]);
    eventually(|| has(&replica, &keys[1], "live"));
    promote(&replica);
    eventually(|| map(&first)["sets"][1]["nodes"][0]["url"] == url(&replica));
    assert!(!first.health().contains(REFUSED));
}

/// Regression: the 503 of a drill at the old address counted as an original that is starting.
#[test]
fn a_drill_at_the_address_of_a_lost_set_does_not_block_its_replacement() {
    let mut live = Live::start();
    let restored = restore(&live.sets[1], "");
    live.sets[1].data_dir = clone(&restored, "drill");
    live.sets[1].restart();
    assert_detached(&live.sets[1], "restored from a backup");
    let mut replacement = live.site.node(&restored, &[]);
    attach(&mut replacement);
    eventually(|| has(&live.sets[0], &live.keys[1], "live"));
}

/// Regression: the drill named the port that it listens on, which outside its container may be that of a live node.
#[test]
fn a_drill_names_the_address_that_its_client_has_used() {
    let live = Live::start();
    let drill = live.site.start(restore(&live.sets[1], ""), &[]);
    let published = drill.ask("GET", "/cluster/status", &[("host", "localhost:7000")], b"").unwrap();
    assert_eq!(published.json()["cluster"]["sets"][0]["nodes"][0]["url"], "http://localhost:7000");
}

/// Regression: with a raised epoch the drill's old map could replace a newer one.
#[test]
fn a_drill_of_the_first_set_with_a_key_keeps_the_epoch() {
    let live = Live::start();
    let restored = restore(&live.sets[0], "");
    fs::write(live.site.path("key"), "a-key-that-is-long-enough").unwrap();
    live.site.start(&restored, &["--admin-key-file", "key"]).stop();
    let config = configure(&restored, |_| ());
    assert_eq!(config["is_protected"], true);
    assert_eq!(config["placement"]["map"]["epoch"], map(&live.sets[0])["epoch"]);
}

#[test]
fn a_restore_stays_detached_after_a_program_has_opened_it() {
    let live = Live::start();
    let restored = restore(&live.sets[1], "");
    configure(&restored, |_| ());
    assert_detached(&live.site.start(&restored, &[]), "restored from a backup");
}

#[test]
fn no_flag_overrides_cluster_detach_and_its_mark_belongs_to_the_owner_of_the_data() {
    let site = Site::new();
    let data = site.path("data");
    assert_eq!(put(&site.start(&data, &[]), "key", "own"), 201);
    if rustix::process::geteuid().is_root() {
        chown(&data, Some(65534), None).unwrap();
    }
    site.run("cluster detach --data-dir data").is(0, &[]);
    assert_eq!(data.join("ORIGIN").metadata().unwrap().uid(), data.metadata().unwrap().uid());
    let addresses = [free_address(), free_address()];
    let (wires, urls) = (addresses.map(Tripwire::at), addresses.map(|address| format!("http://{address}")));
    for flags in [["--peers", &urls.join(",")], ["--replica-of", &urls[0]]] {
        assert_detached(&site.start(&data, &flags), "cluster detach");
    }
    wires.into_iter().for_each(Tripwire::assert_untouched);
}

#[test]
fn a_clone_of_a_member_is_read_only_and_does_not_vote() {
    budget::reserve(5);
    let mut set = Cluster::set(&[]);
    let member = set.primary();
    assert!(set[member].try_put("key", b"live"));
    set[member].stop();
    set.iter_mut().filter(|node| node.is_running()).for_each(Node::kill);
    let wires: Vec<_> = set.iter().map(|node| Tripwire::at(node.http)).collect();
    let dirs = clones(&set[member].data_dir);
    let mut copies: Vec<_> = dirs.iter().map(|dir| set.site.start(dir, &["--peers", &set.urls()])).collect();
    for copy in &copies {
        assert_detached(copy, "was copied");
        assert!(has(copy, "key", "live"));
        assert_eq!((put(copy, "key", "copy"), copy.request("GET", "/readyz", b"").status), (409, 503));
        assert_eq!(copy.request("POST", "/save", b"").status, 200);
        assert!(copy.say("SENTINEL GET-MASTER-ADDR-BY-NAME mymaster").starts_with("-ERR"));
    }
    wires.into_iter().for_each(Tripwire::assert_untouched);

    set.iter_mut().for_each(Node::spawn);
    set.primary();
    let copy = &mut copies[0];
    attach(copy);
    assert_detached(copy, "its original was still running");
    copy.kill();
    copy.run_offline("cluster recover --accept-data-loss").is(0, &[]);
    copy.restart();
    assert!(put(copy, "key", "copy") < 300 && !copy.health().contains("detached"));
}

#[test]
fn a_server_names_an_interrupted_restore() {
    let mut node = Node::new(&[]);
    fs::create_dir_all(node.data_dir.join("restore.unfinished")).unwrap();
    let said = node.refused().text();
    assert!(said.contains("restore into this directory was interrupted"), "{said}");
}

#[test]
fn clones_of_a_primary_and_its_replica_call_neither_until_they_are_attached() {
    budget::reserve(5);
    let site = Site::new();
    let mut primary = site.start("primary", &[]);
    let follow = ["--replica-of", &url(&primary)];
    let mut replica = site.start("replica", &follow);
    assert_eq!(put(&primary, "key", "live"), 201);
    eventually(|| has(&replica, "key", "live") && primary.data_dir.join("ROLE").exists());
    replica.kill();
    primary.kill();
    let wires = [primary.http, replica.http].map(Tripwire::at);
    for dir in clones(&primary.data_dir) {
        let copy = site.start(&dir, &[]);
        assert_detached(&copy, "was copied");
        assert!(has(&copy, "key", "live") && put(&copy, "key", "copy") < 300);
    }
    let mut copies: Vec<_> = clones(&replica.data_dir).iter().map(|dir| site.start(dir, &follow)).collect();
    // Like a disk snapshot, these files look like the original.
    replica.run_offline("cluster detach").is(0, &[]);
    copies.push(site.start(&replica.data_dir, &follow));
    for copy in &copies {
        assert_detached(copy, "detached copy");
        assert!(has(copy, "key", "live"));
        assert_eq!((put(copy, "key", "copy"), post(copy, "/v1/promote", "").status), (409, 409));
    }
    wires.into_iter().for_each(Tripwire::assert_untouched);

    let seed = clone(&primary.data_dir, "seed");
    if cfg!(target_os = "linux") {
        primary.data_dir = clone(&primary.data_dir, "larger-disk");
    }
    primary.restart();
    let seeded = site.start(&seed, &follow);
    attach(&mut copies[0]);
    assert!(put(&primary, "key", "later") < 300);
    eventually(|| has(&copies[0], "key", "later") && has(&seeded, "key", "later"));
}
