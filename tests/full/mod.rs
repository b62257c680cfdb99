//! The real binary on a real disk that is full: a file system of a few MiB that belongs to the test.
//!
//! The simulated disk only models what the operating system does at its limit: an allocation that fails half way, directories,
//! blocks that are freed late. The promises are the same: writes are refused with a clear message, deletes and reads continue,
//! writes work again as soon as there is space, and every start works, although another program has always taken the free
//! space.
//!
//! `.ci/run full` makes the file systems (tmpfs, ext4) and runs these tests on each; the place is in
//! `EMBERKEEP_SMALL_DISK`. Not here: power cuts (`storage/tests/promises/space.rs`).

#![expect(clippy::disallowed_methods, reason = "these tests look at real files from outside, in real time")]

mod worker;

use std::{
    thread,
    time::{Duration, Instant},
};

use self::worker::Worker;
use crate::support::{
    Node, ReplyExt, Site, budget,
    disk::Disk,
    endpoint::Http,
    wait::{eventually, rounds},
};

/// Clients that write at the same time.
const WORKERS: u64 = 4;

#[test]
#[ignore = "needs a small file system of its own: .ci/run full"]
fn a_full_disk_is_survived_with_always() {
    survives_a_full_disk("always");
}

#[test]
#[ignore = "needs a small file system of its own: .ci/run full"]
fn a_full_disk_is_survived_with_interval() {
    survives_a_full_disk("interval");
}

#[test]
#[ignore = "needs a small file system of its own: .ci/run full"]
fn a_full_disk_is_survived_with_never() {
    survives_a_full_disk("never");
}

/// Regression: a burst was refused nine seconds of ten, and a disk that had been filled stayed full for ever.
#[test]
#[ignore = "needs a small file system of its own: .ci/run full"]
fn a_small_disk_takes_a_burst_and_takes_writes_again_after_deletes() {
    budget::reserve(WORKERS as usize);
    let disk = Disk::small();
    let mut server = serve(&disk, "never");
    let (mut worker, mut client) = (Worker::new(1), server.client());
    // Writes several times what the disk holds, to keys with some 400 KB of values.
    for n in 0..12_000 {
        let reply = worker.put(&mut client, &format!("burst-{}", n % 60)).unwrap();
        assert_ne!(reply.status, 507, "write {n}: {}", reply.text());
    }
    worker.write_until_refused(&mut client);
    let present = worker.book.present();
    let deleted = &present[..present.len() * 6 / 10];
    for key in deleted {
        assert_eq!(worker.delete(&mut client, key).unwrap().status, 204, "{key}");
    }
    let waited = writes_come_back(&mut worker, &server);
    println!("writes came back {} ms after {} deletes", waited.as_millis(), deleted.len());
    worker.book.verify(server.at, &[]);
    server.stop();
}

