//! Restored and cloned directories next to the live nodes that they name.
//!
//! Regression: a restore drill took the place of its original in the map, acknowledged writes were lost with it, and its deletes
//! reached live keys.

use std::{
    fs, io,
    net::TcpListener,
    os::unix::fs::{MetadataExt, chown},
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use emberkeep::replica_set::link::Link;
use emberkeep_storage::{Components, Engine, Settings};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::{JSON, Set, ask, sets::redis};
use crate::{
    grpc::{self, messages::GetRequest},
    replication::fixture::eventually,
    support::{
        ports::free_ports,
        process::{Process, binary},
    },
};

const REFUSED: &str = "does not replace a replica set that still answers";

struct Server {
    process: Process,
    dir: PathBuf,
    http: u16,
    resp: u16,
}

impl Server {
    fn start(dir: &Path, flags: &[&str]) -> Server {
        let ports = free_ports(2);
        Server::spawn(dir, (ports[0], ports[1]), flags).serving()
    }

    fn spawn(dir: &Path, (http, resp): (u16, u16), flags: &[&str]) -> Server {
        Server { process: Process::serve_at((http, resp), dir, flags), dir: dir.to_owned(), http, resp }
    }

    fn serving(mut self) -> Server {
        self.process.address().unwrap();
        self
    }

    fn restart(&mut self) {
        self.process.kill();
        *self = Server::spawn(&self.dir, (self.http, self.resp), &[]).serving();
    }

    fn attach(&mut self) {
        run(&["cluster", "attach", "--data-dir", text(&self.dir)]);
        self.restart();
    }

    fn url(&self) -> String {
        format!("http://127.0.0.1:{}", self.http)
    }

    fn ask(&self, method: &str, target: &str, body: &str) -> (u16, String) {
        let reply = ask(self.http, method, target, &[JSON], body.as_bytes()).unwrap();
        (reply.status, String::from_utf8(reply.body).unwrap())
    }

    fn put(&self, key: &str, value: &str) -> u16 {
        self.ask("PUT", &format!("/v1/keys/{key}"), value).0
    }

    fn has(&self, key: &str, value: &str) -> bool {
        self.ask("GET", &format!("/v1/keys/{key}"), "") == (200, value.to_owned())
    }

    fn health(&self) -> String {
        self.ask("GET", "/health", "").1
    }

    fn map(&self) -> Value {
        serde_json::from_str::<Value>(&self.ask("GET", "/cluster/status", "").1).unwrap()["cluster"].take()
    }

    #[track_caller]
    fn assert_detached(&self, why: &str) {
        let health = self.health();
        assert!(health.contains(why) && health.contains("cluster attach"), "{health}");
        eventually(|| self.process.output().contains("cluster attach"));
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{} said:\n{}", self.dir.display(), self.process.output());
        }
    }
}

/// Two sets of one node, and a key of each with the value `live`.
struct Live {
    sets: [Server; 2],
    keys: [String; 2],
    dir: TempDir,
}

impl Live {
    fn start() -> Live {
        let dir = tempfile::tempdir().unwrap();
        let first = Server::start(&dir.path().join("first"), &[]);
        let second = Server::start(&dir.path().join("second"), &["--join", &first.url()]);
        let sets = [first, second];
        eventually(|| sets.iter().all(|set| set.map()["sets"][1]["slots"] == 8192));
        let keys = sets.each_ref().map(|set| {
            let is_stored = |key: &String| redis(set.resp, &format!("SET {key} live")).starts_with("+OK");
            (0..100).map(|n| format!("key{n}")).find(is_stored).unwrap()
        });
        Live { sets, keys, dir }
    }

    /// Backs a set up with these flags, and restores it.
    fn restore(&self, set: usize, flags: &[&str]) -> PathBuf {
        let [backup, to] = ["backup", "restored"].map(|name| self.dir.path().join(format!("{name}{set}")));
        run(&[&["backup", "--one-set", &self.sets[set].url()], flags, &[text(&backup)]].concat());
        run(&["restore", text(&backup), "--to", text(&to)]);
        to
    }
}

