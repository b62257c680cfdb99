//! `backup` and `restore` as an operator runs them.

use std::{fs, sync::Arc, thread, time::Duration};

use emberkeep_storage::{
    Clock, Components, Engine, Settings, UnixMillis,
    internal::{SystemClock, sim::clock::SimClock},
};

use crate::support::{
    Book, Load, Node, Run, Site, book::noise, budget, damage, size::sized, wait::eventually,
};

fn back_up(node: &Node, arguments: &str) -> Run {
    node.site.run(&format!("backup {} {arguments}", node.url()))
}

/// Restores a backup into the directory `to`, and starts a node there.
#[track_caller]
fn restore(site: &Site, arguments: &str, to: &str) -> Node {
    site.run(&format!("restore {arguments} --to {to}")).is(0, &[]);
    site.start(to, &[])
}

fn seq_of_put(node: &Node, key: &str, value: &[u8]) -> String {
    node.put(key, value).header("emberkeep-seq").unwrap().to_owned()
}

#[test]
fn a_backup_takes_what_is_new_and_sampled_moments_of_it_are_restored() {
    let site = Site::new();
    let mut node = site.start("data", &["--replica-log", "0"]);
    let mut seqs = Vec::new();
    for round in 0..3 {
        for value in (0..20).map(|i| format!("{round} {i}").into_bytes()) {
            seqs.push((seq_of_put(&node, "cart", &value), value));
        }
        if round == 1 {
            // The log before it is pruned.
            assert_eq!(node.request("POST", "/v1/snapshots?wait=true", b"").status, 201);
        }
        back_up(&node, "shop").is(0, &["any moment can be restored"]);
    }
    node.kill();
    for at in sized(vec![0, 7, 33, 59], (0..seqs.len()).collect()) {
        let (seq, value) = &seqs[at];
        let found = restore(&site, &format!("shop --at {seq}"), "restored").get("cart");
        assert_eq!(found.as_ref(), Some(value), "seq {seq}");
        site.remove("restored");
    }
    site.run("restore shop --to never --at 2001-01-01T00:00:00Z").is(5, &["it covers 20"]);
    assert!(!site.path("never").exists());
    // A normal start accepts the backup itself.
    assert_eq!(site.start("shop", &[]).get("cart"), Some(b"2 19".to_vec()));
}

/// The root of a volume has `lost+found`, and cannot be replaced.
#[test]
fn a_restore_fills_an_existing_directory_and_leaves_lost_and_found_alone() {
    let site = Site::new();
    let node = site.start("data", &[]);
    node.put("cart", b"1");
    back_up(&node, "shop").is(0, &[]);
    back_up(&node, "--file shop.ekb").is(0, &[]);
    for (from, volume) in [("shop.ekb", "first"), ("shop", "second")] {
        let (to, line) = (site.path(volume), format!("restore {from} --to {volume}"));
        fs::create_dir_all(to.join("lost+found/12")).unwrap();
        // Left by a restore that was killed.
        fs::create_dir_all(to.join("restore.unfinished/wal")).unwrap();
        assert!(site.run(&format!("{line} --at 2001-01-01T00:00:00Z")).code > Some(0));
        assert_eq!(fs::read_dir(&to).unwrap().count(), 1);
        site.run(&line).is(0, &[]);
        assert!(to.join("lost+found/12").exists() && !to.join("restore.unfinished").exists());
        assert_eq!(site.run(&line).code, Some(2), "it is not empty any more");
        let restored = site.start(to, &[]);
        assert_eq!(restored.get("cart"), Some(b"1".to_vec()));
        assert!(!restored.health().contains("detached"), "it names no other node");
    }
}

/// Regression: the log in the backup ended before the end of its snapshot. The command succeeded, but nothing could be
/// restored.
#[test]
fn what_is_backed_up_while_clients_write_can_be_restored() {
    budget::reserve(6);
    let node = Node::start(&["--replica-log", "0"]);
    for i in 0..200 {
        node.put(&format!("old{i}"), &noise(i, 200_000));
    }
    let (mut load, mut redis) = (Load::new(Duration::ZERO), node.connect());
    load.spawn(move |_, i| (!redis.say(&format!("SET new{} {i}", i % 500)).is_error()).then_some(()));
    load.wait_for_more(2);
    for (n, (flag, backup)) in [("--file", "shop.ekb"), ("", "shop"), ("", "shop")].into_iter().enumerate() {
        back_up(&node, &format!("{flag} {backup}")).is(0, &[]);
        let restored = restore(&node.site, backup, &format!("restored{n}"));
        assert_eq!(restored.get("old199"), Some(noise(199, 200_000)));
        assert!(restored.get("new1").is_some());
    }
}

