//! Restored and cloned directories next to the live nodes that they name.
//!
//! Regression: a restore drill took the place of its original in the map, acknowledged writes were lost with it, and its deletes
//! reached live keys.

use std::{
    fs, io,
    net::{SocketAddr, TcpListener},
    os::unix::fs::{MetadataExt, chown},
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use emberkeep::replica_set::link::Link;
use emberkeep_storage::{Components, Engine, Settings};
use serde_json::{Value, json};

use crate::{
    grpc::{self, messages::GetRequest},
    support::{
        Cluster, Node, ReplyExt, Run, Site, budget,
        client::Reply,
        endpoint::{JSON, ONE, key_target},
        ports::free_address,
        wait::eventually,
    },
};

const REFUSED: &str = "does not replace a replica set that still answers";

/// Two sets of one node, and a key of each with the value `live`.
struct Live {
    sets: [Node; 2],
    keys: [String; 2],
    site: Site,
}

impl Live {
    fn start() -> Live {
        budget::reserve(3);
        let site = Site::new();
        let (first, mut second) = (site.start("first", &[]), site.node("second", &[]));
        second.spawn_with(&["--join", &url(&first)]);
        second.wait_serving();
        let sets = [first, second];
        for set in &sets {
            set.wait_status("the moves", |status| status["cluster"]["sets"][1]["slots"] == 8192);
        }
        Live { keys: sets.each_ref().map(store_own_key), sets, site }
    }
}

/// The URL by which the map names a single node.
fn url(node: &Node) -> String {
    format!("http://{}", node.http)
}

#[track_caller]
fn map(node: &Node) -> Value {
    node.request("GET", "/cluster/status", b"").json()["cluster"].take()
}

/// Returns the status.
#[track_caller]
fn put(node: &Node, key: &str, value: &str) -> u16 {
    node.request("PUT", &key_target(key), value.as_bytes()).status
}

#[track_caller]
fn post(node: &Node, target: &str, json: &str) -> Reply {
    node.ask("POST", target, &[JSON], json.as_bytes()).unwrap()
}

/// Reads at the default level.
#[track_caller]
fn has(node: &Node, key: &str, value: &str) -> bool {
    let read = node.request("GET", &key_target(key), b"");
    read.status == 200 && read.text() == value
}

/// Sets a key of this node's own slots to `live`, and returns it.
fn store_own_key(node: &Node) -> String {
    (0..100).map(|n| format!("key{n}")).find(|key| node.say(&format!("SET {key} live")) == "+OK").unwrap()
}

#[track_caller]
fn assert_detached(node: &Node, why: &str) {
    let health = node.health();
    assert!(health.contains(why) && health.contains("cluster attach"), "{health}");
    node.says("cluster attach");
}

/// Attaches its directory, and restarts it without flags.
#[track_caller]
fn attach(node: &mut Node) {
    node.run_offline("cluster attach").is(0, &[]);
    node.set_flags(&[]).restart();
}

#[track_caller]
fn promote(node: &Node) {
    node.site.run(&format!("promote {}", url(node))).is(0, &[]);
}

/// Backs a set up with these flags, and restores it.
fn restore(node: &Node, flags: &str) -> PathBuf {
    let Node { site, name, .. } = node;
    site.run(&format!("backup --one-set {} {flags} {name}-backup", url(node))).is(0, &[]);
    site.run(&format!("restore {name}-backup --to {name}-restored")).is(0, &[]);
    site.path(&format!("{name}-restored"))
}

/// A replica that has `key`, and then follows an address at which no node listens.
fn cut_off_replica(primary: &Node, key: &str) -> Node {
    let mut replica = primary.site.start("replica", &["--replica-of", &url(primary)]);
    eventually(|| has(&replica, key, "live"));
    replica.kill();
    primary.site.start("replica", &["--replica-of", &url(&replica)])
}

/// Listens at the address of a stopped node.
struct Tripwire(TcpListener);

impl Tripwire {
    fn at(address: SocketAddr) -> Tripwire {
        let listener = TcpListener::bind(address).unwrap();
        listener.set_nonblocking(true).unwrap();
        Tripwire(listener)
    }

    fn assert_untouched(self) {
        assert_eq!(self.0.accept().expect_err("a copy has connected").kind(), io::ErrorKind::WouldBlock);
    }
}

fn clone(dir: &Path, name: &str) -> PathBuf {
    let to = dir.with_extension(name);
    Run::of(Command::new("cp").arg("-a").args([dir, &to])).is(0, &[]);
    to
}

/// A clone, and one as of a release that wrote no `ORIGIN`, if the file system has the times to recognise that.
fn clones(dir: &Path) -> Vec<PathBuf> {
    let mut clones = vec![clone(dir, "clone")];
    if dir.metadata().unwrap().created().is_ok() && cfg!(target_os = "linux") {
        clones.push(clone(dir, "old"));
        fs::remove_file(clones[1].join("ORIGIN")).ok();
    }
    clones
}

fn block_on<T>(future: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(future)
}

/// Works on a stopped server's data, and returns its configuration.
fn configure(dir: &Path, change: impl FnOnce(&mut Value)) -> Value {
    let engine = Engine::open(Settings::new(dir), Components::os().unwrap()).unwrap();
    let mut config = serde_json::from_slice(&engine.config().bytes).unwrap();
    change(&mut config);
    engine.set_config(config.to_string().as_bytes(), None).unwrap().wait().unwrap();
    engine.close().unwrap();
    config
}

#[test]
fn a_drill_serves_its_own_keys_and_leads_no_protocol_to_the_live_cluster() {
    let live = Live::start();
    let epoch = map(&live.sets[0])["epoch"].take();
    for (set, flags) in [(0, "--file"), (1, "")] {
        let (own, other) = (&live.keys[set], &live.keys[1 - set]);
        let restored = restore(&live.sets[set], flags);
        if set == 1 {
            // As an older release restores it.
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
        assert_detached(&drill, "its original was still running");
    }
    assert!(live.keys.iter().all(|key| has(&live.sets[0], key, "live")));
    assert_eq!(map(&live.sets[0])["epoch"], epoch);
}

#[test]
fn a_restored_set_replaces_a_lost_one_once_it_is_attached() {
    budget::reserve(4);
    let mut live = Live::start();
    let dirs = [0, 1].map(|set| restore(&live.sets[set], ""));
    // The first set, at its old address.
    live.sets[0].data_dir.clone_from(&dirs[0]);
    live.sets[0].restart();
    assert_eq!(put(&live.sets[1], &live.keys[0], "forwarded"), 503);
    live.sets[1].kill();
    attach(&mut live.sets[0]);
    // The second one as three nodes, at new addresses.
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

/// Regression: it acknowledged writes for slots that had moved since its backup.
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
        assert!(live.sets[lost].health().contains("confirms its map"));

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
        // No Redis address, or the one that release 84258ad stored.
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
    // Each waits five seconds for an owner, so together they outlast the wait of every new first set.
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
    // It waits five seconds for an owner, which outlasts many checks.
    assert!(copy.say("SCAN 0").starts_with("-TRYAGAIN"));
    copy.kill();
    assert!(fs::read_to_string(restored.join("ORIGIN")).unwrap().contains(r#""attached":true"#));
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
        // As on another machine. Only Linux has this address by default.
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

#[test]
fn the_map_keeps_a_set_that_answers_when_its_cut_off_replica_is_promoted() {
    let mut live = Live::start();
    let [first, second] = &mut live.sets;
    let replica = cut_off_replica(second, &live.keys[1]);
    let epoch = map(first)["epoch"].take();
    promote(&replica);
    eventually(|| {
        assert_eq!(map(first)["epoch"], epoch);
        [&*first, &replica].iter().all(|at| at.health().contains(REFUSED) && at.output().contains(REFUSED))
    });
    assert!(put(first, &live.keys[1], "later") < 300);
    assert!(has(second, &live.keys[1], "later"));

    // A write that the refused node acknowledged would be lost.
    assert_eq!(replica.request("GET", "/readyz", b"").status, 503);
    for key in &live.keys {
        assert_eq!(put(&replica, key, "lost"), 503);
        let batch = json!({ "ops": [{ "op": "delete", "key": key }] });
        assert!(post(&replica, "/v1/batch", &batch.to_string()).text().contains("serves no key"));
    }
    assert!(replica.say(&format!("SET {} lost", live.keys[1])).starts_with("-TRYAGAIN"));
    second.kill();
    eventually(|| has(&replica, &live.keys[1], "live"));
}

/// Regression: no other set checks the first one, so it acknowledged writes beside its original.
#[test]
fn a_cut_off_replica_of_the_first_set_is_fenced_when_it_is_promoted() {
    let live = Live::start();
    let first = &live.sets[0];
    let replica = cut_off_replica(first, &live.keys[0]);
    promote(&replica);
    eventually(|| replica.health().contains(REFUSED) && replica.request("GET", "/readyz", b"").status == 503);
    assert!(live.keys.iter().all(|key| put(&replica, key, "lost") == 503 && has(first, key, "live")));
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
    // As after a reboot, the socket does not tell that the copy has replaced its original.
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
        let is_settled =
            |dir: &PathBuf| !fs::read_to_string(dir.join("ORIGIN")).unwrap().contains(r#""attached":true"#);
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

/// Regression: it named the port that it listens on, which outside its container may be that of a live node.
#[test]
fn a_drill_names_the_address_that_its_client_has_used() {
    let live = Live::start();
    let drill = live.site.start(restore(&live.sets[1], ""), &[]);
    let published = drill.ask("GET", "/cluster/status", &[("host", "localhost:7000")], b"").unwrap();
    assert_eq!(published.json()["cluster"]["sets"][0]["nodes"][0]["url"], "http://localhost:7000");
}

/// Regression: with a raised epoch its old map could replace a newer one.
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
        copy.health().contains(REFUSED)
    });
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