/// Listens at the address of a stopped node.
struct Tripwire(TcpListener);

impl Tripwire {
    fn at(port: u16) -> Tripwire {
        let listener = TcpListener::bind(("127.0.0.1", port)).unwrap();
        listener.set_nonblocking(true).unwrap();
        Tripwire(listener)
    }

    fn assert_untouched(self) {
        assert_eq!(self.0.accept().expect_err("a copy has connected").kind(), io::ErrorKind::WouldBlock);
    }
}

fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

#[track_caller]
fn run(arguments: &[&str]) {
    let output = Command::new(binary()).args(arguments).output().unwrap();
    assert!(output.status.success(), "{output:?}");
}

fn clone(dir: &Path, name: &str) -> PathBuf {
    let to = dir.with_extension(name);
    assert!(Command::new("cp").arg("-a").args([dir, &to]).status().unwrap().success());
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
    let epoch = live.sets[0].map()["epoch"].take();
    for (set, flags) in [(0, &["--file"][..]), (1, &[])] {
        let (own, other) = (&live.keys[set], &live.keys[1 - set]);
        let restored = live.restore(set, flags);
        if set == 1 {
            // As an older release restores it.
            fs::remove_file(restored.join("ORIGIN")).unwrap();
        }
        let mut drill = Server::start(&restored, &[]);
        drill.restart();
        let (status, said) = drill.ask("DELETE", &format!("/v1/keys/{other}"), "");
        assert!(status == 409 && said.contains("detached copy"), "{status} {said}");
        drill.assert_detached("restored from a backup");
        assert!(drill.has(own, "live"));
        assert!(drill.put(own, "drill") < 300);
        assert!(drill.ask("GET", "/v1/keys", "").1.contains(own));
        let batch = json!({ "ops": [{ "op": "get", "key": own }, { "op": "delete", "key": other }] });
        let said = drill.ask("POST", "/v1/batch", &batch.to_string()).1;
        assert!(said.contains("drill") && said.contains("detached copy"), "{said}");
        assert_eq!(drill.ask("POST", "/cluster/sets/2?weight=0", "").0, 409);
        assert_eq!(drill.ask("GET", "/v1/log/status", "").0, 503, "a replica would get the live map");

        let refused = block_on(async {
            let request = GetRequest { key: other.clone().into(), ..GetRequest::default() };
            grpc::client(([127, 0, 0, 1], drill.http).into()).await.get(request).await.unwrap_err()
        });
        assert!(refused.code() as i32 == 9 && refused.message().contains("detached copy"), "{refused}");

        assert!(redis(drill.resp, &format!("GET {own}")).contains("drill"));
        assert!(
            redis(drill.resp, &format!("DEL {other}")).starts_with("-ERR this server is a detached copy")
        );
        for command in ["CLUSTER SLOTS", "CLUSTER SHARDS", "CLUSTER NODES"] {
            let said = redis(drill.resp, command);
            let names = |server: &Server| said.contains(&format!(":{}", server.resp));
            assert!(names(&drill) && !live.sets.iter().any(names), "{said}");
        }
        drill.attach();
        drill.assert_detached("its original was still running");
    }
    assert!(live.keys.iter().all(|key| live.sets[0].has(key, "live")));
    assert_eq!(live.sets[0].map()["epoch"], epoch);
}

#[test]
fn a_restored_set_replaces_a_lost_one_once_it_is_attached() {
    let mut live = Live::start();
    let dirs = [0, 1].map(|set| live.restore(set, &[]));
    // The first set, at its old address.
    live.sets[0].dir.clone_from(&dirs[0]);
    live.sets[0].restart();
    assert_eq!(live.sets[1].put(&live.keys[0], "forwarded"), 503);
    live.sets[1].process.kill();
    live.sets[0].attach();
    // The second one as three nodes, at new addresses.
    let mut set = Set::of_three(&[]);
    let founder = set.dir.path().join("0");
    fs::rename(&dirs[1], &founder).unwrap();
    set.begin(0);
    set.says(0, "detached copy");
    set.kill(0);
    run(&["cluster", "attach", "--data-dir", text(&founder)]);
    (0..3).for_each(|node| set.begin(node));
    eventually(|| live.sets[0].map()["sets"][1]["nodes"].as_array().unwrap().len() == 3);
    eventually(|| live.keys.iter().all(|key| live.sets[0].has(key, "live")));
}

