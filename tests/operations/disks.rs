//! Room includes the disk: the log, the snapshots and the tier of one node, and the disks of its followers.

mod directories;

use std::{
    collections::BTreeSet,
    sync::atomic::{AtomicUsize, Ordering::Relaxed},
    time::{Duration, Instant},
};

use crate::support::{
    Cluster, Node, Security, Site,
    book::noise,
    disk::Disk,
    wait::{eventually, wait_for},
    wire::{Client, ValueExt},
};

const LEN: usize = 64_000;
const JOBS: usize = 300;
/// Small segments keep the disks small.
const SEGMENTS: &str = "--segment-size=4MiB";

fn set(client: &mut Client, number: usize) -> String {
    client.run(&[b"SET", number.to_string().as_bytes(), &noise(number as u64, LEN)]).to_string()
}

/// Writes new keys until a write is refused for lack of space, and health agrees. Returns their number.
#[track_caller]
fn fill(node: &Node) -> usize {
    let mut client = node.connect();
    let is_refused = |number: &usize| {
        wait_for("health to agree with a refusal", || match set(&mut client, *number).as_str() {
            "+OK" => Ok(false),
            // Only the end of that snapshot shows whether the disk is full.
            retry if retry.contains("a snapshot is freeing space") => Err(retry.to_owned()),
            refusal => {
                assert!(refusal.starts_with("-MISCONF no space"), "write {number}: {refusal}");
                if takes_writes(node) { Err(refusal.to_owned()) } else { Ok(true) }
            }
        })
    };
    (0..3000).find(is_refused).expect("no disk holds that many")
}

fn takes_writes(node: &Node) -> bool {
    node.json("/health")["verdict"]["writes"].as_bool().unwrap()
}

/// Deletes every other key, and expects that writes resume and the other keys are whole.
#[track_caller]
fn recovers_by_deletes(node: &Node, count: usize) {
    let mut client = node.connect();
    for number in (0..count).step_by(2) {
        assert_eq!(client.say(&format!("DEL {number}")).to_string(), ":1");
    }
    for number in count..count + count / 8 {
        eventually(|| set(&mut client, number) == "+OK");
    }
    eventually(|| takes_writes(node));
    for number in (1..count).step_by(2) {
        assert!(node.get(&number.to_string()) == Some(noise(number as u64, LEN)), "key {number}");
    }
}

fn tier_on(disk: &Disk) -> String {
    format!("--tier-dir={}", disk.data_dir().display())
}

/// Runs a check on a set whose primary is node 0. Each follower has a small disk, for its tier or for its data directory.
fn with_small_followers(is_for_tier: bool, check: fn(&Cluster, &[Disk])) {
    let (security, flag, megabytes) = if is_for_tier {
        (Security::TlsAndKeys, "--max-resident=2MiB", 16)
    } else {
        (Security::Plain, SEGMENTS, 176)
    };
    let site = Site::with(security);
    let disks = ["disk1", "disk2"].map(|name| Disk::mount(&site.path(name), megabytes));
    let mut set = Cluster::plan(&site, &[3], &[flag]);
    for (node, disk) in set[1..].iter_mut().zip(&disks) {
        if is_for_tier { node.flags.push(tier_on(disk)) } else { node.data_dir = disk.data_dir() }
    }
    let set = set.start();
    set.transfer(0);
    check(&set, &disks);
}

/// Fills the set, and expects that it keeps its primary, that all nodes report the refusals, and that the rest works.
fn refuses_only_producers(nodes: &Cluster, count_min: usize) {
    let mut client = nodes[0].connect();
    assert_eq!(client.say("RPUSH jobs a b").int(), 2);
    let count = fill(&nodes[0]);
    assert!(count >= count_min, "only {count} values fit");
    for node in nodes.iter() {
        // The estimate of the room may still rise a little.
        eventually(|| {
            client.run(&[b"RPUSH", &b"more"[..], &[7; 1000]]).to_string().starts_with("-MISCONF")
                && !takes_writes(node)
        });
        assert!(node.is_ready() && node.status()["primary"] == "node0", "{}", node.status());
    }
    assert_eq!(client.say("LMOVE jobs active LEFT LEFT").text(), "a");
    recovers_by_deletes(&nodes[0], count);
}