#[test]
fn a_backup_in_one_file_moves_the_data_to_another_machine() {
    let site = Site::new();
    for takes_snapshot in [false, true] {
        let mut node = site.start(format!("data{takes_snapshot}"), &["--replica-log", "0"]);
        let entry = |i| (format!("k{i}"), vec![i; 20_000]);
        let mut book = Book::filled(node.at, (0..31).map(entry));
        if takes_snapshot {
            node.request("POST", "/v1/snapshots?wait=true", b"");
        }
        book.fill(node.at, (31..50).map(entry));
        back_up(&node, "--file shop.ekb").is(0, &[]);
        node.kill();
        let restored = restore(&site, "shop.ekb", &format!("restored{takes_snapshot}"));
        book.verify(restored.at, &[]);
        restored.put("new", b"1");

        // Damage is found, wherever it is.
        let file = site.path("shop.ekb");
        let len = file.metadata().unwrap().len();
        for at in [9, 40, len / 2, len - 3] {
            damage::flip(&file, at);
            let run = site.run(&format!("restore shop.ekb --to damaged{takes_snapshot}{at}"));
            assert!(run.code > Some(0), "{at} {run:?}");
            damage::flip(&file, at);
        }
        damage::truncate(&file, len / 2);
        site.run(&format!("restore shop.ekb --to half{takes_snapshot}")).is(6, &["damaged"]);
    }
}

/// Regression: the backup copied nothing, and reported that everything up to now can be restored.
#[test]
fn a_backup_refuses_a_server_that_lacks_what_it_has() {
    let node = Node::start(&[]);
    let seqs: Vec<String> = (0..5).map(|i| seq_of_put(&node, "k", &[i])).collect();
    assert_eq!(back_up(&node, "--quiet new/shop").is(0, &[]).text(), "");
    // The server was lost, and a later one began where an old copy ended. Both have written since.
    let first = restore(&node.site, &format!("new/shop --at {}", seqs[1]), "earlier");
    let second = restore(&node.site, "new/shop", "whole");
    Book::filled(second.at, [("k", "second"); 30]);
    assert_eq!(back_up(&second, "--quiet new/shop").is(0, &[]).text(), "");
    first.put("k", b"first");
    back_up(&first, "--quiet new/shop").is(5, &["another directory"]);
}

#[test]
fn a_backup_that_meets_damage_has_it_repaired_and_succeeds() {
    let mut node = Node::start(&["--compress", "none"]);
    back_up(&node, "backups").is(0, &[]);
    let book = Book::filled(node.at, (0..20).map(|i| (format!("k{i}"), [i; 1000])));
    damage::flip(&damage::files(&node.data_dir, "wal/00")[0], 5000);
    // A file in place of the snapshot directory delays the repair beyond all retries of the backup, as much data would.
    let [snapshots, aside] = [node.data_dir.join("snap"), node.site.path("aside")];
    fs::rename(&snapshots, &aside).and_then(|()| fs::write(&snapshots, "")).unwrap();
    let obstacle = thread::spawn(move || {
        thread::sleep(Duration::from_secs(9));
        fs::remove_file(&snapshots).and_then(|()| fs::rename(aside, snapshots)).unwrap();
    });
    let run = back_up(&node, "backups");
    obstacle.join().unwrap();
    run.is(0, &[]);
    assert!(node.output().contains("damaged data on the disk"));
    node.set_flags(&[]).restart();
    book.verify(node.at, &[]);
    book.verify(restore(&node.site, "backups", "restored").at, &[]);
}

/// Regression: reading several keys at once was refused like a write.
#[test]
fn a_replica_can_be_exported() {
    let primary = Node::start(&[]);
    Book::filled(primary.at, (0..50).map(|i| (format!("k{i}"), "v")));
    let replica = primary.start_replica(&[]);
    eventually(|| replica.get("k49").is_some());
    replica.site.run(&format!("export all.ndjson --from {}", replica.redis_url())).is(0, &[]);
    assert_eq!(fs::read_to_string(replica.site.path("all.ndjson")).unwrap().matches("\"k4").count(), 11);
}

#[test]
fn a_backup_works_with_both_an_api_key_and_the_peer_key() {
    const KEY: &str = "0123456789abcdef0123";
    let site = Site::new();
    fs::write(site.path("admin"), KEY).unwrap();
    fs::write(site.path("peer"), "fedcba9876543210fedc").unwrap();
    let node = site.start("data", &["--admin-key-file=admin", "--peer-key-file=peer"]);
    let line = format!("backup {} backups --peer-key-file peer", node.url());
    Run::of(site.tool(&line).env("EMBERKEEP_KEY", KEY)).is(0, &[]);
}

#[test]
fn a_backup_of_a_log_that_lags_the_system_clock_keeps_ttls_and_times() {
    let mut node = Node::new(&[]);
    // Builds the data directory of a server whose clock was a day slow until an operator corrected it.
    let slow = UnixMillis(SystemClock.wall().0 - 86_400_000);
    let components = Components { clock: Arc::new(SimClock::at(slow)), ..Components::os().unwrap() };
    let engine = Engine::open(Settings::new(&node.data_dir), components).unwrap();
    engine.set_config(br#"{"format":2,"keys":[],"clock_lag":86400000}"#, None).unwrap().wait().unwrap();
    engine.close().unwrap();

    node.serve();
    back_up(&node, "backups").is(0, &[]);
    node.put("cart?ttl=1h", b"early");
    thread::sleep(Duration::from_millis(1100));
    let between = emberkeep::internal::date::time(SystemClock.wall());
    thread::sleep(Duration::from_millis(1100));
    node.put("cart?ttl=1h", b"late");
    back_up(&node, "backups").is(0, &[]);
    let restored = restore(&node.site, &format!("backups --at {between}"), "restored");
    assert_eq!(restored.get("cart"), Some(b"early".to_vec()));
    assert_eq!(node.site.start("backups", &[]).get("cart"), Some(b"late".to_vec()));
}
