//! `--never-evict`: the prefixes are stored with the data, and protect their keys wherever those go.

use serde_json::{Value, json};

use crate::support::{
    Cluster, Node, ReplyExt, Site,
    book::noise,
    wait::{eventually, rounds, wait_for},
};

/// With `lru`, the sessions would be the first keys to go.
const CACHE: [&str; 3] = ["--max-memory=1MiB", "--eviction=lru", "--compress=none"];
const FLAG: &str = "--never-evict=session:,queue:";
const SESSIONS: usize = 12;
const EVICTED: &str = "has evicted keys";

fn cache_with<'f>(flags: &[&'f str]) -> Vec<&'f str> {
    [&CACHE, flags].concat()
}

fn write(node: &Node, prefix: &str, count: usize, len: usize) {
    (0..count).for_each(|n| drop(node.insist("PUT", &format!("/v1/keys/{prefix}{n}"), &vec![7; len])));
}

fn count(node: &Node, prefix: &str) -> usize {
    node.versions().keys().filter(|key| key.starts_with(prefix)).count()
}

/// Writes pages until keys that are newer than the sessions, and in the same slots, are evicted. Returns the number of sessions.
fn sessions_after_flood(node: &Node) -> usize {
    (0..SESSIONS).for_each(|n| write(node, &format!("canary:%7Bsession:{n}%7D"), 1, 10));
    for round in rounds("the evictions").take_while(|_| count(node, "canary:") > 0) {
        write(node, &format!("page:{round}:"), 30, 40_000);
    }
    count(node, "session:")
}

fn prefixes(node: &Node) -> Value {
    node.json("/v1/config")["never_evict"].take()
}

