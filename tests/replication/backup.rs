//! `backup` and `restore` as an operator runs them.

use std::{
    io::{Read, Write},
    net::TcpStream,
    path::Path,
    process::Command,
    sync::Arc,
    thread,
    time::Duration,
};

use emberkeep_storage::{
    Clock, Components, Engine, Settings, SystemClock, UnixMillis, inner::random::Random, sim::clock::SimClock,
};
use hyper::Method;

use super::fixture::{Node, eventually};
use crate::support::damage;
use crate::support::process::binary;

/// Runs the program. Returns its exit code and its output.
fn run(arguments: &[&str]) -> (i32, String) {
    let output = Command::new(binary()).args(arguments).output().unwrap();
    let text = [output.stdout, output.stderr].concat();
    (output.status.code().unwrap(), String::from_utf8(text).unwrap())
}

fn seq_of_put(node: &mut Node, key: &str, value: &[u8]) -> String {
    let reply = node.request(Method::PUT, &format!("/v1/keys/{key}"), &[], value);
    reply.header("emberkeep-seq").unwrap().to_owned()
}

fn path(path: &Path) -> &str {
    path.to_str().unwrap()
}

#[test]
fn a_backup_takes_what_is_new_and_any_moment_of_it_is_restored() {
    let dir = tempfile::tempdir().unwrap();
    let backups = dir.path().join("shop");
    let mut node = Node::start(&["--replica-log", "0"]);
    let mut seqs = Vec::new();
    for round in 0..3 {
        for i in 0..20 {
            seqs.push((
                seq_of_put(&mut node, "cart", format!("{round} {i}").as_bytes()),
                format!("{round} {i}"),
            ));
        }
        if round == 1 {
            // The log before it is pruned.
            assert_eq!(node.request(Method::POST, "/v1/snapshots?wait=true", &[], b"").status, 201);
        }
        let (code, said) = run(&["backup", &node.url(), path(&backups)]);
        assert!(code == 0 && said.contains("any moment can be restored"), "{code} {said}");
    }
    node.kill();
    for (n, at) in [0, 7, 33, 59].into_iter().enumerate() {
        let (seq, value) = &seqs[at];
        let to = dir.path().join(format!("restored{n}"));
        let (code, said) = run(&["restore", path(&backups), "--to", path(&to), "--at", seq]);
        assert_eq!(code, 0, "{said}");
        let mut restored = Node::on(&to, &[]);
        assert_eq!(restored.get("cart"), Some(value.clone().into_bytes()), "seq {seq}");
    }
    let to = dir.path().join("never");
    let (code, said) = run(&["restore", path(&backups), "--to", path(&to), "--at", "2001-01-01T00:00:00Z"]);
    assert!(code == 5 && said.contains("it covers 20"), "{code} {said}");
    assert!(!to.exists());
    // A normal start accepts the backup itself.
    assert_eq!(Node::on(&backups, &[]).get("cart"), Some(b"2 19".to_vec()));
}

/// The root of a volume has `lost+found`, and cannot be replaced.
#[test]
fn a_restore_fills_an_existing_directory_and_leaves_lost_and_found_alone() {
    let dir = tempfile::tempdir().unwrap();
    let (file, archive) = (dir.path().join("shop.ekb"), dir.path().join("shop"));
    let mut node = Node::start(&[]);
    node.put("cart", b"1");
    assert_eq!(run(&["backup", &node.url(), path(&archive)]).0, 0);
    assert_eq!(run(&["backup", &node.url(), "--file", path(&file)]).0, 0);
    for from in [&file, &archive] {
        let volume = tempfile::tempdir().unwrap();
        let (to, found) = (volume.path(), volume.path().join("lost+found/12"));
        std::fs::create_dir_all(&found).unwrap();
        // Left by a restore that was killed.
        std::fs::create_dir_all(to.join("restore.unfinished/wal")).unwrap();
        let restore = ["restore", path(from), "--to", path(to)];
        assert_ne!(run(&[&restore[..], &["--at", "2001-01-01T00:00:00Z"]].concat()).0, 0);
        assert_eq!(std::fs::read_dir(to).unwrap().count(), 1);
        let (code, said) = run(&restore);
        assert_eq!(code, 0, "{said}");
        assert!(found.exists() && !to.join("restore.unfinished").exists());
        assert_eq!(run(&restore).0, 2, "it is not empty any more");
        let mut restored = Node::on(to, &[]);
        assert_eq!(restored.get("cart"), Some(b"1".to_vec()));
        assert!(!restored.health().contains("detached"), "it names no other node");
    }
}

/// A value that does not compress in a snapshot.
fn noise(seed: u8) -> Vec<u8> {
    let mut random = Random::from_seed([seed; 32]);
    Vec::from_iter((0..12_500).map(|_| random.next_id())).into_flattened()
}