#[test]
#[ignore = "needs file systems of its own: .ci/run full"]
fn small_tier_disks_on_both_followers_stop_only_producers() {
    with_small_followers(true, |set, _| refuses_only_producers(set, 150));
}

#[test]
#[ignore = "needs file systems of its own: .ci/run full"]
fn tier_disks_that_other_files_fill_on_both_followers_stop_only_producers() {
    with_small_followers(true, |nodes, disks| {
        let mut client = nodes[0].connect();
        (0..60).for_each(|number| assert_eq!(set(&mut client, number), "+OK"));
        disks.iter().for_each(Disk::fill);
        let count = fill(&nodes[0]).max(60);
        (0..count).for_each(|number| assert_eq!(client.say(&format!("DEL {number}")).int(), 1));
        eventually(|| set(&mut client, 0) == "+OK");
    });
}

#[test]
#[ignore = "needs file systems of its own: .ci/run full"]
fn small_log_disks_on_both_followers_stop_only_producers() {
    with_small_followers(false, |set, _| refuses_only_producers(set, 250));
}

#[test]
#[ignore = "needs file systems of its own: .ci/run full"]
fn overwrites_of_more_than_the_disks_of_the_followers_hold_are_never_refused() {
    with_small_followers(false, |nodes, _| {
        let (primary, value) = (nodes[0].at, noise(1, 256 << 10));
        let overwrite = || {
            let mut client = primary.connect();
            for number in 0..200 {
                let reply = client.run(&[b"SET", (number % 40).to_string().as_bytes(), &value]);
                assert_eq!(reply.to_string(), "+OK", "write {number}");
            }
        };
        std::thread::scope(|scope| (0..4).for_each(|_| _ = scope.spawn(overwrite)));
    });
}

/// The followers cannot apply the values that are in flight. That once cost the set its primary, and stopped deletes too.
#[test]
#[ignore = "needs file systems of its own: .ci/run full"]
fn other_files_that_fill_both_followers_during_large_writes_stop_only_producers() {
    // Each delete is a commit of its own, and openraft queues only 1,024 by default.
    const DELETES: usize = 1200;
    let mut nodes = Cluster::plan(&Site::new().with_disks(600), &[3], &[SEGMENTS]).start();
    let primary = nodes.primary();
    let (at, value, written) = (nodes[primary].at, noise(1, 3_000_000), AtomicUsize::new(0));
    let mut client = at.connect();
    let pairs = String::from_iter((0..DELETES).map(|number| format!(" {number} v")));
    assert_eq!(client.say(&format!("MSET{pairs}")).to_string(), "+OK");
    assert_eq!(client.say("RPUSH jobs a b").int(), 2);
    let produce = |key: &[u8]| {
        let mut client = at.connect();
        let replies = (0..200).map(|_| client.run(&[b"SET", key, &value]).to_string());
        replies
            .inspect(|_| _ = written.fetch_add(1, Relaxed))
            .find(|reply| reply != "+OK")
            .unwrap_or_default()
    };
    std::thread::scope(|scope| {
        let producers = [b"a", b"b", b"c", b"d"].map(|key| scope.spawn(move || produce(key)));
        eventually(|| written.load(Relaxed) >= 8);
        for disk in [1, 2].map(|turn| nodes[(primary + turn) % 3].disk()) {
            scope.spawn(|| disk.fill());
        }
        for refusal in producers.map(|producer| producer.join().unwrap()) {
            assert!(refusal.starts_with("-MISCONF no space"), "{refusal}");
        }
    });
    assert_eq!(client.say("LMOVE jobs active LEFT LEFT").text(), "a");
    (0..DELETES).for_each(|number| assert_eq!(client.say(&format!("DEL {number}")).to_string(), ":1"));
    // A follower wins the election, and cannot apply its log. The only node with room must get the lead back.
    let term = nodes[primary].json("/cluster/status")["term"].as_u64();
    nodes[primary].kill();
    eventually(|| nodes[(primary + 1) % 3].json("/cluster/status")["term"].as_u64() > term);
    nodes[primary].serve();
    eventually(|| nodes[primary].say("DEL jobs").starts_with(':'));
    let mut client = at.connect();
    nodes.iter().for_each(|node| node.disk().free());
    eventually(|| set(&mut client, 0) == "+OK");
    nodes.iter().for_each(|node| eventually(|| node.say("EXISTS 0 1 active") == ":2"));
}