/// Regression: it acknowledged writes for slots that had moved since its backup.
#[test]
fn an_attached_set_serves_no_key_until_its_old_map_is_confirmed() {
    for (lost, other) in [(0, 1), (1, 0)] {
        let mut live = Live::start();
        let restored = live.restore(lost, &[]);
        let weigh = format!("/cluster/sets/{}?weight=3", other + 1);
        assert_eq!(live.sets[0].ask("POST", &weigh, "").0, 200);
        eventually(|| live.sets.iter().all(|set| set.map()["sets"][lost]["slots"] == 4096));
        // The status shows a map before it is durable.
        assert!(live.sets[other].put(&live.keys[other], "live") < 300);
        live.sets[other].process.kill();
        live.sets[lost].dir = restored;
        live.sets[lost].attach();
        live.sets[lost].restart();
        assert_eq!(live.sets[lost].put(&live.keys[lost], "early"), 503);
        assert!(live.sets[lost].health().contains("confirms its map"));

        live.sets[other].restart();
        eventually(|| live.sets[lost].ask("GET", "/readyz", "").0 == 200);
        assert_eq!(live.sets[lost].map()["sets"][lost]["slots"], 4096);
        eventually(|| live.keys.iter().all(|key| live.sets[lost].has(key, "live")));
    }
}

/// Regression: the map got a Redis address without a host, could not be read again, and every client was refused.
#[test]
fn a_first_set_that_advertises_only_http_keeps_a_readable_map() {
    let Live { sets: [mut first, second], keys, dir: _dir } = Live::start();
    let (ports, advertised) = ((first.http, first.resp), first.url());
    for was_damaged in [false, true] {
        first.process.kill();
        // No Redis address, or the one that release 84258ad stored.
        let resp = was_damaged.then(|| format!("http://:{}", first.resp));
        configure(&first.dir, |config| {
            config["placement"]["map"]["sets"]["1"]["nodes"][0]["resp"] = json!(resp)
        });
        first = Server::spawn(&first.dir, ports, &["--advertise", &advertised]).serving();
        eventually(|| {
            assert!(first.has(&keys[0], "live"));
            redis(first.resp, "CLUSTER NODES").contains(&format!("127.0.0.1:{}", first.resp))
        });
        eventually(|| second.has(&keys[0], "live"));
    }
}