/// Regression: the log in the backup ended before the end of its snapshot. The command succeeded, but nothing could be
/// restored.
#[test]
fn what_is_backed_up_while_clients_write_can_be_restored() {
    let dir = tempfile::tempdir().unwrap();
    let mut node = Node::start(&["--replica-log", "0"]);
    for i in 0..200 {
        node.put(&format!("old{i}"), &noise(i));
    }
    let mut redis = TcpStream::connect(("127.0.0.1", node.redis_port())).unwrap();
    // Until the server is gone.
    std::thread::spawn(move || {
        let mut reply = [0; 5];
        (0..).all(|i| {
            let put = format!("SET new{} {i}\r\n", i % 500);
            redis.write_all(put.as_bytes()).and_then(|()| redis.read_exact(&mut reply)).is_ok()
        })
    });
    let (file, archive) = (dir.path().join("shop.ekb"), dir.path().join("shop"));
    for (n, from) in [&file, &archive, &archive].into_iter().enumerate() {
        let to_file = if n == 0 { &["--file"][..] } else { &[] };
        let (code, said) = run(&[&["backup", &node.url()], to_file, &[path(from)]].concat());
        assert_eq!(code, 0, "{said}");
        let to = dir.path().join(format!("restored{n}"));
        let (code, said) = run(&["restore", path(from), "--to", path(&to)]);
        assert_eq!(code, 0, "{said}");
        let mut restored = Node::on(&to, &[]);
        assert_eq!(restored.get("old199"), Some(noise(199)));
        assert!(restored.get("new1").is_some());
    }
}

#[test]
fn a_backup_in_one_file_moves_the_data_to_another_machine() {
    let dir = tempfile::tempdir().unwrap();
    for takes_snapshot in [false, true] {
        let (file, to) = (dir.path().join("shop.ekb"), dir.path().join(format!("restored{takes_snapshot}")));
        let mut node = Node::start(&["--replica-log", "0"]);
        for i in 0..50 {
            node.put(&format!("k{i}"), &vec![i; 20_000]);
            if takes_snapshot && i == 30 {
                node.request(Method::POST, "/v1/snapshots?wait=true", &[], b"");
            }
        }
        let (code, said) = run(&["backup", &node.url(), "--file", path(&file)]);
        assert_eq!(code, 0, "{said}");
        node.kill();
        let (code, said) = run(&["restore", path(&file), "--to", path(&to)]);
        assert_eq!(code, 0, "{said}");
        let mut restored = Node::on(&to, &[]);
        (0..50).for_each(|i| assert_eq!(restored.get(&format!("k{i}")), Some(vec![i; 20_000])));
        restored.put("new", b"1");

        // Damage is found, wherever it is.
        let whole = std::fs::read(&file).unwrap();
        for at in [9, 40, whole.len() / 2, whole.len() - 3] {
            let mut damaged = whole.clone();
            damaged[at] ^= 0x10;
            std::fs::write(&file, &damaged).unwrap();
            let to = dir.path().join(format!("damaged{takes_snapshot}{at}"));
            let (code, said) = run(&["restore", path(&file), "--to", path(&to)]);
            assert_ne!(code, 0, "{at} {said}");
        }
        std::fs::write(&file, &whole[..whole.len() / 2]).unwrap();
        let (code, said) =
            run(&["restore", path(&file), "--to", path(&dir.path().join(format!("half{takes_snapshot}")))]);
        assert!(code == 6 && said.contains("damaged"), "{code} {said}");
    }
}

/// Regression: the backup copied nothing, and reported that everything up to now can be restored.
#[test]
fn a_backup_refuses_a_server_that_lacks_what_it_has() {
    let dir = tempfile::tempdir().unwrap();
    let (backups, earlier) = (dir.path().join("new/shop"), dir.path().join("earlier"));
    let mut node = Node::start(&[]);
    let seqs: Vec<String> = (0..5).map(|i| seq_of_put(&mut node, "k", &[i])).collect();
    assert_eq!(run(&["backup", "--quiet", &node.url(), path(&backups)]), (0, String::new()));
    let (code, said) = run(&["restore", path(&backups), "--to", path(&earlier), "--at", &seqs[1]]);
    assert_eq!(code, 0, "{said}");
    // The server was lost, and a later one began where an old copy ended. Both have written since.
    let whole = dir.path().join("whole");
    assert_eq!(run(&["restore", path(&backups), "--to", path(&whole)]).0, 0);
    let (mut first, mut second) = (Node::on(&earlier, &[]), Node::on(&whole, &[]));
    (0..30).for_each(|_| drop(seq_of_put(&mut second, "k", b"second")));
    assert_eq!(run(&["backup", "--quiet", &second.url(), path(&backups)]), (0, String::new()));
    first.put("k", b"first");
    let (code, said) = run(&["backup", "--quiet", &first.url(), path(&backups)]);
    assert!(code == 5 && said.contains("another directory"), "{code} {said}");
}