/// A set that takes the writes of [`queue_long_write`], and its primary.
fn set_for_long_writes() -> (Cluster, usize) {
    let flags = [SEGMENTS, "--max-value-size=64MiB", "--election-timeout=10s", "--compress=none"];
    let nodes = Cluster::plan(&Site::new().with_disks(1500), &[3], &flags).start();
    let primary = nodes.primary();
    eventually(|| nodes[primary].say("CONFIG GET max-value-size").contains("67108864"));
    (nodes, primary)
}

/// A client whose `EXEC` writes 96 MiB.
fn queue_long_write(node: &Node) -> Client {
    queue_long_write_after(node, &[])
}

fn queue_long_write_after(node: &Node, commands: &[&str]) -> Client {
    let (mut client, value) = (node.connect(), noise(1, 48 << 20));
    client.say("MULTI");
    commands.iter().for_each(|command| _ = client.say(command));
    client.run(&[&b"MSET"[..], b"a", &value, b"b", &value]);
    client
}

/// The files of a log that have room for that write.
fn long_files(node: &Node, log: &str) -> impl Iterator<Item = String> + use<> {
    let files = std::fs::read_dir(node.data_dir.join(log)).unwrap().flatten();
    let long = files.filter(|file| file.metadata().is_ok_and(|file| file.len() > 96 << 20));
    long.map(|file| file.file_name().into_string().unwrap())
}

/// Sends a long write while the primary cannot know that its followers are full, and expects deletes to continue.
fn fills_both_followers_before_a_long_write(is_first: bool) {
    let (nodes, primary) = set_for_long_writes();
    let (at, followers) = (nodes[primary].at, [1, 2].map(|turn| &nodes[(primary + turn) % 3]));
    let queued = || queue_long_write(&nodes[primary]);
    let long_records =
        || BTreeSet::from_iter(long_files(&nodes[primary], "set").filter(|name| !name.contains("spare")));
    if !is_first {
        eventually(|| !queued().say("EXEC").is_error());
    }
    assert_eq!(at.say("SET small 1"), "+OK");
    followers.iter().for_each(|node| eventually(|| node.say("EXISTS small") == ":1"));
    let (mut client, before) = (queued(), long_records());
    followers.iter().for_each(|node| node.signal("STOP"));
    let stopped = Instant::now();
    let reply = std::thread::scope(|scope| {
        let producer = scope.spawn(|| client.say("EXEC"));
        followers.iter().for_each(|node| node.disk().fill());
        // Nothing shows that a write waits for its reserve, so this wait has a limit.
        eventually(|| !long_records().is_subset(&before) || stopped.elapsed() > Duration::from_secs(5));
        followers.iter().for_each(|node| node.signal("CONT"));
        producer.join().unwrap()
    });
    println!("the long write: {reply}");
    eventually(|| at.say("SET other 1").starts_with("-MISCONF no space"));
    assert_eq!(at.say("DEL small"), ":1");
    followers.iter().for_each(|node| node.disk().free());
    eventually(|| !queued().say("EXEC").is_error());
}

#[test]
#[ignore = "needs file systems of its own: .ci/deep large_values"]
fn other_files_that_fill_both_followers_before_a_long_write_stop_only_producers() {
    [true, false].into_iter().for_each(fills_both_followers_before_a_long_write);
}

#[test]
#[ignore = "needs file systems of its own: .ci/deep large_values"]
fn other_files_that_fill_the_primary_of_a_bare_quorum_before_a_long_write_stop_only_producers() {
    let (mut nodes, primary) = set_for_long_writes();
    nodes[(primary + 1) % 3].kill();
    let node = &nodes[primary];
    assert_eq!(node.say("SET small 1"), "+OK");
    // With a reserve on the follower and little data, only the primary's ledger lacks room.
    eventually(|| !queue_long_write(node).say("EXEC").is_error());
    assert_eq!(node.say("DEL a b"), ":2");
    eventually(|| nodes[(primary + 2) % 3].say("EXISTS small a") == ":1");
    node.disk().take(node.disk().free_bytes() as usize - (600 << 20));
    let (mut client, before) = (queue_long_write(node), BTreeSet::from_iter(long_files(node, "wal")));
    let reply = std::thread::scope(|scope| {
        let producer = scope.spawn(|| client.say("EXEC"));
        // The write-ahead log allocates its file shortly before the ledger does. `eventually` would miss that moment.
        while long_files(node, "wal").all(|name| before.contains(&name)) && !producer.is_finished() {
            std::thread::yield_now();
        }
        node.signal("STOP");
        node.disk().take(node.disk().free_bytes() as usize - (16 << 20));
        node.signal("CONT");
        producer.join().unwrap()
    });
    assert_eq!(reply.to_string(), "[+OK]");
    assert_eq!(node.say("DEL small"), ":1");
    assert!(long_files(node, "set").all(|name| !name.contains("spare")), "the reserve was not needed");
    node.disk().fill();
    eventually(|| queue_long_write(node).say("EXEC").to_string().contains("no space"));
    node.disk().free();
    eventually(|| !queue_long_write(node).say("EXEC").is_error());
}