/// Requires that a change fails with a known outcome.
#[track_caller]
fn assert_is_retryable(node: &Node) {
    let reply = node.request("PATCH", "/v1/config", br#"{"never_evict":["a:"]}"#);
    assert!(reply.status == 503 && reply.text().contains("nothing was changed"), "{}", reply.text());
}

#[test]
fn sessions_outlast_pages_after_a_restart_without_the_flag_and_after_a_restore() {
    let site = Site::new();
    let mut node = site.start("original", &cache_with(&[FLAG]));
    write(&node, "session:", SESSIONS, 10);
    assert_eq!(sessions_after_flood(&node), SESSIONS);
    node.set_flags(&CACHE).restart();
    node.says("queue:,session:");
    assert_eq!(sessions_after_flood(&node), SESSIONS);
    site.run(&format!("backup {} --file all", node.url())).is(0, &[]);
    site.run("restore all --to copy").is(0, &[]);
    let copy = site.start("copy", &CACHE);
    assert_eq!(sessions_after_flood(&copy), SESSIONS);
    assert_eq!(copy.connect().run(&["CONFIG", "SET", "never-evict", ""]).to_string(), "+OK");
    eventually(|| sessions_after_flood(&copy) == 0);
}

#[test]
fn the_startup_that_first_has_the_flag_evicts_only_other_keys_down_to_a_lower_limit() {
    let mut node = Node::start(&["--compress=none"]);
    write(&node, "session:", SESSIONS, 10);
    write(&node, "page:", 100, 250_000);
    node.set_flags(&cache_with(&[FLAG])).restart();
    eventually(|| count(&node, "page:") < 5);
    assert_eq!(count(&node, "session:"), SESSIONS);
}

#[test]
fn the_log_and_the_verdict_mention_eviction_and_the_level_stays() {
    let node = Node::start(&CACHE);
    assert!(!node.health().contains(EVICTED));
    write(&node, "page:", 40, 40_000);
    node.says(EVICTED);
    let verdict = node.json("/health")["verdict"].take();
    let [first, second] = [0, 1].map(|n| verdict["findings"][n].to_string());
    assert!(verdict["level"] == "ok" && first.contains("Safe: "), "{verdict}");
    assert!(second.contains(EVICTED) && second.contains("--never-evict"), "{verdict}");
    node.run("cluster status").is(0, &[EVICTED]);
}

#[test]
fn a_wrong_list_is_refused_with_its_cause_and_changes_nothing() {
    Node::new(&["--never-evict=session:*"]).refused().is(2, &["not a pattern"]);
    let node = Node::start(&["--memory-only", "--never-evict=old:"]);
    let (long, many) = ("x".repeat(257), Vec::from_iter((0..65).map(|n| n.to_string())).join(","));
    for (list, cause) in [
        ("a:*", "not a pattern"),
        ("a: b:", "spaces"),
        ("a,,b", "empty"),
        (&long, "too long"),
        (&many, "too many"),
    ] {
        assert!(node.connect().run(&["CONFIG", "SET", "never-evict", list]).to_string().contains(cause));
        let body = json!({"never_evict": Vec::from_iter(list.split(','))}).to_string();
        assert!(node.request("PATCH", "/v1/config", body.as_bytes()).text().contains(cause), "{cause}");
    }
    assert!(node.say("CONFIG SET never-evict a: maxmemory 1mb").contains("of their own"));
    assert!(node.say("CONFIG GET never-evict").contains("\"old:\""));
}

#[test]
fn settings_only_add_prefixes_and_health_warns_of_one_that_would_return() {
    let site = Site::new();
    let configure = |prefix: &str, mib: u32| {
        std::fs::write(
            site.path("file.toml"),
            format!("never-evict = [{prefix:?}]\nmax-value-size = '{mib}MiB'"),
        )
        .unwrap()
    };
    configure("a:", 32);
    let mut node = site.start("node", &["--config=file.toml"]);
    configure("b:", 32);
    node.restart();
    configure("c:", 20);
    node.signal("HUP");
    node.says("stays protected");
    node.says("never falls");
    eventually(|| prefixes(&node) == json!(["a:", "b:", "c:"]));
    assert_eq!(node.say("CONFIG SET never-evict a:"), "+OK");
    eventually(|| node.health().contains("--never-evict is no longer protected"));
}

#[test]
fn when_protected_keys_fill_the_store_producers_get_oom_and_consumers_drain() {
    let node = Node::start(&["--max-memory=256KiB", "--eviction=allkeys-lru", "--redeliver=queue:", FLAG]);
    write(&node, "page:", 5, 100);
    let (mut client, job) = (node.connect(), "j".repeat(4000));
    let mut replies = (0..1000).map(|n| (n, client.run(&["RPUSH", "queue:jobs", &job]).to_string()));
    let (jobs, refusal) = replies.find(|(_, reply)| reply.starts_with('-')).unwrap();
    assert!(jobs > 30 && refusal.starts_with("-OOM"), "{jobs} {refusal}");
    assert_eq!(count(&node, "page:"), 0);
    let refusal = node.request("PUT", "/v1/keys/session:1", &noise(1, 20_000));
    assert!(refusal.status == 507 && refusal.text().contains("never-evict"), "{}", refusal.text());
    assert!(node.health().contains("or --never-evict keeps"));
    for _ in 0..jobs {
        for command in ["LMOVE queue:jobs queue:active LEFT RIGHT", "LPOP queue:active"] {
            assert!(client.say(command).to_string().starts_with("\"jjj"), "{command}");
        }
    }
    assert_eq!(client.run(&["RPUSH", "queue:jobs", &job]).to_string(), ":1");
}

#[test]
fn a_plain_replica_changes_no_prefix_until_it_is_promoted() {
    let mut primary = Node::start(&["--never-evict=a:"]);
    let file = primary.site.path("file.toml");
    std::fs::write(&file, "").unwrap();
    let replica = primary.start_replica(&["--config=file.toml"]);
    eventually(|| prefixes(&replica) == json!(["a:"]));
    std::fs::write(&file, r#"never-evict = ["b:"]"#).unwrap();
    replica.signal("HUP");
    replica.says("the settings were read again");
    eventually(|| {
        prefixes(&replica) == json!(["a:"]) && replica.health().contains("from its primary: change it")
    });
    assert!(replica.say("CONFIG SET never-evict c:").starts_with("-READONLY"));
    replica.wait_ready();
    primary.kill();
    wait_for("the promotion", || replica.run("promote --force").ok());
    eventually(|| prefixes(&replica) == json!(["a:", "b:"]));
}

#[test]
fn a_new_member_without_the_flag_protects_as_primary_and_so_does_its_successor() {
    let mut set = Cluster::plan(&Site::new(), &[3], &CACHE);
    set[2].flags.push(FLAG.to_owned());
    let mut set = set.start();
    eventually(|| set.iter().all(|node| prefixes(node) == json!(["queue:", "session:"])));
    write(&set[0], "session:", SESSIONS, 10);
    set[2].kill();
    set[2].lose_disk();
    set[2].set_flags(&CACHE).spawn();
    set[2].says("does not know this node");
    wait_for("the new member", || set[0].run(&format!("cluster add {}", set[2].url())).ok());
    set[2].wait_ready();
    eventually(|| {
        set[2].insist("POST", &format!("/cluster/primary?name={}", set[2].name), b"");
        set.primary() == 2
    });
    assert_eq!(sessions_after_flood(&set[2]), SESSIONS);
    eventually(|| set.iter().all(|node| node.health().contains(EVICTED)));
    set[0].insist("PATCH", "/v1/config", br#"{"never_evict":["session:"]}"#);
    set[2].kill();
    let last = set.primary();
    let primary = &set[last];
    assert_eq!((sessions_after_flood(primary), prefixes(primary)), (SESSIONS, json!(["session:"])));
    set[last].kill();
    assert_is_retryable(&set[1 - last]);
}

#[test]
fn a_joining_set_protects_the_keys_that_move_to_it_and_changes_the_list_for_all() {
    let mut cluster = Cluster::of(&[1], &cache_with(&[FLAG]));
    write(&cluster[0], "session:", SESSIONS, 10);
    let flags = cache_with(&["--never-evict=lock:"]);
    cluster.plan_set(1, &flags);
    // It first runs alone, and stores a list that the join replaces.
    cluster[1].spawn_with(&flags);
    cluster[1].wait_serving();
    cluster[1].restart();
    cluster.wait_for_slots(&[8192, 8192]);
    assert_ne!(cluster[1].json("/v1/stats")["entries"]["items"], 0);
    assert_eq!(sessions_after_flood(&cluster[0]), SESSIONS);
    eventually(|| cluster.iter().all(|node| prefixes(node) == json!(["lock:", "queue:", "session:"])));
    cluster[1].insist("PATCH", "/v1/config", br#"{"never_evict":["lock:"]}"#);
    eventually(|| cluster.iter().all(|node| prefixes(node) == json!(["lock:"])));
    cluster[0].kill();
    assert_is_retryable(&cluster[1]);
}

#[test]
fn a_set_that_was_drained_before_the_setting_protects_when_the_autoscaler_recalls_it() {
    let mut cluster = Cluster::plan(&Site::new(), &[1, 1], &CACHE);
    // The autoscaler drains the set with the higher address.
    let address = format!("--advertise=http://{}", cluster[0].http);
    cluster[0].flags.push(address.clone());
    let higher = format!("--advertise={}", cluster[1].url());
    cluster[1].flags.push(higher);
    let mut cluster = cluster.start();
    cluster[0]
        .set_flags(&cache_with(&[&address, "--autoscale=1..2", "--autoscale-shrink-after=2s"]))
        .restart();
    cluster.wait_for_slots(&[16384]);
    cluster[1].kill();
    assert_eq!(cluster[0].say("CONFIG SET never-evict session:"), "+OK");
    write(&cluster[0], "session:", SESSIONS, 10);
    cluster[0].set_flags(&cache_with(&[&address, "--autoscale=2..2"])).restart();
    cluster[1].serve();
    cluster.wait_for_slots(&[8192, 8192]);
    assert_ne!(cluster[1].json("/v1/stats")["entries"]["items"], 0);
    assert_eq!(sessions_after_flood(&cluster[0]), SESSIONS);
}

#[test]
fn startup_warns_of_settings_that_make_protected_keys_expire() {
    const WARNING: &str = "also make protected keys expire";
    for flag in ["--max-age=1h", "--default-ttl=1h"] {
        Node::start(&[FLAG, flag]).says(WARNING);
    }
    let node = Node::start(&[FLAG]);
    // The summary has this line after the warning.
    node.says("compression");
    assert!(!node.output().contains(WARNING));
}