fn survives_a_full_disk(fsync: &str) {
    budget::reserve(WORKERS as usize);
    let disk = Disk::small();
    let mut workers: Vec<Worker> = (0..WORKERS).map(Worker::new).collect();
    disk.take(6 << 20);
    let mut server = serve(&disk, fsync);

    let refused = each(&mut workers, &server, Worker::write_until_refused);
    for reply in refused {
        assert_eq!(reply.status, 507);
        assert_eq!(reply.header("content-type"), Some("application/problem+json"));
        let body = String::from_utf8(reply.body).unwrap();
        assert!(body.contains("storage-full") && body.contains("disk is full"), "{body}");
    }
    holds(&workers, &server, "full");
    let refused = each(&mut workers, &server, Worker::delete_some);
    assert_eq!(refused.into_iter().sum::<usize>(), 0, "deletes are refused");
    holds(&workers, &server, "full, some deleted");

    refuses(&disk, &mut workers[0], &server);
    disk.free();
    let waited = writes_come_back(&mut workers[0], &server);
    println!("{fsync}: writes came back {} ms after the space", waited.as_millis());

    disk.fill();
    each(&mut workers, &server, Worker::write_until_refused);
    killed_under_load(&mut workers, &mut server);
    for start in 1..=5 {
        disk.fill();
        serve_while_others_fill(&disk, &mut server);
        holds(&workers, &server, &format!("start {start} on a full disk"));
        refuses(&disk, &mut workers[0], &server);
        // Some of the deletes find room, the others are refused.
        each(&mut workers, &server, Worker::delete_some);
        if start % 2 == 0 {
            killed_under_load(&mut workers, &mut server);
        } else {
            server.kill();
        }
    }

    // A clean stop, and a kill after it.
    for _ in 0..2 {
        disk.fill();
        server.serve();
        server.stop();
        disk.fill();
        server.serve();
        holds(&workers, &server, "after a clean stop");
        server.kill();
    }

    server.serve();
    refuses(&disk, &mut workers[0], &server);
    disk.free();
    writes_come_back(&mut workers[0], &server);
    server.stop();
    server.serve();
    assert!(server.output().contains("after a clean stop"), "{}", server.output());
    holds(&workers, &server, "space is back");
    server.kill();
}

/// Starts the server with segments so small that the disk holds many. Returns when it serves.
fn serve(disk: &Disk, fsync: &str) -> Node {
    Site::new()
        .start(disk.data_dir(), &["--segment-size", "1MiB", "--fsync", fsync, "--max-memory", "256MiB"])
}

/// Starts the server while another program takes each byte that the start frees at once.
fn serve_while_others_fill(disk: &Disk, server: &mut Node) {
    server.spawn();
    thread::scope(|scope| {
        let start = scope.spawn(|| server.wait_serving());
        while !start.is_finished() {
            disk.fill();
        }
    });
}

/// Runs `act` for all workers at the same time, each over a connection of its own.
fn each<T: Send>(
    workers: &mut [Worker],
    server: &Node,
    act: impl Fn(&mut Worker, &mut Http) -> T + Sync,
) -> Vec<T> {
    let (act, at) = (&act, server.at);
    thread::scope(|scope| {
        let running: Vec<_> =
            workers.iter_mut().map(|worker| scope.spawn(move || act(worker, &mut at.client()))).collect();
        running.into_iter().map(|r| r.join().expect("the failure is told above")).collect()
    })
}

/// SIGKILL while all of them write and delete. Requests without an answer may have taken effect or not.
fn killed_under_load(workers: &mut [Worker], server: &mut Node) {
    thread::scope(|scope| {
        for worker in workers {
            let mut client = server.client();
            client.ask("GET", "/livez", &[], b"").expect("it is connected before the kill");
            scope.spawn(move || while worker.change(&mut client).is_ok() {});
        }
        thread::sleep(Duration::from_millis(150));
        server.kill();
    });
}

/// Asserts that everything acknowledged is there, and nothing that was deleted.
fn holds(workers: &[Worker], server: &Node, what: &str) {
    println!("checking: {what}");
    for worker in workers {
        worker.book.verify(server.at, &[]);
    }
}

/// Takes the free space until a write is refused. An unfinished snapshot may free some again.
fn refuses(disk: &Disk, worker: &mut Worker, server: &Node) {
    let mut client = server.client();
    for _ in rounds("a refused write") {
        disk.fill();
        if worker.put(&mut client, "probe").unwrap().status == 507 {
            return;
        }
    }
}

/// Waits until a write is taken, without a restart. Returns how long that took.
fn writes_come_back(worker: &mut Worker, server: &Node) -> Duration {
    let (mut client, begun) = (server.client(), Instant::now());
    eventually(|| worker.put(&mut client, "probe").unwrap().status != 507);
    let waited = begun.elapsed();
    assert!(server.get("probe").is_some());
    worker.delete(&mut client, "probe").unwrap();
    waited
}