#[test]
#[ignore = "needs file systems of its own: .ci/deep large_values"]
fn followers_without_room_for_a_reserve_before_a_long_write_cause_a_refusal_that_names_the_disk() {
    let (nodes, primary) = set_for_long_writes();
    let (node, followers) = (&nodes[primary], [1, 2].map(|turn| nodes[(primary + turn) % 3].disk()));
    followers.iter().for_each(|disk| disk.take(disk.free_bytes() as usize - (96 << 20)));
    assert_eq!(node.say("RPUSH jobs job"), ":1");
    // A consumer is admitted whatever the capacity of the followers.
    let consume = || queue_long_write_after(node, &["LPOP jobs"]).say("EXEC").to_string();
    wait_for("the refusal", || {
        let reply = consume();
        reply.contains("no space").then_some(()).ok_or(reply)
    });
    assert_eq!(node.say("SET small 1"), "+OK");
    followers.iter().for_each(|disk| disk.free());
    eventually(|| consume().ends_with("+OK]"));
}

#[test]
#[ignore = "needs file systems of its own: .ci/run full"]
fn a_tier_beside_the_log_leaves_room_for_snapshots_and_returns_freed_pages() {
    let node = Site::new().with_disks(128).start("node", &["--max-resident=2MiB", SEGMENTS]);
    let file_bytes = || node.info("emberkeep_tier_file_bytes").parse::<usize>().unwrap();
    let count = fill(&node);
    assert!(count * LEN > 24 << 20, "only {count} values fit");
    recovers_by_deletes(&node, count);
    assert!(!node.output().contains("no snapshot"));
    // The newest values are at the end of the file.
    let (mut client, free) = (node.connect(), node.disk().free_bytes());
    (0..count * 7 / 8).for_each(|number| _ = client.say(&format!("DEL {number}")));
    eventually(|| file_bytes() < count * LEN / 2 && node.disk().free_bytes() > free);
}

/// Takes all jobs by redelivered pops and by moves, after other files have filled all disks, and restarts.
fn drains_on_filled_disks(size: usize) {
    let mut nodes =
        Cluster::plan(&Site::new().with_disks(192), &[size], &[SEGMENTS, "--redeliver=jobs"]).start();
    let primary = if size == 1 { 0 } else { nodes.primary() };
    let mut client = nodes[primary].connect();
    for number in 0..JOBS {
        client.run(&[&b"RPUSH"[..], b"jobs", &noise(number as u64, LEN)]).int();
    }
    // The primary is the last, or it would hand over.
    for node in (0..size).map(|turn| &nodes[(primary + 1 + turn) % size]) {
        eventually(|| {
            node.disk().fill();
            node.metric("disk_full") == Some(1.0)
        });
    }
    for number in 0..JOBS {
        let job = client.say(["LPOP jobs", "LMOVE jobs active LEFT RIGHT"][number % 2]).text();
        assert!(job == String::from_utf8_lossy(&noise(number as u64, LEN)), "job {number}: {job:.100}");
    }
    for node in nodes.iter_mut() {
        node.kill();
        node.disk().free();
        node.spawn();
    }
    for node in nodes.iter_mut() {
        node.wait_serving();
        node.wait_ready();
        eventually(|| node.say("LLEN active") == format!(":{}", JOBS / 2));
        assert_eq!(node.say("LLEN jobs"), ":0");
        let last = node.connect().say("LINDEX active -1").text();
        assert!(last == String::from_utf8_lossy(&noise(JOBS as u64 - 1, LEN)));
    }
}