/// Regression: reading several keys at once was refused like a write.
#[test]
fn a_backup_that_meets_damage_has_it_repaired_and_succeeds() {
    let dir = tempfile::tempdir().unwrap();
    let [data, backups, restored] = ["data", "backups", "restored"].map(|name| dir.path().join(name));
    let mut node = Node::on(&data, &["--compress", "none"]);
    assert_eq!(run(&["backup", &node.url(), path(&backups)]).0, 0);
    (0..20).for_each(|i| node.put(&format!("k{i}"), &[i; 1000]));
    damage::flip(&damage::files(&data, "wal/00")[0], 5000);
    // A file in place of the snapshot directory delays the repair beyond all retries of the backup, as much data would.
    let [snapshots, aside] = [data.join("snap"), dir.path().join("aside")];
    std::fs::rename(&snapshots, &aside).and_then(|()| std::fs::write(&snapshots, "")).unwrap();
    let obstacle = std::thread::spawn(move || {
        std::thread::sleep(std::time::Duration::from_secs(9));
        std::fs::remove_file(&snapshots).and_then(|()| std::fs::rename(aside, snapshots)).unwrap();
    });
    let (code, said) = run(&["backup", &node.url(), path(&backups)]);
    obstacle.join().unwrap();
    assert_eq!(code, 0, "{said}");
    assert!(node.said().contains("damaged data on the disk"));
    node.kill();
    assert_eq!(run(&["restore", path(&backups), "--to", path(&restored)]).0, 0);
    for mut node in [data, restored].map(|dir| Node::on(&dir, &[])) {
        (0..20).for_each(|i| assert_eq!(node.get(&format!("k{i}")), Some(vec![i; 1000])));
    }
}

#[test]
fn a_replica_can_be_exported() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("all.ndjson");
    let mut primary = Node::start(&[]);
    (0..50).for_each(|i| primary.put(&format!("k{i}"), b"v"));
    let mut replica = Node::replica_of(&mut primary, &[]);
    eventually(|| replica.get("k49").is_some());
    let from = format!("redis://127.0.0.1:{}", replica.redis_port());
    let (code, said) = run(&["export", path(&file), "--from", &from]);
    assert_eq!(code, 0, "{said}");
    assert_eq!(std::fs::read_to_string(&file).unwrap().matches("\"k4").count(), 11);
}

#[test]
fn a_backup_works_with_both_an_api_key_and_the_peer_key() {
    const KEY: &str = "0123456789abcdef0123";
    let dir = tempfile::tempdir().unwrap();
    let [admin, peer, backups] = ["admin", "peer", "backups"].map(|name| dir.path().join(name));
    std::fs::write(&admin, KEY).unwrap();
    std::fs::write(&peer, "fedcba9876543210fedc").unwrap();
    let node = Node::start(&["--admin-key-file", path(&admin), "--peer-key-file", path(&peer)]);
    let mut backup = Command::new(binary());
    backup.args(["backup", &node.url(), path(&backups), "--peer-key-file", path(&peer)]);
    let output = backup.env("EMBERKEEP_KEY", KEY).output().unwrap();
    assert!(output.status.success(), "{output:?}");
}

#[test]
fn a_backup_of_a_log_that_lags_the_system_clock_keeps_ttls_and_times() {
    let dir = tempfile::tempdir().unwrap();
    let [data, backups, restored] = ["data", "backups", "restored"].map(|name| dir.path().join(name));
    // Builds the data directory of a server whose clock was a day slow until an operator corrected it.
    let slow = UnixMillis(SystemClock.wall().0 - 86_400_000);
    let components = Components { clock: Arc::new(SimClock::at(slow)), ..Components::os().unwrap() };
    let engine = Engine::open(Settings::new(&data), components).unwrap();
    engine.upgrade_format().unwrap();
    engine.set_config(br#"{"format":2,"keys":[],"clock_lag":86400000}"#, None).unwrap().wait().unwrap();
    engine.close().unwrap();

    let mut node = Node::on(&data, &[]);
    assert_eq!(run(&["backup", &node.url(), path(&backups)]).0, 0);
    seq_of_put(&mut node, "cart?ttl=1h", b"early");
    thread::sleep(Duration::from_millis(1100));
    let between = emberkeep::node::date::time(SystemClock.wall()).to_string();
    thread::sleep(Duration::from_millis(1100));
    seq_of_put(&mut node, "cart?ttl=1h", b"late");
    assert_eq!(run(&["backup", &node.url(), path(&backups)]).0, 0);
    let (code, said) = run(&["restore", path(&backups), "--to", path(&restored), "--at", &between]);
    assert_eq!(code, 0, "{said}");
    assert_eq!(Node::on(&restored, &[]).get("cart"), Some(b"early".to_vec()));
    assert_eq!(Node::on(&backups, &[]).get("cart"), Some(b"late".to_vec()));
}