#[test]
fn a_stale_first_set_changes_nothing_until_a_silent_set_is_given_up() {
    let Live { sets: [mut first, mut second], keys, dir: _dir } = Live::start();
    second.process.kill();
    first.process.kill();
    // An old copy is put back at the same address, without `cluster attach`.
    first.dir = clone(&first.dir, "old");
    first.restart();
    let epoch = first.map()["epoch"].take();
    assert_eq!(first.ask("POST", "/cluster/sets/2?weight=3", "").0, 503);
    assert_eq!(first.ask("POST", "/v1/api-keys", r#"{"name":"new","role":"admin"}"#).0, 503);
    assert_eq!(first.ask("GET", "/v1/keys", "").0, 503);
    // Each waits five seconds for an owner, so together they outlast the wait of every new first set.
    for command in ["FLUSHALL", "SCAN 0"] {
        assert!(redis(first.resp, command).starts_with("-TRYAGAIN"), "{command}");
    }
    assert_eq!(first.map()["epoch"], epoch);

    let forget = ["cluster", "forget", "2", "--accept-data-loss", "--url", &first.url()];
    let early = Command::new(binary()).args(forget).output().unwrap();
    assert!(String::from_utf8_lossy(&early.stderr).contains("no longer waits"), "{early:?}");
    eventually(|| first.has(&keys[0], "live"));
    run(&forget);
    assert_eq!(first.put(&keys[1], "new"), 201);
}

/// Regression: the refusal counted as a key that had just moved, so the request was repeated for ever.
#[test]
fn a_fenced_first_set_refuses_changes_also_during_a_move() {
    let Live { sets: [mut first, mut second], dir: _dir, .. } = Live::start();
    second.process.kill();
    first.process.kill();
    first.dir = clone(&first.dir, "old");
    configure(&first.dir, |config| {
        let map = &mut config["placement"]["map"];
        map["moves"] = json!({ "1": { "from": 2, "to": 1, "slots": map["sets"]["2"]["slots"] } });
    });
    first.attach();
    assert_eq!(first.ask("POST", "/cluster/sets/2?weight=3", "").0, 503);
}

/// Regression: a higher LSN of its own history counted as having caught up.
#[test]
fn a_copy_that_cannot_follow_its_primary_keeps_distrusting_its_map() {
    let live = Live::start();
    let restored = live.restore(1, &[]);
    let stranger = Server::start(&live.dir.path().join("stranger"), &[]);
    let mut copy = Server::start(&restored, &["--replica-of", &stranger.url()]);
    // It waits five seconds for an owner, which outlasts many checks.
    assert!(redis(copy.resp, "SCAN 0").starts_with("-TRYAGAIN"));
    copy.process.kill();
    assert!(fs::read_to_string(restored.join("ORIGIN")).unwrap().contains(r#""attached":true"#));
}

#[test]
fn clones_made_during_a_move_keep_its_freeze_and_call_no_node() {
    let mut live = Live::start();
    for set in &mut live.sets {
        set.process.kill();
        configure(&set.dir, |config| {
            let placement = &mut config["placement"];
            let slots = placement["map"]["sets"]["2"]["slots"].clone();
            placement["map"]["moves"] = json!({ "1": { "from": 2, "to": 1, "slots": slots } });
            placement["frozen"] = if placement["own"] == 2 { json!([1]) } else { json!([]) };
        });
    }
    let wires = live.sets.each_ref().map(|set| Tripwire::at(set.http));
    for (set, original) in live.sets.iter().enumerate() {
        for dir in clones(&original.dir) {
            let mut copy =
                Server::start(&dir, &["--join", &live.sets[0].url(), "--advertise", &original.url()]);
            copy.assert_detached("was copied");
            match set {
                0 => assert!(copy.has(&live.keys[0], "live")),
                _ => assert_eq!(
                    copy.ask("GET", &format!("/v1/keys/{}", live.keys[1]), "").0,
                    409,
                    "it is frozen"
                ),
            }
            assert_eq!(copy.put(&live.keys[1 - set], "copy"), 409);
            copy.process.kill();
            assert_eq!(configure(&dir, |_| ())["placement"]["frozen"] == json!([1]), set == 1);
        }
        // As on another machine. Only Linux has this address by default.
        if cfg!(target_os = "linux") {
            let (dir, ports) = (clone(&original.dir, "far"), (original.http, original.resp));
            let copy = Server::spawn(&dir, ports, &["--bind", "127.0.0.2"]).serving();
            eventually(|| copy.process.output().contains("detached copy"));
        }
    }
    wires.into_iter().for_each(Tripwire::assert_untouched);
}

#[test]
fn a_set_stays_attached_when_it_moves_is_upgraded_or_hands_over() {
    let Live { sets: [mut first, mut second], keys, dir } = Live::start();
    // Other files at the same address, and the same files at another one.
    second.process.kill();
    first.process.kill();
    first.dir = clones(&first.dir).pop().unwrap();
    first.restart();
    let moved = dir.path().join("moved");
    fs::rename(&second.dir, &moved).unwrap();
    second = Server::start(&moved, &[]);
    eventually(|| first.has(&keys[1], "live"));

    fs::remove_file(moved.join("ORIGIN")).unwrap();
    second.restart();
    assert!(second.has(&keys[0], "live"));

    let replica = Server::start(&dir.path().join("replica"), &["--replica-of", &second.url()]);
    eventually(|| replica.has(&keys[1], "live"));
    run(&["promote", &replica.url()]);
    eventually(|| first.map()["sets"][1]["nodes"][0]["url"] == replica.url());
    assert!(!first.health().contains(REFUSED));
}

#[test]
fn the_map_keeps_a_set_that_answers_when_its_cut_off_replica_is_promoted() {
    let mut live = Live::start();
    let [first, second] = &mut live.sets;
    let mut replica = Server::start(&live.dir.path().join("replica"), &["--replica-of", &second.url()]);
    eventually(|| replica.has(&live.keys[1], "live"));
    replica.process.kill();
    let nowhere = format!("http://127.0.0.1:{}", replica.http);
    replica = Server::start(&replica.dir, &["--replica-of", &nowhere]);
    let epoch = first.map()["epoch"].take();
    run(&["promote", &replica.url()]);
    eventually(|| {
        assert_eq!(first.map()["epoch"], epoch);
        [&*first, &replica]
            .iter()
            .all(|at| at.health().contains(REFUSED) && at.process.output().contains(REFUSED))
    });
    assert!(first.put(&live.keys[1], "later") < 300);
    assert!(second.has(&live.keys[1], "later"));

    // A write that the refused node acknowledged would be lost.
    assert_eq!(replica.ask("GET", "/readyz", "").0, 503);
    for key in &live.keys {
        assert_eq!(replica.put(key, "lost"), 503);
        let batch = json!({ "ops": [{ "op": "delete", "key": key }] });
        assert!(replica.ask("POST", "/v1/batch", &batch.to_string()).1.contains("serves no key"));
    }
    assert!(redis(replica.resp, &format!("SET {} lost", live.keys[1])).starts_with("-TRYAGAIN"));
    second.process.kill();
    eventually(|| replica.has(&live.keys[1], "live"));
}

/// Regression: no other set checks the first one, so it acknowledged writes beside its original.
#[test]
fn a_cut_off_replica_of_the_first_set_is_fenced_when_it_is_promoted() {
    let live = Live::start();
    let first = &live.sets[0];
    let mut replica = Server::start(&live.dir.path().join("replica"), &["--replica-of", &first.url()]);
    eventually(|| replica.has(&live.keys[0], "live"));
    replica.process.kill();
    let nowhere = format!("http://127.0.0.1:{}", replica.http);
    replica = Server::start(&replica.dir, &["--replica-of", &nowhere]);
    run(&["promote", &replica.url()]);
    eventually(|| replica.health().contains(REFUSED) && replica.ask("GET", "/readyz", "").0 == 503);
    assert!(live.keys.iter().all(|key| replica.put(key, "lost") == 503 && first.has(key, "live")));
}

/// Regression: the 503 of a drill at the old address counted as an original that is starting.
#[test]
fn a_drill_at_the_address_of_a_lost_set_does_not_block_its_replacement() {
    let mut live = Live::start();
    let restored = live.restore(1, &[]);
    live.sets[1].dir = clone(&restored, "drill");
    live.sets[1].restart();
    live.sets[1].assert_detached("restored from a backup");
    run(&["cluster", "attach", "--data-dir", text(&restored)]);
    let _replacement = Server::start(&restored, &[]);
    eventually(|| live.sets[0].has(&live.keys[1], "live"));
}

/// Regression: only single nodes were fenced. A copy that founded a set, and a set of copies, served their old maps.
#[test]
fn a_set_that_begins_from_copies_serves_no_key_until_its_map_is_confirmed() {
    let dir = tempfile::tempdir().unwrap();
    let mut first = Server::start(&dir.path().join("first"), &[]);
    let mut set = Set::of_three(&[]);
    let dirs = [0, 1, 2].map(|node| set.dir.path().join(node.to_string()));
    let replace_by_copy = |dir: &Path| {
        let copy = clone(dir, "copy");
        fs::remove_dir_all(dir).unwrap();
        fs::rename(copy, dir).unwrap();
    };
    let mut founder = Server::spawn(&dirs[0], set.ports[0], &["--join", &first.url()]).serving();
    eventually(|| [&first, &founder].iter().all(|node| node.map()["sets"][1]["slots"] == 8192));
    let is_stored = |key: &String| redis(founder.resp, &format!("SET {key} live")).starts_with("+OK");
    let key = (0..100).map(|n| format!("key{n}")).find(is_stored).unwrap();
    founder.process.kill();
    // As after a reboot, the socket does not tell that the copy has replaced its original.
    let origin = fs::read_to_string(dirs[0].join("ORIGIN")).unwrap();
    fs::write(dirs[0].join("ORIGIN"), origin.replace("127.0.0.1", "elsewhere")).unwrap();
    for copies in [&dirs[..1], &dirs] {
        first.process.kill();
        copies.iter().for_each(|dir| replace_by_copy(dir));
        (0..3).for_each(|node| set.begin(node));
        eventually(|| (0..3).all(|node| set.status(node)["primary"].is_string()));
        let has_fence = |node| {
            let refused = set.ask(node, "PUT", &format!("/v1/keys/{key}"), &[], b"early").unwrap();
            assert_eq!(refused.status, 503);
            String::from_utf8_lossy(&refused.body).contains("confirms its map")
        };
        let is_settled =
            |dir: &PathBuf| !fs::read_to_string(dir.join("ORIGIN")).unwrap().contains(r#""attached":true"#);
        eventually(|| dirs.iter().all(is_settled) && (0..3).all(has_fence));
        first.restart();
        set.expect(&[(key.clone(), b"live".to_vec())].into());
        // Every member votes, and has a ledger, before it is copied.
        eventually(|| first.map()["sets"][1]["nodes"].as_array().unwrap().len() == 3);
        (0..3).for_each(|node| set.kill(node));
    }

    // A single copy among originals takes their map, and needs no first set.
    first.process.kill();
    (0..2).for_each(|node| set.begin(node));
    eventually(|| set.put(0, &key, b"later"));
    replace_by_copy(&dirs[2]);
    set.begin(2);
    set.expect(&[(key.clone(), b"later".to_vec())].into());

    // So does a replica that is seeded from a backup, even if it follows a member that does not lead.
    let leads = |node: &usize| set.status(*node)["primary"] == format!("node{node}");
    let follower = format!("http://127.0.0.1:{}", set.ports[(0..3).find(|node| !leads(node)).unwrap()].0);
    let [backup, seed] = ["backup", "seed"].map(|name| dir.path().join(name));
    run(&["backup", "--one-set", &follower, text(&backup)]);
    run(&["restore", text(&backup), "--to", text(&seed)]);
    let replica = Server::start(&seed, &["--replica-of", &follower]);
    eventually(|| replica.has(&key, "later"));
}

/// Regression: it named the port that it listens on, which outside its container may be that of a live node.
#[test]
fn a_drill_names_the_address_that_its_client_has_used() {
    let live = Live::start();
    let drill = Server::start(&live.restore(1, &[]), &[]);
    let published = ask(drill.http, "GET", "/cluster/status", &[("host", "localhost:7000")], b"").unwrap();
    let status: Value = serde_json::from_slice(&published.body).unwrap();
    assert_eq!(status["cluster"]["sets"][0]["nodes"][0]["url"], "http://localhost:7000");
}

/// Regression: with a raised epoch its old map could replace a newer one.
#[test]
fn a_drill_of_the_first_set_with_a_key_keeps_the_epoch() {
    let live = Live::start();
    let (restored, key) = (live.restore(0, &[]), live.dir.path().join("key"));
    fs::write(&key, "a-key-that-is-long-enough").unwrap();
    let mut drill = Server::start(&restored, &["--admin-key-file", text(&key)]);
    drill.process.signal("TERM");
    drill.process.wait();
    let config = configure(&restored, |_| ());
    assert_eq!(config["is_protected"], true);
    assert_eq!(config["placement"]["map"]["epoch"], live.sets[0].map()["epoch"]);
}

#[test]
fn the_map_keeps_a_set_that_is_starting() {
    let mut live = Live::start();
    let restored = live.restore(1, &[]);
    let [first, second] = &mut live.sets;
    let epoch = first.map()["epoch"].take();
    second.process.kill();
    // A node that waits for peers answers as one that loads its data does, for as long as the test needs.
    let peers: Vec<_> = free_ports(2).iter().map(|port| format!("http://127.0.0.1:{port}")).collect();
    let starting = Server::spawn(
        &live.dir.path().join("waits"),
        (second.http, second.resp),
        &["--peers", &peers.join(",")],
    );
    eventually(|| ask(starting.http, "GET", "/readyz", &[], b"").is_some());
    run(&["cluster", "attach", "--data-dir", text(&restored)]);
    let copy = Server::start(&restored, &[]);
    eventually(|| {
        assert_eq!(first.map()["epoch"], epoch);
        copy.health().contains(REFUSED)
    });
}

#[test]
fn a_restore_stays_detached_after_a_program_has_opened_it() {
    let live = Live::start();
    let restored = live.restore(1, &[]);
    configure(&restored, |_| ());
    Server::start(&restored, &[]).assert_detached("restored from a backup");
}

#[test]
fn no_flag_overrides_cluster_detach_and_its_mark_belongs_to_the_owner_of_the_data() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    assert_eq!(Server::start(&data, &[]).put("key", "own"), 201);
    if rustix::process::geteuid().is_root() {
        chown(&data, Some(65534), None).unwrap();
    }
    run(&["cluster", "detach", "--data-dir", text(&data)]);
    assert_eq!(data.join("ORIGIN").metadata().unwrap().uid(), data.metadata().unwrap().uid());
    let ports = free_ports(2);
    let wires: Vec<_> = ports.iter().map(|port| Tripwire::at(*port)).collect();
    let urls: Vec<_> = ports.iter().map(|port| format!("http://127.0.0.1:{port}")).collect();
    for flags in [["--peers", &urls.join(",")], ["--replica-of", &urls[0]]] {
        Server::start(&data, &flags).assert_detached("cluster detach");
    }
    wires.into_iter().for_each(Tripwire::assert_untouched);
}

/// Sends what a copy sends under a release that does not detach it.
#[test]
fn the_map_ignores_the_requests_of_a_copy_that_runs_an_older_release() {
    let live = Live::start();
    let [first, second] = &live.sets;
    let mut map = configure(&live.restore(1, &[]), |_| ())["placement"]["map"].take();
    let epoch = map["epoch"].as_u64().unwrap();
    let copy = format!("http://127.0.0.1:{}", free_ports(1)[0]);
    let report = |http: &str, epoch| {
        let nodes = json!([{ "http": http, "resp": null }]);
        json!({ "Report": { "number": 2, "data_set": map["sets"]["2"]["data_set"], "nodes": nodes, "epoch": epoch } })
    };
    let of_second = vec![
        report(&copy, epoch),
        report(&copy, epoch + 1),
        report(&second.url(), epoch),
        json!({ "Complete": 1 }),
    ];
    map["epoch"] = json!(epoch + 1);
    map["sets"]["1"]["nodes"][0]["http"] = json!(copy);
    let of_first = vec![json!({ "Learn": { "map": map, "keys": [], "is_protected": false } })];
    for (to, requests) in [(first, of_second), (second, of_first)] {
        block_on(async {
            let link = Link::new(to.url().parse().unwrap(), "/v1/cluster/link".to_owned(), None);
            for request in requests {
                let reply = link.call(1, request.to_string().into_bytes(), Duration::from_secs(60)).await;
                assert!(reply.as_ref().is_err_and(|why| why.to_string().contains(REFUSED)), "{reply:?}");
            }
        });
        assert_eq!(to.map()["epoch"], epoch);
    }
}

#[test]
fn a_clone_of_a_member_is_read_only_and_does_not_vote() {
    let mut set = Set::start();
    let member = set.primary();
    assert!(set.put(member, "key", b"live"));
    let mut stopped = set.nodes[member].take().unwrap();
    stopped.signal("TERM");
    stopped.wait();
    set.nodes.fill_with(|| None);
    let wires: Vec<_> = set.peers.iter().map(|port| Tripwire::at(*port)).collect();
    let dirs = clones(&set.dir.path().join(member.to_string()));
    let mut copies: Vec<_> = dirs.iter().map(|dir| Server::start(dir, &["--peers", &set.urls()])).collect();
    for copy in &copies {
        copy.assert_detached("was copied");
        assert!(copy.has("key", "live"));
        assert_eq!((copy.put("key", "copy"), copy.ask("GET", "/readyz", "").0), (409, 503));
        assert!(redis(copy.resp, "SENTINEL GET-MASTER-ADDR-BY-NAME mymaster").starts_with("-ERR"));
    }
    wires.into_iter().for_each(Tripwire::assert_untouched);

    (0..3).for_each(|node| set.begin(node));
    set.primary();
    let copy = &mut copies[0];
    copy.attach();
    copy.assert_detached("its original was still running");
    copy.process.kill();
    run(&["cluster", "recover", "--data-dir", text(&copy.dir), "--accept-data-loss"]);
    copy.restart();
    assert!(copy.put("key", "copy") < 300 && !copy.health().contains("detached"));
}

#[test]
fn a_server_names_an_interrupted_restore() {
    let dir = tempfile::tempdir().unwrap();
    fs::create_dir(dir.path().join("restore.unfinished")).unwrap();
    let said = Process::serve(dir.path(), &[]).address().unwrap_err();
    assert!(said.contains("restore into this directory was interrupted"), "{said}");
}

#[test]
fn clones_of_a_primary_and_its_replica_call_neither_until_they_are_attached() {
    let dir = tempfile::tempdir().unwrap();
    let mut primary = Server::start(&dir.path().join("primary"), &[]);
    let follow = ["--replica-of", &primary.url()];
    let mut replica = Server::start(&dir.path().join("replica"), &follow);
    assert_eq!(primary.put("key", "live"), 201);
    eventually(|| replica.has("key", "live") && primary.dir.join("ROLE").exists());
    replica.process.kill();
    primary.process.kill();
    let wires = [primary.http, replica.http].map(Tripwire::at);
    for dir in clones(&primary.dir) {
        let copy = Server::start(&dir, &[]);
        copy.assert_detached("was copied");
        assert!(copy.has("key", "live") && copy.put("key", "copy") < 300);
    }
    let mut copies: Vec<_> = clones(&replica.dir).iter().map(|dir| Server::start(dir, &follow)).collect();
    // Like a disk snapshot, these files look like the original.
    run(&["cluster", "detach", "--data-dir", text(&replica.dir)]);
    copies.push(Server::start(&replica.dir, &follow));
    for copy in &copies {
        copy.assert_detached("detached copy");
        assert!(copy.has("key", "live"));
        assert_eq!((copy.put("key", "copy"), copy.ask("POST", "/v1/promote", "").0), (409, 409));
    }
    wires.into_iter().for_each(Tripwire::assert_untouched);

    let seed = clone(&primary.dir, "seed");
    if cfg!(target_os = "linux") {
        primary.dir = clone(&primary.dir, "larger-disk");
    }
    primary.restart();
    let seeded = Server::start(&seed, &follow);
    copies[0].attach();
    assert!(primary.put("key", "later") < 300);
    eventually(|| copies[0].has("key", "later") && seeded.has("key", "later"));
}