#[test]
#[ignore = "needs file systems of its own: .ci/run full"]
fn a_queue_on_one_node_drains_after_other_files_have_filled_its_disk() {
    drains_on_filled_disks(1);
}

#[test]
#[ignore = "needs file systems of its own: .ci/run full"]
fn a_queue_on_a_set_drains_after_other_files_have_filled_its_disks() {
    drains_on_filled_disks(3);
}

/// Runs a check on a node whose tier is on XFS.
fn with_tier_on_xfs(sector_len: usize, check: fn(&Node, &Disk)) {
    let site = Site::new();
    match Disk::mount_xfs(&site.path("ssd"), sector_len) {
        Some(disk) => {
            check(&site.start("data", &["--max-resident=2MiB", "--fsync=never", &tier_on(&disk)]), &disk)
        }
        None if sector_len <= 4096 => panic!("XFS cannot be mounted"),
        // Older kernels take no sectors above their page size.
        None => println!("skipped: this kernel has no XFS with sectors of {sector_len} bytes"),
    }
}

#[test]
#[ignore = "needs file systems of its own: .ci/run full"]
fn a_tier_uses_all_of_an_xfs_disk() {
    with_tier_on_xfs(4096, |node, disk| {
        disk.take(disk.free_bytes() as usize - (24 << 20));
        fill(node);
        assert!(disk.free_bytes() < 2 << 20, "{} bytes are free", disk.free_bytes());
    });
}

#[test]
#[ignore = "needs file systems of its own: .ci/run full"]
fn a_tier_works_on_sectors_of_16_kib() {
    with_tier_on_xfs(16 << 10, |node, _| {
        let mut client = node.connect();
        (0..100).for_each(|number| assert_eq!(set(&mut client, number), "+OK"));
        recovers_by_deletes(node, 100);
    });
}

#[test]
#[cfg(target_os = "linux")]
fn a_server_warns_of_a_tier_on_tmpfs() {
    let dir = tempfile::tempdir_in("/dev/shm").unwrap();
    Node::start(&["--max-resident=2MiB", "--tier-dir", dir.path().to_str().unwrap()])
        .says("the tier is on tmpfs");
}

#[test]
fn a_script_with_many_declared_cold_keys_runs_only_a_few_times() {
    loads_declared_keys_together(|client, request| client.run(request).int());
}

#[test]
fn a_script_in_a_transaction_with_many_declared_cold_keys_runs_only_a_few_times() {
    loads_declared_keys_together(|client, request| {
        client.say("MULTI");
        client.run(request);
        client.say("EXEC").items()[0].int()
    });
}

fn loads_declared_keys_together(send: fn(&mut Client, &[String]) -> i64) {
    let node = Node::start(&["--max-resident=1MiB", "--script-time=60s"]);
    let mut client = node.connect();
    (0..200).for_each(|number| assert_eq!(set(&mut client, number), "+OK"));
    let script = "redis.log(redis.LOG_WARNING, 'a run begins') local sum = 0 \
                  for _, key in ipairs(KEYS) do sum = sum + #redis.call('get', key) end \
                  redis.log(redis.LOG_WARNING, 'a run ends') return sum";
    let request =
        ["EVAL", script, "200"].map(String::from).into_iter().chain((0..200).map(|key| key.to_string()));
    assert_eq!(send(&mut client, &Vec::from_iter(request)), 200 * LEN as i64);
    node.says("a run ends");
    let runs = node.output().matches("a run begins").count();
    // Two runs load values. Each run may be repeated twice for a stripe that a background thread holds.
    assert!(runs <= 9, "it ran {runs} times");
}

#[test]
fn health_warns_until_a_raised_resident_limit_that_the_data_needs_is_in_the_settings_file() {
    let mut node = Node::new(&["--config=settings.toml"]);
    let file = node.site.path("settings.toml");
    std::fs::write(&file, "max-resident = '1MiB'").unwrap();
    node.serve();
    assert_eq!(node.say("CONFIG SET max-resident 8MiB"), "+OK");
    node.connect().run(&[&b"RPUSH"[..], b"jobs", &noise(1, 2 << 20)]).int();
    assert!(node.health().contains("would refuse its next startup"), "{}", node.health());
    std::fs::write(&file, "max-resident = '8MiB'").unwrap();
    node.signal("HUP");
    eventually(|| !node.health().contains("next startup"));
    node.restart();
}
